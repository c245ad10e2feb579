//! Clients of a lock through both APIs: each has a session, acquires the lock, holds it for a while and releases it.
//! Some holders are cut off or paused instead, and work until their guard reports the loss.
//!
//! Invariants:
//! - A client relies on its hold only while its process runs and its session is known to be alive.
//! - A lost hold is not released, because that would end its lock delay.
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
use crate::hosts::{Host, Pause};
use crate::sessions::{Session, Timed};
use crate::world::Bug;

/// One lock, so that many clients wait for it.
const LOCKS: usize = 1;
pub const DIRECTORY: &str = "/locks";
/// The deadline of a request that does not wait for its turn.
const PATIENCE: Duration = Duration::from_secs(1);
/// A holder looks at its session at least this often.
const LOOK: Duration = Duration::from_millis(20);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Api {
    Native,
    Etcd,
}

/// Acquires locks again and again until the run is over.
pub struct Locker {
    pub client: Client,
    host: Host,
    api: Api,
}

/// A hold on which its client relies.
pub struct Guard {
    session: Session,
    hold: Hold,
}

/// What happens to a holder after it has worked for a while.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fate {
    Releases,
    CutOff,
    /// Its process is paused for one and a half times to live.
    Paused,
}

/// The response to a granted lock or a won election.
#[derive(Debug)]
pub struct Grant {
    pub key: Vec<u8>,
    pub token: i64,
    /// The revision of the store in the response.
    pub revision: i64,
    /// The lease of the lock delay; 0: there is none.
    pub delay_lease: i64,
}

impl From<v1::AcquireResponse> for Grant {
    fn from(answer: v1::AcquireResponse) -> Self {
        let revision = answer.header.map_or(0, |header| header.revision);
        Self { key: answer.key.into(), token: answer.token, revision, delay_lease: answer.delay_lease_id }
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
    pub fn new(client: Client, host: Host, api: Api) -> Self {
        Self { client, host, api }
    }

    /// Run it on the host.
    pub async fn run(mut self) {
        for number in 1.. {
            if self.client.context.is_over() {
                return;
            }
            self.client.think().await;
            let Some(session) = Session::begin(&mut self.client, number).await else { continue };
            let has_delay = self.api == Api::Native && self.client.rng.happens(300);
            let delay_ms = if has_delay { *self.client.rng.choose(&[300, 1_500]) } else { 0 };
            let Some(guard) = self.acquire(session, delay_ms).await else { continue };
            let is_lost = self.client.rng.happens(if has_delay { 500 } else { 200 });
            let fate = if is_lost { *self.client.rng.choose(&[Fate::CutOff, Fate::Paused]) } else { Fate::Releases };
            self.hold(guard, self.client.rng.between_ms(20, 1_500), fate).await;
        }
    }

    pub async fn acquire(&mut self, session: Session, delay_ms: u64) -> Option<Guard> {
        let lock = format!("{DIRECTORY}/{}", self.client.rng.below(LOCKS));
        let recorder = self.client.context.recorder.clone();
        let invoked = recorder.trace.moment();
        let (api, lease) = (self.api, session.lease);
        let asked_ms = if self.client.has(Bug::ShortDelay) { delay_ms * 9 / 10 } else { delay_ms };
        let attempt = |channel, timed| ask_for(api, channel, timed, lock.clone(), lease, asked_ms);
        let acquired = session.attempts(&mut self.client, &lock, attempt).await;
        let grant = acquired.map(|(grant, _)| grant);
        session.cancel_early_end();
        let mut hold = hold_of(&lock, self.client.id, grant.as_ref(), invoked, recorder.trace.moment());
        if let Some(grant) = grant {
            let is_ready =
                delay_ms == 0 || session.attend_delay(self.client.channel(), grant.delay_lease, delay_ms).await;
            if is_ready && session.is_alive() {
                return Some(Guard { session, hold });
            }
            // The client never relies on this lock.
            hold.ended = Some(invoked);
        }
        recorder.hold(hold);
        None
    }

    /// Works under the lock for this time, and then meets its fate.
    pub async fn hold(&mut self, Guard { session, mut hold }: Guard, time: Duration, fate: Fate) {
        let trace = self.client.context.recorder.trace.clone();
        let ttl = Duration::from_millis(session.ttl_ms);
        let mut is_lost = self.work(&session, time).await;
        if !is_lost && fate != Fate::Releases {
            trace.note(format!("client {}: {fate:?}", self.client.id));
            session.cut_off();
            if fate == Fate::Paused {
                let pause = if self.client.has(Bug::ClockSleeps) { Pause::Suspended } else { Pause::Stopped };
                self.host.pause(pause, ttl * 3 / 2);
            }
            is_lost = self.work(&session, ttl).await;
        }
        if is_lost {
            // The guard reports the loss in its first turn after the deadline. So the work went on until the turn before.
            hold.ended = Some(trace.now_us() - self.host.absence().as_micros() as u64);
            hold.delay = session.lock_delay();
            return self.client.context.recorder.hold(hold);
        }
        hold.ended = Some(trace.moment());
        self.client.context.recorder.hold(hold.clone());
        self.client.context.released.notify_waiters();
        let released = match self.api {
            Api::Native => self.release(&hold, session.lease).await,
            Api::Etcd => self.unlock(hold.key.as_slice().to_vec()).await,
        };
        if released.is_err() {
            self.client.move_on();
        }
    }

    /// Works for this time, or until the run is over. True: the guard has reported the loss first.
    async fn work(&self, session: &Session, time: Duration) -> bool {
        let until = Instant::now() + time;
        while let Some(left) = session.left() {
            if Instant::now() >= until || self.client.context.is_over() {
                return false;
            }
            sleep(left.min(LOOK)).await;
        }
        true
    }

    async fn release(&self, hold: &Hold, lease_id: i64) -> Result<(), Status> {
        let (name, token) = (hold.lock.as_slice().to_vec().into(), hold.token.unwrap());
        let request = v1::ReleaseRequest { name, lease_id, acquire_id: lease_id as u64, token };
        let mut locks = v1::lock_client::LockClient::new(self.client.channel());
        ask(PATIENCE, request, |request| async move { locks.release(request).await }).await.map(drop)
    }

    async fn unlock(&self, key: Vec<u8>) -> Result<(), Status> {
        let request = v3lockpb::UnlockRequest { key: key.into() };
        let mut locks = v3lockpb::lock_client::LockClient::new(self.client.channel());
        ask(PATIENCE, request, |request| async move { locks.unlock(request).await }).await.map(drop)
    }
}

/// A session has only one acquire, so the id of its lease is also that of the acquire.
async fn ask_for(
    api: Api,
    channel: Channel,
    timed: Timed,
    lock: String,
    lease: i64,
    lock_delay_ms: u64,
) -> Result<Grant, Status> {
    match api {
        Api::Native => {
            let (name, lease_id, acquire_id) = (lock.into(), lease, lease as u64);
            let message = v1::AcquireRequest { name, lease_id, acquire_id, lock_delay_ms, ..Default::default() };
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
            Ok(Grant { key: locked.key.into(), token, revision, delay_lease: 0 })
        }
    }
}
