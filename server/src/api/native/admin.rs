//! `Admin`: questions and tasks for one member.
//!
//! Invariants:
//! - `Status` needs no quorum, so it works when there is none.
//! - A snapshot contains everything that was acknowledged before the call.
//! - `Status` needs no credentials, so that a client can look for a member that works.

use std::sync::Arc;

use quorate_proto::MemberId;
use quorate_proto::v1;
use quorate_proto::v1::admin_server::Admin;
use quorate_state::accounts::Right;
use quorate_state::command::Principal;
use quorate_state::digest::DigestMark;
use tonic::{Request, Response};

use super::archive_stream;
use crate::api::errors::{Refusal, Result};
use crate::api::{Reply, ReplyStream, convert, deadline};
use crate::member::{Member, Weight};
use crate::security::caller;

pub struct AdminService(pub Arc<Member>);

async fn status(member: &Member) -> Result<v1::StatusResponse> {
    let read = member.read(Weight::Light, |view| {
        let (digest, applied) = (view.digest(), view.applied().map_or(0, |applied| applied.index));
        Ok((view.revision(), view.compact_revision(), digest, applied, view.state_version(), view.counts()))
    });
    let (revision, compacted, digest, applied, state_version, counts) = read.await?;
    let status = member.consensus.status();
    let own = status.members.iter().find(|record| record.id == member.identity.member_id).cloned();
    let learner = own.as_ref().is_some_and(|own| own.learner);
    let mut alarms = Vec::new();
    if *member.hub.contact_lost().borrow() {
        alarms.push("no leader was heard of lately".to_owned());
    }
    if let Some(log_index) = member.consensus.diverged() {
        alarms.push(format!("digests differ at log index {log_index} without a majority; writes are refused"));
    }
    if member.consensus.disk().is_short() {
        alarms.push("disk space is short; writes that grow the store are refused".to_owned());
    }
    alarms.extend(member.tls.alarms());
    alarms.extend(member.tls.without_users().filter(|_| !member.authenticator.is_enabled()));
    if let Some(reason) = member.tasks.failed().borrow().clone() {
        alarms.push(reason);
    }
    Ok(v1::StatusResponse {
        header: Some(member.header(revision)),
        member: own.map(convert::member),
        leader_id: status.leader.map_or(0, MemberId::get),
        applied_index: applied.max(status.applied_index),
        committed_index: status.committed_index,
        last_log_index: status.last_log_index,
        compact_revision: compacted.get(),
        digest: digest.digest,
        digest_index: digest.index,
        store_bytes: member.consensus.store().bytes(),
        log_bytes: status.log_bytes,
        disk_free_bytes: member.disk_free_bytes(),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        state_version,
        keys: counts.keys,
        leases: counts.leases,
        watches: u64::try_from(member.hub.watches()).unwrap_or(u64::MAX),
        alarms,
        learner,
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

#[tonic::async_trait]
impl Admin for AdminService {
    type SnapshotStream = ReplyStream<v1::SnapshotChunk>;

    async fn status(&self, _request: Request<v1::StatusRequest>) -> Reply<v1::StatusResponse> {
        Ok(Response::new(status(&self.0).await?))
    }

    async fn digest(&self, request: Request<v1::DigestRequest>) -> Reply<v1::DigestResponse> {
        let who = caller(&request);
        Ok(Response::new(digest(&self.0, who, request.into_inner().log_index).await?))
    }

    async fn snapshot(&self, request: Request<v1::SnapshotRequest>) -> Reply<Self::SnapshotStream> {
        let deadline = deadline::of_request(request.metadata())?;
        // This takes the read barrier that the snapshot needs, too.
        self.0.authorise(&caller(&request), Right::Snapshot, deadline).await.map_err(Refusal::from)?;
        Ok(Response::new(Box::pin(archive_stream::open(&self.0))))
    }
}
