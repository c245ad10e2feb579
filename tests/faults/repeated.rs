//! Clients with short deadlines repeat calls while the leader is paused. No write happens twice, and no read is stale.
//!
//! `make trial NAME=pauses MINUTES=60` runs this for longer, because a stale read needs an unlucky moment.

use std::time::Duration;

use quorate_tests::chaos::Rng;
use quorate_tests::cluster::{Cluster, DEFAULT_ELECTIONS};
use quorate_tests::{deposed, foreign, pauses, turn};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: needs Go"]
async fn a_paused_leader_causes_no_second_write_and_no_stale_read() {
    turn::half();
    foreign::install().await;
    let mut cluster = Cluster::start_with(3, &DEFAULT_ELECTIONS).await;
    let rng = Rng::from_environment();
    let mut findings = pauses::trial(&mut cluster, &rng, Duration::from_secs(20), "/pauses").await;
    findings.add(deposed::trial(&mut cluster, &rng, Duration::from_secs(5), "/deposed").await);
    println!("{findings:#?}");
    assert!(findings.violations.is_empty(), "{:#?}\n{:#?}", findings.violations, findings.evidence);
    assert!(findings.pauses > 0);
}
