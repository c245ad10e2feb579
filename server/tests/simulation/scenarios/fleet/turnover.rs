//! Replicas die, and return with a new id and address, as pods do. That is no mass loss, and must not hide one.
//!
//! The seed selects the kind of turnover, the kind of instances, the pace, and a member that restarts.

use std::sync::Arc;
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until};

use super::super::{roles, stuck};
use super::{FleetRun, SECOND};
use crate::fleet::lists::{ListDoor, Ports};
use crate::fleet::{DEAD, Fleet, Liveness, MASS, NEEDLESS, TTL, UNPROTECTED};

/// It outlasts each check of this episode.
pub const PROTECTION: Duration = Duration::from_mins(1);
/// A crash loop lasts for about one window of a mass loss.
const LOOP_TIME: Duration = Duration::from_secs(32);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Turnover {
    CrashLoops,
    /// Each replica is killed, and its successor may register only after the expiry.
    Deployment,
    /// Most sound replicas are cut off while another one loops.
    CutBesideLoop,
}

/// Starts the instances of [`MASS`] that come after the first ones.
#[derive(Clone)]
struct Scheduler {
    fleet: Fleet,
    liveness: Liveness,
    programs: Arc<parking_lot::Mutex<JoinSet<()>>>,
}

impl Turnover {
    /// The replicas at the start, besides the one that always lives.
    pub fn replicas(self) -> usize {
        match self {
            Self::CrashLoops => 1,
            Self::Deployment => 4,
            // So many that the registrations which the loop holds at once could not serve alone.
            Self::CutBesideLoop => 12,
        }
    }
}

impl Scheduler {
    /// Returns when the new instance is listed.
    async fn start(&self) -> u16 {
        let (fleet, port) = (&self.fleet, self.fleet.add(MASS, self.liveness));
        self.programs.lock().spawn(fleet.clone().run_instance(port));
        let end = Instant::now() + 3 * TTL;
        loop {
            sleep(SECOND / 4).await;
            let member = *fleet.rng.choose(&fleet.sound_members());
            if fleet.list(member, ListDoor::Dns, MASS).await.is_some_and(|listed| listed.contains(&port)) {
                return port;
            }
            assert!(Instant::now() < end, "{port} is never listed");
        }
    }

    /// One replica crashes after each `life`, until its last start succeeds.
    async fn crash_loop(self, life: Duration) {
        let end = Instant::now() + LOOP_TIME;
        let mut port = self.start().await;
        while Instant::now() < end {
            sleep(life).await;
            self.fleet.set_alive(&[port], false);
            sleep(self.fleet.rng.between_ms(200, 500)).await;
            port = self.start().await;
        }
    }

    async fn deploy(self, old: Vec<u16>) {
        let start_time = self.fleet.rng.between_ms(0, 6_000);
        for batch in old.chunks(1 + self.fleet.rng.below(2)) {
            self.fleet.set_alive(batch, false);
            sleep(start_time).await;
            for _ in batch {
                self.start().await;
            }
            sleep(TTL / 2).await;
        }
    }
}

impl FleetRun<'_> {
    pub(super) async fn turnover(&mut self, turnover: Turnover) {
        let scheduler = Scheduler { fleet: self.fleet.clone(), liveness: self.liveness(), programs: Arc::default() };
        let (rng, mut replicas) = (self.fleet.rng.clone(), JoinSet::new());
        match turnover {
            Turnover::CrashLoops => {
                let loops = 1 + rng.below(3);
                if loops == 3 {
                    // Three of five that are down at once would be a real mass loss.
                    scheduler.start().await;
                }
                for _ in 0..loops {
                    let life = if rng.happens(500) { rng.between_ms(500, 1_200) } else { rng.between_ms(1_200, 5_000) };
                    replicas.spawn(scheduler.clone().crash_loop(life));
                }
            }
            Turnover::Deployment => drop(replicas.spawn(scheduler.clone().deploy(self.mass.clone()))),
            Turnover::CutBesideLoop => drop(replicas.spawn(scheduler.clone().crash_loop(rng.between_ms(1_200, 3_000)))),
        }
        if turnover == Turnover::CutBesideLoop {
            sleep(3 * TTL).await;
            self.cut().await;
            replicas.join_all().await;
        } else {
            sleep(rng.between_ms(0, 20_000)).await;
            self.maybe_restart().await;
            replicas.join_all().await;
            self.until_true(2 * TTL).await;
            self.forbid_protection();
        }
        let programs = std::mem::take(&mut *scheduler.programs.lock());
        self.tasks.spawn(async { drop(programs.join_all().await) });
    }

    /// The protection keeps the replicas that are cut off, but none that the loop has left behind before or after that.
    async fn cut(&mut self) {
        let Some(listed) = self.fleet.list(roles(self.world).0, ListDoor::Dns, MASS).await else {
            return stuck(self.world, "the leader does not answer");
        };
        let mut gone = &self.dead() - &listed;
        // Each sound replica renews in this time.
        sleep(TTL / 2).await;
        self.forbid_protection();
        self.fleet.set_alive(&self.mass, false);
        sleep(TTL + 2 * SECOND).await;
        self.assert_kept(&gone).await;

        let (earlier, end) = (&self.dead() | &self.fleet.living(MASS), Instant::now() + 4 * TTL);
        sleep(2 * TTL).await;
        gone.extend(&self.dead() - &earlier);
        self.maybe_restart().await;
        sleep_until(end).await;
        self.assert_kept(&gone).await;
        self.fleet.set_alive(&self.mass, true);
    }

    async fn assert_kept(&self, gone: &Ports) {
        for (member, door) in self.fleet.sound_members().into_iter().flat_map(|it| ListDoor::ALL.map(|door| (it, door)))
        {
            let listed = self.fleet.list(member, door, MASS).await.unwrap_or_default();
            let what = format!("{door:?} at {member} has {listed:?}; {:?} are cut off, {gone:?} have left", self.mass);
            if !self.mass.iter().all(|port| listed.contains(port)) {
                self.fleet.complain(UNPROTECTED, what);
            } else if !listed.is_disjoint(gone) {
                self.fleet.complain(DEAD, what);
            }
        }
    }

    fn forbid_protection(&self) {
        if self.has_record() {
            self.fleet.complain(NEEDLESS, format!("only {:?} have died, one after the other", self.dead()));
        }
    }

    /// Restarts the leader, a follower, or no member.
    async fn maybe_restart(&mut self) {
        let (leader, others) = roles(self.world);
        if let Some(id) = *self.fleet.rng.choose(&[Some(leader), Some(others[0]), None]) {
            self.restart(id).await;
        }
    }

    fn dead(&self) -> Ports {
        let instances = self.fleet.truth.instances.lock();
        instances.iter().filter(|(_, it)| it.service == MASS && !it.is_alive).map(|(port, _)| *port).collect()
    }
}

/// `QUORATE_SEEDS` runs more cases.
#[test]
#[ignore = "slow: simulates many runs"]
fn turnover_starts_no_protection_and_hides_no_mass_loss() {
    use super::{Episode, Keep, Scenario};

    // Any 15 of these seeds in a row have each kind of turnover with each kind of instances.
    let count = crate::number("QUORATE_SEEDS").unwrap_or(15) as usize;
    let is_turnover = |seed: &u64| matches!(Episode::of(*seed), Episode::Turnover(_));
    let seeds: Vec<_> = (crate::run_seed()..).filter(is_turnover).take(count).collect();
    crate::assert_scenarios_pass(Some(Scenario::Fleet), &seeds, Keep::Tail);
}
