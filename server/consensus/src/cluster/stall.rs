//! Notices that this member has work and makes no progress. It then raises an alarm, stays out of elections, and gives
//! way if it leads.
//!
//! Invariants:
//! - Time is counted in looks. So a pause of the whole process, or a lack of CPU, is no stall.
//! - Any progress starts the count again: a finished write, an applied entry, or a part of a large message.
//! - A leader gives way only to members that do better. Work that takes long at all members changes no leader.
//! - A stalled member campaigns again if no other member leads, because it may have the only complete log.

use std::convert::Infallible;
use std::fmt;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::FutureExt as _;
use quorate_proto::peer::Vitals;
use quorate_state::flaw::Flaw;
use tokio::time::{Instant, sleep};

use crate::Consensus;

/// The pause between two looks is a quarter of the longest election timeout, and at least this. The times below are
/// those of the default settings.
const PAUSE_MIN: Duration = Duration::from_millis(125);
/// Work that this many looks have seen is not merely in flight.
const NOTICED: u32 = 3;
/// 1.5 s for one write to the log, while the disks of the others work.
const DISK_LOOKS: u32 = 12;
/// 4 s for all other stalls. A lost append is sent again after 2 s, and the store pauses while it merges files.
const STALL_LOOKS: u32 = 32;
/// A member that was ahead counts for 3 s. That outlasts the reopening of a stream of heartbeats.
const AHEAD_LOOKS: u32 = 24;
/// A leader with a faulty link stays out of elections for 30 s. As a follower, it cannot test its link.
const LINK_FAULT_LOOKS: u32 = 240;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Stall {
    Disk,
    Apply,
    /// Heartbeats of the leader arrive here, but its entries do not.
    Unreceived,
    /// The followers answered the heartbeats of this leader, but did not get its entries.
    Undelivered,
    /// The calls of most followers did not reach this leader.
    Unreached,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Condition {
    pub stall: Option<Stall>,
    /// The others have gone on during the stall. Clients should use them.
    pub is_left_behind: bool,
}

/// The work of this member at one moment.
#[derive(Clone, Copy, Default)]
struct WorkLook {
    /// The number of the log's write in progress.
    log_write: Option<u64>,
    applied_next: u64,
    /// The index after the entries that the apply thread has taken.
    applying_next: u64,
    applied_elsewhere: u64,
    arrival: Option<Instant>,
    /// This member leads, and the fit members are a quorum without it.
    is_replaceable: bool,
    /// This member leads, a quorum of others answers, and a fit voter lacks entries. The rest may be unfit only because
    /// this leader's entries do not reach them.
    fails_fit_voter: bool,
    /// This member leads, and the calls of most voters do not reach it.
    is_unreached: bool,
    /// While entries wait for their commit: the commit index, and when a voter last received a part of them.
    uncommitted: Option<(u64, Option<Instant>)>,
}

/// Counts the consecutive looks that have seen the same value.
#[derive(Default)]
struct Streak<T> {
    value: Option<T>,
    looks: u32,
}

#[derive(Default)]
struct StallJudge {
    writing: Streak<u64>,
    writing_alone: Streak<u64>,
    applying: Streak<u64>,
    behind: Streak<(u64, Option<Instant>)>,
    undelivered: Streak<(u64, Option<Instant>)>,
    unreached: Streak<()>,
    /// The fault that this member's link had while it led, and the looks for which that still counts.
    link_fault: Option<(Stall, u32)>,
    condition: Condition,
}

impl Consensus {
    pub fn condition(&self) -> Condition {
        *self.contacts().progress.condition.borrow()
    }

    /// For the answer to an append.
    pub fn vitals(&self) -> Vitals {
        Vitals { applied_next: self.applied_now().next_index, ..self.contacts().progress.own() }
    }

    /// Works until the member stops.
    pub(crate) async fn watch_for_stalls(self) -> Result<(), Infallible> {
        let (raft, progress) = (self.raft(), &self.contacts().progress);
        let pause = PAUSE_MIN.max(self.election_timeout() / 4);
        let (mut judge, mut has_withdrawn) = (StallJudge::default(), false);
        loop {
            sleep(pause).await;
            let look = self.look_at_work(pause);
            let gives_way = judge.judge(look) && !Flaw::StalledLeaderStays.is_planted();
            let (before, now) = (self.condition(), judge.condition);
            let is_unfit = now.stall.is_some() || judge.writing.looks >= NOTICED;
            progress.note_own(look.applied_next, is_unfit, self.one_way_failure().is_some());
            progress.condition.send_if_modified(|old| std::mem::replace(old, now) != now);
            match now.stall {
                same if same == before.stall => {}
                Some(stall) => tracing::warn!(%stall, "this member has stalled"),
                None => tracing::info!("this member makes progress again"),
            }
            let withdraws = now.stall.is_some() && self.had_leader_within(pause * STALL_LOOKS);
            if withdraws != has_withdrawn && (has_withdrawn || raft.runtime_config().is_elect_enabled()) {
                raft.runtime_config().elect(!withdraws);
                has_withdrawn = withdraws;
            }
            let is_fit = |to: &u64| progress.of_fit(*to, self.election_timeout()).is_some();
            if gives_way && let Some(to) = self.best_successor().filter(is_fit) {
                // This also ends the heartbeats. So the others elect a leader even if `to` lacks the last entries.
                // If Raft's queue is full, Raft waits for the disk, and sends no heartbeats anyway.
                let _ = raft.trigger().transfer_leader(to).now_or_never();
            }
        }
    }

    fn had_leader_within(&self, time: Duration) -> bool {
        let membership = self.raft().metrics().borrow().membership_config.clone();
        let led = self.contacts().quorum_answered(self.id().get(), membership.membership());
        led.max(self.contacts().heard_any()).is_some_and(|at| at.elapsed() < time)
    }

    fn look_at_work(&self, pause: Duration) -> WorkLook {
        let (progress, metrics) = (&self.contacts().progress, self.raft().metrics());
        let now = metrics.borrow();
        let (membership, committed) = (now.membership_config.membership(), now.local_committed.map(|id| id.index));
        let delivery = membership.voter_ids().filter_map(|voter| progress.arrival_at(voter)).max();
        let recent = self.election_timeout();
        let is_failed = |voter: u64| {
            let matched = now.replication.as_ref().and_then(|all| all.get(&voter));
            matched.is_some_and(|at| at.map(|id| id.index) < now.last_log_index)
                && progress.of_fit(voter, recent).is_some()
        };
        WorkLook {
            log_write: self.parts.log.write_in_progress(),
            applied_next: self.applied_now().next_index,
            applying_next: self.parts.applied.applying_next.load(Ordering::Relaxed),
            applied_elsewhere: progress.applied_elsewhere(pause * AHEAD_LOOKS),
            arrival: progress.arrival_here(),
            is_replaceable: now.state.is_leader() && progress.others_can_lead(membership, recent),
            fails_fit_voter: progress.most_answer(membership, recent) && membership.voter_ids().any(is_failed),
            is_unreached: now.state.is_leader() && progress.most_miss_leader(membership, recent),
            uncommitted: (now.last_log_index > committed).then_some((committed.unwrap_or_default(), delivery)),
        }
    }
}

impl StallJudge {
    /// Updates the condition. True: if this member leads, another one would do better.
    fn judge(&mut self, look: WorkLook) -> bool {
        let writing = self.writing.see(look.log_write);
        let writing_alone = self.writing_alone.see(look.log_write.filter(|_| look.is_replaceable));
        let applying = self.applying.see((look.applying_next > look.applied_next).then_some(look.applied_next));
        // Members group entries differently. So another one is ahead only when it has applied all that runs here.
        let is_behind = look.applied_elsewhere >= look.applying_next.max(look.applied_next + 1);
        let arrival = look.arrival.filter(|_| applying == 0 && writing < NOTICED);
        let behind = self.behind.see(is_behind.then_some((look.applied_next, arrival)));
        let is_to_blame = look.is_replaceable || (look.fails_fit_voter && writing < NOTICED);
        let is_undelivered = self.undelivered.see(look.uncommitted.filter(|_| is_to_blame)) >= STALL_LOOKS;
        // The first reports to a new leader may still concern the one before.
        let is_unreached = self.unreached.see(look.is_unreached.then_some(())) >= DISK_LOOKS;
        let link_fault = is_undelivered.then_some(Stall::Undelivered).or(is_unreached.then_some(Stall::Unreached));
        let earlier = self.link_fault.and_then(|(stall, left)| Some((stall, left.checked_sub(1)?)));
        self.link_fault = link_fault.map(|stall| (stall, LINK_FAULT_LOOKS)).or(earlier);

        let is_confirmed = writing_alone.max(behind) >= DISK_LOOKS || self.condition.stall == Some(Stall::Disk);
        let stall = if writing >= if is_confirmed { DISK_LOOKS } else { STALL_LOOKS } {
            Some(Stall::Disk)
        } else if behind >= STALL_LOOKS.max(applying / 2) {
            // A long command may take twice as long here as at the fastest member.
            Some(if applying > 0 { Stall::Apply } else { Stall::Unreceived })
        } else {
            self.link_fault.map(|(stall, _)| stall)
        };
        self.condition = Condition { stall, is_left_behind: stall.is_some() && behind >= NOTICED };
        writing_alone >= DISK_LOOKS || stall == Some(Stall::Apply) || link_fault.is_some()
    }
}

impl<T: PartialEq> Streak<T> {
    fn see(&mut self, value: Option<T>) -> u32 {
        let before = if value == self.value { self.looks } else { 0 };
        self.looks = before.saturating_add(u32::from(value.is_some()));
        self.value = value;
        self.looks
    }
}

impl fmt::Display for Stall {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Disk => "a write to this member's log does not end; check its disk",
            Self::Apply => "this member does not finish entries that the others have applied; check its disk and memory",
            Self::Unreceived => {
                "this member gets the leader's heartbeats, but not its entries; check whether its link drops large \
                 packets (MTU)"
            }
            Self::Unreached => {
                "this member gave up leading, because the calls of most others did not reach it; check its peer-advertise, \
                 the firewall, and whether its link drops large packets (MTU)"
            }
            Self::Undelivered => {
                "this member gave up leading, because its heartbeats arrived and its entries did not; check whether its \
                 link drops large packets (MTU)"
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The first of 1 000 looks at which the member gives way, and its first stall.
    fn verdict(look: impl Fn(u64) -> WorkLook) -> (Option<u64>, Option<Stall>) {
        let (mut judge, mut gave_way, mut stall) = (StallJudge::default(), None, None);
        for at in 1..=1_000 {
            gave_way = gave_way.or(judge.judge(look(at)).then_some(at));
            stall = stall.or(judge.condition.stall);
        }
        (gave_way, stall)
    }

    fn leader() -> WorkLook {
        WorkLook { applied_next: 10, applied_elsewhere: 10, is_replaceable: true, ..WorkLook::default() }
    }

    #[test]
    fn a_leader_gives_way_only_if_its_own_disk_hangs() {
        assert_eq!(verdict(|_| WorkLook { log_write: Some(1), ..leader() }), (Some(12), Some(Stall::Disk)));
        assert_eq!(verdict(|at| WorkLook { log_write: Some(at / 11), ..leader() }), (None, None), "a slow disk");
        let shared =
            |at| WorkLook { log_write: (at < 100).then_some(1), is_replaceable: !(4..95).contains(&at), ..leader() };
        assert_eq!(verdict(shared), (None, Some(Stall::Disk)), "all disks hang, and this one recovers last");
    }

    #[test]
    fn a_long_command_is_no_stall_unless_it_takes_twice_as_long_as_elsewhere() {
        let takes = |here: u64, there: u64| {
            verdict(|at| WorkLook {
                applied_next: if at < here { 10 } else { 12 },
                applying_next: 12,
                applied_elsewhere: if at < there { 11 } else { 12 },
                ..leader()
            })
        };
        assert_eq!(takes(590, 300), (None, None));
        assert_eq!(takes(700, 300), (Some(597), Some(Stall::Apply)));
        assert_eq!(takes(700, 1), (Some(32), Some(Stall::Apply)));
    }

    #[test]
    fn a_thin_link_is_no_stall_but_one_that_carries_no_entry_is() {
        let start = Instant::now();
        for (looks_per_part, is_stall) in [(31, false), (2_000, true)] {
            let arrival = |at: u64| Some(start + Duration::from_secs(at / looks_per_part));
            let sender = verdict(|at| WorkLook { uncommitted: Some((9, arrival(at))), ..leader() });
            assert_eq!(sender, (is_stall.then_some(32), is_stall.then_some(Stall::Undelivered)));
            let receiver =
                verdict(|at| WorkLook { applied_elsewhere: 11, arrival: arrival(at), ..WorkLook::default() });
            assert_eq!(receiver, (None, is_stall.then_some(Stall::Unreceived)));
        }
    }
}
