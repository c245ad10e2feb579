//! The limits of one connection: any authority, thousands of streams, and bursts of cancelled calls. And its end when
//! the member loses its leader.
//!
//! Some frames are written by hand, because the libraries refuse to send them (RFC 9113, RFC 7541).
//!
//! Invariants:
//! - Every handwritten request is an empty `KV.Range`. The member refuses it because the key is missing, which is an
//!   ordinary answer.

use std::time::Duration;

use futures::future::join_all;
use quorate_proto::etcd::etcdserverpb as pb;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::harness::etcd::EtcdWatchStream;
use crate::harness::raw_channel::{RawChannel, origin};
use crate::harness::{TestCluster, TestServer, etcd};

const DATA: u8 = 0;
const HEADERS: u8 = 1;
const RST_STREAM: u8 = 3;
const GOAWAY: u8 = 7;
const END_STREAM: u8 = 1;
const END_HEADERS: u8 = 4;
const CANCEL: [u8; 4] = [0, 0, 0, 8];

/// The client's side of a connection.
struct Wire {
    socket: TcpStream,
    next_stream: u32,
}

fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let length = u32::try_from(payload.len()).unwrap().to_be_bytes();
    [&length[1..], &[kind, flags], &stream.to_be_bytes(), payload].concat()
}

/// A header field with a name of the static table and a literal value, not indexed and not compressed.
fn field(name: u8, value: &str) -> Vec<u8> {
    // The index of the name has four bits. A larger one is written as 15 and the difference.
    let name = if name < 15 { vec![name] } else { vec![15, name - 15] };
    [&name[..], &[u8::try_from(value.len()).unwrap()], value.as_bytes()].concat()
}

impl Wire {
    async fn connect(server: &TestServer) -> Self {
        let mut socket = TcpStream::connect(server.client_port.address()).await.unwrap();
        socket.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n").await.unwrap();
        socket.write_all(&frame(4, 0, 0, &[])).await.unwrap();
        Self { socket, next_stream: 1 }
    }

    /// The headers of a request. The caller gives `:authority` as an encoded header field.
    fn headers(&mut self, authority: &[u8]) -> (u32, Vec<u8>) {
        let stream = self.next_stream;
        self.next_stream += 2;
        // `:method: POST`, `:scheme: http`, `:path`, `:authority`, `content-type`.
        let head = [&[0x83, 0x86][..], &field(4, "/etcdserverpb.KV/Range"), authority, &field(31, "application/grpc")];
        (stream, frame(HEADERS, END_HEADERS, stream, &head.concat()))
    }

    /// Sends a request, and returns the type of the first frame that answers it.
    async fn ask(&mut self, authority: &[u8]) -> u8 {
        let (stream, headers) = self.headers(authority);
        let request = [headers, frame(DATA, END_STREAM, stream, &[0; 5])].concat();
        self.socket.write_all(&request).await.unwrap();
        timeout(Duration::from_secs(20), self.answer(stream)).await.expect("an answer arrives")
    }

    async fn answer(&mut self, stream: u32) -> u8 {
        loop {
            let mut head = [0; 9];
            self.socket.read_exact(&mut head).await.unwrap();
            let length = usize::from(head[0]) << 16 | usize::from(head[1]) << 8 | usize::from(head[2]);
            let mut payload = vec![0; length];
            self.socket.read_exact(&mut payload).await.unwrap();
            let of = u32::from_be_bytes(head[5..].try_into().unwrap());
            if of == stream || head[3] == GOAWAY {
                return head[3];
            }
        }
    }
}

/// etcd's clients send whole URLs, endpoints with a slash at the end, and their list of initial endpoints.
#[tokio::test(flavor = "multi_thread")]
async fn a_request_with_any_authority_is_answered() {
    let server = TestServer::single().await;
    let mut wire = Wire::connect(&server).await;
    let indexed = |length: usize, value: &[u8]| [&[0x41, u8::try_from(length).unwrap()], value].concat();
    let plain = [
        "10.0.0.1:2379",
        "http://10.0.0.1:2379",
        "https://etcd:2379",
        "etcd:2379/",
        "etcd:2379%2F",
        "#initially=[http://10.0.0.1:2379;http://10.0.0.2:2379]",
        "unix:///var/run/etcd.sock",
        "a b\\c\"d",
        "étcd",
        "[::1",
        "",
    ];
    for authority in plain {
        assert_eq!(wire.ask(&indexed(authority.len(), authority.as_bytes())).await, HEADERS, "{authority:?}");
        // The same authority again, as an index into the dynamic table of header fields.
        assert_eq!(wire.ask(&[0xbe]).await, HEADERS, "{authority:?}");
    }
    // `etcd:2379%2F` in Huffman code, and the empty authority of the static table.
    let coded = b"\x2a\x49\x25\xc1\x32\xeb\xea\x8b\x0f";
    assert_eq!(wire.ask(&indexed(0x80 | coded.len(), coded)).await, HEADERS);
    assert_eq!(wire.ask(&[0xbe]).await, HEADERS);
    assert_eq!(wire.ask(&[0x81]).await, HEADERS);
    server.stop().await;
}

/// The HTTP/2 library treated more than 20 calls that were cancelled at once as an attack. It closed the connection,
/// which also carried watches and waits for locks.
#[tokio::test(flavor = "multi_thread")]
async fn a_burst_of_cancelled_calls_does_not_close_the_connection() {
    let server = TestServer::single().await;
    let mut wire = Wire::connect(&server).await;
    let authority = field(1, "member");
    let mut burst = Vec::new();
    for _ in 0..5_000 {
        let (stream, headers) = wire.headers(&authority);
        burst.extend_from_slice(&headers);
        burst.extend_from_slice(&frame(RST_STREAM, 0, stream, &CANCEL));
    }
    wire.socket.write_all(&burst).await.unwrap();
    assert_eq!(wire.ask(&authority).await, HEADERS);
    server.stop().await;
}

/// One of etcd's Java clients opens a stream for each watcher. Beyond the limit of streams, its other calls waited
/// forever.
#[tokio::test(flavor = "multi_thread")]
async fn a_connection_has_room_for_thousands_of_open_streams() {
    let server = TestServer::single().await;
    let connection = RawChannel::connect(&server).await;
    let watches = (0..5_000).map(|_| {
        let mut client = pb::watch_client::WatchClient::with_origin(connection.clone(), origin());
        async move { client.watch(futures::stream::pending::<pb::WatchRequest>()).await.unwrap().into_inner() }
    });
    let open = timeout(Duration::from_mins(1), join_all(watches)).await.expect("all streams are opened");
    let mut kv = pb::kv_client::KvClient::with_origin(connection, origin());
    let put = timeout(Duration::from_secs(20), kv.put(etcd::put("a", "1")))
        .await
        .expect("the connection accepts another call");
    put.unwrap();
    drop(open);
    server.stop().await;
}

/// Behind a load balancer, a client reaches another member only by a new connection.
#[tokio::test(flavor = "multi_thread")]
async fn a_member_that_loses_its_leader_sends_goaway_once_and_its_streams_go_on() {
    let cluster = TestCluster::start().await;
    let others = cluster.others(cluster.leader().await);
    let (server, authority) = (&cluster[others[0]], field(1, "member"));
    etcd::kv(server).put(etcd::put("a", "1")).await.unwrap();
    let mut watch = EtcdWatchStream::open(server).await;
    watch.create(etcd::watch("a", "")).await;
    let mut before = Wire::connect(server).await;
    assert_eq!(before.ask(&authority).await, HEADERS);

    cluster.net.partition(&others[..1], &cluster.others(others[0]));
    assert_eq!(timeout(Duration::from_secs(20), before.answer(u32::MAX)).await.expect("a frame arrives"), GOAWAY);
    let mut after = Wire::connect(server).await;
    assert_eq!([after.ask(&authority).await, after.ask(&authority).await], [HEADERS; 2]);

    cluster.net.heal();
    etcd::kv(&cluster[others[1]]).put(etcd::put("a", "2")).await.unwrap();
    assert_eq!(watch.next().await.events.len(), 1);
    cluster.stop().await;
}
