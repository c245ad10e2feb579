//! The endpoints of the cluster, and the choice between them.
//!
//! Invariants:
//! - A client stays with one endpoint until it fails, then takes the next one that is not resting. If all are resting,
//!   it takes the one that is ready first, so there is always an endpoint to try. A busy client also moves to the leader.
//! - An endpoint that fails gets a new connection, because its address may lead to several members, as a Service of
//!   Kubernetes or a name with several addresses does. Calls and streams on the old connection go on.

use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quorate_proto::v1;
use tokio::runtime::Handle;
use tokio::time::Instant;
use tonic::transport::Channel;

use crate::batch_stream::BatchStream;
use crate::call::ATTEMPT_PART;
use crate::config::Config;
use crate::error::{Error, Reason, Result};
use crate::login::{Login, MemberChannel};
use crate::outage::Outage;
use crate::transport::{self, Addresses};

mod leader;

/// The port of the native API.
const DEFAULT_PORT: u16 = 2379;
/// The largest accepted answer: a batch of 4 MiB pages, or a large transaction.
pub(crate) const ANSWER_BYTES_MAX: usize = 64 << 20;
/// The number of bytes that a member may send ahead on one stream.
const STREAM_WINDOW_BYTES: u32 = 2 << 20;
/// The largest window of HTTP/2, so that unread watches do not block other calls. The HTTP/2 library also closes a
/// connection when unread small frames cost more than half of this window.
const CONNECTION_WINDOW_BYTES: u32 = (1 << 31) - 1;
/// The shortest and the longest rest of an endpoint after a failure.
const REST_MIN: Duration = Duration::from_millis(100);
const REST_MAX: Duration = Duration::from_secs(5);
/// A timeout replaces only a connection of this age. Otherwise short deadlines could prevent every handshake.
const RECONNECT_AGE: Duration = Duration::from_secs(1);

/// The connection to one member.
pub(crate) struct Endpoint {
    /// `host:port`.
    pub(crate) address: String,
    /// Without credentials.
    pub(crate) plain_channel: Channel,
    pub(crate) channel: MemberChannel,
    pub(crate) login: Arc<Login>,
    batch_stream: Mutex<Option<Arc<BatchStream>>>,
    pub(crate) addresses: Addresses,
    runtime: Handle,
    created: Instant,
}

macro_rules! service {
    ($name:ident, $module:ident, $client:ident) => {
        pub(crate) fn $name(&self) -> v1::$module::$client<MemberChannel> {
            v1::$module::$client::new(self.channel.clone()).max_decoding_message_size(ANSWER_BYTES_MAX)
        }
    };
}

impl Endpoint {
    pub(crate) fn new(address: &str, config: &Config, runtime: &Handle) -> Result<Self> {
        Self::with_addresses(address, config, runtime, Addresses::default())
    }

    fn with_addresses(address: &str, config: &Config, runtime: &Handle, addresses: Addresses) -> Result<Self> {
        // The channel starts a task.
        let _runtime = runtime.enter();
        let address = parse(address, config.tls.is_some())?;
        let malformed = |error: &dyn Display| Error::invalid(format!("the endpoint {address:?} is malformed: {error}"));
        // Requests name the scheme of the origin. The connection does not depend on it.
        let scheme = if config.tls.is_some() { "https" } else { "http" };
        let origin = format!("{scheme}://{address}").parse::<http::Uri>().map_err(|error| malformed(&error))?;
        let endpoint = tonic::transport::Endpoint::from_shared(format!("http://{address}"))
            .and_then(|endpoint| endpoint.user_agent(concat!("quorate/", env!("CARGO_PKG_VERSION"))))
            .map_err(|error| malformed(&error))?
            .origin(origin)
            .http2_keep_alive_interval(config.keep_alive_interval)
            .keep_alive_timeout(config.keep_alive_timeout)
            .keep_alive_while_idle(true)
            .initial_stream_window_size(STREAM_WINDOW_BYTES)
            .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
            // By default, the library counts frames that arrive for cancelled calls, and closes the connection after 1
            // 024.
            .http2_max_local_error_reset_streams(None);
        let (channel, login) = (transport::channel(&endpoint, config, &addresses), Arc::clone(&config.login));
        let (plain_channel, channel) = (channel.plain.clone(), MemberChannel::new(channel, &login));
        let (batch_stream, runtime, created) = (Mutex::default(), runtime.clone(), Instant::now());
        Ok(Self { address, plain_channel, channel, login, batch_stream, addresses, runtime, created })
    }

    /// The same connection, for single requests with this metadata.
    pub(crate) fn with_metadata(&self, metadata: &Arc<http::HeaderMap>) -> Self {
        Self {
            address: self.address.clone(),
            plain_channel: self.plain_channel.clone(),
            channel: self.channel.with_metadata(metadata),
            login: Arc::clone(&self.login),
            batch_stream: Mutex::default(),
            addresses: self.addresses.clone(),
            runtime: self.runtime.clone(),
            created: self.created,
        }
    }

    service!(kv, kv_client, KvClient);
    service!(watch, watch_client, WatchClient);
    service!(lease, lease_client, LeaseClient);
    service!(cluster, cluster_client, ClusterClient);
    service!(lock, lock_client, LockClient);
    service!(election, election_client, ElectionClient);
    service!(config, config_client, ConfigClient);
    service!(admin, admin_client, AdminClient);
    service!(batch, batch_client, BatchClient);
    service!(discovery, discovery_client, DiscoveryClient);
    service!(auth, auth_client, AuthClient);

    /// Reads the status of the member, which also serves as its greeting.
    pub(crate) async fn status(&self, request: tonic::Request<v1::StatusRequest>) -> Result<v1::StatusResponse> {
        let status = self.admin().status(request).await.map_err(|status| self.error(&status))?.into_inner();
        self.channel.greeting.saw(&status);
        Ok(status)
    }

    /// Converts a status of this member.
    pub(crate) fn error(&self, status: &tonic::Status) -> Error {
        self.login.explain(Error::from_status(status, &self.address), false)
    }

    /// The batch stream that concurrent calls share. Once its credentials are refused, new calls get a new stream.
    pub(crate) fn batch_stream(&self) -> Arc<BatchStream> {
        let mut current = self.batch_stream.lock();
        if let Some(stream) = current.as_ref().filter(|stream| !stream.is_refused()) {
            return Arc::clone(stream);
        }
        let new = BatchStream::new(self.batch(), &self.login, &self.address, &self.runtime);
        Arc::clone(current.insert(Arc::new(new)))
    }
}

/// Parses an endpoint as users write it, into `host:port`. A client uses TLS for all endpoints or for none, so a scheme
/// must fit `is_secure`.
fn parse(given: &str, is_secure: bool) -> Result<String> {
    let (scheme, bare) = given.split_once("://").map_or((None, given), |(scheme, bare)| (Some(scheme), bare));
    let bare = bare.strip_suffix('/').unwrap_or(bare);
    // The part before an `@` may be a password.
    let shown = given.rsplit_once('@').map_or_else(|| given.to_owned(), |(_, host)| format!("…@{host}"));
    let wrong = |why: &str| Error::invalid(format!("the endpoint {shown:?} {why}; write it as \"host:port\""));
    match (scheme, is_secure) {
        (None, _) | (Some("http"), false) | (Some("https"), true) => {}
        (Some("http"), true) => return Err(wrong("is for plain text, but this client uses TLS")),
        (Some("https"), false) => return Err(wrong("is for TLS, but this client has no TLS settings")),
        (Some(_), _) => return Err(wrong("has a scheme other than http and https")),
    }
    let uri: http::Uri = format!("http://{bare}").parse().map_err(|_| wrong("is malformed"))?;
    if uri.path() != "/" || uri.query().is_some() {
        return Err(wrong("has a path"));
    }
    let authority = uri.authority().ok_or_else(|| wrong("has no host"))?;
    // The parser drops a fragment, so the text must be compared with the authority.
    if authority.host().is_empty() || authority.as_str().contains('@') || authority.as_str() != bare {
        return Err(wrong("is malformed"));
    }
    match authority.as_str().strip_prefix(authority.host()) {
        Some("") => Ok(format!("{bare}:{DEFAULT_PORT}")),
        Some(port) if port.strip_prefix(':').is_some_and(is_port) => Ok(bare.to_owned()),
        _ => Err(wrong("has an invalid port")),
    }
}

/// Accepts digits only. `u16::from_str` would also accept a leading plus sign.
fn is_port(text: &str) -> bool {
    text.bytes().all(|byte| byte.is_ascii_digit()) && text.parse::<u16>().is_ok()
}

/// All endpoints, and the current choice.
pub(crate) struct Endpoints {
    all: Vec<Mutex<Arc<Endpoint>>>,
    choice: Mutex<Choice>,
    search: Mutex<leader::LeaderSearch>,
    config: Config,
    pub(crate) outage: Outage,
}

struct Choice {
    current: usize,
    health: Vec<EndpointHealth>,
}

#[derive(Clone, Default)]
struct EndpointHealth {
    failures: u32,
    rest_until: Option<Instant>,
    /// The attempts in a row that have ended with [`Error::Tls`].
    tls_faults: usize,
    /// Each address of the endpoint has had such an attempt.
    has_tls_fault: bool,
}

impl Endpoints {
    /// `all` must not be empty.
    pub(crate) fn new(all: Vec<Arc<Endpoint>>, config: Config) -> Self {
        let choice = Choice {
            current: rand::random_range(0..all.len().max(1)),
            health: vec![EndpointHealth::default(); all.len()],
        };
        Self {
            all: all.into_iter().map(Mutex::new).collect(),
            choice: Mutex::new(choice),
            search: Mutex::default(),
            config,
            outage: Outage::default(),
        }
    }

    pub(crate) fn all(&self) -> impl Iterator<Item = Arc<Endpoint>> {
        self.all.iter().map(|endpoint| endpoint.lock().clone())
    }

    pub(crate) fn is_single(&self) -> bool {
        self.all.len() == 1
    }

    /// The endpoint for the next request.
    pub(crate) fn pick(&self) -> Arc<Endpoint> {
        let mut choice = self.choice.lock();
        choice.choose(Instant::now());
        self.all[choice.current].lock().clone()
    }

    /// The endpoint has answered.
    pub(crate) fn succeeded(&self, endpoint: &Arc<Endpoint>) {
        if let Some(at) = self.index(endpoint) {
            self.choice.lock().health[at] = EndpointHealth::default();
        }
    }

    /// The endpoint caused this error. The client switches to another endpoint if the endpoint itself has failed.
    pub(crate) fn failed(&self, endpoint: &Arc<Endpoint>, error: &Error) {
        self.outage.suspect(error);
        let broken = match error {
            Error::Unreachable { .. } | Error::Tls { .. } | Error::Protocol { .. } => true,
            Error::Refused(refusal) => match refusal.reason {
                Reason::ShuttingDown | Reason::MemberFailed => true,
                Reason::NoQuorum | Reason::Deadline => false,
                _ => return self.succeeded(endpoint),
            },
            _ => return,
        };
        let Some(at) = self.index(endpoint) else { return };
        let mut choice = self.choice.lock();
        let now = Instant::now();
        let health = &mut choice.health[at];
        health.rest(broken, now);
        health.tls_faults = if matches!(error, Error::Tls { .. }) { health.tls_faults.saturating_add(1) } else { 0 };
        health.has_tls_fault = health.tls_faults >= endpoint.addresses.count();
        choice.choose(now);
        let cannot_serve =
            matches!(error.reason(), Some(Reason::NoQuorum | Reason::ShuttingDown | Reason::MemberFailed));
        if cannot_serve || now >= endpoint.created + RECONNECT_AGE {
            self.replace(at, endpoint);
        }
    }

    /// Gives an endpoint a new connection, which opens at its first request.
    fn replace(&self, at: usize, old: &Endpoint) {
        // The address was accepted before.
        if let Ok(new) = Endpoint::with_addresses(&old.address, &self.config, &old.runtime, old.addresses.successor()) {
            *self.all[at].lock() = Arc::new(new);
        }
    }

    /// The shortest pause of a stream or the probe after this many failures in a row. Each endpoint gets an attempt
    /// between two pauses, so a member that stays down costs no further one.
    pub(crate) fn spread_after(&self, failures: u32) -> Duration {
        if !usize::try_from(failures).is_ok_and(|failures| failures.is_multiple_of(self.all.len())) {
            return Duration::ZERO;
        }
        (self.outage.age() / 2).min(self.config.spread).mul_f64(rand::random_range(0.5..1.0))
    }

    /// How long a client of a fleet waits for a member, which may be busy with the others. A new connection would add to
    /// that load. Zero for all other clients.
    pub(crate) fn patience(&self) -> Duration {
        self.config.spread.mul_f64(ATTEMPT_PART)
    }

    /// Whether no endpoint is left that could serve the call: after its last attempt, each had a TLS fault. Only people
    /// can correct these, so a call does not wait. The error must have been reported to `failed`.
    pub(crate) fn is_final(&self, error: &Error) -> bool {
        matches!(error, Error::Tls { .. }) && self.choice.lock().health.iter().all(|health| health.has_tls_fault)
    }

    /// `None` for a connection that was replaced. It says nothing about the present one.
    fn index(&self, endpoint: &Arc<Endpoint>) -> Option<usize> {
        self.all.iter().position(|each| Arc::ptr_eq(&each.lock(), endpoint))
    }
}

impl Choice {
    /// Switches to another endpoint if the current one is resting.
    fn choose(&mut self, now: Instant) {
        let count = self.health.len();
        let ready = (0..count).map(|step| (self.current + step) % count).find(|at| self.health[*at].is_ready(now));
        let rested = || (0..count).min_by_key(|at| self.health[*at].rest_until);
        if let Some(at) = ready.or_else(rested) {
            self.current = at;
        }
    }
}

impl EndpointHealth {
    fn is_ready(&self, now: Instant) -> bool {
        self.rest_until.is_none_or(|until| until <= now)
    }

    /// An endpoint that fails repeatedly rests longer each time. One that only lacks a quorum is tried again soon.
    fn rest(&mut self, broken: bool, now: Instant) {
        let longest = if broken {
            self.failures = self.failures.saturating_add(1);
            REST_MIN.saturating_mul(1 << self.failures.min(6)).min(REST_MAX)
        } else {
            REST_MIN
        };
        self.rest_until = Some(now + longest.mul_f64(rand::random_range(0.5..1.0)));
    }
}

#[cfg(test)]
mod fuzz;
#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn endpoints_are_read_as_people_write_them() {
        for (given, read) in [
            ("127.0.0.1:2379", "127.0.0.1:2379"),
            ("http://db.example:99/", "db.example:99"),
            ("db.example", "db.example:2379"),
            ("[::1]:2379", "[::1]:2379"),
        ] {
            assert_eq!(parse(given, false).unwrap(), read);
        }
        for wrong in ["", "https://a:1", "ftp://a:1", "a:b", "a:", "a:99999", "a/b", "a b", "me@a:1"] {
            let error = parse(wrong, false).unwrap_err().to_string();
            assert!(error.contains("host:port"), "{wrong}: {error}");
        }
        assert_eq!(parse("https://db.example/", true).unwrap(), "db.example:2379");
        assert_eq!(parse("db.example:1", true).unwrap(), "db.example:1");
        assert!(parse("http://db.example", true).unwrap_err().to_string().contains("plain text"));
    }

    #[tokio::test(start_paused = true)]
    async fn a_member_that_cannot_serve_is_connected_again_once() {
        let client = crate::Client::builder().endpoints(["127.0.0.1:1"]).build().unwrap();
        let endpoints = &client.state().endpoints;
        let replaces = |endpoint: &Arc<Endpoint>, reason| {
            let before = endpoints.pick();
            endpoints.failed(endpoint, &Error::refused(reason, crate::Happened::No, "", ""));
            !Arc::ptr_eq(&before, &endpoints.pick())
        };
        let first = endpoints.pick();
        assert!(!replaces(&first, Reason::PermissionDenied));
        assert!(replaces(&first, Reason::NoQuorum));
        assert!(!replaces(&first, Reason::NoQuorum), "another call on the old connection has failed");
        assert!(!replaces(&endpoints.pick(), Reason::Deadline), "the new one may still be connecting");
        tokio::time::advance(RECONNECT_AGE).await;
        assert!(replaces(&endpoints.pick(), Reason::Deadline));
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_client_of_a_fleet_pauses_longer_as_an_outage_lasts_and_only_after_it_has_tried_each_endpoint() {
        let seconds = Duration::from_secs;
        let builder = || crate::Client::builder().endpoints(["127.0.0.1:1", "127.0.0.1:2", "127.0.0.1:3"]);
        let clients = [builder(), builder().spread(seconds(10))].map(|builder| builder.build().unwrap());
        let [usual, of_fleet] = clients.each_ref().map(|client| &client.state().endpoints);
        for endpoints in [usual, of_fleet] {
            endpoints.outage.suspect(&Error::refused(Reason::NoQuorum, crate::Happened::No, "", ""));
        }
        for (passed, longest) in [(0, 0), (4, 2), (6, 5), (600, 10)] {
            tokio::time::advance(seconds(passed)).await;
            assert!((seconds(longest) / 2..=seconds(longest)).contains(&of_fleet.spread_after(6)), "{passed}");
            assert_eq!([of_fleet.spread_after(4), of_fleet.spread_after(5), usual.spread_after(6)], [seconds(0); 3]);
        }
        of_fleet.outage.end();
        assert_eq!(of_fleet.spread_after(6), seconds(0));
    }

    fn choice(count: usize) -> Choice {
        Choice { current: 0, health: vec![EndpointHealth::default(); count] }
    }

    #[test]
    fn a_failed_endpoint_is_left_until_it_has_rested() {
        let (mut choice, now) = (choice(3), Instant::now());
        choice.health[0].rest(true, now);
        choice.choose(now);
        assert_eq!(choice.current, 1);
        choice.choose(now + REST_MAX);
        assert_eq!(choice.current, 1, "it stays where it works");
    }

    #[test]
    fn when_all_rest_the_one_that_is_ready_first_is_taken() {
        let (mut choice, now) = (choice(2), Instant::now());
        choice.current = 1;
        choice.health[0].rest(false, now);
        for _ in 0..6 {
            choice.health[1].rest(true, now);
        }
        choice.choose(now);
        assert_eq!(choice.current, 0);
    }
}
