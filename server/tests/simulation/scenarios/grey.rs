//! A minority of the members is slow or wrong, but not dead. Each episode has a random subset of such faults at once.
//! Besides the checkers, two probes at a sound member check liveness: writes go on, and a renewed lease stays.

use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::future::join_all;
use quorate_base::runtime::tasks::Work;
use quorate_consensus::Consensus;
use quorate_consensus::cluster::fitness::Fitness;
use quorate_proto::{Key, LeaseId};
use quorate_state::command::{Command, Delete, Envelope, Principal, Span};
use quorate_tests::chaos::Rng;
use tokio::time::{Instant, sleep};

use super::{between, roles, stuck, until};
use crate::faults::{mend, note_leaders};
use crate::guests::raise_state_version;
use crate::net::{NetworkQuality, PACKET_BYTES};
use crate::world::{Plan, Watches, World, run_as};

pub const NO_WRITE: &str = "a sound quorum wrote nothing";

const EPISODES: i64 = 2;
/// Writes may pause this long for each faulty member, because each of them may be elected once.
const PAUSE_MAX: Duration = Duration::from_secs(8);
const TTL_MS: u64 = 4_000;
/// The deadline of a probe's call, and the pause after it.
const PROBE: Duration = Duration::from_millis(500);
const LONG_DELETE: Duration = Duration::from_secs(6);
const DAY_MS: i64 = 86_400_000;

#[derive(Debug, Clone, Copy, PartialEq)]
pub enum GreyFault {
    HungDisk,
    HungApply,
    SlowDisk,
    LosesLarge,
    SendsNothing,
    ReceivesNothing,
    OneClock,
    AllClocks,
    /// A neighbour's delete, which keeps all members busy for longer than the TTL.
    LongDelete,
    /// A neighbour who sends many writes at once, again and again.
    Flood,
}

const ALL: [GreyFault; 10] = {
    use GreyFault::{
        AllClocks, Flood, HungApply, HungDisk, LongDelete, LosesLarge, OneClock, ReceivesNothing, SendsNothing,
        SlowDisk,
    };
    [HungDisk, HungApply, LosesLarge, SlowDisk, SendsNothing, ReceivesNothing, OneClock, AllClocks, LongDelete, Flood]
};

pub async fn run(world: &mut World) {
    let (rng, noting) = (world.rng.named("grey"), note_leaders(world));
    if !world.plan.secured {
        raise_state_version(&world.running[&1].consensus).await;
    }
    for episode in 1..=EPISODES {
        let (leader, others) = roles(world);
        let mut members = [vec![leader], rng.shuffled(others)].concat();
        // Consecutive seeds begin with each fault alone at the leader. Faults that meet may hide each other.
        let mut faults = vec![ALL[world.plan.seed as usize % ALL.len()]];
        if episode > 1 {
            faults = ALL.into_iter().filter(|_| rng.happens(300)).collect();
            members.rotate_left(usize::from(rng.happens(300)));
        }
        let (victims, sound) = members.split_at(if episode > 1 { members.len() / 2 } else { 1 });
        let (at, lease) = (&*world.running[&sound[0]].consensus, LeaseId::new(episode).unwrap());
        if !submit(at, Command::LeaseGrant { lease, ttl_ms: TTL_MS }, PAUSE_MAX).await {
            stuck(world, "the lease is not granted");
        }
        let outage = if episode > 1 && rng.happens(300) { Duration::from_millis(3 * TTL_MS) } else { Duration::ZERO };
        // A member counts as stalled only when a command has taken twice as long as elsewhere.
        let pause_max =
            PAUSE_MAX * victims.len() as u32 + 2 * LONG_DELETE * u32::from(faults.contains(&GreyFault::LongDelete));
        let end = Instant::now() + outage + pause_max + 4 * PROBE;
        let strike = async {
            world.environment.net.cut(between(&members, &members).into_iter().filter(|_| !outage.is_zero()));
            sleep(outage).await;
            world.environment.net.heal();
            for fault in faults {
                fault.begin(world, *rng.choose(victims), end, &rng);
            }
            probe_writes(at, pause_max, end).await
        };
        let (writes, renewals) = futures::future::join(strike, probe_lease(at, lease, end)).await;
        world.failures.lock().extend(writes.err().into_iter().chain(renewals.err()));
        world.environment.net.heal();
        mend(world);
        let is_sound = || world.running.values().all(|process| process.consensus.condition().fitness == Fitness::Fit);
        until(world, "all alarms have ended", is_sound).await;
        world.settle().await;
    }
    noting.abort();
}

impl GreyFault {
    pub(super) fn begin(self, world: &World, id: u64, end: Instant, rng: &Rng) {
        world.environment.trace.note(format!("grey fault at {id}: {self:?}"));
        let (net, conditions) = (&world.environment.net, &world.machines[&id].conditions);
        let links = between(&[id], &world.running.keys().copied().collect::<Vec<_>>()).into_iter();
        let skew_ms = *rng.choose(&[-100, -2, 2, 100]) * DAY_MS;
        match self {
            Self::HungDisk => conditions.hangs_until.lock().extend([(Work::LogWrite, end), (Work::Apply, end)]),
            Self::HungApply => conditions.hangs_until.lock().extend([(Work::Apply, end)]),
            Self::SlowDisk => conditions.slowness.store(*rng.choose(&[50, 200]), Ordering::Relaxed),
            Self::LosesLarge => net.lose_large(links),
            Self::SendsNothing => net.cut(links.filter(|(from, _)| *from == id)),
            Self::ReceivesNothing => net.cut(links.filter(|(_, to)| *to == id)),
            Self::OneClock => conditions.skew_ms.store(skew_ms, Ordering::Relaxed),
            Self::LongDelete => {
                let done = Instant::now() + LONG_DELETE;
                for machine in world.machines.values() {
                    let mut hangs = machine.conditions.hangs_until.lock();
                    hangs.entry(Work::Apply).and_modify(|until| *until = done.max(*until)).or_insert(done);
                }
            }
            Self::Flood => {
                let at =
                    world.running[rng.choose(&world.running.keys().copied().collect::<Vec<_>>())].consensus.clone();
                tokio::spawn(async move {
                    while Instant::now() + 3 * PROBE < end {
                        join_all((0..100).map(|_| submit(&at, idle_write(100), PROBE))).await;
                        sleep(2 * PROBE).await;
                    }
                });
            }
            Self::AllClocks => {
                for machine in world.machines.values() {
                    machine.conditions.skew_ms.store(skew_ms, Ordering::Relaxed);
                }
            }
        }
    }
}

async fn probe_writes(at: &Consensus, pause_max: Duration, end: Instant) -> Result<(), String> {
    let mut written = Instant::now();
    while Instant::now() < end {
        if submit(at, idle_write(2 * PACKET_BYTES), PROBE).await {
            written = Instant::now();
        } else if written.elapsed() > pause_max {
            return Err(format!("{NO_WRITE} for {:?}", written.elapsed()));
        }
        sleep(PROBE / 2).await;
    }
    Ok(())
}

async fn probe_lease(at: &Consensus, lease: LeaseId, end: Instant) -> Result<(), String> {
    while Instant::now() < end {
        if matches!(at.keep_alive(lease, Instant::now() + PROBE).await, Ok(0)) {
            return Err(format!("lease {lease} has ended, although its holder kept renewing at a sound member"));
        }
        sleep(PROBE).await;
    }
    Ok(())
}

/// A write that changes no key, so that the history need not have it.
fn idle_write(bytes: usize) -> Command {
    Command::Delete(Delete::new(Span::Key(Key::new(vec![b'x'; bytes]).unwrap())))
}

pub(super) async fn submit(at: &Consensus, command: Command, patience: Duration) -> bool {
    let envelope = Envelope::new(None, Principal::Cluster, command);
    at.submit(envelope, Instant::now() + patience).await.is_ok()
}

/// A commit needs only the logs of the followers. They fell seconds behind in applying, and their sessions expired.
#[test]
fn the_leader_waits_for_a_slow_majority_but_not_for_one_slow_member() {
    let report = run_as(Plan { faults: false, ..crate::plan(1) }, None, async |world| {
        world.settle().await;
        world.environment.net.set_quality(NetworkQuality { late_per_mille: 0, ..NetworkQuality::GOOD });
        let (leader, others) = roles(world);
        let applied = |id: u64| world.running[&id].consensus.applied_now().next_index;
        for slow in [&others[..], &others[..1]] {
            let slow_by =
                |ms| slow.iter().for_each(|id| world.machines[id].conditions.apply_ms.store(ms, Ordering::Relaxed));
            slow_by(1_000);
            let end = Instant::now() + Duration::from_secs(3);
            let write = async |_| {
                while Instant::now() < end {
                    assert!(submit(&world.running[&leader].consensus, idle_write(1), PAUSE_MAX).await);
                }
            };
            join_all((0..4).map(write)).await;
            let backlog = applied(leader) - slow.iter().map(|id| applied(*id)).max().unwrap();
            assert_eq!(backlog <= 96, slow.len() == 2, "{slow:?} are {backlog} entries behind");
            slow_by(0);
            until(world, "all have caught up", || others.iter().all(|id| applied(*id) == applied(leader))).await;
        }
        Watches::begin()
    });
    assert_eq!(report.wrong, [""; 0]);
}

/// The follower stalled first. So the leader saw no fit quorum, and stayed.
#[test]
fn a_leader_that_loses_large_packets_gives_way_although_a_follower_lags() {
    let report = run_as(Plan { faults: false, ..crate::plan(1) }, None, async |world| {
        world.settle().await;
        let (leader, others) = roles(world);
        let (net, at) = (&world.environment.net, |id: u64| &*world.running[&id].consensus);
        net.lose_large(between(&[leader], &others[..1]));
        assert!(submit(at(leader), idle_write(2 * PACKET_BYTES), PAUSE_MAX).await);
        until(world, "the follower has stalled", || at(others[0]).condition().fitness.is_stall()).await;
        net.lose_large(between(&[leader], &others));
        assert!(!submit(at(leader), idle_write(2 * PACKET_BYTES), PROBE).await);
        assert_eq!(probe_writes(at(others[1]), PAUSE_MAX, Instant::now() + PAUSE_MAX + 4 * PROBE).await, Ok(()));
        net.heal();
        world.settle().await;
        Watches::begin()
    });
    assert_eq!(report.wrong, [""; 0]);
}
