//! An instance of a service: its address and its health.
//!
//! Invariants:
//! - Fields that only the cluster sets (revisions, lease, `expired`, `spare`, `malformed`, `absent`, `consul_id`,
//!   `warning_weight`) are never sent to it.

use std::collections::BTreeMap;
use std::fmt;

use quorate_proto::{LeaseId, Revision, v1};

use super::check::HealthCheck;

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
    /// The name of the [`Host`](crate::Host) on which the instance runs.
    pub host: Option<String>,
    /// The current health: the worst of the instance's own report, its checks and its host.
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
    /// The instance is expired, nothing shows that it still runs, and the others can serve. Call it only if they fail.
    pub spare: bool,
    /// The instance is in maintenance and not registered now, so it has no address. It will still be in maintenance
    /// when it registers again.
    pub absent: bool,
    /// The id under which the instance was registered through Consul's API.
    pub consul_id: Option<String>,
    /// The weight in DNS answers while the health is a warning. Only Consul's API sets it.
    pub warning_weight: Option<u32>,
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

    /// Names the host on which the instance runs. The instance then gets no calls while that host has failed or is in
    /// maintenance.
    #[must_use]
    pub fn host(mut self, name: impl Into<String>) -> Self {
        self.host = Some(name.into());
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
            host: self.host.clone().unwrap_or_default(),
            health: self.health.wire(),
            checks: self.checks.iter().map(HealthCheck::wire).collect(),
            health_note: self.health_note.clone(),
            ..v1::Instance::default()
        }
    }
}

/// The instance as the cluster has sent it, without the results of its checks.
impl From<&Instance> for v1::Instance {
    fn from(instance: &Instance) -> Self {
        Self {
            create_revision: instance.create_revision.get(),
            mod_revision: instance.mod_revision.get(),
            lease_id: LeaseId::wire(instance.lease),
            malformed: instance.malformed.clone().unwrap_or_default(),
            expired: instance.expired,
            spare: instance.spare,
            absent: instance.absent,
            consul_id: instance.consul_id.clone().unwrap_or_default(),
            warning_weight: instance.warning_weight,
            ..instance.wire()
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
            host: (!wire.host.is_empty()).then_some(wire.host),
            health: Health::of(wire.health),
            health_note: wire.health_note,
            checks: wire.checks.into_iter().filter_map(HealthCheck::of).collect(),
            create_revision: Revision(wire.create_revision),
            mod_revision: Revision(wire.mod_revision),
            lease: LeaseId::new(wire.lease_id),
            malformed: (!wire.malformed.is_empty()).then_some(wire.malformed),
            expired: wire.expired,
            spare: wire.spare,
            absent: wire.absent,
            consul_id: (!wire.consul_id.is_empty()).then_some(wire.consul_id),
            warning_weight: wire.warning_weight,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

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
            .host("h")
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
