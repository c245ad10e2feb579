//! Logins against a fake member that checks the credentials of each request.
//!
//! Invariants:
//! - The fake accepts only its current session. Each login replaces it.

use futures::TryStreamExt as _;
use futures::future::join_all;
use quorate_proto::v1::admin_server::AdminServer;
use quorate_proto::v1::auth_server::{Auth, AuthServer};
use quorate_proto::v1::batch_server::BatchServer;
use quorate_proto::v1::error_detail::{Happened as WireHappened, Kind};
use quorate_proto::v1::kv_server::KvServer;
use quorate_proto::v1::watch_server::WatchServer;
use tonic::{Request, Response};

use super::*;
use crate::fake::{Reply, Script, Server, missing, refusal, usual};
use crate::{Client, ClientBuilder, ErrorKind};

/// The accounts of the fake, and what has happened.
#[derive(Default)]
struct Accounts {
    password: String,
    /// Empty: no session is valid.
    session: String,
    disabled: bool,
    logins: usize,
    refused: usize,
}

#[derive(Clone)]
struct Guard(Arc<Mutex<Accounts>>);

fn refused(message: &str) -> Status {
    let detail = v1::ErrorDetail {
        kind: Kind::Unauthenticated.into(),
        happened: WireHappened::No.into(),
        ..v1::ErrorDetail::default()
    };
    Status::with_details(
        Code::Unauthenticated,
        message,
        detail.to_status_details(Code::Unauthenticated.into(), message).into(),
    )
}

impl Guard {
    fn new(password: &str) -> Self {
        Self::with(Accounts { password: password.to_owned(), ..Accounts::default() })
    }

    fn with(accounts: Accounts) -> Self {
        Self(Arc::new(Mutex::new(accounts)))
    }

    fn check(&self, request: Request<()>) -> Result<Request<()>, Status> {
        let mut accounts = self.0.lock();
        let wanted = format!("Bearer {}", accounts.session);
        let found = request.metadata().get("authorization").and_then(|value| value.to_str().ok());
        if accounts.disabled || (!accounts.session.is_empty() && found == Some(wanted.as_str())) {
            return Ok(request);
        }
        accounts.refused += 1;
        Err(refused("log in"))
    }

    fn end_session(&self) {
        self.0.lock().session.clear();
    }

    fn start(&self, script: &Script) -> Server {
        let guard = self.clone();
        let check = move |request: Request<()>| guard.check(request);
        let router = tonic::transport::Server::builder()
            .add_service(KvServer::with_interceptor(script.clone(), check.clone()))
            .add_service(BatchServer::with_interceptor(script.clone(), check.clone()))
            .add_service(WatchServer::with_interceptor(script.clone(), check))
            .add_service(AdminServer::new(script.clone()))
            .add_service(AuthServer::new(self.clone()));
        Server::start("127.0.0.1:0", router)
    }
}

#[tonic::async_trait]
impl Auth for Guard {
    async fn login(&self, request: Request<v1::LoginRequest>) -> Result<Response<v1::LoginResponse>, Status> {
        let mut accounts = self.0.lock();
        accounts.logins += 1;
        if accounts.disabled {
            return Ok(Response::new(v1::LoginResponse::default()));
        }
        if request.get_ref().password != accounts.password {
            return Err(refused("the name or the password is wrong"));
        }
        accounts.session = format!("session-{}", accounts.logins);
        Ok(Response::new(v1::LoginResponse { token: accounts.session.clone(), expires_ms: 1, ..Default::default() }))
    }

    async fn set_password(
        &self,
        request: Request<v1::SetPasswordRequest>,
    ) -> Result<Response<v1::SetPasswordResponse>, Status> {
        let mut accounts = self.0.lock();
        accounts.password.clone_from(&request.get_ref().password);
        accounts.session.clear();
        Ok(Response::new(v1::SetPasswordResponse::default()))
    }

    missing! {
        status, AuthStatusRequest => AuthStatusResponse;
        enable, AuthEnableRequest => AuthEnableResponse;
        disable, AuthDisableRequest => AuthDisableResponse;
        would_refuse, WouldRefuseRequest => WouldRefuseResponse;
        user_add, UserAddRequest => UserAddResponse;
        user_delete, UserDeleteRequest => UserDeleteResponse;
        user_list, UserListRequest => UserListResponse;
        grant_role, GrantRoleRequest => GrantRoleResponse;
        revoke_role, RevokeRoleRequest => RevokeRoleResponse;
        role_add, RoleAddRequest => RoleAddResponse;
        role_delete, RoleDeleteRequest => RoleDeleteResponse;
        role_list, RoleListRequest => RoleListResponse;
        grant, RoleGrantRequest => RoleGrantResponse;
        revoke, RoleRevokeRequest => RoleRevokeResponse;
        token_create, TokenCreateRequest => TokenCreateResponse;
        token_list, TokenListRequest => TokenListResponse;
        token_revoke, TokenRevokeRequest => TokenRevokeResponse;
        issuer_add, IssuerAddRequest => IssuerAddResponse;
        issuer_delete, IssuerDeleteRequest => IssuerDeleteResponse;
        issuer_list, IssuerListRequest => IssuerListResponse;
        issuer_bind, IssuerBindRequest => IssuerBindResponse;
        issuer_unbind, IssuerUnbindRequest => IssuerUnbindResponse;
        issuer_check, IssuerCheckRequest => IssuerCheckResponse;
        can, CanRequest => CanResponse;
    }
}

fn builder(server: &Server) -> ClientBuilder {
    Client::builder().endpoints([&server.address])
}

#[tokio::test]
async fn concurrent_calls_share_one_login() {
    for batching in [true, false] {
        let guard = Guard::new("secret");
        let server = guard.start(&Script::default());
        let client = builder(&server).user("alice", "secret").batching(batching).build().unwrap();
        for put in join_all((0..50).map(|_| client.put("/a", "1").into_future())).await {
            put.unwrap();
        }
        let accounts = guard.0.lock();
        assert_eq!((accounts.logins, accounts.refused), (1, 0), "batching: {batching}");
    }
}

#[tokio::test]
async fn after_the_end_of_its_session_the_client_logs_in_again_and_repeats_the_write_once() {
    let guard = Guard::new("secret");
    let script = Script::default();
    let server = guard.start(&script);
    let client = builder(&server).user("alice", "secret").batching(false).build().unwrap();
    client.put("/a", "1").await.unwrap();
    guard.end_session();
    client.put("/a", "2").await.unwrap();
    assert_eq!(script.seen.lock().items.len(), 2, "a refused request does not reach the member");
    let accounts = guard.0.lock();
    assert!(accounts.logins == 2 && accounts.refused > 0);
}

/// A stream may stay open for longer than its credentials are valid.
#[tokio::test]
async fn a_batch_stream_with_old_credentials_is_replaced() {
    let guard = Guard::new("secret");
    let old = || refusal(Kind::Unauthenticated, WireHappened::No, 0);
    let script = Script::default()
        .on_item(move |nth, item| if nth == 1 { Reply::Refuse(old()) } else { Reply::Answer(usual(item)) });
    let server = guard.start(&script);
    let client = builder(&server).user("alice", "secret").build().unwrap();
    client.put("/a", "1").await.unwrap();
    client.put("/a", "2").await.unwrap();
    let ids: Vec<u64> = script
        .seen
        .lock()
        .items
        .iter()
        .filter_map(|item| match item {
            v1::batch_item::Request::Put(put) => put.id.map(|id| id.sequence),
            _ => None,
        })
        .collect();
    assert_eq!(ids, [1, 2, 2], "the refused write is repeated under its id");
}

#[tokio::test]
async fn a_watch_continues_after_the_end_of_its_session() {
    let guard = Guard::new("secret");
    let script = Script::default().on_watch(|nth, _, pipe| async move {
        if nth == 0 {
            pipe.created(5).await;
            pipe.events(&[(6, "/a")], false).await;
            let _ = pipe.answers.send(Err(refused("log in"))).await;
        } else {
            pipe.created(6).await;
            pipe.events(&[(7, "/a")], false).await;
            futures::future::pending::<()>().await;
        }
    });
    let server = guard.start(&script);
    let client = builder(&server).user("alice", "secret").build().unwrap();
    let mut watch = client.watch("/a").start().await.unwrap();
    for revision in [6, 7] {
        assert_eq!(watch.try_next().await.unwrap().unwrap().revision.get(), revision);
    }
}

#[tokio::test]
async fn a_wrong_password_is_tried_once_and_not_shown() {
    let guard = Guard::new("secret");
    let server = guard.start(&Script::default());
    let client = builder(&server).user("alice", "hunter2").build().unwrap();
    for _ in 0..3 {
        let error = client.put("/a", "1").await.unwrap_err();
        assert_eq!((error.reason(), error.happened()), (Some(Reason::Unauthenticated), Happened::No));
        assert_eq!((error.kind(), &*error.to_string()), (ErrorKind::FixRequest, "the name or the password is wrong"));
        assert!(!format!("{error:?}").contains("hunter2"));
    }
    assert!(guard.0.lock().logins < 3, "the client pauses after a refusal");
    for builder in [builder(&server).user("alice", "hunter2"), builder(&server).token("hunter2")] {
        let shown = format!("{builder:?} {:?}", builder.clone().build().unwrap().state().config);
        assert!(!shown.contains("hunter2"), "{shown}");
    }
}

#[tokio::test]
async fn a_client_with_a_user_also_works_before_and_after_access_control_is_enabled() {
    let guard = Guard::with(Accounts { password: "secret".to_owned(), disabled: true, ..Accounts::default() });
    let server = guard.start(&Script::default());
    let client = builder(&server).user("alice", "secret").batching(false).build().unwrap();
    client.put("/a", "1").await.unwrap();
    guard.0.lock().disabled = false;
    client.put("/a", "2").await.unwrap();
    assert_eq!(guard.0.lock().logins, 2);
}

#[tokio::test]
async fn a_client_uses_the_password_that_it_has_set() {
    let guard = Guard::new("secret");
    let server = guard.start(&Script::default());
    let client = builder(&server).user("alice", "secret").batching(false).build().unwrap();
    client.auth().set_password("alice", "changed").await.unwrap();
    client.put("/a", "1").await.unwrap();
    let accounts = guard.0.lock();
    assert_eq!((accounts.logins, accounts.refused), (2, 0));
}

#[tokio::test]
async fn a_refused_token_is_final_and_leaves_an_earlier_attempt_in_doubt() {
    for in_doubt in [false, true] {
        let guard = Guard::with(Accounts { session: "token".to_owned(), ..Accounts::default() });
        let accounts = guard.clone();
        let script = Script::default().on_item(move |_, _| {
            accounts.end_session();
            Reply::Break
        });
        if !in_doubt {
            guard.end_session();
        }
        let server = guard.start(&script);
        let client = builder(&server).token("token").batching(false).build().unwrap();
        let error = client.put("/a", "1").await.unwrap_err();
        assert_eq!(error.reason(), Some(Reason::Unauthenticated));
        assert_eq!((guard.0.lock().refused, error.write_id().is_some()), (1, in_doubt));
        let expected = if in_doubt { ErrorKind::RetrySameId } else { ErrorKind::FixRequest };
        assert_eq!(error.kind(), expected);
    }
    assert!(Client::builder().endpoints(["a:1"]).token("a\nb").build().is_err());
}

#[tokio::test]
async fn a_call_waits_until_the_source_has_the_new_password() {
    let guard = Guard::new("old");
    let server = guard.start(&Script::default());
    // The source changes only after the cluster has refused the old password.
    let accounts = guard.clone();
    let read = move || Ok(if accounts.0.lock().logins < 2 { "old" } else { "new" }.to_owned());
    let client = builder(&server).user_with("alice", read).batching(false).build().unwrap();
    client.put("/a", "1").await.unwrap();
    "new".clone_into(&mut guard.0.lock().password);
    guard.end_session();
    client.put("/a", "2").await.unwrap();
    assert_eq!(guard.0.lock().logins, 3);
}

#[tokio::test]
async fn a_refused_token_is_read_again() {
    let guard = Guard::with(Accounts { session: "old".to_owned(), ..Accounts::default() });
    let server = guard.start(&Script::default());
    let accounts = guard.clone();
    let read = move || Ok(accounts.0.lock().session.clone());
    let client = builder(&server).token_with(read).batching(false).build().unwrap();
    client.put("/a", "1").await.unwrap();
    "new".clone_into(&mut guard.0.lock().session);
    client.put("/a", "2").await.unwrap();
    assert_eq!(guard.0.lock().refused, 1);
}
