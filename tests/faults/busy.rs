//! Full load is no fault. `make trial NAME=busy MINUTES=10` runs the long forms, with more load and the default timeouts.

use std::time::{Duration, Instant};

use quorate::{Access, Client, Grant, KeySet};
use quorate_tests::chaos::{Neighbour, Noise};
use quorate_tests::cluster::{Cluster, DEFAULT_ELECTIONS};
use quorate_tests::wait::PATIENCE;
use quorate_tests::{turn, zookeeper};
use quorate_zookeeper_wire::{ANY_VERSION, ConnectRequest, Create, Mode, Request};
use tokio::task::JoinSet;
use tokio::time::timeout;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: keeps all cores busy"]
async fn full_load_changes_no_leader_ends_no_session_and_raises_no_alarm() {
    turn::alone();
    // The short form must outlast a stall of the machine.
    let (time, sessions, timeout_ms, flags) = match std::env::var("QUORATE_MINUTES") {
        Ok(minutes) => (Duration::from_mins(minutes.parse().unwrap()), 512, 6_000, &DEFAULT_ELECTIONS[..]),
        Err(_) => (Duration::from_secs(4), 128, 30_000, &[][..]),
    };
    let cluster = Cluster::start_with_zookeeper(3, flags).await;
    let (term, end) = (cluster.status(0).await.unwrap().header.unwrap().raft_term, Instant::now() + time);
    let mut writers = JoinSet::new();
    for n in 0..sessions {
        writers.spawn(write(cluster.zookeeper(n % 3).to_owned(), format!("/{n}"), timeout_ms, end));
    }
    let mut looks = tokio::time::interval(Duration::from_millis(200));
    while looks.tick().await.into_std() < end {
        for i in 0..3 {
            let status = cluster.status(i).await.unwrap();
            assert_eq!((status.header.unwrap().raft_term, status.alarms), (term, Vec::new()), "member {i}");
        }
    }
    let mut calls = writers.join_all().await.concat();
    calls.sort_unstable();
    println!("{} writes in {time:?}, p99 {:?}, longest {:?}", calls.len(), calls[calls.len() * 99 / 100], calls.last());
}

/// Writes an ephemeral node again and again, without a reconnect. Returns the time of each write.
async fn write(address: String, path: String, timeout_ms: i32, end: Instant) -> Vec<Duration> {
    let mut session = zookeeper::connect(&address, &ConnectRequest::new_session(timeout_ms)).await.unwrap();
    session.call(&Request::Create(Create::new(path.clone(), None, Mode::Ephemeral))).await.unwrap().result.unwrap();
    let (set, mut calls) =
        (Request::SetData { path, data: Some(vec![7; 256].into()), version: ANY_VERSION }, Vec::new());
    while calls.is_empty() || Instant::now() < end {
        let began = Instant::now();
        session.call(&set).await.unwrap().result.unwrap();
        calls.push(began.elapsed());
    }
    calls
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: keeps all cores busy"]
async fn locks_and_sessions_survive_each_neighbour() {
    turn::alone();
    let is_long = std::env::var("QUORATE_MINUTES").is_ok();
    let (time, ttl_s, flags) = if is_long { (20, 3, &DEFAULT_ELECTIONS[..]) } else { (1, 30, &[][..]) };
    let cluster = Cluster::start_with_zookeeper(3, flags).await;
    add_teams(&cluster).await;
    let mut neighbour = Neighbour::small(cluster.endpoints(), ("loud".into(), PASSWORD.into()));
    if is_long {
        let (callers, value_bytes, deleted_keys) = (100, 1_000_000, 1_000_000);
        neighbour = Neighbour { callers, value_bytes, deleted_keys, connections_per_caller: 100, ..neighbour };
    }
    let (over, mut holders) = (tokio::sync::watch::Sender::new(false), JoinSet::new());
    for i in 0..3 {
        holders.spawn(Holder::at(&cluster, i, ttl_s).await.hold(over.subscribe()));
    }
    for noise in Noise::ALL {
        // On the holders' runtime, the neighbour would delay their renewals before they are sent.
        let runtime = tokio::runtime::Runtime::new().unwrap();
        let (began, mut disturbance) = (Instant::now(), {
            let _entered = runtime.enter();
            neighbour.disturb(noise)
        });
        let enough = disturbance.done.wait_for(|done| *done > 0 && began.elapsed().as_secs() >= time);
        let done = timeout(10 * PATIENCE, enough).await.map(|done| *done.unwrap());
        runtime.shutdown_background();
        let term = cluster.status(0).await.map(|status| status.header.unwrap().raft_term);
        println!("{noise:?}: {} in {:?}, term {term:?}", done.unwrap(), began.elapsed());
    }
    over.send_replace(true);
    println!("the longest pings: {:?}", holders.join_all().await);
}

const PASSWORD: &str = "a password";

fn login() -> Request {
    Request::Auth { scheme: "digest".into(), credentials: format!("quiet:{PASSWORD}").into() }
}

async fn add_teams(cluster: &Cluster) {
    let client = cluster.client().await;
    client.put("/quiet", "").await.unwrap();
    let auth = client.auth();
    auth.user_add("root", PASSWORD).await.unwrap();
    auth.grant_role("root", "root").await.unwrap();
    for (team, home) in [("quiet", "/quiet"), ("loud", Neighbour::HOME)] {
        auth.role_add(team).await.unwrap();
        auth.grant(team, Grant::keys(Access::ReadWrite, KeySet::subtree(home))).await.unwrap();
        auth.user_add(team, PASSWORD).await.unwrap();
        auth.grant_role(team, team).await.unwrap();
    }
    auth.enable().await.unwrap();
}

/// A lock, and a session whose timeout is one second longer. The lock stays at one member.
struct Holder {
    lock: quorate::LockGuard,
    session: zookeeper::Connection,
    node: String,
    addresses: Vec<String>,
}

impl Holder {
    async fn at(cluster: &Cluster, i: usize, ttl_s: u16) -> Self {
        let builder = Client::builder().endpoints([&cluster.places[i].client]).user("quiet", PASSWORD);
        let (client, node) = (builder.deadline(PATIENCE).connect().await.unwrap(), format!("/quiet/{i}"));
        let lock = client.lock(format!("{node}-lock")).ttl(Duration::from_secs(ttl_s.into())).acquire().await.unwrap();
        let request = ConnectRequest::new_session(i32::from(ttl_s + 1) * 1_000);
        let mut session = zookeeper::connect(cluster.zookeeper(i), &request).await.unwrap();
        for request in [login(), Request::Create(Create::new(node.clone(), None, Mode::Ephemeral))] {
            session.call(&request).await.unwrap().result.unwrap();
        }
        let addresses = (1..=3).map(|next| cluster.zookeeper((i + next) % 3).to_owned()).collect();
        Self { lock, session, node, addresses }
    }

    /// A member that is far behind closes the connection. Then this resumes the session elsewhere, as real clients do.
    async fn call(&mut self, request: &Request) {
        loop {
            if let Ok(reply) = self.session.call(request).await {
                return drop(reply.result.expect(&self.node));
            }
            let resume = self.session.resume_request();
            println!("{} moves to {}", self.node, self.addresses[0]);
            if let Ok(session) = zookeeper::connect(&self.addresses[0], &resume).await {
                assert_eq!(session.resume_request().session_id, resume.session_id, "{} has expired", self.node);
                self.session = session;
                // After a failure, the next call fails too.
                drop(self.session.call(&login()).await);
            }
            self.addresses.rotate_left(1);
        }
    }

    /// Returns the time of the longest ping.
    async fn hold(mut self, over: tokio::sync::watch::Receiver<bool>) -> Duration {
        let (mut pings, mut longest) = (tokio::time::interval(Duration::from_millis(500)), Duration::ZERO);
        while !*over.borrow() {
            pings.tick().await;
            let began = Instant::now();
            timeout(10 * PATIENCE, self.call(&Request::Ping)).await.expect("the session goes on");
            longest = longest.max(began.elapsed());
            self.lock.check().expect(&self.node);
        }
        let set = Request::SetData { path: self.node.clone(), data: None, version: ANY_VERSION };
        timeout(10 * PATIENCE, self.call(&set)).await.expect("the session writes");
        self.lock.put(format!("{}-fenced", self.node), "").await.expect(&self.node);
        longest
    }
}
