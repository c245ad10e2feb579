//! Errors of etcd's API: an unknown outcome, no quorum, a message that is too large, and no authentication.
//!
//! Invariants:
//! - Codes and texts must match exactly, because clients use them to decide whether they repeat a call.

use std::time::Duration;

use futures::future::{BoxFuture, join_all};
use futures::{FutureExt as _, StreamExt as _};
use quorate_consensus::Leadership;
use quorate_proto::etcd::{etcdserverpb as pb, v3electionpb, v3lockpb};
use tokio::time::timeout;
use tonic::{Code, Request, Status};

use crate::harness::raw_channel::{RawChannel, origin};
use crate::harness::{TestCluster, TestServer, etcd, with_timeout};

/// The name of a call, and its outcome.
type Asked = (&'static str, BoxFuture<'static, Result<(), Status>>);

/// Sends calls over a connection that has no deadlines of its own.
#[derive(Clone)]
struct Asker {
    connection: RawChannel,
    patience: &'static str,
}

/// Creates an [`Asked`] from one call.
macro_rules! ask {
    ($asker:ident, $client:path, $method:ident, $request:expr) => {{
        let (connection, request) = ($asker.connection.clone(), with_timeout($request, $asker.patience));
        let asked = async move { <$client>::with_origin(connection, origin()).$method(request).await.map(drop) };
        (stringify!($method), asked.boxed())
    }};
}

type Kv = pb::kv_client::KvClient<RawChannel>;
type Lease = pb::lease_client::LeaseClient<RawChannel>;
type Cluster = pb::cluster_client::ClusterClient<RawChannel>;
type Lock = v3lockpb::lock_client::LockClient<RawChannel>;
type Election = v3electionpb::election_client::ElectionClient<RawChannel>;

impl Asker {
    fn writes(&self) -> Vec<Asked> {
        let put = pb::request_op::Request::RequestPut(etcd::put("t", "1"));
        let create = pb::TxnRequest { success: vec![pb::RequestOp { request: Some(put) }], ..Default::default() };
        vec![
            ask!(self, Kv, put, etcd::put("a", "1")),
            ask!(self, Kv, delete_range, etcd::delete("a", "b")),
            ask!(self, Kv, txn, create),
            ask!(self, Kv, compact, pb::CompactionRequest { revision: 1, physical: false }),
            ask!(self, Lease, lease_grant, pb::LeaseGrantRequest { ttl: 60, id: 0 }),
            ask!(self, Lease, lease_revoke, pb::LeaseRevokeRequest { id: 7 }),
        ]
    }

    /// Writes of the lock and election services. In etcd, these services are clients of their own member.
    fn writes_of_locks(&self) -> Vec<Asked> {
        let leader = Some(v3electionpb::LeaderKey { name: "e".into(), key: "e/1".into(), rev: 1, lease: 1 });
        vec![
            ask!(self, Lock, lock, v3lockpb::LockRequest { name: "l".into(), lease: 0 }),
            ask!(self, Lock, unlock, v3lockpb::UnlockRequest { key: "l/1".into() }),
            ask!(self, Election, campaign, v3electionpb::CampaignRequest { name: "e".into(), ..Default::default() }),
            ask!(self, Election, proclaim, v3electionpb::ProclaimRequest { leader: leader.clone(), value: "".into() }),
            ask!(self, Election, resign, v3electionpb::ResignRequest { leader }),
        ]
    }

    fn reads(&self) -> Vec<Asked> {
        vec![
            ask!(self, Kv, range, etcd::range("a", "")),
            ask!(self, Kv, range_stream, etcd::range("a", "")),
            ask!(self, Lease, lease_time_to_live, pb::LeaseTimeToLiveRequest { id: 7, keys: false }),
            ask!(self, Lease, lease_leases, pb::LeaseLeasesRequest {}),
            ask!(self, Cluster, member_list, pb::MemberListRequest { linearizable: true }),
        ]
    }
}

async fn answers(asked: Vec<Asked>) -> Vec<(&'static str, Code, String)> {
    join_all(asked.into_iter().map(|(name, answer)| async move {
        let answer = timeout(Duration::from_mins(1), answer).await;
        let status = answer.unwrap_or_else(|_| panic!("{name} is not answered")).unwrap_err();
        (name, status.code(), status.message().to_owned())
    }))
    .await
}

/// etcd's Go client repeats any call after `DeadlineExceeded` if its own deadline has not passed yet. A member that
/// answered a moment too early caused a second write.
#[tokio::test(flavor = "multi_thread")]
async fn a_write_with_an_unknown_outcome_is_a_timeout_on_every_service() {
    let cluster = TestCluster::start().await;
    let leader = cluster.leader().await;
    let follower = &cluster[cluster.others(leader)[0]];
    let asker = Asker { connection: RawChannel::connect(follower).await, patience: "400m" };
    // A slow machine may lose its leader before the writes reach it. Then nothing was written, and the test sends them
    // again.
    for _ in 0..10 {
        let mut leadership = follower.consensus.leadership();
        let knows = leadership.wait_for(|now| !matches!(now, Leadership::Following { leader: None }));
        timeout(Duration::from_secs(20), knows).await.expect("a leader is elected").unwrap();
        // The leader receives the writes, but its answers are lost.
        for id in cluster.members.keys().filter(|id| cluster.members[id].consensus.id() != follower.consensus.id()) {
            cluster.net.cut(*id, follower.consensus.id().get());
        }
        let (writes, of_locks) = tokio::join!(answers(asker.writes()), answers(asker.writes_of_locks()));
        cluster.net.heal();
        if writes.iter().chain(&of_locks).any(|(_, _, text)| text == "etcdserver: no leader") {
            continue;
        }
        for (name, code, text) in writes {
            assert_eq!((code, &*text), (Code::Unavailable, "etcdserver: request timed out"), "{name}");
        }
        for (name, code, text) in of_locks {
            assert_eq!((code, &*text), (Code::Unknown, "etcdserver: request timed out"), "{name}");
        }
        return cluster.stop().await;
    }
    panic!("the writes never reach the leader");
}

/// After this answer, clients try another member. Otherwise they would wait until their own deadline.
#[tokio::test(flavor = "multi_thread")]
async fn a_member_without_a_quorum_answers_long_before_a_late_deadline() {
    let cluster = TestCluster::start().await;
    let alone = cluster.leader().await;
    let member = &cluster[alone];
    cluster.net.partition(&[alone], &cluster.others(alone));
    let asker = Asker { connection: RawChannel::connect(member).await, patience: "300S" };
    let mut lease = Lease::with_origin(asker.connection.clone(), origin());
    let keep_alive = async move {
        let requests = futures::stream::iter([pb::LeaseKeepAliveRequest { id: 7 }]).chain(futures::stream::pending());
        lease.lease_keep_alive(Request::new(requests)).await?.into_inner().message().await.map(drop)
    };
    let mut calls = asker.writes();
    calls.extend(asker.reads());
    calls.push(("lease_keep_alive", keep_alive.boxed()));
    let (answers, of_locks) = tokio::join!(answers(calls), answers(asker.writes_of_locks()));
    for (name, code, text) in answers {
        assert_eq!(code, Code::Unavailable, "{name}: {text}");
        assert!(["etcdserver: no leader", "etcdserver: request timed out"].contains(&&*text), "{name}: {text}");
    }
    for (name, code, text) in of_locks {
        assert_eq!(code, Code::Unknown, "{name}: {text}");
    }
    cluster.stop().await;
}

/// After `OutOfRange`, clients assume that the requested revision has been compacted.
#[tokio::test(flavor = "multi_thread")]
async fn an_oversized_message_is_reported_as_too_large_by_every_service() {
    let server = TestServer::single().await;
    let large = "x".repeat(17 << 20);
    let answers = [
        etcd::kv(&server).put(etcd::put("a", &large)).await.map(drop),
        v3lockpb::lock_client::LockClient::new(server.channel())
            .lock(v3lockpb::LockRequest { name: large.clone().into(), lease: 0 })
            .await
            .map(drop),
        server
            .kv()
            .put(quorate_proto::v1::PutRequest { key: "/a".into(), value: large.into(), ..Default::default() })
            .await
            .map(drop),
    ];
    for answer in answers {
        let status = answer.unwrap_err();
        assert_eq!(status.code(), Code::ResourceExhausted, "{status}");
        assert!(status.message().starts_with("grpc: received message larger than max ("), "{status}");
    }
    server.stop().await;
}

/// etcd's clients with a user name first request a token. After this answer they continue without one.
#[tokio::test(flavor = "multi_thread")]
async fn a_client_with_a_user_name_learns_that_authentication_is_off() {
    let server = TestServer::single().await;
    let mut auth = pb::auth_client::AuthClient::new(server.channel());
    let asked = pb::AuthenticateRequest { name: "root".into(), password: "1".into() };
    let text = "etcdserver: authentication is not enabled";
    etcd::assert_refused(auth.authenticate(asked).await, Code::FailedPrecondition, text);
    let status = auth.auth_status(pb::AuthStatusRequest {}).await.unwrap().into_inner();
    assert_eq!((status.enabled, status.auth_revision, status.header.unwrap().revision), (false, 1, 1));
    assert_eq!(auth.user_list(pb::AuthUserListRequest {}).await.unwrap().into_inner().users.len(), 0);
    assert_eq!(auth.role_list(pb::AuthRoleListRequest {}).await.unwrap().into_inner().roles.len(), 0);
    auth.auth_disable(pb::AuthDisableRequest {}).await.unwrap();
    server.stop().await;
}
