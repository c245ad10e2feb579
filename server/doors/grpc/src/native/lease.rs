//! `Lease`: grant, revoke, keep alive, time to live, list.
//!
//! Invariants:
//! - Each page of a listing comes from one view of the store. A cursor names its listing, and is refused elsewhere.
//! - The leader's clock decides on a keep-alive, after a quorum round that began after the keep-alive arrived.
//! - A lease is listed only for callers who may read all its keys, and one without keys only for the role `root`. A
//!   cursor never names another one.

use std::sync::Arc;

use bytes::Bytes;
use futures::{FutureExt as _, TryFutureExt as _};
use quorate_base::runtime::due;
use quorate_member::access::caller;
use quorate_member::member::{self, Member, StoreView, Weight};
use quorate_proto::v1::lease_server::Lease;
use quorate_proto::{Key, LeaseId, Revision, v1};
use quorate_state::command::{Command, LeaseEnd, Principal};
use quorate_state::outcome::{Done, Rejection};
use quorate_state::view::ReadError;
use tonic::{Request, Response, Status, Streaming};

use super::{Caller, unary_for};
use crate::answers::convert;
use crate::answers::errors::{Refusal, Result, unexpected_outcome};
use crate::requests::cursor::Cursor;
use crate::requests::limits::ANSWER_BYTES_MAX;
use crate::requests::streams::keep_alives;
use crate::requests::validate;
use crate::{Reply, ReplyStream};

pub struct LeaseService(pub Arc<Member>);

/// The command for a grant.
pub fn granting(request: &v1::GrantRequest) -> Result<Command> {
    let ttl_ms = validate::ttl(request.ttl_ms)?;
    Ok(Command::LeaseGrant { lease: LeaseId::new(request.lease_id).unwrap_or_else(member::new_lease_id), ttl_ms })
}

async fn grant(member: &Member, caller: Caller, request: v1::GrantRequest) -> Result<v1::GrantResponse> {
    let id = validate::request_id(request.id.as_ref())?;
    let written = member.write(&caller.who, id, granting(&request)?, caller.deadline).await?;
    let Done::LeaseGrant { lease, ttl_ms } = written.done else { return Err(unexpected_outcome(&written.done)) };
    if request.lease_id != 0 && request.lease_id != lease.get() {
        // Apply does not compare the ids of two attempts, because members usually choose them.
        return Err(Rejection::RequestIdReused.into());
    }
    let (header, lease_id) = (Some(written.header), lease.get());
    Ok(v1::GrantResponse { header, lease_id, ttl_ms, log_index: written.log_index })
}

async fn revoke(member: &Member, caller: Caller, request: v1::RevokeRequest) -> Result<v1::RevokeResponse> {
    let id = validate::request_id(request.id.as_ref())?;
    let leases = vec![validate::lease(request.lease_id)?];
    let command = Command::LeaseRevoke { leases, cause: LeaseEnd::Asked };
    let written = member.write(&caller.who, id, command, caller.deadline).await?;
    let Done::LeaseRevoke { deleted } = written.done else { return Err(unexpected_outcome(&written.done)) };
    let (header, deleted) = (Some(written.header), convert::count(deleted));
    Ok(v1::RevokeResponse { header, deleted, log_index: written.log_index })
}

async fn time_to_live(
    member: &Member,
    Caller { who, deadline }: Caller,
    request: v1::TimeToLiveRequest,
) -> Result<v1::TimeToLiveResponse> {
    let lease = validate::lease(request.lease_id)?;
    let limit = validate::page(request.page_size)?;
    let listed = format!("keys of lease {lease}");
    let cursor = Cursor::given(&request.cursor, listed.as_bytes())?;
    let after = cursor.map(|cursor| Key::new(cursor.after)).transpose()?;
    member.check(&who, Vec::new()).await?;
    let (granted_ttl_ms, remaining_ms) =
        member.consensus.time_to_live(lease, deadline).await.map_err(|error| member.explain(error))?;
    let mut revision = member.hub.revision();
    let (mut keys, mut next_cursor) = (Vec::new(), Bytes::new());
    if request.with_keys {
        member.wait_until_fresh(None, deadline).await?;
        let may = move |view: &StoreView<'_>| view.may_see_lease(&who, lease);
        let read = member.read_if(may, Weight::Heavy, move |view| {
            Ok((view.lease_keys(lease, after.as_ref(), limit + 1)?, view.revision()))
        });
        let (mut found, at) = read.await?;
        let fits = fitting(&found).min(limit);
        if found.len() > fits {
            found.truncate(fits);
            next_cursor = next(found.last().map(Key::as_bytes), at, listed.as_bytes());
        }
        keys = found.into_iter().map(Key::into_bytes).collect();
        revision = at;
    }
    let header = Some(member.header(revision));
    Ok(v1::TimeToLiveResponse { header, lease_id: lease.get(), granted_ttl_ms, remaining_ms, keys, next_cursor })
}

/// How many of these keys fit into one answer. At least one.
fn fitting(keys: &[Key]) -> usize {
    let mut bytes = 0;
    let over = keys.iter().position(|key| {
        bytes += key.as_bytes().len();
        bytes > ANSWER_BYTES_MAX
    });
    over.map_or(keys.len(), |over| over.max(1))
}

/// The cursor for the page after `last`.
fn next(last: Option<&[u8]>, revision: Revision, listed: &[u8]) -> Bytes {
    let cursor = |last| Cursor { revision, after: Bytes::copy_from_slice(last) }.encode(listed);
    last.map(cursor).unwrap_or_default()
}

/// The name of the list of leases in its cursors.
const ALL_LEASES: &[u8] = b"leases";

/// At most `limit` leases after this one that a principal may see, in order of their ids.
fn visible(
    view: &StoreView<'_>,
    who: &Principal,
    mut after: Option<LeaseId>,
    limit: usize,
) -> Result<Vec<LeaseId>, ReadError> {
    let mut found = Vec::new();
    loop {
        let page = view.leases(after, limit)?;
        for (lease, _) in &page {
            if found.len() < limit && view.lists_lease(who, *lease)? {
                found.push(*lease);
            }
        }
        after = page.last().map(|(lease, _)| *lease);
        if page.len() < limit || found.len() == limit {
            return Ok(found);
        }
    }
}

async fn list_leases(
    member: &Member,
    Caller { who, deadline }: Caller,
    request: v1::ListLeasesRequest,
) -> Result<v1::ListLeasesResponse> {
    let limit = validate::page(request.page_size)?;
    let after = match Cursor::given(&request.cursor, ALL_LEASES)? {
        None => None,
        Some(Cursor { after, .. }) => {
            let id = <[u8; 8]>::try_from(&after[..]).map(i64::from_be_bytes);
            Some(validate::lease(id.map_err(|_| Refusal::invalid("the page cursor names no lease"))?)?)
        }
    };
    member.wait_until_fresh(None, deadline).await?;
    let asker = who.clone();
    let read = member.read_if(
        move |view| view.may_ask(&asker),
        Weight::Heavy,
        move |view| Ok((visible(view, &who, after, limit + 1)?, view.revision())),
    );
    let (mut leases, revision) = read.await?;
    let mut next_cursor = Bytes::new();
    if leases.len() > limit {
        leases.truncate(limit);
        let last = leases.last().map(|lease| lease.get().to_be_bytes());
        next_cursor = next(last.as_ref().map(<[u8; 8]>::as_slice), revision, ALL_LEASES);
    }
    let lease_ids = leases.into_iter().map(LeaseId::get).collect();
    Ok(v1::ListLeasesResponse { header: Some(member.header(revision)), lease_ids, next_cursor })
}

async fn keep_alive(
    member: Arc<Member>,
    who: Arc<Principal>,
    request: v1::KeepAliveRequest,
) -> Result<v1::KeepAliveResponse> {
    let lease = validate::lease(request.lease_id)?;
    let ttl_ms = member.renew(&who, lease, due::default()).await?;
    let revision: Revision = member.hub.revision();
    Ok(v1::KeepAliveResponse { header: Some(member.header(revision)), lease_id: lease.get(), ttl_ms })
}

#[tonic::async_trait]
impl Lease for LeaseService {
    type KeepAliveStream = ReplyStream<v1::KeepAliveResponse>;

    async fn grant(&self, request: Request<v1::GrantRequest>) -> Reply<v1::GrantResponse> {
        unary_for(&*self.0, request, grant).await
    }

    async fn revoke(&self, request: Request<v1::RevokeRequest>) -> Reply<v1::RevokeResponse> {
        unary_for(&*self.0, request, revoke).await
    }

    async fn keep_alive(&self, request: Request<Streaming<v1::KeepAliveRequest>>) -> Reply<Self::KeepAliveStream> {
        let (member, who) = (Arc::clone(&self.0), Arc::new(caller(&request)));
        let over = member.until_closing().map(|()| Refusal::shutting_down().into()).boxed();
        let renew = move |request| keep_alive(Arc::clone(&member), Arc::clone(&who), request).map_err(Status::from);
        Ok(Response::new(keep_alives(request.into_inner(), over, renew)))
    }

    async fn time_to_live(&self, request: Request<v1::TimeToLiveRequest>) -> Reply<v1::TimeToLiveResponse> {
        unary_for(&*self.0, request, time_to_live).await
    }

    async fn list_leases(&self, request: Request<v1::ListLeasesRequest>) -> Reply<v1::ListLeasesResponse> {
        unary_for(&*self.0, request, list_leases).await
    }
}
