//! A session is a claimed lease. Its id is the lease's id, and its password is the lease's secret.
//!
//! Invariants:
//! - Only a read behind a barrier says that a session has expired. A member without a quorum closes the connection.
//! - A resume raises the lease's holder before its first request. So no write of an older connection takes effect later.
//! - Each request has a renewal that began at most [`RENEWAL_AGE_MAX`] before it, and the lease lasts that much longer than
//!   the timeout. So a session never ends early, and a local read is never older than this.
//! - Only a request renews the lease, also while it waits for the cluster. Only `closeSession` revokes it.
//! - A renewal never waits for apply. It closes the connection if this member stays behind the leader for [`LAG_MAX`].

use std::convert::Infallible;
use std::ops::RangeInclusive;
use std::time::Duration;

use bytes::Bytes;
use quorate_base::runtime::chance;
use quorate_member::{Call, Freshness, Needs, Position, RunResult, SharedDoor, Weight, new_lease_id};
use quorate_proto::LeaseId;
use quorate_state::command::Command;
use quorate_state::nodes::{Claim, LeaseClaim, LeaseSecret};
use quorate_state::outcome::Done;
use quorate_zookeeper_wire::{ConnectAnswer, ConnectRequest, PASSWORD_BYTES};
use ring::digest::{SHA256, digest};
use tokio::time::{Instant, sleep};

use crate::hangup::Hangup;
use crate::watches::SessionWatches;

/// The timeout that a client asks for is clamped to these.
pub(crate) const TIMEOUTS: RangeInclusive<Duration> = Duration::from_secs(1)..=Duration::from_mins(10);
/// A lease lasts this much longer than the timeout of its session.
const RENEWAL_AGE_MAX: Duration = Duration::from_secs(1);
/// A busy session costs one renewal in this time. It is a tenth shorter, because the leader's clock may run that much faster.
const RENEW_AFTER: Duration = Duration::from_millis(900);
/// The watches of an idle client are at most this far behind the leader. A request waits as long for its state.
const LAG_MAX: Duration = Duration::from_secs(10);

pub(crate) struct ClientSession {
    claim: Claim,
    timeout: Duration,
    password: Bytes,
    /// The grant or the resume, until it is sent. With access control, it waits for the login.
    unsent: Option<LeaseClaim>,
    /// When the last renewal began.
    renewed_at: Option<Instant>,
    /// The log index that the leader had applied at the last renewal.
    leader_index: u64,
    /// An earlier such index that this member had not applied, and since when it is known.
    awaited: Option<(u64, Instant)>,
}

impl ClientSession {
    /// The session that a handshake asks for. Nothing is written yet. `None`: it has expired, or the password is wrong.
    pub async fn find(call: &Call, request: &ConnectRequest) -> Result<Option<Self>, Hangup> {
        if *call.member().contact_lost().borrow() {
            return Err(Hangup::Because("this member has no leader"));
        }
        if call.member().shared_settings().refusal(SharedDoor::ZooKeeper).await.is_some() {
            return Err(Hangup::Because("the other members have not confirmed zookeeper-root"));
        }
        let asked = Duration::from_millis(request.timeout_ms.try_into().unwrap_or(0));
        let timeout = asked.clamp(*TIMEOUTS.start(), *TIMEOUTS.end());
        let lease = LeaseId::new(request.session_id);
        let call = call.clone().until(Instant::now() + patience(timeout));
        let read = call.read(Freshness::LINEARIZABLE, Needs::Nothing, Weight::Light, move |view| {
            Ok(lease.map(|lease| view.lease(lease)).transpose()?.flatten())
        });
        let (password, secret) = (Bytes::copy_from_slice(&request.password), secret_of(&request.password));
        let record = tokio::select! {
            biased;
            read = read => read?,
            never = keep_resuming(&call, lease, secret, timeout) => match never {},
        };
        let Some(lease) = lease else { return Ok(Some(Self::new(timeout))) };
        Ok(record.and_then(|record| {
            let holder = record.claim.filter(|claim| claim.secret == secret)?.holder;
            let timeout = Duration::from_millis(record.ttl_ms).saturating_sub(RENEWAL_AGE_MAX);
            let unsent = Some(LeaseClaim::Resume { from: Claim { lease, holder }, secret });
            Some(Self {
                claim: Claim { lease, holder: holder + 1 },
                timeout,
                password,
                unsent,
                renewed_at: None,
                leader_index: 0,
                awaited: None,
            })
        }))
    }

    fn new(timeout: Duration) -> Self {
        let (lease, password) = (new_lease_id(), Bytes::copy_from_slice(&chance::secret()[..PASSWORD_BYTES]));
        let ttl_ms = u64::try_from((timeout + RENEWAL_AGE_MAX).as_millis()).unwrap_or(u64::MAX);
        let unsent = Some(LeaseClaim::Grant { lease, ttl_ms, secret: secret_of(&password) });
        Self {
            claim: Claim { lease, holder: Claim::FIRST_HOLDER },
            timeout,
            password,
            unsent,
            renewed_at: None,
            leader_index: 0,
            awaited: None,
        }
    }

    pub fn answer(&self, request: &ConnectRequest) -> ConnectAnswer {
        let timeout_ms = i32::try_from(self.timeout.as_millis()).unwrap_or(i32::MAX);
        ConnectAnswer::accepted(request, timeout_ms, self.claim.lease.get(), self.password.clone())
    }

    pub fn claim(&self) -> Claim {
        self.claim
    }

    pub fn timeout(&self) -> Duration {
        self.timeout
    }

    pub fn patience(&self) -> Duration {
        patience(self.timeout)
    }

    pub fn beat_interval(&self) -> Duration {
        beat_interval(self.timeout)
    }

    /// A local read must see at least this state.
    pub fn fresh_state(&self) -> Position {
        Position { log_index: self.leader_index, ..Position::default() }
    }

    /// Whether this connection holds the lease.
    pub fn is_taken(&self) -> bool {
        self.unsent.is_none()
    }

    /// Whether the lease is still to be granted.
    pub fn is_new(&self) -> bool {
        matches!(self.unsent, Some(LeaseClaim::Grant { .. }))
    }

    /// Grants the lease, or takes it from its last connection.
    pub async fn take(&mut self, call: &Call, watches: &mut SessionWatches<'_>) -> Result<(), Hangup> {
        let Some(unsent) = self.unsent else { return Ok(()) };
        watches.follow(self.claim);
        let began = Instant::now();
        let taken = async {
            let RunResult { result, at } = call.write_alone(Command::LeaseClaim(unsent), self.patience()).await;
            let done = result?.done;
            watches.published(at).await.map(|()| done)
        };
        let done = tokio::select! {
            biased;
            done = taken => done?,
            never = keep_resuming(call, Some(self.claim.lease), secret_of(&self.password), self.timeout) => match never {},
        };
        match done {
            Done::LeaseClaim { holder } => self.claim.holder = holder,
            _ => self.renewed_at = Some(began),
        }
        self.unsent = None;
        self.renew(call).await
    }

    pub fn needs_renewal(&self, now: Instant) -> bool {
        self.renewed_at.is_none_or(|at| now.duration_since(at) >= RENEW_AFTER)
    }

    /// Renews the lease, unless the last renewal is recent enough.
    pub async fn renew(&mut self, call: &Call) -> Result<(), Hangup> {
        if self.needs_renewal(Instant::now()) { self.renew_now(call).await } else { Ok(()) }
    }

    pub async fn renew_now(&mut self, call: &Call) -> Result<(), Hangup> {
        let began = Instant::now();
        let renewed = call.clone().until(began + self.patience()).renew_session(self.claim.lease).await?;
        self.leader_index = renewed.ok_or(Hangup::Because("the session is ending"))?;
        self.renewed_at = Some(began);
        self.awaited.take_if(|(index, _)| *index <= call.member().position().log_index);
        let (_, since) = self.awaited.get_or_insert((self.leader_index, Instant::now()));
        if since.elapsed() > LAG_MAX { Err(Hangup::Because("this member is far behind the leader")) } else { Ok(()) }
    }
}

/// Renews a session while its handshake waits for apply. The client can send no ping meanwhile.
async fn keep_resuming(call: &Call, lease: Option<LeaseId>, secret: LeaseSecret, timeout: Duration) -> Infallible {
    let Some(lease) = lease else { return std::future::pending().await };
    loop {
        sleep(beat_interval(timeout)).await;
        // The handshake reports a missing quorum itself.
        let _ = Box::pin(call.clone().until(Instant::now() + patience(timeout)).renew_claimed(lease, secret)).await;
    }
}

/// How often a session is renewed while it waits. kazoo leaves if a ping has no reply for almost a third of the timeout.
fn beat_interval(timeout: Duration) -> Duration {
    timeout / 6
}

/// How long a renewal waits for a quorum. Its client then has two thirds of the timeout to resume at another member.
fn patience(timeout: Duration) -> Duration {
    timeout / 3
}

fn secret_of(password: &[u8]) -> LeaseSecret {
    let mut hash = [0; 32];
    hash.copy_from_slice(digest(&SHA256, password).as_ref());
    LeaseSecret(hash)
}
