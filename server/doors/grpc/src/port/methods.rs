//! The gRPC methods of the client port, as the member knows them. Most of this follows from the descriptors.

use std::collections::HashMap;

use quorate_base::inbound::descriptors;
use quorate_base::telemetry::requests::MethodKind;
use quorate_member::{KnownMethod, Login, Member, Method};

/// Calls that work with any credentials. A client with an expired session must be able to log in again, and a load
/// balancer to ask for the health of a member.
const NEED_NO_LOGIN: [&str; 8] = [
    "/quorate.v1.Auth/Login",
    "/quorate.v1.Auth/Status",
    "/quorate.v1.Admin/Status",
    "/etcdserverpb.Auth/Authenticate",
    "/etcdserverpb.Auth/AuthStatus",
    "/etcdserverpb.Maintenance/Status",
    "/grpc.health.",
    "/grpc.reflection.",
];
const RENEWALS: [&str; 4] = [
    "/quorate.v1.Lease/KeepAlive",
    "/quorate.v1.Discovery/Register",
    "/quorate.v1.Discovery/ReportHealth",
    "/etcdserverpb.Lease/LeaseKeepAlive",
];
const WAITING: [&str; 5] = ["Acquire", "Lock", "Campaign", "MemberPromote", "Top"];
/// Changes of the leader and of settings have no command of the state machine, and a snapshot has everything.
const ALWAYS_AUDITED: [&str; 3] = ["MoveLeader", "Reload", "Snapshot"];

/// By path, such as `/quorate.v1.Kv/Put`.
pub struct Methods(HashMap<String, KnownMethod>);

impl Methods {
    pub fn register(member: &Member) -> Self {
        let known = descriptors::methods().map(|method| {
            let kind = match (method.is_client_streaming(), method.is_server_streaming()) {
                (false, false) => MethodKind::Unary,
                (false, true) => MethodKind::ServerStream,
                (true, _) => MethodKind::BidiStream,
            };
            let path = descriptors::path(&method);
            let known = member.register(Method { kind: Some(kind), ..described(&path) });
            (path, known)
        });
        Self(known.collect())
    }

    /// Health, reflection and unknown paths have no metrics.
    pub fn at(&self, member: &Member, path: &str) -> KnownMethod {
        self.0.get(path).cloned().unwrap_or_else(|| member.register(described(path)))
    }
}

fn described(path: &str) -> Method {
    let (service, name) = path.rsplit_once('/').unwrap_or_default();
    let service = service.rsplit('.').next().unwrap_or_default();
    let login = match service {
        _ if NEED_NO_LOGIN.iter().any(|open| path.starts_with(open)) => Login::Optional,
        "Auth" => Login::ForAccounts,
        _ => Login::Needed,
    };
    Method {
        login,
        renews: RENEWALS.contains(&path),
        waits: WAITING.contains(&name),
        always_audited: service == "Cluster" && name != "MemberList" || ALWAYS_AUDITED.contains(&name),
        ..Method::new(path)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_name_in_the_lists_is_that_of_a_method() {
        let paths: Vec<String> = descriptors::methods().map(|method| descriptors::path(&method)).collect();
        let own = NEED_NO_LOGIN.iter().filter(|path| !path.starts_with("/grpc."));
        for listed in own.chain(&RENEWALS).chain(&WAITING).chain(&ALWAYS_AUDITED) {
            assert!(paths.iter().any(|path| path == listed || path.ends_with(&format!("/{listed}"))), "{listed}");
        }
        assert!(RENEWALS.iter().all(|path| described(path).renews) && !described("/quorate.v1.Kv/Get").renews);
        let is_audited = |path| described(path).always_audited;
        assert!(is_audited("/quorate.v1.Cluster/MemberRemove") && !is_audited("/etcdserverpb.Cluster/MemberList"));
    }
}
