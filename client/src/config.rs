//! The settings of a client.
//!
//! Invariants:
//! - Every setting has a default that suits a cluster in one region.

use std::path::PathBuf;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use crate::claim::HoldWatch;
use crate::client::{Client, ClientState};
use crate::copies::Copies;
use crate::endpoints::{Endpoint, Endpoints};
use crate::error::{Error, Result};
use crate::fence_source::FenceSource;
use crate::lease::Keeper;
use crate::login::{Credentials, Login};
use crate::received::Received;
use crate::tasks::Lifeline;
use crate::tls::{Tls, TlsClient};
use crate::write_id::WriteIds;

mod environment;

/// The shortest accepted deadline and timeout.
const DEADLINE_MIN: Duration = Duration::from_millis(1);
/// Longer limits count as this one of 10 years, so that adding them to the clock cannot overflow.
const DEADLINE_MAX: Duration = Duration::from_hours(10 * 365 * 24);

pub(crate) fn bounded(limit: Duration) -> Duration {
    limit.min(DEADLINE_MAX)
}

/// The settings of a new [`Client`]; made by [`Client::builder`]. For errors, see [`ErrorKind`](crate::ErrorKind).
///
/// ```no_run
/// # async fn example() -> quorate::Result<()> {
/// use std::time::Duration;
/// let client = quorate::Client::builder()
///     .endpoints(["127.0.0.1:12379", "127.0.0.1:22379", "127.0.0.1:32379"])
///     .deadline(Duration::from_secs(2))
///     .connect()
///     .await?;
/// # Ok(()) }
/// ```
#[derive(Debug, Clone)]
pub struct ClientBuilder {
    endpoints: Vec<String>,
    /// The endpoints come from the environment, so those of the program replace them.
    has_default_endpoints: bool,
    has_own_thread: bool,
    cache_dir: Option<PathBuf>,
    tls: Option<Tls>,
    pub(crate) credentials: Credentials,
    config: Config,
}

#[derive(Debug, Clone)]
pub(crate) struct Config {
    pub(crate) deadline: Duration,
    pub(crate) connect_timeout: Duration,
    pub(crate) keep_alive_interval: Duration,
    pub(crate) keep_alive_timeout: Duration,
    /// See [`ClientBuilder::spread`].
    pub(crate) spread: Duration,
    pub(crate) batching: bool,
    /// See [`ClientBuilder::stay_at_member`].
    pub(crate) seeks_leader: bool,
    pub(crate) shutdown_wait: Duration,
    #[cfg(feature = "serde")]
    pub(crate) identity_file: Option<PathBuf>,
    /// `None`: all connections are plain text.
    pub(crate) tls: Option<Arc<TlsClient>>,
    pub(crate) login: Arc<Login>,
    pub(crate) received: Arc<Received>,
    pub(crate) fences: Option<Arc<dyn FenceSource>>,
    /// Further metadata of the calls without fences.
    pub(crate) metadata: Option<Arc<http::HeaderMap>>,
}

impl Default for ClientBuilder {
    fn default() -> Self {
        Self {
            endpoints: Vec::new(),
            has_default_endpoints: false,
            has_own_thread: false,
            tls: None,
            cache_dir: None,
            credentials: Credentials::None,
            config: Config {
                deadline: Duration::from_secs(5),
                connect_timeout: Duration::from_secs(1),
                keep_alive_interval: Duration::from_secs(1),
                keep_alive_timeout: Duration::from_secs(2),
                spread: Duration::ZERO,
                batching: true,
                seeks_leader: true,
                shutdown_wait: Duration::from_secs(5),
                #[cfg(feature = "serde")]
                identity_file: None,
                tls: None,
                login: Arc::default(),
                received: Arc::default(),
                fences: None,
                metadata: None,
            },
        }
    }
}

impl ClientBuilder {
    /// Adds members as `host:port`, `http://host:port` or `https://host:port`. One text may name several, separated by
    /// commas. The default port is 2379. One `https://` turns on TLS for all endpoints. The first call replaces the endpoints
    /// of [`from_env`](Self::from_env).
    ///
    /// ```no_run
    /// let builder = quorate::Client::builder().endpoints(["10.0.0.1:2379,10.0.0.2:2379"]);
    /// ```
    #[must_use]
    pub fn endpoints<T: AsRef<str>>(mut self, endpoints: impl IntoIterator<Item = T>) -> Self {
        if std::mem::take(&mut self.has_default_endpoints) {
            self.endpoints.clear();
        }
        for text in endpoints {
            let each = text.as_ref().split(',').map(str::trim).filter(|each| !each.is_empty());
            self.endpoints.extend(each.map(str::to_owned));
        }
        self
    }

    /// Connects with TLS, to all endpoints and to all members that the client learns from others. Without this method,
    /// endpoints with `https://` use `Tls::new()`.
    ///
    /// ```no_run
    /// let tls = quorate::Tls::new().ca_file("ca.crt").identity_files("client.crt", "client.key");
    /// let builder = quorate::Client::builder().endpoints(["10.0.0.1,10.0.0.2"]).tls(tls);
    /// ```
    #[must_use]
    pub fn tls(mut self, tls: Tls) -> Self {
        self.tls = Some(tls);
        self
    }

    /// Logs in with a password, if access control is enabled. The first call does this, and later calls do it again when
    /// the session ends. Use TLS, so that nobody on the way can read the password.
    ///
    /// ```no_run
    /// # async fn example(password: String) -> quorate::Result<()> {
    /// let client = quorate::Client::builder().endpoints(["https://n1"]).user("alice", password).connect().await?;
    /// # Ok(()) }
    /// ```
    #[must_use]
    pub fn user(mut self, name: impl Into<String>, password: impl Into<String>) -> Self {
        self.credentials = Credentials::User { name: name.into(), password: password.into() };
        self
    }

    /// Sends this token with each call: an API token, or the session of a user. It replaces [`Self::user`].
    ///
    /// ```no_run
    /// # async fn example(token: String) -> quorate::Result<()> {
    /// let client = quorate::Client::builder().endpoints(["https://n1"]).token(token).connect().await?;
    /// # Ok(()) }
    /// ```
    #[must_use]
    pub fn token(mut self, token: impl Into<String>) -> Self {
        self.credentials = Credentials::Token(token.into());
        self
    }

    /// Limits the time of each call, with its retries. Default: 5 s. A call can set its own deadline.
    #[must_use]
    pub fn deadline(mut self, deadline: Duration) -> Self {
        self.config.deadline = deadline.clamp(DEADLINE_MIN, DEADLINE_MAX);
        self
    }

    /// Limits the time for opening a connection. Default: 1 s. Raise it for distant members.
    #[must_use]
    pub fn connect_timeout(mut self, timeout: Duration) -> Self {
        self.config.connect_timeout = timeout.clamp(DEADLINE_MIN, DEADLINE_MAX);
        self
    }

    /// Sets how often a connection is probed, and after how long without an answer it counts as broken. Defaults: 1 s
    /// and 2 s.
    ///
    /// ```no_run
    /// use std::time::Duration;
    /// let builder = quorate::Client::builder().probe(Duration::from_secs(10), Duration::from_secs(5));
    /// ```
    #[must_use]
    pub fn probe(mut self, interval: Duration, timeout: Duration) -> Self {
        self.config.keep_alive_interval = interval.clamp(DEADLINE_MIN, DEADLINE_MAX);
        self.config.keep_alive_timeout = timeout.clamp(DEADLINE_MIN, DEADLINE_MAX);
        self
    }

    /// For a client that is one of thousands. The longer an outage lasts, the longer its streams and its probe pause, up
    /// to `within`. So the clients return over this time, and not at once. An attempt also waits longer for its answer.
    /// Such clients renew their leases at common moments, which costs the members less.
    #[doc(hidden)]
    #[must_use]
    pub fn spread(mut self, within: Duration) -> Self {
        self.config.spread = within;
        self
    }

    /// Keeps even a busy client from moving to the leader: for a fleet, and for tests of the followers.
    #[doc(hidden)]
    #[must_use]
    pub fn stay_at_member(mut self) -> Self {
        self.config.seeks_leader = false;
        self
    }

    /// Lets reads of ranges see the old copy of a subtree that has moved to another cluster.
    #[doc(hidden)]
    #[must_use]
    pub fn old_copies(mut self) -> Self {
        let flag = (http::HeaderName::from_static("quorate-old-copy"), http::HeaderValue::from_static("1"));
        self.config.metadata = Some(Arc::new([flag].into_iter().collect()));
        self
    }

    /// Gives each write of keys the fences that `source` names.
    #[doc(hidden)]
    #[must_use]
    pub fn fences(mut self, source: impl FenceSource + 'static) -> Self {
        self.config.fences = Some(Arc::new(source));
        self
    }

    /// Lets concurrent calls share messages: gets, puts, deletes, ranges and transactions. Default: true. Without
    /// batching each call is a request of its own, which is easier to follow in a trace.
    #[must_use]
    pub fn batching(mut self, batching: bool) -> Self {
        self.config.batching = batching;
        self
    }

    /// Sets how long [`Client::close`] waits for work under locks. Default: 5 s.
    #[must_use]
    pub fn shutdown_wait(mut self, limit: Duration) -> Self {
        self.config.shutdown_wait = bounded(limit);
        self
    }

    /// Runs the tasks of the client on a thread of its own, instead of the runtime that creates it. Use this for a
    /// static client that several runtimes share, and if the runtime does not run all the time.
    #[must_use]
    pub fn own_thread(mut self) -> Self {
        self.has_own_thread = true;
        self
    }

    /// Stores the last state of each reflector, configuration and service in this folder. During an outage,
    /// [`connect`](Self::connect) then succeeds, and they open from their copies. A refusal opens no copy.
    ///
    /// Processes may share the folder. The files are not encrypted; on Unix, only their owner may read them.
    #[must_use]
    pub fn cache_dir(mut self, folder: impl Into<PathBuf>) -> Self {
        self.cache_dir = Some(folder.into());
        self
    }

    /// Names the file with the secret keys that open the sealed values of typed configurations. The default is the
    /// variable `QUORATE_IDENTITY_FILE`.
    #[cfg(feature = "sealed")]
    #[must_use]
    pub fn identity_file(mut self, file: impl Into<PathBuf>) -> Self {
        self.config.identity_file = Some(file.into());
        self
    }

    /// Creates the client and waits until a member has answered. If none answers within the deadline, this is an error:
    /// check the endpoints, or call again later. With a [`cache_dir`](Self::cache_dir), the client starts as interrupted.
    ///
    /// ```no_run
    /// # async fn example() -> quorate::Result<()> {
    /// let client = quorate::Client::builder().endpoints(["127.0.0.1:2379"]).connect().await?;
    /// # Ok(()) }
    /// ```
    pub async fn connect(self) -> Result<Client> {
        let client = self.build()?;
        client.first_contact().await?;
        Ok(client)
    }

    /// Creates the client without waiting for a connection. The first call opens one. Without
    /// [`own_thread`](Self::own_thread), this method must run within a tokio runtime, which then runs the client's tasks.
    /// Certificates and keys that cannot be used are an error.
    pub fn build(mut self) -> Result<Client> {
        let (lifeline, runtime) = if self.has_own_thread { Lifeline::of_new_thread()? } else { Lifeline::of_caller()? };
        if self.endpoints.is_empty() {
            return Err(Error::invalid("no endpoint is given; name at least one as \"host:port\""));
        }
        let is_secure = self.tls.is_some() || self.endpoints.iter().any(|endpoint| endpoint.starts_with("https://"));
        if is_secure {
            self.config.tls = Some(Arc::new(TlsClient::new(self.tls.unwrap_or_default())?));
        }
        self.config.login = Arc::new(Login::new(self.credentials)?);
        // Clones of a builder must not share the count.
        self.config.received = Arc::default();
        let mut endpoints = Vec::new();
        for address in &self.endpoints {
            endpoints.push(Arc::new(Endpoint::new(address, &self.config, &runtime)?));
        }
        let client = Client(Arc::new(ClientState {
            endpoints: Endpoints::new(endpoints, self.config.clone()),
            ids: Arc::new(WriteIds::new()),
            config: self.config,
            cluster_id: AtomicU64::new(0),
            keeper: Keeper::default(),
            hold_watch: HoldWatch::default(),
            copies: OnceLock::new(),
            warned_jobs: parking_lot::Mutex::default(),
            runtime,
            lifeline,
            shutdown: Arc::default(),
        }));
        client.0.endpoints.outage.attach(&client.0);
        if let Some(folder) = self.cache_dir {
            client.0.copies.get_or_init(|| Copies::new(&client, folder));
        }
        Ok(client)
    }
}
