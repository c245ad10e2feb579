//! Debian's etcd and Quorate receive the same calls about users, roles and permissions. Every answer must be equal.
//!
//! Each line of `auth.txt` is a call: the user who makes it (`-` for none), and the words of `etcdctl`. `""` is an
//! empty text, and `\0` is the byte 0. The server test `etcd_auth.rs` covers later versions of etcd.

use std::collections::BTreeMap;

use quorate_proto::etcd::authpb::{Permission, permission::Type};
use quorate_proto::etcd::etcdserverpb as pb;
use quorate_proto::etcd::etcdserverpb::auth_client::AuthClient;
use quorate_proto::etcd::etcdserverpb::kv_client::KvClient;
use quorate_tests::etcd::{Etcd, channel};
use tonic::transport::Channel;
use tonic::{Request, Status};

const CALLS: &str = include_str!("auth.txt");

struct Server {
    auth: AuthClient<Channel>,
    kv: KvClient<Channel>,
    /// The token of each user who has logged in.
    tokens: BTreeMap<&'static str, String>,
}

/// Makes a call, and prints the answer without ids and terms.
macro_rules! ask {
    ($token:ident, $client:ident.$call:ident($request:expr)) => {
        match $client.$call(with_token($request, $token.as_deref())).await {
            Ok(answer) => {
                let mut answer = answer.into_inner();
                let revision = answer.header.take().map(|header| header.revision);
                format!("revision {revision:?}: {answer:?}")
            }
            Err(status) => refusal(&status),
        }
    };
}

fn with_token<T>(message: T, token: Option<&str>) -> Request<T> {
    let mut request = Request::new(message);
    if let Some(token) = token {
        request.metadata_mut().insert("token", token.parse().unwrap());
    }
    request
}

fn refusal(status: &Status) -> String {
    format!("{:?}: {}", status.code(), status.message())
}

impl Server {
    async fn connect(endpoint: &str) -> Self {
        let channel = channel(endpoint).await.unwrap();
        let auth = AuthClient::new(channel.clone());
        Self { auth, kv: KvClient::new(channel), tokens: BTreeMap::new() }
    }

    async fn call(&mut self, who: &str, call: &[&'static str]) -> String {
        let token = self.tokens.get(who).cloned();
        let Self { auth, kv, tokens } = self;
        match *call {
            ["login", name, password] => {
                let asked = pb::AuthenticateRequest { name: name.into(), password: password.into() };
                match auth.authenticate(asked).await {
                    Ok(answer) => {
                        tokens.insert(name, answer.into_inner().token);
                        "logged in".to_owned()
                    }
                    Err(status) => refusal(&status),
                }
            }
            ["auth", "enable"] => ask!(token, auth.auth_enable(pb::AuthEnableRequest {})),
            ["auth", "disable"] => ask!(token, auth.auth_disable(pb::AuthDisableRequest {})),
            ["put", key, value] => {
                let asked = pb::PutRequest { key: key.into(), value: value.into(), ..Default::default() };
                ask!(token, kv.put(asked))
            }
            ["get", key, range_end] => {
                let asked = pb::RangeRequest { key: key.into(), range_end: range_end.into(), ..Default::default() };
                ask!(token, kv.range(asked))
            }
            ["delete", key, range_end] => {
                let asked = pb::DeleteRangeRequest { key: key.into(), range_end: range_end.into(), prev_kv: false };
                ask!(token, kv.delete_range(asked))
            }
            ["user", ..] => of_users(auth, token, &call[1..]).await,
            ["role", ..] => of_roles(auth, token, &call[1..]).await,
            _ => panic!("an unknown call: {call:?}"),
        }
    }
}

async fn of_users(auth: &mut AuthClient<Channel>, token: Option<String>, call: &[&str]) -> String {
    match *call {
        ["add", name, "--no-password"] => {
            let options = Some(pb::UserAddOptions { no_password: true });
            ask!(token, auth.user_add(pb::AuthUserAddRequest { name: name.into(), options, ..Default::default() }))
        }
        ["add", name, password] => {
            let (name, password) = (name.into(), password.into());
            ask!(token, auth.user_add(pb::AuthUserAddRequest { name, password, ..Default::default() }))
        }
        ["list"] => ask!(token, auth.user_list(pb::AuthUserListRequest {})),
        ["get", name] => ask!(token, auth.user_get(pb::AuthUserGetRequest { name: name.into() })),
        ["delete", name] => ask!(token, auth.user_delete(pb::AuthUserDeleteRequest { name: name.into() })),
        ["passwd", name, password] => {
            let (name, password) = (name.into(), password.into());
            let asked = pb::AuthUserChangePasswordRequest { name, password, ..Default::default() };
            ask!(token, auth.user_change_password(asked))
        }
        ["grant-role", user, role] => {
            let asked = pb::AuthUserGrantRoleRequest { user: user.into(), role: role.into() };
            ask!(token, auth.user_grant_role(asked))
        }
        ["revoke-role", name, role] => {
            let asked = pb::AuthUserRevokeRoleRequest { name: name.into(), role: role.into() };
            ask!(token, auth.user_revoke_role(asked))
        }
        _ => panic!("an unknown call: {call:?}"),
    }
}

async fn of_roles(auth: &mut AuthClient<Channel>, token: Option<String>, call: &[&'static str]) -> String {
    match *call {
        ["add", name] => ask!(token, auth.role_add(pb::AuthRoleAddRequest { name: name.into() })),
        ["list"] => ask!(token, auth.role_list(pb::AuthRoleListRequest {})),
        ["get", role] => ask!(token, auth.role_get(pb::AuthRoleGetRequest { role: role.into() })),
        ["delete", role] => ask!(token, auth.role_delete(pb::AuthRoleDeleteRequest { role: role.into() })),
        ["grant-permission", name, kind, key, range_end] => {
            let perm_type = Type::from_str_name(&kind.to_uppercase()).unwrap().into();
            let perm = Some(Permission { perm_type, key: key.into(), range_end: range_end.into() });
            ask!(token, auth.role_grant_permission(pb::AuthRoleGrantPermissionRequest { name: name.into(), perm }))
        }
        ["revoke-permission", role, key, range_end] => {
            let (role, key, range_end) = (role.into(), key.into(), range_end.into());
            ask!(token, auth.role_revoke_permission(pb::AuthRoleRevokePermissionRequest { role, key, range_end }))
        }
        _ => panic!("an unknown call: {call:?}"),
    }
}

fn word(text: &'static str) -> &'static str {
    match text {
        r#""""# => "",
        r"\0" => "\0",
        text => text,
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn calls_about_users_and_roles_have_equal_answers() {
    let etcd = Etcd::start().await;
    let quorate = quorate_server::ephemeral().await.expect("start a member");
    let (mut left, mut right) = (Server::connect(etcd.endpoint()).await, Server::connect(&quorate.endpoint()).await);
    let mut different = Vec::new();
    for line in CALLS.lines().filter(|line| !line.is_empty()) {
        let words: Vec<&'static str> = line.split(' ').map(word).collect();
        let (theirs, ours) = tokio::join!(left.call(words[0], &words[1..]), right.call(words[0], &words[1..]));
        if theirs != ours {
            different.push(format!("{line}\n     etcd: {theirs}\n  quorate: {ours}"));
        }
    }
    assert!(different.is_empty(), "{} different answers\n{}", different.len(), different.join("\n"));
}
