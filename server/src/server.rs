//! A member. [`Server::start`] starts its parts in the order in which they depend on each other, and the functions
//! below it follow the same order. [`Server::stop`] ends the parts in the opposite order.
//!
//! Invariants:
//! - The client port opens only when this member belongs to a cluster. If it has a quorum, it first applies all entries
//!   that were committed before the start. Without one, it serves from its own disk, like a member that is cut off.
//! - Below the [floor](quorate_state::versions::FLOOR), no door opens and no job starts. Only `metrics-listen` answers.
//! - If a part fails that the member cannot do without, the whole member fails. [`Server::failed`] gives the reason.

use std::io;
use std::net::{SocketAddr, TcpListener, ToSocketAddrs as _};
use std::sync::Arc;
use std::time::Duration;

use quorate_base::config::{Config, Start};
use quorate_base::net::addresses::Addresses;
use quorate_base::runtime::latest;
use quorate_base::runtime::tasks::{MemberRuntime, Task, Tasks};
use quorate_base::tls::MemberTls;
use quorate_base::tls::folder::PortKind;
use quorate_consensus::Consensus;
use quorate_consensus::cluster::bootstrap::{Bootstrap, BootstrapError};
use quorate_consensus::cluster::meeting::MAY_NOT_FOUND;
use quorate_consensus::cluster::shared_settings::{OwnSetting, SharedSettings};
use quorate_consensus::cluster::standing::{FirstStart, SecondStart};
use quorate_consensus::data_dir::DataDir;
use quorate_consensus::start::assemble::{Assembled, Assembly};
use quorate_consensus::store::disk_space::DiskSpace;
use quorate_consensus::store::read_cache::Caches;
use quorate_consensus::store::snapshotter::SnapshotRules;
use quorate_consensus::store::state_dir::with_advice;
use quorate_door_zookeeper::SaslUsers;
use quorate_member::access::Meters;
use quorate_member::access::sessions::SessionKey;
use quorate_member::leader::{LeaderJobs, Lessor, Listeners};
use quorate_member::watch::Hub;
use quorate_member::{HistoryGuard, Identity, MemberOwner, MemberParts, Port, Reloaded};
use quorate_proto::{ClusterId, MemberId, Revision};
use quorate_state::accounts::SecretHash;
use tokio::runtime::Handle;
use tokio::time::timeout;

use crate::doors::{BoundDoors, Doors, sasl_users};
use crate::restore::{raised, record_beginning};
use crate::{StartError, first_access, floor};

/// A part that has failed reports its reason within this time.
const REASON_TIMEOUT: Duration = Duration::from_secs(1);
/// Connections that may wait to be accepted. After a restart, all clients connect at once. Linux allows this by default.
const LISTEN_QUEUE: i32 = 4096;

/// A running member. Stop it with [`Server::stop`]: dropping it ends requests without an answer.
pub struct Server {
    peer_address: SocketAddr,
    doors: Doors,
    meters: Arc<Meters>,
    consensus: Arc<Consensus>,
    owner: MemberOwner,
    reloadable: Reloadable,
    tasks: Tasks,
    _runtime: MemberRuntime,
    /// Dropped last. Another process may then open the directory.
    _data_dir: Arc<DataDir>,
}

impl Server {
    /// Starts a member and returns once it serves clients and has caught up with its cluster. It waits for the other
    /// members as long as it takes. Drop the future to give up.
    pub async fn start(config: Config) -> Result<Self, StartError> {
        let server = Self::open(config).await?;
        server.caught_up().await?;
        Ok(server)
    }

    /// Like [`Server::start`], but a member that has data also returns when it finds no quorum. It then answers the
    /// calls that need none: status, probes, metrics and serializable reads.
    pub async fn open(config: Config) -> Result<Self, StartError> {
        floor::check_setting(&config)?;
        check_new_member(&config)?;
        Box::pin(floor::check_peers(&config)).await?;
        let is_allowed = Box::pin(crate::lost_cluster::allows_founding(&config)).await?;
        // The time of `found-before` may have passed meanwhile.
        check_new_member(&config)?;
        let is_allowed = is_allowed && Box::pin(first_access::allows_founding(&config)).await?;
        let password = if is_allowed { first_access::root_password(&config)? } else { None };
        let may_found =
            is_allowed && Box::pin(raised::prepare(&config, password.clone())).await.map_err(StartError::Failed)?;
        let mut has_begun = false;
        loop {
            match Box::pin(Self::open_once(config.clone(), may_found, password.clone(), has_begun)).await? {
                Ok(server) => {
                    raised::warn_if_lower(&config, &server.consensus);
                    return Ok(server);
                }
                Err(SecondStart::Empty) => {}
                Err(SecondStart::Begin(beginning)) => {
                    let failed = |error| StartError::Failed(format!("cannot begin the restored cluster: {error}"));
                    record_beginning(&config, beginning).map_err(failed)?;
                    has_begun = true;
                }
            }
        }
    }

    /// Waits until this member has found a quorum, and has applied the entries that were committed before.
    pub fn caught_up(&self) -> impl Future<Output = Result<(), StartError>> + Send + use<> {
        // A borrowed `Server` would keep programs from spawning `start`.
        let (tasks, consensus) = (self.tasks.clone(), Arc::clone(&self.consensus));
        async move { unless_failed(&tasks, async { consensus.caught_up().await.map_err(StartError::Recovery) }).await }
    }

    /// The inner error says why a restored member must be opened again.
    async fn open_once(
        config: Config,
        may_found: bool,
        root_password: Option<SecretHash>,
        has_begun: bool,
    ) -> Result<Result<Self, SecondStart>, StartError> {
        let tls = MemberTls::open(&config)?;
        let sasl_users = sasl_users(&config)?;
        let tasks = Tasks::default();
        let meters = Meters::open(&config, Arc::clone(&tasks.metrics))?;
        let data_dir = open_data_dir(&config)?;
        let ports = Ports::bind(&config, sasl_users)?;
        let peer_address = ports.peers.local_addr()?;

        let runtime = tasks.start_runtime()?;
        let hub = Arc::new(Hub::new(config.watch_window_bytes));
        let lessor = Arc::new(Lessor::default());
        let sink = Listeners::new(Arc::clone(&hub), Arc::clone(&lessor)).counting(meters.leases());
        let addresses = advertised(&config, &ports, &tls)?;
        tasks.spawn_until_stopped(Task::Certificates, runtime.handle(), tls.clone().watch());
        let assembly = assembly(&config, &tls, &data_dir, ports.peers, addresses, sink, (&tasks, &runtime))?;
        let Assembled { consensus, local, bootstrap, .. } =
            Assembly { may_found, root_password, ..assembly }.start().await?;
        consensus.audit_claims(Arc::downgrade(&meters));
        let consensus = Arc::new(consensus);
        hub.begin(Revision(consensus.applied_now().revision));
        let election_max = config.timing.election_max;
        quorate_member::watch_contact(Arc::clone(&consensus), Arc::clone(&hub), election_max, &tasks, runtime.handle());
        let first_start = FirstStart::new(&config, peer_address, has_begun);
        if let Some(restart) = unless_failed(&tasks, enter_cluster(bootstrap, first_start, &consensus, &hub)).await? {
            consensus.stop().await;
            tasks.ended().await;
            return Ok(Err(restart));
        }
        // A snapshot may have brought a version that the directory has not noted yet.
        check_version(&config, consensus.applied_now().state_version)?;

        let identity = Identity { cluster_id: local.cluster().map_or(0, ClusterId::get), member_id: local.id };
        let owner = MemberOwner::new(MemberParts {
            consensus: Arc::clone(&consensus),
            hub,
            identity,
            limits: config.limits,
            election_timeout: election_max,
            tls,
            tasks: tasks.clone(),
            meters: Arc::clone(&meters),
        });
        let doors = ports.doors.open_probes(&owner, &config, runtime.handle())?;
        unless_failed(&tasks, floor::until_reached(&config, &consensus)).await?;

        LeaderJobs { consensus: Arc::clone(&consensus), lessor }.start(&tasks, runtime.handle());
        owner.use_key(SessionKey::open(data_dir.path())?, config.session_ttl);
        let reloadable = Reloadable::start(&config, &owner, &consensus, &meters, runtime.handle())?;
        let doors = Doors::open(doors, &owner, &config)?;
        let (id, clients) = (identity.member_id, doors.clients.address());
        tracing::info!(%id, name = config.name, %clients, peers = %peer_address, "serving");
        Ok(Ok(Self {
            peer_address,
            doors,
            meters,
            consensus,
            owner,
            reloadable,
            tasks,
            _runtime: runtime,
            _data_dir: data_dir,
        }))
    }

    /// Makes those checks of [`Server::start`] that change nothing: of the certificates, of the users for SASL, and of a
    /// new member's addresses and access.
    pub fn check(config: &Config) -> Result<(), StartError> {
        floor::check_setting(config)?;
        MemberTls::open(config)?;
        sasl_users(config)?;
        check_new_member(config)?;
        first_access::root_password(config)?;
        first_access::check(config)
    }

    /// The id of this member.
    pub fn id(&self) -> MemberId {
        self.owner.member().identity().member_id
    }

    /// The address at which this member serves clients.
    pub fn client_address(&self) -> SocketAddr {
        self.doors.clients.address()
    }

    /// The address at which this member serves other members.
    pub fn peer_address(&self) -> SocketAddr {
        self.peer_address
    }

    /// The address at which this member answers DNS queries, if `dns-listen` is set.
    pub fn dns_address(&self) -> Option<SocketAddr> {
        self.doors.dns.as_ref().map(Port::address)
    }

    /// The address at which this member serves clients of ZooKeeper, if `zookeeper-listen` is set.
    pub fn zookeeper_address(&self) -> Option<SocketAddr> {
        self.doors.zookeeper.as_ref().map(Port::address)
    }

    /// The address at which this member serves clients of Consul, if `consul-listen` is set.
    pub fn consul_address(&self) -> Option<SocketAddr> {
        self.doors.consul.as_ref().map(Port::address)
    }

    /// The address at which this member serves clients of Eureka, if `eureka-listen` is set.
    pub fn eureka_address(&self) -> Option<SocketAddr> {
        self.doors.eureka.as_ref().map(Port::address)
    }

    /// Consensus, for programs that embed a member and want to look inside.
    pub fn consensus(&self) -> &Arc<Consensus> {
        &self.consensus
    }

    /// Says how to read the settings again, for [`Server::reload`] and `quorate reload`. `read` returns the new
    /// configuration, and what has changed. The member takes the [`RELOADABLE`](quorate_base::config::RELOADABLE) settings from
    /// it, except `log`. Only the first call has an effect.
    pub fn on_reload(&self, read: impl Fn() -> Result<(Config, Reloaded), String> + Send + Sync + 'static) {
        let reloadable = self.reloadable.clone();
        self.owner.on_reload(move || {
            let read = read().inspect_err(|error| tracing::warn!(error, "the settings stay as they are"));
            let (config, reloaded) = read?;
            reloadable.apply(&config);
            let (applied, need_restart) = (reloaded.applied.join(","), reloaded.need_restart.join(","));
            tracing::info!(applied, need_restart, "the settings were read again");
            Ok(reloaded)
        });
    }

    /// Reads the settings again, as [`Server::on_reload`] has said. After an error, nothing has changed.
    pub fn reload(&self) -> Result<Reloaded, String> {
        self.owner.reload()
    }

    /// Completes when the member cannot go on, with the reason. Stop the member then.
    pub async fn failed(&self) -> String {
        failure(&self.tasks).await
    }

    /// Hands leadership over, answers all accepted requests, ends the streams, and closes everything.
    pub async fn stop(self) {
        self.consensus.hand_over_before_stop().await;
        self.owner.close();
        self.doors.drain().await;
        self.consensus.stop().await;
        self.tasks.stop();
        self.tasks.ended().await;
        self.meters.flush();
        tracing::info!(id = %self.id(), "stopped");
    }
}

/// The parts whose settings can change while the member runs.
#[derive(Clone)]
struct Reloadable {
    meters: Arc<Meters>,
    disk: Arc<DiskSpace>,
    history: Arc<HistoryGuard>,
    shared: Arc<SharedSettings>,
    config: Arc<latest::Sender<Config>>,
}

impl Reloadable {
    fn start(
        config: &Config,
        owner: &MemberOwner,
        consensus: &Consensus,
        meters: &Arc<Meters>,
        raft: &Handle,
    ) -> io::Result<Self> {
        let parts = Self {
            meters: Arc::clone(meters),
            disk: Arc::clone(consensus.disk()),
            history: Arc::clone(owner.history_guard()),
            shared: Arc::clone(consensus.shared_settings()),
            config: Arc::new(latest::Sender::new(config.clone())),
        };
        parts.apply(config);
        let tasks = owner.member().tasks();
        owner.start_jobs(&parts.config.subscribe(), raft);
        owner.start_compactor(config.auto_compaction, raft);
        // Encoding a message of traces takes milliseconds, which must not delay a heartbeat.
        let own = tasks.own_runtime(Task::Traces, "q-traces")?;
        tasks.spawn_until_stopped(Task::Traces, &own, meters.requests().tracer().export(config.name.clone()));
        Ok(parts)
    }

    fn apply(&self, config: &Config) {
        self.meters.requests().configure(config);
        self.disk.set_quota(config.quota_bytes);
        self.history.set_age_min(config.history_age_min);
        self.shared.reload(config);
        self.config.send_replace(config.clone());
    }
}

fn open_data_dir(config: &Config) -> Result<Arc<DataDir>, StartError> {
    let data_dir = DataDir::open(&config.data_dir, &config.name)?;
    check_version(config, data_dir.state_version())?;
    Ok(Arc::new(data_dir))
}

/// Refuses a new member that may not begin its cluster, or whose address the others could not use. Its data directory is
/// not created yet.
fn check_new_member(config: &Config) -> Result<(), StartError> {
    if !DataDir::has_cluster(&config.data_dir) {
        if config.observer && !matches!(config.start, Start::Join(_)) {
            let advice = "an observer joins a running cluster; name one of its members with --join, and no --cluster";
            return Err(BootstrapError::Refused(advice.to_owned()).into());
        }
        if config.start == Start::Single && !config.may_found_now() {
            return Err(BootstrapError::Refused(format!("{}: {MAY_NOT_FOUND}", config.data_dir.display())).into());
        }
        let (clients, peers) = (resolve(&config.listen)?, resolve(&config.peer_listen)?);
        Addresses::new(config, clients[0], peers[0]).check(config)?;
    }
    Ok(())
}

/// An operator who sets `state-version-max` too late must learn that there is no way back.
fn check_version(config: &Config, in_force: u32) -> Result<(), StartError> {
    let (max, data_dir) = (config.state_version_max, config.data_dir.display());
    if in_force <= max {
        return Ok(());
    }
    Err(StartError::Failed(format!(
        "state-version-max is {max}, but {data_dir} has state version {in_force} already, which never falls; remove the \
         setting, or restore a backup from before the upgrade"
    )))
}

/// The ports of a member: bound, but not served yet.
struct Ports {
    doors: BoundDoors,
    peers: TcpListener,
}

impl Ports {
    fn bind(config: &Config, sasl_users: SaslUsers) -> Result<Self, StartError> {
        let listen = |address: &str| {
            TcpListener::bind(&resolve(address)?[..])
                .and_then(|port| socket2::SockRef::from(&port).listen(LISTEN_QUEUE).map(|()| port))
                .map_err(|error| StartError::listen(address, error))
        };
        Ok(Self { doors: BoundDoors::bind(config, sasl_users, listen)?, peers: listen(&config.peer_listen)? })
    }
}

/// The socket addresses of `HOST:PORT`, at least one.
fn resolve(address: &str) -> Result<Vec<SocketAddr>, StartError> {
    match address.to_socket_addrs().map(Iterator::collect::<Vec<_>>) {
        Ok(found) if found.is_empty() => Err(StartError::listen(address, io::ErrorKind::AddrNotAvailable.into())),
        Ok(found) => Ok(found),
        Err(error) => Err(StartError::listen(address, error)),
    }
}

/// The addresses that this member announces. The log says if they do not fit its certificates.
fn advertised(config: &Config, ports: &Ports, tls: &MemberTls) -> io::Result<Addresses> {
    let peers = ports.peers.local_addr()?;
    let addresses = Addresses::new(config, ports.doors.clients.local_addr()?, peers);
    tls.check_port(PortKind::Peers, peers, &tls.peers);
    tls.check_hosts(&addresses.client, &addresses.peer);
    if let Err(unknown) = addresses.check(config) {
        tracing::warn!("{unknown}; until then the list of members keeps the address that it has");
    }
    Ok(addresses)
}

/// Everything that consensus starts from.
fn assembly(
    config: &Config,
    tls: &MemberTls,
    data_dir: &Arc<DataDir>,
    peers: TcpListener,
    addresses: Addresses,
    sink: Listeners,
    (tasks, runtime): (&Tasks, &MemberRuntime),
) -> io::Result<Assembly> {
    peers.set_nonblocking(true)?;
    let _entered = runtime.handle().enter();
    Ok(Assembly {
        data_dir: Arc::clone(data_dir),
        peer_listener: tokio::net::TcpListener::from_std(peers)?,
        peer_address: addresses.peer,
        client_address: addresses.client,
        start: config.start.clone(),
        may_found: config.may_found,
        founds_with_majority: config.founds_with_majority,
        root_password: None,
        observer: config.observer,
        timing: config.timing,
        tls: tls.clone(),
        tasks: tasks.clone(),
        runtime: runtime.handle().clone(),
        sink: Arc::new(sink),
        caches: Caches::new(config.cache_bytes),
        disk_reserve_bytes: config.disk_reserve_bytes,
        snapshot_rules: SnapshotRules { every_bytes: config.snapshot_log_bytes, ..SnapshotRules::default() },
        state_version_max: config.state_version_max,
        state_version_unasked_max: config.state_version_unasked_max,
        shared_settings: OwnSetting::all_of(config),
    })
}

/// Waits until this member belongs to its cluster, and has applied the committed entries or has found no quorum.
async fn enter_cluster(
    bootstrap: Bootstrap,
    first_start: FirstStart,
    consensus: &Consensus,
    hub: &Hub,
) -> Result<Option<SecondStart>, StartError> {
    // An unfinished first copy would answer that keys do not exist, and that access control is disabled.
    let has_data = consensus.has_member(consensus.id());
    if !has_data && bootstrap.data_dir.identity().cluster.is_some() {
        tracing::info!("this member serves clients once it has its first copy of the data");
    }
    if let Some(restart) = bootstrap.settle_restore(first_start).await? {
        return Ok(Some(restart));
    }
    bootstrap.clone().run().await?;
    let mut applied = consensus.applied();
    while !consensus.has_member(consensus.id()) {
        applied.changed().await.map_err(|_| BootstrapError::Stopped)?;
    }
    bootstrap.mark_predecessors();
    let mut contact_lost = hub.contact_lost();
    tokio::select! {
        biased;
        caught_up = consensus.caught_up() => caught_up.map_err(StartError::Recovery)?,
        _ = contact_lost.wait_for(|lost| *lost), if has_data => {
            tracing::warn!("this member has found no quorum yet, and goes on with the data on its own disk");
        }
    }
    Ok(None)
}

/// Runs a step of the start, until a part of the member fails.
async fn unless_failed<T>(tasks: &Tasks, step: impl Future<Output = Result<T, StartError>>) -> Result<T, StartError> {
    tokio::select! {
        biased;
        // A member that fails, or learns that it was removed, stops waiting for the others.
        reason = failure(tasks) => Err(StartError::Failed(reason)),
        done = step => match done {
            Err(error @ (StartError::Recovery(_) | StartError::Bootstrap(BootstrapError::Consensus(_)))) => {
                // The cause may be a part that has failed and has not reported its reason yet.
                let reason = timeout(REASON_TIMEOUT, failure(tasks)).await;
                Err(reason.map_or(error, StartError::Failed))
            }
            done => done,
        },
    }
}

/// Completes when a part has failed that the member cannot do without, with the reason.
async fn failure(tasks: &Tasks) -> String {
    match tasks.failed().wait_for(Option::is_some).await {
        Ok(reason) => reason.as_deref().map(with_advice).unwrap_or_default(),
        Err(_) => "the member has stopped".to_owned(),
    }
}
