//! Ends the members of a cluster that a restored or forced one has replaced. Both would grant the same locks.
//!
//! Each recovery keeps the origin of its data, and begins at a higher revision than all earlier ones. A member is replaced
//! when a later cluster of its origin answers at an address of its member list, or lists its address. So this guard works
//! for the clients of all APIs, and a restored copy at other addresses ends no member.
//!
//! Invariants:
//! - A member that has seen this does not start again with its data, unless it is forced itself.
//! - A member that returns greets all others before it serves, because the old voters may all come back with their data.
//! - An earlier cluster never ends a later one.

use futures::future::join_all;
use quorate_proto::peer::{self, HelloRequest, HelloResponse};
use quorate_proto::{ClusterId, MemberId, Revision};
use quorate_state::outcome::Fault;
use quorate_state::store::Store as _;
use quorate_state::view::View;

use crate::Consensus;
use crate::cluster::bootstrap::{Bootstrap, BootstrapError};
use crate::data_dir::{DataDir, DataDirError, Mark, is_recovered};
use crate::peers::links::{ANSWER_MAX, DISTANT_ANSWER_MAX, Links, answered};
use crate::store::rocks::RocksStore;
use crate::types::RaftMetrics;

/// The place of a cluster among those that descend from the same founded one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Lineage {
    pub cluster: u64,
    /// The id of the founded cluster.
    pub origin: u64,
    /// 0 in the founded cluster.
    pub first_revision: Revision,
}

impl Lineage {
    pub fn of(store: &RocksStore, cluster: u64) -> Result<Self, Fault> {
        let view = View::new(store.snapshot())?;
        let first_revision = view.restore_note()?.map_or(Revision::ZERO, |note| note.to);
        Ok(Self { cluster, origin: view.origin()?.unwrap_or(cluster), first_revision })
    }

    pub fn replaces(self, other: Self) -> bool {
        self.origin == other.origin && self.first_revision > other.first_revision
    }

    fn precedes(self, told: peer::Lineage) -> bool {
        Self { origin: told.origin, first_revision: Revision(told.first_revision), ..self }.replaces(self)
    }

    /// Whether a successor has answered at the address of the member `listed`.
    pub fn is_replaced_by(self, listed: u64, answer: &HelloResponse) -> bool {
        if [0, self.cluster].contains(&answer.cluster_id) || !is_recovered(answer.cluster_id) {
            return false;
        }
        match answer.lineage {
            Some(told) => self.precedes(told),
            // An older program tells no lineage. But a forced member keeps its id.
            None => {
                answer.member_id == listed && answer.restored_from.is_none_or(|from| from >= self.first_revision.get())
            }
        }
    }
}

impl Consensus {
    /// It reads the store. `None`: the store is damaged, which has its own alarm.
    pub fn lineage(&self, cluster: ClusterId) -> Option<Lineage> {
        let lineage = Lineage::of(&self.store(), cluster.get());
        lineage.inspect_err(|error| tracing::error!(%error, "the origin of the cluster cannot be read")).ok()
    }

    pub(crate) fn told_lineage(&self) -> Option<peer::Lineage> {
        let store = self.store();
        let origin = View::new(store.snapshot()).ok()?.origin().ok()??;
        Some(peer::Lineage { origin, first_revision: self.restore_note()?.to.get() })
    }
}

/// Fails if a successor has answered at the address of the member `listed`.
pub(crate) fn check(
    consensus: &Consensus,
    data_dir: &DataDir,
    listed: MemberId,
    answer: &HelloResponse,
) -> Result<(), DataDirError> {
    let own = data_dir.identity().cluster.filter(|own| own.get() != answer.cluster_id);
    if own.and_then(|own| consensus.lineage(own)).is_some_and(|own| own.is_replaced_by(listed.get(), answer)) {
        tracing::error!(
            name = answer.name,
            "a member of a restored or forced cluster has taken the place of an old one"
        );
        return Err(data_dir.end_as_replaced());
    }
    Ok(())
}

/// Tells this cluster's lineage to a member of another one at a listed address. That member may list none of this cluster.
pub(crate) async fn tell(consensus: &Consensus, links: &Links, address: &str) {
    if let (Some(lineage), Ok(mut peer)) = (consensus.told_lineage(), links.connect(address)) {
        let greeting = HelloRequest { lineage: Some(lineage), ..links.local.hello() };
        // The next round of greetings makes up for a failure.
        let _ = answered(DISTANT_ANSWER_MAX, peer.hello(greeting)).await;
    }
}

/// The other end of [`tell`]. The next round of greetings finds the mark, and ends the member.
pub(crate) fn note_caller(consensus: &Consensus, data_dir: &DataDir, told: peer::Lineage) -> Result<(), DataDirError> {
    let own = data_dir.identity().cluster.and_then(|own| consensus.lineage(own));
    if own.is_some_and(|own| own.precedes(told)) { data_dir.set(Mark::Replaced) } else { Ok(()) }
}

impl Bootstrap {
    pub(crate) async fn refuse_if_replaced(&self) -> Result<(), BootstrapError> {
        // Raft reports the members of its log only once it runs. An error means that it has ended.
        let has_log = self.consensus.last_log_id().is_some();
        let is_known = |now: &RaftMetrics| !has_log || now.membership_config.nodes().next().is_some();
        self.consensus.raft().metrics().wait_for(is_known).await.map(drop).map_err(|_| BootstrapError::Stopped)?;
        let mut others = self.consensus.status().members;
        let observes = others.iter().any(|member| member.observer && member.id == self.local().id);
        others.retain(|member| member.id != self.local().id);
        // Two round trips between voters fit into an election timeout, and a new connection takes up to four.
        let near = (2 * self.links.timing.election_min).max(ANSWER_MAX);
        let greetings = others.iter().map(|other| {
            let patience = if observes || other.observer { DISTANT_ANSWER_MAX } else { near };
            self.links.hello_within(&other.peer_address, patience)
        });
        for (other, answer) in others.iter().zip(join_all(greetings).await) {
            answer.map_or(Ok(()), |answer| check(&self.consensus, &self.data_dir, other.id, &answer))?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_later_cluster_of_the_same_origin_is_a_successor() {
        let own = Lineage { cluster: 5, origin: 9, first_revision: Revision(100) };
        let answer = HelloResponse { member_id: 1, cluster_id: 6, ..HelloResponse::default() };
        for (origin, first_revision, replaces) in [(9, 101, true), (9, 99, false), (8, 101, false)] {
            let told = HelloResponse { lineage: Some(peer::Lineage { origin, first_revision }), ..answer.clone() };
            assert_eq!([1, 2].map(|listed| own.is_replaced_by(listed, &told)), [replaces; 2]);
        }
        for (restored_from, replaces) in [(None, true), (Some(100), true), (Some(7), false)] {
            let older_program = HelloResponse { restored_from, ..answer.clone() };
            assert_eq!([1, 2].map(|listed| own.is_replaced_by(listed, &older_program)), [replaces, false]);
        }
    }
}
