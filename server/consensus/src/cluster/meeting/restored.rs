//! The first start from a restored snapshot. Each restore makes a cluster of one. Operators who know etcd restore on
//! every member, and start all with the same `--cluster`. Only one of those clusters may serve.
//!
//! The restored member whose name sorts first begins, and records the other listed names as awaited. Empty members claim
//! their names. The other restored members set their data aside, and do the same.
//!
//! Invariants:
//! - A restored member begins only after each listed name before its own has answered that it is empty. So of two
//!   restored members, the later one never begins, even if they cannot reach each other.
//! - It does not begin while a listed member answers for another cluster.
//! - It does not begin while a running cluster lists its address. That cluster would end, with its newer data.
//! - It neither begins nor follows while a listed member answers for a snapshot of another revision.
//! - Until it begins, it serves no client. To the other members it says that it is starting, so that they found no
//!   cluster without it.

use std::time::Duration;

use futures::future::join_all;
use quorate_base::config::Start;
use quorate_proto::ClusterId;
use quorate_proto::peer::HelloResponse;
use tokio::time::{Instant, sleep};
use tonic::Status;

use crate::Leadership;
use crate::cluster::bootstrap::{Bootstrap, BootstrapError, refused};
use crate::cluster::founding::Starting;
use crate::cluster::membership::MembershipLock;
use crate::data_dir::{Mark, is_recovered};
use crate::peers::links::reason;
use crate::types::Node;

/// Pause between two rounds of questions.
const PAUSE: Duration = Duration::from_millis(100);

/// Members greet each other once a second, and a leader calls a silent member twice a second.
const LISTENING_MIN: Duration = Duration::from_secs(2);

/// What becomes of the data of this member.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Data {
    Kept,
    /// The member must stop, and start again as an empty one.
    SetAside,
}

impl Bootstrap {
    /// Returns at once, unless this is the first start after a restore. Call it before [`Bootstrap::run`].
    pub async fn settle_restore(&self) -> Result<Data, BootstrapError> {
        if !self.data_dir.has(Mark::Restored) {
            return Ok(Data::Kept);
        }
        match &self.start {
            Start::Single => self.hold_beside_running_cluster().await,
            Start::Join(address) => {
                return refused(format!(
                    "{} was restored, and would be a second cluster beside that of {address}; to begin the restored \
                     cluster here, start this member without --join; to join, move the directory aside",
                    self.data_dir.path().display()
                ));
            }
            Start::Cluster(listed) => {
                if self.wait_for_turn(listed).await? == Data::SetAside {
                    self.data_dir.set_aside()?;
                    return Ok(Data::SetAside);
                }
                self.await_listed(listed).await?;
            }
        }
        Mark::Restored.clear(self.data_dir.path())?;
        Ok(Data::Kept)
    }

    /// Returns if no running cluster lists this member's address. Otherwise only a new start looks again, so that a short
    /// outage of that cluster does not count as the operator's choice.
    async fn hold_beside_running_cluster(&self) {
        sleep(self.listening_time()).await;
        let Some((_, cluster)) = *self.local().foreign_call.lock() else { return };
        tracing::error!(
            "this member was restored, and does not serve: {}. If the restore replaces that cluster, stop its members, and \
             restart this one. Otherwise move this directory aside, and use --join",
            listed_by(cluster)
        );
        std::future::pending::<()>().await;
    }

    /// A running cluster calls each of its addresses several times within this time.
    fn listening_time(&self) -> Duration {
        LISTENING_MIN.max(self.links.timing.election_max)
    }

    /// Waits until this member may begin, or until another restored member has begun.
    async fn wait_for_turn(&self, listed: &[(String, String)]) -> Result<Data, BootstrapError> {
        let (own, mut logged) = (&self.local().name, String::new());
        let own_revision = self.consensus.restore_note().map(|note| note.from.get());
        let (began, listening) = (Instant::now(), self.listening_time());
        loop {
            let answers = join_all(self.others(listed).map(|(_, address)| self.links.hello(address))).await;
            // Empty members that were started first may have founded a cluster. It must not replace the restored data.
            if let Some(begun) =
                answers.iter().flatten().find(|answer| answer.awaited.contains(own) && is_recovered(answer.cluster_id))
            {
                return match other_snapshot(own_revision, begun.restored_from) {
                    Some(difference) => refused(format!("{} has begun the cluster: {difference}", begun.name)),
                    None => Ok(Data::SetAside),
                };
            }
            let obstacles = self.others(listed).zip(&answers).filter_map(|((name, address), answer)| {
                Some(format!("{name} at {address}: {}", obstacle(answer, name < own, own_revision)?))
            });
            let call = self.local().foreign_call.lock().filter(|(at, _)| at.elapsed() < listening);
            let obstacles = obstacles.chain(call.map(|(_, cluster)| listed_by(cluster))).collect::<Vec<_>>().join("; ");
            if obstacles.is_empty() && began.elapsed() >= listening {
                return Ok(Data::Kept);
            }
            if obstacles != logged && !obstacles.is_empty() {
                tracing::warn!(obstacles, "this member was restored, and waits so that no second cluster begins");
                logged = obstacles;
            }
            sleep(PAUSE).await;
        }
    }

    /// Records the addresses of this member, and the other listed names. A repetition after a crash does no harm.
    async fn await_listed(&self, listed: &[(String, String)]) -> Result<(), BootstrapError> {
        let mut leadership = self.consensus.leadership();
        let leads = leadership.wait_for(|now| matches!(now, Leadership::Leading { .. })).await.is_ok();
        let Some((known, others)) = self.known().await.filter(|_| leads) else { return Err(BootstrapError::Stopped) };
        // The restore may have recorded default addresses, at which the others would not find this member.
        self.record(self.own_node_or(&known)).await?;
        let is_new = |(name, _): &&(String, String)| others.iter().all(|other| other.name != *name);
        let awaited = self.others(listed).filter(is_new);
        let awaited: Vec<_> = awaited.map(|(name, address)| Node::awaited(name.clone(), address.clone())).collect();
        let lock = self.consensus.raft().extension::<MembershipLock>();
        let _locked = lock.0.lock().await;
        if awaited.is_empty() { Ok(()) } else { Ok(self.consensus.await_members(awaited).await?) }
    }
}

/// Why the answer of a listed member keeps a restored one from beginning. `goes_first`: its name sorts before.
fn obstacle(answer: &Result<HelloResponse, Status>, goes_first: bool, own_revision: Option<i64>) -> Option<String> {
    // Both members wait. If one ended instead, the other could begin, perhaps with the older data.
    if let Some(Starting::Restored(revision)) = answer.as_ref().err().and_then(Starting::of)
        && let Some(difference) = other_snapshot(own_revision, revision)
    {
        return Some(difference);
    }
    match answer {
        Ok(answer) => ClusterId::new(answer.cluster_id).map(|cluster| {
            format!(
                "it belongs to cluster {cluster}; if the restore replaces that, stop it and move its directory aside"
            )
        }),
        Err(status) if Starting::of(status) == Some(Starting::Opening) => Some(reason(status)),
        Err(status) if goes_first => Some(format!(
            "{}; it goes first if it was restored too, so start it, or start this member without --cluster if it is the \
             only restored one",
            reason(status)
        )),
        Err(_) => None,
    }
}

fn listed_by(cluster: u64) -> String {
    format!("a running member of cluster {cluster:016x} calls this peer address, and may have newer data")
}

/// Says so if two members were restored from different revisions.
fn other_snapshot(own: Option<i64>, other: Option<i64>) -> Option<String> {
    let (own, other) = own.zip(other).filter(|(own, other)| own != other)?;
    Some(format!(
        "it was restored from revision {other}, but this member from revision {own}; choose one, usually the higher. Stop \
         the members that have the other, move their directories aside, and start them again"
    ))
}
