//! Pauses the leader repeatedly, and checks that no write happens twice and no read is stale.
//!
//! The callers use etcd's Go client, in a process that checks itself (`tests/conformance/go`), and the crates `quorate`
//! and `etcd-client`. Their deadlines are about as long as the pauses.
//!
//! Invariants:
//! - All members run when the callers end, so the last check can read all writes.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::{Duration, Instant};

use futures::future::join_all;
use parking_lot::Mutex;
use quorate::Client;
use quorate_chaos::Rng;
use tokio::process::Command;

use crate::cluster::Cluster;
use crate::findings::Findings;
use crate::foreign;

/// The number of keys that all callers of this process write and read.
const SHARED_KEYS: usize = 3;
/// The number of callers of each kind at each member.
const CALLERS: usize = 2;
/// The pause of a caller between two calls. It leaves a small machine time for elections.
const REST: Duration = Duration::from_millis(5);
/// The deadlines of calls. The long ones are longer than an election.
const DEADLINES_MS: [u64; 7] = [100, 150, 200, 300, 500, 1_000, 3_000];
/// The Go program needs this much more time to read everything back.
const PATIENCE: Duration = Duration::from_mins(3);

/// Runs all callers for `time` and pauses the leader about once a second. The callers write below `prefix`.
pub async fn trial(cluster: &mut Cluster, rng: &Rng, time: Duration, prefix: &str) -> Findings {
    let ends = Instant::now() + time;
    let members: Vec<String> = cluster.places.iter().map(|place| place.client.clone()).collect();
    let go = tokio::spawn(go_client(members.clone(), time, format!("{prefix}/go")));
    let callers = tokio::spawn(Callers::run(members, ends, format!("{prefix}/rust")));
    let pauses = pause_leaders(cluster, rng, ends).await;

    let mut findings = go.await.expect("the Go program reports");
    findings.add(callers.await.expect("the callers do not panic"));
    findings.pauses = pauses;
    findings
}

/// Each pause is between the shortest deadline and much longer than an election.
async fn pause_leaders(cluster: &mut Cluster, rng: &Rng, ends: Instant) -> usize {
    let mut pauses = 0;
    while Instant::now() < ends {
        let leader = cluster.wait_for_leader().await;
        cluster.process(leader).pause();
        tokio::time::sleep(rng.between_ms(80, 1_500)).await;
        cluster.process(leader).resume();
        pauses += 1;
        tokio::time::sleep(rng.between_ms(0, 400)).await;
    }
    pauses
}

async fn go_client(members: Vec<String>, time: Duration, prefix: String) -> Findings {
    let mut command = Command::new(foreign::installed().join("go/client"));
    command.env("ENDPOINTS", members.join(",")).env("SECONDS", time.as_secs().to_string()).env("PREFIX", prefix);
    let output = foreign::output(&mut command, time + PATIENCE).await;
    let report = serde_json::from_slice(&output.stdout);
    report.ok().ok_or_else(|| foreign::text(&output)).expect("the Go client reports")
}

struct Callers {
    prefix: String,
    ends: Instant,
    /// For each shared key, the revision of its newest acknowledged write.
    acknowledged: [AtomicI64; SHARED_KEYS],
    findings: Mutex<Findings>,
}

impl Callers {
    async fn run(members: Vec<String>, ends: Instant, prefix: String) -> Findings {
        let callers = Arc::new(Self { prefix, ends, acknowledged: Default::default(), findings: Mutex::default() });
        let mut tasks = Vec::new();
        for (member, address) in members.iter().enumerate() {
            let native = Client::builder().endpoints([address]).build().expect("make a client");
            let etcd = etcd_client::Client::connect([address], None).await.expect("make a client of etcd's API");
            for caller in 0..CALLERS {
                let name = format!("{member}-{caller}");
                tasks.push(tokio::spawn(callers.clone().create(native.clone(), name)));
                tasks.push(tokio::spawn(callers.clone().overwrite(native.clone())));
                tasks.push(tokio::spawn(callers.clone().read(native.clone())));
                tasks.push(tokio::spawn(callers.clone().read_by_etcd(etcd.clone())));
            }
        }
        for ended in join_all(tasks).await {
            ended.expect("a caller does not panic");
        }
        std::mem::take(&mut callers.findings.lock())
    }

    /// Counts a call and returns its deadline. `None`: the trial is over.
    async fn next(&self, calls: &mut usize) -> Option<Duration> {
        tokio::time::sleep(REST).await;
        *calls += 1;
        (Instant::now() < self.ends).then(|| Duration::from_millis(DEADLINES_MS[*calls % DEADLINES_MS.len()]))
    }

    /// Creates new keys. The library repeats a create under its request id, so the repetition must not find its own
    /// key.
    async fn create(self: Arc<Self>, client: Client, name: String) {
        let mut calls = 0;
        while let Some(deadline) = self.next(&mut calls).await {
            let key = format!("{}/create/{name}/{calls}", self.prefix);
            let created = client.put(key.clone(), "new").expect_absent().deadline(deadline).await;
            self.findings.lock().count("native creates", created.is_ok());
            if created.is_err_and(|error| error.is_precondition()) {
                self.findings.lock().violated("native create was refused because of its own write", &key);
            }
        }
    }

    async fn overwrite(self: Arc<Self>, client: Client) {
        let mut calls = 0;
        while let Some(deadline) = self.next(&mut calls).await {
            let shared = calls % SHARED_KEYS;
            let put = client.put(self.shared_key(shared), calls.to_string()).deadline(deadline).await;
            self.findings.lock().count("native overwrites", put.is_ok());
            if let Ok(put) = put {
                self.acknowledged[shared].fetch_max(put.header.revision.get(), Ordering::SeqCst);
            }
        }
    }

    async fn read(self: Arc<Self>, client: Client) {
        let mut calls = 0;
        while let Some(deadline) = self.next(&mut calls).await {
            let shared = calls % SHARED_KEYS;
            let acknowledged = self.acknowledged[shared].load(Ordering::SeqCst);
            let got = client.get(self.shared_key(shared)).deadline(deadline).await;
            self.findings.lock().count("native reads", got.is_ok());
            if let Ok(got) = got {
                let found = got.kv.map_or(0, |kv| kv.mod_revision.get());
                self.check("native read", shared, acknowledged, found);
            }
        }
    }

    async fn read_by_etcd(self: Arc<Self>, mut client: etcd_client::Client) {
        let mut calls = 0;
        while let Some(deadline) = self.next(&mut calls).await {
            let shared = calls % SHARED_KEYS;
            let acknowledged = self.acknowledged[shared].load(Ordering::SeqCst);
            // This client does not send its deadline. The member only learns that the call is cancelled.
            let got = tokio::time::timeout(deadline, client.get(self.shared_key(shared), None)).await;
            self.findings.lock().count("reads by the crate etcd-client", matches!(got, Ok(Ok(_))));
            if let Ok(Ok(got)) = got {
                let found = got.kvs().first().map_or(0, etcd_client::KeyValue::mod_revision);
                self.check("read by the crate etcd-client", shared, acknowledged, found);
            }
        }
    }

    fn shared_key(&self, shared: usize) -> String {
        format!("{}/shared/{shared}", self.prefix)
    }

    fn check(&self, reader: &str, shared: usize, acknowledged: i64, found: i64) {
        if found < acknowledged {
            self.findings.lock().missed(reader, &self.shared_key(shared), acknowledged, found);
        }
    }
}
