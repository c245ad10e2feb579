//! What a door says about each of its methods. The rules for logins, limits and the audit log follow from this.

use std::sync::Arc;

use quorate_base::telemetry::requests::{MethodKind, MethodSeries, Requests};

#[derive(Debug, Clone)]
pub struct Method {
    /// `/service/name`, such as `/quorate.v1.Kv/Put`. The audit log and the metrics show it.
    pub path: String,
    /// `None`: the method has no metrics. A path that a client chooses must have none, because each one is a series.
    pub kind: Option<MethodKind>,
    pub login: Login,
    /// It keeps leases alive. It is never refused for its rate, because that would cost the leases.
    pub renews: bool,
    /// It waits for other clients or for a new member, so a long time is normal.
    pub waits: bool,
    /// The audit log records it although it writes no command.
    pub always_audited: bool,
}

/// What the credentials of a request mean for a method.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Login {
    /// Wrong credentials are refused.
    Needed,
    /// The same, for methods that set up accounts. Their caller has no credentials yet, so a dry run does not list it.
    ForAccounts,
    /// Wrong credentials count as none. So a client with an expired session can log in again.
    Optional,
    Ignored,
    /// The protocol has no credentials. Its calls may read what this role may read.
    Role(&'static str),
}

/// A method that a member knows. Cheap to clone.
#[derive(Clone)]
pub struct KnownMethod(Arc<(Method, Option<Arc<MethodSeries>>)>);

impl Method {
    /// A method that needs a login and has no metrics.
    pub fn new(path: impl Into<String>) -> Self {
        Self { path: path.into(), kind: None, login: Login::Needed, renews: false, waits: false, always_audited: false }
    }
}

impl KnownMethod {
    pub(crate) fn new(method: Method, requests: &Requests) -> Self {
        let series = method.kind.map(|kind| requests.series(&method.path, kind, method.waits));
        Self(Arc::new((method, series)))
    }

    pub fn method(&self) -> &Method {
        &self.0.0
    }

    pub(crate) fn series(&self) -> Option<&Arc<MethodSeries>> {
        self.0.1.as_ref()
    }
}
