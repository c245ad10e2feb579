//! Three hosts with equal service files and an agent each. One host dies, and later the whole cluster stops.
//!
//! The test prints what it measures. With `QUORATE_MINUTES`, as in `make trial NAME=fleet`, the outage takes that long, the agents
//! have their default lease, and a dead host must leave DNS within 20 s.

mod names;
mod released_names;

use std::os::fd::AsFd as _;
use std::time::{Duration, Instant};

use quorate::{Client, Health, Revision};
use quorate_tests::agent::Agent;
use quorate_tests::cluster::Cluster;
use quorate_tests::netns::Network;
use quorate_tests::turn;
use quorate_tests::wait::until;
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
use serde_json::{Value as Json, json};
use tokio::task::JoinSet;

use crate::histories::pass;
use names::dig;

/// The members have the first namespaces, and the hosts the others.
const MEMBERS: usize = 3;
const ALL: [usize; 3] = [0, 1, 2];
const WEB: &str = r#"service { name = "web" port = 8080 check { tcp = "localhost:8080" interval = "1s" } }"#;
/// The output of this check is new each time.
const DB: &str = r#"{"service": {"name": "db", "port": 5432, "check": {"args": ["date"], "interval": "1s"}}}"#;

struct Fleet {
    agents: Vec<Agent>,
    /// The program behind `web` on each host.
    programs: Vec<JoinSet<()>>,
    client: Client,
    cluster: Cluster,
    network: Network,
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: makes network namespaces, which needs root"]
async fn a_fleet_outlives_a_dead_host_and_a_stopped_cluster() {
    turn::half();
    let full = std::env::var("QUORATE_MINUTES").ok().map(|minutes| Duration::from_mins(minutes.parse().unwrap()));
    let mut fleet = Fleet::start(if full.is_some() { &[] } else { &["--lease-ttl", "12s"] }).await;
    fleet.wait_for(&ALL, "web", &ALL).await;
    fleet.wait_for(&ALL, "db", &ALL).await;
    for host in ALL {
        fleet.lock(host).await;
    }
    fleet.stay_idle(Duration::from_secs(if full.is_some() { 20 } else { 4 })).await;
    let left_dns = fleet.lose_last_host().await;
    assert!(full.is_none() || left_dns < Duration::from_secs(20));
    // Also the short outage is longer than the lease.
    fleet.stop_cluster(full.unwrap_or(Duration::from_secs(13))).await;
    let agent = fleet.agents[0].process();
    let status = std::fs::read_to_string(format!("/proc/{}/status", agent.id())).unwrap();
    let own = status.lines().find_map(|line| line.strip_prefix("RssAnon:")).unwrap_or_default().trim();
    println!("resident memory of an agent: {} kB; without the program's code: {own}", agent.resident_bytes() >> 10);
}

/// Accepts connections on the loopback of a namespace, which no member can reach.
fn program_in(namespace: &str) -> JoinSet<()> {
    let namespace = std::fs::File::open(format!("/run/netns/{namespace}")).unwrap();
    let bound = std::thread::spawn(move || {
        move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Network)).unwrap();
        std::net::TcpListener::bind("127.0.0.1:8080").unwrap()
    });
    let listener = bound.join().unwrap();
    listener.set_nonblocking(true).unwrap();
    let (listener, mut program) = (tokio::net::TcpListener::from_std(listener).unwrap(), JoinSet::new());
    program.spawn(async move { while listener.accept().await.is_ok() {} });
    program
}

impl Fleet {
    async fn start(flags: &[&str]) -> Self {
        let network = Network::new(MEMBERS + ALL.len());
        let mut cluster = Cluster::prepare(MEMBERS, &[]);
        cluster.move_into(&network);
        let cluster = cluster.started().await;
        let (mut agents, mut programs) = (Vec::new(), Vec::new());
        for host in ALL {
            let (namespace, address) = (network.namespace(MEMBERS + host), network.address(MEMBERS + host));
            programs.push(program_in(&namespace));
            let agent = Agent::new(&format!("h{host}"), &cluster.endpoints()).in_namespace(namespace, &address);
            let mut agent = agent.with(&["--script-checks", "--repair-interval", "2s"]).with(flags);
            agent.write("web.hcl", WEB);
            agent.write("db.json", DB);
            agent.start().await;
            agents.push(agent);
        }
        Self { agents, programs, client: cluster.client().await, cluster, network }
    }

    async fn ask(&self, host: usize, line: &str, body: &str) -> Result<Json, String> {
        match self.agents[host].ask(line, body).await {
            (200, text) => Ok(serde_json::from_str(&text).unwrap_or_default()),
            other => Err(format!("{line} at host {host}: {other:?}")),
        }
    }

    /// Whether the `asked` hosts find the service on exactly the `healthy` ones, in DNS and by HTTP.
    async fn finds(&self, asked: &[usize], service: &str, healthy: &[usize]) -> Result<(), String> {
        let wanted: Vec<&str> = healthy.iter().map(|host| self.agents[*host].address()).collect();
        for host in asked {
            let records = dig(&self.agents[*host].dns(), &format!("+short {service}.service.consul")).await;
            let entries = self.ask(*host, &format!("GET /v1/health/service/{service}?passing"), "").await?;
            let with_id = entries.as_array().unwrap().iter().filter(|entry| entry["Service"]["ID"] == service);
            let mut listed: Vec<&str> = with_id.filter_map(|entry| entry["Node"]["Address"].as_str()).collect();
            listed.sort_unstable();
            if records != wanted || listed != wanted {
                return Err(format!("host {host} has {records:?} in DNS, and {entries}"));
            }
        }
        Ok(())
    }

    async fn wait_for(&self, asked: &[usize], service: &str, healthy: &[usize]) {
        until(&format!("{service} on the hosts {healthy:?}"), || async {
            pass(Duration::from_millis(100)).await;
            self.finds(asked, service, healthy).await
        })
        .await;
    }

    /// Takes a lock with a session that has no TTL, so that only the failure of its host ends it.
    async fn lock(&self, host: usize) {
        let session = self.ask(host, "PUT /v1/session/create", "{}").await.unwrap();
        let acquire = format!("PUT /v1/kv/locks/{host}?acquire={}", session["ID"].as_str().unwrap());
        assert_eq!(self.ask(host, &acquire, "").await, Ok(json!(true)));
    }

    /// Waits until only the first two hosts have a session and a lock.
    async fn wait_for_two_sessions(&self) {
        until("the sessions of the first two hosts", || async {
            let sessions = self.ask(0, "GET /v1/session/list", "").await?;
            let locks = self.ask(0, "GET /v1/kv/locks/?recurse", "").await?;
            let is_held = ALL.map(|host| locks[host]["Session"].is_string());
            let is_done = is_held == [true, true, false] && sessions.as_array().unwrap().len() == 2;
            if is_done { Ok(()) } else { Err(format!("{sessions} {locks}")) }
        })
        .await;
    }

    async fn revision(&self) -> Revision {
        self.client.stat("/services").await.unwrap().header.revision
    }

    /// Checks, renewals and repairs go on meanwhile.
    async fn stay_idle(&self, time: Duration) {
        let before = self.revision().await;
        pass(time).await;
        assert_eq!(self.revision().await, before, "an idle fleet has written");
        println!("an idle fleet wrote nothing in {time:?}");
    }

    /// Returns the time until its instances have left DNS. Afterwards the host starts again.
    async fn lose_last_host(&mut self) -> Duration {
        // A host without power closes no connection.
        self.network.cut(MEMBERS + 2);
        self.agents[2].process().kill();
        let died = Instant::now();
        tokio::join!(self.wait_for(&[0, 1], "web", &[0, 1]), self.wait_for(&[0, 1], "db", &[0, 1]));
        let left_dns = died.elapsed();
        self.wait_for_two_sessions().await;
        println!("a dead host left DNS within {left_dns:.1?}, and its session ended within {:.1?}", died.elapsed());
        let listed = self.client.service("web").worst(Health::Critical).resolve().await.unwrap();
        assert_eq!(listed.instances.len(), ALL.len(), "monitoring needs the instances of a dead host");
        self.network.mend(MEMBERS + 2);
        self.agents[2].start().await;
        tokio::join!(self.wait_for(&ALL, "web", &ALL), self.wait_for(&ALL, "db", &ALL));
        left_dns
    }

    async fn stop_cluster(&mut self, outage: Duration) {
        let untouched = self.client.service("db").resolve().await.unwrap().instances;
        (0..MEMBERS).for_each(|member| self.cluster.kill(member));
        let (stopped, mut slowest) = (Instant::now(), Duration::ZERO);
        // These two changes must reach the cluster later.
        self.programs[1].shutdown().await;
        let register = self.ask(0, "PUT /v1/agent/service/register", r#"{"Name": "late", "Port": 1}"#);
        let (registered, ()) = tokio::join!(register, async {
            while stopped.elapsed() < outage {
                for host in ALL {
                    let asked = Instant::now();
                    self.finds(&[host], "db", &ALL).await.unwrap();
                    slowest = slowest.max(asked.elapsed());
                }
                pass(Duration::from_millis(500)).await;
            }
        });
        registered.unwrap();
        println!("in an outage of {:.1?}, each agent answered DNS and HTTP within {slowest:.1?}", stopped.elapsed());
        self.cluster.run_all().await;
        let back = Instant::now();
        tokio::join!(self.wait_for(&ALL, "web", &[0, 2]), self.wait_for(&ALL, "late", &[0]));
        println!("the changes of the outage were everywhere {:.1?} after the election", back.elapsed());
        // A lease that no agent renews would end in this time.
        pass(outage.min(Duration::from_secs(20)).saturating_sub(back.elapsed())).await;
        self.wait_for_two_sessions().await;
        assert_eq!(self.client.service("db").resolve().await.unwrap().instances, untouched);
    }
}
