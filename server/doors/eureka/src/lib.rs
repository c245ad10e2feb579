//! The door for clients of Eureka's HTTP API. An application is a service, and each member is a server of the registry.
//!
//! | file | job |
//! |---|---|
//! | `routes`, `handlers`, `error` | which route a request has, what it does, and its refusals |
//! | `registration` | the body of a registration |
//! | `tree`, `instance` | one instance in JSON and XML |
//! | `lists`, `cache` | lists and deltas, which are encoded once for all clients |
//!
//! Invariants:
//! - Each request is a `Call`, so roles, limits, the audit log and metrics apply as at the other doors.
//! - With access control, a request without credentials is refused before its body is read.
#![deny(clippy::disallowed_macros)]

mod cache;
mod error;
mod handlers;
mod instance;
mod lists;
mod registration;
mod routes;
mod tree;

use std::io;
use std::net::TcpListener;
use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use http::request::Parts;
use http::{Method, Request, Response, StatusCode, header};
use hyper::body::Incoming;
use quorate_base::config::HttpAccess;
use quorate_base::net::goodbye::say_goodbye;
use quorate_base::net::open_files::Caller;
use quorate_base::tls::socket::Socket;
use quorate_member::port::http::{HttpCaller, HttpRefusal as _, guard_response, read_body, serve_requests};
use quorate_member::{Accepted, Door, Member, Port, PortRules, PortThreads};
use tokio::time::{Instant, timeout};
use tonic::Code;
use tonic::body::Body;

use cache::ListCache;
use error::EurekaError;
use handlers::EurekaRequest;
use routes::EurekaRoutes;

/// Twice that of the client port, because a Java client has one connection for heartbeats and one for lists.
const CONNECTIONS_MAX: usize = 20_000;
/// A request waits this long for a leader. Python's client gives up after five seconds.
const PATIENCE: Duration = Duration::from_secs(3);
const ALLOWED_HEADERS: &str = "accept, authorization, content-type, traceparent";

pub struct EurekaDoor(Arc<EurekaParts>);

/// What all requests of the door share.
struct EurekaParts {
    access: HttpAccess,
    routes: EurekaRoutes,
    cache: ListCache,
}

struct EurekaConnection {
    door: Arc<EurekaParts>,
    caller: HttpCaller,
}

impl EurekaDoor {
    /// Serves `listener` with the TLS settings of the client port.
    pub fn open(
        member: &Arc<Member>,
        listener: TcpListener,
        access: &HttpAccess,
        threads: PortThreads,
    ) -> io::Result<Port> {
        quorate_discovery::keep_journal(member);
        let parts =
            EurekaParts { access: access.clone(), routes: EurekaRoutes::register(member), cache: ListCache::default() };
        let tls = member.tls().clients.clone();
        let rules = PortRules { connections_max: CONNECTIONS_MAX, files: Caller::Client, tls, threads };
        member.port(listener, rules, Self(Arc::new(parts)))
    }
}

impl Door for EurekaDoor {
    async fn serve(&self, accepted: Accepted) -> io::Result<()> {
        let caller =
            HttpCaller::new(accepted.connection.clone(), accepted.socket.has_tls(), self.0.routes.login.clone());
        let connection = Arc::new(EurekaConnection { door: Arc::clone(&self.0), caller });
        serve_requests(accepted, move |request| Arc::clone(&connection).serve(request)).await
    }

    async fn refuse(socket: Socket, reason: String) {
        say_goodbye(socket, StatusCode::SERVICE_UNAVAILABLE, &reason).await;
    }
}

impl EurekaConnection {
    async fn serve(self: Arc<Self>, request: Request<Incoming>) -> Response<Body> {
        let (head, body) = request.into_parts();
        if let Err(refusal) = self.caller.check_web_rules(&self.door.access, &head) {
            return EurekaError::from(refusal).into_response();
        }
        let mut response = self.route(&head, body).await.unwrap_or_else(EurekaError::into_response);
        guard_response(&mut response, &head, head.headers.get(header::ORIGIN), ALLOWED_HEADERS);
        response
    }

    async fn route(&self, head: &Parts, body: Incoming) -> Result<Response<Body>, EurekaError> {
        let route = match self.door.routes.find(&head.method, head.uri.path()) {
            Ok(route) => route,
            Err(error) => return Box::pin(self.unrouted(head, error)).await,
        };
        let token = basic_token(head);
        let call = timeout(PATIENCE, self.caller.call::<EurekaError>(route.method, token.as_deref(), head)).await;
        let late = |_| EurekaError::unavailable("this member cannot check the credentials now; ask another member");
        let call = call.map_err(late)??.until(Instant::now() + PATIENCE);
        let answered = async {
            call.refuse_stranger().await?;
            let bytes_max = registration::BODY_BYTES_MAX.min(call.member().limits().request_bytes_max);
            let body = read_body::<EurekaError>(&call, Body::new(body), bytes_max).await?;
            EurekaRequest { call: &call, head, route: &route, cache: &self.door.cache }.handle(body).await
        };
        let response = answered.await.inspect_err(|error| error.end(&call))?;
        let room = call.meter().and_then(|meter| meter.take_answer_room());
        call.end(Code::Ok, "");
        Ok(match room {
            Some(room) => response.map(|body| room.until_sent(body)),
            None => response,
        })
    }

    /// Answers a request that no handler takes. It still counts for the limits.
    async fn unrouted(&self, head: &Parts, error: EurekaError) -> Result<Response<Body>, EurekaError> {
        let call = self.caller.begin(&self.door.routes.unrouted, None, head).await?;
        // Browsers and load balancers ask with this method.
        if head.method == Method::OPTIONS {
            call.end(Code::Ok, "");
            return Ok(Response::new(Body::empty()));
        }
        error.end(&call);
        Err(error)
    }
}

/// The password of the user `token`. Clients can send only the name and the password in their URL.
fn basic_token(head: &Parts) -> Option<String> {
    let (scheme, encoded) = head.headers.get(header::AUTHORIZATION)?.to_str().ok()?.split_once(' ')?;
    let decoded = scheme.eq_ignore_ascii_case("basic").then(|| STANDARD.decode(encoded.trim()))?.ok()?;
    Some(String::from_utf8_lossy(decoded.strip_prefix(b"token:")?).into_owned())
}
