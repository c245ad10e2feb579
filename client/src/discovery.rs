//! Service discovery: register instances, find them, and call them.
//!
//! Servers use [`register`]. Callers use [`service`], which is built on [`watch`], [`live`] and [`balance`].
//! [`discover`] serves the balancers of `tower`.
//!
//! Invariants:
//! - Registrations and watches survive the loss of any member, including the leader, without a gap.
//! - While the cluster is unreachable, callers keep the last known instances.

use quorate_proto::{LeaseId, v1};

use crate::call::CallOptions;
use crate::client::Client;
use crate::error::Result;

mod balance;
mod check;
mod connect;
mod discover;
mod hosts;
mod instance;
mod live;
mod register;
mod service;
mod services;
mod watch;

pub use balance::{
    BalancePolicy, Balanced, BreakerState, ChannelSnapshot, Idempotent, InstanceStatus, Resilient, ResilientLayer,
    ServiceChannel, Transport,
};
#[cfg(feature = "http")]
pub use balance::{HttpBody, HttpClient};
pub use check::{CheckKind, HealthCheck};
pub use discover::ServiceDiscover;
pub use hosts::{AgentState, Host, HostCheck, HostDescription};
pub use instance::{Health, Instance};
pub use live::{Instances, LiveSet};
pub use register::{Register, Registration, RegistrationState, RegistrationStatus};
pub use service::{Resolved, Service};
pub use services::{ServiceSummary, Services, ServicesPage};
pub use watch::{ServiceChange, ServiceWatch};

impl Client {
    /// Registers an instance. Awaiting this waits for the registration, which then lasts until the returned guard is
    /// dropped.
    ///
    /// ```no_run
    /// # async fn example(client: quorate::Client) -> quorate::Result<()> {
    /// let instance = quorate::Instance::new("orders", "orders-1").address("10.0.0.7").port(8080);
    /// let registration = client.register(instance).await?;
    /// registration.deregister().await?;
    /// # Ok(()) }
    /// ```
    pub fn register(&self, instance: Instance) -> Register {
        Register::new(self, instance)
    }

    /// Prepares to find, watch or call the instances of a service.
    ///
    /// ```no_run
    /// # async fn example(client: quorate::Client) -> quorate::Result<()> {
    /// let channel = client.service("orders").channel().await?;
    /// # Ok(()) }
    /// ```
    pub fn service(&self, name: impl Into<String>) -> Service {
        Service::new(self, name.into())
    }

    /// Lists all services. Awaiting it collects all pages.
    ///
    /// ```no_run
    /// # async fn example(client: quorate::Client) -> quorate::Result<()> {
    /// for each in client.services().await? { println!("{}: {} of {}", each.name, each.healthy, each.instances); }
    /// # Ok(()) }
    /// ```
    pub fn services(&self) -> Services {
        Services::new(self)
    }

    /// Removes an instance, no matter which client registered it. Returns whether it was registered.
    ///
    /// ```no_run
    /// # async fn example(client: quorate::Client) -> quorate::Result<()> {
    /// let was_there = client.deregister("orders", "orders-1").await?;
    /// # Ok(()) }
    /// ```
    pub async fn deregister(&self, service: impl Into<String>, id: impl Into<String>) -> Result<bool> {
        self.deregister_lease(service.into(), id.into(), None).await
    }

    /// With a lease, a successor with the same id stays.
    async fn deregister_lease(&self, service: String, id: String, lease: Option<LeaseId>) -> Result<bool> {
        let request = v1::DeregisterRequest { service, id, lease_id: LeaseId::wire(lease) };
        Ok(self.run(request, CallOptions::default()).await?.deregistered)
    }

    /// Reports the health of an instance: as the answer to its TTL check, or as its own view. Returns the resulting
    /// health.
    ///
    /// ```no_run
    /// # async fn example(client: quorate::Client) -> quorate::Result<()> {
    /// client.report_health("orders", "orders-1", quorate::Health::Warning, "queue is long").await?;
    /// # Ok(()) }
    /// ```
    pub async fn report_health(
        &self,
        service: impl Into<String>,
        id: impl Into<String>,
        health: Health,
        note: impl Into<String>,
    ) -> Result<Health> {
        self.report_check(service, id, "", health, note).await
    }

    /// Reports the result of the TTL check with the id `check`, and renews only that check. Returns the resulting health
    /// of the instance. An empty `check` means the same as [`report_health`](Self::report_health).
    ///
    /// ```no_run
    /// # async fn example(client: quorate::Client) -> quorate::Result<()> {
    /// client.report_check("orders", "orders-1", "queue", quorate::Health::Warning, "queue is long").await?;
    /// # Ok(()) }
    /// ```
    pub async fn report_check(
        &self,
        service: impl Into<String>,
        id: impl Into<String>,
        check: impl Into<String>,
        health: Health,
        note: impl Into<String>,
    ) -> Result<Health> {
        let request = v1::ReportHealthRequest {
            service: service.into(),
            id: id.into(),
            check: check.into(),
            health: health.wire(),
            note: note.into(),
        };
        Ok(Health::of(self.run(request, CallOptions::default()).await?.health))
    }

    /// Takes an instance out of service or puts it back, regardless of its checks. Returns the resulting health.
    ///
    /// ```no_run
    /// # async fn example(client: quorate::Client) -> quorate::Result<()> {
    /// client.set_maintenance("orders", "orders-1", true, "new disk").await?;
    /// # Ok(()) }
    /// ```
    pub async fn set_maintenance(
        &self,
        service: impl Into<String>,
        id: impl Into<String>,
        on: bool,
        note: impl Into<String>,
    ) -> Result<Health> {
        let request = v1::SetMaintenanceRequest { service: service.into(), id: id.into(), on, note: note.into() };
        Ok(Health::of(self.run(request, CallOptions::default()).await?.health))
    }
}

#[cfg(test)]
mod fake;
