//! Sends requests of Consul's API to the members, and changes to another member after a failure.
//!
//! Invariants:
//! - A write that is not repeatable is sent again only if it certainly has not happened. Otherwise it gets 424.
//! - An error means that no member has answered. A refusal of the cluster is an answer.
//! - Of the caller's headers, only the credentials and the trace reach a member. So no caller names another host.

use std::time::Duration;

use bytes::Bytes;
use http::header::{self, HeaderValue};
use http::request::Parts;
use http::{Method, Request, Response, StatusCode};
use http_body_util::{BodyExt as _, Collected, Full};
use parking_lot::Mutex;
use quorate::{Client, ConnectionState, Happened, Reason};
use quorate_base::net::web::bearer_token;
use quorate_consul_wire::{Answered, ConsulError, DOOR_HEADER, GoDuration, HOST_HEADER, MOUNT, QueryPairs};
use quorate_services::HostName;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tokio::time::{Instant, sleep};
use tonic::body::Body;

/// A member refuses after 5 s without a leader. An attempt waits longer, so that its outcome is known.
const ATTEMPT_PATIENCE: Duration = Duration::from_secs(15);
/// Attempts go on for this long after the first failure. That is enough for several elections.
const RETRY_PATIENCE: Duration = Duration::from_secs(5);
const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// A longer head could exceed the limit of HTTP/2 at a member, and break the connection of all callers.
const HEAD_BYTES_MAX: usize = 15 << 10;
const TRACEPARENT_BYTES_MAX: usize = 128;
/// These two are Consul's.
const WAIT_DEFAULT: Duration = Duration::from_mins(5);
const WAIT_MAX: Duration = Duration::from_mins(10);

/// The answer of a member, or the error for the caller.
pub(crate) type Relayed = Answered<Response<Bytes>>;

/// The credentials of a request. There is no `Debug`, because they are secrets.
#[derive(Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum SenderLogin {
    /// The default token, if the agent has one.
    #[default]
    Anonymous,
    Agent,
    /// The value of the header.
    Authorization(String),
}

#[derive(Clone)]
pub(crate) struct RelayedRequest {
    pub method: Method,
    /// The path and the query, without the token and the parameters of `wait`.
    pub target: String,
    pub body: Bytes,
    pub login: SenderLogin,
    pub is_repeatable: bool,
    /// The index of a blocking query, and the end of its wait.
    pub wait: Option<(u64, Instant)>,
    traceparent: Option<HeaderValue>,
}

pub(crate) struct MemberLink {
    pub client: Client,
    host: HeaderValue,
    default_token: Mutex<Option<String>>,
}

impl SenderLogin {
    pub fn of_token(token: &str) -> Self {
        Self::Authorization(format!("Bearer {}", token.trim()))
    }

    /// Each JWT begins with `{"` in base64. No API token does.
    pub fn is_jwt(&self) -> bool {
        let Self::Authorization(value) = self else { return false };
        value.split_once(' ').is_some_and(|(_, token)| token.starts_with("eyJ") && token.matches('.').count() == 2)
    }

    /// The first credentials that a request has, in the order of the door.
    fn of_request(head: &Parts, query: &QueryPairs) -> Self {
        let header = |name| head.headers.get(name).filter(|value| !value.is_empty());
        if let Some(token) = query.filled("token").or_else(|| header("x-consul-token").map(bearer_token)) {
            return Self::of_token(token);
        }
        let text = |value: &HeaderValue| value.to_str().unwrap_or("?").to_owned();
        header("authorization").map(text).map_or(Self::Anonymous, Self::Authorization)
    }
}

impl RelayedRequest {
    pub fn get(target: &str, login: SenderLogin) -> Self {
        let (target, body) = (format!("/v1/{target}"), Bytes::new());
        Self { method: Method::GET, target, body, login, is_repeatable: true, wait: None, traceparent: None }
    }

    /// A write that does no harm if it happens twice.
    pub fn put(target: &str, body: &Value, login: SenderLogin) -> Self {
        Self { method: Method::PUT, body: body.to_string().into(), ..Self::get(target, login) }
    }

    pub fn of_caller(head: &Parts, query: &QueryPairs, body: Bytes, is_repeatable: bool) -> Self {
        // Wrong values stay in the query, so that the door refuses them.
        let wish = wait_wish(query).filter(|_| head.method == Method::GET);
        let is_kept = |name: &str| name != "token" && !(wish.is_some() && matches!(name, "index" | "wait"));
        let pairs = form_urlencoded::parse(head.uri.query().unwrap_or_default().as_bytes());
        let mut kept = form_urlencoded::Serializer::new(String::new());
        kept.extend_pairs(pairs.filter(|(name, _)| is_kept(name)));
        Self {
            method: head.method.clone(),
            target: format!("{}?{}", head.uri.path(), kept.finish()),
            body,
            login: SenderLogin::of_request(head, query),
            is_repeatable,
            wait: wish.filter(|(index, _)| *index > 0).map(|(index, wait)| (index, Instant::now() + wait)),
            traceparent: head.headers.get("traceparent").filter(|value| value.len() <= TRACEPARENT_BYTES_MAX).cloned(),
        }
    }

    fn wait_left(&self) -> Duration {
        self.wait.map_or(Duration::ZERO, |(_, end)| end.saturating_duration_since(Instant::now()))
    }
}

/// `None`: a value is wrong.
fn wait_wish(query: &QueryPairs) -> Option<(u64, Duration)> {
    let wait = query.filled("wait").map(GoDuration::parse).transpose().ok()?;
    let wait = wait.filter(|wait| !wait.is_zero()).unwrap_or(WAIT_DEFAULT).min(WAIT_MAX);
    Some((query.filled("index").unwrap_or("0").parse().ok()?, wait))
}

impl MemberLink {
    pub fn new(client: Client, name: &HostName, default_token: Option<String>) -> Result<Self, String> {
        let host = HeaderValue::from_str(name.as_str()).ok().filter(|_| name.as_str().is_ascii());
        let host = host.ok_or_else(|| format!("the name {name} has characters outside ASCII; set another --name"))?;
        Ok(Self { client, host, default_token: Mutex::new(default_token) })
    }

    pub fn default_token(&self) -> Option<String> {
        self.default_token.lock().clone()
    }

    pub fn set_default_token(&self, token: Option<String>) {
        *self.default_token.lock() = token;
    }

    pub fn has_outage(&self) -> bool {
        self.client.connection_state() == ConnectionState::Interrupted
    }

    /// Completes while no quorum is reachable.
    pub async fn outage(&self) {
        self.until(ConnectionState::Interrupted).await;
    }

    pub async fn until(&self, wanted: ConnectionState) {
        // The client has the sender, so this cannot fail.
        drop(self.client.connection_states().wait_for(|state| *state == wanted).await);
    }

    /// During an outage it makes one attempt.
    pub async fn send(&self, request: &RelayedRequest) -> Relayed {
        let mut first_failure = None;
        loop {
            let (began, is_own) = (Instant::now(), request.login == SenderLogin::Agent);
            // The door adds up to a sixteenth to a wait.
            let within = request.wait_left() * 17 / 16 + ATTEMPT_PATIENCE;
            let attempt = match self.http_request(request) {
                Ok(attempt) => attempt,
                Err(refusal) => return Ok(whole(refusal.into_response()).await),
            };
            let error = match self.client.forward(attempt, is_own, within, unserved).await {
                // A change of the leader has hidden the outcome.
                Ok(response) if response.status() == StatusCode::FAILED_DEPENDENCY && request.is_repeatable => {
                    text_of(&response)
                }
                Ok(response) => return Ok(for_caller(response)),
                Err(error) if error.happened() != Happened::No && !request.is_repeatable => {
                    return Err(ConsulError::unknown_outcome(error));
                }
                Err(error) if error.reason() == Some(Reason::TooLarge) => {
                    return Err(ConsulError::failed(error.to_string()));
                }
                Err(error) => error.to_string(),
            };
            if request.wait.is_some() {
                // The time for which a member has held the query is no time of failure.
                first_failure = first_failure.map(|first: Instant| first + began.elapsed());
            }
            if self.has_outage() || first_failure.get_or_insert_with(Instant::now).elapsed() > RETRY_PATIENCE {
                return Err(ConsulError::failed(format!("No cluster leader: no member serves this agent: {error}")));
            }
            sleep(RETRY_PAUSE.mul_f64(rand::random_range(0.5..1.5))).await;
        }
    }

    fn http_request(&self, request: &RelayedRequest) -> Answered<Request<Body>> {
        let wait =
            request.wait.map(|(index, _)| format!("&index={index}&wait={}ms", request.wait_left().as_millis() + 1));
        let uri = format!("{MOUNT}{}{}", request.target, wait.unwrap_or_default());
        let mut builder = Request::builder().method(&request.method).uri(&uri).header(HOST_HEADER, &self.host);
        let authorization = match &request.login {
            SenderLogin::Anonymous => self.default_token().map(|token| format!("Bearer {token}")),
            SenderLogin::Agent => None,
            SenderLogin::Authorization(value) => Some(value.clone()),
        };
        if uri.len() + authorization.as_ref().map_or(0, String::len) > HEAD_BYTES_MAX {
            return Err(ConsulError::invalid(format!(
                "The URL and the token may have {HEAD_BYTES_MAX} bytes together"
            )));
        }
        if let Some(value) = authorization {
            // A token that fits no header is wrong. It must not count as missing.
            let mut value = HeaderValue::try_from(value).unwrap_or(const { HeaderValue::from_static("?") });
            value.set_sensitive(true);
            builder = builder.header(header::AUTHORIZATION, value);
        }
        if let Some(traceparent) = &request.traceparent {
            builder = builder.header("traceparent", traceparent);
        }
        let built = builder.body(Body::new(Full::new(request.body.clone())));
        built.map_err(|error| ConsulError::invalid(format!("Invalid request: {error}")))
    }
}

/// The reason why another member must be asked.
fn unserved(response: &Response<Bytes>) -> Option<String> {
    match response.headers().get(DOOR_HEADER) {
        Some(value) => (value == "unavailable").then(|| text_of(response)),
        // Clients would read the 404 of another server as an empty answer.
        None => (response.status() == 404 || !response.status().is_client_error())
            .then(|| format!("the status {} is not from a member that serves agents; upgrade it", response.status())),
    }
}

/// Collects a body that is in memory.
pub(crate) async fn whole(response: Response<Body>) -> Response<Bytes> {
    let (head, body) = response.into_parts();
    Response::from_parts(head, body.collect().await.map(Collected::to_bytes).unwrap_or_default())
}

pub(crate) fn text_of(response: &Response<Bytes>) -> String {
    String::from_utf8_lossy(response.body()).into_owned()
}

/// Keeps the headers of Consul's API. They are copied, so that a stored answer holds no buffer of the connection.
fn for_caller(response: Response<Bytes>) -> Response<Bytes> {
    let (head, body) = response.into_parts();
    let mut response = Response::new(body);
    *response.status_mut() = head.status;
    for (name, value) in &head.headers {
        let is_kept = matches!(name.as_str(), "content-type" | "retry-after") || name.as_str().starts_with("x-consul-");
        if is_kept && let Ok(value) = HeaderValue::from_bytes(value.as_bytes()) {
            response.headers_mut().insert(name, value);
        }
    }
    response
}
