//! Everything on the client port that is not gRPC.
//!
//! | file | paths |
//! |---|---|
//! | `probes`, `metrics` | `/livez`, `/readyz`, `/health`, `/version`, `/metrics` |
//! | `console` | `/ui/…`: the web console |
//! | `etcd` | `/v3/…`: etcd's JSON gateway |
//! | `native`, `openapi` | `/v1/…`: `quorate.v1` as people type it |
//! | `targets` | `/v1/prometheus/targets`: services for Prometheus |
//! | `transcoder`, `json`, `status` | turn JSON into a gRPC call of any method, and its answers into JSON |
//!
//! Invariants:
//! - A JSON request becomes a gRPC request of the same connection. So rights, limits, the audit log and the metrics need
//!   no code here. Only `targets` begins a call by itself.
//! - A request from a web page reaches no API, unless it is the console or `http-origins` has its origin.

pub mod console;
mod etcd;
mod json;
mod metrics;
mod native;
mod openapi;
mod probes;
mod status;
mod targets;
mod transcoder;

use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use http::header::{self, HeaderValue};
use http::request::Parts;
use http::{Method, Request, Response, StatusCode, Version};
use http_body_util::Full;
use quorate_base::config::HttpAccess;
use quorate_member::port::http::{WebRefusal, WebRules, guard_response};
use quorate_member::{AnswerRoom, Connection, Login};
use serde_json::Value as Json;
use tonic::body::Body;

use crate::port::admission::Admitted;
use crate::port::compatible_errors::CompatibleErrors;

const PROBES: [&str; 3] = ["livez", "readyz", "health"];
const ONLY_PROBES: &str = "this address has only /livez, /readyz, /health, /version and /metrics\n";
const JSON: &str = "application/json";
const TEXT: &str = "text/plain; charset=utf-8";

/// The gRPC services of one connection, with all layers around them.
pub type GrpcServices = CompatibleErrors<Admitted>;

/// In the extensions of a request. It gets the room of a large answer from the gRPC call.
type RoomSlot = Arc<OnceLock<AnswerRoom>>;

/// Serves the requests of one connection that are not gRPC.
#[derive(Clone)]
pub struct Gateway {
    /// `None` at the address of `metrics-listen`, which has only probes and metrics.
    pub grpc: Option<GrpcServices>,
    pub access: Arc<HttpAccess>,
    /// `None` if the console is off.
    pub console: Option<console::ConsoleFiles>,
    pub connection: Connection,
    pub has_tls: bool,
}

/// Whether a request is for the gRPC services.
pub fn is_grpc<B>(request: &Request<B>) -> bool {
    let content_type = request.headers().get(header::CONTENT_TYPE);
    request.version() == Version::HTTP_2
        && content_type.is_some_and(|it| it.as_bytes().starts_with(b"application/grpc"))
}

impl Gateway {
    pub async fn serve(self: Arc<Self>, request: Request<Body>) -> Response<Body> {
        let ((mut head, body), slot) = (request.into_parts(), RoomSlot::default());
        head.extensions.insert(Arc::clone(&slot));
        let is_foreign = |origin: &&HeaderValue| !self.is_of_console(origin.to_str().unwrap_or_default(), &head);
        // A browser names its origin when it loads a module. Behind a proxy that changes the host, the page must still
        // load, so that it can say why the API refuses it.
        let is_file = self.console.is_some() && head.method == Method::GET && head.uri.path().starts_with("/ui/");
        let origin = head.headers.get(header::ORIGIN).filter(|_| !is_file).filter(is_foreign);
        if let Err(refusal) = self.web_rules().check_origin(&head, origin) {
            return refused(refusal);
        }
        let mut response = self.route(&head, body).await;
        if let Some(room) = slot.get() {
            response = response.map(|body| room.clone().until_sent(body));
        }
        guard_response(&mut response, &head, origin, "accept, authorization, content-type, grpc-timeout, traceparent");
        response
    }

    async fn route(&self, head: &Parts, body: Body) -> Response<Body> {
        // An address that ends with a slash leads to two of them.
        let path = head.uri.path().trim_start_matches('/');
        let (first, rest) = path.split_once('/').unwrap_or((path, ""));
        // Load balancers such as HAProxy send their checks with OPTIONS. A browser only asks what it may send.
        let is_check = PROBES.contains(&first) && !head.headers.contains_key(header::ACCESS_CONTROL_REQUEST_METHOD);
        if head.method == Method::OPTIONS && !is_check {
            return text(StatusCode::OK, "");
        }
        let is_get = matches!(head.method, Method::GET | Method::HEAD | Method::OPTIONS);
        let page = rest.trim_end_matches('/');
        if matches!(first, "v1" | "v3" | "v3beta") {
            if self.grpc.is_none() {
                return text(StatusCode::NOT_FOUND, ONLY_PROBES);
            }
            if let Err(refusal) = self.web_rules().check_host(head) {
                return refused(refusal);
            }
        } else if matches!(first, "metrics" | "version")
            && let Err(refusal) = self.web_rules().check_local_host(head)
        {
            return refused(refusal);
        }
        // The gRPC services count the calls of the APIs.
        match first {
            "v3" | "v3beta" => etcd::serve(self, page, head, body).await,
            "v1" if is_get && page == "openapi.json" => {
                response(StatusCode::OK, JSON, whole(openapi::DOCUMENT.clone()))
            }
            "v1" if page == targets::PATH && is_get => targets::serve(self, head).await,
            "v1" if page == targets::PATH => not_allowed("GET"),
            "v1" => native::serve(self, rest, head, body).await,
            _ => self.probe((first, page), is_get, head).await,
        }
    }

    /// Serves the paths that belong to no API. They count for the limits, but are too frequent for the audit log.
    async fn probe(&self, path: (&str, &str), is_get: bool, head: &Parts) -> Response<Body> {
        let method = quorate_member::Method { login: Login::Ignored, ..quorate_member::Method::new(head.uri.path()) };
        let call = match self.connection.call(&self.connection.member().register(method), None, None).await {
            Ok(call) => call,
            Err(refused) => return text(StatusCode::TOO_MANY_REQUESTS, format!("{}\n", refused.error)),
        };
        if let (Some(files), ("" | "ui", file), true) = (self.console, path, is_get) {
            return self.console_file(files, file, head);
        }
        match path {
            (probe @ ("livez" | "readyz"), check) if is_get => probes::checks(&call, probe, check, head).await,
            ("health", "") if is_get => probes::health(&call, head).await,
            ("version", "") if is_get => probes::version(),
            ("metrics", "") if is_get => metrics::serve(&call).await,
            ("livez" | "readyz" | "health" | "version" | "metrics", "") => not_allowed("GET"),
            _ if self.grpc.is_none() => text(StatusCode::NOT_FOUND, ONLY_PROBES),
            ("v2", _) => {
                text(StatusCode::NOT_FOUND, "Quorate lacks version 2 of etcd's API; use a client of version 3\n")
            }
            _ if self.console.is_some() && is_get && console::is_page_request(head) => {
                text(StatusCode::NOT_FOUND, console::UNKNOWN_PAGE)
            }
            _ => text(StatusCode::NOT_FOUND, "there is no such path; /v1/openapi.json describes the API\n"),
        }
    }

    fn web_rules(&self) -> WebRules<'_> {
        WebRules { access: &self.access, connection: &self.connection, has_tls: self.has_tls }
    }
}

fn refused(WebRefusal { status, reason }: WebRefusal) -> Response<Body> {
    text(status, format!("{reason}\n"))
}

/// The names and values of the query, in order.
fn query(head: &Parts) -> Vec<(String, String)> {
    form_urlencoded::parse(head.uri.query().unwrap_or_default().as_bytes()).into_owned().collect()
}

fn response(status: StatusCode, content_type: &'static str, body: Body) -> Response<Body> {
    let mut response = Response::new(body);
    *response.status_mut() = status;
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(content_type));
    response
}

fn whole(bytes: impl Into<Bytes>) -> Body {
    Body::new(Full::new(bytes.into()))
}

fn text(status: StatusCode, text: impl Into<Bytes>) -> Response<Body> {
    response(status, TEXT, whole(text))
}

fn json(status: StatusCode, document: &Json) -> Response<Body> {
    response(status, JSON, whole(format!("{document}\n")))
}

/// The answer to a known path with another HTTP method.
fn not_allowed(allowed: &str) -> Response<Body> {
    let mut response = text(StatusCode::METHOD_NOT_ALLOWED, format!("this path takes {allowed}\n"));
    response.headers_mut().extend(HeaderValue::from_str(allowed).map(|allowed| (header::ALLOW, allowed)));
    response
}
