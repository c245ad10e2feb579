//! Runs of recording clients against a cluster of this harness, and the verdict on their history.
//!
//! Invariants:
//! - All faults are healed before a history is checked.

use std::fs::File;
use std::io::BufWriter;
use std::time::{Duration, Instant};

use quorate_tests::chaos::{Load, Plan, Recorder, Report, ReportHeader, Rng, RunResult};
use quorate_tests::cluster::Cluster;
use quorate_tests::turn;
use quorate_tests::wait::until;

/// How long faults occur in a test.
const FAULTS: Duration = Duration::from_secs(12);

pub struct Run {
    pub load: Load,
    pub rng: Rng,
    began: Instant,
}

/// Starts the clients. `patience` is the deadline of their calls.
pub async fn start(cluster: &Cluster, patience: Duration) -> Run {
    let rng = Rng::from_environment();
    let prefix = "/chaos".to_owned();
    let plan = Plan { endpoints: cluster.endpoints(), tls: None, user: None, prefix, patience };
    let load = Load::start(plan, Recorder::default(), &rng).await.unwrap();
    let mut run = Run { load, rng: rng.named("schedule"), began: Instant::now() };
    run.go_on(100).await;
    run.began = Instant::now();
    run
}

/// Waits for time to pass: a fault has a duration, not a state.
pub async fn pass(time: Duration) {
    tokio::time::sleep(time).await;
}

impl Run {
    pub fn has_time(&self) -> bool {
        self.began.elapsed() < FAULTS
    }

    /// Waits for this many more successful operations.
    pub async fn go_on(&self, operations: usize) {
        let enough = self.load.answered() + operations;
        until("the load to continue", || async {
            let answered = self.load.answered();
            if answered >= enough { Ok(()) } else { Err(answered) }
        })
        .await;
    }

    /// Waits until the cluster has a leader and works, and ends the fault.
    pub async fn healed(&self, fault: usize, cluster: &Cluster) {
        cluster.wait_for_leader().await;
        self.load.recorder().over(fault);
        self.go_on(30).await;
    }

    /// Ends the run. All guarantees must hold.
    pub async fn end(self, cluster: &Cluster) -> RunResult {
        let result = self.load.finish().await.unwrap();
        cluster.assert_same_digests().await;
        let report = Report::of(ReportHeader::default(), &result);
        println!("{}", report.summary());
        for fault in &result.faults {
            println!("  {:>9} µs: {}", fault.from, fault.name);
        }
        let violations = report.violations();
        if !violations.is_empty() {
            let path = std::env::temp_dir().join(format!("quorate-history-{}.jsonl", std::process::id()));
            result.history.write(BufWriter::new(File::create(&path).unwrap())).unwrap();
            let texts: Vec<String> = violations.iter().map(ToString::to_string).collect();
            panic!("the history in {} breaks guarantees:\n{}", path.display(), texts.join("\n\n"));
        }
        result
    }
}

/// A lease that ended while the keys are read would look like a change without an operation.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_run_is_read_after_all_leases_have_ended() {
    turn::half();
    let cluster = Cluster::start(1).await;
    let run = start(&cluster, Duration::from_secs(3)).await;
    // Longer than any lease of the run itself.
    let lease = cluster.client().await.lease(Duration::from_secs(5)).grant_unattended().await.unwrap();
    cluster.client().await.put("/chaos/locks/left", "").lease(lease.id).await.unwrap();
    let result = run.end(&cluster).await;
    let left = result.history.end.unwrap().keys.into_iter().find(|kv| kv.lease != 0);
    assert_eq!(left, None);
}
