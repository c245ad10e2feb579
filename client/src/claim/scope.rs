//! Runs work under a lock or a leadership, so that the client knows when that work ends.
//!
//! Invariants:
//! - Only the work itself is inside its scope. Other futures of the same task, and spawned tasks, may wait for the lock.
//! - No work starts after closing has begun.

use std::sync::Arc;

use quorate_proto::Token;

use super::Claim;
use super::held::{Held, HoldStatus, Usage};
use crate::client::Client;
use crate::error::{Error, ErrorKind, Result};
use crate::lock::LockMode;

tokio::task_local! {
    /// The holds whose work is being polled, from the outermost to the innermost.
    static SCOPES: Vec<Scope>;
}

/// The treatment of work whose hold is lost, or whose client closes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum AtLoss {
    Drop,
    Await,
}

#[derive(Clone)]
struct Scope {
    claim: Claim,
    token: Token,
    is_exclusive: bool,
    at_loss: AtLoss,
    status: HoldStatus,
}

fn scopes() -> Vec<Scope> {
    SCOPES.try_with(Vec::clone).unwrap_or_default()
}

fn scopes_of(client: &Client) -> impl Iterator<Item = Scope> {
    scopes().into_iter().filter(|scope| Arc::ptr_eq(&scope.status.shutdown, &client.state().shutdown))
}

/// Refuses a wait that the caller's own hold would block for ever.
pub(crate) fn refuse_nested(client: &Client, claim: &Claim, mode: LockMode, is_reentrant: bool) -> Result<()> {
    let mut holds: Vec<Scope> = scopes_of(client).filter(|scope| scope.claim.name == claim.name).collect();
    if is_reentrant && holds.iter().any(|it| it.claim.lease_id == claim.lease_id && it.claim.owner == claim.owner) {
        return Ok(());
    }
    // Scopes that have joined one hold take one permit.
    holds.sort_by_key(|scope| scope.token.0);
    holds.dedup_by_key(|scope| scope.token.0);
    let is_full = match mode {
        LockMode::Exclusive => !holds.is_empty(),
        LockMode::Shared => false,
        LockMode::Permit(permits) => holds.len() >= permits.max(1) as usize,
    };
    if is_full || holds.iter().any(|scope| scope.is_exclusive) {
        let name = String::from_utf8_lossy(&claim.name);
        return Err(Error::invalid(format!(
            "this work already holds {name}, and would wait for itself; use its guard, or make both locks reentrant"
        )));
    }
    Ok(())
}

/// The caller is about to wait for the end of closing, so closing must not wait for the caller's work.
pub(crate) fn stop_awaiting_caller(client: &Client) {
    // A dropped work ends without the caller's help, and so does each work inside it.
    for scope in scopes_of(client).take_while(|scope| scope.at_loss == AtLoss::Await) {
        *scope.status.usage.lock() = Usage::Work { _awaited: None };
    }
}

impl Held {
    /// Runs `work`. The hold counts as in use until it is released or dropped.
    pub(crate) async fn run<T>(&self, is_exclusive: bool, at_loss: AtLoss, work: impl Future<Output = T>) -> Result<T> {
        *self.status.usage.lock() = Usage::Work { _awaited: Some(self.status.shutdown.begin_work()?) };
        let mut scopes = scopes();
        scopes.push(Scope {
            claim: self.claim.clone(),
            token: self.token,
            is_exclusive,
            at_loss,
            status: self.status.clone(),
        });
        tokio::select! {
            biased;
            reason = self.until_lost(), if at_loss == AtLoss::Drop => Err(self.status.lost_by(reason)),
            done = SCOPES.scope(scopes, self.span.around(work)) => Ok(done),
        }
    }

    /// Releases the hold after its work. Only a loss is an error.
    pub(crate) async fn finish(self) -> Result<()> {
        match Box::pin(self.release()).await {
            Err(error) if error.kind() != ErrorKind::Reacquire => {
                tracing::debug!(%error, "the lock is released in the background");
                Ok(())
            }
            released => released,
        }
    }
}
