//! Random faults, one after the other and partly at the same time, until all are healed.
//!
//! Invariants:
//! - At the end the network is whole, every member that was not removed runs, and all wall clocks and disks are normal.
//!   No process is paused. Monotonic clocks keep their different rates.
//! - During faults leases may restart their time at any moment. The history notes that.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use quorate_consensus::Leadership;
use quorate_state::versions::STATE_VERSION;
use quorate_tests::chaos::Rng;
use tokio::task::AbortHandle;
use tokio::time::{Instant, sleep, timeout};

use crate::hosts::{Host, Pause, any_rate};
use crate::member::{Process, learner, member_id};
use crate::net::NetworkQuality;
use crate::world::World;

/// The deadline of each step of a membership change.
const CHANGE_PATIENCE: Duration = Duration::from_secs(8);
/// The most members of a cluster.
const MEMBERS_MAX: usize = 6;

pub struct Faults {
    rng: Rng,
    next_id: u64,
}

/// All faults with their weights.
const ALL: [(u32, Fault); 22] = [
    (10, Fault::Partition),
    (6, Fault::Heal),
    (10, Fault::Crash),
    (3, Fault::CrashMany),
    (8, Fault::Restart),
    (4, Fault::Stop),
    (6, Fault::SlowDisk),
    (3, Fault::BrokenDisk),
    (4, Fault::Clock),
    (6, Fault::Network),
    (5, Fault::Transfer),
    (6, Fault::Flush),
    (8, Fault::Snapshot),
    (4, Fault::Replace),
    (5, Fault::Compact),
    (3, Fault::Mend),
    (8, Fault::Depose),
    (8, Fault::CrashUnderWrite),
    (5, Fault::Reboot),
    (14, Fault::PauseMember),
    (4, Fault::PauseClient),
    (3, Fault::Rates),
];

#[derive(Debug, Clone, Copy)]
enum Fault {
    Partition,
    /// Opens all links.
    Heal,
    /// A power failure of one member.
    Crash,
    /// A power failure of a majority, or of all members.
    CrashMany,
    /// Starts all members that are down.
    Restart,
    /// Stops a member in good order and starts it again.
    Stop,
    /// Slows down the disk of one member, or of all.
    SlowDisk,
    /// Breaks the disk of one member.
    BrokenDisk,
    /// Changes the wall clock of one member.
    Clock,
    /// Makes the network bad, distant or good.
    Network,
    Transfer,
    /// Flushes the store of one member.
    Flush,
    /// One member makes a snapshot and purges its log.
    Snapshot,
    /// Adds a member, and mostly removes another one.
    Replace,
    Compact,
    /// Repairs disks and clocks.
    Mend,
    /// Cuts the leader off from all other members, but not from its clients, until another one leads.
    Depose,
    /// A power failure of a majority while a write is in progress.
    CrashUnderWrite,
    /// Flushes and restarts one member, or all.
    Reboot,
    /// Pauses the leader, any member, or all of them. Further faults happen meanwhile.
    PauseMember,
    /// Pauses a client of a lock or an election, whether it waits or holds.
    PauseClient,
    /// Gives each monotonic clock another rate.
    Rates,
}

impl Faults {
    pub fn new(rng: Rng) -> Self {
        Self { rng, next_id: 10 }
    }

    /// Causes faults until this moment, then heals all of them.
    pub async fn happen(mut self, world: &mut World, until: Instant) {
        let mut wrong = note_leaders(world);
        while Instant::now() < until {
            if self.rng.happens(60) {
                self.heal(world).await;
                wrong.abort();
                world.environment.trace.note("calm");
                sleep(self.rng.between_ms(2_000, 15_000)).await;
                wrong = note_leaders(world);
            }
            sleep(self.rng.between_ms(50, 1500)).await;
            let fault = self.any();
            world.environment.trace.note(format!("fault: {fault:?}"));
            self.happens(world, fault).await;
        }
        self.heal(world).await;
        wrong.abort();
    }

    fn any(&self) -> Fault {
        let sum = ALL.iter().map(|(weight, _)| *weight).sum::<u32>();
        let mut left = u32::try_from(self.rng.below(sum as usize)).unwrap();
        for (weight, fault) in ALL {
            if left < weight {
                return fault;
            }
            left -= weight;
        }
        unreachable!("the weights add up");
    }

    #[allow(clippy::too_many_lines, reason = "a list of what can go wrong")]
    async fn happens(&mut self, world: &mut World, fault: Fault) {
        match fault {
            Fault::Partition => self.part(world),
            Fault::Heal => world.environment.net.heal(),
            Fault::Crash => {
                if let Some(process) = self.any_process(world) {
                    world.crash(process.id.member);
                }
            }
            Fault::CrashMany => {
                let ids = self.rng.shuffled(world.running.keys().copied().collect());
                let count = if self.rng.happens(500) { ids.len() } else { ids.len() / 2 + 1 };
                ids.into_iter().take(count).for_each(|id| world.crash(id));
            }
            Fault::Restart => restart_all(world).await,
            Fault::Stop => {
                if let Some(process) = self.any_process(world) {
                    let id = process.id.member;
                    drop(process);
                    world.stop(id).await;
                    sleep(self.rng.between_ms(0, 1000)).await;
                    world.start(id).await;
                }
            }
            Fault::SlowDisk if self.rng.happens(300) => {
                let slowness = *self.rng.choose(&[10, 50]);
                for machine in world.machines.values() {
                    machine.conditions.slowness.store(slowness, Ordering::Relaxed);
                }
            }
            Fault::SlowDisk => {
                if let Some(process) = self.any_process(world) {
                    let slowness = *self.rng.choose(&[10, 50, 200, 1000]);
                    world.machines[&process.id.member].conditions.slowness.store(slowness, Ordering::Relaxed);
                }
            }
            Fault::BrokenDisk => self.break_disk(world).await,
            Fault::Clock => {
                if let Some(process) = self.any_process(world) {
                    let skew = i64::try_from(self.rng.below(7_200_000)).unwrap() - 3_600_000;
                    world.machines[&process.id.member].conditions.skew_ms.store(skew, Ordering::Relaxed);
                }
            }
            Fault::Network => {
                let calm = if self.rng.happens(500) { NetworkQuality::DISTANT } else { NetworkQuality::GOOD };
                let quality = if self.rng.happens(500) { NetworkQuality::BAD } else { calm };
                world.environment.net.set_quality(quality);
            }
            Fault::Transfer => {
                if let Some(process) = self.any_process(world) {
                    let to = self.any_process(world).filter(|_| self.rng.happens(500)).map(|to| to.consensus.id());
                    let done =
                        process.host.within(CHANGE_PATIENCE, |due| process.consensus.transfer_leader(to, due)).await;
                    world.environment.trace.note(format!("transferred: {done:?}"));
                }
            }
            Fault::Flush => {
                if let Some(process) = self.any_process(world) {
                    process.consensus.store().flush(true).unwrap();
                }
            }
            Fault::Snapshot => self.snapshot(world).await,
            Fault::Replace => self.replace(world).await,
            Fault::Compact => self.compact(world),
            Fault::Mend => mend(world),
            Fault::Depose => self.depose(world).await,
            Fault::CrashUnderWrite => self.crash_under_write(world).await,
            Fault::Reboot => self.reboot(world).await,
            Fault::PauseMember => self.pause_member(world),
            Fault::PauseClient => {
                let clients: Vec<_> = world.client_hosts.iter().collect();
                if !clients.is_empty() {
                    let ((id, host), time) = (self.rng.choose(&clients), self.pause_time());
                    world.environment.trace.note(format!("client {id} is paused for {time:?}"));
                    host.pause(Pause::Stopped, time);
                }
            }
            Fault::Rates => world.hosts().for_each(|host| host.set_rate(any_rate(&self.rng))),
        }
    }

    fn pause_member(&self, world: &World) {
        let paused: Vec<Process> = match self.rng.below(10) {
            0 => world.running.values().cloned().collect(),
            1..5 => leader(world).into_iter().collect(),
            _ => self.any_process(world).into_iter().collect(),
        };
        for process in paused {
            let pause = if self.rng.happens(250) { Pause::Suspended } else { Pause::Stopped };
            let time = self.pause_time();
            world.environment.trace.note(format!("{} is {pause:?} for {time:?}", process.id.member));
            process.host.pause(pause, time);
        }
    }

    /// Shorter than an election timeout, about as long as an election, or longer than a session.
    fn pause_time(&self) -> Duration {
        let (low, high) = *self.rng.choose(&[(10, 300), (300, 1_500), (1_500, 6_000)]);
        self.rng.between_ms(low, high)
    }

    fn any_process(&self, world: &World) -> Option<Process> {
        let running: Vec<_> = world.running.values().cloned().collect();
        (!running.is_empty()).then(|| self.rng.choose(&running).clone())
    }

    fn part(&self, world: &World) {
        let ids = self.rng.shuffled(world.running.keys().copied().collect());
        if ids.len() < 2 {
            return;
        }
        let ids = &ids[..];
        let both = |a: u64, b: u64| [(a, b), (b, a)];
        let between = |some: &[u64], others: &[u64]| -> Vec<(u64, u64)> {
            some.iter().flat_map(|a| others.iter().flat_map(move |b| both(*a, *b))).collect()
        };
        let (kind, links) = match self.rng.below(5) {
            0 => ("one", between(&ids[..1], &ids[1..])),
            1 => ("halves", between(&ids[..ids.len() / 2], &ids[ids.len() / 2..])),
            2 => ("one way", vec![(ids[0], ids[1])]),
            3 => ("one receives nothing", ids[1..].iter().map(|other| (*other, ids[0])).collect()),
            _ => {
                // Each member reaches only the next one in the ring. In a cluster of five it also reaches the one
                // before.
                let next = |at: usize, by: usize| ids[(at + by) % ids.len()];
                let kept = &|a: usize, b: u64| b == next(a, 1) || (ids.len() > 4 && b == next(a, ids.len() - 1));
                let links = (0..ids.len()).flat_map(|a| {
                    let cut = ids.iter().filter(move |b| **b != ids[a] && !kept(a, **b));
                    cut.map(|b| (ids[a], *b)).collect::<Vec<_>>()
                });
                ("ring", links.collect())
            }
        };
        world.environment.trace.note(format!("partition: {kind} {links:?}"));
        world.environment.net.cut(links);
    }

    /// The leader later receives the new leader's changes as log entries, or as a snapshot if the log was purged.
    async fn depose(&self, world: &World) {
        let Some(leader) = leader(world) else { return };
        let id = leader.id.member;
        let others: Vec<u64> = world.running.keys().copied().filter(|other| *other != id).collect();
        let net = &world.environment.net;
        net.cut(others.iter().map(|other| (*other, id)));
        if self.rng.happens(500) {
            // For a while the other members still receive entries, but the leader does not receive their responses.
            sleep(self.rng.between_ms(5, 100)).await;
        }
        net.cut(others.iter().map(|other| (id, *other)));
        sleep(self.rng.between_ms(1_000, 5_000)).await;
        if let Some(next) = leader_but(world, Some(id)).filter(|_| self.rng.happens(500)) {
            shorten_log(&next, Duration::from_millis(200)).await;
        }
        net.heal();
    }

    async fn crash_under_write(&self, world: &mut World) {
        if self.rng.happens(500) {
            for machine in world.machines.values() {
                machine.conditions.slowness.store(30, Ordering::Relaxed);
            }
        }
        let net = Arc::clone(&world.environment.net);
        let written = Arc::clone(&world.client_context.recorder.written);
        let moment = if self.rng.happens(500) { net.commands.notified() } else { written.notified() };
        // Without a write, the power fails at any moment.
        let _ = timeout(CHANGE_PATIENCE, moment).await;
        sleep(self.rng.between_ms(0, 8)).await;
        let ids = self.rng.shuffled(world.running.keys().copied().collect());
        let count = if self.rng.happens(300) { ids.len() } else { ids.len() / 2 + 1 };
        let first = leader(world).map(|leader| leader.id.member);
        let rest = ids.into_iter().filter(|id| Some(*id) != first);
        let going: Vec<u64> = first.into_iter().chain(rest).take(count).collect();
        for id in going {
            world.crash(id);
        }
        sleep(self.rng.between_ms(100, 3_000)).await;
        mend(world);
        restart_all(world).await;
    }

    async fn reboot(&self, world: &mut World) {
        let ids = self.rng.shuffled(world.running.keys().copied().collect());
        let count = if self.rng.happens(500) { ids.len() } else { 1 };
        for id in ids.iter().take(count) {
            world.running[id].consensus.store().flush(true).unwrap();
            world.crash(*id);
        }
        sleep(self.rng.between_ms(0, 500)).await;
        restart_all(world).await;
    }

    async fn break_disk(&self, world: &mut World) {
        let Some(process) = self.any_process(world) else { return };
        let process_id = process.id;
        world.may_fail.lock().push((process_id.member, process_id.number));
        world.machines[&process_id.member].stored_log.fail();
        sleep(self.rng.between_ms(0, 2000)).await;
        // A supervisor starts a new process once the disk is repaired.
        world.crash(process_id.member);
    }

    async fn snapshot(&self, world: &World) {
        let Some(process) = self.any_process(world) else { return };
        shorten_log(&process, self.rng.between_ms(0, 200)).await;
    }

    /// Adds a member, and mostly removes another one. A step without a response may still succeed later.
    async fn replace(&mut self, world: &mut World) {
        let Some(process) = self.any_process(world) else { return };
        let Process { host, consensus, .. } = process;
        let old = world.machines.keys().copied().collect::<Vec<_>>();
        if old.len() >= MEMBERS_MAX {
            return self.remove_one(world, &old).await;
        }
        self.next_id += 1;
        let id = self.next_id;
        world.add_machine(id);
        world.start(id).await;
        let added = host.within(CHANGE_PATIENCE, |due| consensus.add_learner(learner(id), STATE_VERSION, due)).await;
        world.environment.trace.note(format!("learner {id}: {added:?}"));
        world.client_context.known.lock().push(id);
        if added.is_ok() {
            let promoted = host.within(CHANGE_PATIENCE, |due| consensus.promote(member_id(id), due)).await;
            world.environment.trace.note(format!("promoted {id}: {promoted:?}"));
            if promoted.is_ok() && self.rng.happens(700) {
                self.remove_one(world, &old).await;
            }
        }
    }

    async fn remove_one(&self, world: &mut World, old: &[u64]) {
        let Some(process) = self.any_process(world) else { return };
        let id = *self.rng.choose(old);
        let removed = process.host.within(CHANGE_PATIENCE, |due| process.consensus.remove(member_id(id), due)).await;
        world.environment.trace.note(format!("removed {id}: {removed:?}"));
        if removed.is_ok() {
            world.crash(id);
            world.machines.remove(&id);
            world.removed.push(id);
        }
    }

    fn compact(&self, world: &World) {
        let Some(process) = self.any_process(world) else { return };
        let revision = process.consensus.applied().borrow().revision - self.rng.below(20) as i64;
        if revision > 1 {
            world.compact(revision, self.rng.named(revision));
        }
    }

    async fn heal(&self, world: &mut World) {
        world.environment.net.heal();
        world.environment.net.set_quality(NetworkQuality::GOOD);
        world.hosts().for_each(Host::resume);
        mend(world);
        restart_all(world).await;
        world.settle().await;
        world.client_context.recorder.leader();
    }
}

/// Makes a snapshot and purges the log a while later. Errors mean that the process has ended.
pub async fn shorten_log(process: &Process, later: Duration) {
    let raft = process.consensus.raft();
    let _ = raft.trigger().snapshot().await;
    sleep(later).await;
    let applied = process.consensus.status().applied_index;
    let _ = raft.trigger().purge_log(applied).await;
}

pub fn leader(world: &World) -> Option<Process> {
    leader_but(world, None)
}

fn leader_but(world: &World, not: Option<u64>) -> Option<Process> {
    let leaders = world.running.values().filter(|process| leads(process) && Some(process.id.member) != not);
    leaders.max_by_key(|process| process.consensus.term()).cloned()
}

/// During a fault leases may restart their time at any moment, or outlive it because there is no leader.
pub fn note_leaders(world: &World) -> AbortHandle {
    let recorder = world.client_context.recorder.clone();
    let noting = tokio::spawn(async move {
        loop {
            recorder.leader();
            sleep(Duration::from_millis(200)).await;
        }
    });
    noting.abort_handle()
}

async fn restart_all(world: &mut World) {
    let down = world.machines.keys().copied().filter(|id| !world.running.contains_key(id)).collect::<Vec<_>>();
    for id in down {
        world.start(id).await;
    }
}

pub fn mend(world: &World) {
    for machine in world.machines.values() {
        machine.conditions.slowness.store(1, Ordering::Relaxed);
        machine.conditions.skew_ms.store(0, Ordering::Relaxed);
    }
}

pub fn leads(process: &Process) -> bool {
    matches!(*process.consensus.leadership().borrow(), Leadership::Leading { .. })
}
