//! Four-letter words, and clients that break the protocol. Such a client loses only its own connection.

use bytes::BytesMut;
use quorate_tests::wait::until;
use quorate_zookeeper_wire::{ItemResult, Op, REQUEST_BYTES_MAX, ReadItem, Watches};

use super::*;

/// The bytes of a handshake, and then `rest`.
fn after_handshake(rest: &[u8]) -> Vec<u8> {
    let mut bytes = BytesMut::new();
    ConnectRequest::new_session(TIMEOUT_MS).encode(&mut bytes);
    [&bytes, rest].concat()
}

async fn until_monitored(port: &Port, name: &str, wanted: u64) {
    until(&format!("{name} is {wanted}"), || async {
        let found = monitored(port.address(), name).await;
        if found == wanted { Ok(()) } else { Err(found) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn words_tell_the_state_of_the_door() {
    let server = TestServer::single().await;
    let port = open_with(&server, None, SaslUsers::default());
    let address = port.address();
    assert_eq!(word(address, "ruok").await, "imok");
    let mut session = Session::new(&port).await;
    for request in [create("/a"), ephemeral("/b"), watch("/a"), watch("/b"), set("/b", "fires")] {
        session.ok(request).await;
    }
    assert_eq!(word(address, "isro\n").await, "rw");
    assert!(word(address, "envi").await.starts_with("Environment:\nzookeeper.version=3.9.5-"));
    let conf = word(address, "conf").await;
    assert!(conf.starts_with(&format!("clientPort={}\n", address.port())), "{conf}");
    assert!(conf.contains("minSessionTimeout=1000\nmaxSessionTimeout=600000\n"), "{conf}");
    let srvr = word(address, "srvr").await;
    let names: Vec<&str> = srvr.lines().map(|line| line.split_once(": ").unwrap().0).collect();
    assert_eq!(
        names[..6],
        ["Zookeeper version", "Latency min/avg/max", "Received", "Sent", "Connections", "Outstanding"]
    );
    let revision = server.member.revision().get();
    assert!(srvr.ends_with(&format!("Zxid: {revision:#x}\nMode: standalone\nNode count: 2\n")), "{srvr}");
    assert!(word(address, "stat").await.contains("UTC\nClients:\n\nLatency"));
    assert!(word(address, "dump").await.starts_with("dump is not executed"));
    assert_eq!(word(address, "what").await, "");

    until_monitored(&port, "zk_ephemerals_count", 1).await;
    until_monitored(&port, "zk_watch_count", 1).await;
    until_monitored(&port, "zk_outstanding_requests", 0).await;
    assert!(monitored(address, "zk_packets_received").await >= 5 && monitored(address, "zk_packets_sent").await >= 6);
    assert!(
        monitored(address, "zk_num_alive_connections").await >= 1 && monitored(address, "zk_max_latency").await >= 1
    );
    drop(session);
    until_monitored(&port, "zk_watch_count", 0).await;
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_bad_frame_ends_only_its_own_connection() {
    let server = TestServer::single().await;
    let port = open(&server);
    let mut bystander = Session::new(&port).await;
    bystander.ok(ephemeral("/a")).await;

    let too_long = u32::try_from(REQUEST_BYTES_MAX + 1).unwrap().to_be_bytes();
    let bad: [&[u8]; 6] =
        [&too_long, &i32::MAX.to_be_bytes(), &[0xff; 4], &[0; 4], &[0, 0, 0, 3, 1, 2, 3], b"GET / HTTP/1.1\r\n\r\n"];
    for bytes in bad {
        assert_eq!(answer_to(port.address(), bytes).await, b"", "{bytes:?}");
        assert!(answer_to(port.address(), &after_handshake(bytes)).await.len() <= 41, "{bytes:?} has an answer");
    }

    // A request that ends with its connection has no effect.
    let mut request = BytesMut::new();
    delete("/a").encode(1, &mut request);
    let mut cut = TcpStream::connect(port.address()).await.unwrap();
    cut.write_all(&after_handshake(&request[..request.len() - 1])).await.unwrap();
    cut.shutdown().await.unwrap();
    timeout(PATIENCE, cut.read_to_end(&mut Vec::new())).await.unwrap().unwrap();

    // A record that is cut, or claims more items than it has, costs only its own answer.
    let mut session = Session::new(&port).await;
    let claim = [&[0; 8][..], &i32::MAX.to_be_bytes()].concat();
    for (op, record) in [(Op::Create, &[0, 0, 0, 9, b'/'][..]), (Op::SetWatches, &claim), (Op::Multi, &[])] {
        session.0.send_record(op.number(), record);
        let Ok(Incoming::Reply(reply)) = session.next().await else { panic!("no reply to {op}") };
        assert_eq!(reply.result, Err(ErrorCode::Marshalling), "{op}");
    }
    assert_eq!(session.ask(create(&format!("/{}", "a".repeat(17_000)))).await, Err(ErrorCode::BadArguments));
    session.ok(set("/a", vec![7; REQUEST_BYTES_MAX - 22])).await;

    // The requests before an unknown operation are answered, and the session outlives its connection.
    session.0.send(&ephemeral("/b"));
    assert_eq!(session.ask(Request::Unknown { op: 77 }).await, Err(ErrorCode::Unimplemented));
    assert!(matches!(session.next().await, Ok(Incoming::Reply(reply)) if reply.result.is_ok()));
    session.closes().await;
    session.resumed(&port).await.unwrap().ok(get("/b")).await;
    assert_eq!(bystander.data("/a").await.1.version, 1);
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_that_never_reads_holds_up_only_itself() {
    /// Their replies have a gigabyte, and their requests fit into the buffer of a socket.
    const READS: u64 = 1_000;
    let server = TestServer::single().await;
    let port = open(&server);
    let mut bystander = Session::new(&port).await;
    bystander.ok(Request::Create(Create::new("/big", Some(vec![7; 1_000_000].into()), Mode::Persistent))).await;

    let mut requests = BytesMut::new();
    (1..).take(READS.try_into().unwrap()).for_each(|xid| get("/big").encode(xid, &mut requests));
    create("/last").encode(0, &mut requests);
    let mut deaf = TcpStream::connect(port.address()).await.unwrap();
    deaf.write_all(&after_handshake(&requests)).await.unwrap();
    // The door has begun with the replies once more than the handshake has arrived.
    deaf.read_exact(&mut [0; 100]).await.unwrap();
    for _ in 0..20 {
        bystander.ok(set("/", "goes on")).await;
    }
    let sent = monitored(port.address(), "zk_packets_sent").await;
    assert!(sent < READS / 5, "the door holds {sent} replies");
    assert_eq!(bystander.ask(get("/last")).await, Err(ErrorCode::NoNode));

    drop(deaf);
    until_monitored(&port, "zk_outstanding_requests", 0).await;
    server.stop().await;
}

/// The door once stopped reading while its client was behind. Pings then renewed nothing, and a client that reads no reply
/// during a write, as kazoo does, was stuck.
#[tokio::test(flavor = "multi_thread")]
async fn a_client_that_is_behind_with_its_replies_can_write_and_keeps_its_session() {
    /// Far more megabytes than the buffers of a socket hold.
    const LARGE: i32 = 24;
    let server = TestServer::single().await;
    let port = open(&server);
    let mut bystander = Session::new(&port).await;
    let megabyte = Bytes::from(vec![7; 1_000_000]);
    bystander.ok(Request::Create(Create::new("/big", Some(megabyte.clone()), Mode::Persistent))).await;

    let mut requests = BytesMut::new();
    ConnectRequest::new_session(3_000).encode(&mut requests);
    ephemeral("/behind").encode(1, &mut requests);
    (0..LARGE).for_each(|xid| get("/big").encode(xid, &mut requests));
    (0..LARGE).for_each(|xid| set("/big", megabyte.clone()).encode(xid, &mut requests));
    let mut behind = TcpStream::connect(port.address()).await.unwrap();
    timeout(PATIENCE, behind.write_all(&requests)).await.expect("the door reads on").unwrap();

    // A younger session with a longer timeout ends by silence, while the first one only pings.
    let mut silent = Session::connect(port.address(), &ConnectRequest::new_session(4_000)).await.unwrap();
    silent.ok(ephemeral("/silent")).await;
    let (mut ping, mut pace) = (BytesMut::new(), tokio::time::interval(Duration::from_millis(100)));
    Request::Ping.encode(-2, &mut ping);
    while bystander.ask(get("/silent")).await.is_ok() {
        behind.write_all(&ping).await.unwrap();
        pace.tick().await;
    }
    bystander.ok(get("/behind")).await;
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_small_request_cannot_read_a_large_node_without_end() {
    /// Their data would have 50 GB.
    const READS: usize = 50_000;
    let server = TestServer::single().await;
    let port = open(&server);
    let mut session = Session::new(&port).await;
    session.ok(Request::Create(Create::new("/big", Some(vec![7; 1_000_000].into()), Mode::Persistent))).await;

    let reads = Request::MultiRead(vec![ReadItem::GetData { path: "/big".into() }; READS]);
    let Response::Multi(results) = session.ok(reads).await else { panic!("no results") };
    let answered = results.iter().take_while(|result| matches!(result, ItemResult::Data { .. })).count();
    assert_eq!((answered, results.len()), (33, READS));
    assert!(results[answered..].iter().all(|result| *result == ItemResult::Failed(ErrorCode::BadArguments)));

    let data = vec!["/big".to_owned(); READS];
    session.ok(Request::SetWatches(Watches { zxid: i64::MAX, data, ..Watches::default() })).await;
    session.ok(set("/big", "small")).await;
    assert_eq!(session.events().await, [(EventType::DataChanged, "/big".to_owned())]);
    server.stop().await;
}
