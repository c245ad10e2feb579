//! How a member comes into its cluster: alone, for the first time with others (`meeting.rs`), by joining, or after a
//! restart.
//!
//! Invariants:
//! - The cluster id is durable before Raft sends or receives anything in that cluster.
//! - An empty member refuses to enter a cluster that does not know its id. It may have voted there under an old id.
//! - An observer never asks for a vote, with or without its setting.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use quorate_base::config::Start;
use quorate_base::error::ConsensusError;
use quorate_base::net::addresses::is_same;
use quorate_base::runtime::latest;
use quorate_base::runtime::tasks::{Task, Tasks};
use quorate_proto::peer::HelloResponse;
use quorate_proto::v1::admin_client::AdminClient;
use quorate_proto::v1::cluster_client::ClusterClient;
use quorate_proto::{ClusterId, MemberId, v1};
use quorate_state::accounts::SecretHash;
use tokio::time::Instant;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Status};
use xxhash_rust::xxh3::xxh3_64;

use crate::Consensus;
use crate::cluster::founding::Acceptor;
use crate::cluster::membership::is_voter;
use crate::data_dir::{DataDir, DataDirError, Mark};
use crate::peers::links::{ANSWER_MAX, Links, LocalMember, reason};
use crate::types::Node;

/// Pause between two attempts to join.
pub(super) const PAUSE: Duration = Duration::from_millis(100);
/// Time for each attempt to be added or promoted.
pub(crate) const ATTEMPT: Duration = Duration::from_secs(10);

/// Why a member cannot come into a cluster. Another attempt does not help.
#[derive(Debug, thiserror::Error)]
pub enum BootstrapError {
    #[error(transparent)]
    DataDir(#[from] DataDirError),
    #[error(transparent)]
    Consensus(#[from] ConsensusError),
    /// The list of members is wrong, or a member in it.
    #[error("{0}")]
    Refused(String),
    #[error("stopped before this member belonged to a cluster")]
    Stopped,
}

/// Brings a member into its cluster. Cheap to clone.
#[derive(Clone)]
pub struct Bootstrap {
    pub consensus: Consensus,
    pub links: Arc<Links>,
    pub data_dir: Arc<DataDir>,
    /// The address for other members.
    pub peer_address: String,
    /// How an empty member begins.
    pub start: Start,
    /// An empty member joins as an observer.
    pub observer: bool,
    /// The first password of `root` in a cluster that this member founds.
    pub root_password: Option<SecretHash>,
    /// This member's part in choosing the founder.
    pub acceptor: Arc<Acceptor>,
}

/// The id of the cluster that this member begins.
#[expect(clippy::expect_used, clippy::missing_panics_doc, reason = "a number with its highest bit set is not 0")]
pub fn derive_cluster(founder: MemberId) -> ClusterId {
    let bytes = [&b"quorate cluster 1"[..], &founder.get().to_be_bytes()].concat();
    ClusterId::new(xxh3_64(&bytes) | (1 << 63)).expect("not 0")
}

pub(crate) fn refused<T>(reason: String) -> Result<T, BootstrapError> {
    Err(BootstrapError::Refused(reason))
}

impl Bootstrap {
    /// Returns once this member belongs to its cluster. Waits for other members as long as it takes.
    pub async fn run(self) -> Result<(), BootstrapError> {
        let tasks = self.consensus.parts.tasks.clone();
        tokio::select! {
            biased;
            () = tasks.stopped() => Err(BootstrapError::Stopped),
            done = self.come_in() => done,
        }
    }

    async fn come_in(self) -> Result<(), BootstrapError> {
        let belongs = self.local().cluster().is_some();
        let returns = belongs && self.consensus.is_initialised();
        match &self.start {
            _ if returns => {}
            Start::Single => self.begin_alone().await?,
            Start::Cluster(listed) => self.meet(listed).await?,
            Start::Join(_) if belongs => {}
            Start::Join(address) => self.join(address).await?,
        }
        self.secure().await?;
        let (tasks, runtime) = (&self.consensus.parts.tasks, &self.consensus.parts.runtime);
        if returns {
            self.check_return().await?;
            tasks.spawn_until_stopped(Task::ComeBack, runtime, self.clone().come_back());
        }
        tasks.spawn_until_stopped(Task::Strangers, runtime, self.clone().watch_strangers());
        let old_members = self.data_dir.old_members()?;
        if !old_members.is_empty() {
            tasks.spawn_until_stopped(Task::Strangers, runtime, self.clone().seek_replaced(old_members));
        }
        if belongs && matches!(self.start, Start::Cluster(_)) {
            tasks.spawn_until_stopped(Task::Strangers, runtime, self.clone().seek_listed());
        }
        if !matches!(self.start, Start::Single) && !self.is_founder() && !self.observer {
            tasks.spawn_until_stopped(Task::Join, runtime, self.clone().ask_for_vote());
        }
        if self.acceptor.is_open() { self.complete().await } else { Ok(()) }
    }

    pub(crate) fn local(&self) -> &LocalMember {
        &self.links.local
    }

    pub(crate) fn own_node(&self) -> Node {
        Node {
            name: self.local().name.clone(),
            peer_address: self.peer_address.clone(),
            client_address: self.local().client_address.clone(),
            observer: false,
        }
    }

    pub(crate) fn belong(&self, cluster: ClusterId) -> Result<(), BootstrapError> {
        self.data_dir.set_cluster(cluster)?;
        self.local().set_cluster(cluster);
        Ok(())
    }

    /// Begins a cluster with this member only. Others join it, or claim their names in it.
    pub(crate) async fn begin_alone(&self) -> Result<(), BootstrapError> {
        if self.root_password.is_some() {
            self.data_dir.set(Mark::Unsecured)?;
        }
        let cluster = derive_cluster(self.local().id);
        self.belong(cluster)?;
        if !self.consensus.is_initialised() {
            tracing::info!(%cluster, "beginning the cluster");
            self.consensus.initialise(BTreeMap::from([(self.local().id, self.own_node())])).await?;
        }
        self.secure().await
    }

    /// A client for the member at this client address, and the request to add this member, described by `node`.
    pub(crate) fn request_to_add(
        &self,
        address: &str,
        node: Node,
    ) -> Result<(ClusterClient<Channel>, v1::MemberAddRequest), BootstrapError> {
        let channel = self.client_port(address)?;
        let Node { name, peer_address, client_address, observer } = node;
        let member =
            v1::Member { id: self.local().id.get(), name, peer_address, client_address, learner: true, observer };
        let state_version_max = self.local().versions.max;
        let request = v1::MemberAddRequest { member: Some(member), state_version_max };
        Ok((ClusterClient::new(channel), request))
    }

    pub(super) fn client_port(&self, address: &str) -> Result<Channel, BootstrapError> {
        let endpoint = Endpoint::from_shared(format!("http://{address}"))
            .or_else(|_| refused(format!("{address:?} is no address; write the host:port of a client port")))?
            .timeout(ATTEMPT);
        Ok(self.links.tls.clients.channel(&endpoint, ANSWER_MAX))
    }

    /// Joins through the peer port of the member behind this client port.
    async fn join_by_peer_port(&self, client_port: Channel, own: Node) -> Result<ClusterId, Status> {
        let status = AdminClient::new(client_port).status(v1::StatusRequest {}).await?.into_inner();
        let address = status.member.map(|member| member.peer_address).unwrap_or_default();
        self.claim(&address, own, true).await
    }

    /// Greets `address` as a peer port, after it has failed as a client port with `refusal`. A member with a certificate
    /// must join there if the client port demands certificates of another CA.
    async fn greet_peer_port(&self, address: &str, refusal: Status) -> Result<HelloResponse, Status> {
        let may_join_there = self.links.tls.peers.is_required();
        if !may_join_there && refusal.code() != Code::Unimplemented {
            return Err(refusal);
        }
        match self.links.hello(address).await {
            Ok(hello) if may_join_there => Ok(hello),
            Ok(_) => Err(Status::invalid_argument("this is its peer port; name its client port in --join")),
            Err(_) if refusal.code() != Code::Unimplemented => Err(refusal),
            Err(status) if status.code() == Code::Unimplemented => {
                Err(Status::invalid_argument("it is no member of Quorate; check the address in --join"))
            }
            // The member may be starting.
            Err(status) => Err(status),
        }
    }

    /// Whether another member lists this one at another peer address, as after a wrong `MemberUpdate`. No leader can tell
    /// this member of that change.
    pub(crate) async fn is_listed_elsewhere(&self, own: &Node, others: &[Node]) -> bool {
        let answers = join_all(others.iter().map(|other| self.links.hello(&other.peer_address))).await;
        let mut listed = answers.into_iter().flatten().map(|answer| answer.asker_peer_address);
        listed.any(|address| !address.is_empty() && !is_same(&address, &own.peer_address))
    }

    /// Asks the member at this client address to add this one to its cluster.
    async fn join(&self, address: &str) -> Result<(), BootstrapError> {
        loop {
            let status = match self.ask_to_be_added(address).await? {
                Ok(cluster) => {
                    tracing::info!(%cluster, observer = self.observer, "added to the cluster as a learner");
                    return self.belong(cluster);
                }
                Err(status) => status,
            };
            if !is_passing(status.code()) {
                return refused(format!("{address} refuses to add this member: {}", reason(&status)));
            }
            tracing::info!(address, reason = reason(&status), "waiting to be added to the cluster");
            tokio::time::sleep(PAUSE).await;
        }
    }

    /// One attempt to join. The inner error is the answer of the other member.
    async fn ask_to_be_added(&self, address: &str) -> Result<Result<ClusterId, Status>, BootstrapError> {
        let own = || Node { observer: self.observer, ..self.own_node() };
        // A kept connection would not say each time why it failed.
        let (mut client, request) = self.request_to_add(address, own())?;
        Ok(match client.member_add(request).await {
            Ok(answer) => {
                let header = answer.into_inner().header.unwrap_or_default();
                let Some(cluster) = ClusterId::new(header.cluster_id) else {
                    return refused(format!("{address} does not say which cluster it belongs to"));
                };
                Ok(cluster)
            }
            Err(status) if needs_user(&status) => self.join_by_peer_port(self.client_port(address)?, own()).await,
            Err(status) => match self.greet_peer_port(address, status).await {
                Ok(_) => self.claim(address, own(), true).await,
                Err(status) => Err(status),
            },
        })
    }

    /// Asks for a vote until this member has one. It gets one when it has caught up.
    async fn ask_for_vote(self) -> Result<(), BootstrapError> {
        if self.known().await.is_none_or(|(own, _)| own.observer) {
            return Ok(());
        }
        let id = self.local().id;
        let has_vote = || self.local().metrics().is_some_and(|metrics| is_voter(&metrics, id.get()));
        while !has_vote() {
            match self.consensus.promote(id, Instant::now() + ATTEMPT).await {
                Ok(_) => break,
                Err(error) => tracing::info!(%error, "not a voter yet"),
            }
            tokio::time::sleep(PAUSE).await;
        }
        Ok(())
    }
}

/// Whether a client port has refused a member because of access control. Members have no users, so they then ask
/// the peer port: see `admission.rs`.
pub(crate) fn needs_user(refusal: &Status) -> bool {
    matches!(refusal.code(), Code::Unauthenticated | Code::PermissionDenied)
}

/// Whether the same request can succeed later.
fn is_passing(code: Code) -> bool {
    matches!(
        code,
        Code::Unavailable
            | Code::DeadlineExceeded
            | Code::ResourceExhausted
            | Code::Cancelled
            | Code::Unknown
            | Code::Aborted
    )
}

/// Stops the member when it learns that it was removed, and keeps it from starting again. The error is the reason.
pub async fn stop_when_removed(
    consensus: Consensus,
    local: Arc<LocalMember>,
    data_dir: Arc<DataDir>,
    tasks: Tasks,
) -> Result<(), String> {
    tokio::select! {
        biased;
        () = tasks.stopped() => return Ok(()),
        () = reported_removal(consensus.removed(), local.removed()) => {}
    }
    if tasks.is_stopping() {
        return Ok(());
    }
    data_dir.set_removed().map_err(|error| error.to_string())?;
    Err(format!(
        "member {} was removed from its cluster and stops; to bring it back, move its directory aside and start it with --join",
        local.id
    ))
}

/// Completes when one of the channels reports that this member was removed. A sender that ends, for example because the
/// disk failed, reports nothing.
async fn reported_removal(seen: latest::Receiver<bool>, told: latest::Receiver<bool>) {
    tokio::select! {
        () = becomes_true(seen) => {}
        () = becomes_true(told) => {}
    }
}

async fn becomes_true(mut reported: latest::Receiver<bool>) {
    if reported.wait_for(|removed| *removed).await.map(drop).is_err() {
        std::future::pending::<()>().await;
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    /// The observer ends with Raft, and its end used to count as a report. So a member whose disk was full noted that
    /// it was removed, and did not start again.
    #[tokio::test]
    async fn a_channel_that_ends_reports_no_removal() {
        let (seen, told) = (latest::Sender::new(false), latest::Sender::new(false));
        let mut waiting = Box::pin(reported_removal(seen.subscribe(), told.subscribe()));
        assert!(waiting.as_mut().now_or_never().is_none());
        drop(seen);
        assert!(waiting.as_mut().now_or_never().is_none());
        drop(told);
        assert!(waiting.as_mut().now_or_never().is_none());

        for first in [true, false] {
            let (seen, told) = (latest::Sender::new(false), latest::Sender::new(false));
            let waiting = reported_removal(seen.subscribe(), told.subscribe());
            let (teller, other) = if first { (seen, told) } else { (told, seen) };
            drop(other);
            teller.send_replace(true);
            waiting.await;
        }
    }
}
