//! The `Auth` service of etcd's API, as far as Debian's etcd 3.4 cannot show it: later versions of etcd, and rights that
//! only the native API grants. `tests/system/differential/auth.rs` compares everything else.

use quorate_proto::etcd::authpb::Permission;
use quorate_proto::etcd::etcdserverpb as pb;
use quorate_proto::v1;
use quorate_server::{Ephemeral, ephemeral};
use quorate_tests::wait::until;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Request};

use crate::harness::etcd::assert_refused;

/// A member, its administrator, and the role `ops`. Access control is disabled.
struct Server {
    member: Ephemeral,
    auth: pb::auth_client::AuthClient<Channel>,
    native: v1::auth_client::AuthClient<Channel>,
}

impl Server {
    async fn start() -> Self {
        let member = ephemeral().await.unwrap();
        let channel = Endpoint::new(member.endpoint()).unwrap().connect_lazy();
        let mut auth = pb::auth_client::AuthClient::new(channel.clone());
        let root = pb::AuthUserAddRequest { name: "root".into(), password: "pw".into(), ..Default::default() };
        until("the user root", || async { auth.clone().user_add(root.clone()).await }).await;
        let grant = pb::AuthUserGrantRoleRequest { user: "root".into(), role: "root".into() };
        auth.user_grant_role(grant).await.unwrap();
        auth.role_add(pb::AuthRoleAddRequest { name: "ops".into() }).await.unwrap();
        Self { member, auth, native: v1::auth_client::AuthClient::new(channel) }
    }

    async fn status(&mut self) -> (bool, u64) {
        let status = self.auth.auth_status(pb::AuthStatusRequest {}).await.unwrap().into_inner();
        assert_eq!(status.header.unwrap().revision, 1);
        (status.enabled, status.auth_revision)
    }

    async fn permissions(&mut self, role: &str) -> Vec<Permission> {
        let asked = pb::AuthRoleGetRequest { role: role.into() };
        self.auth.role_get(asked).await.unwrap().into_inner().perm
    }

    async fn grant(&mut self, perm: Option<Permission>) -> Result<(), tonic::Status> {
        let asked = pb::AuthRoleGrantPermissionRequest { name: "ops".into(), perm };
        self.auth.role_grant_permission(asked).await.map(drop)
    }
}

fn permission(perm_type: i32, key: &'static str, range_end: &'static str) -> Permission {
    Permission { perm_type, key: key.into(), range_end: range_end.into() }
}

fn as_user<T>(message: T, token: &str) -> Request<T> {
    let mut request = Request::new(message);
    request.metadata_mut().insert("token", token.parse().unwrap());
    request
}

#[tokio::test(flavor = "multi_thread")]
async fn the_status_needs_no_user_and_counts_changes() {
    let mut server = Server::start().await;
    assert_eq!(server.status().await, (false, 4), "one user, one grant and one role after revision 1");
    server.auth.auth_enable(pb::AuthEnableRequest {}).await.unwrap();
    assert_eq!(server.status().await, (true, 4));
    let asked = pb::AuthenticateRequest { name: "root".into(), password: "pw".into() };
    let token = server.auth.authenticate(asked).await.unwrap().into_inner().token;
    let disable = || as_user(pb::AuthDisableRequest {}, &token);
    server.auth.auth_disable(disable()).await.unwrap();
    assert_eq!(server.status().await, (false, 5));
    server.auth.auth_disable(disable()).await.unwrap();
    assert_eq!(server.status().await, (false, 5), "nothing has changed");
    server.member.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn permissions_without_keys_are_refused() {
    let mut server = Server::start().await;
    assert_refused(server.grant(None).await, Code::InvalidArgument, "etcdserver: permission not given");
    for refused in [permission(0, "", ""), permission(0, "", "\0"), permission(0, "b", "a"), permission(7, "a", "")] {
        let told = server.grant(Some(refused)).await;
        assert_refused(told, Code::InvalidArgument, "etcdserver: invalid auth management");
    }
    assert!(server.permissions("ops").await.is_empty());
    server.auth.role_add(pb::AuthRoleAddRequest { name: "root".into() }).await.unwrap();
    assert_eq!(server.permissions("root").await, [permission(2, "", "\0")]);
    server.member.stop().await;
}

/// A hash alone must not create a user whose password is empty.
#[tokio::test(flavor = "multi_thread")]
async fn a_hash_instead_of_a_password_is_refused() {
    let mut server = Server::start().await;
    let text = "etcdserver: hashedPassword is not supported, send the password instead";
    let hashed = || "JDJhJDA0JA==".to_owned();
    let add = pb::AuthUserAddRequest { name: "new".into(), hashed_password: hashed(), ..Default::default() };
    assert_refused(server.auth.user_add(add).await, Code::InvalidArgument, text);
    let (name, password) = ("root".into(), String::new());
    let change = pb::AuthUserChangePasswordRequest { name, password, hashed_password: hashed() };
    assert_refused(server.auth.user_change_password(change).await, Code::InvalidArgument, text);
    server.member.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn rights_of_the_native_api_are_shown_and_revoked() {
    use v1::grant::{Access, What};
    let mut server = Server::start().await;
    for (access, what) in [
        (Access::Read, What::Subtree("/a".into())),
        (Access::Unspecified, What::Cluster(true)),
        (Access::Unspecified, What::Snapshot(true)),
    ] {
        let grant = Some(v1::Grant { access: access.into(), what: Some(what) });
        let asked = v1::RoleGrantRequest { role: "ops".into(), grant, ..Default::default() };
        server.native.grant(asked).await.unwrap();
    }
    let mut expected = vec![
        permission(0, "/a", ""),
        permission(0, "/a/", "/a0"),
        permission(2, "cluster", "(no key)"),
        permission(0, "snapshot", "(no key)"),
    ];
    while !expected.is_empty() {
        assert_eq!(server.permissions("ops").await, expected);
        let Permission { key, range_end, .. } = expected.remove(0);
        let revoke = pb::AuthRoleRevokePermissionRequest { role: "ops".into(), key, range_end };
        server.auth.role_revoke_permission(revoke).await.unwrap();
    }
    let roles = server.native.role_list(v1::RoleListRequest {}).await.unwrap().into_inner().roles;
    assert!(roles[0].name == "ops" && roles[0].grants.is_empty(), "{roles:?}");
    server.member.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_empty_password_never_logs_in() {
    let mut server = Server::start().await;
    let add = |name: &str, password: &str| pb::AuthUserAddRequest {
        name: name.into(),
        password: password.into(),
        ..Default::default()
    };
    server.auth.user_add(add("added", "")).await.unwrap();
    server.auth.user_add(add("changed", "pw")).await.unwrap();
    let change = |password: &str| pb::AuthUserChangePasswordRequest {
        name: "changed".into(),
        password: password.into(),
        ..Default::default()
    };
    server.auth.user_change_password(change("")).await.unwrap();
    let users = server.native.user_list(v1::UserListRequest {}).await.unwrap().into_inner().users;
    assert_eq!(users.iter().map(|user| user.has_password).collect::<Vec<_>>(), [false, false, true]);
    server.auth.auth_enable(pb::AuthEnableRequest {}).await.unwrap();

    let log_in = |name: &str, password: &str| pb::AuthenticateRequest { name: name.into(), password: password.into() };
    let wrong = "etcdserver: authentication failed, invalid user ID or password";
    for (name, password) in [("added", ""), ("changed", ""), ("changed", "pw")] {
        assert_refused(server.auth.authenticate(log_in(name, password)).await, Code::InvalidArgument, wrong);
        let native = server.native.login(v1::LoginRequest { name: name.into(), password: password.into() }).await;
        assert_eq!(native.unwrap_err().code(), Code::Unauthenticated);
    }
    let root = server.auth.authenticate(log_in("root", "pw")).await.unwrap().into_inner().token;
    server.auth.user_change_password(as_user(change("new"), &root)).await.unwrap();
    server.auth.authenticate(log_in("changed", "new")).await.unwrap();
    server.member.stop().await;
}
