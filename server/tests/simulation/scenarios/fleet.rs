//! A fleet registers, and lives through one episode of faults and deaths. Then it must be listed as it is, and rest.

mod evidence;
mod turnover;

use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::future::join_all;
use quorate_services::ServiceName;
use quorate_state::command::{Command, Owner, Put};
use quorate_state::outcome::ChangeKind;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::grey::{GreyFault, submit};
use super::{STEP_MAX, Scenario, between, revision, roles, stuck};
use crate::faults::{Faults, mend};
use crate::fleet::lists::{ListDoor, Mirrors};
use crate::fleet::{BUSY, DIFFERENT, Fleet, Liveness, MASS, MIXED, TTL, UNPROTECTED};
use crate::guests::raise_state_version;
use crate::trace::Keep;
use crate::world::World;
use evidence::MassLoss;
use turnover::Turnover;

const SECOND: Duration = Duration::from_secs(1);
const PROTECTION: Duration = Duration::from_secs(10);
/// A stall is noticed in 5 s. Then come an election, the TTL of the checker's key, and a probe with a silent witness.
const GREY_BOUND: Duration = Duration::from_secs(16);
/// After random faults: a TTL and a protection, or the longest pause of an agent without a lease.
const HEALED_BOUND: Duration = Duration::from_secs(25);
/// Each instance renews twice in this time.
const REST: Duration = Duration::from_secs(3);
/// The record of a protection may still end in one of these periods.
const RESTS_MAX: usize = 4;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Episode {
    Random,
    Grey,
    HungFollower,
    /// It gets no appends, but its calls reach the leader.
    DeafFollower,
    /// No quorum for several TTLs.
    Outage,
    /// A mass loss, and a restart during its protection.
    Protection,
    /// A member misses losses that are too far apart for a protection.
    Absence,
    Turnover(Turnover),
    /// A mass loss, about which the ports of the instances tell more.
    Evidence(MassLoss),
}

struct FleetRun<'a> {
    world: &'a mut World,
    fleet: Fleet,
    tasks: JoinSet<()>,
    /// The instances of each service that may die.
    doomed: Vec<u16>,
    mass: Vec<u16>,
}

impl Episode {
    fn of(seed: u64) -> Self {
        match seed % 32 {
            0 | 8 | 16 | 24 => Self::Protection,
            2 => Self::HungFollower,
            3 => Self::DeafFollower,
            4 | 20 => Self::Outage,
            5 => Self::Absence,
            9 => Self::Turnover(Turnover::CrashLoops),
            13 => Self::Evidence(MassLoss::ALL[seed as usize / 32 % MassLoss::ALL.len()]),
            17 => Self::Turnover(Turnover::Deployment),
            25 => Self::Turnover(Turnover::CutBesideLoop),
            even if even % 2 == 0 => Self::Grey,
            _ => Self::Random,
        }
    }

    #[cfg(debug_assertions)]
    pub fn first_seed(self) -> u64 {
        (0..32).find(|seed| Self::of(*seed) == self).unwrap()
    }
}

pub async fn run(world: &mut World) {
    let (fleet, episode, mirrors) = (Fleet::new(world), Episode::of(world.plan.seed), Mirrors::default());
    world.environment.trace.note(format!("fleet: {episode:?}"));
    let mut run = FleetRun { world, fleet: fleet.clone(), tasks: JoinSet::new(), doomed: Vec::new(), mass: Vec::new() };
    run.register(episode).await;
    run.tasks.spawn(fleet.clone().keep_reading());
    for service in [MIXED, MASS] {
        run.tasks.spawn(fleet.clone().keep_watching(service, mirrors.clone()));
    }
    match episode {
        Episode::Random => run.random().await,
        Episode::Grey | Episode::HungFollower | Episode::DeafFollower => run.grey(episode).await,
        Episode::Outage => run.outage().await,
        Episode::Protection => run.protection().await,
        Episode::Absence => run.absence().await,
        Episode::Turnover(turnover) => run.turnover(turnover).await,
        Episode::Evidence(loss) => run.evidence(loss).await,
    }
    run.until_true(HEALED_BOUND).await;
    run.rest().await;
    run.compare(&mirrors).await;
    if fleet.truth.rules.lock().judged.len() < Liveness::ALL.len() {
        stuck(run.world, "not each kind of instance was judged");
    }
    run.tasks.abort_all();
    while let Some(ended) = run.tasks.join_next().await {
        assert!(!ended.is_err_and(|error| error.is_panic()), "a client of the fleet has panicked");
    }
    if run.world.plan.keep == Keep::Print {
        print_changes(run.world);
    }
}

fn print_changes(world: &World) {
    for item in world.environment.applied.revisions() {
        for change in item.changes {
            let value = if let ChangeKind::Put { value, .. } = &change.kind { &value[..] } else { b"deleted" };
            println!("revision {}: {:?} {}", item.revision.get(), change.key, String::from_utf8_lossy(value));
        }
    }
}

impl FleetRun<'_> {
    async fn register(&mut self, episode: Episode) {
        let (fleet, at) = (&self.fleet, &self.world.running[&1].consensus);
        raise_state_version(at).await;
        let (protection, mass) = match episode {
            Episode::Turnover(turnover) => (turnover::PROTECTION, turnover.replicas()),
            Episode::Evidence(_) => (turnover::PROTECTION, 4),
            Episode::Random | Episode::Protection | Episode::Absence => (PROTECTION, 3),
            _ => (PROTECTION, 0),
        };
        for (service, share) in [(MIXED, 1.0), (MASS, 0.5)] {
            let settings = format!(r#"{{"protect_share": {share}, "protect_for_s": {}}}"#, protection.as_secs());
            let put = Put::new(ServiceName::new(service).unwrap().key(), settings.into(), Owner::None);
            assert!(submit(at, Command::Put(put), STEP_MAX).await);
        }
        // With this many probes, each member makes one.
        let probes = |is_wanted| vec![Liveness::Probe; if is_wanted { 8 } else { 0 }];
        for liveness in Liveness::ALL.into_iter().chain(probes(episode == Episode::Outage)) {
            fleet.add(MIXED, liveness);
        }
        let doomed = fleet.rng.shuffled(Liveness::ALL.to_vec()).into_iter().take(3);
        let doomed = doomed.chain(probes(matches!(episode, Episode::HungFollower | Episode::DeafFollower)));
        self.doomed = doomed.map(|liveness| fleet.add(MIXED, liveness)).collect();
        fleet.add(MASS, self.liveness());
        self.mass = (0..mass).map(|_| fleet.add(MASS, self.liveness())).collect();
        let mut sessions = Vec::new();
        for (port, instance) in fleet.truth.instances.lock().iter() {
            self.tasks.spawn(fleet.clone().run_instance(*port));
            sessions.extend((instance.liveness == Liveness::Agent).then(|| fleet.clone().open_session(*port)));
        }
        timeout(STEP_MAX, join_all(sessions)).await.expect("each host gets a session");
        sleep(SECOND).await;
        self.until_true(2 * TTL).await;
        fleet.truth.rules.lock().ready_at =
            self.world.running.keys().map(|id| revision(self.world, *id)).max().unwrap();
    }

    /// The kind of the instances of [`MASS`].
    fn liveness(&self) -> Liveness {
        match (Liveness::ALL[self.world.plan.seed as usize % Liveness::ALL.len()], Episode::of(self.world.plan.seed)) {
            // A probed instance whose port answers is not lost.
            (Liveness::Probe, Episode::Evidence(loss)) if loss != MassLoss::Vanished => Liveness::Lease,
            (liveness, _) => liveness,
        }
    }

    /// The member keeps its store, so it learns of earlier losses only from the records.
    async fn restart(&mut self, id: u64) {
        self.world.running[&id].consensus.store().flush(true).unwrap();
        self.world.crash(id);
        self.world.start(id).await;
    }

    /// The sound members must list exactly the living instances within this time.
    async fn until_true(&self, bound: Duration) {
        let end = Instant::now() + bound;
        while let Some((rule, what)) = self.fleet.difference().await {
            if Instant::now() >= end {
                return self.fleet.complain(rule, what);
            }
            sleep(SECOND / 2).await;
        }
    }

    async fn random(&mut self) {
        let (fleet, mut fates) = (&self.fleet, JoinSet::new());
        fleet.list(roles(self.world).0, ListDoor::Resolve, MIXED).await;
        fleet.truth.rules.lock().may_lapse = true;
        for ports in self.doomed.chunks(1).chain(fleet.rng.happens(600).then_some(&self.mass[..])) {
            let (fleet, ports) = (fleet.clone(), ports.to_vec());
            fates.spawn(async move {
                sleep(fleet.rng.between_ms(0, 3_000)).await;
                fleet.set_alive(&ports, false);
                sleep(fleet.rng.between_ms(2_000, 7_000)).await;
                fleet.set_alive(&ports[..fleet.rng.below(ports.len() + 1)], true);
            });
        }
        Faults::new(self.world.rng.named("faults")).happen(self.world, Instant::now() + 8 * SECOND).await;
        fates.join_all().await;
    }

    async fn grey(&mut self, episode: Episode) {
        use GreyFault::{
            AllClocks, HungApply, HungDisk, LongDelete, LosesLarge, OneClock, ReceivesNothing, SendsNothing, SlowDisk,
        };
        let all =
            [HungDisk, HungApply, LosesLarge, SlowDisk, SendsNothing, ReceivesNothing, OneClock, AllClocks, LongDelete];
        let ((leader, others), rng, end) = (roles(self.world), &self.fleet.rng, Instant::now() + GREY_BOUND + SECOND);
        let victim = if episode == Episode::Grey && rng.happens(600) { leader } else { *rng.choose(&others) };
        self.fleet.truth.rules.lock().faulty = Some(victim);
        match episode {
            Episode::DeafFollower => self.world.environment.net.lose_appends([(leader, victim)]),
            Episode::HungFollower => HungDisk.begin(self.world, victim, end, rng),
            _ => rng.choose(&all).begin(self.world, victim, end, rng),
        }
        self.fleet.set_alive(&self.doomed, false);
        self.until_true(GREY_BOUND).await;
        self.world.environment.net.heal();
        mend(self.world);
        let hangs_until = self.world.machines[&victim].conditions.hangs_until.lock().values().copied().max();
        sleep_until(hangs_until.unwrap_or_else(Instant::now) + SECOND).await;
        self.fleet.truth.rules.lock().faulty = None;
    }

    async fn outage(&mut self) {
        let (all, rng) = (self.fleet.sound_members(), &self.fleet.rng);
        let down = if rng.happens(500) { &all[..] } else { &[] };
        self.world.environment.net.cut(between(&all, &all));
        for id in down {
            self.world.crash(*id);
        }
        sleep(rng.between_ms(7_000, 12_000)).await;
        self.world.environment.net.heal();
        for id in down {
            self.world.start(*id).await;
        }
        self.world.settle().await;
        sleep(TTL).await;
    }

    async fn protection(&mut self) {
        let (fleet, (leader, others)) = (self.fleet.clone(), roles(self.world));
        // The first two losses are normal, and leave the lists until the third one.
        fleet.truth.rules.lock().mass_min = 2;
        // Slow reads keep the protection behind the store, and the doors read right after each change.
        self.world.machines[&leader].conditions.read_ms.1.store(20, Ordering::Relaxed);
        let mut applied = self.world.running[&leader].consensus.applied();
        let (reader, mut readers) = (fleet.clone(), JoinSet::new());
        readers.spawn(async move {
            while applied.changed().await.is_ok() {
                join_all(ListDoor::ALL.map(|door| reader.list(leader, door, MASS))).await;
            }
        });
        fleet.set_alive(&self.mass, false);
        let end = Instant::now() + 2 * TTL;
        while !self.has_record() {
            if Instant::now() > end {
                return fleet.complain(UNPROTECTED, "no protection is recorded".to_owned());
            }
            sleep(SECOND / 4).await;
        }
        let end = Instant::now() + PROTECTION;
        sleep(2 * SECOND).await;
        readers.shutdown().await;
        fleet.truth.rules.lock().mass_min = 4;
        sleep(4 * SECOND).await;
        let restarted = if self.world.plan.seed.is_multiple_of(16) { leader } else { others[0] };
        self.restart(restarted).await;
        sleep_until(end - SECOND).await;
        if join_all(ListDoor::ALL.map(|door| fleet.list(restarted, door, MASS))).await.contains(&None) {
            stuck(self.world, "the restarted member does not answer");
        }
        fleet.truth.rules.lock().mass_min = 0;
        // A silent check becomes critical at its next turn.
        self.until_true(4 * SECOND).await;
    }

    fn has_record(&self) -> bool {
        let mut changes = self.world.environment.applied.revisions().into_iter().flat_map(|item| item.changes);
        changes.any(|change| quorate_services::names::protected_of(&change.key).is_some())
    }

    async fn absence(&mut self) {
        let (fleet, absent) = (&self.fleet, roles(self.world).1[0]);
        self.world.environment.net.cut(between(&[absent], &fleet.sound_members()));
        fleet.truth.rules.lock().faulty = Some(absent);
        fleet.set_alive(&[&self.mass[..2], &self.doomed].concat(), false);
        self.until_true(GREY_BOUND).await;
        // The window of a mass loss. A check adds its period.
        sleep(32 * SECOND).await;
        fleet.set_alive(&self.mass[2..], false);
        self.until_true(2 * TTL).await;
        if fleet.rng.happens(500) {
            self.world.crash(absent);
            self.world.start(absent).await;
        }
        self.world.environment.net.heal();
        sleep(3 * SECOND).await;
        fleet.truth.rules.lock().faulty = None;
        self.until_true(2 * SECOND).await;
    }

    async fn rest(&self) {
        // The log may grow: a new leader stores the remaining time of sessions, ever more rarely.
        let newest = || self.world.running.keys().map(|id| revision(self.world, *id)).max();
        for _ in 0..RESTS_MAX {
            let before = newest();
            sleep(REST).await;
            if newest() == before {
                return;
            }
        }
        self.fleet.complain(BUSY, format!("keys changed in each of {RESTS_MAX} periods"));
    }

    /// Each door of each member must have the truth. So must watches that resume from any state of their clients.
    async fn compare(&self, mirrors: &Mirrors) {
        let (fleet, members) = (&self.fleet, self.fleet.sound_members());
        for service in [MIXED, MASS] {
            let living = fleet.living(service);
            for (member, door) in members.iter().flat_map(|member| ListDoor::ALL.map(|door| (*member, door))) {
                let listed = fleet.list(member, door, service).await;
                if listed.as_ref() != Some(&living) {
                    fleet.complain(DIFFERENT, format!("{door:?} at {member} has {listed:?} instead of {living:?}"));
                }
            }
            let states: Vec<_> = mirrors.lock().iter().filter(|it| it.service == service).cloned().collect();
            let Some(last) = states.last() else { return stuck(self.world, "a watch has delivered nothing") };
            let states = [last, fleet.rng.choose(&states)].into_iter().chain(states.iter().rfind(|it| it.is_protected));
            join_all(states.map(async |state| {
                let mut mirror = state.clone();
                fleet.watch(*fleet.rng.choose(&members), &mut mirror, SECOND / 2, mirrors).await;
                if mirror.ports() != living || mirror.is_protected {
                    fleet.complain(DIFFERENT, format!("a watch went from {state:?} to {mirror:?}, not to {living:?}"));
                }
            }))
            .await;
        }
    }
}

#[test]
#[ignore = "slow: simulates many runs"]
fn a_fleet_passes_each_episode_and_gives_the_same_trace_twice() {
    // In 555, the put of an agent succeeds without an answer. In 1231, all members crash before they record a protection.
    // In 1 001 753, an instance registers in the middle of a mass loss.
    crate::assert_scenarios_pass(Some(Scenario::Fleet), &[0, 3, 4, 5, 6, 8, 555, 1231, 1_001_753], Keep::Tail);
    let [one, two] = [(); 2].map(|()| super::run(Scenario::Fleet, 7, Keep::All, None));
    crate::assert_same_trace(7, &one.trace.kept(), &two.trace.kept());
}
