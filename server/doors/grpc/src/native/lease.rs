//! `Lease`: grant, revoke, keep alive, time to live, list.
//!
//! Invariants:
//! - Each page of a listing comes from one view of the store. A cursor names its listing, and is refused elsewhere.
//! - The leader's clock decides on a keep-alive, after a quorum round that began after the keep-alive arrived.
//! - A lease is listed only for callers who may read all its keys, and one without keys only for the role `root`. A
//!   cursor never names another one.

use bytes::Bytes;
use futures::{FutureExt as _, TryFutureExt as _};
use quorate_base::runtime::due;
use quorate_member::holds::{self, SessionId};
use quorate_member::{Call, Freshness, Needs, StoreView, Weight, new_lease_id};
use quorate_proto::v1::lease_server::Lease;
use quorate_proto::{Key, LeaseId, Revision, v1};
use quorate_state::command::{Command, LeaseEnd, Principal};
use quorate_state::holds::SESSIONS_PREFIX;
use quorate_state::outcome::{Done, Rejection};
use quorate_state::view::ReadError;
use tonic::{Request, Response, Status, Streaming};

use super::unary;
use crate::answers::convert;
use crate::answers::errors::{Refusal, Result, unexpected_outcome};
use crate::requests::cursor::Cursor;
use crate::requests::limits::ANSWER_BYTES_MAX;
use crate::requests::streams::keep_alives;
use crate::requests::validate;
use crate::{Reply, ReplyStream, call_of};

pub struct LeaseService;

/// The command for a grant.
pub fn granting(request: &v1::GrantRequest) -> Result<Command> {
    let ttl_ms = validate::ttl(request.ttl_ms)?;
    Ok(Command::LeaseGrant { lease: LeaseId::new(request.lease_id).unwrap_or_else(new_lease_id), ttl_ms })
}

async fn grant(call: Call, request: v1::GrantRequest) -> Result<v1::GrantResponse> {
    let id = validate::request_id(request.id.as_ref())?;
    let written = call.write(id, granting(&request)?).await?;
    let Done::LeaseGrant { lease, ttl_ms } = written.done else { return Err(unexpected_outcome(&written.done)) };
    if request.lease_id != 0 && request.lease_id != lease.get() {
        // Apply does not compare the ids of two attempts, because members usually choose them.
        return Err(Rejection::RequestIdReused.into());
    }
    let (header, lease_id) = (Some(written.header), lease.get());
    Ok(v1::GrantResponse { header, lease_id, ttl_ms, log_index: written.log_index })
}

async fn revoke(call: Call, request: v1::RevokeRequest) -> Result<v1::RevokeResponse> {
    let id = validate::request_id(request.id.as_ref())?;
    let leases = vec![validate::lease(request.lease_id)?];
    let command = Command::LeaseRevoke { leases, cause: LeaseEnd::Asked };
    let written = call.write(id, command).await?;
    let Done::LeaseRevoke { deleted } = written.done else { return Err(unexpected_outcome(&written.done)) };
    let (header, deleted) = (Some(written.header), convert::count(deleted));
    Ok(v1::RevokeResponse { header, deleted, log_index: written.log_index })
}

async fn time_to_live(call: Call, request: v1::TimeToLiveRequest) -> Result<v1::TimeToLiveResponse> {
    let lease = validate::lease(request.lease_id)?;
    let limit = validate::page(request.page_size)?;
    let listed = format!("keys of lease {lease}");
    let cursor = Cursor::given(&request.cursor, listed.as_bytes())?;
    let after = cursor.map(|cursor| Key::new(cursor.after)).transpose()?;
    let (granted_ttl_ms, remaining_ms) = call.time_to_live(Some(lease)).await?;
    let mut revision = call.member().revision();
    let (mut keys, mut next_cursor) = (Vec::new(), Bytes::new());
    let (mut session_api, mut session_name) = ("", String::new());
    if request.with_keys {
        let read = call.read(Freshness::LINEARIZABLE, Needs::Lease(lease), Weight::Heavy, move |view| {
            Ok((view.lease_keys(lease, after.as_ref(), limit + 1)?, view.revision(), session_of(view, lease)?))
        });
        let (mut found, at, session) = read.await?;
        (session_api, session_name) = session.unwrap_or_default();
        let fits = fitting(&found).min(limit);
        if found.len() > fits {
            found.truncate(fits);
            next_cursor = next(found.last().map(Key::as_bytes), at, listed.as_bytes());
        }
        keys = found.into_iter().map(Key::into_bytes).collect();
        revision = at;
    }
    let header = Some(call.header(revision));
    Ok(v1::TimeToLiveResponse {
        header,
        lease_id: lease.get(),
        granted_ttl_ms,
        remaining_ms,
        keys,
        next_cursor,
        session_api: session_api.to_owned(),
        session_name,
    })
}

/// The API whose session a lease is, and the name of that session.
fn session_of(view: &StoreView<'_>, lease: LeaseId) -> std::result::Result<Option<(&'static str, String)>, ReadError> {
    if view.lease(lease)?.is_some_and(|record| record.claim.is_some()) {
        return Ok(Some(("zookeeper", String::new())));
    }
    let record = view.lease_keys(lease, Key::new(SESSIONS_PREFIX).ok().as_ref(), 1)?.pop();
    let id = record
        .and_then(|key| SessionId::parse(std::str::from_utf8(key.as_bytes()).ok()?.strip_prefix(SESSIONS_PREFIX)?));
    let Some(id) = id else { return Ok(None) };
    Ok(holds::session(view, id)?.map(|session| ("consul", session.record.name)))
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

async fn list_leases(call: Call, request: v1::ListLeasesRequest) -> Result<v1::ListLeasesResponse> {
    let limit = validate::page(request.page_size)?;
    let after = match Cursor::given(&request.cursor, ALL_LEASES)? {
        None => None,
        Some(Cursor { after, .. }) => {
            let id = <[u8; 8]>::try_from(&after[..]).map(i64::from_be_bytes);
            Some(validate::lease(id.map_err(|_| Refusal::invalid("the page cursor names no lease"))?)?)
        }
    };
    let who = call.who().clone();
    let read = call.read(Freshness::LINEARIZABLE, Needs::Login, Weight::Heavy, move |view| {
        Ok((visible(view, &who, after, limit + 1)?, view.revision()))
    });
    let (mut leases, revision) = read.await?;
    let mut next_cursor = Bytes::new();
    if leases.len() > limit {
        leases.truncate(limit);
        let last = leases.last().map(|lease| lease.get().to_be_bytes());
        next_cursor = next(last.as_ref().map(<[u8; 8]>::as_slice), revision, ALL_LEASES);
    }
    let lease_ids = leases.into_iter().map(LeaseId::get).collect();
    Ok(v1::ListLeasesResponse { header: Some(call.header(revision)), lease_ids, next_cursor })
}

async fn keep_alive(call: Call, request: v1::KeepAliveRequest) -> Result<v1::KeepAliveResponse> {
    let lease = validate::lease(request.lease_id)?;
    let ttl_ms = call.renew(lease).await?;
    let revision: Revision = call.member().revision();
    Ok(v1::KeepAliveResponse { header: Some(call.header(revision)), lease_id: lease.get(), ttl_ms })
}

#[tonic::async_trait]
impl Lease for LeaseService {
    type KeepAliveStream = ReplyStream<v1::KeepAliveResponse>;

    async fn grant(&self, request: Request<v1::GrantRequest>) -> Reply<v1::GrantResponse> {
        unary(request, grant).await
    }

    async fn revoke(&self, request: Request<v1::RevokeRequest>) -> Reply<v1::RevokeResponse> {
        unary(request, revoke).await
    }

    async fn keep_alive(&self, mut request: Request<Streaming<v1::KeepAliveRequest>>) -> Reply<Self::KeepAliveStream> {
        let call = call_of(&mut request)?;
        let over = call.member().until_closing().map(|()| Refusal::shutting_down().into()).boxed();
        let renew = move |request| keep_alive(call.clone().until(due::default()), request).map_err(Status::from);
        Ok(Response::new(keep_alives(request.into_inner(), over, renew)))
    }

    async fn time_to_live(&self, request: Request<v1::TimeToLiveRequest>) -> Reply<v1::TimeToLiveResponse> {
        unary(request, time_to_live).await
    }

    async fn list_leases(&self, request: Request<v1::ListLeasesRequest>) -> Reply<v1::ListLeasesResponse> {
        unary(request, list_leases).await
    }
}
