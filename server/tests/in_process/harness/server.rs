//! One member: its consensus on its own runtime, and its client port.
//!
//! Invariants:
//! - The client port opens once the member belongs to a cluster. On the direct network, that is at its start.
//! - A member ends before its folder is deleted. A database that cannot write there pauses for a second after each
//!   failure. All databases of this process share one flush thread, so other tests would wait as well.

use std::collections::BTreeSet;
use std::ops::Deref;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use quorate_base::error::ConsensusError;
use quorate_base::runtime::latest;
use quorate_base::runtime::tasks::{MemberRuntime, Task, Tasks};
use quorate_base::tls::MemberTls;
use quorate_consensus::apply::digests::Comparison;
use quorate_consensus::data_dir::{DataDir, DataDirError};
use quorate_consensus::peers::leader_end::Verdicts;
use quorate_consensus::start::assemble::{Assembled, Assembly};
use quorate_consensus::store::read_cache::Caches;
use quorate_consensus::store::snapshotter::SnapshotRules;
use quorate_consensus::{ApplySink, Committed, Consensus};
use quorate_door_consul::{ConsulDoor, ConsulSettings};
use quorate_door_grpc::GrpcDoor;
use quorate_member::access::Meters;
use quorate_member::leader::{LeaderJobs, Lessor, Listeners};
use quorate_member::watch::Hub;
use quorate_member::{Call, Identity, Member, MemberOwner, MemberParts, Port, PortThreads};
use quorate_proto::{Key, MemberId, Revision, v1};
use quorate_server::config::Config;
use quorate_services::CheckNetworks;
use quorate_state::accounts::AuthStatus;
use quorate_state::apply::Applied;
use quorate_state::command::Principal;
use quorate_state::outcome::{Changes, KeyValue, LeaseChange};
use quorate_state::store::Store as _;
use quorate_state::view::View;
use quorate_tests::chaos::Forwarder;
use quorate_tests::wait::{PATIENCE, until};
use tempfile::TempDir;
use tokio::net::TcpListener;
use tokio::runtime::Handle;
use tokio::sync::SetOnce;
use tokio::time::{Instant, timeout};
use tonic::transport::{Channel, Endpoint};

use super::net::Net;
use super::{Options, TestCluster, put, soon, until_true};

/// A running member. Dropping it ends it at once. It also has the fields of [`Serving`].
pub struct TestServer {
    pub consensus: Arc<Consensus>,
    pub tasks: Tasks,
    pub recorder: Arc<Recorder>,
    /// On the direct network, writes to the log fail while this is set.
    pub log_fails: Arc<AtomicBool>,
    /// Only a member that talks over sockets has these parts.
    peers: Option<(Comparison, latest::Receiver<Verdicts>)>,
    /// The error is the member's reason to refuse its cluster.
    serving: Arc<SetOnce<Result<Serving, String>>>,
    channel: OnceLock<Channel>,
    net: Option<Arc<Net>>,
    pub runtime: MemberRuntime,
    _root: Arc<TempDir>,
}

/// The parts of a member that exist once it belongs to a cluster.
pub struct Serving {
    pub member: Arc<Member>,
    pub owner: MemberOwner,
    pub client_port: Port,
    /// The runtime of the thread that makes health checks.
    #[cfg_attr(not(debug_assertions), expect(dead_code, reason = "only a planted bug needs it"))]
    pub discovery: Handle,
}

impl Deref for TestServer {
    type Target = Serving;

    fn deref(&self) -> &Serving {
        self.serving.get().expect("the member has found its cluster").as_ref().unwrap()
    }
}

impl Drop for TestServer {
    fn drop(&mut self) {
        if let Some(net) = &self.net {
            net.remove(self.id().get());
        }
    }
}

impl TestServer {
    /// Starts a cluster of one member.
    pub async fn single() -> Self {
        Self::alone(Options::default()).await
    }

    pub async fn single_with(config: Config) -> Self {
        Self::alone(Options { config, ..Options::default() }).await
    }

    /// Starts a cluster of one member at an older state version.
    pub async fn single_at(state_version: u32) -> Self {
        Self::alone(Options { state_version: Some(state_version), ..Options::default() }).await
    }

    async fn alone(options: Options) -> Self {
        TestCluster::with(Options { members: 1, ..options }).await.members.remove(&1).unwrap()
    }

    /// Without `net`, the member talks over sockets.
    pub(super) async fn start(
        number: u64,
        config: Config,
        snapshots: SnapshotRules,
        net: Option<Arc<Net>>,
        root: Arc<TempDir>,
    ) -> Result<Self, DataDirError> {
        let data_dir = open_when_closed(&config).await?;
        let (tasks, log_fails) = (Tasks::default(), Arc::<AtomicBool>::default());
        let runtime = tasks.start_runtime().unwrap();
        let parts = Parts::new(config, tasks.clone());
        let (recorder, serving) = (parts.recorder.clone(), Arc::new(SetOnce::new()));
        let (direct, fails, served) = (net.clone(), log_fails.clone(), serving.clone());
        // All connections of the member belong to its runtime, so that they end with it.
        let started = runtime.handle().spawn(async move {
            if let Some(net) = direct {
                let consensus = Arc::new(net.start(number, &data_dir, &parts, snapshots, fails).await);
                parts.follow(&consensus);
                consensus.run();
                drop(served.set(Ok(parts.serve(&consensus, 0xc1).await)));
                return (consensus, None);
            }
            let Assembled { consensus, local, bootstrap, comparison, verdicts } =
                parts.assembly(data_dir, snapshots).await.start().await.unwrap();
            let consensus = Arc::new(consensus);
            parts.follow(&consensus);
            let joining = consensus.clone();
            tokio::spawn(async move {
                drop(served.set(match bootstrap.run().await {
                    Ok(()) => Ok(parts.serve(&joining, local.cluster().unwrap().get()).await),
                    Err(error) => Err(error.to_string()),
                }));
            });
            (consensus, Some((comparison, verdicts)))
        });
        let (consensus, peers) = started.await.unwrap();
        let channel = OnceLock::new();
        Ok(Self { consensus, tasks, recorder, log_fails, peers, serving, channel, net, runtime, _root: root })
    }

    /// Waits until the member is in a cluster, and returns the cluster's id. The error is its reason to refuse.
    pub async fn joined_cluster(&self) -> Result<u64, String> {
        let serving = timeout(PATIENCE, self.serving.wait()).await.expect("the member joins a cluster or refuses");
        serving.as_ref().map(|serving| serving.member.identity().cluster_id).map_err(Clone::clone)
    }

    /// Waits until the member stops by itself, and returns the reason.
    pub async fn failure(&self) -> String {
        until("the member stops by itself", async || self.tasks.failed().borrow().clone().ok_or("it runs")).await
    }

    /// Waits until the log is purged beyond this index.
    pub async fn until_purged(&self, index: u64) {
        let waited = self.consensus.raft().wait(Some(PATIENCE));
        waited.metrics(|metrics| metrics.purged.is_some_and(|at| at.index > index), "a purge").await.unwrap();
    }

    /// Stops the apply thread at its next entry, as a long command does, until the result is dropped.
    pub async fn stall_apply(&self) -> impl Sized + use<> {
        let ((stall, ended), (locked, is_locked)) = (std::sync::mpsc::channel::<()>(), tokio::sync::oneshot::channel());
        let recorder = self.recorder.clone();
        std::thread::spawn(move || {
            let _revisions = recorder.revisions.lock();
            locked.send(()).unwrap();
            ended.recv().unwrap_err();
        });
        is_locked.await.unwrap();
        stall
    }

    pub fn id(&self) -> MemberId {
        self.consensus.id()
    }

    pub fn voters(&self) -> BTreeSet<MemberId> {
        self.consensus.status().members.iter().filter(|member| !member.learner).map(|member| member.id).collect()
    }

    /// The verdicts of this member about streams to a leader that have ended.
    pub fn verdicts(&self) -> Verdicts {
        *self.peers.as_ref().unwrap().1.borrow()
    }

    /// Compares this member's digests with those of the others once.
    pub async fn compare(&self) {
        self.peers.as_ref().unwrap().0.once().await;
    }

    /// The applied log index and its digest.
    pub(super) fn digest(&self) -> (u64, u64) {
        let mark = View::new(self.consensus.store().snapshot()).unwrap().digest();
        (mark.index, mark.digest)
    }

    pub fn revision(&self) -> i64 {
        self.consensus.applied_now().revision
    }

    /// A write that passes no door.
    pub async fn put(&self, key: &str, value: &str, deadline: Instant) -> Result<Committed, ConsensusError> {
        self.consensus.submit(put(key, value, None), deadline).await
    }

    /// A linearizable read that passes no door.
    pub async fn get(&self, key: &str) -> Option<String> {
        self.consensus.read_barrier(soon()).await.unwrap();
        self.local(key).map(|kv| String::from_utf8(kv.value.into()).unwrap())
    }

    /// A key in the local store, which may be stale.
    pub fn local(&self, key: &str) -> Option<KeyValue> {
        let store = self.consensus.store();
        let view = View::new(store.snapshot()).unwrap();
        view.get(&Key::new(key.to_owned()).unwrap(), None).unwrap()
    }

    /// The version of a key in the local store. It is 0 if the key does not exist.
    pub fn version_of(&self, key: &str) -> i64 {
        self.local(key).map_or(0, |kv| kv.meta.version)
    }

    /// A call that needs no credentials.
    pub fn call_as(&self, who: Principal) -> Call {
        self.owner.call_as(who, &self.member.connect(None, None)).until(soon())
    }

    pub fn channel(&self) -> Channel {
        self.channel.get_or_init(|| self.new_channel()).clone()
    }

    /// Another connection. A member that loses its leader sends GOAWAY, and tonic may fail one more call on the old one.
    pub fn new_channel(&self) -> Channel {
        Endpoint::new(format!("http://{}", self.client_port.address())).unwrap().connect_lazy()
    }

    /// Another connection, which breaks when the forwarder is reset.
    pub async fn channel_through_forwarder(&self) -> (Channel, Forwarder) {
        let forwarder = Forwarder::direct(([127, 0, 0, 1], 0).into(), self.client_port.address()).await.unwrap();
        (Endpoint::new(format!("http://{}", forwarder.address())).unwrap().connect_lazy(), forwarder)
    }

    pub fn kv(&self) -> v1::kv_client::KvClient<Channel> {
        v1::kv_client::KvClient::new(self.channel()).max_encoding_message_size(32 << 20)
    }

    pub fn lease(&self) -> v1::lease_client::LeaseClient<Channel> {
        v1::lease_client::LeaseClient::new(self.channel())
    }

    pub fn admin(&self) -> v1::admin_client::AdminClient<Channel> {
        v1::admin_client::AdminClient::new(self.channel())
    }

    /// Closes the client port. The test fails if a call or a stream keeps it open.
    pub async fn drain(&self) {
        self.owner.close();
        timeout(PATIENCE, self.client_port.drain(PATIENCE * 60)).await.expect("all calls and streams end");
    }

    /// Stops the member in an orderly way.
    pub async fn stop(self) {
        self.consensus.stop().await;
        timeout(PATIENCE, self.tasks.ended()).await.expect("all tasks end");
    }

    /// Like [`Self::stop`], but a leader does not wait for a successor.
    pub(super) async fn end(self) {
        self.tasks.stop();
        self.consensus.raft().shutdown().await.unwrap();
        timeout(PATIENCE, self.tasks.ended()).await.expect("all tasks end");
    }
}

/// The parts of a member that exist before its consensus.
pub(super) struct Parts {
    pub config: Config,
    pub tasks: Tasks,
    pub recorder: Arc<Recorder>,
    hub: Arc<Hub>,
    lessor: Arc<Lessor>,
    meters: Arc<Meters>,
}

impl Parts {
    fn new(config: Config, tasks: Tasks) -> Self {
        let meters = Meters::open(&config, tasks.metrics.clone()).unwrap();
        let (hub, lessor) = (Arc::new(Hub::default()), Arc::new(Lessor::default()));
        let listeners = Listeners::new(hub.clone(), lessor.clone()).counting(meters.leases());
        let recorder = Arc::new(Recorder { listeners, revisions: Mutex::default(), snapshots: AtomicU64::new(0) });
        Self { config, tasks, recorder, hub, lessor, meters }
    }

    async fn assembly(&self, data_dir: DataDir, snapshot_rules: SnapshotRules) -> Assembly {
        let config = self.config.clone();
        Assembly {
            data_dir: Arc::new(data_dir),
            peer_listener: until("the peer port is free", || TcpListener::bind(&config.peer_listen)).await,
            peer_address: config.peer_advertise.unwrap_or(config.peer_listen),
            client_address: config.listen,
            start: config.start,
            may_found: config.may_found,
            founds_with_majority: config.founds_with_majority,
            root_password: None,
            observer: config.observer,
            timing: config.timing,
            tls: MemberTls::default(),
            tasks: self.tasks.clone(),
            runtime: Handle::current(),
            sink: self.recorder.clone(),
            caches: Caches::new(config.cache_bytes),
            disk_reserve_bytes: config.disk_reserve_bytes,
            snapshot_rules,
            state_version_max: config.state_version_max,
            state_version_unasked_max: config.state_version_unasked_max,
            shared_settings: Vec::new(),
        }
    }

    /// Lets the watches follow the store.
    fn follow(&self, consensus: &Arc<Consensus>) {
        self.hub.begin(Revision(consensus.applied_now().revision));
        let silence = self.config.timing.election_max;
        quorate_member::watch_contact(consensus.clone(), self.hub.clone(), silence, &self.tasks, &Handle::current());
    }

    async fn serve(self, consensus: &Arc<Consensus>, cluster_id: u64) -> Serving {
        let Self { config, tasks, hub, lessor, meters, .. } = self;
        let jobs = LeaderJobs { consensus: consensus.clone(), lessor };
        jobs.start(&tasks, &Handle::current());
        let owner = MemberOwner::new(MemberParts {
            consensus: consensus.clone(),
            hub,
            identity: Identity { cluster_id, member_id: consensus.id() },
            limits: config.limits,
            election_timeout: config.timing.election_max,
            tls: MemberTls::default(),
            tasks: tasks.clone(),
            meters,
        });
        owner.start_compactor(config.auto_compaction, &Handle::current());
        let discovery = quorate_discovery::start(&owner, CheckNetworks::new(config.check_networks)).unwrap();
        let listener = until("the client port is free", async || std::net::TcpListener::bind(&config.listen)).await;
        let serve_on = (0..config.door_threads).map(|_| tasks.own_runtime(Task::ClientRuntime, "q-read").unwrap());
        let threads = PortThreads { accept_on: Handle::current(), serve_on: serve_on.collect() };
        let consul = ConsulDoor::new(owner.member(), ConsulSettings::default(), &config.http).mounted();
        let client_port = GrpcDoor::open(owner.member(), listener, &config.http, None, consul, threads).unwrap();
        Serving { member: owner.member().clone(), owner, client_port, discovery }
    }
}

/// Passes all changes on, and records them.
pub struct Recorder {
    listeners: Listeners,
    /// The published revisions, in their order.
    pub revisions: Mutex<Vec<i64>>,
    /// The number of installed snapshots.
    pub snapshots: AtomicU64,
}

impl ApplySink for Recorder {
    fn accounts_changed(&self, auth: AuthStatus) {
        self.listeners.accounts_changed(auth);
    }
    fn rules_changing(&self, rules: &quorate_state::rules::Rules) {
        self.listeners.rules_changing(rules);
    }
    fn placed_reads(&self) -> Option<Arc<quorate_state::nodes::PlacedReads>> {
        self.listeners.placed_reads()
    }
    fn nodes_applied(&self, applied: &Applied) {
        self.listeners.nodes_applied(applied);
    }
    fn applied(&self, changes: Changes, leases: &[LeaseChange]) {
        self.revisions.lock().extend(changes.revisions.iter().map(|changed| changed.revision.get()));
        self.listeners.applied(changes, leases);
    }
    fn installed(&self, revision: Revision, compact_revision: Revision) {
        self.snapshots.fetch_add(1, Ordering::SeqCst);
        self.listeners.installed(revision, compact_revision);
    }
}

/// Opens a member's folder. A call that another member has in flight keeps the files of the last start open.
async fn open_when_closed(config: &Config) -> Result<DataDir, DataDirError> {
    let open = async || match DataDir::open(&config.data_dir, &config.name) {
        Err(error @ DataDirError::InUse { .. }) => Err(error),
        opened => Ok(opened),
    };
    let data_dir = until("the folder is free", open).await?;
    let log = data_dir.log().canonicalize().unwrap();
    until_true("the log is closed", || !has_open_file_in(&log)).await;
    Ok(data_dir)
}

fn has_open_file_in(folder: &std::path::Path) -> bool {
    if cfg!(target_os = "macos") {
        let open = std::process::Command::new("lsof").args(["-Fn", "-p", &std::process::id().to_string()]).output();
        let open = String::from_utf8_lossy(&open.unwrap().stdout).into_owned();
        let mut files = open.lines().filter_map(|line| line.strip_prefix('n')).map(std::path::Path::new);
        return files.any(|file| file.starts_with(folder) && file.exists());
    }
    let descriptors = std::fs::read_dir("/proc/self/fd").into_iter().flatten().flatten();
    let mut files = descriptors.filter_map(|descriptor| descriptor.path().read_link().ok());
    files.any(|file| file.starts_with(folder) && file.exists())
}
