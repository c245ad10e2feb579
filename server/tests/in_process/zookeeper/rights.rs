//! No caller gets more through this door than through the native API. Then rights end while a session is open.

use quorate_proto::v1;
use quorate_state::accounts::ROOT;
use quorate_state::command::Delete;
use quorate_state::store::Store as _;
use quorate_state::view::View;
use quorate_zookeeper_wire::{Acl, AddWatchMode, ItemResult, ReadItem, Watches, WriteItem, permission};
use tonic::Code;

use super::*;
use crate::authentication::{log_in, secure};

const NODE: &str = "/app/a";
const NEW: &str = "/app/new";

/// A member with access control, and a session of the role `root`.
struct Secured {
    server: TestServer,
    port: Port,
    root: Session,
}

/// A call of the native API that tells or changes as much as a part of an operation.
#[derive(Debug, Clone, Copy)]
enum Native {
    Stat(&'static str),
    Put(&'static str),
    Delete(&'static str),
}

impl Secured {
    async fn start() -> Self {
        let server = TestServer::single().await;
        let port = open(&server);
        secure(&server).await;
        let (_, token) = add_token(&server, ROOT, None).await;
        let mut root = Session::of(&port, &format!("root:{token}")).await;
        for path in ["/app", NODE, "/secret"] {
            root.ok(create(path)).await;
        }
        Self { server, port, root }
    }

    /// Adds a role, and returns the login of a token of it.
    async fn login_with(&self, role: &str, rights: &[Right]) -> String {
        add_role(&self.server, role, rights).await;
        format!("{role}:{}", add_token(&self.server, role, None).await.1)
    }

    async fn set_right(&self, role: &str, right: Right, is_granted: bool) {
        let name = role.to_owned();
        let wanted = if is_granted {
            AccountChange::RoleGrant { name, right }
        } else {
            AccountChange::RoleRevoke { name, right }
        };
        change(&self.server, wanted).await;
    }

    /// Undoes the writes of the table.
    async fn restore(&mut self) {
        assert!(matches!(self.root.ask(create(NODE)).await, Ok(_) | Err(ErrorCode::NodeExists)));
        assert!(matches!(self.root.ask(delete(NEW)).await, Ok(_) | Err(ErrorCode::NoNode)));
    }

    async fn allows(&self, login: &str, call: Native) -> bool {
        fn request<T>(login: &str, message: T) -> tonic::Request<T> {
            let mut request = tonic::Request::new(message);
            request.metadata_mut().insert("token", login.split_once(':').unwrap().1.parse().unwrap());
            request
        }
        let mut kv = self.server.kv();
        let done = match call {
            Native::Stat(path) => {
                kv.stat(request(login, v1::StatRequest { path: path.into(), read: None })).await.map(drop)
            }
            Native::Put(key) => {
                kv.put(request(login, v1::PutRequest { key: key.into(), ..Default::default() })).await.map(drop)
            }
            Native::Delete(key) => {
                kv.delete(request(login, v1::DeleteRequest { key: key.into(), ..Default::default() })).await.map(drop)
            }
        };
        done.inspect_err(|status| assert_eq!(status.code(), Code::PermissionDenied, "{status}")).is_ok()
    }

    fn leases(&self) -> u64 {
        View::new(self.server.consensus.store().snapshot()).unwrap().counts().leases
    }
}

/// Each operation, the roles that may use it, and the native calls that these roles must be allowed too.
fn operations() -> Vec<(Request, &'static [&'static str], Vec<Native>)> {
    let (path, version) = (|| NODE.to_owned(), ANY_VERSION);
    let reads = [
        watch(NODE),
        get(NODE),
        Request::GetAcl { path: path() },
        Request::GetChildren { path: path(), watch: true },
        Request::GetChildren2 { path: path(), watch: false },
        Request::GetAllChildrenNumber { path: path() },
        Request::AddWatch { path: path(), mode: AddWatchMode::Persistent.number() },
        Request::AddWatch { path: path(), mode: AddWatchMode::Recursive.number() },
        Request::MultiRead(vec![ReadItem::GetData { path: path() }]),
        Request::MultiRead(vec![ReadItem::GetChildren { path: path() }]),
        Request::Multi(vec![WriteItem::Check { path: path(), version }]),
    ];
    let changes = [
        set(NODE, "new"),
        Request::SetAcl { path: path(), acl: Acl::open(), aversion: version },
        Request::Multi(vec![WriteItem::SetData { path: path(), data: None, version }]),
    ];
    let deletes = [delete(NODE), Request::Multi(vec![WriteItem::Delete { path: path(), version }])];
    let creates = [create(NEW), ephemeral(NEW), Request::Multi(vec![WriteItem::Create(node(NEW, Mode::Container))])];
    let sequential = [Request::Create(node(NEW, Mode::Sequential))];
    let groups: [(&[Request], &[&str], &[Native]); 5] = [
        (&reads, &["node", "reader", "lister", "owner"], &[Native::Stat(NODE)]),
        (&changes, &["node", "owner"], &[Native::Stat(NODE), Native::Put(NODE)]),
        (&deletes, &["node", "owner"], &[Native::Stat(NODE), Native::Delete(NODE)]),
        (&creates, &["node", "lister", "owner"], &[Native::Stat(NEW), Native::Put(NEW)]),
        (&sequential, &["owner"], &[Native::Stat("/app"), Native::Put("/app/new0000000099")]),
    ];
    let rows = groups.iter().flat_map(|(requests, roles, native)| {
        requests.iter().map(|request| (request.clone(), *roles, native.to_vec()))
    });
    rows.collect()
}

fn is_denied(answer: &Result<Response, ErrorCode>) -> bool {
    match answer {
        Ok(Response::Multi(items)) if matches!(items[0], ItemResult::Failed(_)) => {
            assert_eq!(items[0], ItemResult::Failed(ErrorCode::NoAuth));
            true
        }
        answer => answer.as_ref().inspect_err(|error| assert_eq!(**error, ErrorCode::NoAuth)).is_err(),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn no_operation_gives_more_than_the_native_api() {
    let mut secured = Secured::start().await;
    let key = |key: &'static str| Right::Keys { span: Span::Key(Key::new(key).unwrap()), access: Access::ReadWrite };
    let roles = [
        ("other", vec![below("/other", Access::ReadWrite)]),
        ("key", vec![key(NODE), key(NEW), key("/app")]),
        ("node", vec![below(NODE, Access::ReadWrite), below(NEW, Access::ReadWrite)]),
        ("reader", vec![below("/app", Access::Read)]),
        ("writer", vec![below("/app", Access::Write)]),
        ("lister", vec![below("/app", Access::Read), key(NEW)]),
        ("owner", vec![below("/app", Access::ReadWrite)]),
    ];
    for (role, rights) in roles {
        let login = secured.login_with(role, &rights).await;
        let mut session = Session::of(&secured.port, &login).await;
        for (request, allowed, native) in operations() {
            let before = secured.server.member.revision();
            if is_denied(&session.ask(request.clone()).await) {
                assert!(!allowed.contains(&role), "{role} may not {request:?}");
                assert_eq!(secured.server.member.revision(), before);
                continue;
            }
            assert!(allowed.contains(&role), "{role} may {request:?}");
            for call in native {
                assert!(secured.allows(&login, call).await, "{role} may {request:?}, but not {call:?}");
            }
            secured.restore().await;
        }
    }
    secured.server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_grant_lets_a_client_make_the_way_to_it() {
    let mut secured = Secured::start().await;
    let exists = |path: &str| Request::Exists { path: path.to_owned(), watch: false };
    let roles = [
        ("app", vec![below("/app/new", Access::ReadWrite)]),
        ("absent", vec![below("/absent/new", Access::ReadWrite)]),
        ("seen", vec![below("/seen/new", Access::ReadWrite), below("/seen", Access::Read)]),
    ];
    for (role, rights) in roles {
        let mut session = Session::of(&secured.port, &secured.login_with(role, &rights).await).await;
        let (top, leaf) = (format!("/{role}"), format!("/{role}/new/a"));
        // As kazoo and Curator do it.
        for path in ["/", &top, &format!("{top}/new"), &leaf] {
            match session.ask(exists(path)).await {
                Ok(shown) => assert_eq!(shown, Response::Stat(Stat::default()), "{path}"),
                Err(ErrorCode::NoNode) => {
                    assert!(matches!(session.ask(create(path)).await, Ok(_) | Err(ErrorCode::NodeExists)));
                }
                Err(error) => panic!("{path}: {error}"),
            }
        }
        secured.root.data(&leaf).await;
        for request in
            [exists("/secret"), exists(NODE), watch("/app"), get("/app"), set(&top, ""), create(&format!("{top}/b"))]
        {
            assert_eq!(session.ask(request.clone()).await, Err(ErrorCode::NoAuth), "{request:?}");
        }
    }
    secured.server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_answer_tells_nothing_about_nodes_outside_the_rights() {
    let mut secured = Secured::start().await;
    let login = secured.login_with("app", &[below("/app", Access::ReadWrite)]).await;
    let mut session = Session::of(&secured.port, &login).await;

    // An existing node and a missing one look the same.
    for path in ["/secret", "/missing", "/missing/a"] {
        for request in [watch(path), get(path), create(path), delete(path), set(path, "")] {
            assert_eq!(session.ask(request.clone()).await, Err(ErrorCode::NoAuth), "{request:?}");
        }
    }
    for request in [Request::GetAllChildrenNumber { path: "/".into() }, get("/"), get("")] {
        assert_eq!(session.ask(request.clone()).await, Err(ErrorCode::NoAuth), "{request:?}");
    }
    assert_eq!(session.data("/zookeeper/config").await.0, Some(Bytes::new()));
    assert_eq!(session.ask(get("/keeper/api_version")).await, Err(ErrorCode::NoNode));

    // One item without the right refuses a whole multi, but leaves the other items of a multiRead.
    let items =
        vec![WriteItem::Create(node(NEW, Mode::Persistent)), WriteItem::Check { path: "/secret".into(), version: 7 }];
    assert!(is_denied(&session.ask(Request::Multi(items)).await));
    assert_eq!(secured.server.version_of(NEW), 0);
    let items = ["/secret", "/app"].map(|path| ReadItem::GetChildren { path: path.into() }).to_vec();
    let read = vec![ItemResult::Failed(ErrorCode::NoAuth), ItemResult::Children(vec!["a".into()])];
    assert_eq!(session.ok(Request::MultiRead(items)).await, Response::Multi(read));

    // setWatches neither reports nor watches such nodes.
    let paths = || ["/secret", "/missing", "/"].map(str::to_owned).to_vec();
    let data = [paths(), vec![NODE.to_owned()]].concat();
    let watches = Watches { zxid: 0, data, exist: paths(), child: paths(), persistent: paths(), recursive: paths() };
    session.ok(Request::SetWatches2(watches)).await;
    for request in [set("/secret", "new"), create("/missing"), create("/secret/a")] {
        secured.root.ok(request).await;
    }
    assert_eq!(session.events().await, [(EventType::DataChanged, NODE.to_owned())]);
    secured.server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stranger_gets_nothing_and_puts_nothing_into_the_log() {
    let mut secured = Secured::start().await;
    // The first login stores the member's key for sessions.
    log_in(&secured.server, ROOT, ROOT).await.unwrap();
    let before = (secured.server.member.status().last_log_index, secured.leases());

    let mut stranger = Session::new(&secured.port).await;
    let others = [sync(), get("/zookeeper"), Request::GetEphemerals { prefix: "/".into() }];
    for request in operations().into_iter().map(|(request, ..)| request).chain(others) {
        assert_eq!(stranger.ask(request.clone()).await, Err(ErrorCode::NoAuth), "{request:?}");
    }
    stranger.ok(digest("root:wrong")).await;
    assert_eq!(stranger.ask(get(NODE)).await, Err(ErrorCode::AuthFailed));
    stranger.closes().await;

    // The password of a session is not enough to take it over or to end it.
    for request in [get(NODE), Request::Ping, Request::CloseSession] {
        assert!(secured.root.resumed(&secured.port).await.unwrap().is_refused(request).await);
    }
    secured.root.ok(sync()).await;
    assert_eq!((secured.server.member.status().last_log_index, secured.leases()), before);
    secured.server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_session_is_as_safe_as_a_lease_with_its_keys() {
    let mut secured = Secured::start().await;
    let rights = [below("/app", Access::ReadWrite)];
    let (owner, other) = (secured.login_with("owner", &rights).await, secured.login_with("other", &[]).await);
    let mut session = Session::of(&secured.port, &owner).await;
    session.ok(ephemeral(NEW)).await;

    // Another user has the password of the session, but no right on its node.
    for request in [Request::GetEphemerals { prefix: "/".into() }, Request::CloseSession] {
        let mut thief = session.resumed(&secured.port).await.unwrap();
        let _ = thief.try_ask(digest(&other)).await;
        assert!(thief.is_refused(request).await);
        session.ok(set(NEW, "still mine")).await;
    }

    // The names of the session's nodes need the right to read them.
    secured.set_right("owner", below(NEW, Access::Write), true).await;
    secured.set_right("owner", rights[0].clone(), false).await;
    let listed = session.ask(Request::GetEphemerals { prefix: "/".into() }).await;
    assert!(listed == Ok(Response::Ephemerals(Vec::new())) || listed == Err(ErrorCode::NoAuth), "{listed:?}");

    // Its end deletes them, which needs the right to write them.
    secured.set_right("owner", below(NEW, Access::Write), false).await;
    assert!(session.is_refused(Request::CloseSession).await);
    assert_eq!(secured.root.data(NEW).await.0, Some("still mine".into()));
    secured.server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn no_event_follows_the_end_of_its_right() {
    let mut secured = Secured::start().await;
    let right = below("/app", Access::Read);
    let login = secured.login_with("reader", &[right.clone(), below("/secret", Access::Read)]).await;
    let add = |mode: AddWatchMode| Request::AddWatch { path: NODE.into(), mode: mode.number() };
    let children = Request::GetChildren { path: NODE.into(), watch: true };
    let mut watchers = Vec::new();
    for request in [watch(NODE), children, add(AddWatchMode::Persistent), add(AddWatchMode::Recursive)] {
        let mut session = Session::of(&secured.port, &login).await;
        session.ok(request).await;
        watchers.push(session);
    }
    let mut elsewhere = Session::of(&secured.port, &login).await;
    elsewhere.ok(watch("/secret")).await;

    secured.set_right("reader", right, false).await;
    for request in [delete(NODE), delete("/secret")] {
        secured.root.ok(request).await;
    }
    for mut watcher in watchers {
        watcher.closes().await;
    }
    assert_eq!(elsewhere.events().await, [(EventType::Deleted, "/secret".to_owned())]);
    assert_eq!(elsewhere.ask(get("/app")).await, Err(ErrorCode::NoAuth));
    secured.server.stop().await;
}

/// The differential test has the writes of this door. Here, the other doors write, and the role `root` watches too.
#[tokio::test(flavor = "multi_thread")]
async fn an_event_needs_read_in_the_acl_that_its_node_had() {
    use EventType::{ChildrenChanged, Created, DataChanged, Deleted};
    let mut secured = Secured::start().await;
    let rights = [below("/app", Access::ReadWrite)];
    let mut owner = Session::of(&secured.port, &secured.login_with("owner", &rights).await).await;
    let mut other = Session::of(&secured.port, &secured.login_with("other", &rights).await).await;
    for session in [&mut owner, &mut other, &mut secured.root] {
        for mode in [AddWatchMode::Persistent, AddWatchMode::Recursive] {
            session.ok(Request::AddWatch { path: NEW.into(), mode: mode.number() }).await;
        }
    }
    let (acl, child) = (vec![Acl::new(permission::ALL, "auth", "")], "/app/new/open");
    owner.ok(Request::Create(Create { acl, ..node(NEW, Mode::Persistent) })).await;
    put(&secured.server, NEW, "changed").await;
    put(&secured.server, child, "").await;
    run(&secured.server, Command::Delete(Delete::new(Span::Subtree(Path::new(NEW).unwrap())))).await;

    let of_child = |kind| [(kind, child), (ChildrenChanged, NEW)];
    let all = [&[(Created, NEW), (DataChanged, NEW)][..], &of_child(Created), &of_child(Deleted), &[(Deleted, NEW)]];
    let mut all: Vec<_> = all.concat().into_iter().map(|(kind, path)| (kind, path.to_owned())).collect();
    assert_eq!(owner.events().await, all);
    assert_eq!(secured.root.events().await, all);
    all.retain(|(_, path)| path == child);
    assert_eq!(other.events().await, all);
    secured.server.stop().await;
}
