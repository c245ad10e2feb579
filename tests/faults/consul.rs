//! Histories at Consul's door, which plans its writes outside the state machine: keys, transactions, sessions and locks.
//!
//! The clients of Consul run beside those of [`crate::histories`], and share a key with them.
//!
//! Invariants:
//! - A test passes only if each kind of request has succeeded and has lost a race, so that no check passes empty.

mod clients;
mod wire;

use std::fs::File;
use std::io::{BufWriter, Write as _};
use std::time::{Duration, Instant};

use quorate_tests::checkers::Violation;
use quorate_tests::checkers::consul::{self, Reply, Request, Tally};
use quorate_tests::checkers::history::History;
use quorate_tests::cluster::{Cluster, DEFAULT_ELECTIONS, Place};
use quorate_tests::netns::Network;
use quorate_tests::turn;

use crate::cut::partition;
use crate::histories::{Run, pass, start};
use clients::{Clients, PREFIX};

/// The cases that each test needs, and the requests or events that must have met them.
const CASES: [(&str, &str); 8] = [
    ("wrote", "kv set, kv cas, kv lock, kv unlock, kv delete, kv delete-cas, kv delete-tree, another API"),
    ("wrote", "txn set, txn cas, txn lock, txn unlock, txn delete, txn delete-cas, txn delete-tree"),
    ("wrote", "txn get, txn get-tree, txn check-index, txn check-session, txn check-not-exists"),
    ("wrote", "session create, session destroy"),
    ("passed", "kv get, kv get-tree, session info"),
    ("lost a race", "kv cas, kv lock, kv unlock, kv delete-cas, txn cas, txn lock, txn unlock, txn delete-cas"),
    ("lost a race", "txn check-index, txn check-session, txn check-not-exists"),
    ("met a delay", "kv lock"),
];
const ENDS: [&str; 4] =
    ["txn lock: had no session", "ended session: released a key", "ended session: deleted a key", "lock delay: ended"];
/// The door has answered a request with 424.
const REPORTED_UNKNOWN: &str = "unknown outcome: reported";

/// A race is a matter of luck. So a test repeats its run, at most this often, until it has seen what it needs.
const RUNS_MAX: usize = 6;
/// The answers before the first fault and after each one.
const ANSWERS: usize = 700;

#[derive(Debug, Clone, Copy)]
enum Fault {
    KilledLeader,
    PausedLeader,
    /// For longer than the 15 s that the door waits for the outcome of a write.
    PausedFollowers,
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn consul_is_linearizable_while_leaders_fail() {
    turn::half();
    until_covered(&[], async |number| {
        let mut trial = Trial::start(Cluster::start_with_consul(3, &DEFAULT_ELECTIONS).await, number).await;
        trial.suffer(Fault::KilledLeader).await;
        trial.suffer(Fault::PausedLeader).await;
        trial.end().await
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: makes network namespaces, which needs root"]
async fn consul_is_linearizable_through_a_minute_of_faults() {
    turn::half();
    let rare = ["session: expired", "txn lock: met a delay", "unknown outcome: wrote", REPORTED_UNKNOWN];
    until_covered(&rare, async |number| {
        let network = Network::new(3);
        let mut cluster = Cluster::prepare(3, &DEFAULT_ELECTIONS);
        cluster.move_into(&network);
        cluster.places.iter_mut().for_each(Place::open_consul_port);
        let mut trial = Trial::start(cluster.started().await, number).await;
        let began = Instant::now();
        while began.elapsed() < Duration::from_mins(1) {
            for fault in [Fault::KilledLeader, Fault::PausedLeader, Fault::PausedFollowers] {
                trial.suffer(fault).await;
                let fault = partition(&trial.run, &network, trial.cluster.wait_for_leader().await).await;
                trial.healed(fault).await;
            }
        }
        trial.clients.see_an_expiry().await;
        trial.end().await
    })
    .await;
}

/// The bugs are in `server/base/src/flaw.rs`.
#[cfg(debug_assertions)]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: a cluster for each planted bug"]
async fn each_bug_that_is_planted_in_consuls_door_is_found() {
    turn::half();
    'flaws: for flaw in ["RepeatsUnknown", "UncomparedIndex", "UncomparedTree", "UncomparedHold", "UncomparedSession"] {
        for number in 0..RUNS_MAX {
            let mut cluster = Cluster::prepare(3, &DEFAULT_ELECTIONS);
            for place in &mut cluster.places {
                place.open_consul_port();
                place.flaw = Some(flaw);
            }
            let mut trial = Trial::start(cluster.started().await, number).await;
            trial.clients.go_on(2 * ANSWERS).await;
            if let Err(violation) = trial.end().await.check() {
                println!("{flaw} is found in run {number}: {violation}");
                continue 'flaws;
            }
        }
        panic!("{flaw} is not found in {RUNS_MAX} runs");
    }
}

/// Checks the history of each run, until the runs together have all usual cases and these.
async fn until_covered(more: &[&str], run: impl AsyncFn(usize) -> Recording) {
    let usual = CASES.iter().flat_map(|(case, names)| names.split(", ").map(move |name| format!("{name}: {case}")));
    let mut missing: Vec<String> = usual.chain(ENDS.iter().chain(more).map(|case| (*case).to_owned())).collect();
    for number in 0..RUNS_MAX {
        let recording = run(number).await;
        let tally = recording.check().unwrap_or_else(|violation| panic!("{violation}\n{}", recording.save()));
        println!("{} requests at Consul's door: {tally:#?}", recording.requests.len());
        missing.retain(|case| !tally.contains_key(case));
        if missing.is_empty() {
            return;
        }
    }
    panic!("{RUNS_MAX} runs had none of these cases: {missing:#?}");
}

/// A run with the clients of all three APIs.
struct Trial {
    cluster: Cluster,
    run: Run,
    clients: Clients,
}

impl Trial {
    /// Each number gives other random choices.
    async fn start(cluster: Cluster, number: usize) -> Self {
        let mut run = start(&cluster, Duration::from_secs(3)).await;
        run.rng = run.rng.named(number);
        let mut clients = Clients::start(&cluster, &run);
        clients.go_on(ANSWERS).await;
        Self { cluster, run, clients }
    }

    async fn suffer(&mut self, fault: Fault) {
        let leader = self.cluster.wait_for_leader().await;
        let number = self.run.load.recorder().fault(format!("{fault:?}, leader {leader}"));
        match fault {
            Fault::KilledLeader => {
                self.cluster.kill(leader);
                pass(self.run.rng.between_ms(0, 1_500)).await;
                self.cluster.run(leader);
            }
            Fault::PausedLeader => self.pause(&[leader], self.run.rng.between_ms(1_500, 2_500)).await,
            Fault::PausedFollowers => self.pause(&[(leader + 1) % 3, (leader + 2) % 3], Duration::from_secs(17)).await,
        }
        self.healed(number).await;
    }

    async fn pause(&mut self, members: &[usize], time: Duration) {
        for member in members {
            self.cluster.process(*member).pause();
        }
        pass(time).await;
        for member in members {
            self.cluster.process(*member).resume();
        }
    }

    async fn healed(&mut self, fault: usize) {
        self.run.healed(fault, &self.cluster).await;
        self.clients.go_on(ANSWERS).await;
    }

    /// The guarantees of the other APIs must hold.
    async fn end(self) -> Recording {
        let requests = self.clients.finish().await;
        Recording { history: self.run.end(&self.cluster).await.history, requests }
    }
}

struct Recording {
    history: History,
    requests: Vec<Request>,
}

impl Recording {
    fn check(&self) -> Result<Tally, Violation> {
        let mut tally = consul::check(&self.history, PREFIX, &self.requests)?;
        for request in &self.requests {
            if matches!(&request.reply, Reply::Unknown(text) if text.starts_with("424")) {
                *tally.entry(REPORTED_UNKNOWN.to_owned()).or_default() += 1;
            }
        }
        Ok(tally)
    }

    /// Writes the history and the requests as lines of JSON, and says where.
    fn save(&self) -> String {
        let path = |name| std::env::temp_dir().join(format!("quorate-{name}-{}.jsonl", std::process::id()));
        let (history, requests) = (path("history"), path("requests"));
        self.history.write(BufWriter::new(File::create(&history).unwrap())).unwrap();
        let mut file = File::create(&requests).unwrap();
        for request in &self.requests {
            writeln!(file, "{}", serde_json::to_string(request).unwrap()).unwrap();
        }
        format!("The history is in {}, and Consul's requests are in {}.", history.display(), requests.display())
    }
}
