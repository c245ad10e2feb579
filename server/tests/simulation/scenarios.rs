//! Scenarios: a fixed list of faults instead of random ones. Everything else is as in other runs. Only the delays of
//! the network and the disks depend on the seed. The exceptions are `pipelined` and `zookeeper`, which have random
//! clients of ZooKeeper's protocol, and `grey` and `fleet`, which have random faults. In `ill`, the seed selects a case of a table.
//!
//! Invariants:
//! - The checkers judge the recorded history. A history shows no liveness, so `grey`, `ill`, `rotten` and `outage` check that themselves.
//! - Each step waits for the state that the next one needs. Only steps that are about time wait for time to pass.
//! - A scenario that does not reach its end has failed, but found no bug.

mod contender;
mod credited;
mod deposed;
mod discarded;
mod distant;
mod drifting;
mod edge;
mod evicted;
mod expiring;
pub mod fleet;
pub mod grey;
pub mod ill;
mod joined;
mod late;
mod misdated;
mod noted;
mod outage;
mod overtaken;
mod pipelined;
mod repeated;
mod resumed;
mod revoked;
mod rotten;
mod ruled;
mod shared_entry;
mod unconfirmed;
mod unheard;
mod woken;
mod zookeeper;

use std::time::Duration;

use quorate_consensus::Leadership;
use quorate_consensus::types::LogId;
use tokio::time::{Instant, sleep};

use crate::faults::leader;
use crate::holders::Holder;
use crate::trace::Keep;
use crate::world::{Bug, Plan, Report, Settings, Watches, World, run_as};

/// The prefix of the complaint about a scenario that does not reach its end.
pub const STUCK: &str = "the scenario cannot continue";

/// The time limit of a step.
const STEP_MAX: Duration = Duration::from_mins(1);
/// The pause between two looks at the cluster.
const LOOK: Duration = Duration::from_millis(1);
/// The pause between two looks of a client.
const LOOK_BY_CLIENT: Duration = Duration::from_millis(100);

/// Each scenario has a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Scenario {
    Unheard,
    Discarded,
    Overtaken,
    Deposed,
    Noted,
    Outage,
    Misdated,
    Late,
    Unconfirmed,
    Evicted,
    Expiring,
    Edge,
    Grey,
    Ill,
    Joined,
    Credited,
    Repeated,
    Revoked,
    Resumed,
    Pipelined,
    Zookeeper,
    Fleet,
    Ruled,
    Rotten,
    Drifting,
    Woken,
}

impl Scenario {
    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|scenario| format!("{scenario:?}").eq_ignore_ascii_case(name))
    }

    pub const ALL: [Self; 26] = [
        Self::Unheard,
        Self::Discarded,
        Self::Overtaken,
        Self::Deposed,
        Self::Noted,
        Self::Outage,
        Self::Misdated,
        Self::Late,
        Self::Unconfirmed,
        Self::Evicted,
        Self::Expiring,
        Self::Edge,
        Self::Grey,
        Self::Ill,
        Self::Joined,
        Self::Credited,
        Self::Repeated,
        Self::Revoked,
        Self::Resumed,
        Self::Pipelined,
        Self::Zookeeper,
        Self::Fleet,
        Self::Ruled,
        Self::Rotten,
        Self::Drifting,
        Self::Woken,
    ];

    fn members(self, seed: u64) -> u64 {
        if self == Self::Discarded
            || self == Self::Fleet && seed % 13 == 12
            || (matches!(self, Self::Zookeeper | Self::Grey) && seed % 3 == 2)
        {
            5
        } else {
            3
        }
    }

    fn settings(self, seed: u64) -> Settings {
        let window_bytes = if self == Self::Edge || self == Self::Fleet && seed % 11 == 10 { 1 } else { 1 << 20 };
        let (read_ms_max, think_ms) = match self {
            Self::Grey => (0, 1_000),
            Self::Pipelined => (10, 50),
            Self::Fleet => (if seed.is_multiple_of(3) { 10 } else { 0 }, 0),
            Self::Zookeeper => (if seed.is_multiple_of(2) { 30 } else { 0 }, 300),
            _ => (0, 0),
        };
        let zookeeper = matches!(self, Self::Resumed | Self::Pipelined | Self::Zookeeper);
        Settings { window_bytes, read_ms_max, think_ms, zookeeper, fleet: self == Self::Fleet }
    }

    async fn run(self, world: &mut World) -> Watches {
        let mut watches = Watches::begin();
        match self {
            Self::Unheard => unheard::run(world).await,
            Self::Discarded => discarded::run(world).await,
            Self::Overtaken => overtaken::run(world).await,
            Self::Deposed => deposed::run(world).await,
            Self::Noted => noted::run(world).await,
            Self::Outage => outage::run(world).await,
            Self::Misdated => misdated::run(world).await,
            Self::Late => late::run(world).await,
            Self::Unconfirmed => unconfirmed::run(world).await,
            Self::Evicted => evicted::run(world).await,
            Self::Expiring => expiring::run(world).await,
            Self::Edge => edge::run(world, &mut watches).await,
            Self::Grey => watches = world.under_load(grey::run).await,
            Self::Fleet => fleet::run(world).await,
            Self::Ruled => ruled::run(world).await,
            Self::Rotten => rotten::run(world).await,
            Self::Drifting => drifting::run(world).await,
            Self::Woken => woken::run(world).await,
            Self::Ill => ill::run(world).await,
            Self::Joined => joined::run(world).await,
            Self::Credited => credited::run(world).await,
            Self::Repeated => repeated::run(world).await,
            Self::Revoked => revoked::run(world).await,
            Self::Resumed => resumed::run(world).await,
            Self::Pipelined => pipelined::run(world).await,
            Self::Zookeeper => zookeeper::run(world).await,
        }
        watches
    }
}

pub fn run(scenario: Scenario, seed: u64, keep: Keep, bug: Option<Bug>) -> Report {
    let (members, secured) = (scenario.members(seed), scenario == Scenario::Revoked);
    let secured = secured || scenario == Scenario::Grey && seed.is_multiple_of(2);
    // The other scenarios call members directly, so they need one clock for all.
    let faults = matches!(scenario, Scenario::Zookeeper | Scenario::Drifting | Scenario::Woken);
    let plan = Plan { seed, members, time: Duration::ZERO, faults, secured, keep, bug };
    run_as(plan, Some(scenario.settings(seed)), async |world| {
        world.settle().await;
        scenario.run(world).await
    })
}

/// The leader, and the other members.
fn roles(world: &World) -> (u64, Vec<u64>) {
    let leader = leader(world).expect("the cluster has settled").id.member;
    (leader, world.running.keys().copied().filter(|id| *id != leader).collect())
}

/// The revision of a member's store.
fn revision(world: &World, id: u64) -> i64 {
    world.running[&id].consensus.applied().borrow().revision
}

fn leads(world: &World, id: u64) -> bool {
    matches!(*world.running[&id].consensus.leadership().borrow(), Leadership::Leading { .. })
}

/// The links between two groups, in both directions.
fn between(some: &[u64], others: &[u64]) -> Vec<(u64, u64)> {
    some.iter().flat_map(|a| others.iter().flat_map(move |b| [(*a, *b), (*b, *a)])).collect()
}

/// Waits until both members have synced the same entry after `last`, and returns it.
async fn entry_reaches(world: &World, last: Option<LogId>, one: u64, another: u64) -> Option<LogId> {
    let at = |id: u64| world.machines[&id].stored_log.last();
    until(world, "both members have the entry", || at(one) > last && at(another) == at(one)).await;
    at(one)
}

/// Notes that the scenario cannot continue.
fn stuck(world: &World, what: &str) {
    world.failures.lock().push(format!("{STUCK}: {what}"));
}

/// Waits until the key of a lease is gone.
async fn until_gone(world: &World, looker: &mut Holder, key: &str, lease: i64) {
    let end = Instant::now() + STEP_MAX;
    while !looker.look(key, lease).await {
        if Instant::now() > end {
            return stuck(world, "the lease does not end");
        }
        sleep(LOOK_BY_CLIENT).await;
    }
}

/// Waits for a condition.
async fn until(world: &World, what: &str, mut is_so: impl FnMut() -> bool) {
    let end = Instant::now() + STEP_MAX;
    while !is_so() {
        if Instant::now() > end {
            return stuck(world, what);
        }
        sleep(LOOK).await;
    }
    world.environment.trace.note(format!("scenario: {what}"));
}
