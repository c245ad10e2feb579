//! Ends the members of a cluster that a forced one has replaced. Both would grant the same locks.
//!
//! A forced member keeps its id, and gets a new cluster id. The old members still list it, and see that in its greeting.
//! So this guard works for the clients of all APIs, but only while the old members can reach the forced one.
//!
//! Invariants:
//! - A member that has seen this does not start again with its data, unless it is forced itself.
//! - A member that returns greets the observers before it serves. An observer is the usual successor, and its old voters
//!   may all come back with their data.

use futures::future::join_all;
use quorate_proto::MemberId;
use quorate_proto::peer::HelloResponse;

use crate::cluster::bootstrap::{Bootstrap, BootstrapError};
use crate::data_dir::{DataDir, DataDirError, Mark, is_recovered};
use crate::types::RaftMetrics;

/// Fails if the member `id` has answered as a member of a forced cluster.
pub(crate) fn check(data_dir: &DataDir, id: MemberId, answer: &HelloResponse) -> Result<(), DataDirError> {
    let is_other = data_dir.identity().cluster.is_some_and(|own| own.get() != answer.cluster_id);
    if answer.member_id == id.get() && answer.cluster_id != 0 && is_other && is_recovered(answer.cluster_id) {
        tracing::error!(name = answer.name, "a member of this cluster was forced into a new one");
        data_dir.set(Mark::Replaced)?;
        return data_dir.refuse_outdated();
    }
    Ok(())
}

impl Bootstrap {
    pub(crate) async fn refuse_if_replaced(&self) -> Result<(), BootstrapError> {
        // Raft reports the members of its log only once it runs. An error means that it has ended.
        let has_log = self.consensus.last_log_id().is_some();
        let is_known = |now: &RaftMetrics| !has_log || now.membership_config.nodes().next().is_some();
        self.consensus.raft().metrics().wait_for(is_known).await.map(drop).map_err(|_| BootstrapError::Stopped)?;
        let mut observers = self.consensus.status().members;
        observers.retain(|member| member.observer && member.id != self.local().id);
        let answers = join_all(observers.iter().map(|observer| self.links.hello(&observer.peer_address))).await;
        for (observer, answer) in observers.iter().zip(answers) {
            answer.map_or(Ok(()), |answer| check(&self.data_dir, observer.id, &answer))?;
        }
        Ok(())
    }
}
