//! A member that returns with other addresses than its cluster knows.
//!
//! Invariants:
//! - A single member changes its own record. In a larger cluster, the leader changes it.
//! - The peer address changes only while no leader finds the member at the old one. If the leader finds it there, the
//!   member at the new address is a copy, and is refused.
//! - The client address changes only once a leader finds the member, so that a copy cannot change it.
//! - Only a member of the same cluster is asked. Another cluster would take the request for a join.

use std::time::Duration;

use quorate_base::config::Start;
use quorate_base::error::ConsensusError;
use quorate_base::net::addresses::is_usable;
use quorate_proto::v1::admin_client::AdminClient;
use quorate_proto::{ClusterId, v1};
use tokio::time::Instant;
use tonic::Status;
use tonic::transport::Channel;

use crate::cluster::bootstrap::{ATTEMPT, Bootstrap, BootstrapError, needs_user};
use crate::types::Node;
use crate::{Leadership, MemberRecord};

/// Pause before each attempt. Meanwhile, a leader that knows the right address finds this member.
const PAUSE: Duration = Duration::from_secs(1);

impl Bootstrap {
    /// Returns once the cluster knows the addresses of this member.
    pub(crate) async fn come_back(self) -> Result<(), BootstrapError> {
        let mut logged = String::new();
        loop {
            let Some((known, others)) = self.known().await else { return Ok(()) };
            if others.is_empty() {
                let own = self.own_node_or(&known);
                return if own == known { Ok(()) } else { Ok(self.move_alone(own).await?) };
            }
            tokio::time::sleep(PAUSE).await;
            // An earlier request may have changed the record meanwhile.
            let Some((known, others)) = self.known().await else { return Ok(()) };
            let (own, leads) = (self.own_node_or(&known), self.leads());
            let is_found = self.consensus.contacts().heard_any().is_some() || leads && self.is_at(&known, &own).await;
            if own == known && is_found {
                return Ok(());
            }
            let wanted = Node { peer_address: self.peer_address_for(&known, &own, is_found), ..own };
            let moves = wanted.peer_address != known.peer_address;
            let asked = match (is_found, moves) {
                (true, _) if wanted == known => return Ok(()),
                (true, _) => self.record(wanted.clone()).await.map_err(|error| error.to_string()),
                (false, true) if leads => self.record(wanted.clone()).await.map_err(|error| error.to_string()),
                (false, true) => self.ask_to_record(&wanted, &others).await?,
                (false, false) if self.is_listed_elsewhere(&wanted, &others).await => {
                    self.ask_to_record(&wanted, &others).await?
                }
                // Only a leader can change the client address, and none has found this member yet.
                (false, false) => continue,
            };
            match asked {
                Ok(()) => tracing::info!(before = ?known, now = ?wanted, "the others know the new address"),
                Err(reason) if reason != logged => {
                    tracing::warn!(before = ?known, now = ?wanted, reason, "the others do not know the new address yet");
                    logged = reason;
                }
                Err(_) => {}
            }
        }
    }

    /// The record that the cluster should have. An address that the settings do not name stays as it is.
    pub(super) fn own_node_or(&self, known: &Node) -> Node {
        let mut own = Node { observer: known.observer, ..self.own_node() };
        for (address, known) in
            [(&mut own.peer_address, &known.peer_address), (&mut own.client_address, &known.client_address)]
        {
            if address.is_empty() {
                address.clone_from(known);
            }
        }
        own
    }

    fn peer_address_for(&self, known: &Node, own: &Node, is_found: bool) -> String {
        // The others may know this member by the address in their lists, or by the address that it announced.
        let listed = match &self.start {
            Start::Cluster(listed) => listed.iter().find(|(name, _)| *name == own.name).map(|(_, address)| address),
            Start::Single | Start::Join(_) => None,
        };
        let stays = is_found || listed == Some(&known.peer_address);
        if stays && is_usable(&known.peer_address) { known.peer_address.clone() } else { own.peer_address.clone() }
    }

    /// A member wins an election with its own calls. So that proves nothing about the address at which others call it.
    async fn is_at(&self, known: &Node, own: &Node) -> bool {
        self.peer_address_for(known, own, false) == known.peer_address
            || self.links.hello(&known.peer_address).await.is_ok_and(|answer| answer.member_id == self.local().id.get())
    }

    fn leads(&self) -> bool {
        matches!(*self.consensus.leadership().borrow(), Leadership::Leading { .. })
    }

    /// For the only member of a cluster. It becomes the leader soon after Raft starts.
    async fn move_alone(&self, own: Node) -> Result<(), ConsensusError> {
        let mut leadership = self.consensus.leadership();
        if leadership.wait_for(|now| matches!(now, Leadership::Leading { .. })).await.is_err() {
            return Ok(());
        }
        self.record(own).await
    }

    /// Changes the record through the leader, which has found this member, or is this member.
    pub(super) async fn record(&self, own: Node) -> Result<(), ConsensusError> {
        let Node { name, peer_address, client_address, observer } = own;
        let member = MemberRecord { id: self.local().id, name, peer_address, client_address, learner: false, observer };
        let state_version_max = self.local().versions.max;
        self.consensus.add_learner(member, state_version_max, Instant::now() + ATTEMPT).await.map(drop)
    }

    /// The cluster's record of this member, and those of the others. `None`: Raft has ended.
    pub(super) async fn known(&self) -> Option<(Node, Vec<Node>)> {
        let id = self.local().id.get();
        let mut metrics = self.consensus.raft().metrics();
        let now = metrics.wait_for(|now| now.membership_config.membership().get_node(&id).is_some()).await.ok()?;
        let membership = now.membership_config.membership();
        let others = membership.nodes().filter(|(other, _)| **other != id);
        Some((membership.get_node(&id)?.clone(), others.map(|(_, node)| node.clone()).collect()))
    }

    /// Asks the others, at their client addresses, to change the record. The inner error is the last refusal.
    async fn ask_to_record(&self, own: &Node, others: &[Node]) -> Result<Result<(), String>, BootstrapError> {
        let mut refused = "no other member has a client address".to_owned();
        for other in others.iter().filter(|other| is_usable(&other.client_address)) {
            let (mut client, request) = self.request_to_add(&other.client_address, own.clone())?;
            let port = self.client_port(&other.client_address)?;
            let added = async {
                self.refuse_other_cluster(port).await?;
                client.member_add(request).await
            };
            let asked = match added.await {
                Err(status) if needs_user(&status) => {
                    self.claim(&other.peer_address, own.clone(), true).await.map(drop)
                }
                asked => asked.map(drop),
            };
            match asked {
                Ok(()) => return Ok(Ok(())),
                Err(status) => refused = format!("{}: {}", other.name, status.message()),
            }
        }
        Ok(Err(refused))
    }

    async fn refuse_other_cluster(&self, client_port: Channel) -> Result<(), Status> {
        let header = AdminClient::new(client_port).status(v1::StatusRequest {}).await?.into_inner().header;
        if ClusterId::new(header.unwrap_or_default().cluster_id) == self.local().cluster() {
            return Ok(());
        }
        Err(Status::failed_precondition("another cluster answers at its address"))
    }
}
