//! Reads of this member's store, as fresh as the caller asks.
//!
//! Invariants:
//! - Each read of a client states its [`Needs`]. Only the member's own jobs read without checks.
//! - A linearizable read takes its view of the store after the read barrier, a serializable one at once. Both wait for
//!   `min_revision`.
//! - A read and the check of its right use the same view. So a read never shows what was written after the right ended.
//! - Reads that may take long run on blocking threads. Users, and addresses without a user, take turns at these.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use quorate_base::error::{ConsensusError, Happened, RequestError};
use quorate_base::runtime::due;
use quorate_base::runtime::tasks::{Tasks, Work};
use quorate_base::telemetry::metrics::HistogramTimer;
use quorate_consensus::store::rocks::RocksStore;
use quorate_consensus::store::state_dir::CachedStore;
use quorate_proto::Revision;
use quorate_proto::v1::ReadOptions;
use quorate_state::command::{Command, Txn};
use quorate_state::outcome::TxnDone;
use quorate_state::store::Pinned;
use quorate_state::view::{ReadError, View};
use tokio::sync::oneshot;
use tokio::task::JoinError;
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;

use crate::{Call, Member, Needs};

/// A view of this member's store.
pub type StoreView<'a> = View<Pinned<'a, RocksStore>>;

/// How long a read may occupy its thread.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Weight {
    /// The read touches a few keys and runs on the client runtime.
    Light,
    /// The read touches a page or more and runs on a blocking thread.
    Heavy,
}

/// How fresh a read must be.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Freshness {
    /// The read sees every write that was acknowledged before the call.
    pub is_linearizable: bool,
    /// 0: any.
    pub min_revision: i64,
}

impl Freshness {
    pub const LINEARIZABLE: Self = Self::linearizable_if(true);
    /// As far as this member has applied the log. It needs no quorum.
    pub const LOCAL: Self = Self::linearizable_if(false);

    pub const fn linearizable_if(is_linearizable: bool) -> Self {
        Self { is_linearizable, min_revision: 0 }
    }
}

impl From<Option<ReadOptions>> for Freshness {
    fn from(options: Option<ReadOptions>) -> Self {
        let options = options.unwrap_or_default();
        Self { is_linearizable: !options.serializable, min_revision: options.min_revision }
    }
}

/// A read of several steps. It is measured until it is dropped, and each step checks the rights in its own view.
pub struct ReadSteps<'c> {
    call: &'c Call,
    needs: Needs,
    _timed: Option<HistogramTimer>,
}

impl ReadSteps<'_> {
    pub async fn read<T: Send + 'static>(
        &self,
        weight: Weight,
        read: impl Fn(&StoreView<'_>) -> Result<T, ReadError> + Send + 'static,
    ) -> Result<T, RequestError> {
        self.call.read_checked(self.needs.clone(), weight, read).await
    }

    /// Checks the rights again. Call it after the answer has got data from outside the store.
    pub async fn check(&self) -> Result<(), RequestError> {
        self.read(Weight::Light, |_| Ok(())).await
    }
}

impl Member {
    /// A read of the member's own jobs, without any check. Its result must not reach a client.
    pub(crate) async fn read_unchecked<T: Send + 'static>(
        self: &Arc<Self>,
        weight: Weight,
        read: impl Fn(&StoreView<'_>) -> Result<T, ReadError> + Send + 'static,
    ) -> Result<T, RequestError> {
        self.own_call().read_view(weight, read).await
    }
}

impl Call {
    /// Reads from this member's store, if the sender has what the read needs. `read` may run twice.
    pub async fn read<T: Send + 'static>(
        &self,
        fresh: Freshness,
        needs: Needs,
        weight: Weight,
        read: impl Fn(&StoreView<'_>) -> Result<T, ReadError> + Send + 'static,
    ) -> Result<T, RequestError> {
        let _timed = self.begin_read(fresh, &needs).await?;
        self.read_checked(needs, weight, read).await
    }

    /// Begins a read of several steps.
    pub(crate) async fn reading(&self, fresh: Freshness, needs: Needs) -> Result<ReadSteps<'_>, RequestError> {
        Ok(ReadSteps { call: self, _timed: self.begin_read(fresh, &needs).await?, needs })
    }

    /// Runs a transaction that only reads, without a log entry. Also returns the revision of the store.
    pub async fn read_txn(
        &self,
        fresh: Freshness,
        txn: Txn,
        weight: Weight,
    ) -> Result<(TxnDone, Revision), RequestError> {
        let needs = Needs::Command(Box::new(Command::Txn(txn.clone())));
        let (done, revision) =
            self.read(fresh, needs, weight, move |view| Ok((view.txn(&txn)?, view.revision()))).await?;
        Ok((done?, revision))
    }

    /// The guards before each read: the timer, the freshness, the keys for the audit log, and the dry run.
    pub(super) async fn begin_read(
        &self,
        fresh: Freshness,
        needs: &Needs,
    ) -> Result<Option<HistogramTimer>, RequestError> {
        self.meter().inspect(|meter| meter.concerns(|| needs.first_keys()));
        let timed = if needs.is_of_keys() { self.timed(|metrics| &metrics.read_seconds) } else { None };
        self.wait_until_fresh(fresh).await?;
        self.meter().inspect(|meter| meter.reads(|names| needs.name_keys(names)));
        self.rehearse(needs);
        Ok(timed)
    }

    /// Waits until the local store is as fresh as asked.
    pub async fn wait_until_fresh(&self, fresh: Freshness) -> Result<(), RequestError> {
        if fresh.min_revision < 0 {
            return Err(RequestError::Invalid("min_revision is negative; 0 means none"));
        }
        if fresh.is_linearizable {
            self.barrier().await?;
        }
        if fresh.min_revision > 0 {
            let _step = self.step("waiting for min_revision");
            let reached = self.member.consensus.wait_revision(Revision(fresh.min_revision), self.deadline).await;
            reached.map_err(|error| self.member.explain(error))?;
        }
        Ok(())
    }

    /// Waits until the local store has everything that was acknowledged before the call.
    pub async fn barrier(&self) -> Result<(), ConsensusError> {
        self.barrier_until(self.deadline).await
    }

    pub(crate) async fn barrier_until(&self, deadline: Instant) -> Result<(), ConsensusError> {
        let _step = self.step("read barrier");
        let barrier = std::pin::pin!(self.member.consensus.read_barrier(deadline));
        self.member.answer_of(barrier).await
    }

    /// Fails unless a state version is in force. An upgraded cluster stays at the previous one until `upgrade finish`.
    pub async fn until_state_version(&self, needed: u32) -> Result<(), ConsensusError> {
        if self.member.state_version() >= needed {
            return Ok(());
        }
        // This member may lag. Without a quorum, the missing quorum is the better explanation.
        self.barrier().await?;
        let in_force = self.member.state_version();
        if in_force >= needed { Ok(()) } else { Err(ConsensusError::StateVersion { needed, in_force }) }
    }

    /// Waits until the local store has every revision that this member has sent to clients. It does not wait while
    /// contact with the leader is lost.
    pub async fn catch_up(&self) {
        let answered = Revision(self.member.newest_answered.load(Ordering::Acquire));
        if answered > self.member.revision() {
            let mut contact_lost = self.member.contact_lost();
            tokio::select! {
                biased;
                _ = self.member.consensus.wait_revision(answered, due::default()) => {}
                _ = contact_lost.wait_for(|lost| *lost) => {}
            }
        }
    }

    pub(super) async fn read_checked<T: Send + 'static>(
        &self,
        needs: Needs,
        weight: Weight,
        read: impl Fn(&StoreView<'_>) -> Result<T, ReadError> + Send + 'static,
    ) -> Result<T, RequestError> {
        let (sender, guard) = (self.sender(), self.old_copy_guard());
        let checked = self.read_view(weight, move |view| match guard.verdict(view, &sender, &needs)? {
            Ok(()) => Ok(Ok(read(view)?)),
            Err(refused) => Ok(Err(refused)),
        });
        checked.await?.map_err(RequestError::from).inspect_err(|error| self.met(error))
    }

    /// Reads from a fresh view, from the read cache if it has everything. `read` runs again if the cache misses
    /// something.
    pub(super) async fn read_view<T: Send + 'static>(
        &self,
        weight: Weight,
        read: impl Fn(&StoreView<'_>) -> Result<T, ReadError> + Send + 'static,
    ) -> Result<T, RequestError> {
        let opened = self.member.consensus.cached_store();
        if let Some(done) = from_read_cache(&opened, &self.member.tasks, &read) {
            return Ok(done?);
        }
        let now_ms = self.member.tasks.wall_ms();
        let read = move || {
            let view = View::new(Pinned::now(&*opened.store, &opened.counts))?;
            read_and_cache(&opened, view.at_time(now_ms), &read)
        };
        let _step = self.step("read from the store");
        let done = match weight {
            Weight::Light => read(),
            Weight::Heavy => self.compute(read).await?,
        };
        Ok(done?)
    }

    /// Does long work on a blocking thread.
    pub(super) async fn compute<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, RequestError> {
        let (answer, mut answered) = oneshot::channel();
        if let Err(error) = self.in_turn(Box::new(move || drop(answer.send(work())))).await
            && error.is_panic()
        {
            std::panic::resume_unwind(error.into_panic());
        }
        Ok(answered.try_recv().map_err(|_| ConsensusError::ShuttingDown { happened: Happened::No })?)
    }

    /// Runs a long read on a blocking thread, as soon as the party of this call may have one. It is not generic,
    /// because the compiler would create four kinds of task for each read of each door.
    async fn in_turn(&self, read: Box<dyn FnOnce() + Send>) -> Result<(), JoinError> {
        let Some(meter) = self.meter() else { return self.member.tasks.blocking(Work::Read, read).await };
        let (member, party) = (Arc::clone(&self.member), meter.party());
        if let Some(turn) = member.meters.long_reads.try_take(party, 1) {
            return member.tasks.blocking(Work::Read, move || (turn, read()).1).await;
        }
        // A stream is not polled while its client does not read. Without a task of its own, it would keep its turn.
        let waiting = tokio::spawn(async move {
            let turn = member.meters.long_reads.take(party, 1).await;
            member.tasks.blocking(Work::Read, move || (turn, read()).1).await
        });
        AbortOnDropHandle::new(waiting).await?
    }
}

/// The result of a read from the cache alone. `None` if the cache misses something.
fn from_read_cache<T>(
    opened: &CachedStore,
    tasks: &Tasks,
    read: &impl Fn(&StoreView<'_>) -> Result<T, ReadError>,
) -> Option<Result<T, ReadError>> {
    let read_cache = opened.read_cache.current()?;
    let store = Pinned::cached(&*opened.store, &read_cache);
    let view = View::of_read_cache(read_cache, store);
    // Only rights depend on the time.
    let view = if view.auth().enabled { view.at_time(tasks.wall_ms()) } else { view };
    let done = read_and_cache(opened, view, read);
    if done.as_ref().is_err_and(ReadError::is_not_cached) { None } else { Some(done) }
}

/// Reads, and offers the records that the cache missed to it.
fn read_and_cache<T>(
    opened: &CachedStore,
    view: StoreView<'_>,
    read: &impl Fn(&StoreView<'_>) -> Result<T, ReadError>,
) -> Result<T, ReadError> {
    let view = view.remembering();
    let done = read(&view);
    opened.read_cache.learn(view.found());
    done
}
