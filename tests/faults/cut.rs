//! Partitions: members are cut off from all others or from some, in one direction or both.
//! Some leaders reach their clients, but not their followers.

use std::time::Duration;

use quorate_tests::cluster::{Cluster, DEFAULT_ELECTIONS};
use quorate_tests::netns::Network;
use quorate_tests::turn;

use crate::histories::{Run, pass, start};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: makes network namespaces, which needs root"]
async fn partitions_break_no_guarantee() {
    turn::half();
    let network = Network::new(3);
    let mut cluster = Cluster::prepare(3, &DEFAULT_ELECTIONS);
    cluster.move_into(&network);
    cluster.run_all().await;
    let run = start(&cluster, Duration::from_secs(3)).await;
    while run.has_time() {
        let leader = cluster.wait_for_leader().await;
        let fault = partition(&run, &network, leader).await;
        run.healed(fault, &cluster).await;
    }
    run.end(&cluster).await;
}

/// Causes a random fault in the leader's network for a while, and returns its number.
pub async fn partition(run: &Run, network: &Network, leader: usize) -> usize {
    let (one, two) = ((leader + 1) % 3, (leader + 2) % 3);
    let time = run.rng.between_ms(1_500, 4_000);
    let recorder = run.load.recorder().clone();
    let begins = |what: &str| recorder.fault(format!("leader {leader} {what}"));
    let fault;
    match run.rng.below(5) {
        0 => {
            fault = begins("is cut off from all");
            network.cut(leader);
            pass(time).await;
            network.mend(leader);
        }
        1 => {
            fault = begins("is cut off from the other members, not from clients");
            sever_both(network, leader, &[one, two]);
            pass(time).await;
            rejoin_both(network, leader, &[one, two]);
        }
        2 => {
            fault = begins("cannot send to the other members");
            network.sever(leader, one);
            network.sever(leader, two);
            pass(time).await;
            network.rejoin(leader, one);
            network.rejoin(leader, two);
        }
        3 => {
            fault = begins(&format!("receives nothing from {one}, and {one} nothing from {two}"));
            network.sever(one, leader);
            network.sever(two, one);
            pass(time).await;
            network.rejoin(one, leader);
            network.rejoin(two, one);
        }
        _ => {
            fault = begins("has an unstable link");
            for _ in 0..4 + run.rng.below(10) {
                network.cut(leader);
                pass(run.rng.between_ms(20, 200)).await;
                network.mend(leader);
                pass(run.rng.between_ms(20, 300)).await;
            }
        }
    }
    fault
}

fn sever_both(network: &Network, member: usize, others: &[usize]) {
    for other in others {
        network.sever(member, *other);
        network.sever(*other, member);
    }
}

fn rejoin_both(network: &Network, member: usize, others: &[usize]) {
    for other in others {
        network.rejoin(member, *other);
        network.rejoin(*other, member);
    }
}
