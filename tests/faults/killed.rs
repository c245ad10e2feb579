//! Members are killed and restarted under clients of both APIs, whose history is checked.

use std::time::Duration;

use quorate_tests::cluster::{Cluster, DEFAULT_ELECTIONS};
use quorate_tests::turn;

use crate::histories::{pass, start};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn killed_members_break_no_guarantee() {
    turn::half();
    let mut cluster = Cluster::start_with(3, &DEFAULT_ELECTIONS).await;
    let run = start(&cluster, Duration::from_secs(3)).await;
    while run.has_time() {
        let leader = cluster.wait_for_leader().await;
        let victims = match run.rng.below(10) {
            0..4 => vec![leader],
            4..7 => vec![run.rng.below(3)],
            // A majority or all members, as in a power failure.
            7..9 => vec![leader, (leader + 1) % 3],
            _ => vec![0, 1, 2],
        };
        let fault = run.load.recorder().fault(format!("kill -9 of {victims:?}, leader {leader}"));
        for victim in &victims {
            cluster.kill(*victim);
        }
        pass(run.rng.between_ms(0, 2_000)).await;
        for victim in &victims {
            cluster.run(*victim);
        }
        run.healed(fault, &cluster).await;
    }
    run.end(&cluster).await;
}
