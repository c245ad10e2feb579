//! The age of history: it outlasts members, and decides what is compacted.

use std::time::Duration;

use quorate_proto::etcd::etcdserverpb::CompactionRequest;
use quorate_proto::etcd::etcdserverpb::kv_client::KvClient;
use quorate_proto::{Revision, v1};
use quorate_state::store::Store as _;
use quorate_state::view::View;
use xxhash_rust::xxh3::xxh3_64;

use crate::authentication::run;
use crate::harness::{Options, TestCluster, TestServer, put, until_equal, until_true};

const DAY_MS: i64 = 86_400_000;

pub fn compacted(server: &TestServer) -> Revision {
    View::new(server.consensus.store().snapshot()).unwrap().compact_revision()
}

/// One member with the revisions up to 9. It was restarted, and its saved notes say that those up to 5 are a day old.
async fn with_old_history() -> TestCluster {
    let mut cluster = TestCluster::with(Options::sockets(1)).await;
    while run(&cluster[1], put("/a", "", None).command).await < 9 {}
    let file = cluster.config(1).data_dir.join("revision-ages");
    let saved = || std::fs::read_to_string(&file).unwrap_or_default();
    until_true("the ages are saved", || saved().contains("\n9 ")).await;
    cluster.stop_member(1).await;
    let lines = format!("{}5 {DAY_MS}\n", saved().split_once("check ").unwrap().0);
    std::fs::write(&file, format!("{lines}check {:016x}\n", xxh3_64(lines.as_bytes()))).unwrap();
    let server = cluster.start_member(1).await;
    server.joined_cluster().await.unwrap();
    until_true("the ages are loaded", || server.consensus.ages().age_ms(Revision(5)) >= DAY_MS).await;
    cluster
}

#[tokio::test(flavor = "multi_thread")]
async fn the_age_of_history_outlasts_a_restart_and_reaches_a_new_leader() {
    let mut cluster = with_old_history().await;
    // Longer than the test waits, so only the inherited age can compact.
    cluster.config(2).auto_compaction.age = Some(quorate_tests::wait::PATIENCE * 3);
    cluster.start_as(2, cluster.join_at(1)).await.unwrap();
    cluster.until_formed().await;
    let transfer = || cluster[1].consensus.transfer_leader(Some(cluster[2].id()), crate::harness::soon());
    quorate_tests::wait::until("the new member leads", transfer).await;
    until_equal("old history is compacted", || compacted(&cluster[2]), Revision(5)).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn no_client_compacts_history_below_its_least_age() {
    let cluster = with_old_history().await;
    let server = &cluster[cluster.leader().await];
    server.owner.history_guard().set_age_min(Duration::from_hours(1));
    let native = async |revision| server.kv().compact(v1::CompactRequest { id: None, revision }).await;
    let etcd =
        async |revision| KvClient::new(server.channel()).compact(CompactionRequest { revision, physical: false }).await;
    let refusal = native(6).await.unwrap_err();
    assert!(refusal.message().contains("history-age-min-s; compact up to revision 5"), "{refusal}");
    native(3).await.unwrap();
    for revision in [8, 9] {
        etcd(revision).await.unwrap();
        assert_eq!(compacted(server), Revision(5));
    }
    assert!(etcd(5).await.unwrap_err().message().contains("has been compacted"));
    assert!(etcd(10).await.unwrap_err().message().contains("future revision"));
    assert!(!server.member.is_compacted_by_client());

    server.owner.history_guard().set_age_min(Duration::ZERO);
    etcd(9).await.unwrap();
    assert_eq!(compacted(server), Revision(9));
    cluster.stop().await;
}
