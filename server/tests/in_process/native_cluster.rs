//! The native API of three members: calls through followers, across elections, and without a quorum.
//!
//! Invariants:
//! - A member without a quorum answers before the caller's deadline.

use std::time::Duration;

use quorate_proto::v1;
use quorate_proto::v1::error_detail::{Happened, Kind};
use quorate_tests::wait::until;
use tokio::time::{Instant, sleep};
use tonic::Code;

use crate::harness::{TestCluster, WatchStream, answered_in_time, detail, with_timeout};

fn put(key: &str, value: &str) -> v1::PutRequest {
    v1::PutRequest { key: key.to_owned().into(), value: value.to_owned().into(), ..Default::default() }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_write_acknowledged_by_one_member_is_read_at_another() {
    let cluster = TestCluster::start().await;
    for round in 0..30 {
        let (writer, reader) = (&cluster[round % 3 + 1], &cluster[(round + 1) % 3 + 1]);
        let value = round.to_string();
        let written = writer.kv().put(put("/a", &value)).await.unwrap().into_inner();
        let read =
            reader.kv().get(v1::GetRequest { key: "/a".into(), ..Default::default() }).await.unwrap().into_inner();
        assert_eq!(read.kv.unwrap().value, value);
        let options = v1::ReadOptions { serializable: true, min_revision: written.header.unwrap().revision };
        let bounded = v1::GetRequest { key: "/a".into(), read: Some(options), ..Default::default() };
        assert_eq!(writer.kv().get(bounded).await.unwrap().into_inner().kv.unwrap().value, value);
    }
    cluster.stop().await;
}

/// A follower answers when the leader has committed the write, which may be before the follower has applied it.
#[tokio::test(flavor = "multi_thread")]
async fn a_new_watch_starts_after_all_writes_that_its_member_acknowledged() {
    let cluster = TestCluster::start().await;
    for member in cluster.members.values() {
        for _ in 0..50 {
            member.kv().put(put("/a", "before")).await.unwrap();
            let mut events = WatchStream::open(member).await;
            events.create(v1::WatchCreate { watch_id: 1, key: "/a".into(), ..Default::default() }).await;
            member.kv().put(put("/a", "after")).await.unwrap();
            assert_eq!(events.next_events(1).await[0].kv.as_ref().unwrap().value, "after");
        }
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_without_a_quorum_reports_this_before_the_deadline() {
    let cluster = TestCluster::start().await;
    let leader = cluster.leader().await;
    let alone = cluster.others(leader)[0];
    let rest: Vec<u64> = cluster.others(alone);
    let member = &cluster[alone];
    let mut events = WatchStream::open(member).await;
    events.create(v1::WatchCreate { watch_id: 1, key: "/a".into(), ..Default::default() }).await;
    cluster.net.partition(&[alone], &rest);
    let end = events.next().await.end.unwrap();
    assert_eq!(end.reason(), v1::watch_end::Reason::Unavailable);
    let status = answered_in_time(async || {
        let began = Instant::now();
        let status = member.kv().put(with_timeout(put("/a", "1"), "800m")).await.unwrap_err();
        (status, began.elapsed() < Duration::from_millis(800))
    });
    let status = status.await;
    assert_eq!((status.code(), detail(&status).kind()), (Code::Unavailable, Kind::NoQuorum), "{status}");
    let get = v1::GetRequest { key: "/a".into(), ..Default::default() };
    let status =
        answered_in_time(async || (member.kv().get(with_timeout(get.clone(), "500m")).await.unwrap_err(), true)).await;
    let detail = detail(&status);
    assert_eq!((status.code(), detail.kind(), detail.happened()), (Code::Unavailable, Kind::NoQuorum, Happened::No));
    let stale = v1::ReadOptions { serializable: true, min_revision: 0 };
    member.kv().get(v1::GetRequest { read: Some(stale), ..get }).await.unwrap();
    let mut health = tonic_health::pb::health_client::HealthClient::new(member.channel());
    let check = tonic_health::pb::HealthCheckRequest { service: String::new() };
    assert_eq!(health.check(check).await.unwrap().into_inner().status, 2, "the status is NOT_SERVING");
    cluster.net.heal();
    member.kv().put(put("/a", "2")).await.unwrap();
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_partitioned_leader_reports_an_uncommitted_write_as_unknown() {
    let cluster = TestCluster::start().await;
    // On a busy machine, the leader may notice the partition before it appends the write. The test then tries again.
    until("the outcome is unknown", async || {
        let [leader, others @ ..] = cluster.roles().await;
        cluster.net.partition(&[leader], &others);
        // The leader has appended the entry but not committed it. The next leader may still commit it.
        let mut kv = v1::kv_client::KvClient::new(cluster[leader].new_channel());
        let status = kv.put(with_timeout(put("/a", "1"), "300m")).await.unwrap_err();
        cluster.leader_among(&others).await;
        cluster.net.heal();
        if detail(&status).happened() == Happened::Unknown { Ok(()) } else { Err(status) }
    })
    .await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn leases_are_kept_alive_through_followers_and_across_an_election() {
    let cluster = TestCluster::start().await;
    let leader = cluster.leader().await;
    let others = cluster.others(leader);
    let (mut lease, mut kv) = (cluster[others[0]].lease(), cluster[others[0]].kv());
    lease.grant(v1::GrantRequest { ttl_ms: 1_500, lease_id: 9, ..Default::default() }).await.unwrap();
    let owner = Some(v1::put_request::Owner::LeaseId(9));
    let written = kv.put(v1::PutRequest { owner, ..put("/a", "1") }).await.unwrap().into_inner();
    let mut events = WatchStream::open(&cluster[others[1]]).await;
    // Another member acknowledged the write, and this one may not have applied it yet.
    let min_revision = written.header.unwrap().revision;
    events.create(v1::WatchCreate { watch_id: 1, key: "/a".into(), min_revision, ..Default::default() }).await;
    let (sender, requests) = tokio::sync::mpsc::channel(4);
    let requests = tokio_stream::wrappers::ReceiverStream::new(requests);
    let mut answers = lease.keep_alive(requests).await.unwrap().into_inner();
    for round in 0..10 {
        if round == 4 {
            cluster.net.partition(&[leader], &others);
            cluster.leader_among(&others).await;
        }
        sender.send(v1::KeepAliveRequest { lease_id: 9 }).await.unwrap();
        assert_eq!(answers.message().await.unwrap().unwrap().ttl_ms, 1_500);
        sleep(Duration::from_millis(300)).await;
    }
    let sent = Instant::now();
    sender.send(v1::KeepAliveRequest { lease_id: 9 }).await.unwrap();
    assert_eq!(answers.message().await.unwrap().unwrap().ttl_ms, 1_500);
    // A lease that is granted now for twice the time must expire later.
    let later = v1::PutRequest { owner: Some(v1::put_request::Owner::TtlMs(3_000)), ..put("/later", "1") };
    let later = kv.put(later).await.unwrap().into_inner().header.unwrap().revision;
    let event = events.next_events(1).await.remove(0);
    assert!(event.kv.as_ref().unwrap().mod_revision <= later + 1, "the later lease expired first: {event:?}");
    assert!(event.lease_ended, "{event:?}");
    let took = sent.elapsed();
    assert!(took >= Duration::from_millis(1_500), "{took:?}");
    cluster.net.heal();
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_partitioned_leader_confirms_no_lease() {
    let cluster = TestCluster::start().await;
    let leader = cluster.leader().await;
    let others = cluster.others(leader);
    let member = &cluster[leader];
    member.lease().grant(v1::GrantRequest { ttl_ms: 60_000, lease_id: 9, ..Default::default() }).await.unwrap();
    cluster.net.partition(&[leader], &others);
    let ask = v1::TimeToLiveRequest { lease_id: 9, ..Default::default() };
    let ask = async || (member.lease().time_to_live(with_timeout(ask.clone(), "1S")).await.unwrap_err(), true);
    let status = answered_in_time(ask).await;
    assert_eq!(status.code(), Code::Unavailable, "{status}");
    cluster.net.heal();
    cluster.stop().await;
}

/// A restarted member had the whole log, but reported position 0. After the cluster had forgotten old request ids, it
/// refused the first writes through this member as too old.
#[tokio::test(flavor = "multi_thread")]
async fn a_restarted_member_knows_its_log_position_before_new_entries_arrive() {
    let mut cluster = TestCluster::start().await;
    let id = cluster.others(cluster.leader().await)[0];
    let follower = &cluster[id];
    follower.kv().put(put("/a", "1")).await.unwrap();
    follower.kv().get(v1::GetRequest { key: "/a".into(), ..Default::default() }).await.unwrap();
    let seen = follower.member.seen_index();
    assert!(seen > 0);
    cluster.restart(id).await;
    assert!(cluster[id].member.seen_index() >= seen);
    cluster.stop().await;
}
