//! Creates, renews, destroys and lists sessions.
//!
//! Invariants:
//! - The caller grants, renews and revokes the lease. So the rights, the limits and the audit log of leases apply.
//! - A session exists while its record does. The record has the session's lease, and the cluster puts it.
//! - Each request finds the record by the whole id before it touches the lease.

use std::convert::Infallible;
use std::time::Duration;

use quorate_base::error::{ConsensusError, Happened, RequestError};
use quorate_base::runtime::due;
use quorate_base::runtime::tasks::Task;
use quorate_proto::{Key, LeaseId, Revision};
use quorate_state::command::{Command, LeaseEnd, Owner, Put};
use quorate_state::holds::{HELD_PREFIX, SESSIONS_PREFIX, key_of};
use quorate_state::outcome::{KeyValue, Meta, Rejection};
use quorate_state::view::ReadError;
use tokio::runtime::Handle;
use tokio::sync::oneshot;

use super::creator::creator_of;
use super::finish::finish;
use super::{KeyHolder, SessionId, SessionRecord};
use crate::watch::Scope;
use crate::{Call, Freshness, Needs, StoreView, Weight, new_lease_id, scan};

/// The lease of a session without a TTL: ten years, the longest lease.
pub(crate) const WITHOUT_TTL_MS: u64 = 10 * 365 * 24 * 3_600_000;

/// The sessions, for one call.
#[derive(Clone)]
pub struct HoldingSessions {
    call: Call,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoredSession {
    pub id: SessionId,
    pub record: SessionRecord,
    pub meta: Meta,
}

/// The sessions that a read has found, in the order of their ids.
#[derive(Debug)]
pub struct SessionListing {
    pub sessions: Vec<StoredSession>,
    /// The revision of the store in the read.
    pub revision: Revision,
}

impl StoredSession {
    pub(super) fn of(kv: &KeyValue) -> Option<Self> {
        Self::at(&kv.key, &kv.value, kv.meta)
    }

    pub fn at(key: &Key, value: &[u8], meta: Meta) -> Option<Self> {
        let id = SessionId::of_key(key).filter(|id| meta.lease == Some(id.lease()))?;
        Some(Self { id, record: SessionRecord::decode(value)?, meta })
    }

    pub fn holder(&self) -> KeyHolder {
        self.record.holder(self.id)
    }
}

/// Reads a session that has not ended. It checks no right.
pub fn session(view: &StoreView<'_>, id: SessionId) -> Result<Option<StoredSession>, ReadError> {
    Ok(view.get(&id.key(), None)?.as_ref().and_then(StoredSession::of))
}

/// The keys that change when this session, or any session, begins or ends.
pub fn sessions_scope(id: Option<SessionId>) -> Scope {
    id.map_or_else(|| super::scope(SESSIONS_PREFIX), |id| Scope::Key(id.key()))
}

impl Call {
    pub fn holding_sessions(&self) -> HoldingSessions {
        HoldingSessions { call: self.clone() }
    }
}

impl HoldingSessions {
    /// Creates a session of the caller that ends `lifetime` after its last renewal, or never.
    pub async fn create(&self, record: SessionRecord, lifetime: Option<Duration>) -> Result<SessionId, RequestError> {
        let record = SessionRecord { creator: creator_of(&self.call).await?, ..record };
        let ttl_ms = lifetime.and_then(|lifetime| u64::try_from(lifetime.as_millis()).ok()).unwrap_or(WITHOUT_TTL_MS);
        let (sessions, (answer, answered)) = (self.clone(), oneshot::channel());
        // The two writes go on if the client hangs up. A lease without a record would stay, and no list would show it.
        self.call.member.tasks.spawn_until_stopped(Task::NewSession, &Handle::current(), async move {
            drop(answer.send(sessions.grant_and_record(&record, ttl_ms).await));
            Ok::<(), Infallible>(())
        });
        answered.await.unwrap_or_else(|_| Err(ConsensusError::ShuttingDown { happened: Happened::Unknown }.into()))
    }

    async fn grant_and_record(&self, record: &SessionRecord, ttl_ms: u64) -> Result<SessionId, RequestError> {
        let id = SessionId::random(new_lease_id());
        self.call.write_decided(Command::LeaseGrant { lease: id.lease(), ttl_ms }).await?;
        let put = Put::new(id.key(), record.encode(), Owner::Lease(id.lease()));
        let cluster = self.call.clone().of_cluster().until(due::default());
        let Err(error) = cluster.write_decided(Command::Put(put)).await else { return Ok(id) };
        // The client never learns the id. So this also ends a session whose put had an unknown outcome.
        if let Err(error) = revoke(&cluster, id.lease()).await {
            tracing::debug!(%error, "the lease of a session that was not created stays");
        }
        Err(error)
    }

    /// Starts the lifetime of a session again. The caller needs the right to write all keys that it holds. `None`: it has
    /// ended.
    pub async fn renew(&self, id: SessionId) -> Result<Option<StoredSession>, RequestError> {
        // A record never changes, and the renewal checks the rights. So only an unknown session needs a read barrier.
        let mut found =
            self.call.read(Freshness::LOCAL, Needs::Nothing, Weight::Light, move |view| session(view, id)).await?;
        if found.is_none() {
            found = self
                .call
                .read(Freshness::LINEARIZABLE, Needs::Login, Weight::Light, move |view| session(view, id))
                .await?;
        }
        let Some(found) = found else { return Ok(None) };
        Ok((self.call.renew(id.lease()).await? > 0).then_some(found))
    }

    /// Ends a session, if it exists, and finishes its keys. The caller must be its creator, with the right to write them all.
    pub async fn destroy(&self, id: SessionId) -> Result<(), RequestError> {
        let read = move |view: &StoreView<'_>| session(view, id)?.map(|_| held_keys(view, id.lease())).transpose();
        let Some(keys) = self.call.read(Freshness::LINEARIZABLE, Needs::Login, Weight::Heavy, read).await? else {
            return Ok(());
        };
        let Some(revision) = revoke(&self.call, id.lease()).await? else { return Ok(()) };
        // The session has ended, also if this fails. The leader's job then finishes its keys.
        if let Err(error) = finish(&self.call.member, &keys, revision).await {
            tracing::debug!(%error, "the keys of a destroyed session are left to the leader");
        }
        Ok(())
    }

    /// The session with this id, if there is one. The caller needs the right to read all keys that it holds.
    pub async fn get(&self, id: Option<SessionId>, fresh: Freshness) -> Result<SessionListing, RequestError> {
        let read = self.call.read(fresh, Needs::Login, Weight::Light, move |view| {
            let found = id.map_or(Ok(None), |id| session(view, id))?;
            Ok(SessionListing { sessions: Vec::from_iter(found), revision: view.revision() })
        });
        let listing = read.await?;
        // A session that is left out would look as if it had ended.
        if let Some(found) = listing.sessions.first() {
            self.call.read(Freshness::LOCAL, Needs::Lease(found.id.lease()), Weight::Light, |_| Ok(())).await?;
        }
        Ok(listing)
    }

    /// The sessions whose leases the caller may list, of one node or of all.
    pub async fn list(&self, node: Option<String>, fresh: Freshness) -> Result<SessionListing, RequestError> {
        let who = self.call.who().clone();
        let read = move |view: &StoreView<'_>| {
            let is_wanted =
                |found: &StoredSession| node.as_ref().is_none_or(|node| node.eq_ignore_ascii_case(&found.record.node));
            let mut all = Vec::new();
            scan(view, super::bounds(SESSIONS_PREFIX), None, |kv| {
                all.extend(StoredSession::of(&kv).filter(is_wanted));
                true
            })?;
            let mut sessions = Vec::new();
            for found in all {
                if view.lists_lease(&who, found.id.lease())? {
                    sessions.push(found);
                }
            }
            Ok(SessionListing { sessions, revision: view.revision() })
        };
        self.call.read(fresh, Needs::Login, Weight::Heavy, read).await
    }
}

/// Returns the revision in which the lease has ended. `None`: it had ended before.
async fn revoke(call: &Call, lease: LeaseId) -> Result<Option<Revision>, RequestError> {
    match call.write_decided(Command::LeaseRevoke { leases: vec![lease], cause: LeaseEnd::Asked }).await {
        Ok(written) => Ok(Some(Revision(written.header.revision))),
        Err(RequestError::Rejected(Rejection::LeaseNotFound { .. })) => Ok(None),
        Err(error) => Err(error),
    }
}

/// The keys whose held records have this lease. Another API may have given the lease to other keys too.
fn held_keys(view: &StoreView<'_>, lease: LeaseId) -> Result<Vec<Key>, ReadError> {
    let attached = view.lease_keys(lease, None, usize::MAX)?;
    let records = attached.iter().filter(|key| key.as_bytes().starts_with(HELD_PREFIX.as_bytes()));
    Ok(records.filter_map(key_of).collect())
}
