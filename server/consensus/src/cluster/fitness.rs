//! Decides whether this member is fit, and why not. Each choice of a member follows from this: who leads, campaigns, gets
//! a vote, makes health checks or backups, and serves clients. `watch.rs` feeds the judge, and acts on its finding.
//!
//! Invariants:
//! - Time is counted in looks. So a pause of the whole process, or a lack of CPU, is no illness.
//! - A stall is work without any progress: no finished write, no applied entry, and no part of a large message.
//! - A member with a milder illness stands aside only for a fitter one. So if no member is fit, the least unfit one serves.
//! - A leader gives way only to members that do better. Work that takes long at all members changes no leader.

mod watch;

use std::collections::VecDeque;
use std::fmt;
use std::time::Duration;

use quorate_base::runbook::Symptom;
use quorate_proto::peer::Vitals;
use quorate_state::flaw::Flaw;
use tokio::time::Instant;

/// The thresholds of fitness, as `docs/reference/failures.md` lists them. All but the first count looks. The times are those of the
/// default settings.
mod threshold {
    /// The pause between two looks is a quarter of the longest election timeout, and at least this.
    pub const PAUSE_MIN: super::Duration = super::Duration::from_millis(125);
    /// 0.4 s: work that this many looks have seen is not merely in flight, and a state is no flicker.
    pub const NOTICED: u32 = 3;
    /// 1 s of backlog keeps a member out of elections. It could not serve before it has caught up anyway.
    pub const LAG: usize = 8;
    /// 1.5 s for one write to the log, while the disks of the others work. Reports of the others are current by then.
    pub const CONFIRMED: u32 = 12;
    /// A backlog has ended when it is below 2 s. The leader lets a majority lag that far.
    pub const BACKLOG_END: usize = 16;
    /// The report of another member counts for 3 s. That outlasts the reopening of a stream of heartbeats.
    pub const REPORT: u32 = 24;
    /// 4 s for all other stalls. A lost append is sent again after 2 s, and the store pauses while it merges files.
    pub const STALL: u32 = 32;
    /// A member has a backlog if it lacks what another one had applied 4 s ago.
    pub const BACKLOG: usize = 32;
    /// A leader with a faulty link stays unfit for 30 s. As a follower, it cannot test its link.
    pub const LINK_FAULT: u32 = 240;
}

/// From the fittest to the least fit. The numbers travel in [`Vitals`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub enum Fitness {
    #[default]
    Fit = 0,
    /// It hears the leader, but its calls do not reach it. That may be the leader's fault.
    OneWay = 1,
    ShortDisk = 2,
    Backlog = 3,
    /// A block of its store or a record of its log has a wrong checksum.
    Damaged = 4,
    /// The calls of most followers did not reach this leader. This one and all later ones are stalls.
    Unreached = 5,
    /// The followers answered the heartbeats of this leader, but did not get its entries.
    Undelivered = 6,
    /// Heartbeats of the leader arrive here, but its entries do not.
    Unreceived = 7,
    HungApply = 8,
    HungDisk = 9,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Condition {
    pub fitness: Fitness,
    /// Other members should do its work: it has stalled, or a voter is fitter.
    pub stands_aside: bool,
    /// The others have gone on without it, so it cannot serve current data.
    pub is_left_behind: bool,
    /// It stays out of elections for a while, so that a fitter member wins.
    pub defers: bool,
}

/// What this member and its work look like at one moment.
#[derive(Clone, Copy, Default)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent facts")]
struct Look {
    /// The number of the log's write in progress.
    log_write: Option<u64>,
    applied_next: u64,
    /// The index after the entries that the apply thread has taken.
    applying_next: u64,
    applied_elsewhere: u64,
    arrival: Option<Instant>,
    is_short: bool,
    is_damaged: bool,
    misses_leader: bool,
    /// The fittest other voter. A follower knows only the leader.
    best_other: Option<Fitness>,
    /// The leader says that the members without damage or stall are a quorum.
    has_sound_quorum: bool,
    /// This member leads, and the working members are a quorum without it.
    is_replaceable: bool,
    /// This member leads, a quorum of others answers, and a working voter lacks entries. The rest may have stalled only
    /// because this leader's entries do not reach them.
    fails_working_voter: bool,
    /// This member leads, and the calls of most voters do not reach it.
    is_unreached: bool,
    /// While entries wait for their commit: the commit index, and when a voter last received a part of them.
    uncommitted: Option<(u64, Option<Instant>)>,
}

#[derive(Debug, Clone, Copy)]
struct Finding {
    condition: Condition,
    /// It has stalled, or one write to its log takes long. So no choice should rely on it now.
    waits: bool,
    /// If this member leads, a fitter one should.
    gives_way: bool,
    /// Its store or its log is damaged, and the cluster can do without it.
    ends: bool,
}

/// Counts the consecutive looks that have seen the same value.
#[derive(Default)]
struct Streak<T> {
    value: Option<T>,
    looks: u32,
}

/// What earlier looks have seen.
#[derive(Default)]
struct Judge {
    writing: Streak<u64>,
    writing_alone: Streak<u64>,
    applying: Streak<u64>,
    behind: Streak<(u64, Option<Instant>)>,
    undelivered: Streak<(u64, Option<Instant>)>,
    unreached: Streak<()>,
    short: Streak<()>,
    backlog: Streak<()>,
    damaged: Streak<()>,
    /// `applied_elsewhere` of the last looks, the newest first.
    elsewhere: VecDeque<u64>,
    /// The fault that this member's link had while it led, and the looks for which that still counts.
    link_fault: Option<(Fitness, u32)>,
    fitness: Fitness,
}

impl Fitness {
    /// The kind of alarm that an unfit member raises.
    pub(crate) fn symptom(self) -> Symptom {
        match self {
            Self::OneWay => Symptom::OneWay,
            Self::ShortDisk => Symptom::ShortDisk,
            Self::Damaged => Symptom::Damaged,
            _ => Symptom::Unfit,
        }
    }

    /// What another member has reported. An older program reports only that it waits.
    pub(crate) fn of(vitals: &Vitals) -> Self {
        use Fitness::{Backlog, Damaged, Fit, HungApply, OneWay, ShortDisk, Undelivered, Unreached, Unreceived};
        let known = [Fit, OneWay, ShortDisk, Backlog, Damaged, Unreached, Undelivered, Unreceived, HungApply];
        let told = known.into_iter().find(|known| *known as u32 == vitals.fitness);
        told.filter(|told| told.is_stall() || !vitals.is_unfit).unwrap_or(Self::HungDisk)
    }

    pub fn is_stall(self) -> bool {
        self >= Self::Unreached
    }

    /// Completes a sentence that begins with the name of a member.
    pub(crate) fn in_brief(self) -> &'static str {
        match self {
            Self::Fit => "is fit",
            Self::OneWay => "cannot call the leader",
            Self::ShortDisk => "is short of disk space",
            Self::Backlog => "has not caught up for seconds",
            Self::Damaged => "has a damaged store or log",
            Self::Unreached | Self::Undelivered | Self::Unreceived | Self::HungApply | Self::HungDisk => "has stalled",
        }
    }
}

impl Judge {
    fn judge(&mut self, look: Look) -> Finding {
        let (stall, stall_gives_way) = self.stall(look);
        let is_lagging = self.lags(look, threshold::LAG) && self.applying.looks > 0;
        let illnesses = [
            (Fitness::OneWay, look.misses_leader),
            (Fitness::ShortDisk, self.short.lasts(look.is_short) >= threshold::NOTICED),
            (Fitness::Backlog, self.has_backlog(look)),
            (Fitness::Damaged, look.is_damaged),
        ];
        let worst = illnesses.into_iter().filter_map(|(illness, has_it)| has_it.then_some(illness)).max();
        let fitness = stall.or(worst).unwrap_or_default();
        self.fitness = fitness;
        self.elsewhere.push_front(look.applied_elsewhere);
        self.elsewhere.truncate(threshold::BACKLOG);

        let stands_aside = stall.is_some() || look.best_other.is_some_and(|other| other < fitness);
        let is_left_behind = match stall {
            Some(_) => self.behind.looks >= threshold::NOTICED,
            None => stands_aside && fitness == Fitness::Backlog,
        };
        let defers = is_lagging || (stands_aside && fitness != Fitness::OneWay);
        Finding {
            condition: Condition { fitness, stands_aside, is_left_behind, defers },
            waits: stall.is_some() || self.writing.looks >= threshold::NOTICED,
            gives_way: if stall.is_some() { stall_gives_way } else { stands_aside },
            // By then the leader knows of the damage, and does not count this member.
            ends: self.damaged.lasts(look.is_damaged) >= threshold::CONFIRMED && look.has_sound_quorum,
        }
    }

    /// The stall of this member, and whether the others would do better under another leader.
    fn stall(&mut self, look: Look) -> (Option<Fitness>, bool) {
        use threshold::{CONFIRMED, LINK_FAULT, NOTICED, STALL};
        let writing = self.writing.see(look.log_write);
        let writing_alone = self.writing_alone.see(look.log_write.filter(|_| look.is_replaceable));
        let applying = self.applying.see((look.applying_next > look.applied_next).then_some(look.applied_next));
        // Members group entries differently. So another one is ahead only when it has applied all that runs here.
        let is_behind = look.applied_elsewhere >= look.applying_next.max(look.applied_next + 1);
        let arrival = look.arrival.filter(|_| applying == 0 && writing < NOTICED);
        let behind = self.behind.see(is_behind.then_some((look.applied_next, arrival)));
        let is_to_blame = look.is_replaceable || (look.fails_working_voter && writing < NOTICED);
        let is_undelivered = self.undelivered.see(look.uncommitted.filter(|_| is_to_blame)) >= STALL;
        // The first reports to a new leader may still concern the one before.
        let is_unreached = self.unreached.lasts(look.is_unreached) >= CONFIRMED;
        let link_fault = is_undelivered.then_some(Fitness::Undelivered).or(is_unreached.then_some(Fitness::Unreached));
        let earlier = self.link_fault.and_then(|(stall, left)| Some((stall, left.checked_sub(1)?)));
        self.link_fault = link_fault.map(|stall| (stall, LINK_FAULT)).or(earlier);

        let is_confirmed = writing_alone.max(behind) >= CONFIRMED || self.fitness == Fitness::HungDisk;
        let stall = if writing >= if is_confirmed { CONFIRMED } else { STALL } {
            Some(Fitness::HungDisk)
        } else if behind >= STALL.max(applying / 2) {
            // A long command may take twice as long here as at the fastest member.
            Some(if applying > 0 { Fitness::HungApply } else { Fitness::Unreceived })
        } else {
            self.link_fault.map(|(stall, _)| stall)
        };
        (stall, writing_alone >= CONFIRMED || stall == Some(Fitness::HungApply) || link_fault.is_some())
    }

    fn has_backlog(&mut self, look: Look) -> bool {
        let lags = if self.backlog.looks >= threshold::NOTICED {
            self.lags(look, threshold::BACKLOG_END)
        } else {
            // The rule for stalls judges a single long command.
            self.lags(look, threshold::BACKLOG) && self.applying.looks < threshold::STALL
        };
        self.backlog.lasts(lags) >= threshold::NOTICED
    }

    /// Whether this member lacks what another one had applied this many looks ago.
    fn lags(&self, look: Look, looks: usize) -> bool {
        self.elsewhere.get(looks - 1).is_some_and(|then| look.applied_next < *then) && !Flaw::BacklogIsFit.is_planted()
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

impl Streak<()> {
    fn lasts(&mut self, is_so: bool) -> u32 {
        self.see(is_so.then_some(()))
    }
}

impl fmt::Display for Fitness {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Fit => "this member is fit",
            Self::OneWay => "this member hears the leader, but its calls do not reach it; check the firewall",
            Self::ShortDisk => "this member has less free disk space than disk-reserve-bytes; give it more disk",
            Self::Backlog => {
                "this member lacks entries that the others applied seconds ago; check its disk, its CPU and the speed \
                 of its link"
            }
            Self::Damaged => "this member's log or store is damaged; replace the member",
            Self::HungDisk => "a write to this member's log does not end; check its disk",
            Self::HungApply => {
                "this member does not finish entries that the others have applied; check its disk and memory"
            }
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
mod tests;
