//! Applies committed entries to the store, and checks that all members reach the same state.

pub(crate) mod applier;
pub mod digests;
pub(crate) mod scrub;
pub(crate) mod thread;

use std::io;
use std::sync::Arc;

use tokio::runtime::Handle;
use tokio::sync::mpsc;

use crate::consensus::ApplySink;
use crate::consensus::apply::applier::{AppliedState, Applier};
use crate::consensus::apply::scrub::Scrubber;
use crate::consensus::apply::thread::ApplyThread;
use crate::consensus::cluster::disk_space::DiskSpace;
use crate::consensus::store::read_cache::Caches;
use crate::consensus::store::snapshot::Snapshots;
use crate::consensus::store::state_dir::StateDir;
use crate::tasks::{Task, Tasks};

/// Jobs that wait for the apply thread. openraft sends one at a time.
const JOBS_MAX: usize = 8;

/// Opens the store, and starts the apply thread, which owns it.
pub(crate) fn start(
    dir: StateDir,
    snapshots: Arc<Snapshots>,
    caches: Caches,
    sink: Arc<dyn ApplySink>,
    disk: Arc<DiskSpace>,
    tasks: &Tasks,
    runtime: &Handle,
) -> io::Result<(Arc<AppliedState>, Applier)> {
    let scrubber = Scrubber { scrubs: Arc::default(), disk, tasks: tasks.clone(), runtime: runtime.clone() };
    let thread = ApplyThread::open(dir, snapshots.clone(), caches, sink, scrubber)?;
    let shared = thread.shared.clone();
    let (jobs, queued) = mpsc::channel(JOBS_MAX);
    tasks.spawn_thread(Task::Apply, runtime, thread.run(queued, tasks.clone()))?;
    Ok((shared.clone(), Applier { jobs, shared, snapshots, tasks: tasks.clone() }))
}
