//! Measures restarts with many keys, after a clean stop and after a kill under load: the memory, and the time until
//! each member answers a linearizable read.
//!
//! `make trial NAME=restart`, or `target/debug/examples/trial restart [members] [keys] [bytes of a value]` after a build of the
//! workspace.
//!
//! Invariants:
//! - Numbers are printed. Only correctness is asserted.

use quorate_tests::cluster::{Cluster, DEFAULT_ELECTIONS};
use quorate_tests::restart::{fill, memory, restart};

#[tokio::main]
pub async fn run() {
    let mut arguments = std::env::args().skip(2).map(|argument| argument.parse::<u64>().expect("a number"));
    let members = usize::try_from(arguments.next().unwrap_or(1)).expect("a small number");
    let keys = arguments.next().unwrap_or(1_000_000);
    let value_bytes = usize::try_from(arguments.next().unwrap_or(256)).expect("a small number");

    let mut cluster = Cluster::start_with(members, &DEFAULT_ELECTIONS).await;
    fill(&cluster.client().await, keys, value_bytes).await;
    println!("after the load: {}", memory(&mut cluster));
    for round in 0..3 {
        for i in 0..members {
            cluster.kill(i);
        }
        restart(&mut cluster, "killed", keys).await;
        for i in 0..members {
            cluster.stop(i);
        }
        restart(&mut cluster, "stopped", keys).await;
        if round < 2 {
            // After the next kill, a member must have entries to apply again.
            fill(&cluster.client().await, keys / 10, value_bytes).await;
        }
    }
    cluster.assert_same_digests().await;
}
