//! A connection to the client port without the deadlines and limits that client libraries add.
//!
//! Invariants:
//! - Only the member reads `grpc-timeout`. The client does not end a call by itself.

use std::pin::Pin;
use std::task::{Context, Poll};

use hyper::body::Incoming;
use hyper::client::conn::http2::{Builder, SendRequest};
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::net::TcpStream;
use tonic::body::Body;
use tower::Service;

use super::TestServer;

/// Use it with the generated clients: `KvClient::with_origin(channel, origin())`.
#[derive(Clone)]
pub struct RawChannel(SendRequest<Body>);

impl RawChannel {
    pub async fn connect(server: &TestServer) -> Self {
        let socket = TcpStream::connect(server.client_port.address()).await.unwrap();
        let (requests, connection) = Builder::new(TokioExecutor::new()).handshake(TokioIo::new(socket)).await.unwrap();
        tokio::spawn(connection);
        Self(requests)
    }
}

/// The authority of requests. The member accepts any.
pub fn origin() -> http::Uri {
    http::Uri::from_static("http://member")
}

impl Service<http::Request<Body>> for RawChannel {
    type Response = http::Response<Incoming>;
    type Error = hyper::Error;
    type Future = Pin<Box<dyn Future<Output = Result<Self::Response, hyper::Error>> + Send>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), hyper::Error>> {
        self.0.poll_ready(cx)
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        Box::pin(self.0.send_request(request))
    }
}
