//! The calls of this member to the leader, and to other members.
//!
//! Invariants:
//! - Large writes have a separate connection. So renewals, barriers and small writes never wait behind them, also
//!   on a link that is thin or drops large packets.

use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use quorate_base::error::ConsensusError;
use quorate_base::runtime::latest;
use quorate_base::runtime::tasks::Tasks;
use quorate_proto::MemberId;
use tokio::time::Instant;

use super::lane::CallLane;
use super::{LeaderAnswer, LeaderCall, Peers};
use crate::apply::applier::Raft;
use crate::cluster::state_version::AllowedVersions;
use crate::peers::leader_end::StreamEnd;
use crate::peers::links::{Links, Purpose};
use crate::store::disk_space::{DiskReports, DiskSpace};

/// A call of this size fits into one packet on each link that carries IPv6.
const SMALL_BYTES_MAX: usize = 1_000;
/// Lost writes are an alarm for this long, or until another large one is answered.
const LOSS_KEPT: Duration = Duration::from_secs(30);

pub struct LeaderStream {
    small: Arc<CallLane>,
    large: Arc<CallLane>,
    pub(crate) links: Arc<Links>,
    pub(crate) disks: DiskReports,
}

impl LeaderStream {
    pub fn new(links: Arc<Links>) -> Self {
        let [small, large] =
            [Purpose::Forward, Purpose::ForwardLarge].map(|purpose| Arc::new(CallLane::new(links.clone(), purpose)));
        Self { small, large, links, disks: DiskReports::default() }
    }

    /// The last stream that ended although no other leader was known.
    pub fn ends(&self) -> latest::Receiver<Option<StreamEnd>> {
        self.small.ends.subscribe()
    }

    /// Keeps the streams to the leader until the member stops.
    pub async fn run(self: Arc<Self>, raft: Raft, disk: Arc<DiskSpace>, tasks: Tasks) -> Result<(), String> {
        futures::future::join_all([&self.small, &self.large].map(|lane| lane.run(&raft, &disk, &tasks))).await;
        Ok(())
    }
}

impl Peers for LeaderStream {
    fn ask(
        &self,
        leader: MemberId,
        call: LeaderCall,
        deadline: Instant,
    ) -> BoxFuture<'_, Result<LeaderAnswer, ConsensusError>> {
        let lane = if call.bytes() > SMALL_BYTES_MAX { &self.large } else { &self.small };
        Box::pin(lane.ask(leader, call, deadline))
    }

    fn free_bytes(&self, member: MemberId) -> Option<u64> {
        self.disks.free_bytes(member)
    }

    fn lasting_failure(&self) -> Option<String> {
        if let Some(reason) = self.small.lasting_failure() {
            return Some(format!(
                "cannot connect to it ({reason}), so it serves no write; check the leader's peer-advertise and the firewall"
            ));
        }
        // A lost leader, or a cut link, ends both streams.
        let (lost, small_opened) = self.large.last_loss().zip(self.small.open_since())?;
        (small_opened < lost && lost.elapsed() < LOSS_KEPT)
            .then(|| "its larger writes do not reach it; check whether the link drops large packets (MTU)".to_owned())
    }

    fn report<'a>(
        &'a self,
        member: MemberId,
        address: &'a str,
        body: bytes::Bytes,
    ) -> BoxFuture<'a, Result<bytes::Bytes, String>> {
        let (target, asked) = ((member.get(), address), quorate_proto::peer::Frame { body, vitals: None });
        Box::pin(async move {
            Ok(self.links.call(target, Purpose::Report, asked, async |mut peer, it| peer.report(it).await).await?.body)
        })
    }

    fn probe<'a>(
        &'a self,
        member: MemberId,
        address: &'a str,
        body: bytes::Bytes,
    ) -> BoxFuture<'a, Result<bytes::Bytes, String>> {
        let (target, check) = ((member.get(), address), quorate_proto::peer::Frame { body, vitals: None });
        Box::pin(async move {
            Ok(self.links.call(target, Purpose::Report, check, async |mut peer, it| peer.probe(it).await).await?.body)
        })
    }

    fn hello<'a>(&'a self, address: &'a str) -> BoxFuture<'a, Option<quorate_proto::peer::HelloResponse>> {
        Box::pin(async { self.links.hello(address).await.ok() })
    }

    fn allowed_versions<'a>(
        &'a self,
        id: MemberId,
        address: &'a str,
    ) -> BoxFuture<'a, Result<AllowedVersions, String>> {
        Box::pin(self.links.allowed_versions(id, address))
    }
}
