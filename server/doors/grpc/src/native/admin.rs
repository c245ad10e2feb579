//! `Admin`: questions and tasks for one member.
//!
//! Invariants:
//! - `Status` needs no quorum, so it works when there is none.
//! - A snapshot contains everything that was acknowledged before the call.
//! - `Status` needs no credentials, so that a client can look for a member that works. Its digest needs the right
//!   `cluster`: two digests in a row would let a stranger test guesses of the value that was written between them.

use futures::TryStreamExt as _;
use quorate_member::{Call, Freshness, Needs, Reloaded, Weight};
use quorate_proto::v1::admin_server::Admin;
use quorate_proto::{MemberId, v1};
use quorate_state::digest::DigestMark;
use quorate_state::versions::STATE_VERSION;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Request;

use super::unary;
use crate::answers::convert;
use crate::answers::errors::{Refusal, Result};
use crate::{Reply, ReplyStream};

/// `StatusResponse.api_level` says what each level has.
const API_LEVEL: u32 = 3;

pub struct AdminService;

async fn status(call: Call, _: v1::StatusRequest) -> Result<v1::StatusResponse> {
    let sender = call.sender();
    let read = call.read(Freshness::LOCAL, Needs::Nothing, Weight::Light, move |view| {
        let digest = sender.has(view, &Needs::CLUSTER)?.then(|| view.digest());
        let applied = view.applied().map_or(0, |applied| applied.index);
        Ok((view.revision(), view.compact_revision(), digest, applied, view.state_version(), view.counts()))
    });
    let (revision, compacted, digest, applied, state_version, counts) = read.await?;
    let (status, tasks) = (call.member().status(), call.member().tasks());
    Ok(v1::StatusResponse {
        header: Some(call.header(revision)),
        member: status.own().cloned().map(convert::member),
        leader_id: status.leader.map_or(0, MemberId::get),
        applied_index: applied.max(status.applied_index),
        committed_index: status.committed_index,
        last_log_index: status.last_log_index,
        last_log_term: status.last_log_term,
        compact_revision: compacted.get(),
        digest: digest.map_or(0, |mark| mark.digest),
        digest_index: digest.map_or(0, |mark| mark.index),
        store_bytes: status.store_bytes,
        log_bytes: status.log_bytes,
        disk_free_bytes: status.disk_free_bytes,
        version: env!("CARGO_PKG_VERSION").to_owned(),
        state_version,
        keys: counts.keys,
        leases: counts.leases,
        watches: status.watches,
        alarms: status.alarms.iter().map(ToString::to_string).collect(),
        learner: status.own().is_some_and(|own| own.learner),
        now_unix_ms: tasks.clock.machine_ms(),
        slow_watches: status.slow_watches,
        disk_reserve_bytes: status.disk_reserve_bytes,
        quota_bytes: status.quota_bytes.unwrap_or(0),
        voters: status.voters(),
        recent_leader_changes: tasks.metrics.leader_changes.recent(),
        api_level: API_LEVEL,
        newest_state_version: STATE_VERSION,
        compacted_by_client: call.member().is_compacted_by_client(),
        last_write_unix_ms: status.last_write_unix_ms,
        data_age_ms: status.data_age_ms.filter(|_| status.is_observer()),
        door_settings: call.member().shared_settings().of_doors().into_iter().collect(),
    })
}

async fn overview(call: Call, _: v1::OverviewRequest) -> Result<v1::OverviewResponse> {
    let members = call.overview().await?.into_iter().map(|(record, report)| v1::overview_response::Entry {
        member: Some(convert::member(record)),
        error: report.as_ref().err().cloned().unwrap_or_default(),
        report: report.ok(),
    });
    let status = call.member().status();
    let (header, leader_id) = (Some(call.header(status.revision)), status.leader.map_or(0, MemberId::get));
    Ok(v1::OverviewResponse { header, leader_id, members: members.collect() })
}

async fn digest(call: Call, v1::DigestRequest { log_index }: v1::DigestRequest) -> Result<v1::DigestResponse> {
    let read = call.read(Freshness::LOCAL, Needs::CLUSTER, Weight::Light, |view| {
        Ok((view.revision(), view.digest(), view.digests()?))
    });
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
    Ok(v1::DigestResponse { header: Some(call.header(revision)), log_index: mark.index, digest: mark.digest })
}

async fn snapshot(call: Call, request: v1::SnapshotRequest) -> Result<ReplyStream<v1::SnapshotChunk>> {
    let chunks = call.snapshot(Freshness::linearizable_if(!request.serializable)).await?;
    Ok(Box::pin(ReceiverStream::new(chunks).map_err(|error| Refusal::from(error).into())))
}

async fn measure_disk(call: Call, _: v1::MeasureDiskRequest) -> Result<v1::MeasureDiskResponse> {
    let took = call.measure_disk().await?;
    let took = took.map_err(|error| Refusal::member_failed(format!("the disk cannot be written: {error}")))?;
    Ok(v1::MeasureDiskResponse { sync_us: u64::try_from(took.as_micros()).unwrap_or(u64::MAX) })
}

async fn checklist(call: Call, _: v1::ChecklistRequest) -> Result<v1::ChecklistResponse> {
    let gaps = call.checklist().await?.into_iter().map(|(name, advice)| (name.to_owned(), advice.to_owned()));
    Ok(v1::ChecklistResponse { gaps: gaps.collect() })
}

async fn reload(call: Call, _: v1::ReloadRequest) -> Result<v1::ReloadResponse> {
    let refused = |reason| Refusal::precondition(format!("the settings stay as they are: {reason}"));
    let Reloaded { applied, need_restart } = call.reload().await?.map_err(refused)?;
    Ok(v1::ReloadResponse { applied, need_restart })
}

async fn top(call: Call, request: v1::TopRequest) -> Result<v1::TopResponse> {
    Ok(call.top(request).await?)
}

async fn sizes(call: Call, request: v1::SizesRequest) -> Result<v1::SizesResponse> {
    Ok(call.sizes(request).await?)
}

#[tonic::async_trait]
impl Admin for AdminService {
    type SnapshotStream = ReplyStream<v1::SnapshotChunk>;

    async fn status(&self, request: Request<v1::StatusRequest>) -> Reply<v1::StatusResponse> {
        unary(request, status).await
    }

    async fn overview(&self, request: Request<v1::OverviewRequest>) -> Reply<v1::OverviewResponse> {
        unary(request, overview).await
    }

    async fn digest(&self, request: Request<v1::DigestRequest>) -> Reply<v1::DigestResponse> {
        unary(request, digest).await
    }

    async fn snapshot(&self, request: Request<v1::SnapshotRequest>) -> Reply<Self::SnapshotStream> {
        unary(request, snapshot).await
    }

    async fn measure_disk(&self, request: Request<v1::MeasureDiskRequest>) -> Reply<v1::MeasureDiskResponse> {
        unary(request, measure_disk).await
    }

    async fn checklist(&self, request: Request<v1::ChecklistRequest>) -> Reply<v1::ChecklistResponse> {
        unary(request, checklist).await
    }

    async fn top(&self, request: Request<v1::TopRequest>) -> Reply<v1::TopResponse> {
        unary(request, top).await
    }

    async fn sizes(&self, request: Request<v1::SizesRequest>) -> Reply<v1::SizesResponse> {
        unary(request, sizes).await
    }

    async fn reload(&self, request: Request<v1::ReloadRequest>) -> Reply<v1::ReloadResponse> {
        unary(request, reload).await
    }
}
