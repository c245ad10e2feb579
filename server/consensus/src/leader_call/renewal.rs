//! What a renewal needs from consensus. Nothing here waits for apply, so a long command of one client ends no lease of
//! another.
//!
//! Invariants:
//! - The leader applies a write before it acknowledges it. So its store decides a guard without a read barrier, and the
//!   quorum round of the renewal proves that it led.
//! - A guard never refuses a client. The caller finds the reason behind a read barrier.

use std::convert::Infallible;

use bytes::Bytes;
use openraft::impls::ProgressResponder;
use quorate_base::error::{ConsensusError, Happened};
use quorate_base::runtime::tasks::{Task, Work};
use quorate_proto::LeaseId;
use quorate_state::codec::{decode_envelope, encode_batch, encode_envelope};
use quorate_state::command::{Command, Compare, Envelope, Principal, Txn};
use quorate_state::store::Store as _;
use quorate_state::view::View;
use tokio::sync::{Semaphore, oneshot};
use tokio::time::{Instant, timeout_at};

use super::{LeaderAnswer, LeaderCall, wrong_answer};
use crate::errors::{failed, no_quorum, unconfirmed};
use crate::types::EncodedBatch;
use crate::{Consensus, Leadership};

/// The rights on a lease with this many keys take about a millisecond to check.
const LARGE_LEASE_KEYS: usize = 1_000;
/// The threads that check the guards of small leases, and those of large ones.
const THREADS_MAX: usize = 2;

/// What the leader checks in its own store for a renewal.
#[derive(Debug, Clone)]
pub struct KeepAliveGuard {
    /// The lease is renewed only if this sender has the right.
    pub who: Principal,
    /// The answer says whether these hold. The lease is renewed in both cases.
    pub compares: Vec<Compare>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct GuardedRenewal {
    /// 0: the lease does not exist.
    pub ttl_ms: u64,
    /// False also if the leader has not looked.
    pub compares_hold: bool,
    /// The log up to this index has all writes that were acknowledged before the call. Older leaders do not say it.
    pub applied_index: Option<u64>,
}

/// Bounds the checks of guards that run at once. A small lease never waits for a large one.
pub(crate) struct GuardThreads {
    small: Semaphore,
    large: Semaphore,
}

enum GuardCheck {
    Allowed {
        compares_hold: bool,
    },
    /// The rights were not checked.
    LargeLease,
}

impl Default for GuardThreads {
    fn default() -> Self {
        Self { small: Semaphore::new(THREADS_MAX), large: Semaphore::new(THREADS_MAX) }
    }
}

impl KeepAliveGuard {
    pub(super) fn encode(&self) -> Bytes {
        let command = Command::Txn(Txn { compares: self.compares.clone(), ..Txn::default() });
        encode_envelope(&Envelope::new(None, self.who.clone(), command))
    }

    pub(super) fn decode(bytes: &Bytes) -> Option<Self> {
        let Envelope { principal, command: Command::Txn(txn), .. } = decode_envelope(bytes).ok()? else { return None };
        Some(Self { who: principal, compares: txn.compares })
    }
}

impl GuardedRenewal {
    pub fn unguarded(ttl_ms: u64) -> Self {
        Self { ttl_ms, compares_hold: false, applied_index: None }
    }
}

impl Consensus {
    /// Renews a lease for a client. `None`: the lease was not renewed, and the caller must check the rights itself.
    pub async fn keep_alive_guarded(
        &self,
        lease: LeaseId,
        guard: KeepAliveGuard,
        deadline: Instant,
    ) -> Result<Option<GuardedRenewal>, ConsensusError> {
        match self.ask_leader(&LeaderCall::UncheckedKeepAlive(lease, Some(guard)), deadline).await? {
            LeaderAnswer::RenewedGuarded(renewal) => Ok(Some(renewal)),
            LeaderAnswer::Renewed(ttl_ms) => Ok(Some(GuardedRenewal::unguarded(ttl_ms))),
            LeaderAnswer::NeedsRights => Ok(None),
            other => Err(wrong_answer(&other)),
        }
    }

    pub(crate) async fn renew_as_leader(
        &self,
        lease: LeaseId,
        guard: KeepAliveGuard,
        deadline: Instant,
    ) -> Result<LeaderAnswer, ConsensusError> {
        let leadership = *self.parts.leadership.borrow();
        if !matches!(leadership, Leadership::Leading { .. }) {
            return Err(no_quorum("this member does not lead"));
        }
        let applied = self.applied_now();
        let needs_store = applied.auth.enabled || !guard.compares.is_empty();
        let checked = if needs_store {
            let late = ConsensusError::Deadline { waiting_for: "the leader to read the lease", happened: Happened::No };
            timeout_at(deadline, self.check_guard(lease, guard)).await.map_err(|_| late)?
        } else {
            Some(true)
        };
        let Some(compares_hold) = checked else { return Ok(LeaderAnswer::NeedsRights) };
        let ttl_ms = self.lease_clock()?.keep_alive(lease, deadline).await?;
        if *self.parts.leadership.borrow() != leadership {
            return Err(no_quorum("another term has begun"));
        }
        let applied_index = Some(applied.next_index.saturating_sub(1));
        Ok(LeaderAnswer::RenewedGuarded(GuardedRenewal { ttl_ms, compares_hold, applied_index }))
    }

    /// Whether the compares hold. `None`: the sender lacks the right, or the store cannot be read.
    async fn check_guard(&self, lease: LeaseId, guard: KeepAliveGuard) -> Option<bool> {
        let (consensus, (mut answer, answered)) = (self.clone(), oneshot::channel());
        // A stream whose client reads no answers is not polled, and must not keep a thread from others. Also, the
        // blocking threads of a door may be busy with long lists.
        self.parts.tasks.spawn_until_stopped(Task::RenewalGuard, &self.parts.runtime, async move {
            let checked = tokio::select! {
                biased;
                () = answer.closed() => None,
                checked = consensus.check_in_turn(lease, guard) => checked,
            };
            // The caller may be gone.
            let _ = answer.send(checked);
            Ok::<(), Infallible>(())
        });
        answered.await.ok()?
    }

    async fn check_in_turn(&self, lease: LeaseId, guard: KeepAliveGuard) -> Option<bool> {
        let GuardThreads { small, large } = &self.parts.guard_threads;
        for (threads, may_be_large) in [(small, false), (large, true)] {
            let _thread = threads.acquire().await;
            if let GuardCheck::Allowed { compares_hold } = self.read_guard(lease, guard.clone(), may_be_large).await? {
                return Some(compares_hold);
            }
        }
        None
    }

    async fn read_guard(&self, lease: LeaseId, guard: KeepAliveGuard, may_be_large: bool) -> Option<GuardCheck> {
        let (store, now_ms, KeepAliveGuard { who, compares }) = (self.store(), self.parts.tasks.wall_ms(), guard);
        let check = move || {
            let view = View::new(store.snapshot()).ok()?.at_time(now_ms);
            if view.auth().enabled {
                if !may_be_large && view.lease_keys(lease, None, LARGE_LEASE_KEYS).ok()?.len() == LARGE_LEASE_KEYS {
                    return Some(GuardCheck::LargeLease);
                }
                view.may_renew(&who, lease).ok()?.ok()?;
            }
            let compares_hold =
                compares.is_empty() || view.txn(&Txn { compares, ..Txn::default() }).ok()?.ok()?.succeeded;
            Some(GuardCheck::Allowed { compares_hold })
        };
        self.parts.tasks.blocking(Work::Look, check).await.ok()?
    }

    /// Stores or clears the remaining times of leases, if this member leads in `term`. Returns when the entry is
    /// committed. It does not pass the proposer, whose queue stands still while apply does.
    pub async fn commit_checkpoints(
        &self,
        term: u64,
        checkpoints: Vec<(LeaseId, Option<u64>)>,
        deadline: Instant,
    ) -> Result<(), ConsensusError> {
        let command = Command::LeaseCheckpoint(checkpoints);
        let envelope = encode_envelope(&Envelope::new(None, Principal::Cluster, command));
        let batch = EncodedBatch(encode_batch(self.parts.tasks.wall_ms(), &[envelope]));
        let (responder, committed, _applied) = ProgressResponder::new();
        let commit = async {
            let write = self.parts.raft.write(batch).responder(responder).with_leader(term);
            write.await.map_err(|fatal| failed(fatal.to_string()))?;
            committed.await.map(drop).map_err(|_| unconfirmed("the leader has lost its quorum or its term"))
        };
        let late = ConsensusError::Deadline { waiting_for: "the write to be committed", happened: Happened::Unknown };
        timeout_at(deadline, commit).await.unwrap_or(Err(late))
    }
}
