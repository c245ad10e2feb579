//! A client of one lock, for scenarios about locks. Each scenario says which requests it sends, and when.
//!
//! Invariants:
//! - A client relies on its hold from the response until it releases the lock.

use std::time::Duration;

use quorate_proto::v1;
use quorate_tests::checkers::history::Hold;
use tokio::time::timeout;

use crate::channel::{Channel, ask};
use crate::clients::Client;
use crate::lockers::{DIRECTORY, Grant, hold_of};

/// The deadline of a request.
pub const PATIENCE: Duration = Duration::from_secs(10);
/// Longer than any scenario, because the session is not renewed.
const TTL_MS: u64 = 600_000;

/// A client with a session and one acquire request.
pub struct Contender {
    pub client: Client,
    pub lock_delay_ms: u64,
    pub form: AcquireForm,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum AcquireForm {
    Waiting,
    TryOnly,
    Reentrant,
}

impl Contender {
    pub fn new(client: Client) -> Self {
        Self { client, lock_delay_ms: 0, form: AcquireForm::Waiting }
    }

    /// With a lock delay, the contender learns only from its own member that it has the lock. The leader cannot tell
    /// it, because it does not know which lease the delay is for.
    pub fn with_lock_delay(client: Client) -> Self {
        Self { lock_delay_ms: 1, ..Self::new(client) }
    }

    fn lease(&self) -> i64 {
        i64::try_from(self.client.id).unwrap() * 1_000
    }

    pub async fn has_session(&self) -> bool {
        let grant = v1::GrantRequest { id: None, ttl_ms: TTL_MS, lease_id: self.lease() };
        let mut leases = v1::lease_client::LeaseClient::new(self.client.channel());
        ask(PATIENCE, grant, |request| async move { leases.grant(request).await }).await.is_ok()
    }

    pub async fn ends_session(&self) -> bool {
        let revoke = v1::RevokeRequest { id: None, lease_id: self.lease() };
        let mut leases = v1::lease_client::LeaseClient::new(self.client.channel());
        ask(PATIENCE, revoke, |request| async move { leases.revoke(request).await }).await.is_ok()
    }

    /// One attempt. With `breaks`, dropping it breaks the connection.
    pub async fn ask(&self, breaks: bool) -> Option<Grant> {
        let request = v1::AcquireRequest {
            name: lock().into(),
            lease_id: self.lease(),
            acquire_id: self.client.id,
            lock_delay_ms: self.lock_delay_ms,
            try_only: self.form == AcquireForm::TryOnly,
            reentrant: self.form == AcquireForm::Reentrant,
            owner: if self.form == AcquireForm::Reentrant { self.client.id.to_string() } else { String::new() },
            ..Default::default()
        };
        let mut locks = v1::lock_client::LockClient::new(Channel { breaks, ..self.client.channel() });
        timeout(PATIENCE, locks.acquire(request)).await.ok()?.ok().map(|answer| answer.into_inner().into())
    }

    pub async fn acquire(&self) -> Hold {
        let asked = self.client.context.recorder.trace.moment();
        self.acquire_since(asked).await
    }

    pub async fn acquire_since(&self, invoked: u64) -> Hold {
        let answer = self.ask(false).await;
        let completed = self.client.context.recorder.trace.moment();
        hold_of(&lock(), self.client.id, answer.as_ref(), invoked, completed)
    }

    pub async fn release(&self, hold: Hold) {
        let recorder = &self.client.context.recorder;
        let Some(token) = hold.token else { return recorder.hold(hold) };
        recorder.hold(Hold { ended: Some(recorder.trace.moment()), ..hold });
        let request =
            v1::ReleaseRequest { name: lock().into(), lease_id: self.lease(), acquire_id: self.client.id, token };
        let mut locks = v1::lock_client::LockClient::new(self.client.channel());
        // The response does not matter, because the client does not rely on the lock any more.
        let _ = ask(PATIENCE, request, |request| async move { locks.release(request).await }).await;
    }
}

fn lock() -> String {
    format!("{DIRECTORY}/0")
}
