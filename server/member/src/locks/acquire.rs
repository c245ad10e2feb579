//! Acquires a lock, or wins an election. Read this file from top to bottom.
//!
//! 1. One transaction puts the contender key. If the queue is empty, the contender holds at once, after a single write.
//! 2. Otherwise the call waits until the queue's follower reports that the contender holds.
//! 3. The call reads the key once more behind a read barrier, because the key may have been deleted since.
//!
//! Invariants:
//! - A hold is reported only after its key was written, or was seen behind a quorum round that began after the call.
//! - A call that fails withdraws its contender. Only a caller that is sent to another member finds its contender there.
//!   A contender that holds and was put by another attempt stays too.
//! - A client that loses its right while it waits is refused at once.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use quorate_base::error::{ConsensusError, Happened};
use quorate_base::runtime::due;
use quorate_proto::{Key, LeaseId, Revision};
use quorate_state::command::{Compare, Owner, Put, Relation, Target, Txn, TxnOp};
use quorate_state::flaw::Flaw;
use quorate_state::outcome::KeyValue;
use tokio::time::{Instant, sleep};

use super::contender::{LockMode, lease_of};
use super::error::LockError;
use super::handle::{LockHandle, QueueView};
use super::pending::{PendingContender, Undo};
use super::queues::WaitError;
use super::wait::{Interrupted, LockWait};
use crate::Weight;

/// How often a change is decided again because other callers changed the queue meanwhile.
pub const RETRIES_MAX: usize = 16;
/// The pause after a read barrier that failed.
const BARRIER_PAUSE: Duration = Duration::from_millis(20);
/// How long a call without a deadline waits until its contender is withdrawn.
const WITHDRAW_PATIENCE: Duration = Duration::from_secs(10);

/// What to acquire, and how.
#[derive(Debug, Clone)]
pub struct AcquireSpec {
    /// The contender key with its value and its lease.
    pub put: Put,
    /// The companion key, which keeps the lock taken for some time after the session has ended.
    pub companion: Option<Put>,
    /// A repeated call replaces the value of its contender.
    pub renews_value: bool,
    pub acquire: u64,
    pub mode: LockMode,
    /// Fails at once if the lock is not free.
    pub try_only: bool,
    /// Joins an existing hold of this owner.
    pub reentrant: Option<String>,
    /// Fails if the name is in use with another spelling: see `spelling.rs`. etcd's API knows no such rule.
    pub has_one_spelling: bool,
}

impl AcquireSpec {
    /// Waits for an exclusive hold.
    pub fn exclusive(put: Put, acquire: u64) -> Self {
        let mode = LockMode::Exclusive;
        let (companion, reentrant) = (None, None);
        Self { put, companion, renews_value: false, acquire, mode, try_only: false, reentrant, has_one_spelling: true }
    }
}

#[derive(Debug, Clone)]
pub struct Held {
    pub key: Key,
    /// The `create_revision` of the key: the fencing token of a lock, the term of an election.
    pub token: Revision,
    /// The lease of the companion key.
    pub delay_lease: Option<LeaseId>,
    /// A revision at which the contender held.
    pub revision: Revision,
}

/// Waits until the contender holds. Dropping the future withdraws the contender: see `pending.rs`.
pub async fn acquire(handle: &LockHandle, wait: LockWait, spec: &AcquireSpec) -> Result<Held, LockError> {
    let acquiring = Acquiring { handle, wait, spec, moves_on: Arc::default() };
    if let Some(owner) = &spec.reentrant
        && let Some(held) = acquiring.reenter(owner).await?
    {
        return Ok(held);
    }
    if spec.try_only { acquiring.try_once().await } else { acquiring.wait().await }
}

pub(super) struct Acquiring<'a> {
    pub(super) handle: &'a LockHandle,
    pub(super) wait: LockWait,
    pub(super) spec: &'a AcquireSpec,
    /// The caller is sent to another member. Its contender stays, even one whose write is still in flight.
    moves_on: Arc<AtomicBool>,
}

impl Acquiring<'_> {
    async fn wait(&self) -> Result<Held, LockError> {
        let is_behind_others = self.handle.queues.has_waiters(self.handle);
        let contender = self.enter_queue(is_behind_others).await?;
        if contender.succeeded {
            return Ok(self.holds_at_once(contender));
        }
        let call = &self.handle.call;
        let waited = tokio::select! {
            biased;
            waited = self.wait_in_queue(&contender) => waited,
            refused = call.until_refused(self.handle.needs(&contender.key)) => Err(refused.into()),
            why = self.wait.interrupted(&call.member) => {
                return Err(self.interrupted(why, Some(contender)).await);
            }
            () = due::at(self.wait.wait_until) => {
                return Err(self.interrupted(Interrupted::Waited, Some(contender)).await);
            }
        };
        match waited {
            Ok(held) => {
                contender.keep();
                Ok(held)
            }
            Err(WaitError::Withdraw(error)) => {
                contender.withdraw(self.withdraw_until()).await;
                Err(error)
            }
            Err(WaitError::Keep(error)) => {
                contender.keep();
                Err(error.with_contender_left())
            }
        }
    }

    /// Puts the contender. In an empty queue it holds at once: the transaction has then succeeded. Otherwise it is
    /// queued. A contender that an earlier attempt put keeps its position. `may_wait`: the write may share the log entry
    /// of the next release.
    async fn enter_queue(&self, may_wait: bool) -> Result<PendingContender, LockError> {
        let key = &self.spec.put.key;
        let value = if self.spec.renews_value { self.spec.put.value.clone() } else { None };
        let rewrite = Put { value, owner: Owner::Keep, ..self.spec.put.clone() };
        // Both branches rewrite the key, so that no earlier attempt withdraws it. This call may withdraw only a key
        // that is older than the call. A newer key may belong to a later attempt that already holds the lock.
        let take_over = Txn {
            compares: vec![Compare {
                relation: Relation::Less,
                ..Compare::equal(key.clone(), Target::ModRevision(self.wait.as_of().next()))
            }],
            then: vec![TxnOp::Put(rewrite.clone())],
            otherwise: vec![TxnOp::Put(rewrite)],
        };
        // Data that happens to have this key stays as it is. The queue's follower then refuses the call.
        let lease = Compare::equal(key.clone(), Target::Lease(self.handle.name.lease_in(key)));
        let unless_data = Txn {
            compares: vec![Compare { relation: Relation::NotEqual, ..lease }],
            then: Vec::new(),
            otherwise: vec![TxnOp::Txn(take_over)],
        };
        let queue = Txn {
            compares: vec![Compare::equal(key.clone(), Target::Exists(false))],
            then: self.puts(),
            otherwise: vec![TxnOp::Txn(unless_data)],
        };
        let txn = Txn { compares: vec![self.queue_is_empty()], then: self.puts(), otherwise: vec![TxnOp::Txn(queue)] };
        self.write(key, txn, self.deletion(), may_wait).await
    }

    /// Waits until the contender holds, and keeps the leases alive that belong to this call.
    async fn wait_in_queue(&self, contender: &PendingContender) -> Result<Held, WaitError> {
        let leases = self.own_leases(contender).await?;
        let followed = self.handle.queues.follow(self.handle);
        let waiting = async {
            let created = followed.wait(&contender.key, contender.revision, self.spec.mode).await?;
            self.confirm(contender, created).await
        };
        tokio::select! {
            biased;
            held = waiting => held,
            never = self.keep_alive(&leases) => never,
        }
    }

    /// Reads the contender that was seen to hold once more, behind a read barrier.
    async fn confirm(&self, contender: &PendingContender, created: Revision) -> Result<Held, WaitError> {
        let key = &contender.key;
        loop {
            self.handle.queues.cost.lock().barriers += 1;
            match self.handle.call.barrier_until(due::default()).await {
                Ok(()) => break,
                // `LockWait::interrupted` ends the wait. A member that stops refuses barriers at once: without a pause,
                // this loop would not let the task notice that.
                Err(ConsensusError::NoQuorum { .. } | ConsensusError::Deadline { .. }) => sleep(BARRIER_PAUSE).await,
                Err(error) => return Err(WaitError::Keep(error.into())),
            }
        }
        let (kv, revision) = self.handle.get(key).await?;
        if kv.is_none() && Flaw::GrantsToDead.is_planted() {
            return Ok(Held { key: key.clone(), token: created, delay_lease: None, revision });
        }
        // With another create_revision the key was deleted, and another call has put it again.
        match kv.filter(|kv| kv.meta.create_revision == created && self.handle.name.has_contender(key, &kv.meta)) {
            Some(kv) => self.secure(&kv, contender.revision).await.map(|()| self.held(&kv, revision)),
            None => Err(WaitError::Withdraw(LockError::lost_position(&self.handle.name))),
        }
    }

    /// The leases that only this call keeps alive, and how often. The caller keeps its own lease alive.
    async fn own_leases(&self, contender: &PendingContender) -> Result<Vec<(LeaseId, Duration)>, WaitError> {
        let owns_lease = matches!(self.spec.put.owner, Owner::Ttl { .. });
        if !owns_lease && self.spec.companion.is_none() {
            return Ok(Vec::new());
        }
        let member = &self.handle.call.member;
        while let Err(error) = member.consensus.wait_revision(contender.revision, due::default()).await {
            // `LockWait::interrupted` ends the wait.
            if !matches!(error, ConsensusError::Deadline { .. }) {
                return Err(WaitError::Keep(error.into()));
            }
        }
        let (handle, key) = (self.handle.clone(), contender.key.clone());
        let leases = self.handle.call.member.read_unchecked(Weight::Light, move |view| {
            let Some(kv) = view.get(&key, None)? else { return Ok(Some(Vec::new())) };
            if kv.meta.create_revision < view.leases_inherited_below()? {
                return Ok(None);
            }
            let companion = handle.name.companion_of(handle.kind, &kv).map(|key| view.get(&key, None)).transpose()?;
            // Its name comes from a value that a client may have written itself: see `release::deletion`.
            let created = kv.meta.create_revision;
            let companion = companion.flatten().filter(|companion| companion.meta.create_revision == created);
            let delay_lease = companion.and_then(|companion| companion.meta.lease);
            let mut leases = Vec::new();
            for lease in kv.meta.lease.filter(|_| owns_lease).into_iter().chain(delay_lease) {
                if let Some(record) = view.lease(lease)? {
                    leases.push((lease, Duration::from_millis(record.ttl_ms / 3)));
                }
            }
            Ok(Some(leases))
        });
        // Clients repeat the call after this error, and so get new leases.
        leases.await?.ok_or_else(|| {
            let reason = "the place in the queue is from before a recovery of the cluster".to_owned();
            WaitError::Withdraw(ConsensusError::NoQuorum { reason, happened: Happened::No }.into())
        })
    }

    /// Keeps the leases alive. Never completes.
    async fn keep_alive<T>(&self, leases: &[(LeaseId, Duration)]) -> T {
        let Some(pause) = leases.iter().map(|(_, pause)| *pause).min() else { return std::future::pending().await };
        loop {
            sleep(pause).await;
            let until = Instant::now() + pause;
            for (lease, _) in leases {
                // A lease that has ended deletes the contender, which the follower reports.
                let _ = self.handle.call.member.consensus.keep_alive(*lease, until).await;
            }
        }
    }

    /// Holds at once, or fails.
    async fn try_once(&self) -> Result<Held, LockError> {
        let (key, mode) = (&self.spec.put.key, self.spec.mode);
        for _ in 0..RETRIES_MAX {
            let view = self.read_queue().await?;
            if let (Some(kv), Some(contender)) = (view.kvs.get(key), view.queue.get(key)) {
                return if contender.mode != mode {
                    Err(LockError::other_mode(&self.handle.name, contender.mode))
                } else if view.queue.holds(key) {
                    self.hold_again(kv.meta.create_revision).await
                } else {
                    Err(self.handle.busy(&view))
                };
            }
            if let Some(error) = self.handle.conflict(&view.queue, key, mode) {
                return Err(error);
            }
            if !view.queue.would_hold(mode) {
                return Err(self.handle.busy(&view));
            }
            let unchanged = Compare {
                span: self.handle.name.span(),
                relation: Relation::Less,
                ..Compare::equal(key.clone(), Target::ModRevision(view.revision.next()))
            };
            if let Some(held) = self.hold_if(unchanged).await? {
                return Ok(held);
            }
        }
        Err(self.busy().await)
    }

    /// An earlier attempt of this acquire holds already. This call rewrites the contender, so that the earlier attempt
    /// does not withdraw it.
    async fn hold_again(&self, token: Revision) -> Result<Held, LockError> {
        let contender = self.enter_queue(false).await?;
        if contender.succeeded {
            return Ok(self.holds_at_once(contender));
        }
        let view = self.read_queue().await?;
        if let Some(kv) = view.kvs.get(&contender.key).filter(|kv| kv.meta.create_revision == token) {
            let written = contender.revision;
            contender.keep();
            self.secure(kv, written).await?;
            return Ok(self.held(kv, view.revision));
        }
        contender.withdraw(self.withdraw_until()).await;
        Err(self.handle.busy(&view))
    }

    /// Puts the contender only if `condition` holds, which means that it holds the lock at once.
    pub(super) async fn hold_if(&self, condition: Compare) -> Result<Option<Held>, LockError> {
        let txn = Txn { compares: vec![condition], then: self.puts(), otherwise: Vec::new() };
        let contender = self.write(&self.spec.put.key, txn, self.deletion(), false).await?;
        Ok(contender.succeeded.then(|| self.holds_at_once(contender)))
    }

    pub(super) fn queue_is_empty(&self) -> Compare {
        Compare {
            span: self.handle.name.span(),
            relation: Relation::NotEqual,
            ..Compare::equal(self.spec.put.key.clone(), Target::Exists(true))
        }
    }

    fn puts(&self) -> Vec<TxnOp> {
        [Some(&self.spec.put), self.spec.companion.as_ref()].into_iter().flatten().cloned().map(TxnOp::Put).collect()
    }

    fn deletion(&self) -> Undo {
        Undo::Delete { companion: self.spec.companion.as_ref().map(|put| put.key.clone()) }
    }

    /// Writes a contender. If the call ends first, the write continues in the background, and its contender is
    /// withdrawn then.
    pub(super) async fn write(
        &self,
        key: &Key,
        txn: Txn,
        undo: Undo,
        may_wait: bool,
    ) -> Result<PendingContender, LockError> {
        let moves_on = Arc::clone(&self.moves_on);
        let mut write = PendingContender::write(self.handle, moves_on, key, txn, undo, may_wait);
        let why = tokio::select! {
            biased;
            written = &mut write => return self.unless_misspelled(written.map_err(|_| LockError::stopping())??).await,
            why = self.wait.interrupted(&self.handle.call.member) => why,
            () = due::at(self.wait.placed_by) => Interrupted::Deadline,
        };
        Err(self.interrupted(why, None).await)
    }

    /// Withdraws the contender if its name is in use with another spelling.
    async fn unless_misspelled(&self, contender: PendingContender) -> Result<PendingContender, LockError> {
        if !self.spec.has_one_spelling {
            return Ok(contender);
        }
        let looked = tokio::select! {
            biased;
            looked = self.handle.refuse_second_spelling(&contender.key, contender.revision) => looked,
            why = self.wait.interrupted(&self.handle.call.member) => {
                return Err(self.interrupted(why, Some(contender)).await);
            }
            () = due::at(self.wait.placed_by) => {
                return Err(self.interrupted(Interrupted::Deadline, Some(contender)).await);
            }
        };
        match looked {
            Ok(()) => Ok(contender),
            Err(refusal @ LockError::Conflict(_)) => {
                contender.withdraw(self.withdraw_until()).await;
                Err(refusal)
            }
            // The client asks again, or releases the contender.
            Err(error) => Err(error.with_contender_left()),
        }
    }

    pub(super) async fn read_queue(&self) -> Result<QueueView, LockError> {
        let read = async {
            self.handle.call.barrier_until(self.wait.deadline.unwrap_or_else(due::default)).await?;
            Ok::<_, LockError>(self.handle.read_queue().await?)
        };
        tokio::select! {
            biased;
            view = read => view,
            why = self.wait.interrupted(&self.handle.call.member) => Err(self.interrupted(why, None).await),
        }
    }

    /// The error of a call that ends early. Withdraws the contender, unless the caller is sent to another member.
    async fn interrupted(&self, why: Interrupted, contender: Option<PendingContender>) -> LockError {
        if matches!(why, Interrupted::Closing | Interrupted::ContactLost) {
            self.moves_on.store(true, Ordering::Release);
            return if why == Interrupted::Closing { LockError::stopping() } else { LockError::no_leader() };
        }
        let is_withdrawn = match contender {
            Some(contender) => contender.withdraw(self.withdraw_until()).await,
            None => false,
        };
        match why {
            Interrupted::Waited if is_withdrawn => self.busy().await,
            _ if is_withdrawn => LockError::deadline(Happened::No),
            _ => LockError::deadline(Happened::Unknown),
        }
    }

    fn withdraw_until(&self) -> Instant {
        let margin = self.wait.deadline.map(|deadline| deadline + due::MARGIN_MAX / 2);
        margin.unwrap_or_else(|| Instant::now() + WITHDRAW_PATIENCE)
    }

    fn holds_at_once(&self, contender: PendingContender) -> Held {
        let (key, token) = (contender.key.clone(), contender.revision);
        contender.keep();
        self.handle.queues.recent_holds.add(&self.spec.put, token, self.handle.call.member.hub.revision());
        let delay_lease = self.spec.companion.as_ref().and_then(|companion| match companion.owner {
            Owner::Ttl { lease, .. } => Some(lease),
            _ => None,
        });
        Held { key, token, delay_lease, revision: token }
    }

    pub(super) fn held(&self, kv: &KeyValue, revision: Revision) -> Held {
        let delay_lease = self.handle.document(kv).and_then(|document| lease_of(&document.companion?));
        Held { key: kv.key.clone(), token: kv.meta.create_revision, delay_lease, revision }
    }

    /// The refusal does not depend on the read, which only names the holders.
    async fn busy(&self) -> LockError {
        self.handle.busy(&self.handle.read_queue().await.unwrap_or_default())
    }
}
