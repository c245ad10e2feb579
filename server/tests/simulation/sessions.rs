//! Sessions of clients that want a lock or campaign: a lease that is renewed as long as it is needed, or ends early.
//!
//! Invariants:
//! - A session is known to be alive for its time to live, counted from when its last successful renewal was sent.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use quorate_proto::v1;
use tokio::task::AbortHandle;
use tokio::time::{sleep, timeout};
use tonic::{Request, Status};

use crate::channel::{Channel, ask};
use crate::clients::Client;

/// How long a member works on a request, in ms. Its client may give up before.
const SERVED: (u64, u64) = (500, 4_000);
/// How long the client waits for one member, in ms.
const PATIENCE: (u64, u64) = (200, 2_500);
const ATTEMPTS: usize = 6;
/// A session counts as over this long before its end.
const MARGIN: Duration = Duration::from_millis(100);

/// A lease that is renewed until it is dropped.
pub struct Session {
    pub lease: i64,
    /// In µs of simulated time.
    alive_until: Arc<AtomicU64>,
    /// The client itself has ended the lease.
    over: Arc<AtomicBool>,
    keeping: AbortHandle,
    /// Ends the lease when any client releases a lock, which may be just when this one would get it.
    early_end: Option<AbortHandle>,
}

impl Drop for Session {
    fn drop(&mut self) {
        self.keeping.abort();
        self.cancel_early_end();
    }
}

impl Session {
    /// Grants the lease. `number` distinguishes the sessions of a client.
    pub async fn begin(client: &mut Client, number: u64) -> Option<Self> {
        let ttl_ms = *client.rng.choose(&[1_000, 1_500, 3_000]);
        let lease = i64::try_from(client.id * 1_000 + number).unwrap();
        let sent = client.context.recorder.trace.now_us();
        let grant = v1::GrantRequest { id: None, ttl_ms, lease_id: lease };
        let mut leases = v1::lease_client::LeaseClient::new(client.channel());
        let granted = ask(Duration::from_secs(1), grant, |request| async move { leases.grant(request).await }).await;
        if granted.is_err() {
            client.move_on();
            return None;
        }
        let alive_until = Arc::new(AtomicU64::new(sent + ttl_ms * 1_000));
        // Some sessions are not renewed for long.
        let renewals = if client.rng.happens(250) { client.rng.below(4) } else { usize::MAX };
        // Another client with the same id, which chooses its own member.
        let another =
            |client: &Client| Client::new(client.id, client.context.clone(), client.rng.named(("session", number)));
        let keep = keep_alive(another(client), lease, ttl_ms, renewals, Arc::clone(&alive_until));
        let keeping = tokio::spawn(keep).abort_handle();
        let over = Arc::<AtomicBool>::default();
        let dies = client.rng.happens(200);
        let early_end = dies.then(|| {
            let early_end = end_when_released(another(client), lease, Arc::clone(&over));
            tokio::spawn(early_end).abort_handle()
        });
        Some(Self { lease, alive_until, over, keeping, early_end })
    }

    pub fn is_alive(&self, client: &Client) -> bool {
        let margin = u64::try_from(MARGIN.as_micros()).unwrap();
        !self.is_over() && client.context.recorder.trace.now_us() + margin < self.alive_until.load(Ordering::Relaxed)
    }

    /// Whether the client itself has ended the lease.
    fn is_over(&self) -> bool {
        self.over.load(Ordering::Relaxed)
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
            if client.context.is_over() || self.is_over() {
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

/// Renews a lease this many times.
async fn keep_alive(mut client: Client, lease: i64, ttl_ms: u64, renewals: usize, alive_until: Arc<AtomicU64>) {
    for _ in 0..renewals {
        sleep(Duration::from_millis(ttl_ms / 4)).await;
        let sent = client.context.recorder.trace.now_us();
        match timeout(Duration::from_millis(ttl_ms / 3), renew(client.channel(), lease)).await {
            Ok(Ok(0)) => {
                alive_until.store(0, Ordering::Relaxed);
                return;
            }
            Ok(Ok(_)) => drop(alive_until.fetch_max(sent + ttl_ms * 1_000, Ordering::Relaxed)),
            Ok(Err(_)) | Err(_) => client.move_on(),
        }
    }
}

/// Ends a lease shortly after any client releases a lock.
async fn end_when_released(client: Client, lease: i64, over: Arc<AtomicBool>) {
    client.context.released.notified().await;
    sleep(client.rng.between_ms(0, 12)).await;
    over.store(true, Ordering::Relaxed);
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
