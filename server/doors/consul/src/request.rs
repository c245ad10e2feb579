//! A request as its handler gets it, with the parameters that all routes share.

pub(crate) mod host;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::request::Parts;
use quorate_consul_wire::routes::{ConsulRoute, RouteKind};
use quorate_consul_wire::{HOST_HEADER, PARAMETERS_MAX, QueryPairs, decode};
use quorate_member::{Call, Freshness};
use serde::de::DeserializeOwned;
use tokio::time::Instant;

use crate::blocking::WaitWish;
use crate::{Answered, ConsulError, ConsulSettings, DoorParts};

/// A read or a write waits this long for a leader. That is enough for several elections.
const LEADER_PATIENCE: Duration = Duration::from_secs(5);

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
    pub named_host: Option<String>,
}

/// The deadline of a read or a write that begins now.
pub(crate) fn deadline() -> Instant {
    Instant::now() + LEADER_PATIENCE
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
        let named_host = head.headers.get(HOST_HEADER).filter(|name| !name.is_empty());
        let named_host = named_host.map(|name| String::from_utf8_lossy(name.as_bytes()).into_owned());
        let wait = if route.kind == RouteKind::Read { WaitWish::of(&query)? } else { None };
        let (call, fresh) = (call.until(deadline()), freshness(&query)?);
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

    /// The body: see [`decode`].
    pub fn json<T: DeserializeOwned>(&self) -> Answered<T> {
        decode(&self.body)
    }

    pub fn settings(&self) -> &ConsulSettings {
        &self.door.settings
    }

    pub fn door(&self) -> &DoorParts {
        &self.door
    }
}

fn freshness(query: &QueryPairs) -> Answered<Freshness> {
    let weaker = ["stale", "cached"].into_iter().find(|name| query.first(name).is_some());
    if let Some(name) = weaker.filter(|_| query.first("consistent").is_some()) {
        let reason = format!("Cannot specify ?{name} with ?consistent, conflicting semantics.");
        return Err(ConsulError::invalid(reason));
    }
    Ok(Freshness::linearizable_if(weaker.is_none()))
}
