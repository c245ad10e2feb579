//! Data below the name of a lock or election, such as `/orders/7`, whose name looks like that of a contender.
//!
//! Such a key once counted as the holder: requests waited for ever, and a forced release deleted the data.

use std::time::Duration;

use quorate_proto::etcd::{etcdserverpb as pb, v3electionpb, v3lockpb};
use quorate_proto::v1;
use quorate_proto::v1::error_detail::Kind;
use quorate_proto::v1::force_release_request::Which;
use tokio::time::timeout;
use tonic::Status;

use crate::harness::{TestServer, detail, etcd};
use crate::lock_support::{
    self, acquire, acquire_request, campaign, describe, election, grant, next_leader, observe, release, start_waiting,
};

const PATIENCE: Duration = Duration::from_secs(20);

/// Puts the value `paid`, and returns the revision.
async fn put(server: &TestServer, key: &str, lease: i64) -> i64 {
    let put = pb::PutRequest { lease, ..etcd::put(key, "paid") };
    etcd::kv(server).put(put).await.unwrap().into_inner().header.unwrap().revision
}

/// The call must end with a refusal that names the key.
async fn refused<T: std::fmt::Debug>(call: impl Future<Output = Result<T, Status>>, key: &str) -> Status {
    let status = timeout(PATIENCE, call).await.expect("the call does not wait for data").unwrap_err();
    assert!(status.message().contains(&format!("the key {key} is not a contender")), "{status}");
    status
}

#[tokio::test(flavor = "multi_thread")]
async fn data_below_a_lock_is_named_and_never_deleted() {
    let server = TestServer::single().await;
    let (lease, other) = (grant(&server, 60_000).await, grant(&server, 60_000).await);
    for (name, owner) in [("/orders", 0), ("/carts", other)] {
        let key = format!("{name}/7");
        let created = put(&server, &key, owner).await;
        assert_eq!(detail(&refused(acquire(&server, name, lease, 1), &key).await).kind(), Kind::LockConflict);
        let once = v1::AcquireRequest { try_only: true, ..acquire_request(name, lease, 2) };
        refused(lock_support::lock(&server).acquire(once), &key).await;
        let mut theirs = v3lockpb::lock_client::LockClient::new(server.channel());
        refused(theirs.lock(v3lockpb::LockRequest { name: name.into(), lease }), &key).await;

        let shown = describe(&server, name).await;
        assert_eq!((shown.holders.len(), shown.waiting), (0, 0));
        for which in [Which::Token(created), Which::Key(key.clone().into())] {
            let force = v1::ForceReleaseRequest { name: name.into(), which: Some(which) };
            assert_eq!(lock_support::lock(&server).force_release(force).await.unwrap().into_inner().released, None);
        }
        assert_eq!(server.version_of(&key), 1);
    }
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn data_never_leads_an_election_and_keeps_its_value() {
    let server = TestServer::single().await;
    etcd::lease(&server).lease_grant(pb::LeaseGrantRequest { ttl: 60, id: 7 }).await.unwrap();
    // These are the very keys that candidates with the lease 7 would write.
    for key in ["e/7", "e/7-1"] {
        put(&server, key, 0).await;
        let mut theirs = v3electionpb::election_client::ElectionClient::new(server.channel());
        let request = v3electionpb::CampaignRequest { name: "e".into(), lease: 7, value: "me".into() };
        refused(theirs.campaign(request), key).await;
        refused(async { campaign(&server, 7, 1, "me").await.unwrap() }, key).await;
        assert!(!release(&server, "e", 7, 1, 0).await);
        let asked = v1::LeaderRequest { name: "e".into(), ..Default::default() };
        assert_eq!(election(&server).leader(asked).await.unwrap().into_inner().leader, None);
        assert_eq!(server.version_of(key), 1);
        etcd::kv(&server).delete_range(etcd::delete(key, "")).await.unwrap();
    }
    // A candidate that is refused is never the leader, not even for a moment.
    let mut leaders = observe(&server, 0).await;
    assert_eq!(next_leader(&mut leaders).await, "nobody");
    put(&server, "e/8", 0).await;
    refused(async { campaign(&server, 7, 1, "early").await.unwrap() }, "e/8").await;
    etcd::kv(&server).delete_range(etcd::delete("e/8", "")).await.unwrap();
    let won = campaign(&server, 7, 2, "late").await.unwrap().unwrap();
    assert_eq!(next_leader(&mut leaders).await, format!("{}=late", won.term));
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn data_that_appears_later_affects_only_later_requests() {
    let server = TestServer::single().await;
    let lease = grant(&server, 60_000).await;
    let held = acquire(&server, "l", lease, 1).await.unwrap();
    let waiting = start_waiting(&server, acquire(&server, "l", lease, 2), "l", 1).await;
    put(&server, "l/7", 0).await;
    refused(acquire(&server, "l", lease, 3), "l/7").await;
    assert_eq!(acquire(&server, "l", lease, 1).await.unwrap().token, held.token, "the holder may ask again");
    assert!(release(&server, "l", lease, 1, held.token).await);
    let next = waiting.await.unwrap().unwrap();
    assert!(release(&server, "l", lease, 2, next.token).await);
    assert_eq!((describe(&server, "l").await.holders.len(), server.version_of("l/7")), (0, 1));
    server.stop().await;
}

/// The holder does not notice such a put, and goes on working.
#[tokio::test(flavor = "multi_thread")]
async fn a_put_that_takes_the_lease_from_the_holders_key_lets_no_waiter_in() {
    let server = TestServer::single().await;
    let lease = grant(&server, 60_000).await;
    acquire(&server, "l", lease, 1).await.unwrap();
    let waiting = start_waiting(&server, acquire(&server, "l", lease, 2), "l", 1).await;
    let key = format!("l/{lease:x}-1");
    put(&server, &key, 0).await;
    refused(async { waiting.await.unwrap() }, &key).await;
    server.stop().await;
}
