//! The way of each request: the rules for web pages, its route, its sender, its body, and then its handler.
//!
//! Invariants:
//! - With access control, a request without credentials is refused before its body is read.
//! - The query can have a token. It reaches neither the log nor the audit log.
//! - A certificate does not count below [`crate::MOUNT`]. It is the agent's, which must not lend its rights to its callers.

use std::sync::Arc;

use http::header::{self, HeaderName, HeaderValue};
use http::request::Parts;
use http::{Method, Request, Response};
use hyper::body::Incoming;
use quorate_base::error::RequestError;
use quorate_consul_wire::routes::{self, RouteKind};
use quorate_consul_wire::{ALLOWED_HEADERS, DOOR_HEADER, EXPOSED_HEADERS, QueryPairs};
use quorate_member::access::LoginError;
use quorate_member::port::http::{HttpCaller, HttpRefusal, bearer_token, guard_response, read_body};
use quorate_member::{Accepted, Call, SharedDoor};
use tonic::Code;
use tonic::body::Body;

use crate::routes::handler_of;
use crate::{Answered, ConsulError, ConsulReply, ConsulRequest, DoorParts};

/// The time since the last contact of a member that has heard of no leader. Clients then ask for a fresher answer.
const NO_CONTACT_MS: u64 = 24 * 3_600 * 1_000;

pub(crate) struct AgentConnection {
    door: Arc<DoorParts>,
    caller: HttpCaller,
    /// Each path begins with this.
    mount: &'static str,
}

/// The orphan rule forbids [`HttpRefusal`] for the error itself.
struct CallerRefusal(ConsulError);

impl From<RequestError> for CallerRefusal {
    fn from(error: RequestError) -> Self {
        Self(error.into())
    }
}

impl HttpRefusal for CallerRefusal {
    fn of_login(error: LoginError) -> Self {
        Self(match error {
            LoginError::Request(error) => ConsulError::from(error).repeatable(),
            refused => ConsulError::denied(format!("Permission denied: {refused}")),
        })
    }

    fn end(&self, call: &Call) {
        call.end(self.0.code, &self.0.text);
    }
}

impl AgentConnection {
    pub fn new(door: &Arc<DoorParts>, accepted: &Accepted, mount: &'static str) -> Arc<Self> {
        let connection = accepted.connection.clone();
        let connection = if mount.is_empty() { connection } else { connection.ignoring_certificate() };
        let caller = HttpCaller::new(connection, accepted.socket.has_tls(), door.methods.login.clone());
        Arc::new(Self { door: Arc::clone(door), caller, mount })
    }

    pub async fn serve(self: Arc<Self>, request: Request<Incoming>) -> Response<Body> {
        let (head, body) = request.into_parts();
        let origin = head.headers.get(header::ORIGIN);
        if let Err(refusal) = self.caller.check_web_rules(&self.door.access, &head) {
            return ConsulError::from(refusal).into_response();
        }
        let routed = self.route(&head, body).await;
        let outcome = if routed.as_ref().is_err_and(ConsulError::is_unavailable) { "unavailable" } else { "served" };
        let mut response = routed.unwrap_or_else(ConsulError::into_response);
        if !self.mount.is_empty() {
            response.headers_mut().insert(DOOR_HEADER, HeaderValue::from_static(outcome));
        }
        guard_response(&mut response, &head, origin, ALLOWED_HEADERS);
        if origin.is_some() {
            let exposed = HeaderValue::from_static(EXPOSED_HEADERS);
            response.headers_mut().insert(header::ACCESS_CONTROL_EXPOSE_HEADERS, exposed);
        }
        response
    }

    async fn route(&self, head: &Parts, body: Incoming) -> Answered<Response<Body>> {
        let path = head.uri.path().strip_prefix(self.mount).unwrap_or_default();
        let (route, rest) = match routes::of_request(&head.method, path) {
            Ok(found) => found,
            Err(error) => return Box::pin(self.unrouted(head, error)).await,
        };
        let query = QueryPairs::parse(head.uri.query());
        let method = self.door.methods.of(route, query.is_blocking());
        let in_header = || head.headers.get("x-consul-token").filter(|value| !value.is_empty()).map(bearer_token);
        let call = self.caller.call(method, query.filled("token").or_else(in_header), head).await;
        let call = call.map_err(|CallerRefusal(error)| error)?;
        let answered = async {
            if route.kind != RouteKind::Status {
                call.refuse_stranger().await?;
            }
            check_settings(&call, &head.method).await?;
            // A transaction has its values in Base64, which needs four bytes for three.
            let bytes_max = call.member().limits().request_bytes_max / 3 * 4;
            let body = read_body::<ConsulError>(&call, Body::new(body), bytes_max).await?;
            let request = ConsulRequest::new(&self.door, call.clone(), &route, head, (rest, query), body)?;
            let reply = handler_of(route)(&request).await?;
            let mut response = response_of(reply, &request);
            if let Some(room) = call.meter().and_then(|meter| meter.take_answer_room()) {
                response = response.map(|body| room.until_sent(body));
            }
            Ok::<_, ConsulError>(response)
        };
        let answered = answered.await.map_err(|error| if route.is_repeatable() { error.repeatable() } else { error });
        match &answered {
            Ok(_) => call.end(Code::Ok, ""),
            Err(error) => call.end(error.code, &error.text),
        }
        answered
    }

    /// Answers a request that no handler takes. It still counts for the limits.
    async fn unrouted(&self, head: &Parts, error: ConsulError) -> Answered<Response<Body>> {
        let call = self.caller.begin(&self.door.methods.unrouted, None, head).await?;
        // Browsers and load balancers ask with this method.
        if head.method == Method::OPTIONS {
            call.end(Code::Ok, "");
            return Ok(ConsulReply::empty().into_plain_response());
        }
        call.end(error.code, &error.text);
        Err(error)
    }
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
    refusal.map_or(Ok(()), |reason| Err(ConsulError::unavailable(reason)))
}

/// The response with the headers of a read, if it has an index.
fn response_of(reply: ConsulReply, request: &ConsulRequest) -> Response<Body> {
    let Some(index) = reply.index else { return reply.into_plain_response() };
    let (has_leader, silence_ms) = if request.fresh.is_linearizable {
        (true, 0)
    } else {
        let member = request.call.member();
        let silence_ms = member.leader_silence().and_then(|silence| u64::try_from(silence.as_millis()).ok());
        (member.has_leader(), silence_ms.unwrap_or(NO_CONTACT_MS))
    };
    let mut response = reply.into_plain_response();
    let headers = response.headers_mut();
    headers
        .insert(const { HeaderName::from_static("x-consul-index") }, index.max(request.door().index_min).get().into());
    let has_leader = HeaderValue::from_static(if has_leader { "true" } else { "false" });
    headers.insert(const { HeaderName::from_static("x-consul-knownleader") }, has_leader);
    headers.insert(const { HeaderName::from_static("x-consul-lastcontact") }, silence_ms.into());
    if request.query.first("cached").is_some() {
        // A member answers from its own store, and has no cache beside it.
        headers.insert(const { HeaderName::from_static("x-cache") }, HeaderValue::from_static("MISS"));
    }
    response
}
