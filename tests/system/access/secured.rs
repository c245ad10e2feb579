//! A member with access control, its administrator, and credentials for others.

use quorate_tests::cluster::Cluster;
use tonic::transport::Endpoint;
use tonic::{Code, Status};

use super::wire::{Wire, number, text};

/// The password of every user.
pub const PASSWORD: &str = "correct horse 17";

pub struct Secured {
    pub cluster: Cluster,
    pub wire: Wire,
    /// The session of the user `root`.
    pub root: String,
}

impl Secured {
    /// Starts a member with these flags, and enables access control.
    pub async fn start(flags: &[&str]) -> Self {
        Self::secure(Cluster::start_with(1, flags).await).await
    }

    /// Enables access control in a running cluster.
    pub async fn secure(cluster: Cluster) -> Self {
        let endpoint = Endpoint::from_shared(cluster.endpoints()[0].clone()).unwrap();
        let wire = Wire::new(endpoint.connect_lazy());
        let root = format!("name: 'root' password: '{PASSWORD}'");
        for (method, request) in
            [("UserAdd", root.as_str()), ("GrantRole", "user: 'root' role: 'root'"), ("Enable", "")]
        {
            wire.call(&format!("quorate.v1.Auth/{method}"), request, None).await.unwrap();
        }
        let mut secured = Self { cluster, wire, root: String::new() };
        secured.root = secured.login("root", PASSWORD).await.unwrap();
        secured
    }

    /// A session token.
    pub async fn login(&self, name: &str, password: &str) -> Result<String, Status> {
        let request = format!("name: '{name}' password: '{password}'");
        Ok(text(&self.wire.call("quorate.v1.Auth/Login", &request, None).await?, "token"))
    }

    /// Makes a call of the administrator, which must succeed.
    pub async fn ask(&self, method: &str, request: &str) -> prost_reflect::DynamicMessage {
        let answer = self.wire.call(method, request, Some(&self.root)).await;
        answer.unwrap_or_else(|status| panic!("{method} of root, {request:?}: {status}"))
    }

    /// Adds a role with these rights, such as `access: READ subtree: '/orders'`.
    pub async fn add_role(&self, name: &str, rights: &[&str]) {
        self.ask("quorate.v1.Auth/RoleAdd", &format!("name: '{name}'")).await;
        for right in rights {
            self.ask("quorate.v1.Auth/Grant", &format!("role: '{name}' grant {{ {right} }}")).await;
        }
    }

    /// Adds a user with the role of the same name and these rights, and returns its session.
    pub async fn add_user(&self, name: &str, rights: &[&str]) -> String {
        self.add_role(name, rights).await;
        self.ask("quorate.v1.Auth/UserAdd", &format!("name: '{name}' password: '{PASSWORD}'")).await;
        self.ask("quorate.v1.Auth/GrantRole", &format!("user: '{name}' role: '{name}'")).await;
        self.login(name, PASSWORD).await.unwrap()
    }

    /// A new API token of a role.
    pub async fn api_token(&self, role: &str, ttl_ms: u64) -> String {
        let request = format!("role: '{role}' ttl_ms: {ttl_ms} note: 'test'");
        text(&self.ask("quorate.v1.Auth/TokenCreate", &request).await, "token")
    }

    /// Writes a key.
    pub async fn put(&self, key: &str, value: &str) {
        self.ask("quorate.v1.Kv/Put", &format!("key: '{key}' value: '{value}'")).await;
    }

    /// The value of a key; `None`: it does not exist.
    pub async fn get(&self, key: &str) -> Option<String> {
        let found = self.ask("quorate.v1.Kv/Get", &format!("key: '{key}'")).await;
        found.has_field_by_name("kv").then(|| text(&found, "kv.value"))
    }

    /// A new lease that owns this key.
    pub async fn lease_with(&self, key: &str) -> i64 {
        let lease = number(&self.ask("quorate.v1.Lease/Grant", "ttl_ms: 3600000").await, "lease_id");
        self.ask("quorate.v1.Kv/Put", &format!("key: '{key}' value: 'leased' lease_id: {lease}")).await;
        lease
    }
}

/// Checks that a call is refused for lack of a right.
pub fn denied<T: std::fmt::Debug>(answer: Result<T, Status>) {
    assert_eq!(answer.unwrap_err().code(), Code::PermissionDenied);
}
