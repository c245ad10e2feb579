//! What [`Consensus`] reports about this member and its cluster.
//!
//! Invariants:
//! - openraft's metrics are borrowed only for a few lines, because its core waits for that.
//! - A leader is reported only after recent contact. openraft still names a dead leader until another is elected, and a
//!   leader without a quorum still names itself.
//! - A member is reported as a voter only when its vote is applied and no change of it is in progress. Otherwise an
//!   operator who sees three voters could stop a member that the quorum still needs.

use std::sync::Arc;
use std::time::Duration;

use quorate_base::runbook::Symptom;
use quorate_proto::MemberId;
use quorate_state::restore::RestoreNote;
use quorate_state::store::Store as _;
use quorate_state::view::View;
use tokio::time::Instant;

use crate::cluster::fitness::Fitness;
use crate::cluster::membership::matched;
use crate::cluster::shared_settings::SharedSettings;
use crate::handle::Consensus;
use crate::peers::contact::Contacts;
use crate::types::{Membership, RaftMetrics, is_observer};
use crate::{ConsensusStatus, Leadership, MemberRecord};

/// After this many election timeouts without contact, no leader is reported.
const SILENT_ELECTIONS: u32 = 3;

impl Consensus {
    pub fn status(&self) -> ConsensusStatus {
        let metrics = self.parts.raft.metrics();
        let now = metrics.borrow().clone();
        let index = |id: Option<crate::types::LogId>| id.map_or(0, |id| id.index);
        ConsensusStatus {
            term: now.current_term,
            leader: now.current_leader.and_then(MemberId::new).filter(|_| self.hears_leader()),
            applied_index: index(now.last_applied),
            committed_index: index(now.local_committed),
            last_log_index: now.last_log_index.unwrap_or(0),
            members: members(now.membership_config.membership(), self.parts.applied.positions.lock().1.membership()),
            log_bytes: self.parts.log.live_bytes(),
            observer_lag: observer_lag(&now),
        }
    }

    /// The commands that wait for a batch at this member.
    pub fn queued_writes(&self) -> u64 {
        self.parts.proposer.queue.len() as u64
    }

    /// The current term. Cheaper than [`Consensus::status`].
    pub fn term(&self) -> u64 {
        self.parts.raft.metrics().borrow().current_term
    }

    /// At a follower, when the leader's last append arrived. At the leader, when a quorum last confirmed it. A member
    /// that is left behind has no contact, so that its clients move.
    pub fn leader_contact(&self) -> Option<Instant> {
        if self.condition().is_left_behind {
            return None;
        }
        match *self.parts.leadership.borrow() {
            Leadership::Following { leader: Some(leader) } => {
                return self.parts.contacts.heard(leader).max(self.parts.contacts.progress.arrival_here());
            }
            Leadership::Following { leader: None } => return self.parts.contacts.heard_any(),
            Leadership::Leading { .. } => {}
        }
        let membership = self.parts.raft.metrics().borrow().membership_config.clone();
        self.parts.contacts.quorum_answered(self.parts.id.get(), membership.membership())
    }

    /// Whether there was recent contact with a leader that has a quorum. A new leader counts at once.
    fn hears_leader(&self) -> bool {
        let silence = self.election_timeout() * SILENT_ELECTIONS;
        match self.leader_contact() {
            Some(at) => at.elapsed() < silence,
            None if self.condition().is_left_behind => false,
            None => matches!(*self.parts.leadership.borrow(), Leadership::Leading { .. }),
        }
    }

    /// The longest election timeout.
    pub fn election_timeout(&self) -> Duration {
        Duration::from_millis(self.parts.raft.config().election_timeout_max)
    }

    /// Why this member is unfit, and which members cannot catch up with this leader. A short disk has its own alarm.
    pub fn fitness_alarms(&self) -> Vec<(Symptom, String)> {
        let fitness = self.condition().fitness;
        let has_other_alarm = matches!(fitness, Fitness::ShortDisk | Fitness::OneWay);
        let unfitness = self.unfitness().filter(|_| !has_other_alarm);
        let mut alarms = Vec::from_iter(unfitness.map(|text| (fitness.symptom(), text)));
        // A worse illness must not hide it.
        alarms.extend(self.one_way_failure().map(|text| (Symptom::OneWay, text)));
        alarms.extend(self.contacts().catch_ups.outrun().into_iter().map(|member| {
            let text = format!(
                "member {member:016x} needs one snapshot after the other, because the log cannot keep the writes of a \
                 transfer; give this leader more disk, or that member a faster link"
            );
            (Symptom::Outrun, text)
        }));
        alarms
    }

    pub(crate) fn one_way_failure(&self) -> Option<String> {
        let follows = matches!(*self.parts.leadership.borrow(), Leadership::Following { leader: Some(_) });
        let failure = self.parts.peers.lasting_failure().filter(|_| follows && self.hears_leader())?;
        Some(format!("this member hears the leader, but {failure}"))
    }

    /// Whether a member belongs to the cluster, as far as this member has applied its log.
    pub fn has_member(&self, id: MemberId) -> bool {
        self.parts.applied.positions.lock().1.membership().get_node(&id.get()).is_some()
    }

    /// Completes at once, unless this member is an observer. It then waits until the role ends.
    pub async fn while_observing(&self) {
        let id = self.id().get();
        let mut metrics = self.parts.raft.server_metrics();
        // An error means that Raft has ended.
        let _ = metrics.wait_for(|now| !is_observer(now.membership_config.membership(), id)).await;
    }

    /// The restore with which this cluster began, if any. It reads the store.
    pub fn restore_note(&self) -> Option<RestoreNote> {
        let store = self.store();
        let note = View::new(store.snapshot()).and_then(|view| view.restore_note());
        note.inspect_err(|error| tracing::error!(%error, "the note of the last restore cannot be read")).ok()?
    }

    pub fn shared_settings(&self) -> &Arc<SharedSettings> {
        &self.parts.shared_settings
    }

    pub fn contacts(&self) -> &Arc<Contacts> {
        &self.parts.contacts
    }

    /// Whether this member has ever voted or appended an entry.
    pub fn is_initialised(&self) -> bool {
        self.parts.log.is_initialised()
    }
}

fn observer_lag(now: &RaftMetrics) -> u64 {
    let observers = now.membership_config.nodes().filter(|(_, node)| node.observer && now.state.is_leader());
    let slowest = observers.map(|(id, _)| matched(now, *id).unwrap_or(0)).min();
    now.local_committed.zip(slowest).map_or(0, |(committed, slowest)| committed.index.saturating_sub(slowest))
}

/// The members of the newest membership, committed or not. A voter is a member with a vote in every membership in
/// force.
fn members(newest: &Membership, applied: &Membership) -> Vec<MemberRecord> {
    let sets = || newest.get_joint_config().iter().chain(applied.get_joint_config());
    let member = |(id, node): (&u64, &crate::types::Node)| {
        Some(MemberRecord {
            id: MemberId::new(*id)?,
            name: node.name.clone(),
            peer_address: node.peer_address.clone(),
            client_address: node.client_address.clone(),
            learner: !sets().all(|set| set.contains(id)),
            observer: node.observer,
        })
    };
    newest.nodes().filter_map(member).collect()
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use super::*;
    use crate::types::Node;

    fn membership(voters: &[&[u64]], all: &[u64]) -> Membership {
        let sets: Vec<BTreeSet<u64>> = voters.iter().map(|set| set.iter().copied().collect()).collect();
        let nodes: BTreeMap<u64, Node> = all.iter().map(|id| (*id, Node::default())).collect();
        Membership::new(sets, nodes).expect("every voter is there")
    }

    #[test]
    fn a_vote_counts_once_it_is_applied_and_nothing_changes_it() {
        let voters = |newest: &Membership, applied: &Membership| -> Vec<u64> {
            let all = members(newest, applied).into_iter();
            all.filter(|member| !member.learner).map(|member| member.id.get()).collect()
        };
        let two = membership(&[&[1, 2]], &[1, 2, 3]);
        let joint = membership(&[&[1, 2], &[1, 2, 3]], &[1, 2, 3]);
        let three = membership(&[&[1, 2, 3]], &[1, 2, 3]);
        // Promoting member 3, step by step. Member 2 may be stopped only at the end.
        for (newest, applied) in [(&two, &two), (&joint, &two), (&joint, &joint), (&three, &joint)] {
            assert_eq!(voters(newest, applied), [1, 2], "{newest} {applied}");
        }
        assert_eq!(voters(&three, &three), [1, 2, 3]);
        assert_eq!(members(&joint, &two).len(), 3);
        // The first membership exists before any entry is applied.
        assert_eq!(voters(&three, &Membership::default()), [1, 2, 3]);
    }
}
