//! Rights of clients, for everything that is no command: reads, lease renewals, changes of members, and calls that wait.
//! Apply checks the commands. They are checked here too, so that a client without a right cannot fill the log.
//!
//! Invariants:
//! - Everything that takes effect is checked behind a read barrier, because this member may lag behind a change of
//!   rights. Only a renewal is checked at the leader instead, because a barrier waits for apply.

use std::time::Duration;

use quorate_base::error::RequestError;
use quorate_base::runtime::due;
use quorate_consensus::leader_call::{GuardedRenewal, KeepAliveGuard};
use quorate_proto::{ApiTokenId, LeaseId};
use quorate_state::accounts::{AccountChange, Verdict};
use quorate_state::command::{Command, Compare, Envelope, Fingerprint, Principal};
use quorate_state::nodes::LeaseSecret;
use quorate_state::outcome::{AccessError, Rejection};
use quorate_state::store::{Pinned, Store as _};
use quorate_state::view::View;
use tokio::time::Instant;

use super::write::Attempt;
use crate::holds::may_use_sessions;
use crate::{Call, Freshness, Needs, SenderRights, StoreView, Weight};

impl Call {
    /// Whether the sender has what it needs, as far as this member has applied the log. Use it for a request that reads
    /// nothing from the store.
    pub async fn check(&self, needs: Needs) -> Result<(), RequestError> {
        // No view is needed for this, because the hub learns of a change before a barrier passes it.
        if !self.member.hub.accounts().borrow().enabled {
            self.rehearse(&needs);
            if !self.member.hub.old_copies().exist() {
                return Ok(());
            }
        }
        self.read_checked(needs, Weight::Light, |_| Ok(())).await
    }

    /// The dry run: while access control is disabled, notes the call if its sender would be refused.
    pub(super) fn rehearse(&self, needs: &Needs) {
        if !matches!(needs, Needs::Nothing) {
            self.rehearse_check(|view, sender| sender.verdict(view, needs));
        }
    }

    /// The same for a write or a watch, whose [`Needs`] would cost each request an allocation.
    pub(super) fn rehearse_check(&self, check: impl FnOnce(&StoreView<'_>, &SenderRights) -> Verdict) {
        let (member, Some(meter)) = (&self.member, self.meter()) else { return };
        let who = match &self.who {
            Principal::Cluster => return,
            Principal::Nobody => meter.link().early_login.get().unwrap_or(&self.who),
            who => who,
        };
        // A call without valid credentials was noted when it began.
        if *who == Principal::Nobody && meter.role().is_none() || member.has_access_control() {
            return;
        }
        let (sender, opened) = (SenderRights { who: who.clone(), role: meter.role() }, member.consensus.cached_store());
        if let Ok(view) = View::new(Pinned::now(&*opened.store, &opened.counts))
            && let Ok(Err(refused)) = check(&view.as_if_enabled(), &sender)
        {
            member.authenticator.note_refusal(meter, who, &refused);
        }
    }

    /// Refuses a client without a user, before its request takes memory or room in the log.
    pub async fn refuse_stranger(&self) -> Result<(), RequestError> {
        if self.who != Principal::Nobody || !self.member.has_access_control() {
            return Ok(());
        }
        let checked = async {
            // Access control may have been disabled, and this member does not know it yet.
            self.barrier().await?;
            self.check(Needs::Login).await
        };
        // Boxed, so that the futures of all other writes do not grow.
        Box::pin(checked).await
    }

    /// Refuses a write of a client without the right before it takes room in the log of all members.
    pub(super) async fn authorise(&self, envelope: &Envelope, attempt: Attempt) -> Result<(), RequestError> {
        if !self.member.has_access_control() && envelope.command == Command::Accounts(AccountChange::Enable) {
            return Box::pin(self.refuse_bypasses()).await;
        }
        if self.who == Principal::Cluster || !self.member.has_access_control() {
            return Ok(());
        }
        // Boxed, so that the futures of writes without access control do not grow.
        Box::pin(self.refuse_without_right(envelope, attempt)).await
    }

    /// Access control would only seem to protect a cluster whose peer ports let everybody in.
    async fn refuse_bypasses(&self) -> Result<(), RequestError> {
        let names = self.member.consensus.bypasses().await.join(", ");
        if names.is_empty() {
            return Ok(());
        }
        Err(Rejection::from(AccessError::InvalidChange(format!(
            "other machines reach the peer port of {names} without TLS, which bypasses access control; restart each with \
             tls-dir and without `tls = optional`. If a firewall closes that port, restart each with --open-access"
        )))
        .into())
    }

    async fn refuse_without_right(&self, envelope: &Envelope, attempt: Attempt) -> Result<(), RequestError> {
        self.refuse_stranger().await?;
        if self.who == Principal::Nobody || self.may_send(envelope).await?.is_ok() {
            return Ok(());
        }
        // The right may have been granted, and this member does not know it yet.
        self.barrier().await?;
        let Err(refused) = self.may_send(envelope).await? else { return Ok(()) };
        self.refuse_unless_done(envelope, attempt, refused).await
    }

    /// Refuses a write, unless an earlier attempt of it has taken effect. The write then gets that attempt's outcome.
    pub(super) async fn refuse_unless_done(
        &self,
        envelope: &Envelope,
        attempt: Attempt,
        refused: Rejection,
    ) -> Result<(), RequestError> {
        // Apply does not know the key of a JWT. It would remember a denial, which the retry with a new token would get.
        let has_jwt_ended = envelope.principal.jwt().is_some() && refused == AccessError::TokenEnded.into();
        if attempt == Attempt::First || has_jwt_ended {
            return Err(refused.into());
        }
        // An earlier attempt may have passed. Only apply knows that, and it needs only the fingerprint.
        let command = Command::Refused(Fingerprint::of(&envelope.command), None);
        let stand_in = Envelope::new(envelope.request, envelope.principal.clone(), command);
        match self.send_to_leader(self.encode(&stand_in)).await {
            Ok(_) => Ok(()),
            Err(RequestError::Rejected(Rejection::Access(AccessError::Denied(_)))) => Err(refused.into()),
            Err(error) => Err(error),
        }
    }

    async fn may_send(&self, envelope: &Envelope) -> Result<Result<(), Rejection>, RequestError> {
        let Envelope { principal, command, .. } = envelope.clone();
        let verdict = move |view: &StoreView<'_>| {
            Ok(view.may_send(&principal, &command)?.and(may_use_sessions(view, &principal, &command)?))
        };
        self.read_view(Weight::Light, verdict).await
    }

    /// Completes when a client has lost what it needs, with the refusal.
    pub(crate) async fn until_refused(&self, needs: Needs) -> RequestError {
        let mut accounts = self.member.hub.accounts();
        loop {
            let end = self.end_of_credentials().filter(|end| *end > Instant::now());
            match self.check(needs.clone()).await {
                Err(refused @ RequestError::Rejected(_)) => return refused,
                // The store could not be read. The next change of accounts needs another check.
                Err(error) => tracing::debug!(%error, "the rights of a waiting call were not checked"),
                Ok(()) => {}
            }
            tokio::select! {
                biased;
                // After an error, the hub has ended, and this member with it.
                Ok(()) = accounts.changed() => {}
                () = due::at(end) => {}
            }
        }
    }

    /// The time at which the credentials of a client end by themselves. Only API tokens and JWTs expire while a
    /// stream is open.
    pub fn end_of_credentials(&self) -> Option<Instant> {
        let expires_ms = self.who.jwt().map(|jwt| jwt.ends_ms).or_else(|| Some(self.token_end()?.0))?;
        let left_ms = u64::try_from(expires_ms.saturating_sub(self.member.tasks.wall_ms())).unwrap_or(0);
        Instant::now().checked_add(Duration::from_millis(left_ms))
    }

    /// When the API token of the sender expires, in ms since 1970, and its id.
    pub fn token_end(&self) -> Option<(i64, ApiTokenId)> {
        let Principal::ApiToken(id) = &self.who else { return None };
        let store = self.member.consensus.store();
        let view = View::new(store.snapshot()).ok()?;
        Some((view.api_token(*id).ok()??.expires_ms?, *id))
    }

    /// The call of an open stream, for its next command: see [`View::current`].
    pub async fn with_current_rights(self) -> Result<Self, RequestError> {
        if !matches!(self.who, Principal::User { .. }) || !self.member.has_access_control() {
            return Ok(self);
        }
        let who = self.who.clone();
        let who = self.read_view(Weight::Light, move |view| Ok(view.current(&who)?)).await??;
        Ok(Self { who, ..self })
    }

    /// The call for another attempt, after apply has rejected a write because the roles of its user have changed. It is
    /// refused if the user has got another password.
    pub(super) async fn with_changed_user(&self) -> Result<Self, RequestError> {
        self.barrier().await?;
        self.clone().with_current_rights().await
    }

    /// Renews a lease. The caller needs the right to write all its keys. Returns the time to live in ms, or 0 if there is
    /// no such lease.
    pub async fn renew(&self, lease: LeaseId) -> Result<u64, RequestError> {
        Ok(self.renew_comparing(lease, Vec::new()).await?.ttl_ms)
    }

    /// Also asks the leader whether these compares hold. The caller must have checked the right to read their keys.
    pub(crate) async fn renew_comparing(
        &self,
        lease: LeaseId,
        compares: Vec<Compare>,
    ) -> Result<GuardedRenewal, RequestError> {
        let (member, guard) = (&self.member, KeepAliveGuard { who: self.who.clone(), compares });
        let renewed = member.consensus.keep_alive_guarded(lease, guard, self.deadline).await;
        if let Some(renewal) = renewed.map_err(|error| member.explain(error))? {
            self.rehearse(&Needs::Renewal(lease));
            return Ok(renewal);
        }
        // The leader has not confirmed the right. A read decides, and gives the reason for a refusal.
        if self.who != Principal::Cluster {
            self.read(Freshness::LINEARIZABLE, Needs::Renewal(lease), Weight::Light, |_| Ok(())).await?;
        }
        let renewed = member.consensus.keep_alive(lease, self.deadline).await;
        Ok(GuardedRenewal::unguarded(renewed.map_err(|error| member.explain(error))?))
    }

    /// Renews the lease of a session. The log up to the returned index has all writes that were acknowledged before the
    /// call. `None`: the lease has ended, or is about to end.
    pub async fn renew_session(&self, lease: LeaseId) -> Result<Option<u64>, RequestError> {
        let GuardedRenewal { ttl_ms, applied_index, .. } = self.renew_comparing(lease, Vec::new()).await?;
        // An unguarded renewal has no index. A member that is left behind refuses the barrier, so that the session moves.
        if applied_index.is_none() || self.member.consensus.condition().is_left_behind {
            self.barrier().await?;
        }
        Ok((ttl_ms > 0).then(|| applied_index.unwrap_or_else(|| self.member.position().log_index)))
    }

    /// Renews a claimed lease if it has this secret, whatever the rights of the sender are. Use it only while the
    /// cluster keeps the client from logging in.
    pub async fn renew_claimed(&self, lease: LeaseId, secret: LeaseSecret) -> Result<(), RequestError> {
        let record = self.read_view(Weight::Light, move |view| Ok(view.lease(lease)?)).await?;
        if record.and_then(|record| record.claim).is_some_and(|claim| claim.secret == secret) {
            self.member.consensus.keep_alive(lease, self.deadline).await?;
        }
        Ok(())
    }

    /// The granted and the remaining time of a lease in ms. Both are 0 if there is no such lease.
    pub async fn time_to_live(&self, lease: Option<LeaseId>) -> Result<(u64, u64), RequestError> {
        self.check(Needs::Login).await?;
        let Some(lease) = lease else { return Ok((0, 0)) };
        Ok(self
            .member
            .consensus
            .time_to_live(lease, self.deadline)
            .await
            .map(|times| (times.granted_ms, times.remaining_ms))
            .map_err(|error| self.member.explain(error))?)
    }
}
