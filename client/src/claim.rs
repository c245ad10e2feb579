//! The common part of locks and elections. A claim waits in a queue, and is held once a member has granted it.
//!
//! Invariants:
//! - A claim keeps one id from its first attempt to its end, at every member.
//! - A caller that stops waiting, by an error or by dropping the future, leaves no claim behind.
//! - Releasing is idempotent: it names one claim, and a released claim never returns.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use bytes::Bytes;
use futures::future::BoxFuture;
use quorate_proto::{Token, v1};
use tokio::time::Instant;

use crate::call::{Call, CallOptions, Safety, timed};
use crate::client::Client;
use crate::endpoints::Endpoint;
use crate::error::Result;

mod held;
mod scope;
mod session;
mod waiting;
mod watch;

pub(crate) use held::{Held, HoldStatus};
pub(crate) use scope::{AtLoss, refuse_nested, stop_awaiting_caller};
pub(crate) use session::{Session, TTL_DEFAULT};
pub(crate) use waiting::{ClaimRequest, WaitLimit, wait};
pub(crate) use watch::HoldWatch;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    Lock,
    Election,
}

/// A lock or leadership that a client waits for or holds, as the members identify it.
#[derive(Debug, Clone)]
pub(crate) struct Claim {
    pub(crate) kind: Kind,
    pub(crate) name: Bytes,
    /// The lease in requests: 0 if the claim has a session of its own.
    pub(crate) lease_id: i64,
    pub(crate) id: u64,
    /// The lock has a delay, so the end of its session does not release it at once.
    pub(crate) delayed: bool,
    /// The owner that the caller has named.
    pub(crate) owner: Option<Arc<str>>,
}

/// The result of a release.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Released {
    Now,
    /// The claim was already gone.
    Earlier,
    /// The claim is gone. An earlier attempt, whose answer was lost, may have released it.
    NowOrEarlier,
}

impl Claim {
    pub(crate) fn new(kind: Kind, name: Bytes, lease_id: i64) -> Self {
        Self { kind, name, lease_id, id: rand::random_range(1..=u64::MAX), delayed: false, owner: None }
    }

    /// The name for messages, such as `lock jobs/nightly`.
    fn label(&self) -> String {
        let kind = match self.kind {
            Kind::Lock => "lock",
            Kind::Election => "leadership of",
        };
        format!("{kind} {}", String::from_utf8_lossy(&self.name))
    }

    /// Releases the claim, whether it waits or is held. With a token, it releases only that hold.
    async fn release(&self, client: &Client, token: Option<Token>) -> Result<Released> {
        let attempts = Arc::new(AtomicU32::new(0));
        let call = Release { claim: self.clone(), token: token.map_or(0, |token| token.0), attempts: attempts.clone() };
        let released = client.run(call, CallOptions::default()).await?;
        Ok(match (released, attempts.load(Ordering::Relaxed)) {
            (true, _) => Released::Now,
            (false, 0 | 1) => Released::Earlier,
            (false, _) => Released::NowOrEarlier,
        })
    }
}

#[derive(Clone)]
struct Release {
    claim: Claim,
    token: i64,
    attempts: Arc<AtomicU32>,
}

impl Call for Release {
    type Answer = bool;

    fn safety(&self) -> Safety {
        Safety::Same
    }

    fn send(self, endpoint: Arc<Endpoint>, deadline: Instant, _: bool) -> BoxFuture<'static, Result<bool>> {
        Box::pin(async move {
            self.attempts.fetch_add(1, Ordering::Relaxed);
            let Claim { kind, name, lease_id, id, .. } = self.claim;
            let released = match kind {
                Kind::Lock => {
                    let request = v1::ReleaseRequest { name, lease_id, acquire_id: id, token: self.token };
                    let answer = endpoint.lock().release(timed(request, deadline)).await;
                    answer.map(|answer| answer.into_inner().released)
                }
                Kind::Election => {
                    let request = v1::ResignRequest { name, lease_id, campaign_id: id, term: self.token };
                    let answer = endpoint.election().resign(timed(request, deadline)).await;
                    answer.map(|answer| answer.into_inner().resigned)
                }
            };
            released.map_err(|status| endpoint.error(&status))
        })
    }
}
