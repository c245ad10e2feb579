//! Sessions: their end, their password, and their way from one member to another.

use std::collections::BTreeMap;

use quorate_state::command::Delete;
use quorate_tests::wait::until;
use quorate_zookeeper_wire::Watches;

use super::*;
use crate::harness::TestCluster;

/// Resumes a session as clients do: a closed connection means "try again", and "expired" is final.
async fn resume(session: &Session, port: &Port) -> Session {
    until("the session resumes", || async {
        session.resumed(port).await.inspect_err(|error| assert!(error.is_connection_loss(), "{error}"))
    })
    .await
}

fn open_all(cluster: &TestCluster) -> BTreeMap<u64, Port> {
    cluster.members.iter().map(|(id, member)| (*id, open(member))).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_session_ends_by_silence_or_by_request_and_not_with_its_connection() {
    let server = TestServer::single().await;
    let port = open(&server);
    let mut first = Session::new(&port).await;
    first.ok(ephemeral("/kept")).await;

    // A wrong password and an unknown id mean "expired", and do not disturb the session.
    let right = first.0.resume_request();
    let wrong = [
        ConnectRequest { password: vec![7; 16].into(), ..right.clone() },
        ConnectRequest { password: Bytes::new(), ..right.clone() },
        ConnectRequest { session_id: right.session_id ^ 1, ..right.clone() },
    ];
    for request in wrong {
        assert!(matches!(Session::connect(port.address(), &request).await, Err(ClientError::Expired)));
        first.ok(set("/kept", "mine")).await;
    }

    // A resume closes the older connection, and keeps the timeout.
    let mut second =
        Session::connect(port.address(), &ConnectRequest { timeout_ms: 1, ..right.clone() }).await.unwrap();
    assert_eq!(second.0.session(), first.0.session());
    first.closes().await;
    assert_eq!(second.data("/kept").await.1.ephemeral_owner, right.session_id);

    // A busy machine may let a short session end before its first write.
    let mut silent = until("a short session has a node", || async {
        let mut session = Session::connect(port.address(), &ConnectRequest::new_session(1)).await?;
        assert_eq!(session.0.session().timeout_ms, 1_000);
        session.try_ask(ephemeral("/silent")).await?.map_err(|_| ClientError::Expired).map(|_| session)
    })
    .await;
    silent.closes().await;
    until("its node is deleted", || async { (server.version_of("/silent") == 0).then_some(()).ok_or("it exists") })
        .await;
    assert!(matches!(silent.resumed(&port).await, Err(ClientError::Expired)));

    drop(second);
    let mut third = first.resumed(&port).await.unwrap();
    assert_eq!(third.children("/").await, ["kept", "zookeeper"]);
    third.ok(Request::CloseSession).await;
    third.closes().await;
    assert_eq!(server.version_of("/kept"), 0);
    assert!(matches!(first.resumed(&port).await, Err(ClientError::Expired)));
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_without_a_quorum_falls_silent_and_never_says_expired() {
    let cluster = TestCluster::start().await;
    let ports = open_all(&cluster);
    let alone = cluster.leader().await;
    let others = cluster.others(alone);
    let (cut_off, reachable) = (&ports[&alone], &ports[&others[0]]);
    let mut moving = Session::new(cut_off).await;
    moving.ok(ephemeral("/moving")).await;
    moving.ok(watch("/moving")).await;
    let mut idle = Session::new(cut_off).await;

    cluster.net.partition(&[alone], &others);
    cluster.leader_among(&others).await;
    let new = ConnectRequest::new_session(TIMEOUT_MS);
    let mut later = until("the others serve", || Session::connect(reachable.address(), &new)).await;
    later.ok(set("/moving", "changed meanwhile")).await;
    until("the member knows that it is alone", || async {
        let answer = word(cut_off.address(), "mntr").await;
        if answer.contains("not currently serving") { Ok(()) } else { Err(answer) }
    })
    .await;
    assert_eq!([word(cut_off.address(), "ruok").await, word(cut_off.address(), "isro").await], ["imok", "null"]);

    // The member has never heard of the later session. It must not call it expired.
    for request in [later.0.resume_request(), moving.0.resume_request(), new] {
        let request = ConnectRequest { timeout_ms: 1_000, last_zxid_seen: 0, ..request };
        let answer = Session::connect(cut_off.address(), &request).await.map(drop);
        assert!(answer.as_ref().is_err_and(ClientError::is_connection_loss), "{answer:?}");
    }

    // The session moves, and learns what it has missed. A write on its older connection never takes effect.
    moving.0.send(&create("/stale"));
    let _ = moving.0.flush().await;
    let mut moved = resume(&moving, reachable).await;
    let watches = Watches { zxid: moving.0.last_zxid(), data: vec!["/moving".into()], ..Watches::default() };
    moved.ok(Request::SetWatches(watches)).await;
    assert_eq!(moved.events().await, [(EventType::DataChanged, "/moving".to_owned())]);
    // A client that sends nothing must move too, or it would miss events until its next ping.
    idle.closes().await;
    cluster.net.heal();
    while let Ok(incoming) = moving.next().await {
        assert!(!matches!(&incoming, Incoming::Reply(reply) if reply.result.is_ok()), "{incoming:?}");
    }
    let mut back = resume(&moved, cut_off).await;
    moved.closes().await;
    assert_eq!(back.children("/").await, ["moving", "zookeeper"]);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_session_and_its_nodes_survive_a_rolling_restart() {
    let mut cluster = TestCluster::start().await;
    let mut ports = open_all(&cluster);
    until("the words show a leader and its two followers", || async {
        let mut answers = String::new();
        for port in ports.values() {
            answers += &word(port.address(), "mntr").await;
        }
        let found = ["state\tleader\n", "state\tfollower\n", "zk_synced_followers\t2\n"];
        if found.map(|line| answers.matches(line).count()) == [1, 2, 1] { Ok(()) } else { Err(answers) }
    })
    .await;
    let mut session = Session::new(&ports[&1]).await;
    session.ok(ephemeral("/lock")).await;
    let before = session.data("/lock").await;

    for id in 1..=3 {
        cluster[id].consensus.hand_over_before_stop().await;
        cluster[id].owner.close();
        ports[&id].drain(PATIENCE).await;
        session.closes().await;
        cluster.restart(id).await;
        ports.insert(id, open_with(&cluster[id], None, SaslUsers::default()));
        session = resume(&session, &ports[&(id % 3 + 1)]).await;
        assert_eq!(session.data("/lock").await, before);
    }
    session.ok(set("/lock", "still held")).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_session_can_read_and_delete_while_the_disk_is_full() {
    let server = TestServer::single().await;
    let port = open(&server);
    put(&server, "/old", "data").await;
    server.consensus.disk().pretend(Some(0));
    let mut session = Session::new(&port).await;
    assert_eq!(session.ask(create("/new")).await, Err(ErrorCode::BadArguments));
    session.ok(get("/old")).await;
    session.ok(delete("/old")).await;
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_session_lives_while_its_write_or_its_resume_waits_for_apply() {
    async fn xid_of_reply(stream: &mut TcpStream) -> i32 {
        let mut frame = vec![0; timeout(PATIENCE, stream.read_u32()).await.unwrap().expect("it stays open") as usize];
        stream.read_exact(&mut frame).await.unwrap();
        assert_eq!(frame[12..16], [0; 4], "the error code");
        i32::from_be_bytes(*frame.first_chunk().unwrap())
    }
    let server = TestServer::single().await;
    let (port, new) = (open(&server), ConnectRequest::new_session(6_000));
    let moving = Session::connect(port.address(), &new).await.unwrap();
    let mut stream = TcpStream::connect(port.address()).await.unwrap();
    let mut writer = Session::over(&mut stream, &new).await.unwrap();
    let stall = server.stall_apply().await;
    server.put("/stalled", "", crate::harness::within(100)).await.unwrap_err();
    let xid = writer.0.send(&ephemeral("/waited"));
    writer.0.flush().await.unwrap();
    drop(writer);

    let waiting = async {
        // One sign of life comes each second, so these outlast both sessions.
        for _ in 0..8 {
            assert_eq!(xid_of_reply(&mut stream).await, quorate_zookeeper_wire::xid::PING);
        }
        drop(stall);
        while xid_of_reply(&mut stream).await != xid {}
    };
    let ((), mut moved) = tokio::join!(waiting, resume(&moving, &port));
    moved.ok(set("/waited", "both sessions live")).await;
    server.stop().await;
}

/// A node that has lost its key has no zxid that would tell of the change.
#[tokio::test(flavor = "multi_thread")]
async fn restored_watches_report_keys_that_another_door_has_deleted() {
    let server = TestServer::single().await;
    let port = open_with(&server, Some(Path::new("/zk").unwrap()), SaslUsers::default());
    for key in ["/zk/a", "/zk/a/b"] {
        put(&server, key, "data").await;
    }
    let mut session = Session::new(&port).await;
    let unchanged = Watches { data: vec!["/zookeeper/config".into()], ..Watches::default() };
    let data = Watches { data: vec!["/a".into()], ..Watches::default() };
    let child = Watches { child: vec!["/".into()], ..Watches::default() };
    for (deleted, watches, kind, path) in
        [("/zk/a", data, EventType::DataChanged, "/a"), ("/zk/a/b", child, EventType::ChildrenChanged, "/")]
    {
        let zxid = server.member.revision().get();
        run(&server, Command::Delete(Delete::new(Span::Key(Key::new(deleted).unwrap())))).await;
        session.ok(Request::SetWatches(Watches { zxid, ..unchanged.clone() })).await;
        session.ok(Request::SetWatches(Watches { zxid, ..watches })).await;
        assert_eq!(session.events().await, [(kind, path.to_owned())]);
    }
    server.stop().await;
}
