//! A small fleet of instances and hosts, and the truth against which each list is judged.
//!
//! Invariants:
//! - Its clients call the functions of discovery that the doors call. They encode no HTTP and no DNS.
//! - A living instance may be missing only under random faults, and only if no renewal was confirmed for a whole TTL.

mod agents;
mod instances;
pub mod lists;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{MappedMutexGuard, Mutex, MutexGuard};
use quorate_member::Call;
use quorate_proto::LeaseId;
use quorate_server::config::Timing;
use quorate_services::{Check, CheckNetworks, Outcome};
use quorate_state::command::Principal;
use quorate_tests::chaos::Rng;
use tokio::time::{Instant, sleep, timeout};

use crate::applied::AppliedChanges;
use crate::clients::ClientContext;
use crate::net::ProcessId;
use crate::world::World;

pub const SOUND: &str = "a sound instance or its session is lost";
pub const DEAD: &str = "a dead instance or its session stays";
pub const UNPROTECTED: &str = "a mass loss is not protected";
pub const NEEDLESS: &str = "a protection began without a mass loss";
pub const DIFFERENT: &str = "the lists differ";
pub const BUSY: &str = "an idle fleet writes";

/// A service with all kinds of instances, and without protection.
pub const MIXED: &str = "mixed";
/// A service with instances of one kind, most of which may fail at once.
pub const MASS: &str = "mass";

/// Half of the usual heartbeats, which take much of the CPU time. The thresholds of fitness stay the same.
pub const TIMING: Timing = Timing {
    heartbeat: Duration::from_millis(150),
    election_min: Duration::from_millis(350),
    election_max: Duration::from_millis(500),
};
const TTL_MS: u64 = 4_000;
pub const TTL: Duration = Duration::from_millis(TTL_MS);
/// As the client libraries wait for a renewal.
const PATIENCE: Duration = Duration::from_millis(TTL_MS / 4);
const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// The address of all clients in the simulated network.
const CLIENT: u64 = 1_100;

/// How the cluster learns that an instance lives.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Liveness {
    Lease,
    Eureka,
    Report,
    Probe,
    Agent,
}

pub struct TrueInstance {
    pub service: &'static str,
    pub liveness: Liveness,
    pub is_alive: bool,
    pub deaths: u32,
    /// It started after the fleet was ready, so an early list may lack it.
    is_late: bool,
    /// The last confirmed renewal lasts until this time.
    covered_until: Instant,
    /// It may have expired by right.
    has_lapsed: bool,
    /// The first session of its host.
    pub session: Option<LeaseId>,
}

#[derive(Default)]
pub struct FleetTruth {
    /// By port, which is also the id.
    pub instances: Mutex<BTreeMap<u16, TrueInstance>>,
    pub rules: Mutex<FleetRules>,
}

#[derive(Default)]
pub struct FleetRules {
    /// All instances were listed at this revision.
    pub ready_at: i64,
    /// Faults may keep clients from a quorum that works.
    pub may_lapse: bool,
    /// Clients avoid this member.
    pub faulty: Option<u64>,
    /// No list of [`MASS`] may be shorter.
    pub mass_min: usize,
    /// Replaces the answer of each port of [`MASS`], by whether its instance still renews.
    pub mass_ports: Option<fn(bool) -> Option<Outcome>>,
    /// The kinds of instances that a list had to contain.
    pub judged: BTreeSet<u8>,
}

/// A client of the fleet.
#[derive(Clone)]
pub struct Fleet {
    pub truth: Arc<FleetTruth>,
    pub rng: Rng,
    context: ClientContext,
    applied: Arc<AppliedChanges>,
    failures: Arc<Mutex<Vec<String>>>,
}

impl Liveness {
    pub const ALL: [Self; 5] = [Self::Lease, Self::Eureka, Self::Report, Self::Probe, Self::Agent];
}

impl TrueInstance {
    fn must_be_listed(&self, may_lapse: bool) -> bool {
        let is_covered = self.liveness == Liveness::Probe || !self.has_lapsed && Instant::now() < self.covered_until;
        self.deaths == 0 && !self.is_late && (is_covered || !may_lapse)
    }
}

impl FleetTruth {
    /// The targets of probes as a member sees them. Once the fleet is ready, each is cut off from one of three members.
    pub fn networks_of(self: Arc<Self>, member: u64) -> CheckNetworks {
        CheckNetworks::simulated(Arc::new(move |check: &Check| {
            let (_, port) = check.address()?;
            let instance = &self.instances.lock()[&port];
            let mass_ports = self.rules.lock().mass_ports;
            if let Some(answer) = mass_ports.filter(|_| instance.service == MASS) {
                answer(instance.is_alive)
            } else if instance.is_alive {
                (u64::from(port % 3) + 1 != member || self.rules.lock().ready_at == 0).then_some(Outcome::Pass)
            } else {
                (instance.service == MIXED && port % 2 == 0).then(|| Outcome::Fail("refused".to_owned()))
            }
        }))
    }
}

impl Fleet {
    pub fn new(world: &World) -> Self {
        Self {
            truth: world.environment.fleet.clone().unwrap(),
            rng: world.rng.named("fleet"),
            context: world.client_context.clone(),
            applied: Arc::clone(&world.environment.applied),
            failures: Arc::clone(&world.failures),
        }
    }

    /// Returns the port of a new instance, which [`Self::run_instance`] registers.
    pub fn add(&self, service: &'static str, liveness: Liveness) -> u16 {
        let mut instances = self.truth.instances.lock();
        let (port, covered_until) = (instances.len() as u16 + 1, Instant::now() + TTL);
        instances.insert(
            port,
            TrueInstance {
                service,
                liveness,
                is_alive: true,
                deaths: 0,
                is_late: self.truth.rules.lock().ready_at > 0,
                covered_until,
                has_lapsed: false,
                session: None,
            },
        );
        port
    }

    pub fn set_alive(&self, ports: &[u16], is_alive: bool) {
        self.context.recorder.trace.note(format!("fleet: {ports:?} alive: {is_alive}"));
        for port in ports {
            let mut instance = self.instance(*port);
            instance.is_alive = is_alive;
            instance.deaths += u32::from(!is_alive);
        }
    }

    /// Notes the first violation of each rule.
    pub fn complain(&self, rule: &str, what: String) {
        let (mut failures, trace) = (self.failures.lock(), &self.context.recorder.trace);
        if !failures.iter().any(|failure| failure.starts_with(rule)) {
            trace.note(format!("fleet: {rule}: {what}"));
            failures.push(format!("{rule}: at {} ms, {what}", trace.now_us() / 1_000));
        }
    }

    pub fn sound_members(&self) -> Vec<u64> {
        let faulty = self.truth.rules.lock().faulty;
        self.context.known.lock().iter().copied().filter(|id| Some(*id) != faulty).collect()
    }

    fn instance(&self, port: u16) -> MappedMutexGuard<'_, TrueInstance> {
        MutexGuard::map(self.truth.instances.lock(), |instances| instances.get_mut(&port).unwrap())
    }

    /// The cluster has confirmed a renewal. `is_same`: the answer proves that the lease has not ended since the last one.
    fn confirm(&self, port: u16, sent: Instant, is_same: bool) {
        let mut instance = self.instance(port);
        instance.has_lapsed |= !is_same && Instant::now() >= instance.covered_until;
        instance.covered_until = sent + TTL;
        // Some crashes wait for such a moment.
        self.context.recorder.written.notify_waiters();
    }

    /// `None`: the member does not serve.
    fn call_at(&self, member: u64) -> Option<(ProcessId, Call)> {
        let endpoint = self.context.net.endpoint(member)?;
        let (_, owner) = endpoint.routes?;
        let call = owner.call_as(Principal::Nobody, &owner.member().connect(None, None));
        Some((ProcessId { member, number: endpoint.process }, call))
    }

    /// Sends a request to any sound member. `None`: it has failed, or no answer came in time.
    async fn ask<T, F: Future<Output = Option<T>>>(&self, request: impl FnOnce(Call) -> F) -> Option<T> {
        let net = &self.context.net;
        let asked = async {
            let (process, call) = loop {
                match self.call_at(*self.rng.choose(&self.sound_members())) {
                    Some(found) => break found,
                    None => sleep(RETRY_PAUSE / 4).await,
                }
            };
            (net.carry(CLIENT, process.member).await && net.runs(process)).then_some(())?;
            let answer = Box::pin(request(call)).await?;
            (net.runs(process) && net.carry(process.member, CLIENT).await).then_some(answer)
        };
        timeout(PATIENCE, asked).await.ok()?
    }
}
