//! `Lease`: grant, revoke, keep alive, time to live, list. etcd's messages have seconds; everything else here has
//! milliseconds.
//!
//! Invariants:
//! - The time to live is raised or lowered to the range from [`TTL_S_MIN`] to [`TTL_S_MAX`]. The response contains the
//!   result.
//! - The native API can grant a lease of less than two seconds. Here it is reported as one second, so that a client
//!   renews it in time.
//! - The list of leases is refused if the caller may not read all their keys, as in etcd. Only the role `root` sees
//!   leases without keys.

use futures::TryFutureExt as _;
use quorate_member::{Call, Freshness, Needs, Weight, new_lease_id};
use quorate_proto::etcd::etcdserverpb as pb;
use quorate_proto::etcd::etcdserverpb::lease_server::Lease;
use quorate_proto::{Key, LeaseId};
use quorate_state::command::{Command, LeaseEnd};
use quorate_state::outcome::Done;
use tokio::time::Instant;
use tonic::{Request, Response, Status, Streaming};

use super::errors::{self, Result};
use super::{etcd_header, header, or_corrupt, require_contact, stream_over, unary};
use crate::answers::errors::unexpected_outcome;
use crate::requests::limits::{ETCD_REQUEST_MAX, TTL_MS_MAX};
use crate::requests::streams::keep_alives;
use crate::{Reply, ReplyStream, call_of};

/// A shorter time is raised to this one.
const TTL_S_MIN: i64 = 2;
/// A longer time is lowered to this one: ten years.
const TTL_S_MAX: i64 = (TTL_MS_MAX / 1_000).cast_signed();
/// A time above this one is refused, as in etcd.
const TTL_S_REFUSED: i64 = 9_000_000_000;

pub struct EtcdLease;

/// The command for a grant.
pub fn granting(request: &pb::LeaseGrantRequest) -> Result<Command> {
    if request.ttl > TTL_S_REFUSED {
        return Err(errors::TTL_TOO_LARGE);
    }
    let ttl_ms = request.ttl.clamp(TTL_S_MIN, TTL_S_MAX).unsigned_abs() * 1_000;
    Ok(Command::LeaseGrant { lease: LeaseId::new(request.id).unwrap_or_else(new_lease_id), ttl_ms })
}

async fn grant(call: Call, request: pb::LeaseGrantRequest) -> Result<pb::LeaseGrantResponse> {
    let command = granting(&request)?;
    let written = call.write(None, command).await?;
    let Done::LeaseGrant { lease, ttl_ms } = written.done else {
        return Err(unexpected_outcome(&written.done).into());
    };
    let header = Some(etcd_header(written.header));
    Ok(pb::LeaseGrantResponse { header, id: lease.get(), ttl: granted_s(ttl_ms), error: String::new() })
}

async fn revoke(call: Call, request: pb::LeaseRevokeRequest) -> Result<pb::LeaseRevokeResponse> {
    let leases = vec![LeaseId::new(request.id).ok_or(errors::LEASE_NOT_FOUND)?];
    let command = Command::LeaseRevoke { leases, cause: LeaseEnd::Asked };
    let written = call.write(None, command).await?;
    match written.done {
        Done::LeaseRevoke { .. } => Ok(pb::LeaseRevokeResponse { header: Some(etcd_header(written.header)) }),
        done => Err(unexpected_outcome(&done).into()),
    }
}

async fn time_to_live(call: Call, request: pb::LeaseTimeToLiveRequest) -> Result<pb::LeaseTimeToLiveResponse> {
    let (granted_ms, remaining_ms) = call.time_to_live(LeaseId::new(request.id)).await?;
    let mut answer = pb::LeaseTimeToLiveResponse {
        header: Some(header(call.member(), call.member().revision())),
        id: request.id,
        ttl: -1,
        ..pb::LeaseTimeToLiveResponse::default()
    };
    if granted_ms == 0 {
        return Ok(answer);
    }
    (answer.ttl, answer.granted_ttl) = (seconds(remaining_ms), granted_s(granted_ms));
    if let Some(lease) = LeaseId::new(request.id).filter(|_| request.keys) {
        let read = call.read(Freshness::LINEARIZABLE, Needs::Lease(lease), Weight::Heavy, move |view| {
            Ok((view.lease_keys(lease, None, usize::MAX)?, view.revision()))
        });
        let (keys, revision) = read.await?;
        answer.keys = keys.into_iter().map(Key::into_bytes).collect();
        answer.header = Some(header(call.member(), revision));
    }
    Ok(answer)
}

async fn leases(call: Call, _request: pb::LeaseLeasesRequest) -> Result<pb::LeaseLeasesResponse> {
    let who = call.who().clone();
    let read = call.read(Freshness::LINEARIZABLE, Needs::AllLeases, Weight::Heavy, move |view| {
        let mut listed = Vec::new();
        for (lease, _) in view.leases(None, usize::MAX)? {
            if view.lists_lease(&who, lease)? {
                listed.push(pb::LeaseStatus { id: lease.get() });
            }
        }
        Ok((listed, view.revision()))
    });
    let (leases, revision) = read.await?;
    Ok(pb::LeaseLeasesResponse { header: Some(header(call.member(), revision)), leases })
}

async fn keep_alive(call: Call, request: pb::LeaseKeepAliveRequest) -> Result<pb::LeaseKeepAliveResponse> {
    // The revision of before the renewal, because a later one could include changes of which this response knows
    // nothing.
    let header = Some(header(call.member(), call.member().revision()));
    let ttl_ms = match LeaseId::new(request.id) {
        None => 0,
        Some(lease) => {
            let renewed = call.renew(lease).await;
            renewed.map_err(|error| or_corrupt(call.member(), error.into()))?
        }
    };
    let ttl = if ttl_ms == 0 { 0 } else { granted_s(ttl_ms) };
    Ok(pb::LeaseKeepAliveResponse { header, id: request.id, ttl })
}

/// A remaining time in whole seconds.
fn seconds(ms: u64) -> i64 {
    i64::try_from(ms / 1_000).unwrap_or(i64::MAX)
}

/// The time to live of an existing lease in whole seconds. It is at least 1, because 0 would mean that the lease does
/// not exist.
fn granted_s(ms: u64) -> i64 {
    seconds(ms).max(1)
}

#[tonic::async_trait]
impl Lease for EtcdLease {
    type LeaseKeepAliveStream = ReplyStream<pb::LeaseKeepAliveResponse>;

    async fn lease_grant(&self, request: Request<pb::LeaseGrantRequest>) -> Reply<pb::LeaseGrantResponse> {
        unary(request, grant).await
    }

    async fn lease_revoke(&self, request: Request<pb::LeaseRevokeRequest>) -> Reply<pb::LeaseRevokeResponse> {
        unary(request, revoke).await
    }

    async fn lease_keep_alive(
        &self,
        mut request: Request<Streaming<pb::LeaseKeepAliveRequest>>,
    ) -> Reply<Self::LeaseKeepAliveStream> {
        let call = call_of(&mut request)?;
        require_contact(call.member(), request.metadata())?;
        let over = stream_over(call.member(), request.metadata());
        let renew = move |request| {
            keep_alive(call.clone().until(Instant::now() + ETCD_REQUEST_MAX), request).map_err(Status::from)
        };
        Ok(Response::new(keep_alives(request.into_inner(), over, renew)))
    }

    async fn lease_time_to_live(
        &self,
        request: Request<pb::LeaseTimeToLiveRequest>,
    ) -> Reply<pb::LeaseTimeToLiveResponse> {
        unary(request, time_to_live).await
    }

    async fn lease_leases(&self, request: Request<pb::LeaseLeasesRequest>) -> Reply<pb::LeaseLeasesResponse> {
        unary(request, leases).await
    }
}
