//! A member of a simulated cluster: the real member and its services on one runtime, over a simulated log disk and
//! network. Its machine is one host.
//!
//! Invariants:
//! - The member is assembled as in a real process: `Consensus::start`, the leader's jobs, the watch hub, the services.
//!   Only the log's disk, the network, the duration of blocking work and the wall clock are simulated.
//! - A crash keeps the log as its disk has it, and the state as of its last flush.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use quorate_base::runtime::tasks::{Simulated, Tasks, Work};
use quorate_base::tls::MemberTls;
use quorate_consensus::peers::contact::Contacts;
use quorate_consensus::store::disk_space::DiskSpace;
use quorate_consensus::store::read_cache::Caches;
use quorate_consensus::store::snapshotter::SnapshotRules;
use quorate_consensus::types::Node;
use quorate_consensus::{ApplySink, Consensus, Params};
use quorate_door_zookeeper::{ZooKeeperDoor, ZooKeeperSettings};
use quorate_member::leader::{LeaderJobs, Lessor, Listeners};
use quorate_member::locks::Cost;
use quorate_member::watch::Hub;
use quorate_member::{Identity, MemberOwner, MemberParts};
use quorate_proto::{MemberId, Revision};
use quorate_server::config::{Limits, Timing};
use quorate_state::accounts::AuthStatus;
use quorate_state::apply::Applied;
use quorate_state::outcome::{Changes, LeaseChange};
use quorate_tests::chaos::Rng;
use quorate_tests::copy::copy_if_unchanged;
use tokio::runtime::Handle;
use tokio::time::{Instant, timeout};

use crate::applied::AppliedChanges;
use crate::disk::StoredLog;
use crate::fleet::{self, FleetTruth};
use crate::hosts::Host;
use crate::net::{Endpoint, Links, Net, ProcessId, SimPeers};
use crate::trace::Trace;

/// The wall clocks start on a day in 2026.
const EPOCH_MS: i64 = 1_780_000_000_000;

/// The leader stores the remaining time of leases with at least this time to live.
const NOTE_TTL_MIN: Duration = Duration::from_secs(5);

/// What survives the process of a member, and the conditions under which its process runs.
pub struct Machine {
    pub id: u64,
    pub host: Host,
    pub stored_log: StoredLog,
    pub conditions: Arc<Conditions>,
    path: PathBuf,
    processes: u64,
}

/// The speed and the wall clock of a machine. They change while its process runs.
pub struct Conditions {
    rng: Rng,
    /// The wall clock follows true time, as with NTP.
    trace: Trace,
    began_us: u64,
    /// The minimum and the maximum time to read a page. It passes once before and once after the read.
    pub read_ms: (AtomicU64, AtomicU64),
    /// The number of reads.
    pub reads: AtomicU64,
    /// Work takes this many times as long as normal.
    pub slowness: AtomicU64,
    /// Work of these kinds does not end before this time.
    pub hangs_until: Mutex<BTreeMap<Work, Instant>>,
    /// Each write to the store takes this much longer.
    pub apply_ms: AtomicU64,
    /// The free disk space of each process that starts from now on. `None`: endless.
    pub free_bytes: Mutex<Option<u64>>,
    /// The wall clock is ahead by this.
    pub skew_ms: AtomicI64,
}

#[derive(Clone)]
pub struct Process {
    pub id: ProcessId,
    pub host: Host,
    pub consensus: Arc<Consensus>,
    pub tasks: Tasks,
    owner: MemberOwner,
}

impl Process {
    /// The work that this member has done for waiters in lock queues.
    pub fn queue_cost(&self) -> Cost {
        self.owner.lock_queues().cost()
    }
}

pub struct Environment {
    pub net: Arc<Net>,
    pub trace: Trace,
    pub applied: Arc<AppliedChanges>,
    pub dir: PathBuf,
    pub caches: Caches,
    pub rules: SnapshotRules,
    /// The size of the watch window in memory. A small one makes watches fall behind.
    pub window_bytes: usize,
    /// The longest time to read a page of the store.
    pub read_ms_max: u64,
    /// The members have a ZooKeeper door.
    pub zookeeper: bool,
    /// The instances that members probe, in runs that have a fleet.
    pub fleet: Option<Arc<FleetTruth>>,
}

impl Simulated for Conditions {
    fn takes(&self, work: Work) -> Duration {
        let slowness = self.slowness.load(Ordering::Relaxed);
        if matches!(work, Work::Read) {
            self.reads.fetch_add(1, Ordering::Relaxed);
        }
        let read_ms = (self.read_ms.0.load(Ordering::Relaxed), self.read_ms.1.load(Ordering::Relaxed));
        let (low, high) = match work {
            Work::LogWrite | Work::LogWritten => (0, 1),
            Work::Read if read_ms.1 > 0 => read_ms,
            Work::Apply | Work::Read | Work::LogRead => (0, u64::from(self.rng.happens(100))),
            Work::Snapshot | Work::Purge => (0, 20),
            Work::Password => (0, 100),
            Work::Look => (0, 0),
        };
        let hangs = self.hangs_until.lock().get(&work).map(|until| until.saturating_duration_since(Instant::now()));
        let longer = Duration::from_millis(if work == Work::Apply { self.apply_ms.load(Ordering::Relaxed) } else { 0 });
        hangs.unwrap_or_default() + longer + self.rng.between_ms(low * slowness, high * slowness)
    }

    fn wall_ms(&self) -> i64 {
        let since = i64::try_from((self.trace.now_us() - self.began_us) / 1_000).unwrap();
        EPOCH_MS + since + self.skew_ms.load(Ordering::Relaxed)
    }
}

/// Records changes before it passes them on.
struct RecordingSink {
    id: u64,
    applied: Arc<AppliedChanges>,
    trace: Trace,
    then: Listeners,
}

impl ApplySink for RecordingSink {
    fn accounts_changed(&self, auth: AuthStatus) {
        self.then.accounts_changed(auth);
    }

    fn rules_changing(&self, rules: &quorate_state::rules::Rules) {
        self.then.rules_changing(rules);
    }

    fn placed_reads(&self) -> Option<Arc<quorate_state::nodes::PlacedReads>> {
        self.then.placed_reads()
    }

    fn nodes_applied(&self, applied: &Applied) {
        self.then.nodes_applied(applied);
    }

    fn applied(&self, changes: Changes, leases: &[LeaseChange]) {
        self.applied.add(self.id, &changes);
        for change in leases {
            if let LeaseChange::Ended { lease } = change {
                self.applied.add_lease_end(lease.get(), self.trace.moment());
            }
        }
        self.then.applied(changes, leases);
    }

    fn installed(&self, revision: Revision, compact_revision: Revision) {
        self.then.installed(revision, compact_revision);
    }
}

pub fn member_id(id: u64) -> MemberId {
    MemberId::new(id).unwrap()
}

pub fn node(id: u64) -> Node {
    Node { client_address: format!("m{id}:2"), ..Node::awaited(format!("m{id}"), format!("m{id}:1")) }
}

pub fn learner(id: u64) -> quorate_consensus::MemberRecord {
    let Node { name, peer_address, client_address, observer } = node(id);
    quorate_consensus::MemberRecord { id: member_id(id), name, peer_address, client_address, learner: true, observer }
}

impl Machine {
    pub fn new(id: u64, host: Host, environment: &Environment, rng: &Rng, forgets: bool) -> Self {
        let conditions = Conditions {
            rng: rng.named(("machine", id)),
            trace: environment.trace.clone(),
            began_us: environment.trace.now_us(),
            read_ms: (AtomicU64::new(0), AtomicU64::new(environment.read_ms_max)),
            reads: AtomicU64::new(0),
            slowness: AtomicU64::new(1),
            hangs_until: Mutex::default(),
            apply_ms: AtomicU64::new(0),
            free_bytes: Mutex::default(),
            skew_ms: AtomicI64::new(0),
        };
        let path = environment.dir.join(format!("{id}-0"));
        Self { id, host, stored_log: StoredLog::new(forgets), conditions: Arc::new(conditions), path, processes: 0 }
    }

    /// Starts a process on the stored log and state. Run it on the host.
    pub async fn start(&mut self, environment: &Environment) -> Process {
        self.processes += 1;
        let process_id = ProcessId { member: self.id, number: self.processes };
        let tasks = Tasks::simulated(Arc::clone(&self.conditions) as _);
        let hub = Arc::new(Hub::new(environment.window_bytes));
        let lessor = Arc::new(if environment.fleet.is_some() {
            Lessor::default()
        } else {
            Lessor::checkpointing_from(NOTE_TTL_MIN)
        });
        let then = Listeners::new(Arc::clone(&hub), Arc::clone(&lessor));
        let (applied, trace) = (Arc::clone(&environment.applied), environment.trace.clone());
        let sink = RecordingSink { id: self.id, applied, trace, then };
        std::fs::create_dir_all(&self.path).unwrap();
        let net = &environment.net;
        let timing = if environment.fleet.is_some() { fleet::TIMING } else { Timing::default() };
        let contacts = Arc::<Contacts>::default();
        let consensus = Consensus::start(Params {
            id: member_id(self.id),
            state: self.path.join("state"),
            snapshots: self.path.join("snapshots"),
            log: Arc::new(self.stored_log.open()),
            caches: environment.caches.clone(),
            tasks: tasks.clone(),
            runtime: Handle::current(),
            sink: Arc::new(sink),
            network: Links {
                tasks: tasks.clone(),
                net: Arc::clone(net),
                contacts: Arc::clone(&contacts),
                from: process_id,
            },
            contacts,
            peers: Arc::new(SimPeers { net: Arc::clone(net), from: process_id }),
            disk: Arc::new(DiskSpace::pretended(1 << 20)),
            timing,
            snapshot_rules: environment.rules,
        })
        .await
        .unwrap();
        consensus.disk().pretend(*self.conditions.free_bytes.lock());
        let (process, host) = (process_id.number, self.host.clone());
        net.listen(self.id, Endpoint { process, host, consensus: consensus.clone(), routes: None, zookeeper: None });
        let consensus = Arc::new(consensus);
        hub.begin(Revision(consensus.applied().borrow().revision));
        let jobs = LeaderJobs { consensus: Arc::clone(&consensus), lessor };
        jobs.start(&tasks, &Handle::current());
        quorate_member::watch_contact(
            Arc::clone(&consensus),
            Arc::clone(&hub),
            timing.election_max,
            &tasks,
            &Handle::current(),
        );
        let owner = self.owner(&consensus, hub, &timing, &tasks);
        consensus.run();
        environment.trace.note(format!("{} started, process {}", self.id, process_id.number));
        self.open_api(process_id, &consensus, &owner, environment);
        Process { id: process_id, host: self.host.clone(), consensus, tasks, owner }
    }

    fn owner(&self, consensus: &Arc<Consensus>, hub: Arc<Hub>, timing: &Timing, tasks: &Tasks) -> MemberOwner {
        MemberOwner::new(MemberParts {
            consensus: Arc::clone(consensus),
            hub,
            identity: Identity { cluster_id: 0xc1, member_id: member_id(self.id) },
            limits: Limits::default(),
            election_timeout: timing.election_max,
            tls: MemberTls::default(),
            tasks: tasks.clone(),
            meters: Arc::default(),
        })
    }

    /// Opens the API once all committed entries are applied again, as a real start does.
    fn open_api(
        &self,
        process_id: ProcessId,
        consensus: &Arc<Consensus>,
        owner: &MemberOwner,
        environment: &Environment,
    ) {
        let (consensus, owner) = (Arc::clone(consensus), owner.clone());
        let (net, trace) = (Arc::clone(&environment.net), environment.trace.clone());
        let (has_zookeeper, host) = (environment.zookeeper, self.host.clone());
        let networks = environment.fleet.clone().map(|truth| truth.networks_of(process_id.member));
        tokio::spawn(async move {
            if consensus.caught_up().await.is_ok() && net.runs(process_id) {
                let has_journal = networks.is_some();
                quorate_discovery::start(&owner, networks.unwrap_or_default()).unwrap();
                if has_journal {
                    quorate_discovery::keep_journal(owner.member());
                }
                let zookeeper =
                    has_zookeeper.then(|| Arc::new(ZooKeeperDoor::new(owner.member(), ZooKeeperSettings::default())));
                let routes = (quorate_door_grpc::routes(owner.member()), owner);
                trace.note(format!("{} serves", process_id.member));
                let process = process_id.number;
                net.listen(
                    process_id.member,
                    Endpoint { process, host, consensus: (*consensus).clone(), routes: Some(routes), zookeeper },
                );
            }
        });
    }

    /// A power failure: unsynced writes are lost, and the process reaches no other member from now on.
    pub fn crash(&mut self, process: &Process, environment: &Environment, rng: &Rng) {
        environment.net.close(self.id);
        let (kept, unsynced) = self.stored_log.crash(rng);
        environment.trace.note(format!("{} crashes; of {unsynced} writes that were not synced {kept} stay", self.id));
        let old = self.leave_files(environment);
        let process = process.clone();
        self.host.resume();
        tokio::spawn(self.host.run(async move {
            process.tasks.stop();
            // The process may have ended with an error already.
            let _ = process.consensus.raft().shutdown().await;
            let tasks = process.tasks.clone();
            drop(process);
            tasks.ended().await;
            let _ = std::fs::remove_dir_all(old);
        }));
    }

    /// The next process gets a copy of the files, because requests of the old one may still have them open.
    fn leave_files(&mut self, environment: &Environment) -> PathBuf {
        let new = environment.dir.join(format!("{}-{}", self.id, self.processes));
        while !copy_if_unchanged(&self.path, &new) {
            std::thread::yield_now();
        }
        std::mem::replace(&mut self.path, new)
    }

    /// Stops the process in good order. Run it on the host.
    pub async fn stop(&mut self, process: Process, environment: &Environment) {
        environment.trace.note(format!("{} is asked to stop", self.id));
        process.owner.close();
        process.consensus.stop().await;
        environment.net.close(self.id);
        let tasks = process.tasks.clone();
        drop(process);
        tasks.stop();
        timeout(Duration::from_mins(1), tasks.ended()).await.expect("all tasks of a stopping member end");
        self.stored_log.close();
        drop(self.leave_files(environment));
        environment.trace.note(format!("{} has stopped", self.id));
    }
}
