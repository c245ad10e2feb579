//! Clients that hold leases: they grant a lease, put a key under it, renew it for a while, and let it end or revoke it.
//!
//! Invariants:
//! - The time of a renewal starts before the request leaves.
//! - A lease counts as gone only if a linearizable read does not find its key. Nothing else deletes that key.

use std::time::Duration;

use quorate_proto::v1;
use quorate_tests::checkers::history::{Action, ActionResult, Input, Kv, LeaseEvent, Outcome, Response, Txn};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tonic::Status;

use crate::channel::{Channel, ask, is_not_sent};
use crate::clients::Client;
use crate::recorder::{kv, outcome};

const PATIENCE: Duration = Duration::from_secs(2);

/// Holds one lease after the other until the run is over.
pub struct Holder {
    client: Client,
    count: u64,
}

/// The outcome of a renewal.
pub enum Renewal {
    Alive,
    Refused,
    Unknown,
}

impl Holder {
    pub fn new(client: Client) -> Self {
        Self { client, count: 0 }
    }

    pub async fn run(mut self) {
        while !self.client.context.is_over() {
            self.client.think().await;
            self.hold().await;
        }
    }

    fn leases(&self) -> v1::lease_client::LeaseClient<Channel> {
        v1::lease_client::LeaseClient::new(self.client.channel())
    }

    async fn hold(&mut self) {
        self.count += 1;
        // Only long leases live until the leader stores their remaining time.
        let is_long = self.client.rng.happens(300);
        let ttl_ms = if is_long { 8_000 } else { 1_000 + 500 * self.client.rng.below(5) as u64 };
        let lease = i64::try_from(self.client.id * 1_000 + self.count).unwrap();
        let Some(key) = self.begin(lease, ttl_ms).await else { return self.client.move_on() };
        let gone = match self.client.rng.below(10) {
            0..4 => self.renew_now_and_then(&key, lease, ttl_ms, is_long).await,
            8.. if !is_long => self.race(&key, lease, ttl_ms).await,
            _ => self.keep(&key, lease, ttl_ms).await,
        };
        if gone {
            return;
        }
        if self.client.rng.happens(200) {
            self.revoke(lease).await;
        }
        for _ in 0..self.client.rng.below(12) {
            sleep(self.client.rng.between_ms(50, ttl_ms / 2)).await;
            if self.client.context.is_over() || self.look(&key, lease).await {
                return;
            }
        }
    }

    /// Grants a lease and puts a key under it. Returns the key if both succeeded.
    pub async fn begin(&mut self, lease: i64, ttl_ms: u64) -> Option<String> {
        let recorder = self.client.context.recorder.clone();
        let invoked = recorder.trace.moment();
        let grant = v1::GrantRequest { id: None, ttl_ms, lease_id: lease };
        let mut leases = self.leases();
        let granted = ask(PATIENCE, grant, |request| async move { leases.grant(request).await }).await;
        if let Err(status) = granted {
            if !is_not_sent(&status) {
                recorder.lease(lease, invoked, LeaseEvent::MaybeRenewed { ttl_ms });
            }
            return None;
        }
        recorder.lease(lease, invoked, LeaseEvent::Alive { ttl_ms });
        let key = format!("/held/{lease}");
        self.put(&key, lease).await.then_some(key)
    }

    /// Renews the lease early or shortly before its end. True: the lease is gone.
    async fn renew_now_and_then(&mut self, key: &str, lease: i64, ttl_ms: u64, is_long: bool) -> bool {
        for _ in 0..self.client.rng.below(8) {
            let late = is_long || self.client.rng.happens(200);
            let pause = if late { 60 + 10 * self.client.rng.below(5) as u64 } else { 33 };
            sleep(Duration::from_millis(ttl_ms * pause / 100)).await;
            if self.client.context.is_over() {
                return true;
            }
            match self.renew(lease, ttl_ms).await {
                Renewal::Alive => {}
                Renewal::Refused => return self.look(key, lease).await,
                Renewal::Unknown => self.client.move_on(),
            }
            self.look(key, lease).await;
        }
        false
    }

    /// Lets another client renew the lease, and looks for its key at all members. True: the lease is gone.
    async fn keep(&mut self, key: &str, lease: i64, ttl_ms: u64) -> bool {
        let until = Instant::now() + self.client.rng.between_ms(2_000, 8_000);
        let mut keeper = self.another(0);
        let keeping = tokio::spawn(async move {
            while Instant::now() < until && !keeper.client.context.is_over() {
                sleep(Duration::from_millis(ttl_ms / 3)).await;
                match keeper.renew(lease, ttl_ms).await {
                    Renewal::Alive => {}
                    Renewal::Refused => break,
                    Renewal::Unknown => keeper.client.move_on(),
                }
            }
        });
        let mut gone = false;
        while !keeping.is_finished() && !gone {
            sleep(self.client.rng.between_ms(50, 400)).await;
            self.client.move_on();
            gone = self.look(key, lease).await;
        }
        keeping.await.unwrap();
        gone || self.client.context.is_over()
    }

    /// Renews the lease from several clients just when its time is over. True: the lease is gone.
    async fn race(&mut self, key: &str, lease: i64, ttl_ms: u64) -> bool {
        let mut renewed = Instant::now();
        for round in 1..4 {
            sleep_until(renewed + Duration::from_millis(ttl_ms)).await;
            if self.client.context.is_over() {
                return true;
            }
            let mut racing = JoinSet::new();
            for runner in 0..10 {
                let mut runner = self.another(round * 100 + runner);
                racing.spawn(async move {
                    let sent = Instant::now();
                    matches!(runner.renew(lease, ttl_ms).await, Renewal::Alive).then_some(sent)
                });
                sleep(self.client.rng.between_ms(0, 4)).await;
            }
            let mut last = None;
            while let Some(done) = racing.join_next().await {
                last = last.max(done.unwrap());
            }
            // A lease that ends in spite of a renewal may take a moment to end, so the client looks twice.
            for _ in 0..2 {
                if self.look(key, lease).await {
                    return true;
                }
                sleep(Duration::from_millis(ttl_ms / 4)).await;
            }
            let Some(last) = last else { break };
            renewed = last;
        }
        false
    }

    /// Another client with the same id, which chooses its own member.
    fn another(&self, name: u64) -> Self {
        let rng = self.client.rng.named(("another", self.count, name));
        Self { client: Client::new(self.client.id, self.client.context.clone(), rng), count: self.count }
    }

    /// True: the key exists.
    async fn put(&mut self, key: &str, lease: i64) -> bool {
        let value = format!("held {lease}");
        let action = Action::Put { key: key.into(), value: value.as_str().into(), lease };
        let recorder = self.client.context.recorder.clone();
        let begun = recorder.begin(self.client.id, None, Input::Txn(Txn::of(action)));
        let request = v1::PutRequest {
            key: key.to_owned().into(),
            value: value.into(),
            owner: Some(v1::put_request::Owner::LeaseId(lease)),
            ..Default::default()
        };
        let mut kvs = v1::kv_client::KvClient::new(self.client.channel());
        let answer = ask(PATIENCE, request, |request| async move { kvs.put(request).await }).await;
        let put = answer.is_ok();
        let answer = answer.map(|answer| {
            let done = ActionResult::Put { key: key.into(), previous: None };
            (answer.header.unwrap().revision, Response::of(vec![done]))
        });
        recorder.end(begun, outcome(&recorder, answer));
        put
    }

    pub async fn renew(&mut self, lease: i64, ttl_ms: u64) -> Renewal {
        let recorder = self.client.context.recorder.clone();
        let invoked = recorder.trace.moment();
        match timeout(PATIENCE, self.keep_alive(lease)).await {
            Ok(Ok(0)) => Renewal::Refused,
            Ok(Ok(_)) => {
                recorder.lease(lease, invoked, LeaseEvent::Alive { ttl_ms });
                Renewal::Alive
            }
            Ok(Err(status)) if is_not_sent(&status) => Renewal::Unknown,
            Ok(Err(_)) | Err(_) => {
                recorder.lease(lease, invoked, LeaseEvent::MaybeRenewed { ttl_ms });
                Renewal::Unknown
            }
        }
    }

    /// The time to live in the response; 0: the lease does not exist.
    async fn keep_alive(&self, lease: i64) -> Result<u64, Status> {
        let requests = tokio_stream::once(v1::KeepAliveRequest { lease_id: lease });
        let mut answers = self.leases().keep_alive(requests).await?.into_inner();
        let answer = answers.message().await?;
        answer.map(|answer| answer.ttl_ms).ok_or_else(|| Status::unavailable("the stream ended without a response"))
    }

    async fn revoke(&mut self, lease: i64) {
        let recorder = self.client.context.recorder.clone();
        let invoked = recorder.trace.moment();
        // From here on the lease may be gone, whatever the response is.
        recorder.lease(lease, invoked, LeaseEvent::Revoked);
        let begun = recorder.begin(self.client.id, None, Input::Revoke { lease });
        let mut leases = self.leases();
        let request = v1::RevokeRequest { id: None, lease_id: lease };
        let answer = ask(PATIENCE, request, |request| async move { leases.revoke(request).await }).await;
        let answer = answer.map(|answer| {
            let done = ActionResult::Deleted(u64::try_from(answer.deleted).unwrap());
            (answer.header.unwrap().revision, Response::of(vec![done]))
        });
        recorder.end(begun, outcome(&recorder, answer));
    }

    /// Whether the key of the lease is gone.
    pub async fn look(&mut self, key: &str, lease: i64) -> bool {
        let recorder = self.client.context.recorder.clone();
        let (invoked, begun) = (recorder.trace.moment(), recorder.begin(self.client.id, None, Input::get(key)));
        let request = v1::GetRequest {
            key: key.to_owned().into(),
            revision: 0,
            read: Some(v1::ReadOptions { serializable: false, min_revision: 0 }),
        };
        let mut kvs = v1::kv_client::KvClient::new(self.client.channel());
        let answer = ask(PATIENCE, request, |request| async move { kvs.get(request).await }).await;
        let answer = answer.map(|answer| {
            let found: Vec<Kv> = answer.kv.into_iter().map(kv).collect();
            (answer.header.unwrap().revision, Response::of(vec![ActionResult::Read(found)]))
        });
        let outcome = outcome(&recorder, answer);
        let found = match &outcome {
            Outcome::Done { response, .. } => {
                Some(response.results.iter().any(|done| matches!(done, ActionResult::Read(kvs) if !kvs.is_empty())))
            }
            Outcome::Refused(_) | Outcome::Unknown(_) => None,
        };
        recorder.end(begun, outcome);
        match found {
            Some(true) => recorder.lease(lease, invoked, LeaseEvent::Seen),
            Some(false) => recorder.lease(lease, invoked, LeaseEvent::Gone),
            None => self.client.move_on(),
        }
        found == Some(false)
    }
}
