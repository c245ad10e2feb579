//! All long-lived tasks and threads of a member, in one table. Only this file spawns them.
//!
//! Invariants:
//! - Every task has a name, and a rule for what its failure means.
//! - If a task marked `EndsMember` fails or panics, the member stops. It never goes on with a part missing.
//! - A simulated member has the same tasks, all on one runtime. What would run on a thread is a task there, and what
//!   would block a thread takes simulated time.

use std::future::Future;
use std::io;
use std::sync::{Arc, mpsc};
use std::time::Duration;

use futures::TryFutureExt as _;
use futures::future::BoxFuture;
use tokio::runtime::{Builder, Handle};
use tokio::sync::oneshot;
use tokio::task::{JoinError, JoinHandle};
use tokio_util::task::TaskTracker;

use crate::runbook::Symptom;
use crate::runtime::latest;
use crate::runtime::wall_clock::WallClock;
use crate::telemetry::metrics::Metrics;

/// When a member is dropped, its tasks have this long to end.
const CUT_OFF_TIMEOUT: Duration = Duration::from_secs(5);
/// The threads of a runtime for long reads and for DNS lookups.
const BLOCKING_THREADS_MAX: usize = 8;

/// What it means when a task fails.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum OnError {
    /// The member cannot go on: it stops serving, and the process ends.
    EndsMember,
    /// The error is logged. A new task is started when it is needed.
    Logged,
}

macro_rules! table {
    ($($(#[$doc:meta])* $kind:ident, $name:literal, $on_error:ident;)*) => {
        /// A long-lived task or thread.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
        pub enum Task { $($(#[$doc])* $kind),* }

        impl Task {
            /// The name in logs and of threads. The kernel shows at most 15 bytes of it.
            pub const fn name(self) -> &'static str { match self { $(Self::$kind => $name),* } }
            pub(crate) const fn on_error(self) -> OnError { match self { $(Self::$kind => OnError::$on_error),* } }
        }
    };
}

table! {
    /// Appends to the log and syncs it. A thread: the only writer of the log.
    LogWriter,      "q-log",          EndsMember;
    /// Applies committed entries. A thread, so that a long command delays no heartbeat.
    Apply,          "q-apply",        EndsMember;
    /// Packs commands into batches at the leader.
    Proposer,       "q-proposer",     EndsMember;
    /// Confirms leadership for linearizable reads.
    Barrier,        "q-barrier",      EndsMember;
    /// Keeps the stream of heartbeats to one follower.
    Heartbeats,     "q-heartbeat",    EndsMember;
    /// Greets the other members: measures round trips, and compares clocks and settings.
    Distance,       "q-distance",     EndsMember;
    /// Brings the time of the store back from the future.
    StoreTime,      "q-store-time",   EndsMember;
    /// Notes when this member has seen revisions, and saves these notes.
    RevisionAges,   "q-ages",         EndsMember;
    /// Compacts old history while this member leads.
    Compactor,      "q-compactor",    EndsMember;
    /// Sends calls to the leader.
    LeaderStream,   "q-forward",      EndsMember;
    /// Notices that the leader's process has ended.
    LeaderEnd,      "q-leader-end",   EndsMember;
    /// Notices that this member is unfit, and lets it give way.
    FitnessWatch,   "q-fitness",      EndsMember;
    /// Follows Raft's metrics: leadership, membership, fatal errors.
    RaftObserver,   "q-observer",     EndsMember;
    /// Tells Raft to take a snapshot and to purge the log, by the size of the log.
    Snapshotter,    "q-snapshot",     EndsMember;
    /// Replaces a snapshot that another member has refused as damaged.
    SnapshotRepair, "q-snap-repair",  EndsMember;
    /// Verifies and installs a received snapshot.
    SnapshotInstall, "q-install",     Logged;
    /// Serves other members.
    PeerPort,       "q-peer",         EndsMember;
    /// Carries one change of the membership through.
    MembershipChange, "q-members",    Logged;
    /// Finishes a change of the membership that an earlier leader left half-done.
    MembershipWatch, "q-joint",       EndsMember;
    /// Notices that this member was removed from its cluster.
    Removal,        "q-removal",      EndsMember;
    /// Asks for a vote once a member that joined has caught up.
    Join,           "q-join",         Logged;
    /// After a restart, compares this member's addresses with those that its cluster knows.
    ComeBack,       "q-back",         Logged;
    /// Looks for members of other clusters, and ends this member if one proves that its cluster was replaced.
    Strangers,      "q-strangers",    EndsMember;
    /// Notes the commit index in the log when no append does, so that a restart without a quorum finds it.
    CommitNote,     "q-commit",       Logged;
    /// Purges compacted history in small steps, on blocking threads.
    Purger,         "q-purge",        EndsMember;
    /// Frees disk space while it is short, on blocking threads.
    Reclaimer,      "q-reclaim",      EndsMember;
    /// Measures the free disk space.
    DiskWatch,      "q-disk",         EndsMember;
    /// Accepts client connections and distributes them over the client runtimes.
    Accept,         "q-accept",       EndsMember;
    /// A thread with a runtime that serves clients.
    ClientRuntime,  "q-door",         EndsMember;
    /// Serves one client connection.
    Connection,     "q-conn",         Logged;
    /// Serves one stream of a client that must outlive its connection.
    Stream,         "q-stream",       Logged;
    /// Wakes the watch streams of one client runtime.
    WakeBatcher,    "q-wake",         EndsMember;
    /// Follows the contenders of one lock or election for the waiters at this member.
    LockQueue,      "q-line",         Logged;
    /// Puts one contender key and finds out whether that succeeded.
    PutContender,   "q-line-put",     Logged;
    /// Deletes one contender key.
    DeleteContender, "q-line-leave",  Logged;
    /// Notices that contact with the leader is lost.
    Contact,        "q-contact",      EndsMember;
    /// A thread with a runtime for the background work of discovery.
    Discovery,      "q-discovery",    EndsMember;
    /// Stores the records of protected services.
    Protection,     "q-protect",      EndsMember;
    /// Renews the records of instances in maintenance.
    Maintenance,    "q-maintain",     EndsMember;
    /// Makes health checks, and announces that this member does.
    Checker,        "q-checker",      EndsMember;
    /// Makes one health check for another member.
    Witness,        "q-witness",      Logged;
    /// Follows the keys of discovery, and keeps the journal of instances.
    Catalog,        "q-catalog",      EndsMember;
    /// At the leader: notes failed hosts in their instances, and ends their sessions.
    Hosts,          "q-hosts",        EndsMember;
    /// Checks the rights and the compares of one renewal at the leader.
    RenewalGuard,   "q-guard",        Logged;
    /// Grants the lease of one session of Consul's API, and puts its record.
    NewSession,     "q-new-session",  Logged;
    /// Releases or deletes the keys of ended sessions while this member leads.
    EndedSessions,  "q-holds",        EndsMember;
    /// Follows the rollouts and their leases, for the readers at this member.
    Rollouts,       "q-rollouts",     Logged;
    /// Answers DNS queries over UDP.
    DnsUdp,         "q-dns-udp",      EndsMember;
    /// Starts and ends the leader's jobs.
    LeaderJobs,     "q-leader",       EndsMember;
    /// Hashes the whole content, slowly. A thread. An error means that the store is damaged.
    Scrubber,       "q-scrub",        EndsMember;
    /// Raises the state version while this member leads.
    StateVersion,   "q-version",      EndsMember;
    /// At an observer: proves how old its data is, and saves that.
    DataAge,        "q-data-age",     Logged;
    /// Compares digests with the other members.
    DigestCompare,  "q-digest",       EndsMember;
    /// Loads changed certificates, and warns before they expire.
    Certificates,   "q-certs",        Logged;
    /// Tells the cluster the public key that verifies the sessions of this member.
    SessionKey,     "q-session-key",  Logged;
    /// Fetches the keys of the issuers of JWTs while this member leads.
    IssuerKeys,     "q-issuer-keys",  Logged;
    /// Sends traces to a collector.
    Traces,         "q-traces",       Logged;
    /// Saves snapshots on a schedule, on blocking threads. One task serves the directory, and one the bucket.
    Backups,        "q-backups",      EndsMember;
}

/// Work that blocks its thread for a while.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Work {
    /// A write to the log, until it is on disk.
    LogWrite,
    /// The time from a write's arrival on disk until Raft knows of it.
    LogWritten,
    /// A read of log entries that are not in memory.
    LogRead,
    /// Applying entries, or installing a snapshot.
    Apply,
    /// Reading a page of the store.
    Read,
    Snapshot,
    /// A step of purging, or of freeing disk space.
    Purge,
    /// Measuring the free disk space.
    Look,
    /// Hashing a password.
    Password,
}

/// What a simulated member has in the place of threads and of the wall clock.
pub trait Simulated: Send + Sync + 'static {
    /// How long this work takes now.
    fn takes(&self, work: Work) -> Duration;
    /// The wall clock of this member, in ms since 1970.
    fn wall_ms(&self) -> i64;
}

/// Spawns, counts and ends tasks. Cheap to clone.
#[derive(Clone, Default)]
pub struct Tasks {
    tracker: TaskTracker,
    stop: Arc<latest::Sender<bool>>,
    failed: Arc<latest::Sender<Option<String>>>,
    simulated: Option<Arc<dyn Simulated>>,
    pub clock: Arc<WallClock>,
    /// All tasks of a member report here.
    pub metrics: Arc<Metrics>,
}

impl Tasks {
    /// The tasks of a member that runs on one runtime, in simulated time.
    pub fn simulated(by: Arc<dyn Simulated>) -> Self {
        Self { simulated: Some(by), ..Self::default() }
    }

    pub fn is_simulated(&self) -> bool {
        self.simulated.is_some()
    }

    /// Runs `future` on `runtime` until it ends by itself. A long-lived task listens to [`Tasks::stopped`].
    pub fn spawn<E: std::fmt::Display>(
        &self,
        task: Task,
        runtime: &Handle,
        future: impl Future<Output = Result<(), E>> + Send + 'static,
    ) -> JoinHandle<()> {
        self.spawn_boxed(task, runtime, boxed(future))
    }

    /// Not generic, so that the program has the code of a task once. The box also keeps a large future from being copied.
    fn spawn_boxed(&self, task: Task, runtime: &Handle, future: TaskFuture) -> JoinHandle<()> {
        let guard = PanicGuard { tasks: self.clone(), task };
        runtime.spawn(self.tracker.track_future(async move {
            let guard = guard;
            if let Err(error) = future.await {
                guard.tasks.report(task, &error);
            }
        }))
    }

    /// Runs `future` on `runtime` until it ends by itself, or until the member stops.
    pub fn spawn_until_stopped<E: std::fmt::Display>(
        &self,
        task: Task,
        runtime: &Handle,
        future: impl Future<Output = Result<(), E>> + Send + 'static,
    ) {
        self.spawn_boxed(task, runtime, self.until_stopped(boxed(future)));
    }

    fn until_stopped(&self, future: TaskFuture) -> TaskFuture {
        let tasks = self.clone();
        Box::pin(async move {
            tokio::select! {
                biased;
                () = tasks.stopped() => Ok(()),
                done = future => done,
            }
        })
    }

    /// Runs `body` on a thread of its own, where it may block. A simulated member runs it as a task of `runtime`.
    pub fn spawn_thread<E: std::fmt::Display>(
        &self,
        task: Task,
        runtime: &Handle,
        body: impl Future<Output = Result<(), E>> + Send + 'static,
    ) -> io::Result<()> {
        if self.is_simulated() {
            self.spawn(task, runtime, body);
            return Ok(());
        }
        let tasks = self.clone();
        let token = self.tracker.token();
        let thread = std::thread::Builder::new().name(task.name().to_owned()).spawn(move || {
            let _token = token;
            let _guard = PanicGuard { tasks: tasks.clone(), task };
            if let Err(error) = futures::executor::block_on(body) {
                tasks.report(task, &error.to_string());
            }
        });
        thread.map(drop)
    }

    /// Starts a runtime on a thread of its own. It runs until the member is asked to stop. Its threads for blocking
    /// work have the name `blocking`. A simulated member uses the runtime of the caller.
    pub fn own_runtime(&self, task: Task, blocking: &str) -> io::Result<Handle> {
        if self.is_simulated() {
            return Ok(Handle::current());
        }
        let mut builder = Builder::new_current_thread();
        builder.enable_all().max_blocking_threads(BLOCKING_THREADS_MAX).thread_name(blocking);
        let runtime = builder.build()?;
        let handle = runtime.handle().clone();
        let stopping = self.clone();
        self.spawn_thread(task, &handle, async move {
            runtime.block_on(stopping.stopped());
            runtime.shutdown_background();
            Ok::<(), io::Error>(())
        })?;
        Ok(handle)
    }

    /// Runs work that blocks on a thread for such work. An error means that the work panicked, or that the runtime has
    /// ended.
    pub async fn blocking<T: Send + 'static>(
        &self,
        work: Work,
        body: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, JoinError> {
        if self.is_simulated() {
            // Time passes before and after the work, because the caller may get a result that is no longer current.
            self.takes(work).await;
            let done = body();
            self.takes(work).await;
            return Ok(done);
        }
        tokio::task::spawn_blocking(body).await
    }

    /// In a simulated member, waits as long as this work takes. On a thread, the work itself takes the time.
    pub async fn takes(&self, work: Work) {
        if let Some(simulated) = &self.simulated {
            let time = simulated.takes(work);
            if !time.is_zero() {
                tokio::time::sleep(time).await;
            }
        }
    }

    /// The wall clock, in ms since 1970. A majority of the voters overrules the clock of this machine.
    pub fn wall_ms(&self) -> i64 {
        if let Some(simulated) = &self.simulated {
            return simulated.wall_ms();
        }
        self.clock.now_ms()
    }

    /// Completes when the member is asked to stop.
    pub async fn stopped(&self) {
        let mut stop = self.stop.subscribe();
        // An error is impossible: the sender lives in `self`.
        let _ = stop.wait_for(|stop| *stop).await;
    }

    pub fn is_stopping(&self) -> bool {
        *self.stop.borrow()
    }

    /// Asks all tasks to stop.
    pub fn stop(&self) {
        self.stop.send_replace(true);
    }

    /// Waits until all tasks have ended. Call [`Tasks::stop`] first.
    pub async fn ended(&self) {
        self.tracker.close();
        self.tracker.wait().await;
    }

    /// Starts the runtime of Raft and of most other tasks, on a thread of its own.
    pub fn start_runtime(&self) -> io::Result<MemberRuntime> {
        // One thread: the scheduler for several threads makes each wake more expensive.
        let runtime = Builder::new_current_thread().enable_all().build()?;
        let handle = runtime.handle().clone();
        let (end, asked) = oneshot::channel::<()>();
        let (done, ended) = mpsc::channel::<()>();
        let tasks = self.clone();
        std::thread::Builder::new().name("q-raft".to_owned()).spawn(move || {
            // Completes with an error when the `MemberRuntime` is dropped. Nothing is ever sent.
            let _ = runtime.block_on(asked);
            runtime.shutdown_timeout(CUT_OFF_TIMEOUT);
            futures::executor::block_on(tasks.ended());
            drop(done);
        })?;
        Ok(MemberRuntime { tasks: self.clone(), handle, end: Some(end), ended })
    }

    /// Reports that the member must stop. Only the first reason is kept.
    pub fn fail(&self, reason: String) {
        self.failed.send_if_modified(|failed| {
            let first = failed.is_none();
            if first {
                tracing::error!(reason, see = Symptom::of_end(&reason).link(), "member failed");
                *failed = Some(reason);
            }
            first
        });
    }

    /// The reason why the member must stop, once there is one.
    pub fn failed(&self) -> latest::Receiver<Option<String>> {
        self.failed.subscribe()
    }

    fn report(&self, task: Task, error: &str) {
        tracing::debug!(task = task.name(), error, "task ended");
        if task.on_error() == OnError::EndsMember {
            self.fail(error.to_owned());
        }
    }
}

type TaskFuture = BoxFuture<'static, Result<(), String>>;

fn boxed<E: std::fmt::Display>(future: impl Future<Output = Result<(), E>> + Send + 'static) -> TaskFuture {
    Box::pin(future.map_err(|error| error.to_string()))
}

/// The runtime of Raft, on its own thread. Dropping it stops all tasks of the member and waits until they have ended,
/// at most for `CUT_OFF_TIMEOUT`. It may be dropped on a thread of another runtime.
///
/// The wait is needed because `RocksDB` aborts a process that ends while threads close a database.
pub struct MemberRuntime {
    tasks: Tasks,
    handle: Handle,
    end: Option<oneshot::Sender<()>>,
    ended: mpsc::Receiver<()>,
}

impl MemberRuntime {
    pub fn handle(&self) -> &Handle {
        &self.handle
    }
}

impl Drop for MemberRuntime {
    fn drop(&mut self) {
        self.tasks.stop();
        drop(self.end.take());
        // It returns an error in any case: all tasks have ended, or the time is over.
        let _ = self.ended.recv_timeout(CUT_OFF_TIMEOUT);
    }
}

/// Reports a panic of its task.
struct PanicGuard {
    tasks: Tasks,
    task: Task,
}

impl Drop for PanicGuard {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.tasks.report(self.task, "a part of this member has panicked; start it again, and report its log");
        }
    }
}
