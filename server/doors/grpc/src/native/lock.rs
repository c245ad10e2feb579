//! `Lock`: acquire, release, downgrade, describe, list, force release.
//!
//! Invariants:
//! - Only holders have a token.

use bytes::Bytes;
use prost::Message as _;
use quorate_base::runtime::due;
use quorate_member::locks::{self, AcquireSpec, LockDocument, LockHandle, LockMode, LockWait, Name, ReleaseTarget};
use quorate_member::{Call, Freshness, Needs, Weight, new_lease_id};
use quorate_proto::v1::list_locks_response::{Entry, Kind};
use quorate_proto::v1::lock_server::Lock;
use quorate_proto::{Key, LeaseId, Revision, v1};
use quorate_state::command::{Owner, Put};
use quorate_state::outcome::KeyValue;
use tonic::{Request, Response};

use super::{contenders, unary};
use crate::answers::errors::{Refusal, Result};
use crate::requests::limits::{
    ANSWER_BYTES_MAX, METADATA_BYTES_MAX, OWNER_BYTES_MAX, PERMITS_MAX, TTL_MS_MAX, WAITERS_DEFAULT, WAITERS_MAX,
};
use crate::requests::validate;
use crate::{Reply, call_of};

/// The bounds of `List`, which lock.proto states.
const LISTED_DEFAULT: usize = 100;
const LISTED_MAX: usize = 1_000;
const LISTED_WAITERS_DEFAULT: usize = 10;
const LISTED_WAITERS_MAX: usize = 100;
const LEADER_VALUE_BYTES_MAX: usize = 1_024;

pub struct LockService;

/// A checked acquire.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AcquireParams {
    pub name: Name,
    pub acquire: u64,
    pub mode: LockMode,
    pub lease: LeaseId,
    /// The owner of the contender key: the lease above.
    pub owner: Owner,
    pub key: Key,
    pub document: LockDocument,
    /// The call joins an existing hold of this owner.
    pub reentrant: Option<String>,
    /// Fail instead of waiting.
    pub try_only: bool,
    /// The lock stays taken for this time after the session has ended.
    pub delay_ms: u64,
}

impl AcquireParams {
    /// Checks a request.
    pub fn new(request: v1::AcquireRequest) -> Result<Self> {
        contenders::name(&request.name)?;
        let name = Name::new(&request.name);
        let acquire = contenders::id("acquire_id", request.acquire_id)?;
        let mode = mode(request.mode, request.permits)?;
        check_texts(&request)?;
        if request.reentrant && request.owner.is_empty() {
            return Err(Refusal::invalid("a reentrant acquire needs an owner, by which its hold is known again"));
        }
        let (lease, owner) = contenders::owner(&request.name, acquire, request.lease_id, request.ttl_ms)?;
        let key = name.key(lease, Some(acquire))?;
        let document = LockDocument::new(mode, request.owner.clone(), request.metadata.into_iter().collect(), acquire);
        let reentrant = request.reentrant.then_some(request.owner);
        let (try_only, delay_ms) = (request.try_only, request.lock_delay_ms);
        Ok(Self { name, acquire, mode, lease, owner, key, document, reentrant, try_only, delay_ms })
    }
}

async fn acquire(call: Call, wait: LockWait, request: v1::AcquireRequest) -> Result<v1::AcquireResponse> {
    let handle = call.lock(&request.name);
    let asked = AcquireParams::new(request)?;
    let AcquireParams { acquire, mode, lease, owner, key, mut document, try_only, reentrant, .. } = asked;
    let companion = match asked.delay_ms {
        0 => None,
        delay_ms => {
            let ttl_ms =
                delay_ttl(call.clone().until(wait.deadline.unwrap_or_else(due::default)), owner, delay_ms).await?;
            let delay = new_lease_id();
            let companion = handle.name.key(delay, Some(acquire))?;
            let segment = |key| handle.name.segment_of(key).map(str::to_owned);
            let mut stands = document.clone();
            stands.stands_for = segment(&key);
            document.companion = segment(&companion);
            Some(Put::new(companion, stands.encode(), Owner::Ttl { lease: delay, ttl_ms }))
        }
    };
    let put = Put::new(key, document.encode(), owner);
    let spec = AcquireSpec { companion, mode, try_only, reentrant, ..AcquireSpec::exclusive(put, acquire) };
    let held = locks::acquire(&handle, wait, &spec).await?;
    Ok(v1::AcquireResponse {
        header: Some(call.header(held.revision)),
        key: held.key.into_bytes(),
        token: held.token.get(),
        lease_id: lease.get(),
        delay_lease_id: LeaseId::wire(held.delay_lease),
    })
}

fn mode(mode: i32, permits: u32) -> Result<LockMode> {
    let mode = v1::LockMode::try_from(mode).map_err(|_| validate::unknown("mode", mode))?;
    match (mode, permits) {
        (v1::LockMode::Exclusive, 0) => Ok(LockMode::Exclusive),
        (v1::LockMode::Shared, 0) => Ok(LockMode::Shared),
        (v1::LockMode::Permit, 1..=PERMITS_MAX) => Ok(LockMode::Permit(permits)),
        (v1::LockMode::Permit, _) => Err(Refusal::invalid(format!("permits is not between 1 and {PERMITS_MAX}"))),
        _ => Err(Refusal::invalid("permits is for the mode PERMIT only")),
    }
}

fn check_texts(request: &v1::AcquireRequest) -> Result<()> {
    if request.owner.len() > OWNER_BYTES_MAX {
        return Err(Refusal::invalid(format!("owner has more than {OWNER_BYTES_MAX} bytes")));
    }
    let bytes: usize = request.metadata.iter().map(|(name, value)| name.len() + value.len()).sum();
    if bytes > METADATA_BYTES_MAX {
        return Err(Refusal::invalid(format!("metadata has {bytes} bytes, at most {METADATA_BYTES_MAX} are allowed")));
    }
    Ok(())
}

/// The time to live of a contender's companion key: that of the session, plus the delay.
async fn delay_ttl(call: Call, owner: Owner, delay_ms: u64) -> Result<u64> {
    let session_ms = match owner {
        Owner::Ttl { ttl_ms, .. } => ttl_ms,
        Owner::Lease(lease) => {
            let read = call.read(Freshness::LINEARIZABLE, Needs::Renewal(lease), Weight::Light, move |view| {
                Ok(view.lease(lease)?)
            });
            let missing = quorate_state::outcome::Rejection::LeaseNotFound { lease };
            read.await?.ok_or_else(|| Refusal::from(missing))?.ttl_ms
        }
        Owner::None | Owner::Keep => 0,
    };
    match session_ms.checked_add(delay_ms) {
        Some(ttl_ms) if ttl_ms <= TTL_MS_MAX => Ok(ttl_ms),
        _ => Err(Refusal::invalid("lock_delay_ms and the lease's time to live are over ten years together")),
    }
}

async fn release(call: Call, request: v1::ReleaseRequest) -> Result<v1::ReleaseResponse> {
    contenders::name(&request.name)?;
    let acquire = contenders::id("acquire_id", request.acquire_id)?;
    let token = contenders::token("token", request.token)?;
    let lease = contenders::lease(&request.name, acquire, request.lease_id);
    let handle = call.lock(&request.name);
    let (revision, released) = locks::release(&handle, lease, acquire, token).await?;
    Ok(v1::ReleaseResponse { header: Some(call.header(revision)), released })
}

async fn downgrade(call: Call, request: v1::DowngradeRequest) -> Result<v1::DowngradeResponse> {
    contenders::name(&request.name)?;
    let acquire = contenders::id("acquire_id", request.acquire_id)?;
    let token = contenders::token("token", request.token)?;
    let lease = contenders::lease(&request.name, acquire, request.lease_id);
    let handle = call.lock(&request.name);
    let revision = locks::downgrade(&handle, lease, acquire, token).await?;
    Ok(v1::DowngradeResponse { header: Some(call.header(revision)) })
}

async fn describe(call: Call, request: v1::DescribeLockRequest) -> Result<v1::DescribeLockResponse> {
    contenders::name(&request.name)?;
    let waiters_max = bounded("waiters_max", request.waiters_max, WAITERS_DEFAULT, WAITERS_MAX)?;
    call.wait_until_fresh(request.read.into()).await?;
    let queue = queue_of(&call, &request.name, waiters_max).await?;
    if queue.holders.is_empty() {
        call.lock(&request.name).refuse_free_spelling().await?;
    }
    Ok(queue)
}

/// A number of a request, in which 0 means the default.
fn bounded(field: &str, number: u32, default: usize, max: usize) -> Result<usize> {
    match number as usize {
        0 => Ok(default),
        number if number <= max => Ok(number),
        _ => Err(Refusal::invalid(format!("{field} is over the bound of {max}"))),
    }
}

/// Each lock has its own revision, which is at least that of the header.
async fn list(call: Call, request: v1::ListLocksRequest) -> Result<v1::ListLocksResponse> {
    let limit = bounded("limit", request.limit, LISTED_DEFAULT, LISTED_MAX)?;
    let waiters_max = bounded("waiters_max", request.waiters_max, LISTED_WAITERS_DEFAULT, LISTED_WAITERS_MAX)?;
    call.wait_until_fresh(request.read.into()).await?;
    let mut page = v1::ListLocksResponse { header: Some(call.header(call.member().revision())), ..Default::default() };
    let (mut after, mut bytes, mut listed) = (request.after, 0, 0);
    // A lock may be released between the two reads, so one list of names may not fill the page.
    loop {
        let names = call.lock_names(request.prefix.clone(), after.clone(), limit + 1).await?;
        let is_last = names.len() <= limit;
        for (name, kinds) in names {
            let mut entries = Vec::<Entry>::new();
            for kind in kinds {
                entries.extend(match kind {
                    Kind::Contenders => listed_contenders(&call, name.clone(), waiters_max).await?,
                    Kind::HeldKey => call.listed_held_key(name.clone()).await?,
                    Kind::NodeQueue => call.listed_node_queue(name.clone(), waiters_max).await?,
                });
            }
            if !entries.is_empty() {
                bytes += entries.iter().map(Entry::encoded_len).sum::<usize>();
                if listed == limit || bytes > ANSWER_BYTES_MAX && listed > 0 {
                    return Ok(v1::ListLocksResponse { more: true, ..page });
                }
                page.locks.extend(entries);
                listed += 1;
            }
            after = name;
        }
        if is_last {
            return Ok(page);
        }
    }
}

async fn listed_contenders(call: &Call, name: Bytes, waiters_max: usize) -> Result<Option<Entry>> {
    let v1::DescribeLockResponse { holders, waiters, waiting, .. } = queue_of(call, &name, waiters_max).await?;
    let Some(first) = holders.first().or(waiters.first()) else { return Ok(None) };
    let leader = if first.foreign { call.election(&name).leader().await?.0 } else { None };
    // A copy, so that the page does not keep the whole value in memory.
    let value = leader.map(|kv| Bytes::copy_from_slice(&kv.value[..kv.value.len().min(LEADER_VALUE_BYTES_MAX)]));
    let leader_value = value.unwrap_or_default();
    let is_election = !leader_value.is_empty();
    Ok(Some(Entry { name, holders, waiters, waiting, is_election, leader_value, kind: Kind::Contenders.into() }))
}

async fn queue_of(call: &Call, name: &[u8], waiters_max: usize) -> Result<v1::DescribeLockResponse> {
    let handle = call.lock(name);
    let view = handle.read_queue().await?;
    let (mut holders, mut waiters, mut waiting) = (Vec::new(), Vec::new(), 0);
    for entry in view.queue.entries() {
        let Some(kv) = entry.first().and_then(|first| view.kvs.get(&first.key)) else { continue };
        let shown = || shown_as(&handle, kv, entry.holds, entry.contender.is_none());
        if entry.holds {
            holders.push(shown());
            continue;
        }
        waiting += 1;
        if waiters.len() < waiters_max {
            waiters.push(shown());
        }
    }
    Ok(v1::DescribeLockResponse { header: Some(call.header(view.revision)), holders, waiters, waiting })
}

fn shown_as(handle: &LockHandle, kv: &KeyValue, holds: bool, delaying: bool) -> v1::Contender {
    let document = handle.document(kv);
    let (mode, permits) = match document.as_ref().map_or(LockMode::Exclusive, LockDocument::mode) {
        LockMode::Exclusive => (v1::LockMode::Exclusive, 0),
        LockMode::Shared => (v1::LockMode::Shared, 0),
        LockMode::Permit(permits) => (v1::LockMode::Permit, permits),
    };
    let foreign = document.is_none();
    let (owner, metadata) = document.map(|document| (document.owner, document.metadata)).unwrap_or_default();
    v1::Contender {
        key: kv.key.to_bytes(),
        lease_id: LeaseId::wire(kv.meta.lease),
        mode: mode.into(),
        permits,
        owner,
        metadata: metadata.into_iter().collect(),
        token: if holds { kv.meta.create_revision.get() } else { 0 },
        since_unix_ms: kv.meta.created_ms,
        delaying,
        foreign,
    }
}

/// The contender that a forced release is for.
pub fn contender_to_release(request: &v1::ForceReleaseRequest) -> Result<ReleaseTarget> {
    use v1::force_release_request::Which as Wire;
    contenders::name(&request.name)?;
    match &request.which {
        Some(Wire::Token(token @ 1..)) => Ok(ReleaseTarget::Token(Revision(*token))),
        Some(Wire::Key(key)) if !key.is_empty() => Ok(ReleaseTarget::Key(key.clone())),
        _ => Err(Refusal::invalid("name the hold by its token, or any contender by its key")),
    }
}

async fn force_release(call: Call, request: v1::ForceReleaseRequest) -> Result<v1::ForceReleaseResponse> {
    let which = contender_to_release(&request)?;
    let handle = call.lock(&request.name);
    let (revision, taken) = locks::force_release(&handle, &which).await?;
    let released = taken.map(|taken| {
        let delaying = handle.document(&taken.kv).is_some_and(|document| document.stands_for.is_some());
        shown_as(&handle, &taken.kv, taken.held, delaying)
    });
    Ok(v1::ForceReleaseResponse { header: Some(call.header(revision)), released })
}

#[tonic::async_trait]
impl Lock for LockService {
    async fn acquire(&self, mut request: Request<v1::AcquireRequest>) -> Reply<v1::AcquireResponse> {
        let call = call_of(&mut request)?;
        let wait = contenders::wait(&call, &request, request.get_ref().wait_ms)?;
        Ok(Response::new(acquire(call, wait, request.into_inner()).await?))
    }

    async fn release(&self, request: Request<v1::ReleaseRequest>) -> Reply<v1::ReleaseResponse> {
        unary(request, release).await
    }

    async fn downgrade(&self, request: Request<v1::DowngradeRequest>) -> Reply<v1::DowngradeResponse> {
        unary(request, downgrade).await
    }

    async fn describe(&self, request: Request<v1::DescribeLockRequest>) -> Reply<v1::DescribeLockResponse> {
        unary(request, describe).await
    }

    async fn list(&self, request: Request<v1::ListLocksRequest>) -> Reply<v1::ListLocksResponse> {
        unary(request, list).await
    }

    async fn force_release(&self, request: Request<v1::ForceReleaseRequest>) -> Reply<v1::ForceReleaseResponse> {
        unary(request, force_release).await
    }
}
