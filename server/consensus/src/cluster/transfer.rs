//! Hands leadership to another member.
//!
//! Invariants:
//! - A leader hands over only to a voter that answers, and prefers the fittest. On request, it does so only if that voter
//!   keeps up, and is as fit as the leader.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::time::Duration;

use quorate_base::error::{ConsensusError, Happened};
use quorate_proto::MemberId;
use quorate_state::flaw::Flaw;
use tokio::time::Instant;

use crate::cluster::fitness::Fitness;
use crate::cluster::membership::{is_reachable, is_voter, matched, refused};
use crate::errors::{failed, no_quorum};
use crate::types::RaftMetrics;
use crate::{Consensus, Leadership};

/// Shortest pause between two checks of who leads.
const PAUSE: Duration = Duration::from_millis(20);
/// A leader that stops waits this long for a successor: long enough to ask again, and short enough for a restart.
const STOP_PATIENCE: Duration = Duration::from_secs(2);
/// A transfer is tried in this many terms. Each failed attempt costs the cluster an election.
const TERMS_MAX: usize = 2;
/// A member that is silent for this many election timeouts does not answer.
const SILENT_TIMEOUTS: u32 = 2;
/// A member that answers has this many to catch up, or to finish one slow write.
const CATCH_UP_TIMEOUTS: u32 = 10;

impl Consensus {
    /// Hands leadership to the best successor, within `patience`. Gives up at once if there is none.
    /// True when this member does not lead any more.
    pub async fn hand_over(&self, patience: Duration) -> bool {
        let until = Instant::now() + patience;
        let again = Duration::from_millis(self.parts.raft.config().election_timeout_min);
        let mut metrics = self.parts.raft.server_metrics();
        let mut leadership = self.parts.leadership.clone();
        while metrics.borrow_and_update().state.is_leader() {
            let now = Instant::now();
            let Some(to) = self.best_successor().filter(|_| now < until) else { return false };
            // Ask repeatedly: the message may be lost, the receiver may refuse until its log is flushed, or it may end.
            if self.parts.raft.trigger().transfer_leader(to).await.is_err() {
                return false;
            }
            let ask_at = until.min(now + again);
            while metrics.borrow_and_update().state.is_leader() {
                if !matches!(tokio::time::timeout_at(ask_at, metrics.changed()).await, Ok(Ok(()))) {
                    break;
                }
            }
        }
        // The observer reports the change a moment later.
        let gone = leadership.wait_for(|now| !matches!(now, Leadership::Leading { .. }));
        tokio::time::timeout_at(until, gone).await.is_ok_and(|gone| gone.is_ok())
    }

    /// Tries to hand leadership over, and logs a failure. The only voter of a cluster has no successor to try.
    pub async fn hand_over_before_stop(&self) {
        let is_alone = self.parts.raft.metrics().borrow().membership_config.voter_ids().eq([self.parts.id.get()]);
        if !is_alone && !self.hand_over(STOP_PATIENCE).await {
            tracing::info!("no other member has taken over leadership; stopping all the same");
        }
    }

    /// The fittest other voter among those that have answered a heartbeat recently. Among equals, it is the one that has
    /// stored and applied the most. `None` if there is none, or if this member does not lead.
    pub fn best_successor(&self) -> Option<u64> {
        // A member that was silent for so long has missed several heartbeats.
        let recent = Duration::from_millis(self.parts.raft.config().election_timeout_min);
        let metrics = self.parts.raft.metrics();
        let now = metrics.borrow();
        let others = now.membership_config.voter_ids().filter(|id| *id != self.parts.id.get());
        let rank = |id: &u64| {
            let (vitals, stored_next) = (self.vitals_of(*id), matched(&now, *id).map_or(0, |index| index + 1));
            // A program that is too old to report is better only than a member that has stalled.
            let fitness = vitals.as_ref().map_or(Fitness::Damaged, Fitness::of);
            let applied = vitals.filter(|_| !Flaw::BacklogIsFit.is_planted()).map(|vitals| vitals.applied_next);
            (Reverse(fitness), applied.unwrap_or_default().min(stored_next), stored_next)
        };
        others.filter(|id| is_reachable(&now, *id, recent)).max_by_key(rank)
    }

    /// Whether a member answers heartbeats. A new leader has no answers yet, so this waits a moment for one.
    pub(crate) async fn answers(&self, id: u64) -> bool {
        let recent = self.election_timeout();
        let mut watched = self.raft().metrics();
        let heard = async {
            while !is_reachable(&watched.borrow_and_update().clone(), id, recent) {
                // Every answer of a member changes the metrics.
                if watched.changed().await.is_err() {
                    return;
                }
            }
        };
        tokio::time::timeout(recent, heard).await.is_ok()
    }

    /// Checks that the cluster can rely on `needed` of these members instead of the member `replaced`. Each must answer
    /// from now on, get the present entries, and be as fit as that one. The error names the others.
    pub(crate) async fn check_reliable(
        &self,
        (members, needed): (&[u64], usize),
        replaced: u64,
        deadline: Option<Instant>,
    ) -> Result<(), String> {
        let (began, applied_next, mut watched) = (Instant::now(), self.applied_now().next_index, self.raft().metrics());
        let last = watched.borrow().last_log_index;
        // A missing link to this leader may be this leader's fault. A stall is never good enough.
        let tolerated = self.fitness_of(replaced).unwrap_or(Fitness::Damaged).clamp(Fitness::OneWay, Fitness::Damaged);
        loop {
            let metrics = watched.borrow_and_update().clone();
            // openraft's metrics give the last answer of a dead member the time of the next heartbeat.
            let answered = |id: u64| self.contacts().last_answered(MemberId::new(id)?);
            let is_silent = |id: u64| id != metrics.id && answered(id) < Some(began);
            let fault = |id: &u64| {
                let lags = self.vitals_of(*id).is_some_and(|vitals| vitals.applied_next < applied_next);
                let why = match self.fitness_of(*id) {
                    Some(fitness) if fitness > tolerated => fitness.in_brief(),
                    _ if is_silent(*id) => "does not answer",
                    _ if matched(&metrics, *id) < last || (lags && tolerated < Fitness::Backlog) => "has not caught up",
                    _ => return None,
                };
                let name = &metrics.membership_config.membership().get_node(id)?.name;
                Some((*id, format!("member {id:016x} ({name}) {why}")))
            };
            let (ids, faults): (Vec<u64>, Vec<String>) = members.iter().filter_map(fault).unzip();
            // A member that no longer leads cannot tell. Its next step fails, and the caller asks the new leader.
            if members.len() - faults.len() >= needed || !metrics.state.is_leader() {
                return Ok(());
            }
            let timeouts = if ids.into_iter().all(is_silent) { SILENT_TIMEOUTS } else { CATCH_UP_TIMEOUTS };
            let until = began + self.election_timeout() * timeouts;
            let until = deadline.map_or(until, |deadline| deadline.min(until));
            if Instant::now() >= until {
                return Err(faults.join(", "));
            }
            // Every answer of a member changes the metrics. They end when this member stops, and so no longer leads.
            if matches!(tokio::time::timeout_at(until, watched.changed()).await, Ok(Err(_))) {
                return Ok(());
            }
        }
    }

    /// Hands leadership to `to`, or to the best successor. Gives the new leader.
    pub(crate) async fn transfer(
        &self,
        to: Option<MemberId>,
        metrics: &RaftMetrics,
        deadline: Instant,
    ) -> Result<u64, ConsensusError> {
        let named = to.is_some();
        let to = match to {
            Some(to) if to == self.id() => return Ok(to.get()),
            Some(to) if !is_voter(metrics, to.get()) => {
                return Err(refused(format!("member {to} has no vote, so it cannot lead; `member list` shows voters")));
            }
            Some(to) => to.get(),
            None => self.best_successor().ok_or_else(|| refused("there is no other voter to lead".to_owned()))?,
        };
        let again = Duration::from_millis(self.raft().config().election_timeout_min);
        let mut watched = self.raft().metrics();
        let (mut ask_at, mut tried_terms) = (Instant::now(), BTreeSet::new());
        loop {
            let now = watched.borrow_and_update().clone();
            match now.current_leader {
                Some(leader) if leader == to => return Ok(to),
                // `to` did not take over before the others elected a leader.
                Some(leader) if leader != now.id && now.current_term > metrics.current_term => {
                    let other = format!("member {leader:016x} was elected instead of {to:016x}; ask again");
                    return if named { Err(refused(other)) } else { Ok(leader) };
                }
                _ => {}
            }
            if now.state.is_leader() && ask_at <= Instant::now() {
                if tried_terms.insert(now.current_term) {
                    if tried_terms.len() > TERMS_MAX {
                        return Err(refused(format!(
                            "member {to:016x} did not take over; check its disk and its link"
                        )));
                    }
                    // A leader writes nothing during a transfer. So its successor first catches up.
                    self.check_reliable((&[to], 1), now.id, Some(deadline))
                        .await
                        .map_err(|why| refused(format!("{why}; nothing was changed")))?;
                }
                // Ask repeatedly: the message may be lost, or the receiver may refuse until its log is flushed.
                ask_at = Instant::now() + again;
                self.raft().trigger().transfer_leader(to).await.map_err(|fatal| failed(fatal.to_string()))?;
            }
            if deadline <= Instant::now() {
                // The message was sent, so `to` may still take over.
                let waiting_for = "another member to take over leadership; see whether it is running";
                return Err(ConsensusError::Deadline { waiting_for, happened: Happened::Unknown });
            }
            let news = tokio::time::timeout_at(deadline.min(ask_at.max(Instant::now() + PAUSE)), watched.changed());
            if matches!(news.await, Ok(Err(_))) {
                return Err(no_quorum("this member is stopping"));
            }
        }
    }
}
