//! The HTTP client that drives Consul, Eureka and Quorate.
//!
//! Invariants:
//! - A client is one HTTP/1.1 connection with one request in flight. It connects again only if the connection has ended.
//! - Each status other than 2xx is an error, except in [`HttpClient::exchange`].

use std::net::SocketAddrV4;

use bytes::Bytes;
use http_body_util::{BodyExt as _, Full};
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper::header::HOST;
use hyper::http::response::Parts;
use hyper::{Method, Request, StatusCode};
use hyper_util::rt::TokioIo;
use tokio::net::TcpStream;

use crate::failure::{Result, call, io, wrong};

pub struct HttpClient {
    address: SocketAddrV4,
    headers: &'static [(&'static str, &'static str)],
    sender: Option<SendRequest<Full<Bytes>>>,
}

pub struct HttpAnswer {
    pub status: StatusCode,
    /// `X-Consul-Index`, which only reads have.
    pub index: Option<u64>,
    pub body: Bytes,
}

impl HttpAnswer {
    pub fn new(head: &Parts, body: Bytes) -> Self {
        let index = head.headers.get("x-consul-index").and_then(|index| index.to_str().ok()?.parse().ok());
        Self { status: head.status, index, body }
    }

    pub fn successful(self, target: &str) -> Result<Self> {
        if self.status.is_success() {
            return Ok(self);
        }
        wrong(format!("{target} was answered with {}: {}", self.status, String::from_utf8_lossy(&self.body)))
    }
}

impl HttpClient {
    pub fn new(address: SocketAddrV4) -> Self {
        Self { address, headers: &[], sender: None }
    }

    pub fn with_headers(self, headers: &'static [(&'static str, &'static str)]) -> Self {
        Self { headers, ..self }
    }

    pub async fn get(&mut self, target: &str) -> Result<HttpAnswer> {
        self.send(Method::GET, target, Bytes::new()).await
    }

    pub async fn put(&mut self, target: &str, body: Bytes) -> Result<()> {
        self.send(Method::PUT, target, body).await.map(drop)
    }

    pub async fn send(&mut self, method: Method, target: &str, body: Bytes) -> Result<HttpAnswer> {
        self.exchange(method, target, body).await?.successful(target)
    }

    pub async fn exchange(&mut self, method: Method, target: &str, body: Bytes) -> Result<HttpAnswer> {
        let request = Request::builder().method(method).uri(target).header(HOST, self.address.to_string());
        let request = self.headers.iter().fold(request, |request, (name, value)| request.header(*name, *value));
        let request = request.body(Full::new(body)).map_err(call("building a request"))?;
        let mut sender = self.connection().await?;
        let (head, body) = sender.send_request(request).await.map_err(call("a request"))?.into_parts();
        let body = body.collect().await.map_err(call("reading an answer"))?.to_bytes();
        self.sender = Some(sender);
        Ok(HttpAnswer::new(&head, body))
    }

    async fn connection(&mut self) -> Result<SendRequest<Full<Bytes>>> {
        if let Some(mut sender) = self.sender.take()
            && sender.ready().await.is_ok()
        {
            return Ok(sender);
        }
        let stream = TcpStream::connect(self.address).await.map_err(io("cannot connect"))?;
        stream.set_nodelay(true).map_err(io("cannot set TCP_NODELAY"))?;
        let (sender, connection) = handshake(TokioIo::new(stream)).await.map_err(call("the handshake"))?;
        tokio::spawn(connection);
        Ok(sender)
    }
}
