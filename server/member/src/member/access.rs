//! Rights of clients, for everything that is no command: reads, lease renewals, changes of members, and calls that wait.
//! Apply checks the commands. They are checked here too, so that a client without a right cannot fill the log.
//!
//! Invariants:
//! - A read and the check of its right use the same view. So a read never shows what was written after the right ended.
//! - Everything that takes effect is checked behind a read barrier, because this member may lag behind a change of
//!   rights.

use std::time::Duration;

use quorate_base::error::{ConsensusError, RequestError};
use quorate_proto::LeaseId;
use quorate_state::accounts::{Access, Right, Verdict};
use quorate_state::command::{Command, Envelope, Fingerprint, Principal, Span};
use quorate_state::outcome::{AccessError, Rejection};
use quorate_state::store::Store as _;
use quorate_state::versions;
use quorate_state::view::{ReadError, View};
use tokio::time::Instant;

use super::{Attempt, Member, StoreView, Weight, Written};
use crate::access::call;

/// The right to read all keys of a span.
pub fn reading(span: Span) -> Right {
    Right::Keys { span, access: Access::Read }
}

/// The result of a write, if an earlier attempt had this unknown outcome. [`Member::refuse_stranger`] knows only the
/// last attempt, so its refusal does not say that nothing has happened.
pub(super) fn last_attempt(
    done: Result<Written, RequestError>,
    unknown: Option<ConsensusError>,
) -> Result<Written, RequestError> {
    match (done, unknown) {
        (Err(RequestError::Rejected(Rejection::Access(AccessError::NoUser))), Some(unknown)) => Err(unknown.into()),
        (done, _) => done,
    }
}

impl Member {
    /// Reads keys for a client, which needs the right to read the whole span.
    pub async fn read_keys<T: Send + 'static>(
        &self,
        who: &Principal,
        span: Span,
        weight: Weight,
        read: impl Fn(&StoreView<'_>) -> Result<T, ReadError> + Send + 'static,
    ) -> Result<T, RequestError> {
        call::reads(&span);
        if *who != Principal::Nobody {
            self.authenticator.rehearse(who, &[reading(span.clone())], None);
        }
        let who = who.clone();
        self.read_if(move |view| view.may_read(&who, &span), weight, read).await
    }

    /// Reads if `may` allows it in the same view.
    pub async fn read_if<T: Send + 'static>(
        &self,
        may: impl Fn(&StoreView<'_>) -> Verdict + Send + 'static,
        weight: Weight,
        read: impl Fn(&StoreView<'_>) -> Result<T, ReadError> + Send + 'static,
    ) -> Result<T, RequestError> {
        let checked = self.read(weight, move |view| match may(view)? {
            Ok(()) => Ok(Ok(read(view)?)),
            Err(refused) => Ok(Err(refused)),
        });
        Ok(checked.await??)
    }

    /// Whether a client has all these rights now, as far as this member has applied the log. Without any, the client only
    /// needs credentials.
    pub async fn check(&self, who: &Principal, rights: Vec<Right>) -> Result<(), RequestError> {
        // No view is needed for this, because the hub learns of a change before a barrier passes it.
        if !self.hub.accounts().borrow().enabled {
            self.authenticator.rehearse(who, &rights, None);
            return Ok(());
        }
        let who = who.clone();
        let may = move |view: &StoreView<'_>| -> Verdict {
            let mut checked = view.may_ask(&who)?;
            for right in &rights {
                checked = checked.and(view.may(&who, right)?);
            }
            Ok(checked)
        };
        self.read_if(may, Weight::Light, |_| Ok(())).await
    }

    /// Refuses a client that has no right to something that takes effect without a command.
    pub async fn authorise(&self, who: &Principal, right: Right, deadline: Instant) -> Result<(), RequestError> {
        self.barrier(deadline).await?;
        self.check(who, vec![right]).await
    }

    /// Refuses a write of a client without a user before it takes room in the log of all members.
    pub(super) async fn refuse_stranger(&self, who: &Principal, deadline: Instant) -> Result<(), RequestError> {
        if *who != Principal::Nobody || !self.authenticator.is_enabled() {
            return Ok(());
        }
        let checked = async {
            // Access control may have been disabled, and this member does not know it yet.
            self.barrier(deadline).await?;
            self.check(who, Vec::new()).await
        };
        // Boxed, so that the futures of all other writes do not grow.
        Box::pin(checked).await
    }

    /// Refuses a write of a client without the right before it takes room in the log of all members.
    pub(super) async fn refuse_without_right(
        &self,
        envelope: &Envelope,
        attempt: Attempt,
        deadline: Instant,
    ) -> Result<(), RequestError> {
        if !self.authenticator.is_enabled() || self.may_send(envelope).await?.is_ok() {
            return Ok(());
        }
        // The right may have been granted, and this member does not know it yet.
        self.barrier(deadline).await?;
        let Err(refused) = self.may_send(envelope).await? else { return Ok(()) };
        if attempt == Attempt::First {
            return Err(refused.into());
        }
        // An earlier attempt may have had the right. Only apply knows that, and it needs only the fingerprint.
        if self.consensus.applied_now().state_version < versions::ORIGINS {
            return Ok(());
        }
        let command = Command::Refused(Fingerprint::of(&envelope.command));
        let stand_in = Envelope { request: envelope.request, principal: envelope.principal.clone(), command };
        match self.send_to_leader(stand_in, deadline).await {
            Ok(_) => Ok(()),
            Err(RequestError::Rejected(Rejection::Access(AccessError::Denied(_)))) => Err(refused.into()),
            Err(error) => Err(error),
        }
    }

    async fn may_send(&self, envelope: &Envelope) -> Result<Result<(), Rejection>, RequestError> {
        let Envelope { principal, command, .. } = envelope.clone();
        self.read(Weight::Light, move |view| Ok(view.may_send(&principal, &command)?)).await
    }

    /// Completes when a client has lost one of these rights, with the refusal.
    pub async fn until_refused(&self, who: &Principal, rights: Vec<Right>) -> RequestError {
        let mut accounts = self.hub.accounts();
        loop {
            match self.check(who, rights.clone()).await {
                Err(refused @ RequestError::Rejected(_)) => return refused,
                // The store could not be read. The next change of accounts needs another check.
                Err(error) => tracing::debug!(%error, "the rights of a waiting call were not checked"),
                Ok(()) => {}
            }
            if accounts.changed().await.is_err() {
                // The hub has ended, and this member with it.
                std::future::pending::<()>().await;
            }
        }
    }

    /// The time at which the credentials of a client end by themselves. Only API tokens expire while a stream is open.
    pub(super) fn end_of(&self, who: &Principal) -> Option<Instant> {
        let Principal::ApiToken(id) = who else { return None };
        let store = self.consensus.store();
        let view = View::new(store.snapshot()).ok()?;
        let expires_ms = view.api_token(*id).ok()??.expires_ms?;
        let left_ms = u64::try_from(expires_ms.saturating_sub(self.tasks.wall_ms())).unwrap_or(0);
        Instant::now().checked_add(Duration::from_millis(left_ms))
    }

    /// The client of an open stream, for the next command of the stream: see
    /// [`View::current`](quorate_state::view::View::current).
    pub async fn current(&self, who: &Principal) -> Result<Principal, RequestError> {
        if !matches!(who, Principal::User { .. }) || !self.authenticator.is_enabled() {
            return Ok(who.clone());
        }
        let who = who.clone();
        Ok(self.read(Weight::Light, move |view| Ok(view.current(&who)?)).await??)
    }

    /// Renews a lease for a client, which needs the right to write all its keys. Returns the time to live in ms, or 0 if
    /// there is no such lease.
    pub async fn renew(&self, who: &Principal, lease: LeaseId, deadline: Instant) -> Result<u64, RequestError> {
        if *who != Principal::Cluster {
            // Without access control, a renewal needs only its own quorum round. The leader says whether that is so.
            if !self.authenticator.is_enabled() {
                let renewed = self.consensus.keep_alive_unchecked(lease, deadline).await;
                if let Some(ttl_ms) = renewed.map_err(|error| self.explain(error))? {
                    return Ok(ttl_ms);
                }
            }
            self.barrier(deadline).await?;
            let who = who.clone();
            self.read_if(move |view| view.may_renew(&who, lease), Weight::Light, |_| Ok(())).await?;
        }
        let renewed = self.consensus.keep_alive(lease, deadline).await;
        Ok(renewed.map_err(|error| self.explain(error))?)
    }
}
