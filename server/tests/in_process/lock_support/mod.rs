//! Clients of locks and elections for tests.
//!
//! Invariants:
//! - A test knows from the store that a call waits, not from the time that has passed.

use std::future::Future;
use std::time::Duration;

use quorate_member::locks::Cost;
use quorate_proto::v1;
use quorate_tests::chaos::Forwarder;
use quorate_tests::wait::PATIENCE;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};
use tonic::transport::Channel;
use tonic::{Status, Streaming};

use crate::harness::{TestServer, detail};

pub type Acquired = Result<v1::AcquireResponse, Status>;

pub fn lock(server: &TestServer) -> v1::lock_client::LockClient<Channel> {
    v1::lock_client::LockClient::new(server.channel())
}

pub fn election(server: &TestServer) -> v1::election_client::ElectionClient<Channel> {
    v1::election_client::ElectionClient::new(server.channel())
}

pub async fn grant(server: &TestServer, ttl_ms: u64) -> i64 {
    server.lease().grant(v1::GrantRequest { ttl_ms, ..Default::default() }).await.unwrap().into_inner().lease_id
}

pub fn acquire_request(name: &str, lease_id: i64, acquire_id: u64) -> v1::AcquireRequest {
    v1::AcquireRequest { name: name.to_owned().into(), lease_id, acquire_id, ..Default::default() }
}

fn send_acquire(server: &TestServer, request: v1::AcquireRequest) -> impl Future<Output = Acquired> + use<> {
    let mut client = lock(server);
    async move { client.acquire(request).await.map(tonic::Response::into_inner) }
}

/// Sends the request again while the member has no contact to its leader, as a client does. This happens on a slow
/// machine.
pub fn acquire_with_retries(
    server: &TestServer,
    request: v1::AcquireRequest,
) -> impl Future<Output = Acquired> + use<> {
    let mut client = lock(server);
    async move {
        loop {
            match client.acquire(request.clone()).await.map(tonic::Response::into_inner) {
                Err(status) if detail(&status).kind() == v1::error_detail::Kind::NoQuorum => {}
                acquired => return acquired,
            }
            sleep(Duration::from_millis(50)).await;
        }
    }
}

pub fn acquire(server: &TestServer, name: &str, lease: i64, id: u64) -> impl Future<Output = Acquired> + use<> {
    acquire_with_retries(server, acquire_request(name, lease, id))
}

/// Sends the request only once.
pub fn acquire_once(server: &TestServer, name: &str, lease: i64, id: u64) -> impl Future<Output = Acquired> + use<> {
    send_acquire(server, acquire_request(name, lease, id))
}

pub fn acquire_shared(server: &TestServer, name: &str, lease: i64, id: u64) -> impl Future<Output = Acquired> + use<> {
    send_acquire(server, v1::AcquireRequest { mode: v1::LockMode::Shared.into(), ..acquire_request(name, lease, id) })
}

pub fn acquire_permit(
    server: &TestServer,
    name: &str,
    lease: i64,
    id: u64,
    permits: u32,
) -> impl Future<Output = Acquired> + use<> {
    send_acquire(
        server,
        v1::AcquireRequest { mode: v1::LockMode::Permit.into(), permits, ..acquire_request(name, lease, id) },
    )
}

pub async fn release(server: &TestServer, name: &str, lease_id: i64, acquire_id: u64, token: i64) -> bool {
    let request = v1::ReleaseRequest { name: name.to_owned().into(), lease_id, acquire_id, token };
    lock(server).release(request).await.unwrap().into_inner().released
}

pub async fn describe(server: &TestServer, name: &str) -> v1::DescribeLockResponse {
    let request = v1::DescribeLockRequest { name: name.to_owned().into(), ..Default::default() };
    lock(server).describe(request).await.unwrap().into_inner()
}

/// Campaigns in the election `e`.
pub fn campaign(
    server: &TestServer,
    lease_id: i64,
    campaign_id: u64,
    value: &str,
) -> JoinHandle<Result<v1::CampaignResponse, Status>> {
    let mut client = election(server);
    let value = value.to_owned().into();
    let request = v1::CampaignRequest { name: "e".into(), lease_id, campaign_id, value, ..Default::default() };
    tokio::spawn(async move { client.campaign(request).await.map(tonic::Response::into_inner) })
}

/// Observes the leaders of the election `e`.
pub async fn observe(server: &TestServer, min_revision: i64) -> Streaming<v1::LeaderResponse> {
    let request = v1::ObserveRequest { name: "e".into(), min_revision };
    election(server).observe(request).await.unwrap().into_inner()
}

/// The next leader as `term=value`, or a fixed text if there is none.
pub async fn next_leader(stream: &mut Streaming<v1::LeaderResponse>) -> String {
    let answer = timeout(PATIENCE, stream.message()).await.unwrap().unwrap().expect("the stream stays open");
    answer.leader.map_or("nobody".into(), |leader| format!("{}={}", leader.term, leader.value.escape_ascii()))
}

/// Starts an acquire, and returns once this many contenders wait.
pub async fn start_waiting<T: Send + 'static>(
    server: &TestServer,
    acquire: impl Future<Output = T> + Send + 'static,
    name: &str,
    waiting: u64,
) -> JoinHandle<T> {
    let wait = tokio::spawn(acquire);
    until_waiting(server, name, waiting).await;
    wait
}

pub async fn until_waiting(server: &TestServer, name: &str, waiting: u64) {
    let until = async {
        while describe(server, name).await.waiting < waiting {
            sleep(Duration::from_millis(5)).await;
        }
    };
    timeout(PATIENCE, until).await.expect("the contenders wait");
}

/// The acquire ids of all waiters, in the order of the queue.
pub async fn waiting_ids(server: &TestServer, name: &str) -> Vec<u64> {
    let request = v1::DescribeLockRequest { name: name.to_owned().into(), waiters_max: 10_000, ..Default::default() };
    let shown = lock(server).describe(request).await.unwrap().into_inner();
    let id = |waiter: v1::Contender| {
        let key = String::from_utf8(waiter.key.to_vec()).unwrap();
        u64::from_str_radix(key.rsplit_once('-').unwrap().1, 16).unwrap()
    };
    shown.waiters.into_iter().map(id).collect()
}

/// The cost of following queues, once it has not changed for 30 ms.
pub async fn settled_cost(server: &TestServer) -> Cost {
    let mut before = server.owner.lock_queues().cost();
    loop {
        sleep(Duration::from_millis(30)).await;
        let now = server.owner.lock_queues().cost();
        if now == before {
            return now;
        }
        before = now;
    }
}

/// Waits until the key is deleted.
pub async fn until_deleted(server: &TestServer, key: &str) {
    let until = async {
        while server.version_of(key) != 0 {
            sleep(Duration::from_millis(5)).await;
        }
    };
    timeout(PATIENCE, until).await.expect("the key is deleted");
}

/// A client with its own connection, which can be cut.
pub struct Client {
    pub channel: Channel,
    forwarder: Forwarder,
}

impl Client {
    pub async fn connect(server: &TestServer) -> Self {
        let (channel, forwarder) = server.channel_through_forwarder().await;
        Self { channel, forwarder }
    }

    pub fn acquire(&self, name: &str, lease: i64, id: u64) -> impl Future<Output = Acquired> + use<> {
        let mut client = v1::lock_client::LockClient::new(self.channel.clone());
        let request = acquire_request(name, lease, id);
        async move { client.acquire(request).await.map(tonic::Response::into_inner) }
    }

    /// Ends the connection for the client and the member.
    pub async fn cut(&self) {
        self.forwarder.reset().await;
    }
}
