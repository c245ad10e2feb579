//! Members in this process that serve all APIs on free ports.
//!
//! Invariants:
//! - Only the network between the members belongs to the tests. All other parts are those of the product.

pub mod cluster;
pub mod etcd;
pub mod net;
pub mod raw_channel;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use quorate_base::runtime::tasks::{Task, Tasks};
use quorate_base::tls::MemberTls;
use quorate_consensus::cluster::disk_space::DiskSpace;
use quorate_consensus::log::disk::RocksLogDisk;
use quorate_consensus::peers::contact::Contacts;
use quorate_consensus::store::read_cache::Caches;
use quorate_consensus::store::snapshotter::SnapshotRules;
use quorate_consensus::{Consensus, Leadership, Params};
use quorate_door_grpc::GrpcDoor;
use quorate_member::access::Meters;
use quorate_member::leader::{LeaderJobs, Lessor, Listeners};
use quorate_member::watch::Hub;
use quorate_member::{Call, Identity, Member, MemberOwner, MemberParts, Port, PortThreads};
use quorate_proto::{Key, MemberId, Revision, v1};
use quorate_server::config::{AutoCompaction, Config, Limits, Networks, Timing};
use quorate_state::command::Principal;
use quorate_state::store::Store as _;
use quorate_state::view::View;
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio::time::timeout;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;
use tonic::transport::{Channel, Endpoint};

use crate::harness::net::{Link, Net, TestPeers};
use crate::support::{member_id, node, stop_before_directory_is_deleted, until_ended};

pub const ELECTION_TIMEOUT: Duration = Duration::from_millis(500);

/// A running member with an open client port.
pub struct TestServer {
    pub consensus: Arc<Consensus>,
    pub member: Arc<Member>,
    pub owner: MemberOwner,
    pub client_port: Port,
    pub tasks: Tasks,
    channel: Channel,
    dir: Option<tempfile::TempDir>,
}

impl TestServer {
    /// Starts a cluster of one member.
    pub async fn single() -> Self {
        Self::single_with(Limits::default()).await
    }

    /// Starts a cluster of one member with these limits.
    pub async fn single_with(limits: Limits) -> Self {
        Self::start_single(limits, loopback()).await
    }

    /// Starts a cluster of one member. Its health checks may connect only to the networks that are allowed by default.
    pub async fn single_with_default_networks() -> Self {
        Self::start_single(Limits::default(), Config::default().check_networks).await
    }

    async fn start_single(limits: Limits, networks: Networks) -> Self {
        let dir = tempfile::tempdir().unwrap();
        Self::start_alone(ServerSetup { limits, networks, ..ServerSetup::new(1, dir.path(), &Net::new()) }, dir).await
    }

    async fn start_alone(setup: ServerSetup, dir: tempfile::TempDir) -> Self {
        quorate_tests::turn::for_members(1);
        let mut server = setup.run().await;
        server.dir = Some(dir);
        server.consensus.initialise([(member_id(1), node(1))].into()).await.unwrap();
        let mut leadership = server.consensus.leadership();
        leadership.wait_for(|now| matches!(now, Leadership::Leading { .. })).await.unwrap();
        server
    }

    /// Starts a cluster of one member with the audit log and the limits for clients of this configuration.
    pub async fn single_that_counts(config: &Config) -> Self {
        let dir = tempfile::tempdir().unwrap();
        Self::start_alone(ServerSetup { counts: config.clone(), ..ServerSetup::new(1, dir.path(), &Net::new()) }, dir)
            .await
    }

    /// A call that needs no credentials.
    pub fn call_as(&self, who: Principal) -> Call {
        self.owner.call_as(who, &self.member.connect(None, None)).until(crate::support::soon())
    }

    pub fn channel(&self) -> Channel {
        self.channel.clone()
    }

    /// Another connection. A member that loses its leader sends GOAWAY, and tonic may fail one more call on the old one.
    pub fn new_channel(&self) -> Channel {
        Endpoint::new(format!("http://{}", self.client_port.address())).unwrap().connect_lazy()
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

    pub fn is_leader(&self) -> bool {
        matches!(*self.consensus.leadership().borrow(), Leadership::Leading { .. })
    }

    /// The version of a key in the local store. It is 0 if the key does not exist.
    pub fn version_of(&self, key: &str) -> i64 {
        let store = self.consensus.store();
        let view = View::new(store.snapshot()).unwrap();
        view.get(&Key::new(key.to_owned()).unwrap(), None).unwrap().map_or(0, |kv| kv.meta.version)
    }

    pub async fn drain(&self) {
        self.owner.close();
        self.client_port.drain(Duration::from_secs(5)).await;
    }

    /// Stops the member in an orderly way.
    pub async fn stop(self) {
        self.consensus.stop().await;
        until_ended(&self.tasks).await;
    }
}

impl Drop for TestServer {
    fn drop(&mut self) {
        stop_before_directory_is_deleted(&self.tasks, &self.consensus);
    }
}

/// The settings of a member to be started.
struct ServerSetup {
    id: u64,
    path: PathBuf,
    net: Arc<Net>,
    limits: Limits,
    networks: Networks,
    snapshot_rules: SnapshotRules,
    /// Only the audit log and the limits for clients are taken from this.
    counts: Config,
}

impl ServerSetup {
    fn new(id: u64, path: &Path, net: &Arc<Net>) -> Self {
        let (limits, networks, snapshot_rules) = (Limits::default(), loopback(), SnapshotRules::default());
        let (path, net, counts) = (path.to_owned(), Arc::clone(net), Config::default());
        Self { id, path, net, limits, networks, snapshot_rules, counts }
    }

    async fn run(self) -> TestServer {
        let Self { id, path, net, limits, networks, snapshot_rules, counts } = self;
        let tasks = Tasks::default();
        let meters = Meters::open(&counts, tasks.metrics.clone()).unwrap();
        std::fs::create_dir_all(&path).unwrap();
        let (hub, lessor) = (Arc::new(Hub::default()), Arc::new(Lessor::default()));
        let contacts = Arc::<Contacts>::default();
        let consensus = Consensus::start(Params {
            id: member_id(id),
            state: path.join("state"),
            snapshots: path.join("snapshots"),
            log: Arc::new(RocksLogDisk::open(&path.join("log")).unwrap()),
            caches: Caches::new(16 << 20),
            tasks: tasks.clone(),
            runtime: Handle::current(),
            sink: Arc::new(Listeners::new(hub.clone(), lessor.clone()).counting(meters.leases())),
            network: Link::factory(net.clone(), contacts.clone(), id),
            contacts,
            peers: Arc::new(TestPeers::new(net.clone(), id)),
            disk: Arc::new(DiskSpace::new(path.clone(), 1 << 20)),
            timing: Timing::default(),
            snapshot_rules,
        })
        .await
        .unwrap();
        net.add(id, consensus.clone());
        let consensus = Arc::new(consensus);
        hub.begin(Revision(consensus.applied().borrow().revision));
        let jobs = LeaderJobs {
            consensus: consensus.clone(),
            lessor,
            retention: AutoCompaction { age: None, revisions: None },
        };
        jobs.start(&tasks, &Handle::current());
        quorate_member::watch_contact(consensus.clone(), hub.clone(), ELECTION_TIMEOUT, &tasks, &Handle::current());
        let identity = Identity { cluster_id: 0xc1, member_id: MemberId::new(id).unwrap() };
        let owner = MemberOwner::new(MemberParts {
            consensus: consensus.clone(),
            hub,
            identity,
            limits,
            election_timeout: ELECTION_TIMEOUT,
            tls: MemberTls::default(),
            tasks: tasks.clone(),
            meters,
            check_networks: networks,
        });
        consensus.run();
        owner.start_discovery().unwrap();
        let (member, listener) = (owner.member().clone(), std::net::TcpListener::bind("127.0.0.1:0").unwrap());
        let serve_on = [(); 2].map(|()| tasks.own_runtime(Task::ClientRuntime, "q-read").unwrap()).to_vec();
        let threads = PortThreads { accept_on: Handle::current(), serve_on };
        let client_port = GrpcDoor::open(&member, listener, &counts.http, None, threads).unwrap();
        let channel = Endpoint::new(format!("http://{}", client_port.address())).unwrap().connect_lazy();
        TestServer { consensus, member, owner, client_port, tasks, channel, dir: None }
    }
}

/// The network of the tests' own listeners.
fn loopback() -> Networks {
    Networks(vec!["127.0.0.0/8".parse().unwrap()])
}

/// A request with this deadline in the format of `grpc-timeout`.
pub fn with_timeout<T>(request: T, timeout: &str) -> tonic::Request<T> {
    let mut request = tonic::Request::new(request);
    request.metadata_mut().insert("grpc-timeout", timeout.parse().unwrap());
    request
}

/// Repeats a request until its answer arrives before the deadline. A slow machine may need several attempts.
pub async fn answered_in_time(ask: impl AsyncFn() -> (tonic::Status, bool)) -> tonic::Status {
    for _ in 0..10 {
        let (status, in_time) = ask().await;
        if in_time && status.code() != tonic::Code::Cancelled {
            return status;
        }
    }
    panic!("no answer arrives before its deadline");
}

/// The details of a refusal. They are empty if the client library refused the call itself.
pub fn detail(status: &tonic::Status) -> v1::ErrorDetail {
    v1::ErrorDetail::from_status_details(status.details()).unwrap_or_default()
}

/// A watch stream of the native API.
pub struct WatchStream {
    sender: mpsc::Sender<v1::WatchRequest>,
    answers: Streaming<v1::WatchResponse>,
}

impl WatchStream {
    pub async fn open(server: &TestServer) -> Self {
        let (sender, requests) = mpsc::channel(16);
        let mut client = v1::watch_client::WatchClient::new(server.channel());
        let answers = client.watch(ReceiverStream::new(requests)).await.unwrap().into_inner();
        Self { sender, answers }
    }

    pub async fn send(&self, request: v1::watch_request::Request) {
        self.sender.send(v1::WatchRequest { request: Some(request) }).await.unwrap();
    }

    /// Creates a watch and waits for the confirmation.
    pub async fn create(&mut self, create: v1::WatchCreate) {
        self.send(v1::watch_request::Request::Create(create)).await;
        let answer = self.next().await;
        assert!(answer.created, "{answer:?}");
    }

    pub async fn try_next(&mut self) -> Result<v1::WatchResponse, tonic::Status> {
        let message = timeout(Duration::from_secs(20), self.answers.message()).await.expect("a message arrives");
        message.map(|message| message.expect("the stream stays open"))
    }

    pub async fn next(&mut self) -> v1::WatchResponse {
        self.try_next().await.unwrap()
    }

    /// Receives exactly this many events.
    pub async fn next_events(&mut self, count: usize) -> Vec<v1::Event> {
        let mut events = Vec::new();
        while events.len() < count {
            events.extend(self.next().await.events);
        }
        assert_eq!(events.len(), count);
        events
    }
}
