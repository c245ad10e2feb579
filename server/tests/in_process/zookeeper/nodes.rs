//! Nodes are ordinary keys: what the other doors see of them, and what this door sees of other keys.

use quorate_proto::v1;
use quorate_tests::wait::until;
use quorate_zookeeper_wire::{AddWatchMode, CreateOp};

use super::*;
use crate::harness::WatchStream;

fn event(kind: EventType, path: &str) -> (EventType, String) {
    (kind, path.to_owned())
}

fn watch_all(path: &str) -> Request {
    Request::AddWatch { path: path.to_owned(), mode: AddWatchMode::Recursive.number() }
}

#[tokio::test(flavor = "multi_thread")]
async fn both_doors_have_one_tree() {
    let server = TestServer::single().await;
    let port = open(&server);
    let mut session = Session::new(&port).await;
    session.ok(watch_all("/")).await;

    // A key appears with its parents. A key that is no path is no node.
    for key in ["/a/b/c", "plain", "/a//d"] {
        put(&server, key, "native").await;
    }
    assert_eq!(session.events().await, ["/a", "/a/b", "/a/b/c"].map(|path| event(EventType::Created, path)));
    assert_eq!(session.children("/").await, ["a", "zookeeper"]);
    assert_eq!(session.ask(get("/a//d")).await, Err(ErrorCode::NoNode));
    let (data, stat) = session.data("/a/b").await;
    assert_eq!((data, stat.num_children, stat.version, stat.czxid), (Some(Bytes::new()), 1, 0, 0));
    assert_eq!(session.ask(create("/a/b")).await, Err(ErrorCode::NodeExists));

    // Only one of two writers of an implied directory wins.
    let first_version = Request::SetData { path: "/a".into(), data: Some("set".into()), version: 0 };
    session.ok(first_version.clone()).await;
    assert_eq!(session.ask(first_version).await, Err(ErrorCode::BadVersion));

    // A parent does not vanish with its last child, so a client can delete a tree from the bottom up.
    for path in ["/a/b/c", "/a/b", "/a"] {
        session.ok(delete(path)).await;
    }
    assert_eq!(session.children("/").await, ["zookeeper"]);

    // An ephemeral node is a key with the lease of its session.
    let mut native = WatchStream::open(&server).await;
    native.create(v1::WatchCreate { watch_id: 1, key: "/e".into(), ..Default::default() }).await;
    session.ok(ephemeral("/e")).await;
    let kv = native.next_events(1).await.remove(0).kv.unwrap();
    let session_id = session.0.session().session_id;
    assert_eq!((&kv.value[..], kv.lease_id), (&b"data"[..], session_id));
    assert_eq!(session.data("/e").await.1.czxid, kv.create_revision);
    session.events().await;
    server.lease().revoke(v1::RevokeRequest { lease_id: session_id, ..Default::default() }).await.unwrap();
    while session.next().await.is_ok() {}
    assert!(matches!(session.resumed(&port).await, Err(ClientError::Expired)));
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_root_keeps_the_nodes_apart_from_other_keys() {
    let server = TestServer::single().await;
    let port = open_with(&server, Path::new("/zk/one").ok(), SaslUsers::default());
    let mut session = Session::new(&port).await;
    session.ok(watch_all("/")).await;
    for key in ["/outside", "/zk/one-more", "/zk/other"] {
        put(&server, key, "native").await;
    }
    assert_eq!(session.children("/").await, ["zookeeper"]);
    for path in ["/outside", "/../other", "-more", "/zk"] {
        assert_eq!(session.ask(get(path)).await, Err(ErrorCode::NoNode), "{path}");
        assert!(session.ask(set(path, "new")).await.is_err() && session.ask(delete(path)).await.is_err(), "{path}");
    }
    assert_eq!(session.ask(create("-new")).await, Err(ErrorCode::BadArguments));

    let created = session.ok(Request::Create(node("/", Mode::EphemeralSequential))).await;
    assert!(matches!(&created, Response::Created { path, .. } if path == "/0000000000"), "{created:?}");
    assert_eq!(server.version_of("/zk/one/0000000000"), 1);
    let listed = session.ok(Request::GetEphemerals { prefix: "/0".into() }).await;
    assert_eq!(listed, Response::Ephemerals(vec!["/0000000000".into()]));
    put(&server, "/zk/one/a", "native").await;
    session.ok(set("/", "top")).await;
    let expected = [(EventType::Created, "/0000000000"), (EventType::Created, "/a"), (EventType::DataChanged, "/")];
    assert_eq!(session.events().await, expected.map(|(kind, path)| event(kind, path)));
    assert_eq!(session.ask(delete("/")).await, Err(ErrorCode::BadArguments));
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_leader_deletes_emptied_containers_and_old_nodes_with_a_ttl() {
    let server = TestServer::single().await;
    let port = open(&server);
    let mut session = Session::new(&port).await;
    let with_ttl = |path, ttl_ms| Create { op: CreateOp::Ttl { ttl_ms }, ..node(path, Mode::Ttl) };
    // One multi, so that no parent is ever empty before its child.
    let nodes = [
        node("/a-unused", Mode::Container),
        node("/b-used", Mode::Container),
        node("/b-used/child", Mode::Persistent),
        with_ttl("/c-parent", 1),
        node("/c-parent/child", Mode::Persistent),
        with_ttl("/d-young", 3_600_000),
        node("/y-emptied", Mode::Container),
        node("/y-emptied/child", Mode::Persistent),
        with_ttl("/z-old", 1),
    ];
    session.ok(watch_all("/y-emptied")).await;
    session.ok(Request::Multi(nodes.map(quorate_zookeeper_wire::WriteItem::Create).to_vec())).await;
    session.ok(delete("/y-emptied/child")).await;

    until("both nodes are deleted", || async {
        let versions = ["/y-emptied", "/z-old"].map(|path| server.version_of(path));
        if versions == [0, 0] { Ok(()) } else { Err(versions) }
    })
    .await;
    assert_eq!(session.children("/").await, ["a-unused", "b-used", "c-parent", "d-young", "zookeeper"]);
    assert_eq!(session.events().await.last(), Some(&event(EventType::Deleted, "/y-emptied")));
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_that_reads_instances_of_other_doors_raises_an_alarm() {
    let server = TestServer::single().await;
    let port = open(&server);
    let mut session = Session::new(&port).await;
    let of_curator = r#"{"name":"pay","id":"a","address":"127.0.0.1","port":80,"serviceType":"DYNAMIC"}"#;
    for (document, alarms) in [(of_curator, false), (r#"{"address":"127.0.0.1","port":80,"health":"passing"}"#, true)] {
        put(&server, "/services/pay/a", document).await;
        session.ok(get("/services/pay/a")).await;
        assert_eq!(has_alarm(&server, "Set zookeeper-root"), alarms);
    }
    server.stop().await;
}
