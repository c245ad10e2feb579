//! The routes below `session/`.
//!
//! Invariants:
//! - An id that is no UUID is an unknown session.
//! - The index of a list is the revision of the store, because nothing remembers when the last session ended. A
//!   blocking query still waits until a session begins or ends.

use std::time::Duration;

use quorate_discovery::WithServices as _;
use quorate_member::holds::{
    SessionBehavior, SessionChecks, SessionId, SessionListing, SessionRecord, StoredSession, sessions_scope,
};
use quorate_member::{Call, Freshness};
use quorate_services::DiscoveryError;
use serde::{Deserialize, Serialize};

use crate::listed::NODE_CHECK;
use crate::{Answered, ConsulError, ConsulReply, ConsulRequest, GoDuration, Indexed};

/// These three are Consul's.
const TTL_MIN: Duration = Duration::from_secs(10);
const TTL_MAX: Duration = Duration::from_hours(24);
const LOCK_DELAY_DEFAULT: Duration = Duration::from_secs(15);
/// A lock delay of fewer nanoseconds than this means seconds.
const SECONDS_BELOW: u64 = 1_000;

#[derive(Default, Deserialize)]
#[serde(default)]
struct SessionBody {
    name: String,
    node: String,
    lock_delay: Option<GoDuration>,
    behavior: String,
    ttl: GoDuration,
    /// The older name of `node_checks`.
    checks: Option<Vec<String>>,
    node_checks: Option<Vec<String>>,
    service_checks: Vec<ServiceCheckJson>,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct ServiceCheckJson {
    #[serde(rename = "ID")]
    id: String,
    namespace: String,
}

#[derive(Serialize)]
struct CreatedSession {
    #[serde(rename = "ID")]
    id: SessionId,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct ShownSession<'a> {
    #[serde(rename = "ID")]
    id: SessionId,
    name: &'a str,
    node: &'a str,
    lock_delay: u64,
    behavior: SessionBehavior,
    #[serde(rename = "TTL")]
    ttl: &'a str,
    node_checks: Vec<&'a str>,
    service_checks: Option<Vec<ServiceCheckJson>>,
    create_index: i64,
    modify_index: i64,
}

impl SessionBody {
    /// A session ends twice its TTL after its last renewal, as in Consul. Patroni relies on that.
    fn lifetime(&self) -> Answered<Option<Duration>> {
        match self.ttl.duration {
            Duration::ZERO => Ok(None),
            ttl if (TTL_MIN..=TTL_MAX).contains(&ttl) => Ok(Some(2 * ttl)),
            ttl => {
                let (ns, min, max) = (ttl.as_nanos(), GoDuration::format(TTL_MIN), GoDuration::format(TTL_MAX));
                Err(ConsulError::failed(format!("Invalid Session TTL '{ns}', must be between [{min}={max}]")))
            }
        }
    }

    fn behavior(&self) -> Answered<SessionBehavior> {
        match self.behavior.as_str() {
            "" | "release" => Ok(SessionBehavior::Release),
            "delete" => Ok(SessionBehavior::Delete),
            other => Err(ConsulError::failed(format!("Invalid Behavior setting '{other}'"))),
        }
    }

    /// Whether the session depends on `serfHealth`, and its other checks.
    fn named_checks(&self) -> (bool, SessionChecks) {
        let named = || self.checks.iter().chain(&self.node_checks).flatten();
        // As in Consul, the older field drops the default only if it is an empty list.
        let has_default = self.node_checks.is_none() && !self.checks.as_ref().is_some_and(Vec::is_empty);
        let others = SessionChecks {
            node: named().filter(|check| *check != NODE_CHECK).cloned().collect(),
            service: self.service_checks.iter().map(|check| check.id.clone()).collect(),
            ..SessionChecks::default()
        };
        (named().any(|check| check == NODE_CHECK) || has_default, others)
    }

    fn into_record(self, default_node: String) -> Answered<SessionRecord> {
        let (behavior, (has_node_check, checks)) = (self.behavior()?, self.named_checks());
        let delay = self.lock_delay.map_or(LOCK_DELAY_DEFAULT, |delay| delay.duration);
        let ns = u64::try_from(delay.as_nanos()).unwrap_or(u64::MAX);
        let lock_delay_ns = if ns < SECONDS_BELOW { ns * 1_000_000_000 } else { ns };
        let as_text = || Some(self.ttl.duration).filter(|ttl| !ttl.is_zero()).map(GoDuration::format);
        let ttl = self.ttl.text.clone().or_else(as_text).unwrap_or_default();
        let node = if self.node.is_empty() { default_node } else { self.node };
        for (field, text) in [("Name", &self.name), ("Node", &node), ("TTL", &ttl)] {
            let (bytes, max) = (text.len(), SessionRecord::TEXT_BYTES_MAX);
            if bytes > max {
                return Err(ConsulError::invalid(format!("{field} has {bytes} bytes; a session allows at most {max}")));
            }
        }
        Ok(SessionRecord { name: self.name, node, behavior, lock_delay_ns, ttl, has_node_check, checks, creator: None })
    }
}

impl<'a> ShownSession<'a> {
    fn of(StoredSession { id, record, meta }: &'a StoredSession) -> Self {
        let SessionChecks { node, service, .. } = &record.checks;
        let service_check = |id: &String| ServiceCheckJson { id: id.clone(), namespace: String::new() };
        Self {
            id: *id,
            name: &record.name,
            node: &record.node,
            lock_delay: record.lock_delay_ns,
            behavior: record.behavior,
            ttl: &record.ttl,
            node_checks: record
                .has_node_check
                .then_some(NODE_CHECK)
                .into_iter()
                .chain(node.iter().map(String::as_str))
                .collect(),
            service_checks: (!service.is_empty()).then(|| service.iter().map(service_check).collect()),
            create_index: meta.create_revision.get(),
            modify_index: meta.mod_revision.get(),
        }
    }
}

pub(crate) async fn create(request: &ConsulRequest) -> Answered {
    let body: SessionBody = request.json()?;
    let lifetime = body.lifetime()?;
    // `agent/self` gives the caller the same name.
    let mut record = body.into_record(request.own_node().await?.shown().name.to_owned())?;
    match request.call.services().bind_session(&mut record).await {
        // A check is missing or critical. Clients try again after 500.
        Err(DiscoveryError::Invalid(reason)) => return Err(ConsulError::failed(reason)),
        // It only reads, so nothing has happened.
        bound => bound.map_err(|error| ConsulError::from(error).repeatable())?,
    }
    let id = request.call.holding_sessions().create(record, lifetime).await?;
    Ok(ConsulReply::json(&CreatedSession { id }))
}

pub(crate) async fn renew(request: &ConsulRequest) -> Answered {
    let renewed = match named(request)? {
        Some(id) => request.call.holding_sessions().renew(id).await?,
        None => None,
    };
    let renewed =
        renewed.ok_or_else(|| ConsulError::not_found(format!("Session id '{}' not found", request.rest())))?;
    Ok(shown(&[renewed]))
}

pub(crate) async fn destroy(request: &ConsulRequest) -> Answered {
    if let Some(id) = named(request)? {
        // A second destroy does no harm, so the client may repeat it.
        let destroyed = request.call.holding_sessions().destroy(id).await;
        destroyed.map_err(|error| ConsulError::from(error).repeatable())?;
    }
    Ok(ConsulReply::boolean(true))
}

pub(crate) async fn info(request: &ConsulRequest) -> Answered {
    let id = named(request)?;
    let read = |call: Call, fresh: Freshness| async move {
        let SessionListing { sessions, revision } = call.holding_sessions().get(id, fresh).await?;
        let index = sessions.first().map_or(revision, |found| found.meta.mod_revision);
        Answered::Ok(Indexed { value: sessions, index, revision })
    };
    let mut found = read(request.call.clone(), request.fresh).await?;
    if request.has("index") {
        found = if found.value.is_empty() {
            // The index of a missing session rises with all other data, which must not end the wait.
            let (call, fresh) = request.until_changed(sessions_scope(id)).await?;
            read(call, fresh).await?
        } else {
            request.blocking(sessions_scope(id), read).await?
        };
    }
    Ok(shown(&found.value).with_index(found.index))
}

pub(crate) async fn list(request: &ConsulRequest) -> Answered {
    listed(request, None).await
}

pub(crate) async fn node(request: &ConsulRequest) -> Answered {
    match request.rest() {
        "" => Err(ConsulError::invalid("Missing node name")),
        node => listed(request, Some(node.to_owned())).await,
    }
}

async fn listed(request: &ConsulRequest, node: Option<String>) -> Answered {
    // A caller without credentials must not wait.
    request.call.refuse_stranger().await?;
    let (call, fresh) = request.until_changed(sessions_scope(None)).await?;
    let listing = call.holding_sessions().list(node, fresh).await?;
    Ok(shown(&listing.sessions).with_index(listing.revision))
}

/// The id in the path. `None`: no session can have it.
fn named(request: &ConsulRequest) -> Answered<Option<SessionId>> {
    match request.rest() {
        "" => Err(ConsulError::invalid("Missing session")),
        id => Ok(SessionId::parse(id)),
    }
}

fn shown(sessions: &[StoredSession]) -> ConsulReply {
    ConsulReply::json(&sessions.iter().map(ShownSession::of).collect::<Vec<_>>())
}
