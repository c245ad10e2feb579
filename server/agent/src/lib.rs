//! The agent of a host. It is a client of the cluster, and serves Consul's API and DNS to the programs beside it.
//!
//! | file | job |
//! |---|---|
//! | `settings`, `files`, `disk` | flags, service files, and the data directory |
//! | `review` | the entries that the files give, and their faults |
//! | `definitions`, `results` | the instances and checks of this host, and the latest result of each check |
//! | `schedule`, `checks` | when and how checks run |
//! | `server`, `routes`, `changes` | HTTP, and the routes that the agent answers itself |
//! | `upstream`, `last_answers` | forwarding, and the answers for an outage |
//! | `presence`, `repair` | the lease, and the host's entries in the catalog |
//! | `dns` | DNS |
//!
//! Invariants:
//! - The agent lends no rights. A caller's request never carries the agent's own credentials.
//! - An idle agent writes no key.
#![deny(clippy::disallowed_macros)]

mod changes;
mod checks;
mod definitions;
mod disk;
mod dns;
mod files;
mod last_answers;
mod presence;
mod repair;
mod results;
mod review;
mod routes;
mod schedule;
mod server;
mod settings;
mod upstream;

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::{Request, Response};
use parking_lot::Mutex;
use quorate::{Client, ClientBuilder};
use quorate_services::HostName;
use tokio::net::TcpListener;
use tokio::sync::{Notify, watch};
use tokio::task::JoinSet;

use checks::CheckRunner;
use disk::{AgentDisk, AgentRecord};
pub use dns::Sockets;
pub use files::FileFault;
use last_answers::LastAnswers;
use presence::HostStanding;
pub use presence::{AgentMark, AgentPauses, NameOwner};
use results::HostContents;
pub use review::FileReview;
pub use settings::AgentSettings;
use upstream::MemberLink;

/// A quiet connection gets a ping after this time. With the default of clients, a fleet would send three times as many.
const PING_INTERVAL: Duration = Duration::from_secs(3);
const PING_TIMEOUT: Duration = Duration::from_secs(2);

/// A running agent. Dropping it ends its tasks as a crash does: the host fails when its lease ends.
pub struct Agent {
    core: Arc<AgentCore>,
    tasks: JoinSet<()>,
}

/// The parts that all tasks and requests of an agent share.
struct AgentCore {
    settings: AgentSettings,
    name: HostName,
    address: String,
    link: Arc<MemberLink>,
    last_answers: LastAnswers,
    runner: Arc<CheckRunner>,
    /// For the checks of files.
    file_runner: Arc<CheckRunner>,
    /// The definitions without which the agent runs. Held during a reload.
    file_faults: tokio::sync::Mutex<Vec<FileFault>>,
    disk: AgentDisk,
    contents: Mutex<HostContents>,
    /// Held while definitions change or travel, so that the cluster gets them in order.
    turn: tokio::sync::Mutex<()>,
    standing: watch::Sender<HostStanding>,
    wake: AgentSignals,
}

#[derive(Default)]
struct AgentSignals {
    unsent: Notify,
    refused: Notify,
    unsaved: Notify,
    deadlines: Notify,
    lease_lost: Notify,
    asked_to_leave: Notify,
}

impl Agent {
    /// The settings of a client that is one of thousands.
    pub fn tune(builder: ClientBuilder, lease_ttl: Duration) -> ClientBuilder {
        builder.probe(PING_INTERVAL, PING_TIMEOUT).spread(AgentPauses { lease_ttl }.spread()).stay_at_member()
    }

    /// Reads the files, and starts the checks. It does not wait for the cluster. `client` has the agent's own credentials.
    pub async fn start(client: Client, settings: AgentSettings) -> Result<Self, String> {
        let (files, default_token) = settings.read_files().await?;
        let (disk, mut record) = AgentDisk::open(settings.data_dir.as_deref())?;
        let name = settings.host_name()?;
        let address = settings.host_address(&client, &record.address).await?;
        if record.address != address {
            // A copy of the directory on another machine must not take the lease of the original.
            record =
                AgentRecord { holder: format!("{:016x}", rand::random::<u64>()), address: address.clone(), ..record };
        }
        let core = Arc::new(AgentCore {
            link: Arc::new(MemberLink::new(client, &name, default_token)?),
            runner: Arc::new(CheckRunner::new(settings.networks(&address, false))),
            file_runner: Arc::new(CheckRunner::new(settings.networks(&address, true))),
            file_faults: tokio::sync::Mutex::default(),
            contents: Mutex::new(HostContents::new(record)),
            last_answers: LastAnswers::default(),
            turn: tokio::sync::Mutex::default(),
            standing: watch::Sender::default(),
            wake: AgentSignals::default(),
            settings,
            name,
            address,
            disk,
        });
        *core.file_faults.lock().await = core.apply_files(files, |_| true)?;
        core.save().await;
        let mut tasks = JoinSet::new();
        tasks.spawn(Arc::clone(&core).keep_present());
        tasks.spawn(Arc::clone(&core).keep_deadlines());
        tasks.spawn(Arc::clone(&core).keep_saved());
        Ok(Self { core, tasks })
    }

    pub fn serve_http(&mut self, listener: TcpListener) {
        self.tasks.spawn(server::serve(Arc::clone(&self.core), listener));
    }

    /// `builder` names the members. Its credentials are replaced by the default token.
    pub fn serve_dns(&mut self, sockets: Sockets, builder: ClientBuilder, domains: &[String]) -> io::Result<()> {
        let link = Arc::clone(&self.core.link);
        // Without any token, the agent's certificate would give its rights to each query.
        let token = move || Ok(link.default_token().unwrap_or_else(|| "anonymous".to_owned()));
        let client = builder.token_with(token).build().map_err(io::Error::other)?;
        self.tasks.spawn(dns::serve(sockets, client, Arc::clone(&self.core.link), domains)?);
        Ok(())
    }

    /// Answers a request of Consul's API.
    pub async fn answer(&self, request: Request<Bytes>) -> Response<Bytes> {
        let (head, body) = request.into_parts();
        self.core.answer(&head, body).await
    }

    /// Completes while the agent holds its lease, and the cluster has its definitions.
    pub async fn ready(&self) {
        // The sender is a field of the core, so this cannot fail.
        drop(self.core.standing.subscribe().wait_for(|standing| *standing == HostStanding::Ready).await);
    }

    /// Reads the service files and the default token again. After an error, nothing has changed.
    pub async fn reload(&self) -> Result<(), String> {
        self.core.reload().await
    }

    /// Completes after a request for `agent/leave`.
    pub async fn asked_to_leave(&self) {
        self.core.wake.asked_to_leave.notified().await;
    }

    /// Stops, and removes the host from the cluster.
    pub async fn stop(self) {
        let core = Arc::clone(&self.core);
        self.stop_and_stay().await;
        core.leave().await;
    }

    /// Stops. The host fails unless an agent with this data directory starts before the lease ends.
    pub async fn stop_and_stay(mut self) {
        self.tasks.shutdown().await;
        self.core.contents.lock().running.clear();
        self.core.save().await;
    }
}
