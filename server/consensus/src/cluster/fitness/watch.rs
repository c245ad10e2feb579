//! Looks at this member several times a second, and acts on the finding: it reports its fitness, stays out of elections,
//! gives way, or ends.
//!
//! Invariants:
//! - An unfit member campaigns again if no other member leads, because it may have the only complete log.
//! - A member with a damaged store or log ends only while the others can take all writes without it.
//! - It first purges the damaged entries of its log, so that its next start does not meet them.

use std::convert::Infallible;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::FutureExt as _;
use quorate_base::runtime::latest;
use quorate_proto::MemberId;
use quorate_proto::peer::Vitals;
use quorate_state::flaw::Flaw;
use tokio::time::sleep;

use super::{Condition, Finding, Fitness, Judge, Look, threshold};
use crate::Consensus;
use crate::cluster::membership::matched;
use crate::store::state_dir::REJOIN_ADVICE;

impl Consensus {
    pub fn condition(&self) -> Condition {
        *self.contacts().progress.condition.borrow()
    }

    /// Follows the condition.
    pub fn conditions(&self) -> latest::Receiver<Condition> {
        self.contacts().progress.condition.subscribe()
    }

    /// For the answer to an append.
    pub fn vitals(&self) -> Vitals {
        Vitals { applied_next: self.applied_now().next_index, ..self.contacts().progress.own() }
    }

    /// The vitals of any member, if they are at most one election timeout old.
    pub(crate) fn vitals_of(&self, member: u64) -> Option<Vitals> {
        if member == self.id().get() {
            return Some(self.vitals());
        }
        self.contacts().progress.report(member, self.election_timeout())
    }

    pub(crate) fn fitness_of(&self, member: u64) -> Option<Fitness> {
        self.vitals_of(member).as_ref().map(Fitness::of)
    }

    /// The free disk space that another member has reported recently.
    pub fn free_bytes_of(&self, member: MemberId) -> Option<u64> {
        self.parts.peers.free_bytes(member)
    }

    /// Why this member is unfit, with the details that only it knows.
    pub fn unfitness(&self) -> Option<String> {
        match self.condition().fitness {
            Fitness::Fit => None,
            Fitness::Damaged => self.damage(),
            Fitness::OneWay => self.one_way_failure(),
            fitness => Some(fitness.to_string()),
        }
    }

    fn damage(&self) -> Option<String> {
        let of_store = self.store().damage().map(|what| ("store", what.to_owned()));
        let (part, what) = of_store.or_else(|| Some(("log", self.parts.log.damage()?.what)))?;
        Some(format!("this member's {part} is damaged ({what}); {REJOIN_ADVICE}"))
    }

    /// Works until the member stops.
    pub(crate) async fn watch_fitness(self) -> Result<(), Infallible> {
        let (raft, pause) = (self.raft(), threshold::PAUSE_MIN.max(self.election_timeout() / 4));
        let (mut judge, mut has_withdrawn) = (Judge::default(), false);
        loop {
            sleep(pause).await;
            let look = self.look(pause);
            let finding = judge.judge(look);
            self.report_fitness(look, finding);
            let withdraws = finding.condition.defers && self.had_leader_within(pause * threshold::STALL);
            if withdraws != has_withdrawn && (has_withdrawn || raft.runtime_config().is_elect_enabled()) {
                raft.runtime_config().elect(!withdraws);
                has_withdrawn = withdraws;
            }
            let does_better = |to: &u64| self.does_better(*to, finding.condition.fitness);
            if finding.gives_way
                && !Flaw::StalledLeaderStays.is_planted()
                && let Some(to) = self.best_successor().filter(does_better)
            {
                // This also ends the heartbeats. So the others elect a leader even if `to` lacks the last entries.
                // If Raft's queue is full, Raft waits for the disk, and sends no heartbeats anyway.
                let _ = raft.trigger().transfer_leader(to).now_or_never();
            }
            if finding.ends
                && self.parts.log.last_damaged().is_none()
                && let Some(damage) = self.damage()
            {
                self.parts.tasks.fail(damage);
            }
        }
    }

    fn report_fitness(&self, look: Look, Finding { condition, waits, .. }: Finding) {
        let (progress, before) = (&self.contacts().progress, self.condition().fitness);
        let now = self.raft().server_metrics().borrow().clone();
        // A quorum that needs a short disk takes no write that grows the store. Each worse illness hides a short disk.
        let is_sound = |voter: u64| self.fitness_of(voter).is_some_and(|fitness| fitness < Fitness::ShortDisk);
        progress.note_own(Vitals {
            applied_next: look.applied_next,
            is_unfit: waits,
            misses_leader: look.misses_leader,
            fitness: condition.fitness as u32,
            has_sound_quorum: now.state.is_leader()
                && crate::peers::progress::is_majority(now.membership_config.membership(), is_sound),
            ..Vitals::default()
        });
        progress.condition.send_if_modified(|old| std::mem::replace(old, condition) != condition);
        match condition.fitness {
            same if same == before => {}
            Fitness::Fit => tracing::info!("this member is fit again"),
            reason => tracing::warn!(%reason, see = reason.symptom().link(), "this member is unfit"),
        }
    }

    /// Whether this voter should take over from a leader of the fitness `own`.
    fn does_better(&self, voter: u64, own: Fitness) -> bool {
        // Disks mostly fill together. A member that is only a little less full would soon hand over again.
        let has_room = || {
            let free_bytes = MemberId::new(voter).and_then(|voter| self.free_bytes_of(voter));
            free_bytes.is_some_and(|free| self.disk().is_ample(free)) && !Flaw::ShortLeaderStays.is_planted()
        };
        // A voter that waits for a snapshot in the place of damaged entries cannot win. Each attempt would stop the writes.
        let can_win = || {
            let now = self.raft().metrics().borrow().clone();
            matched(&now, voter) >= now.local_committed.map(|id| id.index)
        };
        self.fitness_of(voter).is_some_and(|other| other < own && !other.is_stall())
            && (own != Fitness::ShortDisk || has_room())
            && (own != Fitness::Damaged || self.parts.log.damage().is_none() || can_win())
    }

    fn had_leader_within(&self, time: Duration) -> bool {
        let membership = self.raft().metrics().borrow().membership_config.clone();
        let led = self.contacts().quorum_answered(self.id().get(), membership.membership());
        led.max(self.contacts().heard_any()).is_some_and(|at| at.elapsed() < time)
    }

    fn look(&self, pause: Duration) -> Look {
        // These borrow Raft's metrics too.
        let (misses_leader, is_damaged) = (self.one_way_failure().is_some(), self.damage().is_some());
        let (progress, metrics) = (&self.contacts().progress, self.raft().metrics());
        let now = metrics.borrow();
        let (membership, committed) = (now.membership_config.membership(), now.local_committed.map(|id| id.index));
        let delivery = membership.voter_ids().filter_map(|voter| progress.arrival_at(voter)).max();
        let (recent, counted) = (self.election_timeout(), pause * threshold::REPORT);
        let is_failed = |voter: u64| {
            let matched = now.replication.as_ref().and_then(|all| all.get(&voter));
            matched.is_some_and(|at| at.map(|id| id.index) < now.last_log_index)
                && progress.of_working(voter, recent).is_some()
        };
        let reports = membership.voter_ids().filter_map(|voter| progress.report(voter, counted));
        let of_leader = now.current_leader.and_then(|leader| progress.report(leader, recent));
        Look {
            log_write: self.parts.log.write_in_progress(),
            applied_next: self.applied_now().next_index,
            applying_next: self.parts.applied.applying_next.load(Ordering::Relaxed),
            applied_elsewhere: progress.applied_elsewhere(counted),
            arrival: progress.arrival_here(),
            is_short: self.disk().is_below_reserve(),
            is_damaged,
            misses_leader,
            best_other: reports.map(|vitals| Fitness::of(&vitals)).min(),
            has_sound_quorum: of_leader.is_some_and(|vitals| vitals.has_sound_quorum),
            is_replaceable: now.state.is_leader() && progress.others_can_lead(membership, recent),
            fails_working_voter: progress.most_answer(membership, recent) && membership.voter_ids().any(is_failed),
            is_unreached: now.state.is_leader() && progress.most_miss_leader(membership, recent),
            uncommitted: (now.last_log_index > committed).then_some((committed.unwrap_or_default(), delivery)),
        }
    }
}
