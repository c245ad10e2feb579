//! Service discovery: the instances of each service, their addresses and their health.
//!
//! | file | content |
//! |---|---|
//! | `follower.rs` | the one watch, which keeps protections, catalog, checks and hosts current |
//! | `register.rs`, `report.rs`, `maintenance.rs`, `ttl_keys.rs` | writes |
//! | `handover.rs` | the end of a registration, and the passing of its instance to a standby |
//! | `consul.rs`, `origin.rs`, `claims.rs` | writes by the ids of Consul's API, which are unique on a host |
//! | `owners.rs` | who owns each name that callers choose: aliases, and ids of instances and checks |
//! | `eureka.rs` | writes and heartbeats of Eureka's API |
//! | `hosts/` | the machines on which instances run, and the leader's job for them |
//! | `catalog/` | all instances in memory, for reads with an index |
//! | `resolve.rs`, `watch.rs`, `parents.rs`, `instance_cache.rs` | reads |
//! | `checks/` | health checks that the cluster makes |
//! | `queries.rs` | the encryption of the queries in their URLs |
//! | `protection.rs` | protection of a service whose instances expire or fall silent at once |
//!
//! This crate may use `quorate-member`, `quorate-services` and the crates below them.
//!
//! Invariants:
//! - It uses only keys, transactions, leases and watches. So a program may write the same documents through any API.
//! - A document that cannot be read hides only its own instance.
#![deny(clippy::disallowed_macros)]

mod catalog;
mod checks;
mod claims;
mod consul;
mod eureka;
mod follower;
mod handover;
mod hosts;
mod instance_cache;
mod maintenance;
mod members;
mod owners;
mod parents;
mod protection;
mod queries;
mod register;
mod report;
mod resolve;
mod ttl_keys;
mod watch;

use std::io;
use std::sync::Arc;
use std::time::Duration;

use quorate_base::runbook::Symptom;
use quorate_base::runtime::latest;
use quorate_base::runtime::tasks::Task;
use quorate_member::watch::Scope;
use quorate_member::{Call, Member, MemberExtension, MemberOwner, Needs, StoreView, TrustToken, TrustedCall};
use quorate_proto::Key;
use quorate_services::instance::StoredInstance;
use quorate_services::names::span_of_prefix;
use quorate_services::{CheckNetworks, DiscoveryError, Document, HostName, InstanceName};
use quorate_state::accounts::{Access, Right};
use quorate_state::command::{Expect, Owner, Put, Span};
use quorate_state::view::ReadError;
use tokio::runtime::Handle;
use tokio::time::Instant;

use catalog::Catalog;
pub use catalog::{HostListing, ListedHost, ListedService, ServiceListing, listing_scope};
pub use catalog::{Journal, JournalEntry, JournalService, JournalView, keep_journal};
pub use consul::CatalogEntry;
pub use eureka::{EurekaName, OverrideChange};
use instance_cache::InstanceCache;
pub use members::member_instances;
use parents::Parents;
use protection::Protections;
pub use resolve::Filter;
pub use watch::Watching;

/// How often a write is tried when other callers change the same keys.
const ATTEMPTS_MAX: usize = 16;

/// What a member remembers about services.
pub(crate) struct Discovery {
    protections: Protections,
    parents: Parents,
    instances: Arc<InstanceCache>,
    catalog: Catalog,
    checks: latest::Sender<checks::CheckTable>,
    hosts: latest::Sender<hosts::job::HostWatch>,
    follower: follower::FollowerProgress,
    networks: CheckNetworks,
    stray_reports: hosts::StrayReports,
    trust: TrustToken,
}

/// The services, for one call.
#[derive(Clone)]
pub struct Services {
    call: TrustedCall,
    /// The host to which the caller's ids of Consul's API belong.
    host: Option<HostName>,
}

/// Gives a call the services.
pub trait WithServices {
    fn services(&self) -> Services;
}

/// Starts the background work on a thread of its own, and returns its runtime. Call it before a door opens.
pub fn start(owner: &MemberOwner, networks: CheckNetworks) -> io::Result<Handle> {
    let (protections, parents, instances, catalog, checks, hosts, follower, stray_reports) = Default::default();
    let discovery = |trust| Discovery {
        protections,
        parents,
        instances,
        catalog,
        checks,
        hosts,
        follower,
        networks,
        stray_reports,
        trust,
    };
    let (own, tasks) = (owner.extend(discovery).services(), owner.member().tasks());
    let runtime = tasks.own_runtime(Task::Discovery, "q-found")?;
    tasks.spawn_until_stopped(Task::Protection, &runtime, protection::record::run(own.clone()));
    tasks.spawn_until_stopped(Task::Protection, &runtime, protection::ports::run(own.clone()));
    tasks.spawn_until_stopped(Task::Maintenance, &runtime, maintenance::run(own.clone()));
    tasks.spawn_until_stopped(Task::Catalog, &runtime, follower::run(own.clone()));
    tasks.spawn_until_stopped(Task::Catalog, &runtime, own.clone().age_journal());
    tasks.spawn_until_stopped(Task::Hosts, &runtime, hosts::job::run(own.clone()));
    tasks.spawn(Task::Checker, &runtime, checks::run(own.vital()));
    owner.finish_ended_sessions(&runtime);
    Ok(runtime)
}

impl Discovery {
    fn of(member: &Member) -> &Self {
        #[expect(clippy::expect_used, reason = "the order of the start decides this, and no input does")]
        member.extension().expect("discovery starts before the doors open")
    }
}

impl MemberExtension for Discovery {
    fn alarm(&self) -> Option<(Symptom, String)> {
        self.stray_reports.alarm().map(|text| (Symptom::StrayReports, text))
    }
}

impl WithServices for Call {
    fn services(&self) -> Services {
        Services { call: Discovery::of(self.member()).trust.widen(self.clone()), host: None }
    }
}

impl Services {
    /// The serial number of the DNS zone: it grows with every change.
    pub fn serial(&self) -> u32 {
        let [_, _, _, _, low @ ..] = self.call.member().revision().get().to_be_bytes();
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

    fn shared(&self) -> &Discovery {
        Discovery::of(self.call.member())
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

fn prefixed(prefix: &str) -> Scope {
    let (start, end) = span_of_prefix(prefix);
    Scope::Range { start, end: Some(end) }
}

/// Repeats an attempt that reads, compares and writes. Its `None` says that another write came in between.
async fn retry<T, F>(subject: impl ToString, attempt: impl Fn() -> F) -> Result<T, DiscoveryError>
where
    F: Future<Output = Result<Option<T>, DiscoveryError>>,
{
    for _ in 0..ATTEMPTS_MAX {
        if let Some(done) = attempt().await? {
            return Ok(done);
        }
    }
    Err(DiscoveryError::Contended { name: subject.to_string() })
}
