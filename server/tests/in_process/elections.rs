//! Elections over real sockets: campaign, proclaim, resign, and observe.
//!
//! Invariants:
//! - Each reported term and value is compared.

use std::time::Duration;

use quorate_proto::v1;
use quorate_proto::v1::error_detail::Kind;
use tokio::time::timeout;
use tonic::Code;

use crate::harness::{TestServer, detail};
use crate::lock_support::{
    Client, campaign, describe, election, grant, next_leader, observe, until_deleted, until_waiting,
};

async fn leader(server: &TestServer) -> Option<v1::Leader> {
    let request = v1::LeaderRequest { name: "e".into(), read: None };
    election(server).leader(request).await.unwrap().into_inner().leader
}

async fn resign(server: &TestServer, lease_id: i64, campaign_id: u64, term: i64) -> bool {
    let request = v1::ResignRequest { name: "e".into(), lease_id, campaign_id, term };
    election(server).resign(request).await.unwrap().into_inner().resigned
}

fn proclaim(lease_id: i64, campaign_id: u64, term: i64, value: &str) -> v1::ProclaimRequest {
    v1::ProclaimRequest { name: "e".into(), lease_id, campaign_id, term, value: value.to_owned().into() }
}

#[tokio::test(flavor = "multi_thread")]
async fn candidates_lead_in_order_and_observers_get_every_term_and_value() {
    let server = TestServer::single().await;
    let lease = grant(&server, 60_000).await;
    let mut stream = observe(&server, 0).await;
    assert_eq!((next_leader(&mut stream).await.as_str(), leader(&server).await), ("nobody", None));
    let one = campaign(&server, lease, 1, "one").await.unwrap().unwrap();
    assert_eq!(next_leader(&mut stream).await, format!("{}=one", one.term));
    let two = campaign(&server, lease, 2, "two");
    until_waiting(&server, "e", 1).await;
    let three = campaign(&server, lease, 3, r#"{"lock":1,"mode":"shared"}"#);
    until_waiting(&server, "e", 2).await;
    election(&server).proclaim(proclaim(lease, 1, one.term, "uno")).await.unwrap();
    assert_eq!(next_leader(&mut stream).await, format!("{}=uno", one.term));
    assert_eq!(leader(&server).await.unwrap().value, "uno");
    assert!(resign(&server, lease, 1, one.term).await);
    let two = two.await.unwrap().unwrap();
    assert!(two.term > one.term);
    assert_eq!(next_leader(&mut stream).await, format!("{}=two", two.term));
    assert!(!three.is_finished(), "a value that looks like the settings of a lock has no effect");
    // A waiting candidate can resign as well, and never leads.
    assert!(resign(&server, lease, 3, 0).await);
    assert_eq!(detail(&three.await.unwrap().unwrap_err()).kind(), Kind::LockLost);
    assert!(resign(&server, lease, 2, two.term).await);
    assert_eq!((next_leader(&mut stream).await.as_str(), leader(&server).await), ("nobody", None));
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn only_the_current_leader_can_proclaim_a_value() {
    let server = TestServer::single().await;
    let (first, second) = (grant(&server, 60_000).await, grant(&server, 60_000).await);
    let one = campaign(&server, first, 1, "one").await.unwrap().unwrap();
    let two = campaign(&server, second, 2, "two");
    until_waiting(&server, "e", 1).await;
    let waiting = describe(&server, "e").await.waiters[0].clone();
    let kv = server.kv().get(v1::GetRequest { key: waiting.key, ..Default::default() }).await.unwrap();
    let term = kv.into_inner().kv.unwrap().create_revision;
    let status = election(&server).proclaim(proclaim(second, 2, term, "too soon")).await.unwrap_err();
    assert_eq!((status.code(), detail(&status).kind()), (Code::Aborted, Kind::LockLost), "{status}");
    server.lease().revoke(v1::RevokeRequest { lease_id: first, ..Default::default() }).await.unwrap();
    let two = two.await.unwrap().unwrap();
    let status = election(&server).proclaim(proclaim(first, 1, one.term, "late")).await.unwrap_err();
    assert_eq!((status.code(), detail(&status).kind()), (Code::Aborted, Kind::LockLost), "{status}");
    election(&server).proclaim(proclaim(second, 2, two.term, "dos")).await.unwrap();
    assert_eq!(leader(&server).await.unwrap().value, "dos");
    server.stop().await;
}

/// A late attempt of a campaign wrote its old value again, although the leader had proclaimed a new one.
#[tokio::test(flavor = "multi_thread")]
async fn a_repeated_campaign_keeps_the_proclaimed_value() {
    let server = TestServer::single().await;
    let lease = grant(&server, 60_000).await;
    let led = campaign(&server, lease, 1, "one").await.unwrap().unwrap();
    election(&server).proclaim(proclaim(lease, 1, led.term, "uno")).await.unwrap();
    let again = campaign(&server, lease, 1, "one").await.unwrap().unwrap();
    assert_eq!((again.term, leader(&server).await.unwrap().value.as_ref()), (led.term, &b"uno"[..]));
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cancelled_campaign_leaves_the_queue_and_observers_resume_at_a_revision() {
    let server = TestServer::single().await;
    let lease = grant(&server, 60_000).await;
    let one = campaign(&server, lease, 1, "one").await.unwrap().unwrap();
    let client = Client::connect(&server).await;
    let mut other = v1::election_client::ElectionClient::new(client.channel.clone());
    let request = v1::CampaignRequest { name: "e".into(), lease_id: lease, campaign_id: 2, ..Default::default() };
    let waiting = tokio::spawn(async move { other.campaign(request).await });
    until_waiting(&server, "e", 1).await;
    waiting.abort();
    until_deleted(&server, &format!("e/{lease:x}-2")).await;
    let mut stream = observe(&server, one.header.unwrap().revision).await;
    assert_eq!(next_leader(&mut stream).await, format!("{}=one", one.term));
    // A stopping member ends its streams with an error that sends the client to another member.
    server.owner.close();
    let status = timeout(Duration::from_secs(20), stream.message()).await.unwrap().unwrap_err();
    assert_eq!((status.code(), detail(&status).kind()), (Code::Unavailable, Kind::ShuttingDown), "{status}");
    server.stop().await;
}
