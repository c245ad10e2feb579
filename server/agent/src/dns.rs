//! The agent's DNS: the names of the DNS door, answered from copies in memory.
//!
//! The first query for a service opens a watch of it. Hosts, members and the names of all services are read again when
//! their copy is old.
//!
//! Invariants:
//! - In an outage, a name gets its last answer, or SERVFAIL if it has none. No copy is dropped then.
//! - A copy is not used after the cluster has refused the token.

mod copies;

use std::collections::HashSet;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use futures::future::{BoxFuture, FutureExt as _, Shared, TryFutureExt as _};
use hickory_proto::rr::Name;
use quorate::{Client, ConnectionState, Error, Health, Instances, LiveSet, Reason};
pub use quorate_dns_wire::Sockets;
use quorate_dns_wire::{LookupFailure, NameSource};
use quorate_proto::v1;
use quorate_services::listed::MEMBERS_SERVICE;
use quorate_services::{FoundService, ServiceName, ServiceSettings};
use serde_json::Value;
use tokio::time::{Instant, sleep, timeout};

use crate::upstream::{MemberLink, RelayedRequest, SenderLogin};
use copies::DnsCopies;

/// The default of the members.
const UDP_BYTES_MAX: u16 = 8_192;
/// How long a query waits for one read. It may need two, and resolvers give up after 5 s.
const READ_WITHIN: Duration = Duration::from_secs(2);
/// How long a copy without a watch is used while the cluster answers. Its records have the same time to live.
const FRESH_FOR: Duration = Duration::from_secs(5);
const SWEEP_PERIOD: Duration = Duration::from_secs(30);

/// All queries for a service wait for one watch. It goes on loading when they give up.
type OpeningWatch = Shared<BoxFuture<'static, Result<Instances, LookupFailure>>>;

struct AgentNames {
    client: Client,
    link: Arc<MemberLink>,
    /// One entry, with the members that serve.
    members: DnsCopies<(Instant, Vec<v1::Instance>)>,
    services: DnsCopies<OpeningWatch>,
    hosts: DnsCopies<(Instant, Option<String>)>,
    /// One entry, with the parent names of all services.
    parents: DnsCopies<(Instant, Arc<HashSet<String>>)>,
    serial: AtomicU32,
}

/// Answers with the rights of `client`, until the future is dropped.
pub(crate) fn serve(
    sockets: Sockets,
    client: Client,
    link: Arc<MemberLink>,
    domains: &[String],
) -> io::Result<impl Future<Output = ()> + Send + use<>> {
    let domains = domains.iter().map(|text| domain(text)).collect::<io::Result<_>>()?;
    let names = Arc::new(AgentNames {
        client,
        link,
        members: DnsCopies::new(|_| true),
        services: DnsCopies::new(has_instances),
        hosts: DnsCopies::new(|(_, address): &(Instant, Option<String>)| address.is_some()),
        parents: DnsCopies::new(|_| true),
        serial: AtomicU32::new(0),
    });
    let serving = sockets.serve_from(Arc::clone(&names), domains, UDP_BYTES_MAX)?;
    Ok(async move {
        tokio::join!(serving, names.sweep());
    })
}

pub(crate) fn domain(text: &str) -> io::Result<Name> {
    let name = Name::from_ascii(text.trim()).and_then(|name| name.append_domain(&Name::root()));
    let name = name.ok().filter(|name| !name.is_root());
    name.ok_or_else(|| io::Error::other(format!("{text:?} is no DNS domain, such as quorate or sd.example.com")))
}

fn has_instances(watch: &OpeningWatch) -> bool {
    matches!(watch.peek(), Some(Ok(live)) if !live.now().instances.is_empty())
}

fn failure(error: &Error) -> LookupFailure {
    match error.reason() {
        Some(Reason::PermissionDenied | Reason::Unauthenticated) => LookupFailure::Refused(error.to_string()),
        Some(Reason::TooLarge) => LookupFailure::Failed(error.to_string()),
        _ => LookupFailure::NoCopy,
    }
}

fn found(set: &LiveSet) -> FoundService {
    let mut settings = ServiceSettings::default();
    settings.dns_ttl_s = set.dns_ttl.and_then(|ttl| ttl.as_secs().try_into().ok()).unwrap_or(settings.dns_ttl_s);
    FoundService::new(set.instances.iter().map(v1::Instance::from).collect(), settings)
}

impl AgentNames {
    fn is_connected(&self) -> bool {
        self.client.connection_state() == ConnectionState::Connected
    }

    async fn sweep(&self) {
        loop {
            sleep(SWEEP_PERIOD).await;
            if self.is_connected() {
                self.services.drop_idle(Instant::now());
                self.hosts.drop_idle(Instant::now());
            }
        }
    }

    async fn watch(&self, name: &str) -> Result<Instances, LookupFailure> {
        let known = self.services.get(name).map(|watch| (watch.clone().now_or_never(), watch));
        let opening = match known {
            Some((Some(Ok(live)), _)) => return Ok(live),
            _ if !self.is_connected() => return Err(LookupFailure::NoCopy),
            Some((None, watch)) => watch,
            Some((Some(Err(_)), _)) | None => {
                let service = self.client.service(name).worst(Health::Maintenance);
                let watch = async move { service.instances().await.map_err(|error| failure(&error)) }.boxed().shared();
                self.services.insert(name, watch.clone());
                watch
            }
        };
        timeout(READ_WITHIN, opening).await.unwrap_or(Err(LookupFailure::NoCopy))
    }

    async fn read_members(&self) -> Result<Vec<v1::Instance>, LookupFailure> {
        let request = RelayedRequest::get("health/service/consul?passing&stale", SenderLogin::Anonymous);
        let answer = self.link.send(&request).await.map_err(|_| LookupFailure::NoCopy)?;
        let entries: Vec<Value> = serde_json::from_slice(answer.body()).map_err(|_| LookupFailure::NoCopy)?;
        let member = |service: &Value| {
            Some(v1::Instance {
                id: MEMBERS_SERVICE.to_owned(),
                address: service["Address"].as_str()?.to_owned(),
                port: service["Port"].as_u64()?.try_into().ok()?,
                weight: service["Weights"]["Passing"].as_u64()?.try_into().ok()?,
                health: v1::Health::Passing.into(),
                ..v1::Instance::default()
            })
        };
        Ok(entries.iter().filter_map(|entry| member(&entry["Service"])).collect())
    }

    /// A fresh copy, else the result of `read`, else an old copy.
    async fn recent<T: Clone>(
        &self,
        copies: &DnsCopies<(Instant, T)>,
        name: &str,
        read: BoxFuture<'_, Result<T, LookupFailure>>,
    ) -> Result<T, LookupFailure> {
        let known = copies.get(name);
        let is_fresh = known.as_ref().is_some_and(|(at, _)| at.elapsed() < FRESH_FOR);
        let last = known.map(|(_, value)| value).ok_or(LookupFailure::NoCopy);
        if is_fresh || !self.is_connected() {
            return last;
        }
        let value = match timeout(READ_WITHIN, read).await {
            Err(_) | Ok(Err(LookupFailure::NoCopy)) => last?,
            Ok(read) => read.inspect_err(|_| copies.remove(name))?,
        };
        copies.insert(name, (Instant::now(), value.clone()));
        Ok(value)
    }
}

impl NameSource for AgentNames {
    async fn service(&self, name: &ServiceName) -> Result<Option<FoundService>, LookupFailure> {
        let live = self.watch(name.as_str()).await?;
        let refusal = live.stale().map(|error| failure(&error)).filter(|failure| *failure != LookupFailure::NoCopy);
        // A member without a quorum may refuse valid credentials.
        if let Some(refusal) = refusal.filter(|_| self.is_connected()) {
            self.services.remove(name.as_str());
            return Err(refusal);
        }
        let set = live.now();
        let [_, _, _, _, low @ ..] = set.revision.get().to_be_bytes();
        self.serial.fetch_max(u32::from_be_bytes(low), Ordering::Relaxed);
        let mut found = found(&set);
        if found.instances.is_empty() && name.as_str() == MEMBERS_SERVICE {
            found.instances = self.recent(&self.members, "", self.read_members().boxed()).await?;
        }
        Ok((!found.instances.is_empty()).then_some(found))
    }

    async fn host_address(&self, name: &str) -> Result<Option<String>, LookupFailure> {
        let read = async {
            match self.client.host(name).await {
                Err(error) if error.reason() == Some(Reason::InvalidArgument) => Ok(None),
                described => Ok(described?.map(|described| described.host.address)),
            }
        };
        self.recent(&self.hosts, name, read.map_err(|error: Error| failure(&error)).boxed()).await
    }

    async fn is_parent(&self, name: &str) -> Result<bool, LookupFailure> {
        let read = async {
            // The list of services counts all instances, so it is only for tokens that may not read the directory.
            let names: Vec<String> = match self.client.list("/services").await {
                Err(error) if error.reason() == Some(Reason::PermissionDenied) => {
                    self.client.services().await?.into_iter().map(|service| service.name).collect()
                }
                listed => listed?.children.into_iter().map(|child| child.name).collect(),
            };
            let parents =
                names.iter().flat_map(|name| name.match_indices('.').map(|(dot, _)| name[dot + 1..].to_owned()));
            Ok(Arc::new(parents.collect()))
        };
        match self.recent(&self.parents, "", read.map_err(|error: Error| failure(&error)).boxed()).await {
            Err(LookupFailure::Refused(_)) => Ok(false),
            parents => Ok(parents?.contains(name)),
        }
    }

    fn zone_serial(&self) -> u32 {
        self.serial.load(Ordering::Relaxed)
    }
}
