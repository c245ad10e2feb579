//! Members are paused for longer than an election takes and a lease lives, and then continue.

use std::time::Duration;

use quorate_tests::cluster::{Cluster, DEFAULT_ELECTIONS};
use quorate_tests::turn;

use crate::histories::{pass, start};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: keeps a core busy"]
async fn paused_members_break_no_guarantee() {
    turn::half();
    let mut cluster = Cluster::start_with(3, &DEFAULT_ELECTIONS).await;
    let run = start(&cluster, Duration::from_secs(3)).await;
    while run.has_time() {
        let leader = cluster.wait_for_leader().await;
        let victims = match run.rng.below(10) {
            0..6 => vec![leader],
            6..8 => vec![(leader + 1) % 3],
            // Without them there is no majority, and the remaining leader must report that.
            _ => vec![(leader + 1) % 3, (leader + 2) % 3],
        };
        let fault = run.load.recorder().fault(format!("pause of {victims:?}, leader {leader}"));
        for victim in &victims {
            cluster.process(*victim).pause();
        }
        pass(run.rng.between_ms(2_500, 4_000)).await;
        for victim in &victims {
            cluster.process(*victim).resume();
        }
        run.healed(fault, &cluster).await;
    }
    run.end(&cluster).await;
}
