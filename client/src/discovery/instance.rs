//! An instance of a service: its address, its health and its health checks.
//!
//! Invariants:
//! - Fields that only the cluster sets (revisions, lease, `expired`, `malformed`, `absent`, `consul_id`) are never sent
//!   to it.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use quorate_proto::{LeaseId, Revision, v1};

use crate::types::milliseconds;

/// The default weight of an instance.
const WEIGHT_DEFAULT: u32 = 100;

/// The health of an instance, from best to worst.
///
/// ```no_run
/// # async fn example(client: quorate::Client) -> quorate::Result<()> {
/// let all = client.service("orders").worst(quorate::Health::Maintenance).resolve().await?;
/// println!("{} are healthy", all.instances.iter().filter(|each| each.health == quorate::Health::Passing).count());
/// # Ok(()) }
/// ```
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Health {
    /// Not given. A new registration then counts as passing, or as critical until its first check.
    Unspecified,
    /// The instance serves calls.
    Passing,
    /// The instance serves calls, but needs attention.
    Warning,
    /// The instance should not get calls.
    Critical,
    /// An operator has taken the instance out of service.
    Maintenance,
}

impl Health {
    pub(crate) fn wire(self) -> i32 {
        match self {
            Self::Unspecified => v1::Health::Unspecified,
            Self::Passing => v1::Health::Passing,
            Self::Warning => v1::Health::Warning,
            Self::Critical => v1::Health::Critical,
            Self::Maintenance => v1::Health::Maintenance,
        }
        .into()
    }

    pub(crate) fn of(wire: i32) -> Self {
        match v1::Health::try_from(wire) {
            Ok(v1::Health::Passing) => Self::Passing,
            Ok(v1::Health::Warning) => Self::Warning,
            Ok(v1::Health::Critical) => Self::Critical,
            Ok(v1::Health::Maintenance) => Self::Maintenance,
            Ok(v1::Health::Unspecified) | Err(_) => Self::Unspecified,
        }
    }
}

impl fmt::Display for Health {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Unspecified => "unspecified",
            Self::Passing => "passing",
            Self::Warning => "warning",
            Self::Critical => "critical",
            Self::Maintenance => "maintenance",
        })
    }
}

/// An instance of a service. Build one to register it; the cluster returns the same type.
///
/// ```no_run
/// # async fn example(client: quorate::Client) -> quorate::Result<()> {
/// use quorate::{HealthCheck, Instance};
/// let instance = Instance::new("orders", "orders-1")
///     .address("10.0.0.7")
///     .port(8080)
///     .tag("canary")
///     .metadata("version", "2.4")
///     .zone("eu-1")
///     .check(HealthCheck::grpc("10.0.0.7:8080"));
/// let registration = client.register(instance).await?;
/// # Ok(()) }
/// ```
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Instance {
    /// The service that the instance belongs to.
    pub service: String,
    /// The id, which is unique within the service.
    pub id: String,
    /// The IP address or host name.
    pub address: String,
    /// The port.
    pub port: u16,
    /// The tags, by which callers can select instances.
    pub tags: Vec<String>,
    /// Additional information for callers.
    pub metadata: BTreeMap<String, String>,
    /// The share of the calls, relative to the other instances.
    pub weight: u32,
    /// The zone; empty for none.
    pub zone: String,
    /// The current health: the worst of the instance's own report and its checks.
    pub health: Health,
    /// The reason for the health, for operators.
    pub health_note: String,
    /// The health checks.
    pub checks: Vec<HealthCheck>,
    /// The revision at which the instance was registered.
    pub create_revision: Revision,
    /// The revision of the last change.
    pub mod_revision: Revision,
    /// The lease of the instance; `None` when it is permanent.
    pub lease: Option<LeaseId>,
    /// The reason why the instance's document cannot be read. Only `service` and `id` are then valid.
    pub malformed: Option<String>,
    /// The lease has ended, but the cluster keeps the instance because many leases ended at once. Use it while it
    /// answers.
    pub expired: bool,
    /// The instance is in maintenance and not registered now, so it has no address. It will still be in maintenance
    /// when it registers again.
    pub absent: bool,
    /// The id under which the instance was registered through Consul's API.
    pub consul_id: Option<String>,
}

impl Instance {
    /// Creates an instance of `service`. The `id` must be unique within the service.
    ///
    /// ```no_run
    /// let instance = quorate::Instance::new("orders", "orders-1").address("10.0.0.7").port(8080);
    /// ```
    pub fn new(service: impl Into<String>, id: impl Into<String>) -> Self {
        v1::Instance { service: service.into(), id: id.into(), ..v1::Instance::default() }.into()
    }

    /// Sets the IP address or host name.
    #[must_use]
    pub fn address(mut self, address: impl Into<String>) -> Self {
        self.address = address.into();
        self
    }

    /// Sets the port.
    #[must_use]
    pub fn port(mut self, port: u16) -> Self {
        self.port = port;
        self
    }

    /// Adds a tag.
    #[must_use]
    pub fn tag(mut self, tag: impl Into<String>) -> Self {
        self.tags.push(tag.into());
        self
    }

    /// Adds information for callers.
    #[must_use]
    pub fn metadata(mut self, key: impl Into<String>, value: impl Into<String>) -> Self {
        self.metadata.insert(key.into(), value.into());
        self
    }

    /// Sets the share of the calls, relative to the other instances: 1 to 65 535, by default 100.
    #[must_use]
    pub fn weight(mut self, weight: u32) -> Self {
        self.weight = weight;
        self
    }

    /// Sets the zone.
    #[must_use]
    pub fn zone(mut self, zone: impl Into<String>) -> Self {
        self.zone = zone.into();
        self
    }

    /// Sets the health that the instance reports itself.
    #[must_use]
    pub fn health(mut self, health: Health) -> Self {
        self.health = health;
        self
    }

    /// Adds a health check.
    #[must_use]
    pub fn check(mut self, check: HealthCheck) -> Self {
        self.checks.push(check);
        self
    }

    /// The address as `host:port`, with brackets around an IPv6 address.
    ///
    /// ```
    /// let instance = quorate::Instance::new("orders", "a").address("::1").port(80);
    /// assert_eq!(instance.authority(), "[::1]:80");
    /// ```
    pub fn authority(&self) -> String {
        let (address, port) = (&self.address, self.port);
        if address.contains(':') && !address.starts_with('[') {
            format!("[{address}]:{port}")
        } else {
            format!("{address}:{port}")
        }
    }

    /// Whether callers can connect to the instance.
    pub(crate) fn has_address(&self) -> bool {
        self.malformed.is_none() && !self.absent
    }

    pub(crate) fn wire(&self) -> v1::Instance {
        v1::Instance {
            service: self.service.clone(),
            id: self.id.clone(),
            address: self.address.clone(),
            port: u32::from(self.port),
            tags: self.tags.clone(),
            metadata: self.metadata.clone().into_iter().collect(),
            weight: self.weight,
            zone: self.zone.clone(),
            health: self.health.wire(),
            checks: self.checks.iter().map(HealthCheck::wire).collect(),
            health_note: self.health_note.clone(),
            ..v1::Instance::default()
        }
    }
}

impl From<v1::Instance> for Instance {
    fn from(wire: v1::Instance) -> Self {
        Self {
            service: wire.service,
            id: wire.id,
            address: wire.address,
            port: u16::try_from(wire.port).unwrap_or_default(),
            tags: wire.tags,
            metadata: wire.metadata.into_iter().collect(),
            weight: if wire.weight == 0 { WEIGHT_DEFAULT } else { wire.weight },
            zone: wire.zone,
            health: Health::of(wire.health),
            health_note: wire.health_note,
            checks: wire.checks.into_iter().filter_map(HealthCheck::of).collect(),
            create_revision: Revision(wire.create_revision),
            mod_revision: Revision(wire.mod_revision),
            lease: LeaseId::new(wire.lease_id),
            malformed: (!wire.malformed.is_empty()).then_some(wire.malformed),
            expired: wire.expired,
            absent: wire.absent,
            consul_id: (!wire.consul_id.is_empty()).then_some(wire.consul_id),
        }
    }
}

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

    fn wire(&self) -> v1::HealthCheck {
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
    fn of(wire: v1::HealthCheck) -> Option<Self> {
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_instance_survives_the_wire() {
        let instance = Instance::new("orders", "a")
            .address("10.0.0.7")
            .port(80)
            .tag("x")
            .metadata("k", "v")
            .weight(7)
            .zone("z")
            .health(Health::Warning)
            .check(HealthCheck::http("http://a/").interval(Duration::from_secs(2)).failures(4))
            .check(
                HealthCheck::grpc("a:1").id("i").name("n").notes("o").grpc_tls().tls_server_name("b").tls_skip_verify(),
            )
            .check(HealthCheck::ttl(Duration::from_secs(9)).remove_after(Duration::from_secs(20)));
        assert_eq!(Instance::from(instance.wire()), instance);
    }

    #[test]
    fn what_the_cluster_sets_is_not_sent_back() {
        let wire = v1::Instance { lease_id: 7, mod_revision: 9, expired: true, ..Default::default() };
        let back = Instance::from(wire).wire();
        assert_eq!((back.lease_id, back.mod_revision, back.expired), (0, 0, false));
    }
}
