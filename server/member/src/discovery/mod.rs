//! Service discovery: the instances of each service, their addresses and their health.
//!
//! | file | content |
//! |---|---|
//! | `names.rs`, `document.rs`, `check.rs`, `settings.rs` | keys, and the JSON documents at them |
//! | `written.rs`, `faults.rs` | tolerant reading of JSON, and reports of documents that cannot be read |
//! | `register.rs`, `report.rs`, `maintenance.rs` | writes |
//! | `resolve.rs`, `watch.rs`, `parents.rs`, `instance_cache.rs` | reads |
//! | `checks/` | health checks that the cluster makes |
//! | `protection.rs` | protection against mass expiry |
//!
//! Invariants:
//! - It uses only keys, transactions, leases and watches. So a program may write the same documents through any API.
//! - A document that cannot be read hides only its own instance.

mod check;
mod checks;
mod document;
mod error;
mod faults;
mod instance;
mod instance_cache;
mod maintenance;
mod names;
mod parents;
mod protection;
mod register;
mod report;
mod resolve;
mod settings;
mod watch;
mod written;

use std::io;
use std::sync::Arc;

use quorate_proto::Key;
use quorate_state::accounts::{Access, Right, Verdict};
use quorate_state::command::{Expect, Owner, Principal, Put, Span};
use quorate_state::view::ReadError;
use tokio::runtime::Handle;
use tokio::time::Instant;

pub use error::DiscoveryError;
pub use faults::fault;
pub use instance::at as instance_at;
pub use instance::{Registration, maintenance, reported};
pub use names::{InstanceName, ServiceName};
pub use quorate_base::config::Networks;
pub use resolve::{Filter, FoundService, is_healthy};
pub use settings::ServiceSettings;
pub use watch::Watching;

use crate::member::{Member, StoreView};
use checks::networks::CheckNetworks;
use document::Document;
use instance::StoredInstance;
use instance_cache::InstanceCache;
use parents::Parents;
use protection::Protections;
use quorate_base::error::RequestError;
use quorate_base::runtime::tasks::Task;

/// How often a write is tried when other callers change the same keys.
const ATTEMPTS_MAX: usize = 16;

pub struct Discovery {
    pub member: Arc<Member>,
    protections: Protections,
    parents: Parents,
    instances: Arc<InstanceCache>,
    networks: CheckNetworks,
    runtime: Handle,
}

impl Discovery {
    /// Starts the background work on a thread of its own, where it runs until the member stops. Health checks connect
    /// to addresses in `networks` only.
    pub fn start(member: &Arc<Member>, networks: Networks) -> io::Result<Arc<Self>> {
        let runtime = member.tasks.own_runtime(Task::Discovery, "q-found")?;
        let discovery = Arc::new(Self {
            member: Arc::clone(member),
            protections: Protections::default(),
            parents: Parents::default(),
            instances: Arc::default(),
            networks: CheckNetworks::new(networks),
            runtime,
        });
        let tasks = discovery.member.tasks.clone();
        tasks.spawn_until_stopped(Task::Protection, &discovery.runtime, protection::run(Arc::clone(&discovery)));
        tasks.spawn_until_stopped(Task::Maintenance, &discovery.runtime, maintenance::run(Arc::clone(&discovery)));
        tasks.spawn(Task::Checker, &discovery.runtime, checks::run(Arc::clone(&discovery)));
        Ok(discovery)
    }

    /// The runtime of the background work, apart from consensus and from the client ports.
    pub fn runtime(&self) -> &Handle {
        &self.runtime
    }

    /// The serial number of the DNS zone: it grows with every change.
    pub fn serial(&self) -> u32 {
        let [_, _, _, _, low @ ..] = self.member.hub.revision().get().to_be_bytes();
        u32::from_be_bytes(low)
    }

    async fn barrier(&self, deadline: Instant) -> Result<(), RequestError> {
        Ok(self.member.barrier(deadline).await?)
    }
}

/// The check for a change of an instance. It includes the right to read, because the answers show the instance.
fn changing(who: &Principal, name: &InstanceName) -> impl Fn(&StoreView<'_>) -> Verdict + Send + 'static + use<> {
    let (who, right) = (who.clone(), Right::Keys { span: Span::Key(name.key()), access: Access::ReadWrite });
    move |view| view.may(&who, &right)
}

/// Reads the document of an instance.
fn get(view: &StoreView<'_>, key: &Key) -> Result<Option<StoredInstance>, ReadError> {
    Ok(view.get(key, None)?.as_ref().map(StoredInstance::new))
}

fn put(key: Key, document: &Document, owner: Owner, expect: Expect) -> Result<Put, DiscoveryError> {
    let value = document.write().map_err(DiscoveryError::TooLarge)?;
    Ok(Put { expect, ..Put::new(key, value.into(), owner) })
}
