//! Reads of this member's store, as fresh as the caller asks.
//!
//! Invariants:
//! - A linearizable read takes its view of the store after the read barrier, a serializable one at once. Both wait for
//!   `min_revision`.
//! - Reads that may take long run on blocking threads.

use std::sync::atomic::Ordering;

use quorate_base::error::{ConsensusError, Happened, RequestError};
use quorate_base::runtime::due;
use quorate_base::runtime::tasks::{Tasks, Work};
use quorate_consensus::store::rocks::RocksStore;
use quorate_consensus::store::state_dir::CachedStore;
use quorate_proto::Revision;
use quorate_proto::v1::ReadOptions;
use quorate_state::store::Pinned;
use quorate_state::view::{ReadError, View};
use tokio::time::Instant;

use super::Member;
use crate::access::call;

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

impl Member {
    /// Waits until the local store has everything that was acknowledged before the call.
    pub async fn barrier(&self, deadline: Instant) -> Result<(), ConsensusError> {
        let _step = call::step("read barrier");
        self.consensus.read_barrier(deadline).await.map_err(|error| self.explain(error))
    }

    /// Waits until the local store has every revision that this member has sent to clients. It does not wait while
    /// contact with the leader is lost.
    pub async fn catch_up(&self) {
        let answered = Revision(self.newest_answered.load(Ordering::Acquire));
        if answered > self.hub.revision() {
            let mut contact_lost = self.hub.contact_lost();
            tokio::select! {
                biased;
                _ = self.consensus.wait_revision(answered, due::default()) => {}
                _ = contact_lost.wait_for(|lost| *lost) => {}
            }
        }
    }

    /// Waits until the local store is as fresh as the options ask.
    pub async fn wait_until_fresh(&self, options: Option<&ReadOptions>, deadline: Instant) -> Result<(), RequestError> {
        let options = options.copied().unwrap_or_default();
        if options.min_revision < 0 {
            return Err(RequestError::Invalid("min_revision is negative; 0 means none"));
        }
        if !options.serializable {
            self.barrier(deadline).await?;
        }
        if options.min_revision > 0 {
            let _step = call::step("waiting for min_revision");
            let reached = self.consensus.wait_revision(Revision(options.min_revision), deadline).await;
            reached.map_err(|error| self.explain(error))?;
        }
        Ok(())
    }

    /// Reads from a fresh view, from the read cache if it has everything. `read` runs again if the cache misses
    /// something.
    pub async fn read<T: Send + 'static>(
        &self,
        weight: Weight,
        read: impl Fn(&StoreView<'_>) -> Result<T, ReadError> + Send + 'static,
    ) -> Result<T, RequestError> {
        let opened = self.consensus.cached_store();
        if let Some(done) = from_read_cache(&opened, &self.tasks, &read) {
            return Ok(done?);
        }
        let now_ms = self.tasks.wall_ms();
        let read = move || {
            let view = View::new(Pinned::now(&*opened.store, &opened.counts))?;
            read_and_cache(&opened, view.at_time(now_ms), &read)
        };
        let _step = call::step("read from the store");
        let done = match weight {
            Weight::Light => read(),
            Weight::Heavy => match self.tasks.blocking(Work::Read, read).await {
                Ok(done) => done,
                Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
                Err(_) => return Err(ConsensusError::ShuttingDown { happened: Happened::No }.into()),
            },
        };
        Ok(done?)
    }
}

/// The result of a read from the cache alone. `None` if the cache misses something.
fn from_read_cache<T>(
    opened: &CachedStore,
    tasks: &Tasks,
    read: &impl Fn(&StoreView<'_>) -> Result<T, ReadError>,
) -> Option<Result<T, ReadError>> {
    let read_cache = opened.read_cache.current()?;
    let store = Pinned::late(&*opened.store, read_cache.applied());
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
