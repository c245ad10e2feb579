//! The way of each request: the rules for web pages, its route, its sender, its body, and then its handler.
//!
//! Invariants:
//! - With access control, a request without credentials is refused before its body is read.
//! - The query can have a token. It reaches neither the log nor the audit log.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::header::{self, HeaderValue};
use http::request::Parts;
use http::{Method, Request, Response};
use http_body::Body as _;
use hyper::body::Incoming;
use parking_lot::Mutex;
use quorate_member::access::LoginError;
use quorate_member::port::http::{BodyReader, WebRules, basic_credentials, bearer_token, guard_response};
use quorate_member::{Accepted, Call, Connection, KnownMethod, SharedDoor};
use quorate_state::versions;
use tonic::Code;
use tonic::body::Body;

use crate::request::QueryPairs;
use crate::routes::{self, RouteKind};
use crate::{Answered, ConsulError, ConsulReply, ConsulRequest, DoorParts};

/// A request waits this long for the state version of the door. A new cluster raises it within a second.
const VERSION_PATIENCE: Duration = Duration::from_secs(2);
const ALLOWED_HEADERS: &str = "accept, authorization, content-type, traceparent, x-consul-token";
const EXPOSED_HEADERS: &str = "x-consul-index, x-consul-knownleader, x-consul-lastcontact";

pub(crate) struct AgentConnection {
    door: Arc<DoorParts>,
    connection: Connection,
    has_tls: bool,
    /// The last header with a right password, and the session for it. So only the first request logs in.
    login: Mutex<Option<(HeaderValue, Arc<str>)>>,
}

impl AgentConnection {
    pub fn new(door: &Arc<DoorParts>, accepted: &Accepted) -> Self {
        let (connection, has_tls) = (accepted.connection.clone(), accepted.socket.has_tls());
        Self { door: Arc::clone(door), connection, has_tls, login: Mutex::default() }
    }

    pub async fn serve(&self, request: Request<Incoming>) -> Response<Body> {
        let (head, body) = request.into_parts();
        let rules = WebRules { access: &self.door.access, connection: &self.connection, has_tls: self.has_tls };
        let origin = head.headers.get(header::ORIGIN);
        if let Err(refusal) = rules.check_origin(&head, origin).and_then(|()| rules.check_host(&head)) {
            return ConsulError::from(refusal).into_response();
        }
        let mut response = self.route(&head, body).await.unwrap_or_else(ConsulError::into_response);
        guard_response(&mut response, &head, origin, ALLOWED_HEADERS);
        if origin.is_some() {
            let exposed = HeaderValue::from_static(EXPOSED_HEADERS);
            response.headers_mut().insert(header::ACCESS_CONTROL_EXPOSE_HEADERS, exposed);
        }
        response
    }

    async fn route(&self, head: &Parts, body: Incoming) -> Answered<Response<Body>> {
        let (route, rest) = match routes::of_request(&head.method, head.uri.path()) {
            Ok(found) => found,
            Err(error) => return Box::pin(self.unrouted(head, error)).await,
        };
        let query = QueryPairs::parse(head.uri.query());
        let method = self.door.methods.of(route, query.is_blocking());
        let call = self.call(method, head, &query).await?;
        let answered = async {
            admit(&call, route.kind).await?;
            check_settings(&call, &head.method).await?;
            let body = read_body(&call, body).await?;
            let request = ConsulRequest::new(&self.door, call.clone(), &route, head, (rest, query), body)?;
            let reply = (route.handler)(&request).await?;
            let mut response = reply.into_response(&request);
            if let Some(room) = call.meter().and_then(|meter| meter.take_answer_room()) {
                response = response.map(|body| room.until_sent(body));
            }
            Ok::<_, ConsulError>(response)
        };
        let answered = answered.await.map_err(|error| if route.is_repeatable() { error.repeatable() } else { error });
        match &answered {
            Ok(_) => call.end(Code::Ok, ""),
            Err(error) => error.end(&call),
        }
        answered
    }

    /// Answers a request that no handler takes. It still counts for the limits.
    async fn unrouted(&self, head: &Parts, error: ConsulError) -> Answered<Response<Body>> {
        let call = self.begin(&self.door.methods.unrouted, None, head).await?;
        // Browsers and load balancers ask with this method.
        if head.method == Method::OPTIONS {
            call.end(Code::Ok, "");
            return Ok(ConsulReply::empty().into_plain_response());
        }
        error.end(&call);
        Err(error)
    }

    /// Begins the call, with the first credentials that the request has.
    async fn call(&self, method: &KnownMethod, head: &Parts, query: &QueryPairs) -> Answered<Call> {
        let header = |name| head.headers.get(name).filter(|value| !value.is_empty());
        let token = query.filled("token").or_else(|| header("x-consul-token").map(bearer_token));
        let (None, Some(authorization)) = (token, header("authorization")) else {
            return self.begin(method, token, head).await;
        };
        let is_checked =
            self.connection.member().has_access_control() && method.method().login == quorate_member::Login::Needed;
        if is_checked && authorization.as_bytes().get(..6).is_some_and(|scheme| scheme.eq_ignore_ascii_case(b"basic "))
        {
            // Boxed, so that the futures of all other requests do not grow.
            return Box::pin(self.call_with_password(method, head, authorization)).await;
        }
        self.begin(method, Some(bearer_token(authorization)), head).await
    }

    async fn call_with_password(&self, method: &KnownMethod, head: &Parts, header: &HeaderValue) -> Answered<Call> {
        let known = self.login.lock().clone().filter(|(known, _)| known == header);
        if let Some((_, session)) = known {
            match self.begin(method, Some(&session), head).await {
                // The session has ended. The password may still be right.
                Err(error) if error.is_denied() => *self.login.lock() = None,
                begun => return begun,
            }
        }
        let session = self.log_in(head, header).await?;
        *self.login.lock() = session.clone().map(|session| (header.clone(), session));
        self.begin(method, session.as_deref(), head).await
    }

    /// `None`: access control has been disabled.
    async fn log_in(&self, head: &Parts, header: &HeaderValue) -> Answered<Option<Arc<str>>> {
        let call = self.begin(&self.door.methods.login, None, head).await?;
        let login = basic_credentials(header, &self.connection).unwrap_or_default();
        let session = match call.log_in(&login.name, &login.password).await {
            Ok(session) => Ok(Some(session.into())),
            Err(LoginError::Disabled) => Ok(None),
            Err(error @ LoginError::Refused) => Err(ConsulError::denied(format!("Permission denied: {error}"))),
            Err(LoginError::Request(error)) => Err(ConsulError::from(error).repeatable()),
        };
        match &session {
            Ok(_) => call.end(Code::Ok, ""),
            Err(error) => error.end(&call),
        }
        session
    }

    async fn begin(&self, method: &KnownMethod, token: Option<&str>, head: &Parts) -> Answered<Call> {
        let traceparent = head.headers.get("traceparent").map(HeaderValue::as_bytes);
        self.connection.call(method, token, traceparent).await.map_err(|refused| ConsulError::from(refused.error))
    }
}

/// Refuses a caller without credentials, and each caller before the cluster can serve this door.
async fn admit(call: &Call, kind: RouteKind) -> Answered<()> {
    let (member, is_status) = (call.member(), kind == RouteKind::Status);
    if !is_status {
        call.refuse_stranger().await?;
    }
    // Programs wait for a leader in `status/leader`. Once it names one, the other routes must work.
    if member.state_version() < versions::HOLDS && (!is_status || member.has_leader()) {
        let call = call.clone().until(crate::request::deadline());
        Box::pin(call.until_state_version(versions::HOLDS, VERSION_PATIENCE)).await?;
    }
    Ok(())
}

/// Refuses each request while the root or the datacenter differs from that of the other members.
async fn check_settings(call: &Call, method: &Method) -> Answered<()> {
    let (member, settings) = (call.member(), call.member().shared_settings());
    // A member that has started without a quorum cannot compare, but still serves stale reads.
    let refusal = if method == Method::GET && !member.has_leader() {
        settings.difference(SharedDoor::Consul)
    } else {
        settings.refusal(SharedDoor::Consul).await
    };
    refusal.map_or(Ok(()), |reason| Err(ConsulError::failed(reason)))
}

async fn read_body(call: &Call, body: Incoming) -> Answered<Bytes> {
    let Some(meter) = call.meter().filter(|_| !body.is_end_stream()) else { return Ok(Bytes::new()) };
    // A transaction has its values in Base64, which needs four bytes for three.
    let bytes_max = call.member().limits().request_bytes_max / 3 * 4;
    BodyReader::new(Body::new(body), bytes_max, Arc::clone(meter)).bytes().await
}
