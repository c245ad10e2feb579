//! `Lock`: each lease has one contender, as in etcd's own clients.
//!
//! Invariants:
//! - The key is `<name>/<lease in hexadecimal>`. So clients that build locks from keys and leases take part in the same
//!   queue.
//! - Error texts are etcd's. The code is `Unknown` where etcd passes on the error of a client library.

use std::sync::Arc;

use bytes::Bytes;
use quorate_base::error::{ConsensusError, RequestError};
use quorate_base::runtime::due;
use quorate_member::locks::{self, AcquireSpec, Held, LockError, LockHandle, LockWait, Name};
use quorate_member::{Call, Member, new_lease_id};
use quorate_proto::LeaseId;
use quorate_proto::etcd::etcdserverpb as pb;
use quorate_proto::etcd::v3lockpb::lock_server::Lock;
use quorate_proto::etcd::v3lockpb::{LockRequest, LockResponse, UnlockRequest, UnlockResponse};
use quorate_state::command::{Command, Owner, Put};
use quorate_state::outcome::Done;
use tokio::time::{Instant, sleep_until};
use tonic::{Code, Request, Response, Status};

use super::errors::{self, EtcdError, Result};
use super::{etcd_header, header, or_corrupt, requests, require_leader, timed_call, wants_leader};
use crate::answers::errors::unexpected_outcome;
use crate::requests::deadline;
use crate::requests::limits::{CONTENDER_TTL_MS, ETCD_REQUEST_MAX};
use crate::{Reply, call_of};

pub struct EtcdLock;

/// Handles a request that may wait for its turn as long as its caller does. Its contender must be in the store earlier.
pub async fn waiting<Q, A, F>(mut request: Request<Q>, run: impl FnOnce(Call, LockWait, Q) -> F) -> Reply<A>
where
    F: Future<Output = Result<A>>,
{
    let call = call_of(&mut request)?;
    let member = Arc::clone(call.member());
    require_leader(&member, request.metadata())?;
    let mut wait = LockWait::new(&member, deadline::of_wait(request.metadata())?);
    wait.needs_leader = wants_leader(request.metadata());
    wait.placed_by = Some(Instant::now() + ETCD_REQUEST_MAX);
    run(call, wait, request.into_inner()).await.map(Response::new).map_err(|refused| without_code(&member, refused))
}

/// Handles another request of `Lock` or `Election`.
pub async fn at_once<Q, A, F>(mut request: Request<Q>, run: impl FnOnce(Call, Q) -> F) -> Reply<A>
where
    F: Future<Output = Result<A>>,
{
    let call = timed_call(&mut request)?;
    let member = Arc::clone(call.member());
    run(call, request.into_inner()).await.map(Response::new).map_err(|refused| without_code(&member, refused))
}

/// The contender of a request. Without a lease it gets one of its own, of a minute.
pub fn wanted(name: &Name, lease: i64, value: Bytes, renews_value: bool) -> Result<(LeaseId, AcquireSpec)> {
    let given = LeaseId::new(lease);
    let lease = given.unwrap_or_else(new_lease_id);
    let owner = given.map_or(Owner::Ttl { lease, ttl_ms: CONTENDER_TTL_MS }, Owner::Lease);
    let put = Put::new(name.key(lease, None)?, value, owner);
    Ok((lease, AcquireSpec { renews_value, has_one_spelling: false, ..AcquireSpec::exclusive(put, 0) }))
}

/// Waits until the contender holds. `gone` is the error text if the contender disappears. `given` is the lease that the
/// caller named.
pub async fn acquire(
    handle: &LockHandle,
    wait: LockWait,
    wanted: &AcquireSpec,
    given: i64,
    gone: &'static str,
) -> Result<Held> {
    let deadline = wait.deadline;
    let error = match locks::acquire(handle, wait, wanted).await {
        Ok(held) => return Ok(held),
        Err(error) => error,
    };
    let stopping = matches!(&error, LockError::Request(RequestError::Consensus(ConsensusError::ShuttingDown { .. })));
    if stopping && given != 0 {
        // The contender stays. The caller can repeat the call at another member, which finds the contender by its
        // lease.
        return Err(errors::STOPPED);
    }
    let refused = refusal(error, gone);
    if let Some(deadline) = deadline.filter(|deadline| refused == errors::TIMED_OUT && *deadline <= Instant::now()) {
        // The wait ended a little early. The caller must learn of its deadline from its own clock first.
        sleep_until(deadline + due::MARGIN_MAX).await;
    }
    Err(refused)
}

/// An error as etcd returns it from `Lock` and `Election`. These services are clients of their own member, so the code
/// of the error is lost. A member that stops or cannot serve closes the connection in etcd, so these errors keep their
/// code.
pub fn without_code(member: &Member, refused: impl Into<EtcdError>) -> Status {
    let refused = or_corrupt(member, refused.into());
    let code = match refused.code {
        Code::Unimplemented => refused.code,
        _ if refused == errors::STOPPED || refused == errors::UNHEALTHY => refused.code,
        _ => Code::Unknown,
    };
    EtcdError { code, ..refused }.into()
}

/// The error for a lock or an election. `gone` is the text if a contender that waited or held has disappeared.
pub fn refusal(error: LockError, gone: &'static str) -> EtcdError {
    match error {
        LockError::Request(error) => error.into(),
        LockError::Lost { .. } => EtcdError { code: Code::Unknown, text: gone.into() },
        error => EtcdError { code: Code::Unknown, text: format!("quorate: {error}").into() },
    }
}

async fn lock(call: Call, wait: LockWait, request: LockRequest) -> Result<LockResponse> {
    let handle = call.lock(&request.name);
    let (_, wanted) = wanted(&handle.name, request.lease, Bytes::new(), false)?;
    let held = acquire(&handle, wait, &wanted, request.lease, "mutex: session is expired").await?;
    Ok(LockResponse { header: Some(header(call.member(), held.revision)), key: held.key.into_bytes() })
}

async fn unlock(call: Call, request: UnlockRequest) -> Result<UnlockResponse> {
    let delete = pb::DeleteRangeRequest { key: request.key, range_end: Bytes::new(), prev_kv: false };
    let written = call.write(None, Command::Delete(requests::delete(delete)?)).await?;
    match written.done {
        Done::Delete(_) => Ok(UnlockResponse { header: Some(etcd_header(written.header)) }),
        done => Err(unexpected_outcome(&done).into()),
    }
}

#[tonic::async_trait]
impl Lock for EtcdLock {
    async fn lock(&self, request: Request<LockRequest>) -> Reply<LockResponse> {
        waiting(request, lock).await
    }

    async fn unlock(&self, request: Request<UnlockRequest>) -> Reply<UnlockResponse> {
        at_once(request, unlock).await
    }
}
