//! The client against a scripted server, over a pipe with a small buffer.

use std::task::Waker;

use tokio::io::{DuplexStream, duplex};

use super::*;
use crate::{ErrorCode, EventType, REQUEST_BYTES_MAX, Response, Stat};

struct Server {
    stream: DuplexStream,
    input: BytesMut,
}

impl Server {
    async fn frame(&mut self) -> Bytes {
        loop {
            if let Some(frame) = split_frame(&mut self.input, REQUEST_BYTES_MAX).unwrap() {
                return frame;
            }
            assert_ne!(self.stream.read_buf(&mut self.input).await.unwrap(), 0);
        }
    }

    async fn request(&mut self) -> (i32, Request) {
        Request::decode(self.frame().await).unwrap()
    }

    async fn send(&mut self, frames: &[Incoming]) {
        self.stream.write_all(&encoded(frames)).await.unwrap();
    }
}

fn encoded(frames: &[Incoming]) -> BytesMut {
    let mut out = BytesMut::new();
    for frame in frames {
        match frame {
            Incoming::Reply(reply) => reply.encode(&mut out),
            Incoming::Event(event) => event.encode(&mut out),
        }
    }
    out
}

async fn handshake(
    answer: impl FnOnce(&ConnectRequest) -> ConnectAnswer,
) -> (Result<Client<DuplexStream>, ClientError>, Server) {
    let (near, stream) = duplex(1_024);
    let (mut server, request) = (Server { stream, input: BytesMut::new() }, ConnectRequest::new_session(9_000));
    let accept = async {
        let mut out = BytesMut::new();
        answer(&ConnectRequest::decode(server.frame().await).unwrap()).encode(&mut out);
        server.stream.write_all(&out).await.unwrap();
    };
    (tokio::join!(Client::connect(near, &request), accept).0, server)
}

async fn connected() -> (Client<DuplexStream>, Server) {
    let (client, server) = handshake(|request| ConnectAnswer::accepted(request, 4_000, 5, "pw".into())).await;
    (client.unwrap(), server)
}

fn empty(xid: i32, zxid: i64) -> Incoming {
    Incoming::Reply(Reply { xid, zxid, result: Ok(Response::Empty) })
}

fn event(zxid: i64) -> Event {
    Event { zxid, kind: EventType::Deleted, path: "/a".to_owned() }
}

fn delete() -> Request {
    Request::Delete { path: "/a".to_owned(), version: 0 }
}

#[tokio::test]
async fn an_expired_session_differs_from_a_lost_connection() {
    assert!(matches!(handshake(ConnectAnswer::expired).await.0, Err(ClientError::Expired)));
    let (mut client, server) = connected().await;
    drop(server);
    assert!(client.call(&delete()).await.unwrap_err().is_connection_loss());
}

#[tokio::test]
async fn a_resume_names_the_last_zxid_of_a_reply_but_not_that_of_a_ping_or_an_event() {
    let (mut client, mut server) = connected().await;
    let xids = [delete(), delete(), Request::Ping].map(|request| client.send(&request));
    assert_eq!((xids, client.unanswered()), ([1, 2, xid::PING], 3));
    let frames = [empty(1, 10), empty(2, -1), Incoming::Event(event(11)), empty(xid::PING, 12)];
    server.send(&frames).await;
    for frame in frames {
        assert_eq!(client.next().await.unwrap(), frame);
    }
    let resume = client.resume_request();
    assert_eq!((resume.last_zxid_seen, resume.timeout_ms, resume.session_id), (10, 4_000, 5));
    assert_eq!(resume.password, "pw");
}

#[tokio::test]
async fn a_call_keeps_what_came_before_its_reply() {
    let (mut client, mut server) = connected().await;
    client.send(&Request::Ping);
    server
        .send(&[Incoming::Event(event(1)), empty(xid::PING, 2), Incoming::Event(event(3)), empty(xid::PING, 4)])
        .await;
    assert_eq!(client.call(&Request::Ping).await.unwrap().zxid, 4);
    assert_eq!(client.take_events(), [event(1), event(3)]);
    assert_eq!(client.next().await.unwrap(), empty(xid::PING, 2));
}

#[tokio::test]
async fn only_the_reply_to_auth_may_overtake() {
    let (mut client, mut server) = connected().await;
    for request in [delete(), delete(), Request::Auth { scheme: "digest".to_owned(), credentials: "u:p".into() }] {
        client.send(&request);
    }
    server.send(&[empty(xid::AUTH, 0), empty(2, 1)]).await;
    assert_eq!(client.next().await.unwrap(), empty(xid::AUTH, 0));
    assert!(matches!(client.next().await, Err(ClientError::OutOfOrder { expected: Some(1), received: 2 })));
}

#[tokio::test]
async fn a_reply_before_a_close_is_read_although_a_write_fails() {
    let (mut client, mut server) = connected().await;
    let xid = client.send_record(20, b"");
    let refusal = Incoming::Reply(Reply { xid, zxid: -1, result: Err(ErrorCode::Unimplemented) });
    server.send(std::slice::from_ref(&refusal)).await;
    drop(server);
    assert_eq!(client.next().await.unwrap(), refusal);
    assert!(matches!(client.next().await, Err(ClientError::Closed)));
}

#[tokio::test]
async fn a_dropped_wait_loses_no_byte() {
    let (mut client, mut server) = connected().await;
    let frames = [Incoming::Event(event(1)), empty(client.send(&delete()), 1)];
    let mut received = Vec::new();
    for byte in encoded(&frames) {
        server.stream.write_all(&[byte]).await.unwrap();
        tokio::task::yield_now().await;
        if let Poll::Ready(frame) = pin!(client.next()).poll(&mut Context::from_waker(Waker::noop())) {
            received.push(frame.unwrap());
        }
    }
    assert_eq!((received, server.request().await), (frames.to_vec(), (1, delete())));
}

/// The server reads no request until its last reply is written, and the pipe holds neither of them.
#[tokio::test]
async fn a_thousand_large_requests_do_not_deadlock() {
    for flushes_first in [false, true] {
        let (mut client, mut server) = connected().await;
        let (path, data) = ("/a".repeat(4_000), Some(Bytes::from(vec![7; 8_000])));
        let response = Response::Data { data, stat: Stat::default() };
        let reply = |xid| Incoming::Reply(Reply { xid, zxid: 1, result: Ok(response.clone()) });
        let serve = async {
            for _ in 0..1_000 {
                let (xid, _) = server.request().await;
                server.send(&[reply(xid)]).await;
            }
        };
        let ask = async {
            let request = Request::GetData { path, watch: false };
            let xids: Vec<_> = (0..1_000).map(|_| client.send(&request)).collect();
            if flushes_first {
                client.flush().await.unwrap();
            }
            for xid in xids {
                assert!(client.next().await.unwrap() == reply(xid));
            }
        };
        tokio::join!(serve, ask);
    }
}
