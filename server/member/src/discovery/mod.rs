//! Service discovery: the instances of each service, their addresses and their health.
//!
//! | file | content |
//! |---|---|
//! | `names.rs`, `document.rs`, `check.rs`, `settings.rs` | keys, and the JSON documents at them |
//! | `written.rs`, `faults.rs` | tolerant reading of JSON, and reports of documents that cannot be read |
//! | `register.rs`, `report.rs`, `maintenance.rs`, `ttl_keys.rs` | writes |
//! | `consul.rs`, `origin.rs`, `claims.rs` | writes by the ids of Consul's API, which are unique on a host |
//! | `eureka.rs` | writes and heartbeats of Eureka's API |
//! | `hosts/` | the machines on which instances run, and the leader's job for them |
//! | `catalog/` | all instances in memory, for reads with an index |
//! | `resolve.rs`, `watch.rs`, `parents.rs`, `instance_cache.rs` | reads |
//! | `checks/` | health checks that the cluster makes |
//! | `node_readers.rs` | the alarm for clients of ZooKeeper that read instances |
//! | `protection.rs` | protection of a service whose instances expire or fall silent at once |
//!
//! Invariants:
//! - It uses only keys, transactions, leases and watches. So a program may write the same documents through any API.
//! - A document that cannot be read hides only its own instance.

mod catalog;
mod check;
pub(crate) mod checks;
mod claims;
mod consul;
mod dns_role;
mod document;
mod error;
mod eureka;
mod faults;
mod hosts;
mod instance;
mod instance_cache;
mod maintenance;
mod names;
mod node_readers;
mod origin;
mod parents;
mod protection;
mod register;
mod report;
mod resolve;
mod settings;
mod ttl_keys;
mod watch;
mod written;

use std::io;
use std::sync::Arc;
use std::time::Duration;

use quorate_base::runtime::tasks::Task;
use quorate_proto::Key;
use quorate_state::accounts::{Access, Right};
use quorate_state::command::{Expect, Owner, Put, Span};
use quorate_state::versions;
use quorate_state::view::ReadError;
use tokio::runtime::Handle;
use tokio::time::Instant;

use crate::{Call, Needs, StoreView};
use catalog::Catalog;
pub use catalog::{HostListing, ListedHost, ListedInstance, ListedService, ServiceListing, listing_scope};
pub use catalog::{Journal, JournalEntry, JournalService, JournalView};
pub use check::Check;
pub use checks::networks::CheckNetworks;
pub use checks::probe::{HttpOptions, Outcome, Prober};
pub use consul::CatalogEntry;
pub use document::note as cut_note;
pub use document::{Document, Health, Maintenance, Reported};
pub use error::DiscoveryError;
pub use eureka::{EurekaName, EurekaOrigin, EurekaStatus, OverrideChange};
pub use faults::fault;
pub use hosts::{HOSTS_DIRECTORY, HostAgent, HostName, HostRecord, OnHost};
use instance::StoredInstance;
pub use instance::at as instance_at;
pub use instance::{Registration, maintenance, reported};
use instance_cache::InstanceCache;
pub(crate) use names::is_discovery_key;
pub use names::{InstanceName, ServiceName};
pub use origin::{ConsulOrigin, TaggedAddress};
use parents::Parents;
use protection::Protections;
pub use quorate_base::config::Networks;
pub use resolve::{DNS_ROLE, Filter, FoundService, is_healthy};
pub use settings::ServiceSettings;
pub use watch::Watching;

/// How often a write is tried when other callers change the same keys.
const ATTEMPTS_MAX: usize = 16;
/// A new cluster raises its state version within this time.
const VERSION_PATIENCE: Duration = Duration::from_secs(2);

/// What a member remembers about services.
pub(crate) struct Discovery {
    protections: Protections,
    parents: Parents,
    instances: Arc<InstanceCache>,
    catalog: Catalog,
    networks: CheckNetworks,
    pub(crate) node_readers: node_readers::InstanceReadAsNode,
    pub(crate) stray_reports: hosts::StrayReports,
}

/// The services, for one call.
#[derive(Clone)]
pub struct Services {
    call: Call,
    /// The host to which the caller's ids of Consul's API belong.
    host: Option<HostName>,
}

impl Discovery {
    /// Health checks connect to addresses in `networks` only.
    pub fn new(networks: Networks) -> Self {
        let (protections, parents, instances, catalog, node_readers, stray_reports) = Default::default();
        Self {
            protections,
            parents,
            instances,
            catalog,
            networks: CheckNetworks::new(networks),
            node_readers,
            stray_reports,
        }
    }
}

impl Call {
    pub fn services(&self) -> Services {
        Services { call: self.clone(), host: None }
    }
}

impl Services {
    /// Starts the background work on a thread of its own, where it runs until the member stops.
    pub(crate) fn start(self) -> io::Result<Handle> {
        let tasks = &self.call.member.tasks;
        let runtime = tasks.own_runtime(Task::Discovery, "q-found")?;
        tasks.spawn_until_stopped(Task::Protection, &runtime, protection::run(self.clone()));
        tasks.spawn_until_stopped(Task::Maintenance, &runtime, maintenance::run(self.clone()));
        tasks.spawn_until_stopped(Task::Catalog, &runtime, catalog::run(self.clone()));
        tasks.spawn_until_stopped(Task::Catalog, &runtime, self.clone().age_journal());
        tasks.spawn_until_stopped(Task::Hosts, &runtime, hosts::job::run(self.clone()));
        tasks.spawn(Task::Checker, &runtime, checks::run(self.vital()));
        Ok(runtime)
    }

    /// The serial number of the DNS zone: it grows with every change.
    pub fn serial(&self) -> u32 {
        let [_, _, _, _, low @ ..] = self.call.member.hub.revision().get().to_be_bytes();
        u32::from_be_bytes(low)
    }

    /// The same for a step of a background job, which may take this long.
    fn within(&self, patience: Duration) -> Self {
        Self { call: self.call.clone().until(Instant::now() + patience), host: self.host.clone() }
    }

    /// The same for writes of health and maintenance, which the quota does not refuse.
    fn vital(&self) -> Self {
        Self { call: self.call.clone().vital(), host: self.host.clone() }
    }

    /// Refuses a write that members of an earlier state version would drop or misread.
    async fn require_version(&self, needed: u32) -> Result<(), DiscoveryError> {
        if needed > self.call.member.state_version().max(versions::FIRST) {
            // Boxed, because few writes get here.
            Box::pin(self.call.until_state_version(needed, VERSION_PATIENCE)).await?;
        }
        Ok(())
    }

    fn shared(&self) -> &Discovery {
        &self.call.member.discovery
    }
}

/// A change of an instance includes the right to read, because the answers show the instance.
fn changing(name: &InstanceName) -> Needs {
    Needs::Right(Right::Keys { span: Span::Key(name.key()), access: Access::ReadWrite })
}

/// Reads the document of an instance.
fn get(view: &StoreView<'_>, key: &Key) -> Result<Option<StoredInstance>, ReadError> {
    Ok(view.get(key, None)?.as_ref().map(StoredInstance::new))
}

fn put(key: Key, document: &Document, owner: Owner, expect: Expect) -> Result<Put, DiscoveryError> {
    let value = document.write().map_err(DiscoveryError::TooLarge)?;
    Ok(Put { expect, ..Put::new(key, value.into(), owner) })
}
