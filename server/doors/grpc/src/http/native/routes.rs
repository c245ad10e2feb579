//! The short paths of `/v1`. Each one is a call of `quorate.v1`, whose fields come from the path, the query and the body.
//!
//! Invariants:
//! - The first route that fits is taken. So a route with a flag stands before the one without.

/// A short path.
pub struct Route {
    pub verb: &'static str,
    /// The path after `/v1/`. `{name}` takes one segment for the field of that name, and `{name*}` takes the rest.
    pub path: &'static str,
    /// The route needs this name in the query.
    pub flag: Option<&'static str>,
    /// The service and the method in `quorate.v1`.
    pub call: &'static str,
    /// Fields that the route sets.
    pub fixed: &'static [(&'static str, &'static str)],
    pub shape: Shape,
    pub about: &'static str,
}

/// What is special about the request or the answer.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Shape {
    Plain,
    /// The answer is 404 if this field is empty.
    Needs(&'static str),
    /// The answer is the bare value of the key.
    RawValue,
    /// The body is the value of the key.
    BodyIsValue,
    /// The key is a directory, and the call gets it in this field.
    Directory(&'static str),
    /// The call reads the range of all keys below the key.
    Below,
    /// The call gets a random `acquire_id`, unless the request has one, or has a lease.
    Acquire,
    Stream,
}

const fn route(verb: &'static str, path: &'static str, call: &'static str, shape: Shape, about: &'static str) -> Route {
    Route { verb, path, flag: None, call, fixed: &[], shape, about }
}

impl Route {
    const fn when(self, flag: &'static str) -> Self {
        Self { flag: Some(flag), ..self }
    }

    const fn with(self, fixed: &'static [(&'static str, &'static str)]) -> Self {
        Self { fixed, ..self }
    }
}

const KEY: &str = "keys/{key*}";
const LEASE: &str = "leases/{lease_id}";
const LOCK: &str = "locks/{name*}";
const ELECTION: &str = "elections/{name*}";
const SERVICE: &str = "services/{service}";
const INSTANCE: &str = "services/{service}/{id}";
const HEALTH: &str = "services/{service}/{id}/health";
const MAINTENANCE: &str = "services/{service}/{id}/maintenance";
const HOST: &str = "hosts/{name}";
const HOST_MAINTENANCE: &str = "hosts/{name}/maintenance";
const ROLLOUT: &str = "rollouts/{path*}";

#[rustfmt::skip]
pub const ROUTES: &[Route] = &[
    route("GET", KEY, "Watch/Watch", Shape::Stream, "Watch a key, or with `recursive` a subtree").when("watch")
        .with(&[("watch_id", "1")]),
    route("GET", KEY, "Kv/Range", Shape::Below, "Read all keys below a directory").when("recursive"),
    route("GET", KEY, "Kv/Log", Shape::Plain, "List who has changed a key or a subtree").when("log"),
    route("GET", KEY, "Kv/List", Shape::Directory("path"), "List a directory; a slash at the end does the same")
        .when("list"),
    route("GET", KEY, "Kv/History", Shape::Plain, "List the versions of a key").when("history"),
    route("GET", KEY, "Kv/Get", Shape::RawValue, "Read only the value").when("raw"),
    route("GET", KEY, "Kv/Get", Shape::Needs("kv"), "Read a key"),
    route("PUT", KEY, "Kv/Put", Shape::BodyIsValue, "Write the body as the value of a key"),
    route("DELETE", KEY, "Kv/Delete", Shape::Plain, "Delete a key, or with `recursive` a subtree"),
    route("GET", "leases", "Lease/ListLeases", Shape::Plain, "List the leases"),
    route("POST", "leases", "Lease/Grant", Shape::Plain, "Grant a lease"),
    route("GET", LEASE, "Lease/TimeToLive", Shape::Needs("granted_ttl_ms"), "Read the remaining time of a lease"),
    route("PUT", LEASE, "Lease/KeepAlive", Shape::Needs("ttl_ms"), "Renew a lease"),
    route("DELETE", LEASE, "Lease/Revoke", Shape::Plain, "Revoke a lease"),
    route("GET", "locks", "Lock/List", Shape::Plain, "List all locks and elections"),
    route("GET", LOCK, "Lock/Describe", Shape::Plain, "List the holders and waiters of a lock"),
    route("POST", LOCK, "Lock/Acquire", Shape::Acquire, "Wait for a lock, and get its fencing token"),
    route("DELETE", LOCK, "Lock/ForceRelease", Shape::Needs("released"), "End the hold with this `token`"),
    route("GET", ELECTION, "Election/Observe", Shape::Stream, "Follow the leaders of an election").when("watch"),
    route("GET", ELECTION, "Election/Leader", Shape::Needs("leader"), "Read the leader of an election"),
    route("GET", "services", "Discovery/Services", Shape::Plain, "List the services"),
    route("GET", SERVICE, "Discovery/Watch", Shape::Stream, "Follow the instances of a service").when("watch"),
    route("GET", SERVICE, "Discovery/Resolve", Shape::Plain, "Read the instances of a service, with their health"),
    route("PUT", INSTANCE, "Discovery/Register", Shape::Plain, "Register an instance; repeat this to keep it")
        .with(&[("explicit_leave", "true"), ("adopt", "true")]),
    route("DELETE", INSTANCE, "Discovery/Deregister", Shape::Plain, "Deregister an instance"),
    route("PUT", HEALTH, "Discovery/ReportHealth", Shape::Plain, "Report the health of an instance"),
    route("PUT", MAINTENANCE, "Discovery/SetMaintenance", Shape::Plain, "Take an instance out of service")
        .with(&[("on", "true")]),
    route("DELETE", MAINTENANCE, "Discovery/SetMaintenance", Shape::Plain, "End the maintenance of an instance"),
    route("GET", "hosts", "Discovery/Hosts", Shape::Plain, "List the hosts"),
    route("GET", HOST, "Discovery/DescribeHost", Shape::Needs("host"), "Read a host and its instances"),
    route("DELETE", HOST, "Discovery/RemoveHost", Shape::Plain, "Remove a host and its instances"),
    route("PUT", HOST_MAINTENANCE, "Discovery/SetHostMaintenance", Shape::Needs("found"), "Take a host out of service")
        .with(&[("on", "true")]),
    route("DELETE", HOST_MAINTENANCE, "Discovery/SetHostMaintenance", Shape::Needs("found"),
        "End the maintenance of a host"),
    route("GET", "rules", "Config/ListRules", Shape::Plain, "List the rules of subtrees, with their usage"),
    route("GET", "readers/{path*}", "Config/Readers", Shape::Plain, "List the readers and rollouts of a subtree"),
    route("GET", ROLLOUT, "Config/ListRollouts", Shape::Plain, "List the running rollouts, with their changes"),
    route("DELETE", ROLLOUT, "Config/Abort", Shape::Plain, "End a rollout, whose readers then go back"),
    route("GET", "members", "Cluster/MemberList", Shape::Plain, "List the members"),
    route("GET", "status", "Admin/Status", Shape::Plain, "Read the status of this member"),
];
