//! A planned change of the leader is no loss of the quorum.

use std::time::Duration;

use etcd_client::{Client, ConnectOptions};
use quorate_tests::cluster::{Cluster, DEFAULT_ELECTIONS};
use quorate_tests::turn;

use crate::histories::pass;

/// The old leader had never heard of its successor, and took that for a long silence. It ended its watches.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_watch_at_the_old_leader_goes_on() {
    turn::alone();
    let mut cluster = Cluster::start_with(3, &DEFAULT_ELECTIONS).await;
    let client = cluster.client().await;
    for _ in 0..2 {
        let old = cluster.wait_for_leader().await;
        let options = ConnectOptions::new().with_require_leader(true);
        let mut etcd = Client::connect([&cluster.endpoints()[old]], Some(options)).await.unwrap();
        let mut watch = etcd.watch("/key", None).await.unwrap();
        assert!(watch.message().await.unwrap().unwrap().created());
        // Longer than the silence after which a member gives up.
        pass(Duration::from_millis(1_600)).await;
        let logged = cluster.process(old).output().len();

        client.transfer_leader(None).await.unwrap();
        let revision = client.put("/key", "after").await.unwrap().header.revision.get();
        assert_ne!(cluster.wait_for_leader().await, old);
        let seen = watch.message().await.unwrap().unwrap();
        assert_eq!(seen.events()[0].kv().unwrap().mod_revision(), revision);
        let log = &cluster.process(old).output()[logged..];
        // A stall of the machine makes any request slow.
        assert!(log.lines().all(|line| !line.contains("WARN") || line.contains("slow request")), "{log}");
    }
}
