//! Requests that never end: silent connections, half a head, and messages whose rest does not come.

use bytes::Bytes;
use futures::stream::{self, FuturesUnordered, StreamExt as _};
use http_body_util::{BodyExt as _, StreamBody};
use hyper::body::Frame;
use hyper::client::conn::http2::{self, SendRequest};
use hyper_util::rt::{TokioExecutor, TokioIo};
use quorate_tests::cluster::Cluster;
use quorate_tests::wait::PATIENCE;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tonic::body::Body;
use tonic::{Code, Status};

use super::secured::Secured;

async fn sent(address: &str, text: &str) -> TcpStream {
    let mut socket = TcpStream::connect(address).await.unwrap();
    socket.write_all(text.as_bytes()).await.unwrap();
    socket
}

/// The status of the next answer in HTTP/1, which must arrive in one piece.
async fn status(socket: &mut TcpStream) -> String {
    let mut answer = [0; 4_096];
    let read = timeout(PATIENCE, socket.read(&mut answer)).await.expect("an answer").unwrap();
    String::from_utf8_lossy(&answer[..read]).split(' ').nth(1).unwrap().to_owned()
}

async fn connect(cluster: &Cluster) -> SendRequest<Body> {
    let socket = TokioIo::new(TcpStream::connect(&cluster.places[0].client).await.unwrap());
    let (requests, connection) = http2::handshake(TokioExecutor::new(), socket).await.unwrap();
    tokio::spawn(connection);
    requests
}

/// Announces a message of 3 MiB, and sends none of it. Returns the status that ends the call.
async fn announce(mut connection: SendRequest<Body>, method: &str) -> Status {
    let header = stream::iter([Ok::<_, Status>(Frame::data(Bytes::from_static(&[0, 0, 0x30, 0, 0])))]);
    let request = http::Request::post(format!("http://member/{method}")).header("content-type", "application/grpc");
    let request = request.body(Body::new(StreamBody::new(header.chain(stream::pending())))).unwrap();
    let (head, body) = connection.send_request(request).await.unwrap().into_parts();
    match Status::from_header_map(&head.headers) {
        Some(status) => status,
        None => Status::from_header_map(body.collect().await.unwrap().trailers().unwrap()).unwrap(),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stranger_is_refused_before_its_message_arrives() {
    let secured = Secured::start(&[]).await;
    let connection = connect(&secured.cluster).await;
    for service in secured.wire.services.services().filter(|service| service.package_name() != super::BETWEEN_MEMBERS) {
        for method in service.methods() {
            let method = format!("{}/{}", service.full_name(), method.name());
            let refused = timeout(PATIENCE, announce(connection.clone(), &method)).await.expect(&method);
            let text = if method.starts_with("quorate.") { "log in" } else { "etcdserver: user name is empty" };
            assert!(refused.message().contains(text), "{method}: {refused}");
        }
    }
    for (line, credentials, expected) in
        [("PUT /v1/keys/a", "", "401"), ("POST /v1/kv/txn", "token: wrong\r\n", "401"), ("POST /v3/kv/txn", "", "400")]
    {
        let head = format!("{line} HTTP/1.1\r\n{credentials}content-length: 1000000\r\n\r\n");
        assert_eq!(status(&mut sent(&secured.cluster.places[0].client, &head).await).await, expected, "{line}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn arriving_messages_of_streams_count_for_the_limit_of_bytes() {
    let cluster = Cluster::start_with(1, &["--connection-limits", "bytes=4MiB"]).await;
    let connection = connect(&cluster).await;
    let methods = ["quorate.v1.Batch/Execute", "etcdserverpb.Watch/Watch", "quorate.v1.Discovery/Register"];
    let calls: FuturesUnordered<_> = methods.map(|method| announce(connection.clone(), method)).into_iter().collect();
    // One of the messages fits.
    for refused in timeout(PATIENCE, calls.take(2).collect::<Vec<_>>()).await.expect("two refusals") {
        assert_eq!(refused.code(), Code::ResourceExhausted, "{refused}");
        assert!(refused.message().contains("connection-limits: bytes"), "{refused}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn silent_and_half_sent_connections_end_and_idle_ones_stay() {
    const REQUEST: &str = "GET /version HTTP/1.1\r\n\r\n";
    let cluster = Cluster::start(1).await;
    let (client, peer) = (&cluster.places[0].client, &cluster.places[0].peer);
    let (mut idle, mut second) = (sent(client, REQUEST).await, sent(client, REQUEST).await);
    assert_eq!([status(&mut idle).await, status(&mut second).await], ["200", "200"]);
    second.write_all(b"GET /").await.unwrap();
    let mut ending = vec![("a second head", second)];
    for (address, text) in [(client, ""), (client, "PRI *"), (client, "GET / HTTP/1.1\r\na"), (peer, ""), (peer, "PRI")]
    {
        ending.push((text, sent(address, text).await));
    }
    for (text, mut socket) in ending {
        // A reset is an end too.
        drop(timeout(PATIENCE, socket.read_to_end(&mut Vec::new())).await.expect(text));
    }
    idle.write_all(REQUEST.as_bytes()).await.unwrap();
    assert_eq!(status(&mut idle).await, "200");
}
