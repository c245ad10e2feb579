//! `Admin`: questions and tasks for one member.
//!
//! Invariants:
//! - `Status` needs no quorum, so it works when there is none.
//! - A snapshot contains everything that was acknowledged before the call.
//! - `Status` needs no credentials, so that a client can look for a member that works. Its digest needs the right
//!   `cluster`: two digests in a row would let a stranger test guesses of the value that was written between them.

use std::sync::Arc;

use quorate_base::runtime::tasks::Work;
use quorate_member::access::caller;
use quorate_member::member::{Member, Reloaded, Weight};
use quorate_proto::v1::admin_server::Admin;
use quorate_proto::{MemberId, v1};
use quorate_state::accounts::Right;
use quorate_state::command::Principal;
use quorate_state::digest::DigestMark;
use tonic::{Request, Response};

use super::archive_stream;
use crate::answers::convert;
use crate::answers::errors::{Refusal, Result};
use crate::requests::deadline;
use crate::{Reply, ReplyStream};

pub struct AdminService(pub Arc<Member>);

async fn status(member: &Member, who: Principal) -> Result<v1::StatusResponse> {
    let read = member.read(Weight::Light, move |view| {
        let digest = view.may(&who, &Right::Cluster)?.is_ok().then(|| view.digest());
        let applied = view.applied().map_or(0, |applied| applied.index);
        Ok((view.revision(), view.compact_revision(), digest, applied, view.state_version(), view.counts()))
    });
    let (revision, compacted, digest, applied, state_version, counts) = read.await?;
    let status = member.consensus.status();
    let own = status.members.iter().find(|record| record.id == member.identity.member_id).cloned();
    let learner = own.as_ref().is_some_and(|own| own.learner);
    let disk = member.consensus.disk();
    Ok(v1::StatusResponse {
        header: Some(member.header(revision)),
        member: own.map(convert::member),
        leader_id: status.leader.map_or(0, MemberId::get),
        applied_index: applied.max(status.applied_index),
        committed_index: status.committed_index,
        last_log_index: status.last_log_index,
        last_log_term: member.consensus.last_log_id().map_or(0, |id| id.leader_id.term),
        compact_revision: compacted.get(),
        digest: digest.map_or(0, |mark| mark.digest),
        digest_index: digest.map_or(0, |mark| mark.index),
        store_bytes: member.consensus.store().bytes(),
        log_bytes: status.log_bytes,
        disk_free_bytes: member.disk_free_bytes(),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        state_version,
        keys: counts.keys,
        leases: counts.leases,
        watches: u64::try_from(member.hub.watches()).unwrap_or(u64::MAX),
        alarms: member.alarms(),
        learner,
        now_unix_ms: member.tasks.wall_ms(),
        slow_watches: member.hub.slow_watches() as u64,
        disk_reserve_bytes: disk.reserve_bytes(),
        quota_bytes: disk.quota_bytes().unwrap_or(0),
        voters: status.members.iter().filter(|record| !record.learner).count() as u64,
        recent_leader_changes: member.tasks.metrics.leader_changes.recent(),
    })
}

async fn digest(member: &Member, who: Principal, log_index: u64) -> Result<v1::DigestResponse> {
    let read = member.read_if(
        move |view| view.may(&who, &Right::Cluster),
        Weight::Light,
        |view| Ok((view.revision(), view.digest(), view.digests()?)),
    );
    let (revision, newest, stored) = read.await?;
    let mark: DigestMark = if log_index == 0 {
        newest
    } else {
        let kept = [newest].into_iter().chain(stored).find(|mark| mark.index == log_index);
        kept.ok_or_else(|| {
            Refusal::invalid(format!(
                "no digest is kept for log index {log_index}; digests are kept every 1024 indexes, the last 64 of them"
            ))
        })?
    };
    Ok(v1::DigestResponse { header: Some(member.header(revision)), log_index: mark.index, digest: mark.digest })
}

impl AdminService {
    /// Does work that blocks, for a caller with the right `cluster`. The check needs no quorum, because operators repair
    /// a cluster with these calls.
    async fn for_operator<T: Send + 'static>(&self, who: Principal, work: fn(&Member) -> T) -> Result<T> {
        self.0.check(&who, vec![Right::Cluster]).await?;
        let member = Arc::clone(&self.0);
        self.0.tasks.blocking(Work::Look, move || work(&member)).await.map_err(|_| Refusal::shutting_down())
    }
}

#[tonic::async_trait]
impl Admin for AdminService {
    type SnapshotStream = ReplyStream<v1::SnapshotChunk>;

    async fn status(&self, request: Request<v1::StatusRequest>) -> Reply<v1::StatusResponse> {
        Ok(Response::new(status(&self.0, caller(&request)).await?))
    }

    async fn digest(&self, request: Request<v1::DigestRequest>) -> Reply<v1::DigestResponse> {
        let who = caller(&request);
        Ok(Response::new(digest(&self.0, who, request.into_inner().log_index).await?))
    }

    async fn snapshot(&self, request: Request<v1::SnapshotRequest>) -> Reply<Self::SnapshotStream> {
        let deadline = deadline::of_request(request.metadata())?;
        if request.get_ref().serializable {
            self.0.check(&caller(&request), vec![Right::Snapshot]).await.map_err(Refusal::from)?;
        } else {
            // This takes the read barrier that the snapshot needs, too.
            self.0.authorise(&caller(&request), Right::Snapshot, deadline).await.map_err(Refusal::from)?;
        }
        Ok(Response::new(Box::pin(archive_stream::open(Arc::clone(&self.0)))))
    }

    async fn measure_disk(&self, request: Request<v1::MeasureDiskRequest>) -> Reply<v1::MeasureDiskResponse> {
        let took = self.for_operator(caller(&request), Member::measure_disk).await?;
        let took = took.map_err(|error| Refusal::member_failed(format!("the disk cannot be written: {error}")))?;
        Ok(Response::new(v1::MeasureDiskResponse { sync_us: u64::try_from(took.as_micros()).unwrap_or(u64::MAX) }))
    }

    async fn reload(&self, request: Request<v1::ReloadRequest>) -> Reply<v1::ReloadResponse> {
        let reloaded = self.for_operator(caller(&request), |member| member.operations.reload()).await?;
        let refused = |reason| Refusal::precondition(format!("the settings stay as they are: {reason}"));
        let Reloaded { applied, need_restart } = reloaded.map_err(refused)?;
        Ok(Response::new(v1::ReloadResponse { applied, need_restart }))
    }
}
