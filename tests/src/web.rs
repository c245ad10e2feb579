//! HTTP for tests: a client of a member, and a collector of its traces.

use std::convert::Infallible;
use std::sync::Arc;

use bytes::Bytes;
use http::{Request, Response};
use http_body_util::{BodyExt as _, Full};
use hyper::body::Incoming;
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::{TokioExecutor, TokioIo};
use parking_lot::Mutex;
use serde_json::Value as Json;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::address;
use crate::wait::PATIENCE;

/// A client of one server. It keeps its connections open, but a connection returns to the pool only some time after its
/// answer. So even requests in sequence may open several: see [`Web::on_one_connection`].
#[derive(Clone)]
pub struct Web {
    address: String,
    headers: Vec<(String, String)>,
    client: Client<HttpConnector, Full<Bytes>>,
    /// Takes the place of `client`.
    connection: Option<Arc<tokio::sync::Mutex<SendRequest<Full<Bytes>>>>>,
}

/// An answer whose body may still be arriving.
pub struct Reply {
    pub status: u16,
    pub headers: http::HeaderMap,
    body: Incoming,
    unread: Vec<u8>,
}

impl Web {
    /// `address` is `host:port`, with or without `http://`.
    pub fn new(address: &str) -> Self {
        let address = address.trim_start_matches("http://").to_owned();
        let client = Client::builder(TokioExecutor::new()).build_http();
        Self { address, headers: Vec::new(), client, connection: None }
    }

    /// A client whose requests, and those of its clones, all use one new connection.
    pub async fn on_one_connection(&self) -> Self {
        let socket = TcpStream::connect(&self.address).await.expect("a connection");
        let (sender, connection) = handshake(TokioIo::new(socket)).await.expect("a handshake");
        tokio::spawn(connection);
        Self { connection: Some(Arc::new(sender.into())), ..self.clone() }
    }

    /// A client whose connections come from another address of this machine.
    #[must_use]
    pub fn with_source(&self, source: std::net::IpAddr) -> Self {
        let mut connector = HttpConnector::new();
        connector.set_local_address(Some(source));
        Self { client: Client::builder(TokioExecutor::new()).build(connector), ..self.clone() }
    }

    #[must_use]
    pub fn with_header(&self, name: &str, value: &str) -> Self {
        let mut other = self.clone();
        other.headers.push((name.to_owned(), value.to_owned()));
        other
    }

    /// Sends a request such as `GET /livez`. The error says why there is no answer.
    pub async fn send(&self, line: &str, body: impl Into<Bytes>) -> Result<Reply, String> {
        let (verb, path) = line.split_once(' ').expect("a verb and a path");
        let mut request = Request::builder().method(verb).uri(format!("http://{}{path}", self.address));
        for (name, value) in &self.headers {
            request = request.header(name, value);
        }
        let answer = self.exchange(request.body(Full::new(body.into())).expect("a valid request"));
        let answer = timeout(PATIENCE, answer).await.expect("an answer in time");
        let (head, body) = answer?.into_parts();
        Ok(Reply { status: head.status.as_u16(), headers: head.headers, body, unread: Vec::new() })
    }

    async fn exchange(&self, mut request: Request<Full<Bytes>>) -> Result<Response<Incoming>, String> {
        let Some(connection) = &self.connection else {
            return self.client.request(request).await.map_err(|error| format!("{error:?}"));
        };
        request.headers_mut().insert(http::header::HOST, self.address.parse().expect("a host"));
        *request.uri_mut() = request.uri().path_and_query().expect("a path").clone().into();
        let mut connection = connection.lock().await;
        connection.ready().await.map_err(|error| format!("{error:?}"))?;
        connection.send_request(request).await.map_err(|error| format!("{error:?}"))
    }

    /// The status and the body of the answer.
    pub async fn text(&self, line: &str, body: impl Into<Bytes>) -> (u16, String) {
        let reply = self.send(line, body).await.expect(line);
        (reply.status, reply.rest().await.expect(line))
    }

    pub async fn json(&self, line: &str, body: impl Into<Bytes>) -> (u16, Json) {
        let (status, text) = self.text(line, body).await;
        (status, serde_json::from_str(&text).expect(&text))
    }

    /// The body of an answer that must have the status 200.
    pub async fn ok(&self, line: &str, body: impl Into<Bytes>) -> Json {
        let (status, json) = self.json(line, body).await;
        assert_eq!(status, 200, "{line}: {json}");
        json
    }

    /// The value of a series in `/metrics`, or `None` if there is none.
    pub async fn metric(&self, series: &str) -> Option<f64> {
        let (_, page) = self.text("GET /metrics", "").await;
        page.lines().find_map(|line| line.strip_prefix(series)?.strip_prefix(' ')?.parse().ok())
    }
}

impl Reply {
    /// The next line of a stream. `None`: the stream has ended.
    pub async fn line(&mut self) -> Option<Json> {
        loop {
            if let Some(end) = self.unread.iter().position(|byte| *byte == b'\n') {
                let line: Vec<u8> = self.unread.drain(..=end).collect();
                return Some(serde_json::from_slice(&line).expect("a line of JSON"));
            }
            let frame = timeout(PATIENCE, self.body.frame()).await.expect("a line in time")?.expect("an intact stream");
            self.unread.extend(frame.into_data().unwrap_or_default());
        }
    }

    pub async fn rest(self) -> Result<String, String> {
        Ok(String::from_utf8_lossy(&self.rest_bytes().await?).into_owned())
    }

    pub async fn rest_bytes(self) -> Result<Bytes, String> {
        let body = timeout(PATIENCE, self.body.collect()).await.expect("the end of the body in time");
        Ok(body.map_err(|error| error.to_string())?.to_bytes())
    }
}

/// Takes messages of OTLP over HTTP, until it is dropped.
pub struct Collector {
    pub url: String,
    messages: Arc<Mutex<Vec<Json>>>,
    _server: JoinSet<()>,
}

impl Collector {
    pub async fn start() -> Self {
        let address = address::free();
        let listener = TcpListener::bind(address).await.expect("a free port");
        let (messages, mut server) = (Arc::new(Mutex::new(Vec::new())), JoinSet::new());
        let received = Arc::clone(&messages);
        server.spawn(async move {
            let mut connections = JoinSet::new();
            while let Ok((stream, _)) = listener.accept().await {
                let received = Arc::clone(&received);
                let service = service_fn(move |request| receive(request, Arc::clone(&received)));
                connections.spawn(http1::Builder::new().serve_connection(TokioIo::new(stream), service));
            }
        });
        Self { url: format!("http://{address}"), messages, _server: server }
    }

    /// The messages that have arrived since the last call.
    pub fn take(&self) -> Vec<Json> {
        std::mem::take(&mut *self.messages.lock())
    }
}

/// The spans of a message of OTLP.
pub fn spans(message: &Json) -> &[Json] {
    message["resourceSpans"][0]["scopeSpans"][0]["spans"].as_array().expect("spans")
}

async fn receive(request: Request<Incoming>, into: Arc<Mutex<Vec<Json>>>) -> Result<Response<String>, Infallible> {
    assert_eq!(request.uri().path(), "/v1/traces");
    // A member may be killed while it sends.
    if let Ok(body) = request.into_body().collect().await {
        into.lock().push(serde_json::from_slice(&body.to_bytes()).expect("JSON"));
    }
    Ok(Response::new("{}".to_owned()))
}
