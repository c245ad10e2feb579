//! `Maintenance`: status, alarms, hashes, snapshots, and the choice of the leader.
//!
//! Invariants:
//! - This member answers alone, so all calls except `MoveLeader` work when there is no quorum.
//! - As in etcd, hashes need an administrator. Here, the right to change the cluster is enough.

use bytes::Bytes;
use futures::{Stream, StreamExt as _, stream};
use quorate_base::error::RequestError;
use quorate_member::{Call, EtcdEnding, Freshness, MemberStatus, Needs, SnapshotError, Weight};
use quorate_proto::etcd::etcdserverpb as pb;
use quorate_proto::etcd::etcdserverpb::alarm_request::AlarmAction;
use quorate_proto::etcd::etcdserverpb::downgrade_request::DowngradeAction;
use quorate_proto::etcd::etcdserverpb::maintenance_server::Maintenance;
use quorate_proto::{MemberId, Revision, v1};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Status};

use super::errors::{self, EtcdError, Result};
use super::{WIRE_VERSION, header, unary};
use crate::answers::convert::count;
use crate::answers::errors::Refusal;
use crate::{Reply, ReplyStream};

/// The compaction revision in etcd's messages for a store that was never compacted.
const NEVER_COMPACTED: i64 = -1;

pub struct EtcdMaintenance;

async fn status(call: Call, _: pb::StatusRequest) -> Result<pb::StatusResponse> {
    let read = call.read(Freshness::LOCAL, Needs::Nothing, Weight::Light, |view| {
        Ok((view.revision(), view.applied().map_or(0, |applied| applied.index)))
    });
    let (revision, applied) = read.await?;
    let status = call.member().status();
    let size = count(status.store_bytes);
    let mut problems = Vec::new();
    if !call.member().has_leader() {
        problems.push(errors::NO_LEADER.text.into_owned());
    }
    for alarm in alarms_of(&status) {
        problems.push(format!("memberID:{} alarm:{} ", alarm.member_id, alarm.alarm().as_str_name()));
    }
    Ok(pb::StatusResponse {
        header: Some(header(call.member(), revision)),
        version: WIRE_VERSION.to_owned(),
        db_size: size,
        leader: status.leader.map_or(0, MemberId::get),
        raft_index: status.committed_index,
        raft_term: status.term,
        raft_applied_index: applied.max(status.applied_index),
        errors: problems,
        db_size_in_use: size,
        is_learner: status.own().is_some_and(|own| own.learner),
        storage_version: WIRE_VERSION.to_owned(),
        db_size_quota: count(status.store_bytes_max()),
        downgrade_info: Some(pb::DowngradeInfo::default()),
    })
}

fn alarms_of(status: &MemberStatus) -> Vec<pb::AlarmMember> {
    let raised = [(status.is_short_of_space(), pb::AlarmType::Nospace), (status.is_diverged(), pb::AlarmType::Corrupt)];
    let own = |(_, alarm): (bool, pb::AlarmType)| pb::AlarmMember {
        member_id: status.identity.member_id.get(),
        alarm: alarm.into(),
    };
    raised.into_iter().filter(|(raised, _)| *raised).map(own).collect()
}

async fn alarm(call: Call, request: pb::AlarmRequest) -> Result<pb::AlarmResponse> {
    let only_reads = request.action == AlarmAction::Get as i32;
    call.check(if only_reads { Needs::Login } else { Needs::CLUSTER }).await?;
    if request.action() == AlarmAction::Activate {
        return Err(EtcdError::unimplemented("raising an alarm", "alarms come and go with their cause"));
    }
    // To disarm an alarm has no effect: it stays as long as its cause.
    let mut alarms = if only_reads { alarms_of(&call.member().status()) } else { Vec::new() };
    if request.alarm != pb::AlarmType::None as i32 {
        alarms.retain(|alarm| alarm.alarm == request.alarm);
    }
    Ok(pb::AlarmResponse { header: Some(header(call.member(), call.member().revision())), alarms })
}

/// The hash of the readable content up to `at`, with that revision, the compaction revision and the store's revision.
async fn content(call: &Call, at: Option<Revision>) -> Result<(u32, Revision, Revision, Revision), RequestError> {
    let read = call.read(Freshness::LOCAL, Needs::CLUSTER, Weight::Heavy, move |view| {
        let hash = view.content_hash(at)?;
        let [high, low] = [hash >> 32, hash & u64::from(u32::MAX)].map(|half| u32::try_from(half).unwrap_or(0));
        Ok((high ^ low, at.unwrap_or(view.revision()), view.compact_revision(), view.revision()))
    });
    read.await
}

async fn hash(call: Call, _: pb::HashRequest) -> Result<pb::HashResponse> {
    let (hash, _, _, revision) = content(&call, None).await?;
    Ok(pb::HashResponse { header: Some(header(call.member(), revision)), hash })
}

async fn hash_kv(call: Call, request: pb::HashKvRequest) -> Result<pb::HashKvResponse> {
    let at = (request.revision > 0).then_some(Revision(request.revision));
    let (hash, hashed, compacted, revision) = content(&call, at).await?;
    Ok(pb::HashKvResponse {
        header: Some(header(call.member(), revision)),
        hash,
        compact_revision: if compacted == Revision::ZERO { NEVER_COMPACTED } else { compacted.get() },
        hash_revision: hashed.get(),
    })
}

/// With a leader, a snapshot has all acknowledged writes. Without one, it has what this member has, as in etcd.
async fn snapshot(call: Call, _: pb::SnapshotRequest) -> Result<ReplyStream<pb::SnapshotResponse>> {
    let chunks = call.snapshot(Freshness::linearizable_if(call.member().has_leader())).await?;
    Ok(Box::pin(with_ending(ReceiverStream::new(chunks))))
}

/// The archive with its [`EtcdEnding`]. As in etcd, the hash is a message of its own, and does not count as remaining.
fn with_ending(
    chunks: impl Stream<Item = Result<v1::SnapshotChunk, SnapshotError>>,
) -> impl Stream<Item = Result<pb::SnapshotResponse, Status>> {
    let part = |blob: Bytes, remaining_bytes| {
        Ok(pb::SnapshotResponse { header: None, remaining_bytes, blob, version: WIRE_VERSION.to_owned() })
    };
    let (mut ending, mut remaining) = (Some(EtcdEnding::new()), 0);
    let chunks = chunks.map(Some).chain(stream::iter([None]));
    chunks.flat_map(move |chunk| {
        stream::iter(match (chunk, ending.take()) {
            (Some(Ok(chunk)), Some(mut unfinished)) => {
                unfinished.update(&chunk.data);
                ending = Some(unfinished);
                remaining = (remaining + EtcdEnding::padded(chunk.total_bytes)).saturating_sub(chunk.data.len() as u64);
                vec![part(chunk.data, remaining)]
            }
            (Some(Err(failure)), _) => vec![Err(Refusal::from(failure).into())],
            (None, Some(ending)) => ending.finish().into_iter().map(|blob| part(blob.into(), 0)).collect(),
            // An archive that has failed gets no hash.
            (_, None) => Vec::new(),
        })
    })
}

/// There is nothing to do, because the store frees space by itself.
async fn defragment(call: Call, _: pb::DefragmentRequest) -> Result<pb::DefragmentResponse> {
    call.check(Needs::CLUSTER).await?;
    Ok(pb::DefragmentResponse { header: Some(header(call.member(), call.member().revision())) })
}

async fn move_leader(call: Call, request: pb::MoveLeaderRequest) -> Result<pb::MoveLeaderResponse> {
    let operator = call.operator().await?;
    let to = MemberId::new(request.target_id).ok_or(errors::BAD_TRANSFEREE)?;
    let moved = operator.transfer_leader(Some(to)).await;
    moved.map_err(|error| EtcdError::of_change(error, errors::BAD_TRANSFEREE))?;
    Ok(pb::MoveLeaderResponse { header: Some(header(call.member(), call.member().revision())) })
}

/// No version of etcd can open this store, so no target is valid.
async fn downgrade(call: Call, request: pb::DowngradeRequest) -> Result<pb::DowngradeResponse> {
    call.check(Needs::CLUSTER).await?;
    let parts: Vec<_> = request.version.split('.').map(str::parse::<u32>).collect();
    Err(match &parts[..] {
        _ if request.action() == DowngradeAction::Cancel => errors::NO_DOWNGRADE,
        [Ok(_), Ok(_)] | [Ok(_), Ok(_), Ok(_)] => errors::INVALID_DOWNGRADE_VERSION,
        _ => errors::DOWNGRADE_VERSION_FORMAT,
    })
}

#[tonic::async_trait]
impl Maintenance for EtcdMaintenance {
    type SnapshotStream = ReplyStream<pb::SnapshotResponse>;

    async fn alarm(&self, request: Request<pb::AlarmRequest>) -> Reply<pb::AlarmResponse> {
        unary(request, alarm).await
    }

    async fn status(&self, request: Request<pb::StatusRequest>) -> Reply<pb::StatusResponse> {
        unary(request, status).await
    }

    async fn defragment(&self, request: Request<pb::DefragmentRequest>) -> Reply<pb::DefragmentResponse> {
        unary(request, defragment).await
    }

    async fn hash(&self, request: Request<pb::HashRequest>) -> Reply<pb::HashResponse> {
        unary(request, hash).await
    }

    async fn hash_kv(&self, request: Request<pb::HashKvRequest>) -> Reply<pb::HashKvResponse> {
        unary(request, hash_kv).await
    }

    async fn snapshot(&self, request: Request<pb::SnapshotRequest>) -> Reply<Self::SnapshotStream> {
        unary(request, snapshot).await
    }

    async fn move_leader(&self, request: Request<pb::MoveLeaderRequest>) -> Reply<pb::MoveLeaderResponse> {
        unary(request, move_leader).await
    }

    async fn downgrade(&self, request: Request<pb::DowngradeRequest>) -> Reply<pb::DowngradeResponse> {
        unary(request, downgrade).await
    }
}
