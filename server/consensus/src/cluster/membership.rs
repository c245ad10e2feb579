//! Changes of the cluster's members, made by the leader: adding learners, giving votes, removing members, and handing
//! over leadership.
//!
//! Invariants:
//! - One change runs at a time, because two at once could leave the cluster in a joint configuration. An interrupted
//!   change is finished before the next one begins.
//! - The leader finishes a change even if its caller is gone.
//! - A learner gets a vote only once it has caught up, and is as fit as the leader. A removal never takes away the reachable
//!   quorum, and never makes it rely on a member that is less fit than the removed one.
//! - A member becomes an observer only when it is added. Only its vote ends that role, in the same log entry.
//! - A leader does not remove itself. It first hands over leadership.
//! - A change of one voter takes one log entry, but a leader of release 0.3.0 writes two. After the first entry, an error
//!   says that the change may have happened.
//! - After an unknown outcome, the caller may ask for the same change again. If it is already in force and committed,
//!   it succeeds.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use openraft::errors::{ChangeMembershipError, ClientWriteError, RaftError};
use openraft::{ChangeMembers, Instant as _};
use quorate_base::error::{ConsensusError, Happened};
use quorate_base::net::addresses::is_same;
use quorate_base::runtime::chance;
use quorate_base::runtime::tasks::Task;
use quorate_proto::MemberId;
use quorate_proto::peer::MembershipChange;
use quorate_proto::peer::membership_change::Kind as ChangeKind;
use quorate_state::flaw::Flaw;
use tokio::sync::{Mutex, Notify, oneshot};
use tokio::time::Instant;

use crate::errors::{as_unknown, failed, no_quorum, unconfirmed};
use crate::leader_call::{LeaderAnswer, LeaderCall, wrong_answer};
use crate::types::{Node, RaftMetrics};
use crate::{Consensus, Leadership, MemberRecord};

/// A learner has caught up when it lacks at most this many entries. They arrive within a round or two.
const LAG_ENTRIES_MAX: u64 = 32;

/// Time for another member to take over from a leader that is to be removed.
const HAND_OVER_PATIENCE: Duration = Duration::from_secs(2);

/// Pause between two attempts to finish an interrupted change.
const FINISH_PAUSE: Duration = Duration::from_millis(100);

/// Locked while a change runs. There is one for each Raft, in its extensions. The value is the highest state version
/// that this member has proposed. New members must know it, even if it is not in force yet.
#[derive(Clone, Default)]
pub(crate) struct MembershipLock(pub(crate) Arc<Mutex<u32>>);

/// Members that have left the cluster. Ids are never reused. Also in Raft's extensions.
#[derive(Clone, Default)]
struct Departed(Arc<parking_lot::Mutex<BTreeSet<u64>>>);

/// Wakes the task that finishes interrupted changes, after a change of voters has failed. Also in Raft's extensions.
#[derive(Clone, Default)]
struct ChangeFailed(Arc<Notify>);

impl Consensus {
    /// Adds a member without a vote. Its program knows state versions up to `state_version_max`. Gives the new list of
    /// members.
    pub async fn add_learner(
        &self,
        member: MemberRecord,
        state_version_max: u32,
        deadline: Instant,
    ) -> Result<Vec<MemberRecord>, ConsensusError> {
        let MemberRecord { id, name, peer_address, client_address, observer, .. } = member;
        let (kind, id) = (ChangeKind::AddLearner.into(), id.get());
        let change = MembershipChange { kind, id, name, peer_address, client_address, state_version_max, observer };
        self.change(change, deadline).await
    }

    /// Records the names that members will claim in the cluster that this member has just begun. The caller holds
    /// [`MembershipLock`].
    pub(crate) async fn await_members(&self, awaited: Vec<Node>) -> Result<(), ConsensusError> {
        let id = || std::iter::repeat_with(chance::draw).find(|id| *id != 0).unwrap_or(1);
        let nodes = awaited.into_iter().map(|node| (id(), node)).collect();
        self.propose(ChangeMembers::AddNodes(nodes), true).await.map(drop)
    }

    /// Gives a learner a vote. Waits until it has caught up, or until the deadline.
    pub async fn promote(&self, id: MemberId, deadline: Instant) -> Result<Vec<MemberRecord>, ConsensusError> {
        self.change(change_of(ChangeKind::Promote, Some(id)), deadline).await
    }

    /// Removes a member for good.
    pub async fn remove(&self, id: MemberId, deadline: Instant) -> Result<Vec<MemberRecord>, ConsensusError> {
        self.change(change_of(ChangeKind::Remove, Some(id)), deadline).await
    }

    /// Hands leadership to `to`, or to the best successor. Gives the new leader.
    pub async fn transfer_leader(&self, to: Option<MemberId>, deadline: Instant) -> Result<MemberId, ConsensusError> {
        let leader = self.change_at_leader(change_of(ChangeKind::Transfer, to), deadline).await?;
        MemberId::new(leader).ok_or_else(|| no_quorum("the new leader is not known"))
    }

    async fn change(&self, change: MembershipChange, deadline: Instant) -> Result<Vec<MemberRecord>, ConsensusError> {
        let leaves = change.kind() == ChangeKind::Remove && change.id == self.id().get();
        let index = self.change_at_leader(change, deadline).await?;
        if !leaves {
            // The change is committed, even if the deadline passes before this member has applied it.
            let _ = self.wait_applied(deadline, "the change to be applied", |mark| mark.next_index > index).await;
        }
        let mut members = self.status().members;
        // A member that was removed does not receive the entry that removes it.
        members.retain(|member| !leaves || member.id != self.id());
        Ok(members)
    }

    async fn change_at_leader(&self, change: MembershipChange, deadline: Instant) -> Result<u64, ConsensusError> {
        match self.ask_leader(&LeaderCall::ChangeMembers(change), deadline).await? {
            LeaderAnswer::MembersChanged(index) => Ok(index),
            other => Err(wrong_answer(&other)),
        }
    }

    /// Makes a change at this member, which must lead. Gives the index of the log entry with the new membership. For a
    /// transfer, gives the id of the new leader.
    pub(crate) async fn change_as_leader(
        &self,
        change: MembershipChange,
        deadline: Instant,
    ) -> Result<u64, ConsensusError> {
        let (done, answer) = oneshot::channel();
        let consensus = self.clone();
        let work = async move {
            let result = consensus.make_change(change, deadline).await;
            // The caller may be gone.
            let _ = done.send(result);
            Ok::<(), Infallible>(())
        };
        self.parts.tasks.spawn(Task::MembershipChange, &self.parts.runtime, work);
        match tokio::time::timeout_at(deadline, answer).await {
            Ok(Ok(result)) => result,
            Ok(Err(_)) => Err(failed("it is stopping")),
            Err(_) => {
                Err(ConsensusError::Deadline { waiting_for: "the membership to change", happened: Happened::Unknown })
            }
        }
    }

    async fn make_change(&self, change: MembershipChange, deadline: Instant) -> Result<u64, ConsensusError> {
        let lock = self.raft().extension::<MembershipLock>();
        let Ok(proposed) = tokio::time::timeout_at(deadline, lock.0.lock()).await else {
            let waiting_for = "another change of membership to end";
            return Err(ConsensusError::Deadline { waiting_for, happened: Happened::No });
        };
        let metrics = self.leading()?;
        let id = MemberId::new(change.id);
        if change.kind() == ChangeKind::Transfer {
            return self.transfer(id, &metrics, deadline).await;
        }
        let id = id.ok_or_else(|| no_quorum("the change names no member"))?;
        let before = metrics.membership_config.clone();
        let metrics = self.finish_interrupted(metrics).await?;
        tracing::info!(?change, "changing the membership");
        match change.kind() {
            ChangeKind::AddLearner => {
                let MembershipChange { name, peer_address, client_address, state_version_max, observer, .. } = change;
                self.check_version(&name, state_version_max, *proposed)?;
                let known = metrics.membership_config.membership().get_node(&id.get());
                let observer = known.map_or(observer, |known| known.observer);
                self.add(id, Node { name, peer_address, client_address, observer }, &metrics).await
            }
            ChangeKind::Promote => self.give_vote(id, deadline).await,
            ChangeKind::Remove => {
                let was_there = before.membership().get_node(&id.get()).is_some();
                self.take_out(id, was_there, &metrics).await
            }
            ChangeKind::Transfer => Err(no_quorum("a transfer is no change of members")),
        }
    }

    fn metrics(&self) -> RaftMetrics {
        self.raft().metrics().borrow().clone()
    }

    fn leading(&self) -> Result<RaftMetrics, ConsensusError> {
        let metrics = self.metrics();
        if metrics.state.is_leader() { Ok(metrics) } else { Err(no_quorum("this member does not lead")) }
    }

    /// Finishes a change that left a joint configuration, made by an earlier leader or caller.
    async fn finish_interrupted(&self, metrics: RaftMetrics) -> Result<RaftMetrics, ConsensusError> {
        if metrics.membership_config.membership().get_joint_config().len() < 2 {
            return Ok(metrics);
        }
        // `false`: a voter that loses its vote leaves the cluster, as in every other removal.
        self.change_voters(ChangeMembers::AddVoterIds(BTreeSet::new()), false).await?;
        self.leading()
    }

    /// Proposes a new membership, and waits until it is committed. Gives the index of its log entry. `retain` keeps voters
    /// that lose their vote as learners.
    async fn propose(&self, change: ChangeMembers<u64, Node>, retain: bool) -> Result<u64, ConsensusError> {
        // Raft refuses a change until its leader has committed an entry of its own term.
        let is_settled = |now: &RaftMetrics| {
            !now.state.is_leader() || now.cluster_committed.is_some_and(|id| id.leader_id.term == now.current_term)
        };
        self.raft().metrics().wait_for(is_settled).await.map(drop).map_err(|_| failed("it is stopping"))?;
        let error = match self.raft().change_membership(change, retain).await {
            Ok(done) => return Ok(done.log_id.index),
            Err(RaftError::APIError(error)) => error,
            Err(RaftError::Fatal(fatal)) => return Err(failed(fatal.to_string())),
        };
        Err(match error {
            ClientWriteError::ForwardToLeader(_) => no_quorum("this member does not lead"),
            ClientWriteError::LogEntryDiscarded(_) => unconfirmed("leadership changed while the membership did"),
            ClientWriteError::ChangeMembershipError(ChangeMembershipError::InProgress(_)) => {
                refused("another change of membership is not committed yet; try again".to_owned())
            }
            other => refused(other.to_string()),
        })
    }

    /// Takes two log entries, or one if that is enough. A failure after the first entry may have happened.
    async fn change_voters(&self, change: ChangeMembers<u64, Node>, retain: bool) -> Result<u64, ConsensusError> {
        let before = index(&self.metrics());
        let result = self.propose(change, retain).await;
        let Err(error) = result else { return result };
        self.raft().extension::<ChangeFailed>().0.notify_one();
        Err(if index(&self.metrics()) == before { error } else { as_unknown(error) })
    }

    /// Finishes interrupted changes as soon as this member leads, and remembers members that have left.
    pub(crate) async fn watch_membership(self) -> Result<(), Infallible> {
        let (departed, change_failed) = (self.raft().extension::<Departed>(), self.raft().extension::<ChangeFailed>());
        let mut metrics = self.raft().server_metrics();
        let mut leadership = self.leadership();
        let mut known = BTreeSet::new();
        loop {
            let now: BTreeSet<u64> = {
                let metrics = metrics.borrow_and_update();
                metrics.committed_membership_config.nodes().map(|(id, _)| *id).collect()
            };
            departed.0.lock().extend(known.difference(&now));
            known = now;
            tokio::select! {
                biased;
                // A new leader has committed all entries of earlier terms.
                changed = leadership.changed() => if changed.is_err() { return Ok(()) },
                changed = metrics.changed() => if changed.is_err() { return Ok(()) } else { continue },
                () = change_failed.0.notified() => {}
            }
            while matches!(*leadership.borrow_and_update(), Leadership::Leading { .. })
                && !self.finish_if_interrupted().await
            {
                tokio::time::sleep(FINISH_PAUSE).await;
            }
        }
    }

    /// Finishes an interrupted change, if there is one. False if that failed.
    async fn finish_if_interrupted(&self) -> bool {
        let lock = self.raft().extension::<MembershipLock>();
        let _locked = lock.0.lock().await;
        let Ok(metrics) = self.leading() else { return true };
        if metrics.membership_config.membership().get_joint_config().len() < 2 {
            return true;
        }
        tracing::info!("an interrupted change of membership is brought to its end");
        let finished = self.finish_interrupted(metrics).await;
        finished.inspect_err(|error| tracing::warn!(%error, "an interrupted change of membership stays")).is_ok()
    }

    /// Refuses a member whose program is too old for the commands in the log, now or soon.
    fn check_version(&self, name: &str, known: u32, proposed: u32) -> Result<(), ConsensusError> {
        let needed = self.applied_now().state_version.max(proposed);
        if known.max(1) >= needed {
            return Ok(());
        }
        Err(refused(format!(
            "the program of member {name:?} knows state version {} at most, the cluster is at {needed}; start it with a \
             newer program, such as the other members run, and without state-version-max",
            known.max(1)
        )))
    }

    async fn add(&self, member: MemberId, node: Node, metrics: &RaftMetrics) -> Result<u64, ConsensusError> {
        let id = member.get();
        let mut awaited = None;
        let others = metrics.membership_config.nodes().filter(|(other, _)| **other != id);
        for (other, known) in others {
            let has_name = !node.name.is_empty() && known.name == node.name;
            let has_address = is_same(&known.peer_address, &node.peer_address);
            // `member add` announces only the address of a member.
            let is_announced = known.name.is_empty() && !node.name.is_empty() && has_address;
            if known.is_awaited() && (has_name || is_announced) {
                awaited = Some(BTreeSet::from([*other]));
            } else if has_name || has_address {
                return Err(refused(format!(
                    "the name {:?} or the address {} belongs to member {other:016x}; remove that one first, or choose \
                     others",
                    node.name, node.peer_address
                )));
            }
        }
        match metrics.membership_config.membership().get_node(&id) {
            None if self.raft().extension::<Departed>().0.lock().contains(&id) => {
                Err(refused(format!("member {member} was removed; move its directory aside and start it with --join")))
            }
            None => {
                // One entry adds the member and removes the awaited name, so that a name is claimed only once.
                let add = ChangeMembers::AddNodes(BTreeMap::from([(id, node)]));
                let changes = awaited.map(ChangeMembers::RemoveNodes).into_iter().chain([add]).collect();
                self.propose(ChangeMembers::Batch(changes), true).await
            }
            Some(known) if *known == node => already_done(metrics),
            Some(known) => self.relocate(member, known, node).await,
        }
    }

    /// Records new addresses of a known member.
    async fn relocate(&self, id: MemberId, known: &Node, node: Node) -> Result<u64, ConsensusError> {
        let leaves = !is_same(&known.peer_address, &node.peer_address) && id != self.id();
        if leaves && self.answers(id.get()).await {
            return Err(refused(format!(
                "member {id} answers at {}, where it is known; the one that asks from {} is a copy",
                known.peer_address, node.peer_address
            )));
        }
        let nodes = BTreeMap::from([(id.get(), node)]);
        self.propose(ChangeMembers::SetNodes(nodes), true).await
    }

    async fn give_vote(&self, id: MemberId, deadline: Instant) -> Result<u64, ConsensusError> {
        let mut watched = self.raft().metrics();
        let node = loop {
            let metrics = watched.borrow_and_update().clone();
            if !metrics.state.is_leader() {
                return Err(no_quorum("this member does not lead any more"));
            }
            let Some(node) = metrics.membership_config.membership().get_node(&id.get()) else {
                return Err(refused(format!("there is no member {id}; it joins with `serve --join`")));
            };
            if is_voter(&metrics, id.get()) {
                return already_done(&metrics);
            }
            let matched = matched(&metrics, id.get());
            let last = metrics.last_log_index.unwrap_or(0);
            if matched.is_some_and(|matched| matched + LAG_ENTRIES_MAX >= last) {
                break node.clone();
            }
            if !matches!(tokio::time::timeout_at(deadline, watched.changed()).await, Ok(Ok(()))) {
                return Err(refused(format!(
                    "member {id} has not caught up: it is at {} of {last}; ask again later",
                    matched.unwrap_or(0)
                )));
            }
        };
        let reliable = self.check_reliable((&[id.get()], 1), self.id().get(), Some(deadline)).await;
        reliable.map_err(|why| refused(format!("{why}; ask again later")))?;
        let mut change = ChangeMembers::AddVoterIds(BTreeSet::from([id.get()]));
        if node.observer {
            let role = ChangeMembers::SetNodes(BTreeMap::from([(id.get(), Node { observer: false, ..node })]));
            change = ChangeMembers::Batch(vec![role, change]);
        }
        self.change_voters(change, true).await
    }

    /// `was_there`: the member was in the membership before an interrupted change was finished.
    async fn take_out(&self, id: MemberId, was_there: bool, metrics: &RaftMetrics) -> Result<u64, ConsensusError> {
        if metrics.membership_config.membership().get_node(&id.get()).is_none() {
            if was_there || self.raft().extension::<Departed>().0.lock().contains(&id.get()) {
                return already_done(metrics);
            }
            return Err(refused(format!("there is no member {id}; `member list` shows them")));
        }
        let gone = BTreeSet::from([id.get()]);
        if !is_voter(metrics, id.get()) {
            return self.propose(ChangeMembers::RemoveNodes(gone), false).await;
        }
        let left: Vec<u64> = metrics.membership_config.voter_ids().filter(|voter| *voter != id.get()).collect();
        if left.is_empty() {
            return Err(refused(format!("member {id} is the only voter; a cluster without one cannot be")));
        }
        // A short deadline of the caller is no reason to say that a quorum is missing.
        self.check_reliable((&left, left.len() / 2 + 1), id.get(), None).await.map_err(|why| {
            let advice = "repair that one, or remove it first";
            refused(format!("without member {id} there is no quorum that can be reached ({why}); {advice}"))
        })?;
        if id == self.id() {
            return Err(self.give_way().await);
        }
        if Flaw::RemovedCounts.is_planted() {
            return already_done(metrics);
        }
        self.change_voters(ChangeMembers::RemoveVoters(gone), false).await
    }

    /// Hands over leadership, and gives the error that makes the caller ask the next leader. If the leader removed
    /// itself, the others would wait for an election timeout.
    async fn give_way(&self) -> ConsensusError {
        if self.hand_over(HAND_OVER_PATIENCE).await {
            no_quorum("leadership was handed over, so that another leader can remove this member")
        } else {
            refused(format!("member {} leads, and no other took over in time; ask again", self.id()))
        }
    }
}

fn change_of(kind: ChangeKind, id: Option<MemberId>) -> MembershipChange {
    MembershipChange { kind: kind.into(), id: id.map_or(0, MemberId::get), ..MembershipChange::default() }
}

pub(crate) fn refused(reason: String) -> ConsensusError {
    ConsensusError::Membership { reason }
}

fn index(metrics: &RaftMetrics) -> u64 {
    metrics.membership_config.log_id().as_ref().map_or(0, |log_id| log_id.index)
}

/// The result for a change that is already in force. It succeeds only if that is committed.
fn already_done(metrics: &RaftMetrics) -> Result<u64, ConsensusError> {
    if metrics.committed_membership_config.log_id() == metrics.membership_config.log_id() {
        Ok(index(metrics))
    } else {
        Err(no_quorum("the last change of membership is not committed yet"))
    }
}

pub(crate) fn is_voter(metrics: &RaftMetrics, id: u64) -> bool {
    metrics.membership_config.voter_ids().any(|voter| voter == id)
}

/// The last log index that the leader and this member are known to share.
pub(crate) fn matched(metrics: &RaftMetrics, id: u64) -> Option<u64> {
    let replication = metrics.replication.as_ref()?;
    replication.get(&id)?.as_ref().map(|log_id| log_id.index)
}

/// Whether a member has answered recently. The leader itself counts as reachable.
pub(crate) fn is_reachable(metrics: &RaftMetrics, id: u64, recent: Duration) -> bool {
    let answered: Option<&BTreeMap<u64, _>> = metrics.heartbeat.as_ref();
    id == metrics.id
        || answered.and_then(|answered| answered.get(&id)?.as_ref()).is_some_and(|at| at.elapsed() < recent)
}
