//! The lessor runs the clocks of leases while this member leads, and answers keep-alives and questions for the
//! remaining time.
//!
//! Invariants:
//! - Clocks start only after this member has applied the first entry of its own term.
//! - A keep-alive is answered only after a quorum round that began after its receipt. If the log has a checkpoint of
//!   the lease, the entry that clears it is committed before the answer.
//! - Once the end of a lease was proposed, keep-alives for it are refused.
//! - A keep-alive never waits for apply.

use std::collections::BTreeSet;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use futures::future::BoxFuture;
use parking_lot::{Mutex, MutexGuard};
use quorate_base::error::{ConsensusError, Happened};
use quorate_base::runtime::latest;
use quorate_consensus::{LeaseClock, LeaseCountdown};
use quorate_proto::LeaseId;
use quorate_state::flaw::Flaw;
use quorate_state::outcome::LeaseChange;
use quorate_state::view::LeaseRecord;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout_at};

use super::clocks::{CHECKPOINT_TTL_MIN, Clocks, Renewed};
use super::quorum::Quorum;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Role {
    Following,
    /// The store's leases are being read.
    Loading(u64),
    Leading(u64),
}

#[derive(Default)]
struct LessorState {
    clocks: Clocks,
    /// Changes that were applied while the leases were read from the store. They are applied to the clocks afterwards.
    changes_while_loading: Vec<LeaseChange>,
}

/// One per member. It runs while the member leads.
pub struct Lessor {
    state: Mutex<LessorState>,
    role: latest::Sender<Role>,
    quorum: OnceLock<Weak<dyn Quorum>>,
    /// See [`CHECKPOINT_TTL_MIN`].
    checkpoint_ttl_min: Duration,
    /// A lease may come due earlier than the expiry job knows.
    pub(super) sooner: Notify,
    /// A renewal waits until its checkpoint is cleared.
    pub(super) clearing: Notify,
    /// Counts the attempts to store or clear checkpoints that have ended.
    settled: latest::Sender<u64>,
}

impl Default for Lessor {
    fn default() -> Self {
        Self {
            state: Mutex::default(),
            role: latest::Sender::new(Role::Following),
            quorum: OnceLock::new(),
            checkpoint_ttl_min: CHECKPOINT_TTL_MIN,
            sooner: Notify::new(),
            clearing: Notify::new(),
            settled: latest::Sender::new(0),
        }
    }
}

impl Lessor {
    /// With another `CHECKPOINT_TTL_MIN`, for simulations that end before that time.
    pub fn checkpointing_from(checkpoint_ttl_min: Duration) -> Self {
        Self { checkpoint_ttl_min, ..Self::default() }
    }

    /// Sets the quorum, once. The reference is weak because consensus holds this lessor.
    pub fn attach(&self, quorum: &Arc<dyn Quorum>) {
        // A second call has the same argument.
        let _ = self.quorum.set(Arc::downgrade(quorum));
    }

    /// This member leads in `term`, and has applied the first entry of that term. From now on, applied changes count.
    pub fn begin_term(&self, term: u64) {
        let mut state = self.state.lock();
        *state = LessorState {
            clocks: Clocks::checkpointing_from(self.checkpoint_ttl_min),
            changes_while_loading: Vec::new(),
        };
        self.role.send_replace(Role::Loading(term));
    }

    /// Starts the clocks of the leases that the store held at some moment after `begin_term`.
    pub fn load(&self, term: u64, stored: &[(LeaseId, LeaseRecord)], running_out: &BTreeSet<LeaseId>) {
        let mut state = self.state.lock();
        if *self.role.borrow() != Role::Loading(term) {
            return;
        }
        let now = Instant::now();
        for (lease, record) in stored {
            let hasty = Flaw::HastyLeader.is_planted().then_some(record.ttl_ms / 2);
            state.clocks.take_over(*lease, record.ttl_ms, hasty.or(record.remaining_ms), now);
        }
        for lease in running_out {
            state.clocks.let_run_out(*lease);
        }
        for change in std::mem::take(&mut state.changes_while_loading) {
            change_clock(&mut state.clocks, change, now);
        }
        self.role.send_replace(Role::Leading(term));
        self.sooner.notify_one();
    }

    /// This member no longer leads.
    pub fn end_term(&self) {
        let mut state = self.state.lock();
        self.role.send_replace(Role::Following);
        *state = LessorState::default();
        self.wake_renewals();
    }

    /// Takes applied changes, in the order of the log.
    pub fn lease_changes(&self, changes: &[LeaseChange]) {
        let mut state = self.state.lock();
        match *self.role.borrow() {
            Role::Following => return,
            Role::Loading(_) => state.changes_while_loading.extend_from_slice(changes),
            Role::Leading(_) => {
                let now = Instant::now();
                let before = state.clocks.next_due();
                for change in changes {
                    change_clock(&mut state.clocks, *change, now);
                }
                if state.clocks.next_due() == before {
                    return;
                }
            }
        }
        drop(state);
        self.sooner.notify_one();
    }

    pub(super) fn clocks(&self) -> parking_lot::MappedMutexGuard<'_, Clocks> {
        MutexGuard::map(self.state.lock(), |state| &mut state.clocks)
    }

    pub(super) fn checkpoint_settled(&self, leases: impl IntoIterator<Item = LeaseId>, may_be_stored: bool) {
        self.clocks().checkpoint_settled(leases, may_be_stored);
        self.wake_renewals();
    }

    /// Lets the renewals that wait for a checkpoint look again.
    pub(super) fn wake_renewals(&self) {
        self.settled.send_modify(|count| *count += 1);
    }

    /// The term, once the clocks run.
    async fn leading(&self, deadline: Instant) -> Result<u64, ConsensusError> {
        let mut role = self.role.subscribe();
        let waited = timeout_at(deadline, role.wait_for(|role| !matches!(role, Role::Loading(_)))).await;
        match waited.map(|role| role.map(|role| *role)) {
            Ok(Ok(Role::Leading(term))) => Ok(term),
            Ok(_) => Err(not_leading()),
            Err(_) => Err(late("the new leader reads the leases")),
        }
    }

    fn quorum(&self) -> Result<Arc<dyn Quorum>, ConsensusError> {
        self.quorum.get().and_then(Weak::upgrade).ok_or(ConsensusError::ShuttingDown { happened: Happened::No })
    }

    /// `Some` only while the clocks still run in `term`.
    fn in_term(&self, term: u64) -> Option<parking_lot::MappedMutexGuard<'_, Clocks>> {
        let state = self.state.lock();
        (*self.role.borrow() == Role::Leading(term)).then(|| MutexGuard::map(state, |state| &mut state.clocks))
    }

    async fn renew(&self, lease: LeaseId, deadline: Instant) -> Result<u64, ConsensusError> {
        let received = Instant::now();
        let term = self.leading(deadline).await?;
        let quorum = self.quorum()?;
        let renewal = self.in_term(term).ok_or_else(not_leading)?.begin_renewal(lease, received);
        if !Flaw::DeposedKeepAlive.is_planted() {
            quorum.confirm(term, deadline).await?;
        }
        let Some(renewal) = renewal else { return self.unknown(term, lease) };
        loop {
            let mut settled = self.settled.subscribe();
            let renewed = self.in_term(term).ok_or_else(not_leading)?.renew(renewal);
            match renewed {
                Renewed::Done { ttl_ms } => return Ok(ttl_ms),
                Renewed::Gone => return Ok(0),
                Renewed::CheckpointPending => {}
                Renewed::Checkpointed => self.clearing.notify_one(),
            }
            // The sender lives in `self`.
            let _ = timeout_at(deadline, settled.changed()).await.map_err(|_| late("a checkpoint is settled"))?;
        }
    }

    /// The remaining time of a lease that had no clock when the keep-alive was received. A quorum has confirmed the
    /// leader since. So the lease has ended, or it was just granted.
    fn unknown(&self, term: u64, lease: LeaseId) -> Result<u64, ConsensusError> {
        let clocks = self.in_term(term).ok_or_else(not_leading)?;
        // The lease was granted after the receipt, so the caller could not have counted on a longer time.
        let granted = clocks.remaining(lease, Instant::now());
        Ok(granted.filter(|_| !clocks.is_ending(lease)).map_or(0, |times| times.remaining_ms))
    }

    async fn remaining(&self, lease: LeaseId, deadline: Instant) -> Result<LeaseCountdown, ConsensusError> {
        let term = self.leading(deadline).await?;
        self.quorum()?.confirm(term, deadline).await?;
        let clocks = self.in_term(term).ok_or_else(not_leading)?;
        Ok(clocks.remaining(lease, Instant::now()).unwrap_or_default())
    }
}

impl LeaseClock for Lessor {
    fn keep_alive(&self, lease: LeaseId, deadline: Instant) -> BoxFuture<'_, Result<u64, ConsensusError>> {
        Box::pin(self.renew(lease, deadline))
    }

    fn time_to_live(&self, lease: LeaseId, deadline: Instant) -> BoxFuture<'_, Result<LeaseCountdown, ConsensusError>> {
        Box::pin(self.remaining(lease, deadline))
    }
}

fn change_clock(clocks: &mut Clocks, change: LeaseChange, now: Instant) {
    match change {
        LeaseChange::Granted { lease, ttl_ms } => clocks.start(lease, ttl_ms, now),
        LeaseChange::Ended { lease } => clocks.end(lease),
        LeaseChange::Checkpointed { lease, remaining_ms: Some(_) } => clocks.checkpointed(lease, true),
        // Apply may lag behind the log, which may have a newer checkpoint already.
        LeaseChange::Checkpointed { remaining_ms: None, .. } | LeaseChange::Claimed { .. } => {}
    }
}

fn not_leading() -> ConsensusError {
    ConsensusError::NoQuorum { reason: "this member does not lead".to_owned(), happened: Happened::No }
}

fn late(waiting_for: &'static str) -> ConsensusError {
    ConsensusError::Deadline { waiting_for, happened: Happened::No }
}
