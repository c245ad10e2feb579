//! Networks that are not loopback: distant members, addresses that change, slow DNS, and one Service for all clients.
//! `QUORATE_MINUTES=10` keeps the load on the distant members for longer.

use std::time::{Duration, Instant};

use futures::StreamExt as _;
use quorate::Client;
use quorate_tests::certificates::Authority;
use quorate_tests::cluster::Cluster;
use quorate_tests::load::Load;
use quorate_tests::pods::{PODS, Pods};
use quorate_tests::turn;
use quorate_tests::wait::{PATIENCE, until};

use crate::histories::{pass, start};

fn ms(count: u64) -> Duration {
    Duration::from_millis(count)
}

/// Starts pods with TLS between them, whose handshake takes further round trips.
async fn secured(pods: &Pods) -> (Cluster, tempfile::TempDir) {
    let (certificates, names) = (tempfile::tempdir().unwrap(), [0, 1, 2].map(Pods::name));
    Authority::new("pods").write_member(certificates.path(), &names.each_ref().map(String::as_str));
    let mut cluster = pods.cluster(&["--peer-tls-dir", certificates.path().to_str().unwrap()]);
    cluster.run_all().await;
    (cluster, certificates)
}

async fn terms(cluster: &Cluster) -> Vec<u64> {
    let mut terms = Vec::new();
    for member in 0..PODS {
        terms.push(cluster.status(member).await.unwrap().header.unwrap().raft_term);
    }
    terms
}

/// No heartbeat was answered within its interval of 75 ms, so an idle leader lost its lease, and reads failed.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: makes network namespaces, which needs root"]
async fn members_100_ms_apart_keep_their_leader_their_reads_and_their_locks() {
    turn::alone();
    let minutes = std::env::var("QUORATE_MINUTES").ok().map(|minutes| minutes.parse().unwrap());
    let time = minutes.map_or(Duration::from_secs(6), Duration::from_mins);
    let pods = Pods::new().await;
    pods.set_round_trips([ms(100); PODS], Duration::ZERO);
    let (cluster, _certificates) = secured(&pods).await;
    let (client, before) = (cluster.client().await, terms(&cluster).await);
    let lock = client.lock("/held").ttl(Duration::from_secs(3)).acquire().await.unwrap();
    // etcd's client repeats no call, so each failure shows.
    let read = async |endpoint: String, time: Duration| {
        let mut reader = etcd_client::Client::connect([endpoint], None).await.unwrap();
        let (began, mut reads) = (Instant::now(), 0);
        while began.elapsed() < time {
            reader.get("/key", None).await.unwrap();
            reads += 1;
        }
        reads
    };
    let read_at_all = |time| futures::future::join_all(cluster.endpoints().into_iter().map(move |at| read(at, time)));
    // Without writes, only heartbeats keep the leader.
    read_at_all(Duration::from_secs(3)).await;
    let load = Load::start(&client, 8);
    let reads = read_at_all(time).await;
    let report = load.verify(&cluster, &client).await;
    println!("reads at the members: {reads:?}; terms {before:?}");
    assert_eq!((report.unknown, report.refused), (0, Vec::new()));
    lock.check().unwrap();
    assert_eq!(terms(&cluster).await, before);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: makes network namespaces, which needs root"]
async fn doctor_names_a_member_that_is_too_far_for_the_timeouts() {
    let pods = Pods::new().await;
    let mut cluster = pods.cluster(&[]);
    cluster.run_all().await;
    pods.set_round_trips([ms(0), ms(0), ms(300)], Duration::ZERO);
    let doctor = async || {
        let mut doctor = tokio::process::Command::new(quorate_tests::process::binary());
        doctor.args(["doctor", "--endpoints", &cluster.places[0].client]);
        let text = quorate_tests::foreign::text(&quorate_tests::foreign::output(&mut doctor, PATIENCE).await);
        // A stall of the machine makes the near member look far for a moment.
        let is_exact = text.contains("n1: a round trip to n3 takes 3") && !text.contains("n1: a round trip to n2");
        if is_exact { Ok(text) } else { Err(text) }
    };
    let text = until("the finding", doctor).await;
    assert!(text.contains("more than half of election-min-ms (250)"), "{text}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: makes network namespaces, which needs root"]
async fn distances_break_no_guarantee() {
    turn::half();
    let pods = Pods::new().await;
    let mut cluster = pods.cluster(&[]);
    cluster.run_all().await;
    let run = start(&cluster, Duration::from_secs(3)).await;
    for has_far_one in [false, true].into_iter().cycle().take_while(|_| run.has_time()) {
        let leader = cluster.wait_for_leader().await;
        let mut round_trips = [run.rng.between_ms(1, if has_far_one { 5 } else { 100 }); PODS];
        if has_far_one {
            round_trips[run.rng.below(PODS)] = ms(100);
        }
        let (jitter, is_killed) = (run.rng.between_ms(0, 10), run.rng.happens(500));
        let what = format!("round trips {round_trips:?} + {jitter:?}, leader {leader} killed: {is_killed}");
        let fault = run.load.recorder().fault(what);
        pods.set_round_trips(round_trips, jitter);
        pass(run.rng.between_ms(500, 1_500)).await;
        if is_killed {
            cluster.kill(leader);
            cluster.wait_for_leader().await;
            cluster.run(leader);
        }
        run.healed(fault, &cluster).await;
    }
    pods.set_round_trips([ms(0); PODS], Duration::ZERO);
    run.end(&cluster).await;
}

/// Each member kept its connections to the wrong pod, so the cluster stayed down after DNS was right again.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: makes network namespaces, which needs root"]
async fn swapped_addresses_with_stale_or_slow_dns_break_no_guarantee() {
    turn::half();
    let mut pods = Pods::new().await;
    let (mut cluster, _certificates) = secured(&pods).await;
    let run = start(&cluster, Duration::from_secs(3)).await;
    // With two swaps, each pod has another address.
    for (swaps, dns_ms) in [(&[(0, 1), (1, 2)][..], 0), (&[(0, 2)], 700)] {
        let fault = run.load.recorder().fault(format!("pods swap {swaps:?}; DNS is stale, and takes {dns_ms} ms"));
        pods.delay_dns(ms(dns_ms));
        for &(one, other) in swaps {
            cluster.running().into_iter().filter(|pod| [one, other].contains(pod)).for_each(|pod| cluster.kill(pod));
            pods.swap(&mut cluster, one, other);
        }
        let running = cluster.running();
        (0..PODS).filter(|pod| !running.contains(pod)).for_each(|pod| cluster.run(pod));
        pass(ms(2_500)).await;
        pods.update_dns();
        run.healed(fault, &cluster).await;
    }
    run.end(&cluster).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: makes network namespaces, which needs root"]
async fn a_cluster_begins_although_dns_is_slow() {
    let pods = Pods::new().await;
    pods.delay_dns(ms(1_200));
    let (cluster, _certificates) = secured(&pods).await;
    cluster.client().await.put("/key", "value").await.unwrap();
}

/// In every second order, the first pod has lost its disk. It must not found a cluster, nor replace its old entry.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: makes network namespaces, which needs root"]
async fn starts_in_every_order_with_and_without_disks_break_no_guarantee() {
    turn::half();
    let pods = Pods::new().await;
    let mut cluster = pods.cluster(&[]);
    cluster.run_all().await;
    let run = start(&cluster, Duration::from_secs(3)).await;
    let orders = [[0, 1, 2], [0, 2, 1], [1, 0, 2], [1, 2, 0], [2, 0, 1], [2, 1, 0]];
    for (number, order) in run.rng.shuffled(orders.to_vec()).into_iter().enumerate() {
        let emptied = (number % 2 == 1).then(|| order[number / 2]);
        let fault = run.load.recorder().fault(format!("all start in the order {order:?}; empty: {emptied:?}"));
        let members = cluster.client().await.members().await.unwrap().members;
        (0..PODS).for_each(|pod| cluster.kill(pod));
        if let Some(pod) = emptied {
            std::fs::remove_dir_all(&cluster.places[pod].data).unwrap();
        }
        for pod in order {
            cluster.run(pod);
            pass(run.rng.between_ms(0, 500)).await;
        }
        if let Some(pod) = emptied {
            let advice = cluster.ended(pod).await;
            assert!(advice.contains("--join"), "{advice}");
            let leader = cluster.wait_for_leader().await;
            let old = members.iter().find(|member| member.name == cluster.places[pod].name).unwrap();
            let client = Client::connect([&cluster.places[leader].client]).await.unwrap();
            client.member_remove(old.id.unwrap()).await.unwrap();
            cluster.rejoin(pod, leader).await;
        }
        run.healed(fault, &cluster).await;
    }
    run.end(&cluster).await;
}

/// The client kept its one connection to a pod without a quorum. It lost its lock, and its watch stayed silent.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: makes network namespaces, which needs root"]
async fn a_client_of_a_service_leaves_a_pod_that_is_cut_off() {
    turn::half();
    let ttl = Duration::from_secs(6);
    let pods = Pods::new().await;
    let mut cluster = pods.cluster(&[]);
    cluster.run_all().await;
    let leader = cluster.wait_for_leader().await;
    let follower = (leader + 1) % PODS;
    let client_at_follower = async || {
        pods.serve_next_by(follower);
        Client::connect([pods.service()]).await.unwrap()
    };
    let (holder, watcher, writer) =
        (client_at_follower().await, client_at_follower().await, client_at_follower().await);
    let lock = holder.lock("/held").ttl(ttl).acquire().await.unwrap();
    let mut watch = watcher.watch("/config").start().await.unwrap();
    writer.put("/other", "before").await.unwrap();

    pods.isolate(follower);
    let outlasts_its_lease = pass(ttl + ms(500));
    let (written, ()) = tokio::join!(writer.put("/config", "after").deadline(PATIENCE), outlasts_its_lease);
    let seen = tokio::time::timeout(PATIENCE, watch.next()).await.unwrap().unwrap().unwrap();
    assert_eq!(seen.revision, written.unwrap().header.revision);
    lock.check().unwrap();
}
