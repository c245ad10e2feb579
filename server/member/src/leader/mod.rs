//! Jobs that run only while this member leads: expiry of leases, checkpoints of their remaining time, compaction of
//! history, removal of empty nodes, and scrubs.
//!
//! Invariants:
//! - The jobs start when this member leads and has applied the first entry of its own term. They end before the jobs of
//!   the next term start: all jobs of a term are one future, and dropping it ends them.
//! - Their proposals are bound to their term. The compactor needs no more than that, and has a task of its own.

mod checkpoint;
mod clocks;
pub(crate) mod compactor;
mod expiry;
mod inherited;
mod lessor;
mod listeners;
mod quorum;
mod removal;
mod scrub;

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::sync::Arc;

use quorate_base::runtime::latest;
use quorate_base::runtime::tasks::{Task, Tasks, Work};
use quorate_consensus::{Consensus, Leadership, LeaseClock};
use quorate_proto::{Key, LeaseId};
use quorate_state::nodes::DueNodes;
use quorate_state::store::Store as _;
use quorate_state::view::{LeaseRecord, ReadError, View};
use tokio::runtime::Handle;

pub use lessor::Lessor;
pub use listeners::Listeners;
pub use quorum::Quorum;

pub struct LeaderJobs {
    pub consensus: Arc<Consensus>,
    pub lessor: Arc<Lessor>,
}

impl LeaderJobs {
    /// Runs the jobs whenever this member leads, until the member stops.
    pub fn start(self, tasks: &Tasks, runtime: &Handle) {
        self.consensus.set_lease_clock(Arc::clone(&self.lessor) as Arc<dyn LeaseClock>);
        let quorum: Arc<dyn Quorum> = Arc::clone(&self.consensus) as Arc<dyn Quorum>;
        self.lessor.attach(&quorum);
        let stopping = tasks.clone();
        tasks.spawn(Task::LeaderJobs, runtime, async move {
            let leadership = self.consensus.leadership();
            tokio::select! {
                biased;
                () = stopping.stopped() => {}
                () = self.follow(leadership, &*quorum, &stopping) => {}
            }
            self.lessor.end_term();
            Ok::<(), Infallible>(())
        });
    }

    async fn follow(&self, mut leadership: latest::Receiver<Leadership>, quorum: &dyn Quorum, tasks: &Tasks) {
        loop {
            let now = *leadership.borrow_and_update();
            if let Leadership::Leading { term } = now {
                tokio::select! {
                    biased;
                    _ = leadership.wait_for(|other| *other != now) => {}
                    () = self.lead(term, quorum, tasks) => {}
                }
                self.lessor.end_term();
            } else if leadership.changed().await.is_err() {
                return;
            }
        }
    }

    async fn lead(&self, term: u64, quorum: &dyn Quorum, tasks: &Tasks) {
        self.lessor.begin_term(term);
        let consensus = Arc::clone(&self.consensus);
        let stored = tasks.blocking(Work::Read, move || stored_leases(&consensus)).await;
        match stored {
            Ok(Ok((stored, running_out))) => self.lessor.load(term, &stored, &running_out),
            Ok(Err(error)) => tracing::error!(%error, "leases cannot be read; none is kept alive or ended"),
            Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
            Err(_) => {}
        }
        tokio::join!(
            expiry::run(&self.lessor, quorum, term),
            checkpoint::run(&self.lessor, quorum, term),
            scrub::run(quorum, term, || self.consensus.scrubs().asked()),
            removal::run(quorum, term, |after| self.due_nodes(after, tasks)),
        );
    }

    async fn due_nodes(&self, after: Option<Key>, tasks: &Tasks) -> Option<DueNodes> {
        let (store, ages) = (self.consensus.store(), self.consensus.ages());
        let read = move || {
            View::new(store.snapshot())?.due_nodes(|meta| ages.age_ms(meta.mod_revision), after.as_ref(), removal::PAGE)
        };
        match tasks.blocking(Work::Read, read).await {
            Ok(due) => due.inspect_err(|error| tracing::error!(%error, "empty nodes cannot be read")).ok(),
            Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
            Err(_) => None,
        }
    }
}

/// All leases, and those among them that must not be renewed.
type StoredLeases = (Vec<(LeaseId, LeaseRecord)>, BTreeSet<LeaseId>);

fn stored_leases(consensus: &Consensus) -> Result<StoredLeases, ReadError> {
    let store = consensus.store();
    let view = View::new(store.snapshot())?;
    let mut leases = view.leases(None, usize::MAX)?;
    let running_out = inherited::running_out(&view, &mut leases)?;
    Ok((leases, running_out))
}

#[cfg(test)]
mod tests;
