//! The settings of a client.
//!
//! Invariants:
//! - Every setting has a default that suits a cluster in one region.

use std::sync::Arc;
use std::time::Duration;

use tokio::runtime::Handle;

use crate::claim::HoldWatch;
use crate::client::{Client, ClientState};
use crate::endpoints::{Endpoint, Endpoints};
use crate::error::{Error, Result};
use crate::lease::Keeper;
use crate::login::{Credentials, Login};
use crate::tls::{Tls, TlsClient};
use crate::write_id::WriteIds;

mod environment;

/// The shortest accepted deadline and timeout.
const DEADLINE_MIN: Duration = Duration::from_millis(1);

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
    pub(crate) batching: bool,
    /// `None`: all connections are plain text.
    pub(crate) tls: Option<Arc<TlsClient>>,
    pub(crate) login: Arc<Login>,
}

impl Default for ClientBuilder {
    fn default() -> Self {
        Self {
            endpoints: Vec::new(),
            tls: None,
            credentials: Credentials::None,
            config: Config {
                deadline: Duration::from_secs(5),
                connect_timeout: Duration::from_secs(1),
                keep_alive_interval: Duration::from_secs(1),
                keep_alive_timeout: Duration::from_secs(2),
                batching: true,
                tls: None,
                login: Arc::default(),
            },
        }
    }
}

impl ClientBuilder {
    /// Adds members as `host:port`, `http://host:port` or `https://host:port`. One text may name several, separated by
    /// commas. The default port is 2379. One `https://` turns on TLS for all endpoints.
    ///
    /// ```no_run
    /// let builder = quorate::Client::builder().endpoints(["10.0.0.1:2379,10.0.0.2:2379"]);
    /// ```
    #[must_use]
    pub fn endpoints<T: AsRef<str>>(mut self, endpoints: impl IntoIterator<Item = T>) -> Self {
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
        self.config.deadline = deadline.max(DEADLINE_MIN);
        self
    }

    /// Limits the time for opening a connection. Default: 1 s. Raise it for distant members.
    #[must_use]
    pub fn connect_timeout(mut self, timeout: Duration) -> Self {
        self.config.connect_timeout = timeout.max(DEADLINE_MIN);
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
        self.config.keep_alive_interval = interval.max(DEADLINE_MIN);
        self.config.keep_alive_timeout = timeout.max(DEADLINE_MIN);
        self
    }

    /// Lets concurrent calls share messages: gets, puts, deletes, ranges and transactions. Default: true. Without
    /// batching each call is a request of its own, which is easier to follow in a trace.
    #[must_use]
    pub fn batching(mut self, batching: bool) -> Self {
        self.config.batching = batching;
        self
    }

    /// Creates the client and waits until a member has answered. If none answers within the deadline, this is an error:
    /// check the endpoints, or call again later.
    ///
    /// ```no_run
    /// # async fn example() -> quorate::Result<()> {
    /// let client = quorate::Client::builder().endpoints(["127.0.0.1:2379"]).connect().await?;
    /// # Ok(()) }
    /// ```
    pub async fn connect(self) -> Result<Client> {
        let client = self.build()?;
        client.status().await?;
        Ok(client)
    }

    /// Creates the client without waiting for a connection. The first call opens one. This method must run within a
    /// tokio runtime, which then runs the client's tasks. Certificates and keys that cannot be used are an error.
    pub fn build(mut self) -> Result<Client> {
        let runtime = Handle::try_current()
            .map_err(|_| Error::invalid("a client needs a tokio runtime; call this from async code"))?;
        if self.endpoints.is_empty() {
            return Err(Error::invalid("no endpoint is given; name at least one as \"host:port\""));
        }
        let is_secure = self.tls.is_some() || self.endpoints.iter().any(|endpoint| endpoint.starts_with("https://"));
        if is_secure {
            self.config.tls = Some(Arc::new(TlsClient::new(self.tls.unwrap_or_default())?));
        }
        self.config.login = Arc::new(Login::new(self.credentials)?);
        let mut endpoints = Vec::new();
        for address in &self.endpoints {
            endpoints.push(Arc::new(Endpoint::new(address, &self.config, &runtime)?));
        }
        Ok(Client(Arc::new(ClientState {
            endpoints: Endpoints::new(endpoints, self.config.clone()),
            ids: Arc::new(WriteIds::new()),
            config: self.config,
            keeper: Keeper::default(),
            hold_watch: HoldWatch::default(),
            runtime,
        })))
    }
}
