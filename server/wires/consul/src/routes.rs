//! The routes that the door serves, and the reasons for those that it refuses.
//!
//! Invariants:
//! - The first path that fits is taken. So a longer path stands before a shorter one that it begins with.
//! - A run of slashes counts as one, except in the name of something that the request removes.

use std::borrow::Cow;

use percent_encoding::percent_decode_str;

use crate::{Answered, ConsulError};

pub struct ConsulRoute {
    pub verb: &'static str,
    /// The path after `/v1/`. If it ends with a slash, the handler gets the rest.
    pub path: &'static str,
    pub kind: RouteKind,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RouteKind {
    /// It may wait for a change.
    Read,
    Write,
    /// It keeps a session or a TTL check alive. No rate limit refuses it, and repeating it does no harm.
    Renewal,
    /// It needs no credentials.
    Status,
}

/// A route with its position in [`ROUTES`].
#[derive(Clone, Copy)]
pub struct FoundRoute(pub usize, pub &'static ConsulRoute);

macro_rules! route {
    ($verb:literal, $path:literal, $kind:ident, $handler:path) => {
        ConsulRoute { verb: $verb, path: $path, kind: RouteKind::$kind }
    };
}

/// The caller defines `route!`. Only the door uses the last column, which names its handlers.
#[macro_export]
macro_rules! route_table {
    () => {
        [
            route!("GET", "kv/", Read, kv::get),
            route!("PUT", "kv/", Write, kv::put),
            route!("DELETE", "kv/", Write, kv::delete),
            route!("PUT", "txn", Write, txn::run),
            route!("PUT", "session/create", Write, sessions::create),
            route!("PUT", "session/renew/", Renewal, sessions::renew),
            route!("PUT", "session/destroy/", Write, sessions::destroy),
            route!("GET", "session/info/", Read, sessions::info),
            route!("GET", "session/list", Read, sessions::list),
            route!("GET", "session/node/", Read, sessions::node),
            route!("GET", "health/service/", Read, health::service),
            route!("GET", "health/checks/", Read, health::checks),
            route!("GET", "health/node/", Read, health::node),
            route!("GET", "health/state/", Read, health::state),
            route!("GET", "catalog/services", Read, catalog::services),
            route!("GET", "catalog/service/", Read, catalog::service),
            route!("GET", "catalog/nodes", Read, catalog::nodes),
            route!("GET", "catalog/node/", Read, catalog::node),
            route!("GET", "catalog/node-services/", Read, catalog::node_services),
            route!("GET", "catalog/datacenters", Read, catalog::datacenters),
            route!("PUT", "catalog/register", Write, catalog::writes::register),
            route!("PUT", "catalog/deregister", Write, catalog::writes::deregister),
            route!("PUT", "agent/check/pass/", Renewal, agent::pass),
            route!("PUT", "agent/check/warn/", Renewal, agent::warn),
            route!("PUT", "agent/check/fail/", Renewal, agent::fail),
            route!("PUT", "agent/check/update/", Renewal, agent::update),
            route!("PUT", "agent/check/register", Write, agent::register_check),
            route!("PUT", "agent/check/deregister/", Write, agent::deregister_check),
            route!("GET", "agent/checks", Read, agent::show),
            route!("PUT", "agent/service/register", Write, agent::register),
            route!("PUT", "agent/service/deregister/", Write, agent::deregister),
            route!("PUT", "agent/service/maintenance/", Write, agent::maintenance),
            route!("GET", "agent/service/", Read, agent::show),
            route!("GET", "agent/services", Read, agent::show),
            route!("GET", "agent/health/service/name/", Read, agent::show),
            route!("GET", "agent/health/service/id/", Read, agent::show),
            route!("GET", "agent/self", Read, agent::nodes::own),
            route!("GET", "agent/host", Read, agent::nodes::host),
            route!("GET", "agent/version", Read, agent::nodes::version),
            route!("GET", "agent/members", Read, agent::nodes::members),
            route!("PUT", "agent/maintenance", Write, agent::nodes::maintenance),
            route!("PUT", "agent/force-leave/", Write, agent::nodes::force_leave),
            route!("GET", "status/leader", Status, status::leader),
            route!("GET", "status/peers", Status, status::peers),
        ]
    };
}

pub const ROUTES: &[ConsulRoute] = &route_table!();

/// The beginnings of paths that are refused on purpose, and what to use instead.
#[rustfmt::skip]
const REFUSED: &[(&[&str], &str)] = &[
    (
        &["connect", "agent/connect", "catalog/connect", "catalog/gateway-services", "health/connect", "health/ingress",
            "discovery-chain", "config", "exported-services"],
        "Quorate has no service mesh, so it has no Connect, intentions or config entries",
    ),
    (&["acl", "agent/token"], "tokens and rights are those of Quorate; use `quorate user`, `quorate role` and `quorate token`"),
    (&["query"], "Quorate has no prepared queries; use health/service with a filter"),
    (&["event"], "Quorate has no events; write a key, and wait for it with a blocking query"),
    (&["snapshot"], "snapshots have another format; use `quorate snapshot`"),
    (&["operator", "agent/reload"], "members are managed by `quorate member` and `quorate status`"),
    (&["agent/metrics", "agent/monitor"], "metrics are at /metrics of the client port, and the log is on stderr"),
    (&["coordinate"], "Quorate measures no distances between nodes"),
    (&["peering", "peerings", "namespace", "namespaces", "partition", "partitions"],
        "Quorate has no namespaces, partitions or peers"),
    (&["agent/join", "agent/leave"], "there is no gossip; a host joins when its `quorate agent` starts, and leaves when that stops"),
    (&["internal", "ui"], "the console of Quorate is at /ui of the client port"),
];

/// The route of a request, and the decoded rest of its path.
pub fn of_request(verb: &http::Method, encoded: &str) -> Answered<(FoundRoute, String)> {
    let written = percent_decode_str(encoded).decode_utf8();
    let written = written.map_err(|_| ConsulError::invalid("Invalid path: it is not UTF-8 after percent-decoding"))?;
    let merged = with_single_slashes(&written);
    let (route, rest) = find(verb, &merged)?;
    Ok((route, if route.removes() { route.written_rest(&written) } else { rest }.to_owned()))
}

fn with_single_slashes(path: &str) -> Cow<'_, str> {
    if !path.contains("//") {
        return path.into();
    }
    let mut previous = None;
    path.chars().filter(|letter| previous.replace(*letter) != Some('/') || *letter != '/').collect()
}

fn find<'p>(verb: &http::Method, whole: &'p str) -> Answered<(FoundRoute, &'p str)> {
    let path = whole.strip_prefix("/v1/").ok_or_else(|| refusal(whole))?;
    let fitting = ROUTES.iter().find_map(|route| Some((route.path, route.rest_of(path)?)));
    let (pattern, rest) = fitting.ok_or_else(|| refusal(whole))?;
    let routes = || ROUTES.iter().enumerate().filter(|(_, route)| route.path == pattern);
    match routes().find(|(_, route)| route.verb == verb.as_str()) {
        Some((position, route)) => Ok((FoundRoute(position, route), rest)),
        None => {
            Err(ConsulError::wrong_method(verb, &routes().map(|(_, route)| route.verb).collect::<Vec<_>>().join(",")))
        }
    }
}

fn refusal(whole: &str) -> ConsulError {
    let path = whole.strip_prefix("/v1").unwrap_or(whole).trim_start_matches('/');
    let is_below = |start: &&str| path.strip_prefix(start).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'));
    let reason = REFUSED.iter().find(|(starts, _)| starts.iter().any(is_below)).map(|(_, reason)| *reason);
    let reason = reason.unwrap_or("this port has kv, txn, session, agent, catalog, health and status below /v1/");
    ConsulError::unsupported(format!("{whole} is not supported: {reason}"))
}

impl ConsulRoute {
    fn rest_of<'p>(&self, path: &'p str) -> Option<&'p str> {
        let rest = path.strip_prefix(self.path.trim_end_matches('/'))?;
        let rest = if rest.is_empty() { rest } else { rest.strip_prefix('/')? };
        (rest.is_empty() || self.path.ends_with('/')).then_some(rest)
    }

    fn removes(&self) -> bool {
        self.verb == "DELETE" || self.path.ends_with("/deregister/")
    }

    /// The rest of a whole path of this route, with all its slashes.
    fn written_rest<'p>(&self, whole: &'p str) -> &'p str {
        let names = ["v1"].into_iter().chain(self.path.split_terminator('/'));
        names.fold(whole, |rest, _| rest.trim_start_matches('/').split_once('/').map_or("", |(_, after)| after))
    }

    /// Whether a client may repeat the request although its outcome is unknown.
    pub fn is_repeatable(&self) -> bool {
        self.kind != RouteKind::Write
    }

    /// Whether the parameter `dc` counts. An agent answers these routes by itself.
    pub fn has_datacenter(&self) -> bool {
        !self.path.starts_with("agent/") && self.path != "catalog/datacenters"
    }
}

impl std::ops::Deref for FoundRoute {
    type Target = ConsulRoute;

    fn deref(&self) -> &ConsulRoute {
        self.1
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_removal_keeps_each_slash_of_its_name() {
        for route in ROUTES.iter().filter(|route| route.removes()) {
            for name in ["", "/", "/a", "a//", "a//b/"] {
                let path = format!("//v1//{}{name}", route.path);
                for path in [path.replace('/', "%2F"), path] {
                    assert_eq!(of_request(&route.verb.parse().unwrap(), &path).unwrap().1, name, "{path}");
                }
            }
        }
    }

    #[test]
    fn no_route_hides_another_one() {
        for (position, route) in ROUTES.iter().enumerate() {
            let rest = if route.path.ends_with('/') { "a/b/" } else { "" };
            let path = format!("/v1/{}{rest}", route.path);
            let (found, found_rest) = find(&route.verb.parse().unwrap(), &path).unwrap();
            assert_eq!((found.0, found_rest), (position, rest), "{path}");
        }
    }
}
