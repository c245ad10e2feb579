//! The doors of a member: binds their ports, opens them, and drains them. A new door gets its lines here.

use std::io;
use std::net::TcpListener;
use std::time::Duration;

use include_dir::{Dir, include_dir};
use quorate_base::config::Config;
use quorate_base::runtime::tasks::Task;
use quorate_door_dns::Sockets;
use quorate_door_grpc::GrpcDoor;
use quorate_member::{MemberOwner, Port, PortThreads};
use tokio::runtime::Handle;
use tokio::time::Instant;

use crate::server::StartError;

/// A member that stops waits this long until all accepted requests are answered.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);

static CONSOLE: Dir<'static> = include_dir!("$CARGO_MANIFEST_DIR/console");

/// Ports that are bound, but not served yet.
pub(crate) struct BoundDoors {
    pub clients: TcpListener,
    metrics: Option<TcpListener>,
    dns: Option<Sockets>,
}

pub(crate) struct Doors {
    pub clients: Port,
    metrics: Option<Port>,
    pub dns: Option<Port>,
}

impl BoundDoors {
    pub fn bind(config: &Config, listen: impl Fn(&str) -> Result<TcpListener, StartError>) -> Result<Self, StartError> {
        let dns = |address: &str| Sockets::bind(address).map_err(|error| StartError::listen(address, error));
        Ok(Self {
            clients: listen(&config.listen)?,
            dns: config.dns_listen.as_deref().map(dns).transpose()?,
            metrics: config.metrics_listen.as_deref().map(listen).transpose()?,
        })
    }
}

impl Doors {
    pub fn open(bound: BoundDoors, owner: &MemberOwner, config: &Config, accept_on: &Handle) -> io::Result<Self> {
        let member = owner.member();
        if let Some(warning) = member.tls().without_users().filter(|_| !member.has_access_control()) {
            tracing::warn!("{warning}");
        }
        let discovery = owner.start_discovery()?;
        let dns = bound.dns.map(|sockets| sockets.serve(member, &config.dns_domain, &discovery)).transpose()?;
        if let Some(dns) = &dns {
            tracing::info!(address = %dns.address(), domain = %config.dns_domain, "answering names of services");
        }
        let runtimes =
            (0..config.door_threads.max(1)).map(|_| member.tasks().own_runtime(Task::ClientRuntime, "q-read"));
        let threads = PortThreads { accept_on: accept_on.clone(), serve_on: runtimes.collect::<io::Result<_>>()? };
        let open_metrics = |listener| GrpcDoor::open_metrics(member, listener, &config.http, threads.clone());
        let metrics = bound.metrics.map(open_metrics).transpose()?;
        if let Some(metrics) = &metrics {
            tracing::info!(address = %metrics.address(), "serving probes and metrics");
        }
        let console = config.console.then_some(&CONSOLE);
        Ok(Self { clients: GrpcDoor::open(member, bound.clients, &config.http, console, threads)?, metrics, dns })
    }

    /// Answers the requests in flight. DNS goes on until the member has stopped.
    pub async fn drain(&self) {
        if let Some(metrics) = &self.metrics {
            metrics.close(Instant::now() + DRAIN_TIMEOUT);
        }
        self.clients.drain(DRAIN_TIMEOUT).await;
    }
}
