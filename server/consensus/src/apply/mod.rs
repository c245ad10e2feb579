//! Applies committed entries to the store, and checks that all members reach the same state.

pub(crate) mod applier;
pub mod digests;
pub(crate) mod scrub;
pub mod thread;

use std::io;
use std::sync::Arc;

use quorate_base::runtime::tasks::Task;
use tokio::sync::mpsc;

use crate::ApplySink;
use crate::apply::applier::{AppliedState, Applier};
use crate::apply::scrub::Scrubber;
use crate::apply::thread::ApplyThread;
use crate::store::read_cache::Caches;
use crate::store::snapshot::Snapshots;
use crate::store::state_dir::StateDir;

/// Jobs that wait for the apply thread. openraft sends one at a time.
const JOBS_MAX: usize = 8;

/// Opens the store, and starts the apply thread, which owns it.
pub(crate) fn start(
    dir: StateDir,
    snapshots: Arc<Snapshots>,
    caches: Caches,
    sink: Arc<dyn ApplySink>,
    scrubber: Scrubber,
) -> io::Result<(Arc<AppliedState>, Applier)> {
    let (tasks, runtime) = (scrubber.tasks.clone(), scrubber.runtime.clone());
    let thread = ApplyThread::open(dir, snapshots.clone(), caches, sink, scrubber)?;
    let shared = thread.shared.clone();
    let (jobs, queued) = mpsc::channel(JOBS_MAX);
    tasks.spawn_thread(Task::Apply, &runtime, thread.run(queued, tasks.clone()))?;
    Ok((shared.clone(), Applier { jobs, shared, snapshots, tasks }))
}
