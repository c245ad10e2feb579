//! Sessions of clients that want a lock or campaign: a lease that is renewed as long as it is needed, or ends early.
//!
//! Invariants:
//! - A session is alive for as long as the library's rule says, on the client's own clock. That time counts from when
//!   its last confirmed renewal was sent. A lost session stays lost.
//! - The lease of a lock delay is renewed with the session. A renewal is confirmed only if both leases are.

use std::sync::Arc;
use std::time::Duration;

use futures::future::{OptionFuture, join};
use parking_lot::Mutex;
use quorate_proto::v1;
use quorate_tests::checkers::history::{LockDelay, Moment};
use tokio::task::AbortHandle;
use tokio::time::{Instant, sleep, timeout};
use tonic::{Request, Status};

use crate::channel::{Channel, ask};
use crate::clients::Client;
use crate::margin::sure_for;
use crate::world::Bug;

/// How long a member works on a request, in ms. Its client may give up before.
const SERVED: (u64, u64) = (500, 4_000);
/// How long the client waits for one member, in ms.
const PATIENCE: (u64, u64) = (200, 2_500);
const ATTEMPTS: usize = 6;

/// A lease that is renewed until it is dropped.
pub struct Session {
    pub lease: i64,
    pub ttl_ms: u64,
    state: Arc<Mutex<SessionState>>,
    keeping: AbortHandle,
    /// Ends the lease when any client releases a lock, which may be just when this one would get it.
    early_end: Option<AbortHandle>,
}

struct SessionState {
    /// When the last confirmed renewal was sent: on the client's clock, and in true time.
    renewed: (Instant, Moment),
    /// The time to live, less the margin.
    sure_for: Duration,
    is_lost: bool,
    /// The client itself has ended the lease.
    is_over: bool,
    delay: Option<DelayLease>,
}

#[derive(Clone, Copy)]
struct DelayLease {
    lease: i64,
    delay_ms: u64,
    renewed: Instant,
}

impl SessionState {
    fn left(&mut self) -> Option<Duration> {
        let left = self.sure_for.saturating_sub(self.renewed.0.elapsed());
        self.is_lost |= left.is_zero() || self.is_over;
        (!self.is_lost).then_some(left)
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        self.keeping.abort();
        self.cancel_early_end();
    }
}

impl Session {
    /// Grants a lease that may end early. `number` distinguishes the sessions of a client.
    pub async fn begin(client: &mut Client, number: u64) -> Option<Self> {
        let ttl_ms = *client.rng.choose(&[1_000, 1_500, 3_000]);
        // Some sessions are not renewed for long.
        let renewals = if client.rng.happens(250) { client.rng.below(4) } else { usize::MAX };
        let mut session = Self::grant(client, number, ttl_ms, renewals).await?;
        if client.rng.happens(200) {
            let early_end = end_when_released(another(client, number), session.lease, Arc::clone(&session.state));
            session.early_end = Some(tokio::spawn(early_end).abort_handle());
        }
        Some(session)
    }

    /// Grants a lease, and renews it this many times.
    pub async fn grant(client: &mut Client, number: u64, ttl_ms: u64, renewals: usize) -> Option<Self> {
        let lease = i64::try_from(client.id * 1_000 + number).unwrap();
        let renewed = (Instant::now(), client.context.recorder.trace.now_us());
        let grant = v1::GrantRequest { id: None, ttl_ms, lease_id: lease };
        let mut leases = v1::lease_client::LeaseClient::new(client.channel());
        let granted = ask(Duration::from_secs(1), grant, |request| async move { leases.grant(request).await }).await;
        if granted.is_err() {
            client.move_on();
            return None;
        }
        let ttl = Duration::from_millis(ttl_ms);
        let sure_for = if client.has(Bug::HalfMargin) { (ttl + sure_for(ttl)) / 2 } else { sure_for(ttl) };
        let state = SessionState { renewed, sure_for, is_lost: false, is_over: false, delay: None };
        let state = Arc::new(Mutex::new(state));
        let keep = keep_alive(another(client, number), lease, ttl_ms, renewals, Arc::clone(&state));
        Some(Self { lease, ttl_ms, state, keeping: tokio::spawn(keep).abort_handle(), early_end: None })
    }

    /// The time until the session counts as lost. `None`: it is lost.
    pub fn left(&self) -> Option<Duration> {
        self.state.lock().left()
    }

    pub fn is_alive(&self) -> bool {
        self.left().is_some()
    }

    /// Renews the lease of a lock delay now, and from now on with the session. False: the renewal was not confirmed.
    pub async fn attend_delay(&self, channel: Channel, lease: i64, delay_ms: u64) -> bool {
        self.state.lock().delay = Some(DelayLease { lease, delay_ms, renewed: Instant::now() });
        matches!(timeout(Duration::from_secs(1), renew(channel, lease)).await, Ok(Ok(1..)))
    }

    /// The lock delay that follows this session.
    pub fn lock_delay(&self) -> Option<LockDelay> {
        let state = self.state.lock();
        state.delay.map(|delay| LockDelay { renewed: state.renewed.1, ttl_ms: self.ttl_ms, delay_ms: delay.delay_ms })
    }

    /// From now on, no renewal reaches a member.
    pub fn cut_off(&self) {
        self.keeping.abort();
    }

    /// Cancels an early end.
    pub fn cancel_early_end(&self) {
        if let Some(early_end) = &self.early_end {
            early_end.abort();
        }
    }

    /// Sends one attempt after the other, each to another member. Returns the first successful response and the number
    /// of failed attempts before it.
    pub async fn attempts<T, F: Future<Output = Result<T, Status>>>(
        &self,
        client: &mut Client,
        what: &str,
        attempt: impl Fn(Channel, Timed) -> F,
    ) -> Option<(T, usize)> {
        for number in 0..ATTEMPTS {
            if client.context.is_over() || self.state.lock().is_over {
                return None;
            }
            let timed = Timed(client.rng.between_ms(SERVED.0, SERVED.1));
            let patience = client.rng.between_ms(PATIENCE.0, PATIENCE.1);
            let answer = timeout(patience, attempt(client.channel(), timed)).await;
            let outcome = match &answer {
                Ok(Ok(_)) => "done",
                Ok(Err(status)) => status.message(),
                Err(_) => "given up",
            };
            client.context.recorder.trace.note(format!("client {}: {what} {} → {outcome:?}", client.id, self.lease));
            if let Ok(Ok(answer)) = answer {
                return Some((answer, number));
            }
            client.move_on();
            sleep(client.rng.between_ms(0, 50)).await;
        }
        None
    }
}

/// The time that a member has for a request.
#[derive(Clone, Copy)]
pub struct Timed(Duration);

impl Timed {
    pub fn request<T>(self, message: T) -> Request<T> {
        let mut request = Request::new(message);
        request.set_timeout(self.0);
        request
    }
}

/// Another client with the same id, which chooses its own member.
fn another(client: &Client, number: u64) -> Client {
    Client::new(client.id, client.context.clone(), client.rng.named(("session", number)))
}

/// Renews a session this many times.
async fn keep_alive(mut client: Client, lease: i64, ttl_ms: u64, renewals: usize, state: Arc<Mutex<SessionState>>) {
    for _ in 0..renewals {
        sleep(Duration::from_millis(ttl_ms / 4)).await;
        if state.lock().left().is_none() {
            return;
        }
        let sent = (Instant::now(), client.context.recorder.trace.now_us());
        let is_due = |delay: &DelayLease| {
            !client.has(Bug::DelayRenewedAlone)
                || delay.renewed.elapsed() >= Duration::from_millis(ttl_ms + delay.delay_ms) / 3
        };
        let delay = state.lock().delay.filter(is_due);
        let of_delay = OptionFuture::from(delay.map(|delay| renew(client.channel(), delay.lease)));
        let answers = timeout(Duration::from_millis(ttl_ms / 3), join(renew(client.channel(), lease), of_delay)).await;
        let mut state = state.lock();
        match answers {
            Ok((Ok(0), _) | (_, Some(Ok(0)))) => state.is_lost = true,
            Ok((Ok(_), None | Some(Ok(_)))) if state.left().is_some() => {
                state.renewed = sent;
                state.delay = delay.map(|delay| DelayLease { renewed: sent.0, ..delay }).or(state.delay);
            }
            _ => client.move_on(),
        }
    }
}

/// Ends a lease shortly after any client releases a lock.
async fn end_when_released(client: Client, lease: i64, state: Arc<Mutex<SessionState>>) {
    client.context.released.notified().await;
    sleep(client.rng.between_ms(0, 12)).await;
    state.lock().is_over = true;
    let mut leases = v1::lease_client::LeaseClient::new(client.channel());
    let request = v1::RevokeRequest { id: None, lease_id: lease };
    // The response does not matter, because the client does not use the lease any more.
    let _ = ask(Duration::from_secs(1), request, |request| async move { leases.revoke(request).await }).await;
}

async fn renew(channel: Channel, lease: i64) -> Result<u64, Status> {
    let requests = tokio_stream::once(v1::KeepAliveRequest { lease_id: lease });
    let mut answers = v1::lease_client::LeaseClient::new(channel).keep_alive(requests).await?.into_inner();
    Ok(answers.message().await?.map_or(0, |answer| answer.ttl_ms))
}
