//! An HTTP server that stands for an instance of a service. It counts its requests, and fails on demand.
//!
//! Invariants:
//! - A request is counted before it is answered.
//! - Dropping the server closes its port and its connections.

use std::net::SocketAddrV4;
use std::sync::Arc;

use bytes::Bytes;
use http::{Request, Response};
use http_body_util::{BodyExt as _, Full};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use tokio::net::TcpListener;
use tokio::task::JoinSet;

use crate::check::Outcome;

#[derive(Clone, Copy, Debug)]
pub enum Reply {
    /// The body is `METHOD HOST PATH BODY` of the request.
    Status(u16),
    /// The connection ends after the request has arrived.
    Break,
}

struct Behaviour {
    reply: Reply,
    requests: u128,
    bodies: Vec<Bytes>,
}

pub struct Backend {
    pub address: SocketAddrV4,
    behaviour: Arc<Mutex<Behaviour>>,
    _listener: JoinSet<()>,
}

impl Backend {
    pub async fn start(status: u16) -> Outcome<Self> {
        let address = quorate_tests::address::free();
        let behaviour =
            Arc::new(Mutex::new(Behaviour { reply: Reply::Status(status), requests: 0, bodies: Vec::new() }));
        let mut listener = JoinSet::new();
        listener.spawn(listen(TcpListener::bind(address).await?, behaviour.clone()));
        Ok(Self { address, behaviour, _listener: listener })
    }

    pub fn reply(&self, reply: Reply) {
        self.behaviour.lock().reply = reply;
    }

    /// The number of requests since the last call.
    pub fn take_requests(&self) -> u128 {
        std::mem::take(&mut self.behaviour.lock().requests)
    }

    pub fn bodies(&self) -> Vec<Bytes> {
        self.behaviour.lock().bodies.clone()
    }
}

async fn listen(listener: TcpListener, behaviour: Arc<Mutex<Behaviour>>) {
    let mut connections = JoinSet::new();
    while let Ok((caller, _)) = listener.accept().await {
        let behaviour = behaviour.clone();
        let service = service_fn(move |request| respond(request, behaviour.clone()));
        connections.spawn(http1::Builder::new().serve_connection(TokioIo::new(caller), service));
    }
}

async fn respond(
    request: Request<Incoming>,
    behaviour: Arc<Mutex<Behaviour>>,
) -> Result<Response<Full<Bytes>>, String> {
    let (head, body) = request.into_parts();
    let body = body.collect().await.map_err(|error| error.to_string())?.to_bytes();
    let mut behaviour = behaviour.lock();
    behaviour.requests += 1;
    behaviour.bodies.push(body.clone());
    let Reply::Status(status) = behaviour.reply else { return Err("the case breaks the connection".to_owned()) };
    let host = head.headers.get("host").and_then(|host| host.to_str().ok()).unwrap_or_default();
    let echo = format!("{} {host} {} {}", head.method, head.uri, String::from_utf8_lossy(&body));
    Response::builder().status(status).body(Full::new(Bytes::from(echo))).map_err(|error| error.to_string())
}
