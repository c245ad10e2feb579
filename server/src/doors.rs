//! The doors of a member: binds their ports, opens them, and drains them. A new door gets its lines here.

use std::io;
use std::net::TcpListener;
use std::time::Duration;

use futures::future::join_all;
use include_dir::{Dir, include_dir};
use quorate_base::config::Config;
use quorate_base::runbook::Symptom;
use quorate_base::runtime::tasks::Task;
use quorate_door_consul::{ConsulDoor, ConsulSettings};
use quorate_door_dns::Sockets;
use quorate_door_eureka::EurekaDoor;
use quorate_door_grpc::GrpcDoor;
use quorate_door_zookeeper::{SaslUsers, ZooKeeperDoor, ZooKeeperSettings};
use quorate_member::{MemberOwner, Port, PortThreads};
use quorate_services::CheckNetworks;
use tokio::runtime::Handle;
use tokio::time::Instant;

use crate::StartError;

/// A member that stops waits this long until all accepted requests are answered.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);

static CONSOLE: Dir<'static> = include_dir!("$CARGO_MANIFEST_DIR/console");

/// Ports that are bound, but not served yet.
pub(crate) struct BoundDoors {
    pub clients: TcpListener,
    metrics: Option<TcpListener>,
    dns: Option<Sockets>,
    zookeeper: Option<(TcpListener, ZooKeeperSettings)>,
    consul: Option<TcpListener>,
    eureka: Option<TcpListener>,
}

/// Doors of which only that of the probes is open.
pub(crate) struct ClosedDoors {
    bound: BoundDoors,
    metrics: Option<Port>,
    threads: PortThreads,
}

pub(crate) struct Doors {
    pub clients: Port,
    metrics: Option<Port>,
    pub dns: Option<Port>,
    pub zookeeper: Option<Port>,
    pub consul: Option<Port>,
    pub eureka: Option<Port>,
}

/// Reads `zookeeper-sasl-file`. Without this setting, there are no users.
pub(crate) fn sasl_users(config: &Config) -> Result<SaslUsers, StartError> {
    let users = config.zookeeper_sasl_file.as_deref().map(SaslUsers::read).transpose();
    Ok(users.map_err(|error| StartError::Failed(error.to_string()))?.unwrap_or_default())
}

impl BoundDoors {
    pub fn bind(
        config: &Config,
        sasl_users: SaslUsers,
        listen: impl Fn(&str) -> Result<TcpListener, StartError>,
    ) -> Result<Self, StartError> {
        let zookeeper = |address: &str| -> Result<_, StartError> {
            let listener = listen(address)?;
            let port = listener.local_addr()?.port();
            let (root, request_bytes_max) = (config.zookeeper_root.clone(), config.zookeeper_request_bytes_max);
            Ok((listener, ZooKeeperSettings { root, sasl_users, port, request_bytes_max }))
        };
        let dns = |address: &str| Sockets::bind(address).map_err(|error| StartError::listen(address, error));
        Ok(Self {
            clients: listen(&config.listen)?,
            dns: config.dns_listen.as_deref().map(dns).transpose()?,
            metrics: config.metrics_listen.as_deref().map(&listen).transpose()?,
            zookeeper: config.zookeeper_listen.as_deref().map(zookeeper).transpose()?,
            consul: config.consul_listen.as_deref().map(&listen).transpose()?,
            eureka: config.eureka_listen.as_deref().map(&listen).transpose()?,
        })
    }

    pub fn open_probes(mut self, owner: &MemberOwner, config: &Config, accept_on: &Handle) -> io::Result<ClosedDoors> {
        let member = owner.member();
        let runtimes =
            (0..config.door_threads.max(1)).map(|_| member.tasks().own_runtime(Task::ClientRuntime, "q-read"));
        let threads = PortThreads { accept_on: accept_on.clone(), serve_on: runtimes.collect::<io::Result<_>>()? };
        let open_metrics = |listener| GrpcDoor::open_metrics(member, listener, &config.http, threads.clone());
        let metrics = self.metrics.take().map(open_metrics).transpose()?;
        if let Some(metrics) = &metrics {
            tracing::info!(address = %metrics.address(), "serving probes and metrics");
        }
        Ok(ClosedDoors { bound: self, metrics, threads })
    }
}

impl Doors {
    pub fn open(closed: ClosedDoors, owner: &MemberOwner, config: &Config) -> io::Result<Self> {
        let ClosedDoors { bound, metrics, threads } = closed;
        let member = owner.member();
        let discovery = quorate_discovery::start(owner, CheckNetworks::new(config.check_networks.clone()))?;
        let domains = [&config.dns_domain].into_iter().chain(&config.other_dns_domains).cloned().collect();
        let dns = bound
            .dns
            .map(|dns| quorate_door_dns::serve(dns, member, domains, config.dns_udp_bytes_max, &discovery))
            .transpose()?;
        if let Some(dns) = &dns {
            owner.note_dns();
            tracing::info!(address = %dns.address(), domain = %config.dns_domain, "answering names of services");
        }
        let open_zookeeper = |(listener, settings)| ZooKeeperDoor::open(member, listener, settings, threads.clone());
        let zookeeper = bound.zookeeper.map(open_zookeeper).transpose()?;
        if let Some(zookeeper) = &zookeeper {
            let root = config.zookeeper_root.as_ref().map_or_else(|| "/".to_owned(), ToString::to_string);
            tracing::info!(address = %zookeeper.address(), %root, "serving clients of ZooKeeper");
        }
        let settings =
            ConsulSettings { datacenter: config.consul_datacenter.clone(), kv_root: config.consul_kv_root.clone() };
        let consul_door = ConsulDoor::new(member, settings, &config.http);
        let open_consul = |listener| consul_door.open(member, listener, threads.clone());
        let consul = bound.consul.map(open_consul).transpose()?;
        if let Some(consul) = &consul {
            tracing::info!(address = %consul.address(), datacenter = %config.consul_datacenter, "serving clients of Consul");
        }
        let open_eureka = |listener| EurekaDoor::open(member, listener, &config.http, threads.clone());
        let eureka = bound.eureka.map(open_eureka).transpose()?;
        if let Some(eureka) = &eureka {
            tracing::info!(address = %eureka.address(), "serving clients of Eureka");
        }
        let console = config.console.then_some(&CONSOLE);
        let clients = GrpcDoor::open(member, bound.clients, &config.http, console, consul_door.mounted(), threads)?;
        if let Some(warning) = member.tls().without_users().filter(|_| !member.has_access_control()) {
            tracing::warn!(see = Symptom::NoUsers.link(), "{warning}");
        }
        Ok(Self { clients, metrics, dns, zookeeper, consul, eureka })
    }

    /// Answers the requests in flight. DNS goes on until the member has stopped.
    pub async fn drain(&self) {
        if let Some(metrics) = &self.metrics {
            metrics.close(Instant::now() + DRAIN_TIMEOUT);
        }
        let ports = [&self.clients].into_iter().chain(&self.zookeeper).chain(&self.consul).chain(&self.eureka);
        join_all(ports.map(|port| port.drain(DRAIN_TIMEOUT))).await;
    }
}
