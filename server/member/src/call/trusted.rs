//! The abilities of the crate that extends a member with discovery. Doors lack them, because each skips a guard.
//!
//! Invariants:
//! - Only the owner of a member hands out a [`TrustToken`].

use std::ops::Deref;

use quorate_base::error::RequestError;
use quorate_consensus::Consensus;
use quorate_proto::LeaseId;
use quorate_state::command::{Command, Compare, Span, Txn};
use quorate_state::view::ReadError;
use tokio::time::Instant;

use crate::watch::{OnContactLoss, WatchSession};
use crate::{Call, Freshness, Needs, OpenWatches, ReadSteps, StoreView, Weight, Written};

pub struct TrustToken(pub(crate) ());

#[derive(Clone)]
pub struct TrustedCall(Call);

impl TrustToken {
    pub fn widen(&self, call: Call) -> TrustedCall {
        TrustedCall(call)
    }
}

impl Deref for TrustedCall {
    type Target = Call;

    fn deref(&self) -> &Call {
        &self.0
    }
}

impl TrustedCall {
    #[must_use]
    pub fn until(self, deadline: Instant) -> Self {
        Self(self.0.until(deadline))
    }

    #[must_use]
    pub fn vital(self) -> Self {
        Self(self.0.vital())
    }

    /// A call for the member's own jobs. It has all rights and no limits.
    #[must_use]
    pub fn own(&self) -> Self {
        Self(self.0.member.own_call())
    }

    pub fn consensus(&self) -> &Consensus {
        &self.0.member.consensus
    }

    /// A read without any check. Its result must not reach a client.
    pub fn read_unchecked<T: Send + 'static>(
        &self,
        weight: Weight,
        read: impl Fn(&StoreView<'_>) -> Result<T, ReadError> + Send + 'static,
    ) -> impl Future<Output = Result<T, RequestError>> {
        self.0.member.read_unchecked(weight, read)
    }

    /// Begins a read of several steps.
    pub fn reading(&self, fresh: Freshness, needs: Needs) -> impl Future<Output = Result<ReadSteps<'_>, RequestError>> {
        self.0.reading(fresh, needs)
    }

    /// A write of documents, which have limits of their own.
    pub fn write_unbounded(&self, command: Command) -> impl Future<Output = Result<Written, RequestError>> {
        self.0.write_unbounded(None, command)
    }

    /// `None`: the compares did not hold.
    pub fn write_if(&self, txn: Txn) -> impl Future<Output = Result<Option<Written>, RequestError>> {
        self.0.write_if(txn)
    }

    /// Submits `sent` with the rights of the member. All guards apply to `asked`. Call it behind a read barrier.
    pub fn write_extended(&self, asked: Command, sent: Command) -> impl Future<Output = Result<Written, RequestError>> {
        self.0.write_extended(asked, sent)
    }

    /// Renews a lease. Returns whether it lives, and the compares hold.
    pub async fn renew_if(&self, lease: LeaseId, compares: Vec<Compare>) -> Result<bool, RequestError> {
        let renewal = self.0.renew_comparing(lease, compares).await?;
        Ok(renewal.compares_hold && renewal.ttl_ms > 0)
    }

    /// Watches that are not counted.
    pub fn session(&self, on_contact_loss: OnContactLoss) -> WatchSession {
        self.0.session(on_contact_loss)
    }

    /// Counts one watch for the client, until the result is dropped.
    pub fn count_watch(&self, span: Span) -> Result<OpenWatches, RequestError> {
        let mut counted = OpenWatches::new(self.meter().cloned());
        counted.add(|| vec![span])?;
        Ok(counted)
    }

    /// Counts a request that its door has admitted at any rate.
    pub fn count_request(&self) -> Result<(), RequestError> {
        Ok(self.meter().map_or(Ok(()), |meter| meter.begin_request(0))?)
    }
}
