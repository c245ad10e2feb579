//! A request as its handler gets it, with the parameters that all routes share.

pub(crate) mod host;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::request::Parts;
use quorate_member::{Call, Freshness};
use serde::de::DeserializeOwned;
use tokio::time::Instant;

use crate::blocking::WaitWish;
use crate::routes::{ConsulRoute, RouteKind};
use crate::{Answered, ConsulError, ConsulSettings, DoorParts, lenient};

/// A read or a write waits this long for a leader. That is enough for several elections.
const LEADER_PATIENCE: Duration = Duration::from_secs(5);
/// Enough to name each tag of an instance. A waiting query keeps its parameters, and each takes far more than its text.
const PARAMETERS_MAX: usize = 512;
/// Parameters and headers that choose a part of a cluster. Quorate has only the default part.
const TENANCIES: [(&str, Option<&str>); 3] =
    [("ns", Some("x-consul-namespace")), ("partition", Some("x-consul-partition")), ("peer", None)];

pub(crate) struct ConsulRequest {
    pub call: Call,
    pub body: Bytes,
    pub fresh: Freshness,
    /// `None`: the request does not wait.
    pub wait: Option<WaitWish>,
    door: Arc<DoorParts>,
    rest: String,
    pub query: QueryPairs,
    /// The path in the table of routes.
    pub route: &'static str,
    named_host: Option<String>,
}

/// The decoded names and values of a query, in order. There is no `Debug`, because a token is a secret.
pub struct QueryPairs(Vec<(String, String)>);

/// The deadline of a read or a write that begins now.
pub(crate) fn deadline() -> Instant {
    Instant::now() + LEADER_PATIENCE
}

impl QueryPairs {
    /// Stops after one parameter too many. A member refuses such a query.
    pub fn parse(query: Option<&str>) -> Self {
        let pairs = form_urlencoded::parse(query.unwrap_or_default().as_bytes());
        Self(pairs.into_owned().take(PARAMETERS_MAX + 1).collect())
    }

    pub fn first(&self, name: &str) -> Option<&str> {
        self.0.iter().find(|(known, _)| known == name).map(|(_, value)| value.as_str())
    }

    /// An empty value counts as none.
    pub fn filled(&self, name: &str) -> Option<&str> {
        self.first(name).filter(|value| !value.is_empty())
    }

    pub fn all<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a str> {
        self.0.iter().filter(move |(known, _)| known == name).map(|(_, value)| value.as_str())
    }

    /// A name without a value is true. The values are those that Go reads as booleans.
    pub fn flag(&self, name: &str) -> Answered<bool> {
        match self.first(name) {
            None | Some("0" | "f" | "F" | "false" | "False" | "FALSE") => Ok(false),
            Some("" | "1" | "t" | "T" | "true" | "True" | "TRUE") => Ok(true),
            Some(other) => {
                Err(ConsulError::invalid(format!("Invalid value for ?{name}: {other:?}; use true or false")))
            }
        }
    }

    pub fn is_blocking(&self) -> bool {
        self.filled("index").is_some_and(|index| index != "0")
    }

    fn freshness(&self) -> Answered<Freshness> {
        let weaker = ["stale", "cached"].into_iter().find(|name| self.first(name).is_some());
        if let Some(name) = weaker.filter(|_| self.first("consistent").is_some()) {
            let reason = format!("Cannot specify ?{name} with ?consistent, conflicting semantics.");
            return Err(ConsulError::invalid(reason));
        }
        Ok(Freshness::linearizable_if(weaker.is_none()))
    }

    /// Refuses a request for a namespace, a partition or a peer. Ignoring them would mix the data of several tenants.
    pub fn check_tenancy(&self, head: &Parts) -> Answered<()> {
        for (name, header) in TENANCIES {
            let in_header = || head.headers.get(header?).map(|value| value.to_str().unwrap_or("?"));
            if let Some(value) = self.filled(name).or_else(in_header).filter(|value| !matches!(*value, "" | "default"))
            {
                return Err(ConsulError::invalid(format!(
                    "Invalid {name} {value:?}: Quorate has no namespaces, partitions or peers; leave it out"
                )));
            }
        }
        Ok(())
    }
}

impl ConsulSettings {
    pub(crate) fn check_datacenter(&self, name: &str) -> Answered<()> {
        let own = &self.datacenter;
        if name.is_empty() || name.eq_ignore_ascii_case(own) {
            return Ok(());
        }
        Err(ConsulError::failed(format!(
            "No path to datacenter {name:?}: this cluster is {own:?}; see consul-datacenter"
        )))
    }
}

impl ConsulRequest {
    /// `rest` is the path behind the route.
    pub fn new(
        door: &Arc<DoorParts>,
        call: Call,
        route: &ConsulRoute,
        head: &Parts,
        (rest, query): (String, QueryPairs),
        body: Bytes,
    ) -> Answered<Self> {
        if query.0.len() > PARAMETERS_MAX {
            return Err(ConsulError::invalid(format!(
                "The query has more than {PARAMETERS_MAX} parameters; send fewer"
            )));
        }
        query.check_tenancy(head)?;
        if route.has_datacenter() {
            door.settings.check_datacenter(query.first("dc").unwrap_or_default())?;
        }
        let named_host = head.headers.get(host::HOST_HEADER).filter(|name| !name.is_empty());
        let named_host = named_host.map(|name| String::from_utf8_lossy(name.as_bytes()).into_owned());
        let wait = if route.kind == RouteKind::Read { WaitWish::of(&query)? } else { None };
        let (call, fresh) = (call.until(deadline()), query.freshness()?);
        Ok(Self { call, body, fresh, wait, door: Arc::clone(door), rest, query, route: route.path, named_host })
    }

    /// The decoded path behind the route. It may be empty.
    pub fn rest(&self) -> &str {
        &self.rest
    }

    /// Whether the query has this name, with any value.
    pub fn has(&self, name: &str) -> bool {
        self.param(name).is_some()
    }

    pub fn param(&self, name: &str) -> Option<&str> {
        self.query.first(name)
    }

    pub fn flag(&self, name: &str) -> Answered<bool> {
        self.query.flag(name)
    }

    pub fn number(&self, name: &str) -> Answered<Option<u64>> {
        let wrong = |text| ConsulError::invalid(format!("Invalid value for ?{name}: {text:?}; use a whole number"));
        self.param(name).map(|text| text.parse().map_err(|_| wrong(text))).transpose()
    }

    /// The body: see [`lenient`].
    pub fn json<T: DeserializeOwned>(&self) -> Answered<T> {
        lenient::decode(&self.body)
    }

    pub fn settings(&self) -> &ConsulSettings {
        &self.door.settings
    }

    pub fn door(&self) -> &DoorParts {
        &self.door
    }
}
