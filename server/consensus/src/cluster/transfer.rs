//! Hands leadership to another member.
//!
//! Invariants:
//! - A leader hands over only to a voter that answers. On request, it does so only if that voter keeps up.

use std::collections::BTreeSet;
use std::time::Duration;

use quorate_base::error::{ConsensusError, Happened};
use quorate_proto::MemberId;
use tokio::time::Instant;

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
/// A successor has this many election timeouts to get the entries that it lacks.
const CATCH_UP_TIMEOUTS: u32 = 10;

impl Consensus {
    /// Hands leadership to the most caught-up voter that answers, within `patience`. Gives up at once if there is none.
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

    /// The voter with the longest log among those that have answered a heartbeat recently, without this member. A
    /// fit one comes first. `None` if there is none, or if this member does not lead.
    pub fn best_successor(&self) -> Option<u64> {
        // A member that was silent for so long has missed several heartbeats.
        let recent = Duration::from_millis(self.parts.raft.config().election_timeout_min);
        let metrics = self.parts.raft.metrics();
        let now = metrics.borrow();
        let replication = now.replication.as_ref()?;
        let others = now.membership_config.voter_ids().filter(|id| *id != self.parts.id.get());
        let is_fit = |id: u64| self.contacts().progress.of_fit(id, recent).is_some();
        others
            .filter(|id| is_reachable(&now, *id, recent))
            .max_by_key(|id| (is_fit(*id), replication.get(id).and_then(|matched| matched.as_ref().map(|at| at.index))))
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

    /// A leader writes nothing during a transfer. So its successor first gets the entries that exist `now`.
    async fn check_successor(&self, to: u64, now: &RaftMetrics, deadline: Instant) -> Result<(), String> {
        self.check_working(&[to], 1).await?;
        let mut watched = self.raft().metrics();
        let caught_up = watched.wait_for(|later| matched(later, to) >= now.last_log_index || !later.state.is_leader());
        let until = deadline.min(Instant::now() + self.election_timeout() * CATCH_UP_TIMEOUTS);
        let waited = tokio::time::timeout_at(until, caught_up).await;
        waited.map(drop).map_err(|_| format!("member {to:016x} has not caught up, as `quorate status` shows"))
    }

    /// Hands leadership to `to`, or to the most caught-up voter. Gives the new leader.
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
                    self.check_successor(to, &now, deadline)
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
