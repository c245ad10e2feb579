//! The health checks of an instance.

use std::time::Duration;

use quorate_proto::v1;

use crate::types::milliseconds;

/// The kind of a [`HealthCheck`].
///
/// ```no_run
/// # fn example(check: quorate::HealthCheck) {
/// if let quorate::CheckKind::Http(url) = &check.kind { println!("GET {url}"); }
/// # }
/// ```
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum CheckKind {
    /// A GET of this URL: 2xx is passing, 429 is a warning, anything else is critical.
    Http(String),
    /// A TCP connection to this `host:port`.
    Tcp(String),
    /// A call of `grpc.health.v1` at `host:port` or `host:port/service`.
    Grpc(String),
    /// The instance reports its health itself, at least this often.
    Ttl(Duration),
}

/// A health check that the cluster makes.
///
/// ```no_run
/// use std::time::Duration;
/// use quorate::HealthCheck;
/// let check = HealthCheck::http("http://10.0.0.7:8080/health")
///     .interval(Duration::from_secs(5))
///     .failures(2)
///     .remove_after(Duration::from_secs(600));
/// ```
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct HealthCheck {
    /// The kind of the check.
    pub kind: CheckKind,
    /// The time between two checks; by default 10 s.
    pub interval: Option<Duration>,
    /// The longest wait for an answer; by default 5 s, or the interval if that is shorter.
    pub timeout: Option<Duration>,
    /// The number of successes in a row that make the instance passing; 0 means the default, 1.
    pub passes: u32,
    /// The number of failures in a row that make the instance critical; 0 means the default, 3.
    pub failures: u32,
    /// The instance is deregistered after it was critical for this time.
    pub remove_after: Option<Duration>,
    /// The id, which is unique within the instance; empty for none.
    pub id: String,
    /// The title, for operators.
    pub name: String,
    /// The description, for operators.
    pub notes: String,
    /// A check with TLS accepts any certificate.
    pub tls_skip_verify: bool,
    /// The name that the certificate must have; empty for the host of the check.
    pub tls_server_name: String,
    /// A gRPC check uses TLS.
    pub grpc_tls: bool,
}

impl HealthCheck {
    /// Sends a GET to this URL.
    pub fn http(url: impl Into<String>) -> Self {
        Self::new(CheckKind::Http(url.into()))
    }

    /// Connects to this `host:port`.
    pub fn tcp(address: impl Into<String>) -> Self {
        Self::new(CheckKind::Tcp(address.into()))
    }

    /// Calls `grpc.health.v1` at `host:port` or `host:port/service`.
    ///
    /// ```no_run
    /// let check = quorate::HealthCheck::grpc("10.0.0.7:8080/shop.Orders");
    /// ```
    pub fn grpc(target: impl Into<String>) -> Self {
        Self::new(CheckKind::Grpc(target.into()))
    }

    /// Expects the instance to report its health at least this often, with
    /// [`Registration::report`](crate::Registration::report).
    pub fn ttl(ttl: Duration) -> Self {
        Self::new(CheckKind::Ttl(ttl))
    }

    /// Sets the time between two checks: 1 s to a day.
    #[must_use]
    pub fn interval(mut self, interval: Duration) -> Self {
        self.interval = Some(interval);
        self
    }

    /// Sets the longest wait for an answer: 100 ms to the interval, at most a minute.
    #[must_use]
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.timeout = Some(timeout);
        self
    }

    /// Sets the number of successes in a row that make the instance passing: 1 to 100.
    #[must_use]
    pub fn passes(mut self, passes: u32) -> Self {
        self.passes = passes;
        self
    }

    /// Sets the number of failures in a row that make the instance critical: 1 to 100.
    #[must_use]
    pub fn failures(mut self, failures: u32) -> Self {
        self.failures = failures;
        self
    }

    /// Deregisters the instance after it was critical for this time: 10 s or more.
    #[must_use]
    pub fn remove_after(mut self, after: Duration) -> Self {
        self.remove_after = Some(after);
        self
    }

    /// Sets the id. With it, [`Client::report_check`](crate::Client::report_check) reports for this TTL check alone.
    #[must_use]
    pub fn id(mut self, id: impl Into<String>) -> Self {
        self.id = id.into();
        self
    }

    /// Sets the title: at most 1 024 bytes.
    #[must_use]
    pub fn name(mut self, name: impl Into<String>) -> Self {
        self.name = name.into();
        self
    }

    /// Sets the description: at most 1 024 bytes.
    #[must_use]
    pub fn notes(mut self, notes: impl Into<String>) -> Self {
        self.notes = notes.into();
        self
    }

    /// Accepts any certificate of the instance.
    #[must_use]
    pub fn tls_skip_verify(mut self) -> Self {
        self.tls_skip_verify = true;
        self
    }

    /// Expects this name in the certificate, instead of the host of the check.
    #[must_use]
    pub fn tls_server_name(mut self, name: impl Into<String>) -> Self {
        self.tls_server_name = name.into();
        self
    }

    /// Makes a gRPC check use TLS.
    #[must_use]
    pub fn grpc_tls(mut self) -> Self {
        self.grpc_tls = true;
        self
    }

    fn new(kind: CheckKind) -> Self {
        Self {
            kind,
            interval: None,
            timeout: None,
            passes: 0,
            failures: 0,
            remove_after: None,
            id: String::new(),
            name: String::new(),
            notes: String::new(),
            tls_skip_verify: false,
            tls_server_name: String::new(),
            grpc_tls: false,
        }
    }

    pub(super) fn wire(&self) -> v1::HealthCheck {
        use v1::health_check::Kind;
        v1::HealthCheck {
            kind: Some(match &self.kind {
                CheckKind::Http(url) => Kind::Http(url.clone()),
                CheckKind::Tcp(address) => Kind::Tcp(address.clone()),
                CheckKind::Grpc(target) => Kind::Grpc(target.clone()),
                CheckKind::Ttl(ttl) => Kind::TtlMs(milliseconds(*ttl)),
            }),
            interval_ms: self.interval.map_or(0, milliseconds),
            timeout_ms: self.timeout.map_or(0, milliseconds),
            passes: self.passes,
            failures: self.failures,
            remove_after_ms: self.remove_after.map_or(0, milliseconds),
            id: self.id.clone(),
            name: self.name.clone(),
            notes: self.notes.clone(),
            tls_skip_verify: self.tls_skip_verify,
            tls_server_name: self.tls_server_name.clone(),
            grpc_tls: self.grpc_tls,
            ..Default::default()
        }
    }

    /// `None` for a kind that this client does not know.
    pub(super) fn of(wire: v1::HealthCheck) -> Option<Self> {
        use v1::health_check::Kind;
        let some = |ms: u64| (ms > 0).then(|| Duration::from_millis(ms));
        Some(Self {
            kind: match wire.kind? {
                Kind::Http(url) => CheckKind::Http(url),
                Kind::Tcp(address) => CheckKind::Tcp(address),
                Kind::Grpc(target) => CheckKind::Grpc(target),
                Kind::TtlMs(ms) => CheckKind::Ttl(Duration::from_millis(ms)),
            },
            interval: some(wire.interval_ms),
            timeout: some(wire.timeout_ms),
            passes: wire.passes,
            failures: wire.failures,
            remove_after: some(wire.remove_after_ms),
            id: wire.id,
            name: wire.name,
            notes: wire.notes,
            tls_skip_verify: wire.tls_skip_verify,
            tls_server_name: wire.tls_server_name,
            grpc_tls: wire.grpc_tls,
        })
    }
}
