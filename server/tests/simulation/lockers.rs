//! Clients of a lock through both APIs: each has a session, acquires the lock, holds it for a while and releases it.
//!
//! Invariants:
//! - A client relies on its hold only while its session is known to be alive.
//! - All attempts of one acquire share their id, or in etcd's API their lease. Each goes to another member.

use std::time::Duration;

use quorate_proto::etcd::etcdserverpb as pb;
use quorate_proto::etcd::v3lockpb;
use quorate_proto::v1;
use quorate_tests::checkers::history::{Hold, HoldMode};
use tokio::time::{Instant, sleep};
use tonic::Status;

use crate::channel::{Channel, ask};
use crate::clients::Client;
use crate::sessions::{Session, Timed};

/// One lock, so that many clients wait for it.
const LOCKS: usize = 1;
pub const DIRECTORY: &str = "/locks";
/// The deadline of a request that does not wait for its turn.
const PATIENCE: Duration = Duration::from_secs(1);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Api {
    Native,
    Etcd,
}

/// Acquires locks again and again until the run is over.
pub struct Locker {
    client: Client,
    api: Api,
    count: u64,
}

/// The response to a granted lock or a won election.
#[derive(Debug)]
pub struct Grant {
    pub key: Vec<u8>,
    pub token: i64,
    /// The revision of the store in the response.
    pub revision: i64,
}

impl From<v1::AcquireResponse> for Grant {
    fn from(answer: v1::AcquireResponse) -> Self {
        let revision = answer.header.map_or(0, |header| header.revision);
        Self { key: answer.key.into(), token: answer.token, revision }
    }
}

/// The record of an attempt. Without a grant it has no token.
pub fn hold_of(lock: &str, client: u64, grant: Option<&Grant>, invoked: u64, completed: u64) -> Hold {
    let mut hold = Hold::attempt(lock, client, HoldMode::Exclusive, invoked, completed);
    if let Some(grant) = grant {
        (hold.key, hold.token) = (grant.key.clone().into(), Some(grant.token));
        hold.revision = Some(grant.revision);
    }
    hold
}

impl Locker {
    pub fn new(client: Client, api: Api) -> Self {
        Self { client, api, count: 0 }
    }

    pub async fn run(mut self) {
        while !self.client.context.is_over() {
            self.client.think().await;
            self.count += 1;
            if let Some(session) = Session::begin(&mut self.client, self.count).await {
                self.hold(&session).await;
            }
        }
    }

    /// Acquires a lock and holds it for a while.
    async fn hold(&mut self, session: &Session) {
        let lock = format!("{DIRECTORY}/{}", self.client.rng.below(LOCKS));
        let acquire_id = self.client.id * 1_000 + self.count;
        let recorder = self.client.context.recorder.clone();
        let invoked = recorder.trace.moment();
        let (api, lease) = (self.api, session.lease);
        let attempt = |channel, timed| ask_for(api, channel, timed, lock.clone(), lease, acquire_id);
        let acquired = session.attempts(&mut self.client, &lock, attempt).await;
        let grant = acquired.map(|(grant, _)| grant);
        session.cancel_early_end();
        let completed = recorder.trace.moment();
        let mut hold = hold_of(&lock, self.client.id, grant.as_ref(), invoked, completed);
        let Some(grant) = grant else { return recorder.hold(hold) };
        if !session.is_alive(&self.client) {
            // The client knows that its session is over, so it does not rely on the lock.
            hold.ended = Some(invoked);
            return recorder.hold(hold);
        }
        let until = Instant::now() + self.client.rng.between_ms(20, 1_500);
        while session.is_alive(&self.client) && Instant::now() < until && !self.client.context.is_over() {
            sleep(Duration::from_millis(20)).await;
        }
        // Since the last check of the session less time has passed than its margin.
        hold.ended = Some(recorder.trace.moment());
        recorder.hold(hold);
        self.client.context.released.notify_waiters();
        let released = match self.api {
            Api::Native => self.release(&lock, acquire_id, lease, grant.token).await,
            Api::Etcd => self.unlock(grant.key).await,
        };
        if released.is_err() {
            self.client.move_on();
        }
    }

    async fn release(&self, lock: &str, acquire_id: u64, lease_id: i64, token: i64) -> Result<(), Status> {
        let request = v1::ReleaseRequest { name: lock.to_owned().into(), lease_id, acquire_id, token };
        let mut locks = v1::lock_client::LockClient::new(self.client.channel());
        ask(PATIENCE, request, |request| async move { locks.release(request).await }).await.map(drop)
    }

    async fn unlock(&self, key: Vec<u8>) -> Result<(), Status> {
        let request = v3lockpb::UnlockRequest { key: key.into() };
        let mut locks = v3lockpb::lock_client::LockClient::new(self.client.channel());
        ask(PATIENCE, request, |request| async move { locks.unlock(request).await }).await.map(drop)
    }
}

async fn ask_for(
    api: Api,
    channel: Channel,
    timed: Timed,
    lock: String,
    lease: i64,
    acquire_id: u64,
) -> Result<Grant, Status> {
    match api {
        Api::Native => {
            let (name, lease_id) = (lock.into(), lease);
            let message = v1::AcquireRequest { name, lease_id, acquire_id, ..Default::default() };
            let mut locks = v1::lock_client::LockClient::new(channel);
            Ok(locks.acquire(timed.request(message)).await?.into_inner().into())
        }
        Api::Etcd => {
            let message = v3lockpb::LockRequest { name: lock.into(), lease };
            let mut locks = v3lockpb::lock_client::LockClient::new(channel.clone());
            let locked = locks.lock(timed.request(message)).await?.into_inner();
            let revision = locked.header.map_or(0, |header| header.revision);
            // The response has no token, so it is read at the revision of the response. If the contender key did not
            // exist at that revision, the recorded token matches no key, and the checkers reject the hold.
            let read = pb::RangeRequest { key: locked.key.clone(), revision, ..Default::default() };
            let found = pb::kv_client::KvClient::new(channel).range(timed.request(read)).await?.into_inner();
            let token = found.kvs.first().map_or(revision, |contender| contender.create_revision);
            Ok(Grant { key: locked.key.into(), token, revision })
        }
    }
}
