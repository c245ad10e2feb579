//! The simulated world: a cluster, its clients and its faults, all from one seed.
//!
//! Invariants:
//! - Everything runs on one thread. Simulated time passes only when no task has work.
//! - All random choices come from the seed. docs/internals/simulation.md lists the sources of chance that had to be replaced.

use std::collections::BTreeMap;
use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use openraft::async_runtime::watch::WatchReceiver as _;
use parking_lot::Mutex;
use quorate_base::runtime::{chance, latest};
use quorate_consensus::store::read_cache::Caches;
use quorate_consensus::store::snapshotter::SnapshotRules;
use quorate_consensus::{Leadership, MemberRecord};
use quorate_proto::Revision;
use quorate_state::accounts::ROOT;
use quorate_state::command::{Principal, RangeQuery, Span};
use quorate_state::flaw::Flaw;
use quorate_state::store::Store as _;
use quorate_state::versions::{FLOOR, STATE_VERSION};
use quorate_state::view::View;
use quorate_tests::chaos::Rng;
use quorate_tests::checkers::history::{Digest, History, Kv, LeaseEvent, Snapshot};
use quorate_tests::checkers::{self, Tolerance};
use quorate_tests::watchdog::Watchdog;
use rocksdb::Cache;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use crate::candidates::{self, Candidate};
use crate::clients::{Client, ClientContext, user};
use crate::faults::{Faults, leads};
use crate::guests::{self, Administrator, Current, Guest};
use crate::holders::Holder;
use crate::hosts::{GAIN_PPM_MAX, Host, Scheduler, any_rate};
use crate::lockers::{self, Api, Locker};
use crate::member::{Environment, Machine, Process, learner, member_id, node};
use crate::net::Net;
use crate::recorder::{Recorder, log_of};
use crate::trace::{Keep, Trace};
use crate::watchers::Watcher;
use crate::{election_watchers, history, readers};

/// The limit in real time. A run takes seconds, but a task that spins stops simulated time for ever. Under
/// `nice`, a run may get no CPU for minutes.
const RUN_MAX: Duration = Duration::from_mins(30);

/// So small that the read cache has to evict.
const READ_CACHE_BYTES: usize = 24 << 10;
/// Healed members must agree within this time.
const AGREEMENT: Duration = Duration::from_mins(1);

/// Every lease ends within this time after its last renewal.
const LEASES_END: Duration = Duration::from_secs(15);

/// The id of the observer, in runs that have one.
pub const OBSERVER: u64 = 9;

/// The parameters of a run.
#[derive(Debug, Clone, Copy)]
pub struct Plan {
    pub seed: u64,
    pub members: u64,
    /// The simulated time with clients and faults.
    pub time: Duration,
    /// The run has faults, and its members and lock clients have their own clocks.
    pub faults: bool,
    /// Access control is enabled, and guests get and lose their right.
    pub secured: bool,
    pub keep: Keep,
    /// The planted bug.
    pub bug: Option<Bug>,
}

/// Random parameters of members and clients.
#[derive(Debug, Clone, Copy)]
pub struct Settings {
    pub window_bytes: usize,
    pub read_ms_max: u64,
    pub think_ms: u64,
    /// The members have a ZooKeeper door.
    pub zookeeper: bool,
    /// The only clients are those of a fleet, which record no history.
    pub fleet: bool,
}

impl Settings {
    fn any(rng: &Rng) -> Self {
        let window_bytes = *rng.choose(&[1, 1 << 10, 8 << 10, 1 << 20]);
        let read_ms_max = *rng.choose(&[0, 0, 30]);
        Self { window_bytes, read_ms_max, think_ms: *rng.choose(&[100, 300, 1_000]), zookeeper: false, fleet: false }
    }
}

/// A planted bug, which a checker must find.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Bug {
    /// The log reports syncs that it does not make.
    ForgottenSync,
    /// Some watches lose an event.
    LostEvent,
    /// A client repeats a write without its request id.
    NoRequestId,
    /// A lock client has only half of the library's margin.
    HalfMargin,
    /// The clock of a lock holder stands still during its pause.
    ClockSleeps,
    /// A lock delay gets only nine tenths of its time.
    ShortDelay,
    /// The lease of a lock delay is renewed at a third of its own time to live, instead of with the session.
    DelayRenewedAlone,
    Inside(Flaw),
}

impl Bug {
    pub fn all() -> Vec<Self> {
        let outside = [
            Self::ForgottenSync,
            Self::LostEvent,
            Self::NoRequestId,
            Self::HalfMargin,
            Self::ClockSleeps,
            Self::ShortDelay,
            Self::DelayRenewedAlone,
        ];
        // The simulation measures neither reads nor memory, and has no JWTs.
        let inside = Flaw::ALL.into_iter().filter(|flaw| *flaw < Flaw::CursorWithoutBounds);
        outside.into_iter().chain(inside.map(Self::Inside)).collect()
    }

    #[cfg(debug_assertions)]
    fn flaw(self) -> Option<Flaw> {
        match self {
            Self::Inside(flaw) => Some(flaw),
            _ => None,
        }
    }
}

/// The result of a run.
pub struct Report {
    pub trace: Trace,
    pub history: History,
    /// Violations, and other errors.
    pub wrong: Vec<String>,
    pub simulated: Duration,
    /// How often the run reached the planted flaw.
    pub reached: u64,
}

/// The watches of a run.
pub struct Watches {
    last_revision: latest::Sender<Option<i64>>,
    watchers: JoinSet<()>,
}

impl Watches {
    pub fn begin() -> Self {
        Self { last_revision: latest::Sender::new(None), watchers: JoinSet::new() }
    }

    pub fn add(&mut self, client: Client, etcd: bool) {
        let watcher = Watcher::new(client, self.last_revision.subscribe());
        self.watchers.spawn(watcher.run(etcd));
    }
}

pub struct World {
    pub plan: Plan,
    pub rng: Rng,
    pub scheduler: Rc<Scheduler>,
    /// The hosts of the clients of locks and elections.
    pub client_hosts: BTreeMap<u64, Host>,
    pub environment: Environment,
    pub machines: BTreeMap<u64, Machine>,
    pub running: BTreeMap<u64, Process>,
    pub client_context: ClientContext,
    pub failures: Arc<Mutex<Vec<String>>>,
    /// Removed members, which must not return.
    pub removed: Vec<u64>,
    /// Processes that the run has made fail.
    pub may_fail: Arc<Mutex<Vec<(u64, u64)>>>,
    _dir: tempfile::TempDir,
}

/// Runs a plan with random faults.
pub fn run(plan: Plan) -> Report {
    run_as(plan, None, async |world| world.run_randomly().await)
}

/// Runs a plan in which `life` drives clients and faults. The start, the end and the checks are the same for all runs.
pub fn run_as(plan: Plan, settings: Option<Settings>, life: impl AsyncFnOnce(&mut World) -> Watches) -> Report {
    let _watchdog = Watchdog::begin(format!("the run of seed {}", plan.seed), RUN_MAX);
    chance::seed_thread(plan.seed);
    #[cfg(debug_assertions)]
    Flaw::put_in(plan.bug.and_then(Bug::flaw));
    let scheduler = Scheduler::new(plan.faults);
    scheduler.block_on(async {
        let began = Instant::now();
        let mut world = World::begin(plan, settings, Rc::clone(&scheduler)).await;
        let watches = life(&mut world).await;
        world.end(watches, began).await
    })
}

#[cfg(debug_assertions)]
fn reached() -> u64 {
    Flaw::reached()
}

#[cfg(not(debug_assertions))]
fn reached() -> u64 {
    0
}

/// A directory in memory where possible, because a simulation stores its data only for seconds.
fn scratch() -> tempfile::TempDir {
    let memory = Path::new("/dev/shm");
    tempfile::Builder::new().prefix("simulation-").tempdir_in(memory).or_else(|_| tempfile::tempdir()).unwrap()
}

impl World {
    async fn begin(plan: Plan, settings: Option<Settings>, scheduler: Rc<Scheduler>) -> Self {
        let (trace, rng, dir) = (Trace::new(plan.keep), Rng::new(plan.seed), scratch());
        let rules = SnapshotRules {
            every_bytes: 1 << 20,
            every_entries: 200 + rng.below(400) as u64,
            keep_bytes: 1 << 20,
            keep_entries: 20 + rng.below(100) as u64,
            interval: Duration::from_secs(1),
        };
        let settings = settings.unwrap_or_else(|| Settings::any(&rng));
        let environment = Environment {
            net: Net::new(rng.named("net"), trace.clone()),
            trace: trace.clone(),
            applied: Arc::default(),
            dir: dir.path().to_owned(),
            caches: Caches {
                blocks: Cache::new_lru_cache(8 << 20),
                record_bytes: 2 * READ_CACHE_BYTES,
                read_cache_bytes: READ_CACHE_BYTES,
            },
            rules,
            window_bytes: settings.window_bytes,
            read_ms_max: settings.read_ms_max,
            zookeeper: settings.zookeeper,
            fleet: settings.fleet.then(Arc::default),
        };
        let client_context = ClientContext {
            net: Arc::clone(&environment.net),
            recorder: Recorder::new(trace),
            known: Arc::new(Mutex::new((1..=plan.members).collect())),
            over: Arc::new(AtomicBool::new(false)),
            think_ms: settings.think_ms,
            released: Arc::default(),
            bug: plan.bug,
            who: if plan.secured { user(ROOT) } else { Principal::Nobody },
        };
        let mut world = Self {
            plan,
            rng,
            scheduler,
            client_hosts: BTreeMap::new(),
            environment,
            machines: BTreeMap::new(),
            running: BTreeMap::new(),
            client_context,
            failures: Arc::default(),
            removed: Vec::new(),
            may_fail: Arc::default(),
            _dir: dir,
        };
        world.found_cluster().await;
        world
    }

    async fn found_cluster(&mut self) {
        for id in 1..=self.plan.members {
            self.add_machine(id);
            self.start(id).await;
        }
        let nodes = (1..=self.plan.members).map(|id| (member_id(id), node(id))).collect();
        let Process { host, consensus, .. } = &self.running[&1];
        host.run(consensus.initialise(nodes)).await.unwrap();
        host.run(guests::reach_floor(consensus)).await;
        for process in self.running.values() {
            process.consensus.applied().wait_for(|applied| applied.state_version >= FLOOR).await.unwrap();
        }
        if self.plan.secured {
            host.run(guests::enable_access_control(consensus)).await;
        }
    }

    fn add_host(&self, id: u64) -> Host {
        self.scheduler.add_host(any_rate(&self.rng.named(("rate", id))))
    }

    /// The hosts of all members and lock clients.
    pub fn hosts(&self) -> impl Iterator<Item = &Host> {
        self.machines.values().map(|machine| &machine.host).chain(self.client_hosts.values())
    }

    pub fn add_machine(&mut self, id: u64) {
        let forgets = self.plan.bug == Some(Bug::ForgottenSync);
        let machine = Machine::new(id, self.add_host(id), &self.environment, &self.rng, forgets);
        self.machines.insert(id, machine);
    }

    pub async fn start(&mut self, id: u64) {
        let machine = self.machines.get_mut(&id).unwrap();
        let process = machine.host.clone().run(machine.start(&self.environment)).await;
        self.look_after(&process);
        self.running.insert(id, process);
    }

    /// Notes failures that the run has not caused, and changes of leader.
    fn look_after(&self, process: &Process) {
        let (process_id, trace) = (process.id, self.environment.trace.clone());
        let (failures, may_fail) = (Arc::clone(&self.failures), Arc::clone(&self.may_fail));
        let (mut failed, net) = (process.tasks.failed(), Arc::clone(&self.environment.net));
        tokio::spawn(async move {
            if let Ok(reason) = failed.wait_for(Option::is_some).await.map(|reason| reason.clone().unwrap())
                && net.runs(process_id)
            {
                trace.note(format!("{} failed: {reason}", process_id.member));
                if !may_fail.lock().contains(&(process_id.member, process_id.number)) {
                    failures.lock().push(format!("member {} failed: {reason}", process_id.member));
                }
            }
        });
        let (mut leadership, recorder) = (process.consensus.leadership(), self.client_context.recorder.clone());
        let net = Arc::clone(&self.environment.net);
        tokio::spawn(async move {
            while leadership.changed().await.is_ok() && net.runs(process_id) {
                let now = *leadership.borrow_and_update();
                recorder.trace.note(format!("{} {now:?}", process_id.member));
                if matches!(now, Leadership::Leading { .. }) {
                    recorder.leader();
                }
            }
        });
    }

    pub fn crash(&mut self, id: u64) {
        let Some(process) = self.running.remove(&id) else { return };
        let rng = self.rng.named(("crash", id, process.id.number));
        self.machines.get_mut(&id).unwrap().crash(&process, &self.environment, &rng);
    }

    pub async fn stop(&mut self, id: u64) {
        let Some(process) = self.running.remove(&id) else { return };
        let machine = self.machines.get_mut(&id).unwrap();
        machine.host.clone().run(machine.stop(process, &self.environment)).await;
    }

    pub fn client(&self, id: u64) -> Client {
        Client::new(id, self.client_context.clone(), self.rng.named(("client", id)))
    }

    /// Adds the member [`OBSERVER`]. Clients and faults treat it like the others.
    pub async fn add_observer(&mut self) {
        self.settle().await;
        let Process { host, consensus, .. } = self.running[&1].clone();
        if !self.plan.secured {
            host.run(guests::raise_state_version(&consensus)).await;
        }
        self.add_machine(OBSERVER);
        self.start(OBSERVER).await;
        let observer = MemberRecord { observer: true, ..learner(OBSERVER) };
        host.within(AGREEMENT, |deadline| consensus.add_learner(observer, STATE_VERSION, deadline)).await.unwrap();
        self.client_context.known.lock().push(OBSERVER);
    }

    async fn run_randomly(&mut self) -> Watches {
        // Half of the seeds have one, with and without access control.
        if matches!(self.plan.seed % 4, 0 | 3) {
            self.add_observer().await;
        }
        self.under_load(async |world| {
            if world.plan.faults {
                Faults::new(world.rng.named("faults")).happen(world, Instant::now() + world.plan.time).await;
            } else {
                sleep(world.plan.time).await;
            }
        })
        .await
    }

    /// Runs clients and faults. The clients continue for a while after the faults, and the watches until they are
    /// complete.
    pub async fn under_load(&mut self, faults: impl AsyncFnOnce(&mut Self)) -> Watches {
        let mut clients = JoinSet::new();
        self.client_hosts = (1031..=1034).chain(1051..=1053).map(|id| (id, self.add_host(id))).collect();
        let client = |id: u64| self.client(id);
        for id in 1001..=1006 {
            if id % 3 == 0 {
                clients.spawn(client(id).run_etcd());
            } else {
                clients.spawn(client(id).run());
            }
        }
        (1011..=1014).for_each(|id| drop(clients.spawn(Holder::new(client(id)).run())));
        for (id, api) in [(1031, Api::Native), (1032, Api::Native), (1033, Api::Native), (1034, Api::Etcd)] {
            let host = &self.client_hosts[&id];
            clients.spawn(host.run(Locker::new(client(id), host.clone(), api).run()));
        }
        for (id, api) in [(1051, Api::Native), (1052, Api::Native), (1053, Api::Etcd)] {
            clients.spawn(self.client_hosts[&id].run(Candidate::new(client(id), api).run()));
        }
        clients.spawn(election_watchers::run(client(1061), Api::Native));
        clients.spawn(election_watchers::run(client(1062), Api::Etcd));
        if self.plan.secured {
            let current = Current::default();
            clients.spawn(Administrator::new(client(1071), &current).run());
            (1072..=1074).for_each(|id| drop(clients.spawn(Guest::new(client(id), &current).run())));
        }
        clients.spawn(readers::run(client(1041)));
        clients.spawn(history::run(client(1042)));
        let mut watches = Watches::begin();
        (1021..=1023).for_each(|id| watches.add(client(id), id % 3 == 0));
        faults(self).await;
        self.environment.trace.note("all faults are healed");
        // Requests must succeed again. Sometimes the clients run long enough for unrenewed leases to end.
        sleep(Duration::from_secs(*self.rng.choose(&[3, 3, 12]))).await;
        self.client_context.over.store(true, Ordering::Relaxed);
        while let Some(done) = clients.join_next().await {
            done.unwrap();
        }
        self.client_hosts.clear();
        watches
    }

    /// Waits until all members agree, and reads their content.
    async fn end(mut self, mut watches: Watches, began: Instant) -> Report {
        let mut wrong = Vec::new();
        let has_history = self.environment.fleet.is_none();
        if has_history {
            sleep(LEASES_END).await;
        }
        if timeout(AGREEMENT, self.agree()).await.is_err() {
            let digests: Vec<_> = self.running.values().map(|process| (process.id, digest_of(process))).collect();
            wrong.push(format!("members do not agree in time: {digests:?}"));
        }
        let revision = self.running.values().map(|process| process.consensus.applied().borrow().revision).max();
        watches.last_revision.send_replace(revision);
        let complete = async {
            while let Some(done) = watches.watchers.join_next().await {
                done.unwrap();
            }
        };
        if timeout(AGREEMENT, complete).await.is_err() {
            wrong.push(format!("{} watches are not complete in time", watches.watchers.len()));
        }
        if has_history && timeout(AGREEMENT, self.agree()).await.is_ok() {
            self.note_end();
        }
        let ids: Vec<u64> = self.running.keys().copied().collect();
        for id in ids {
            self.stop(id).await;
        }
        let mut history = if has_history { self.client_context.recorder.history() } else { History::default() };
        history.clock_gain_ppm = if self.plan.faults { GAIN_PPM_MAX } else { 0 };
        wrong.extend(self.failures.lock().drain(..));
        wrong.extend(self.environment.applied.wrong());
        wrong.extend(self.client_context.recorder.faulty_responses());
        wrong.extend(checkers::check(&history, Tolerance::default()).iter().map(ToString::to_string));
        let mut sessions = self.client_context.recorder.sessions();
        for session in &mut sessions {
            session.ended = self.environment.applied.lease_end(session.id);
        }
        wrong.extend(checkers::zookeeper::check(&sessions, &history).iter().map(ToString::to_string));
        Report { trace: self.environment.trace.clone(), history, wrong, simulated: began.elapsed(), reached: reached() }
    }

    /// Waits for a leader, and removes the processes of members that do not belong to its cluster.
    pub async fn settle(&mut self) {
        let until = Instant::now() + AGREEMENT;
        let members = loop {
            let leaders = self.running.values().filter(|process| leads(process));
            // Leaders of older terms do not know yet that they are deposed.
            if let Some(leader) = leaders.max_by_key(|process| process.consensus.term())
                && leader
                    .host
                    .within(Duration::from_secs(1), |deadline| leader.consensus.read_barrier(deadline))
                    .await
                    .is_ok()
                && is_one_set(leader)
            {
                break leader.consensus.status().members;
            }
            if Instant::now() > until {
                self.failures.lock().push("no leader within a minute after healing".to_owned());
                return;
            }
            sleep(Duration::from_millis(50)).await;
        };
        if members.iter().any(|member| member.id.get() == OBSERVER && !(member.observer && member.learner)) {
            self.failures.lock().push("the observer has lost its role".to_owned());
        }
        let ids: Vec<u64> = members.iter().map(|member| member.id.get()).collect();
        self.environment.trace.note(format!("members at the end: {ids:?}"));
        if let Some(id) = ids.iter().find(|id| self.removed.contains(id)) {
            self.failures.lock().push(format!("member {id} was removed, but is a member at the end"));
        }
        let others: Vec<u64> = self.machines.keys().copied().filter(|id| !ids.contains(id)).collect();
        for id in others {
            self.crash(id);
            self.machines.remove(&id);
        }
        *self.client_context.known.lock() = ids;
    }

    /// Compacts the history through a client, without waiting for the response.
    pub fn compact(&self, revision: i64, rng: Rng) {
        let mut client = Client::new(1099, self.client_context.clone(), rng);
        tokio::spawn(async move { history::compact(&mut client, revision).await });
    }

    async fn agree(&self) {
        loop {
            let mut digests: Vec<_> = self.running.values().map(digest_of).collect();
            digests.dedup();
            if digests.len() == 1 {
                return;
            }
            sleep(Duration::from_millis(50)).await;
        }
    }

    fn note_end(&self) {
        let revisions = self.environment.applied.revisions();
        for process in self.running.values() {
            let (index, digest) = digest_of(process);
            let digest = Digest { member: process.id.member.to_string(), index, digest, healed: true };
            self.client_context.recorder.with(|history| history.digests.push(digest));
        }
        let Some(process) = self.running.values().next() else { return };
        let store = process.consensus.store();
        let view = View::new(store.snapshot()).unwrap();
        let end = snapshot(&view);
        for kv in end.keys.iter().filter(|kv| kv.lease != 0 && kv.key.as_slice().starts_with(b"/held/")) {
            let moment = self.environment.trace.moment();
            self.client_context.recorder.lease(kv.lease, moment, LeaseEvent::Seen);
        }
        self.client_context.recorder.with(|history| {
            history.start = Some(Snapshot { revision: 1, keys: Vec::new() });
            // The members write the keys of locks and elections. Writes of guests are facts about rights.
            let paths =
                [lockers::DIRECTORY, candidates::DIRECTORY, guests::DIRECTORY, crate::scenarios::ill::DIRECTORY];
            history.unrecorded.extend(paths.map(|path| checkers::history::Span::Subtree(path.into())));
            history.log = Some(log_of(&revisions, end.revision));
            history.end = Some(end);
        });
    }
}

/// Whether no membership change is in progress.
fn is_one_set(process: &Process) -> bool {
    let metrics = process.consensus.raft().metrics();
    let now = metrics.borrow_watched();
    now.membership_config.membership().get_joint_config().len() == 1
}

/// The last applied index of a member, and its digest.
fn digest_of(process: &Process) -> (u64, u64) {
    let store = process.consensus.store();
    let digest = View::new(store.snapshot()).unwrap().digest();
    (digest.index, digest.digest)
}

fn snapshot<R: quorate_state::store::Read>(view: &View<R>) -> Snapshot {
    let query = RangeQuery::all(Span::Range { start: Bytes::new(), end: None });
    let found = view.range(&query).unwrap();
    assert!(!found.more);
    let keys = found.kvs.into_iter().map(|kv| Kv {
        key: kv.key.as_bytes().to_vec().into(),
        value: kv.value.to_vec().into(),
        create_revision: kv.meta.create_revision.get(),
        mod_revision: kv.meta.mod_revision.get(),
        version: kv.meta.version,
        lease: kv.meta.lease.map_or(0, quorate_proto::LeaseId::get),
    });
    let Revision(revision) = view.revision();
    Snapshot { revision, keys: keys.collect() }
}
