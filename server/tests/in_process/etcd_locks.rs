//! Locks and elections of etcd's API: keys, errors, and exclusion of holders that use the native API.
//!
//! Invariants:
//! - Texts and codes must match exactly.

use std::time::Duration;

use quorate_proto::etcd::etcdserverpb as pb;
use quorate_proto::etcd::v3electionpb as election;
use quorate_proto::etcd::v3lockpb as lock;
use quorate_proto::v1;
use tokio::time::timeout;
use tonic::transport::Channel;
use tonic::{Code, Status};

use crate::harness::{TestServer, etcd};
use crate::lock_support::{acquire, describe, grant, release, start_waiting};

fn locks(server: &TestServer) -> lock::lock_client::LockClient<Channel> {
    lock::lock_client::LockClient::new(server.channel())
}

fn elections(server: &TestServer) -> election::election_client::ElectionClient<Channel> {
    election::election_client::ElectionClient::new(server.channel())
}

fn locked(server: &TestServer, lease: i64) -> impl Future<Output = Result<lock::LockResponse, Status>> + use<> {
    let mut client = locks(server);
    let request = lock::LockRequest { name: "l".into(), lease };
    async move { client.lock(request).await.map(tonic::Response::into_inner) }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lock_is_a_key_with_a_lease_and_a_repeated_call_returns_the_same_key() {
    let server = TestServer::single().await;
    let lease = grant(&server, 60_000).await;
    let held = locked(&server, lease).await.unwrap();
    assert_eq!(held.key, format!("l/{lease:x}"));
    assert_eq!(locked(&server, lease).await.unwrap().key, held.key);
    let own = start_waiting(&server, locked(&server, 0), "l", 1).await;
    locks(&server).unlock(lock::UnlockRequest { key: held.key }).await.unwrap();
    let own = timeout(Duration::from_secs(20), own).await.unwrap().unwrap().unwrap();
    let lease = i64::from_str_radix(std::str::from_utf8(&own.key[2..]).unwrap(), 16).unwrap();
    let asked = pb::LeaseTimeToLiveRequest { id: lease, keys: false };
    assert_eq!(etcd::lease(&server).lease_time_to_live(asked).await.unwrap().into_inner().granted_ttl, 60);
    etcd::assert_refused(locked(&server, 0x7f7f).await, Code::Unknown, "etcdserver: requested lease not found");
    let unlock = locks(&server).unlock(lock::UnlockRequest { key: "".into() }).await;
    etcd::assert_refused(unlock, Code::Unknown, "etcdserver: key is not provided");
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn locks_of_both_apis_exclude_each_other() {
    let server = TestServer::single().await;
    let (ours, theirs) = (grant(&server, 60_000).await, grant(&server, 60_000).await);
    let held = acquire(&server, "l", ours, 1).await.unwrap();
    let foreign = start_waiting(&server, locked(&server, theirs), "l", 1).await;
    let next = start_waiting(&server, acquire(&server, "l", ours, 2), "l", 2).await;
    let shown = describe(&server, "l").await;
    assert_eq!((shown.holders[0].foreign, shown.waiters[0].foreign), (false, true));
    assert!(release(&server, "l", ours, 1, held.token).await);
    let key = foreign.await.unwrap().unwrap().key;
    assert!(!next.is_finished());
    locks(&server).unlock(lock::UnlockRequest { key }).await.unwrap();
    next.await.unwrap().unwrap();
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_waiter_that_loses_its_lease_gets_etcds_error() {
    let server = TestServer::single().await;
    let (holder, lost) = (grant(&server, 60_000).await, grant(&server, 60_000).await);
    locked(&server, holder).await.unwrap();
    let waiting = start_waiting(&server, locked(&server, lost), "l", 1).await;
    server.lease().revoke(v1::RevokeRequest { lease_id: lost, ..Default::default() }).await.unwrap();
    etcd::assert_refused(waiting.await.unwrap(), Code::Unknown, "mutex: session is expired");
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_campaign_is_won_proclaimed_observed_and_resigned() {
    let server = TestServer::single().await;
    let (one, two) = (grant(&server, 60_000).await, grant(&server, 60_000).await);
    let mut client = elections(&server);
    let named = election::LeaderRequest { name: "e".into() };
    etcd::assert_refused(client.leader(named.clone()).await, Code::Unknown, "election: no leader");
    let mut stream = client.observe(named.clone()).await.unwrap().into_inner();
    let campaign = |lease, value: &str| {
        let (mut client, value) = (elections(&server), value.to_owned().into());
        let request = election::CampaignRequest { name: "e".into(), lease, value };
        async move { client.campaign(request).await.map(tonic::Response::into_inner) }
    };
    let won = campaign(one, "a").await.unwrap().leader.unwrap();
    assert_eq!((won.key.clone(), won.lease), (format!("e/{one:x}").into(), one));
    let kv = stream.message().await.unwrap().unwrap().kv.unwrap();
    assert_eq!((kv.value.clone(), kv.create_revision), ("a".into(), won.rev));
    let again = campaign(one, "b").await.unwrap().leader.unwrap();
    assert_eq!(again, won, "the value changes and the term stays");
    assert_eq!(stream.message().await.unwrap().unwrap().kv.unwrap().value, "b");
    let next = start_waiting(&server, campaign(two, "c"), "e", 1).await;
    let proclaim = |leader, value: &str| election::ProclaimRequest { leader, value: value.to_owned().into() };
    client.proclaim(proclaim(Some(won.clone()), "d")).await.unwrap();
    assert_eq!(stream.message().await.unwrap().unwrap().kv.unwrap().value, "d");
    client.resign(election::ResignRequest { leader: Some(won.clone()) }).await.unwrap();
    let next = next.await.unwrap().unwrap().leader.unwrap();
    assert_eq!(client.leader(named).await.unwrap().into_inner().kv.unwrap().create_revision, next.rev);
    assert_eq!(stream.message().await.unwrap().unwrap().kv.unwrap().value, "c");
    etcd::assert_refused(client.proclaim(proclaim(Some(won), "e")).await, Code::Unknown, "election: not leader");
    let missing = "\"leader\" field must be provided";
    etcd::assert_refused(client.proclaim(proclaim(None, "e")).await, Code::Unknown, missing);
    etcd::assert_refused(client.resign(election::ResignRequest { leader: None }).await, Code::Unknown, missing);
    server.stop().await;
}
