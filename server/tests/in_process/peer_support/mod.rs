//! Members with real peer ports in one process. Each has its own runtime, data directory and loopback addresses.
//!
//! Invariants:
//! - Killing a member ends its runtime at once: connections break, nothing is flushed, and leadership is not
//!   transferred.

pub mod proxy;

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use quorate_base::error::ConsensusError;
use quorate_base::runtime::latest;
use quorate_base::runtime::tasks::Tasks;
use quorate_base::tls::MemberTls;
use quorate_consensus::apply::digests::Comparison;
use quorate_consensus::cluster::bootstrap::BootstrapError;
use quorate_consensus::data_dir::{DataDir, DataDirError};
use quorate_consensus::peers::leader_end::Verdicts;
use quorate_consensus::start::assemble::{Assembled, Assembly};
use quorate_consensus::store::read_cache::Caches;
use quorate_consensus::store::snapshotter::SnapshotRules;
use quorate_consensus::{ApplySink, Committed, Consensus, Leadership, MemberRecord};
use quorate_proto::v1::cluster_server::{Cluster as ClusterService, ClusterServer};
use quorate_proto::{ClientId, ClusterId, Key, MemberId, Revision, v1};
use quorate_server::config::{Start, Timing};
use quorate_state::command::{Command, Envelope, Principal, RequestId};
use quorate_state::outcome::{Changes, KeyValue, LeaseChange};
use quorate_state::store::{Read, Store, WriteBatch};
use quorate_state::versions::STATE_VERSION;
use quorate_state::view::View;
use quorate_tests::address::free;
use tokio::net::TcpListener;
use tokio::runtime::Runtime;
use tokio::time::Instant;
use tonic::{Request, Response, Status};

pub use crate::support::{put, soon};

struct IgnoreChanges;

impl ApplySink for IgnoreChanges {
    fn applied(&self, _: Changes, _: &[LeaseChange]) {}
    fn installed(&self, _: Revision, _: Revision) {}
}

/// A member with its settings. It may be stopped and started again.
pub struct TestPeer {
    pub name: String,
    pub dir: PathBuf,
    /// The address of the peer port.
    pub peer_listen: SocketAddr,
    /// The address that other members use. It differs from the peer port if a proxy is in front.
    pub peer_advertised: SocketAddr,
    pub client_listen: SocketAddr,
    pub rules: SnapshotRules,
    pub timing: Timing,
    pub tls: MemberTls,
    /// The highest state version that the member claims to support.
    pub state_version_max: u32,
    running: Option<Running>,
}

struct Running {
    runtime: Runtime,
    consensus: Consensus,
    comparison: Comparison,
    tasks: Tasks,
    cluster: latest::Receiver<Result<Option<ClusterId>, String>>,
    verdicts: latest::Receiver<Verdicts>,
}

/// Members named a, b, c, …, which are not started yet.
pub fn peers(root: &tempfile::TempDir, count: usize) -> Vec<TestPeer> {
    quorate_tests::turn::for_members(count);
    let name = |n: usize| char::from(b'a' + u8::try_from(n).unwrap()).to_string();
    (0..count)
        .map(|n| {
            let peer_listen = SocketAddr::from(free());
            TestPeer {
                name: name(n),
                dir: root.path().join(name(n)),
                peer_listen,
                peer_advertised: peer_listen,
                client_listen: free().into(),
                rules: SnapshotRules::default(),
                timing: Timing::default(),
                tls: MemberTls::default(),
                state_version_max: STATE_VERSION,
                running: None,
            }
        })
        .collect()
}

/// The setting `--cluster` that lists these members.
pub fn initial_cluster(peers: &[TestPeer]) -> Start {
    Start::Cluster(peers.iter().map(|peer| (peer.name.clone(), peer.peer_advertised.to_string())).collect())
}

/// Starts these members as one new cluster, and waits until all of them are voters.
pub async fn form_cluster(peers: &mut [TestPeer]) {
    let start = initial_cluster(peers);
    for peer in &mut *peers {
        peer.start(start.clone()).await;
    }
    until_all_vote(peers).await;
}

/// Starts a cluster of three members.
pub async fn start_three(root: &tempfile::TempDir) -> Vec<TestPeer> {
    let mut peers = peers(root, 3);
    form_cluster(&mut peers).await;
    leader(&peers).await;
    peers
}

/// Waits until all these running members are voters of one cluster.
pub async fn until_all_vote(peers: &[TestPeer]) {
    let cluster = peers[0].joined_cluster().await.unwrap();
    let names: Vec<_> = peers.iter().map(|peer| peer.name.clone()).collect();
    let deadline = soon();
    for peer in peers {
        assert_eq!(peer.joined_cluster().await.unwrap(), cluster, "{} is in another cluster", peer.name);
        while peer.voters() != names {
            assert!(Instant::now() < deadline, "{} knows the voters {:?}", peer.name, peer.voters());
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }
}

impl TestPeer {
    /// Starts the member. `joined_cluster` returns whether it found its cluster.
    pub async fn start(&mut self, start: Start) {
        self.try_start(start).await.unwrap();
    }

    pub async fn try_start(&mut self, start: Start) -> Result<(), DataDirError> {
        let data_dir = self.open().await?;
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
        let tasks = Tasks::default();
        let (peer, advertised, client) = (self.peer_listen, self.peer_advertised, self.client_listen);
        let (rules, timing, state_version_max) = (self.rules, self.timing, self.state_version_max);
        let tls = self.tls.clone();
        let (says, cluster) = latest::channel(Ok(None));
        let (handle, members_tasks) = (runtime.handle().clone(), tasks.clone());
        let (consensus, comparison, verdicts) = runtime
            .spawn(async move {
                let assembly = Assembly {
                    data_dir: Arc::new(data_dir),
                    peer_listener: bind(peer).await,
                    peer_address: advertised.to_string(),
                    client_address: client.to_string(),
                    start,
                    may_found: true,
                    timing,
                    tls,
                    tasks: members_tasks,
                    runtime: handle,
                    sink: Arc::new(IgnoreChanges),
                    caches: Caches::new(8 << 20),
                    disk_reserve_bytes: 1 << 20,
                    snapshot_rules: rules,
                    state_version_max,
                };
                let Assembled { consensus, local, bootstrap, comparison, verdicts } = assembly.start().await.unwrap();
                let service = JoinService { consensus: consensus.clone(), local: local.clone() };
                tokio::spawn(serve_clients(bind(client).await, service));
                tokio::spawn(async move {
                    let done = bootstrap.run().await;
                    let outcome = match done {
                        Ok(()) => Ok(local.cluster()),
                        Err(BootstrapError::Stopped) => Err("stopped".to_owned()),
                        Err(error) => Err(error.to_string()),
                    };
                    drop(says.send_replace(outcome));
                });
                (consensus, comparison, verdicts)
            })
            .await
            .unwrap();
        self.running = Some(Running { runtime, consensus, comparison, tasks, cluster, verdicts });
        Ok(())
    }

    /// Opens the data directory. A killed member releases its files a moment later.
    async fn open(&self) -> Result<DataDir, DataDirError> {
        let deadline = soon();
        loop {
            match DataDir::open(&self.dir, &self.name) {
                Err(DataDirError::InUse { .. }) if Instant::now() < deadline => {
                    tokio::time::sleep(Duration::from_millis(5)).await;
                }
                Ok(data_dir) => {
                    let database = data_dir.log().join("LOCK");
                    while std::fs::File::open(&database).is_ok() && rocksdb_is_open(&data_dir) {
                        assert!(Instant::now() < deadline, "the log of a killed member stays open");
                        tokio::time::sleep(Duration::from_millis(5)).await;
                    }
                    return Ok(data_dir);
                }
                other => return other,
            }
        }
    }

    /// Ends the member. For the other members, this looks like `kill -9`.
    pub fn kill(&mut self) {
        let running = self.running.take().unwrap();
        // Threads outside the runtime end with their queues. The log thread completes a write that it has begun.
        running.tasks.stop();
        running.runtime.shutdown_background();
    }

    /// Stops the member in an orderly way.
    pub async fn stop(&mut self) {
        let running = self.running.take().unwrap();
        let (consensus, tasks) = (running.consensus, running.tasks);
        running.runtime.spawn(async move { consensus.stop().await }).await.unwrap();
        tokio::time::timeout(Duration::from_secs(10), tasks.ended()).await.expect("all tasks end");
        running.runtime.shutdown_background();
    }

    pub fn is_running(&self) -> bool {
        self.running.is_some()
    }

    pub fn consensus(&self) -> &Consensus {
        &self.running.as_ref().unwrap().consensus
    }

    /// The verdicts of this member about streams to a leader that have ended.
    pub fn verdicts(&self) -> latest::Receiver<Verdicts> {
        self.running.as_ref().unwrap().verdicts.clone()
    }

    /// Compares this member's digests with those of the others once.
    pub async fn compare(&self) {
        self.running.as_ref().unwrap().comparison.once().await;
    }

    /// Stores a false digest for a log index.
    pub fn plant_digest(&self, log_index: u64, digest: u8) {
        assert!(digest < 0x80, "one byte of a varint");
        let mut batch = WriteBatch::default();
        batch.put([b"sdigest/".as_slice(), &log_index.to_be_bytes()].concat(), vec![1, digest]);
        self.consensus().store().write(batch).unwrap();
    }

    /// Changes one byte of a key's newest value in the store. Checksums do not detect this, as with faulty memory.
    pub fn corrupt(&self, key: &str) {
        let store = self.consensus().store();
        let kv = View::new(store.snapshot()).unwrap().get(&Key::new(key.to_owned()).unwrap(), None).unwrap().unwrap();
        let revision = !kv.meta.mod_revision.get().cast_unsigned();
        let stored = [b"h", key.as_bytes(), b"\0\x01", &revision.to_be_bytes()].concat();
        let mut value = store.get(&stored).unwrap().unwrap().to_vec();
        *value.last_mut().unwrap() ^= 1;
        let mut batch = WriteBatch::default();
        batch.put(stored, value);
        store.write(batch).unwrap();
    }

    /// Waits for the scrub at a log index, and returns its hash.
    pub async fn scrub_hash(&self, log_index: u64) -> u64 {
        let deadline = soon();
        loop {
            let scrubs = self.consensus().store_digests().unwrap().scrubs;
            if let Some(scrub) = scrubs.into_iter().find(|scrub| scrub.log_index == log_index) {
                return scrub.digest;
            }
            assert!(Instant::now() < deadline, "no scrub at {log_index}");
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }

    /// Waits until this state version is in force at this member.
    pub async fn until_state_version(&self, version: u32) {
        let mut applied = self.consensus().applied();
        let reached = applied.wait_for(|mark| mark.state_version >= version);
        tokio::time::timeout(Duration::from_secs(20), reached).await.expect("the state version rises").unwrap();
    }

    /// Waits until the log is purged beyond this index.
    pub async fn until_purged(&self, index: u64) {
        let waited = self.consensus().raft().wait(Some(Duration::from_secs(20)));
        waited.metrics(|metrics| metrics.purged.is_some_and(|at| at.index > index), "a purge").await.unwrap();
    }

    pub fn id(&self) -> MemberId {
        self.consensus().id()
    }

    /// Waits until the member is in a cluster. The error is its reason to refuse.
    pub async fn joined_cluster(&self) -> Result<ClusterId, String> {
        let mut cluster = self.running.as_ref().unwrap().cluster.clone();
        let seen = tokio::time::timeout(Duration::from_secs(20), async {
            cluster.wait_for(|now| !matches!(now, Ok(None))).await.unwrap().clone()
        });
        seen.await.expect("the member joins a cluster or refuses").map(Option::unwrap)
    }

    /// Waits until the member stops by itself, and returns the reason.
    pub async fn failure(&self) -> String {
        let mut failed = self.running.as_ref().unwrap().tasks.failed();
        let seen = tokio::time::timeout(Duration::from_secs(20), async {
            failed.wait_for(Option::is_some).await.unwrap().clone().unwrap()
        });
        seen.await.expect("the member stops by itself")
    }

    pub async fn put(&self, key: &str, value: &str) -> Result<Committed, ConsensusError> {
        self.put_as(key, value, None).await
    }

    pub async fn put_as(
        &self,
        key: &str,
        value: &str,
        request: Option<RequestId>,
    ) -> Result<Committed, ConsensusError> {
        self.consensus().submit(put(key, value, request), soon()).await
    }

    /// A write over the member's main stream to the leader. Callers on other runtimes have their own streams.
    pub async fn put_by_main_stream(&self, key: &str, value: &str) -> Result<Committed, ConsensusError> {
        let (consensus, envelope) = (self.consensus().clone(), put(key, value, None));
        let runtime = &self.running.as_ref().unwrap().runtime;
        runtime.spawn(async move { consensus.submit(envelope, soon()).await }).await.unwrap()
    }

    /// A linearizable read.
    pub async fn get(&self, key: &str) -> Option<KeyValue> {
        self.consensus().read_barrier(soon()).await.unwrap();
        let store = self.consensus().store();
        let view = View::new(store.snapshot()).unwrap();
        view.get(&Key::new(key.to_owned()).unwrap(), None).unwrap()
    }

    pub async fn value(&self, key: &str) -> Option<String> {
        self.get(key).await.map(|kv| String::from_utf8(kv.value.into()).unwrap())
    }

    pub fn voters(&self) -> Vec<String> {
        let members = self.consensus().status().members;
        let mut names: Vec<_> =
            members.into_iter().filter(|member| !member.learner).map(|member| member.name).collect();
        names.sort();
        names
    }
}

impl Drop for TestPeer {
    fn drop(&mut self) {
        let Some(running) = self.running.take() else { return };
        running.tasks.stop();
        let tasks = running.tasks.clone();
        drop((running.consensus, running.comparison));
        running.runtime.shutdown_background();
        // Threads that use a database must end before the process does.
        tokio::task::block_in_place(|| futures::executor::block_on(tasks.ended()));
    }
}

fn rocksdb_is_open(data_dir: &DataDir) -> bool {
    [data_dir.log()].iter().any(|path| match rocksdb::DB::open_default(path) {
        Ok(_) => false,
        Err(error) => error.to_string().contains("lock"),
    })
}

/// Listens at this address. The port of a killed member may stay in use for a moment.
pub async fn bind(address: SocketAddr) -> TcpListener {
    let deadline = soon();
    loop {
        match TcpListener::bind(address).await {
            Ok(listener) => return listener,
            Err(error) => assert!(Instant::now() < deadline, "{address}: {error}"),
        }
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

/// Waits until one member leads and all running members know it. Returns its index.
pub async fn leader(peers: &[TestPeer]) -> usize {
    let deadline = soon();
    loop {
        let leading = peers.iter().position(|peer| {
            peer.is_running() && matches!(*peer.consensus().leadership().borrow(), Leadership::Leading { .. })
        });
        if let Some(leading) = leading {
            let id = peers[leading].id();
            let all =
                peers.iter().filter(|peer| peer.is_running()).all(|peer| peer.consensus().status().leader == Some(id));
            if all {
                return leading;
            }
        }
        assert!(Instant::now() < deadline, "no leader");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

/// Rules that take snapshots and purge the log very often.
pub fn frequent_snapshots() -> SnapshotRules {
    SnapshotRules {
        every_bytes: 64 << 10,
        every_entries: 50,
        keep_bytes: 0,
        keep_entries: 1,
        interval: Duration::from_millis(20),
    }
}

/// A command without a request id.
pub fn without_request_id(command: Command) -> Envelope {
    Envelope { request: None, principal: Principal::default(), command }
}

pub fn request(client: u64, sequence: u64) -> RequestId {
    RequestId { client: ClientId::new(client).unwrap(), sequence, lowest_unacknowledged: 1, seen_index: 0 }
}

/// The part of the native API that a joining member needs.
struct JoinService {
    consensus: Consensus,
    local: Arc<quorate_consensus::peers::links::LocalMember>,
}

async fn serve_clients(listener: TcpListener, service: JoinService) {
    let incoming = tonic::transport::server::TcpIncoming::from(listener);
    let server = tonic::transport::Server::builder().add_service(ClusterServer::new(service));
    let _ = server.serve_with_incoming(incoming).await;
}

#[tonic::async_trait]
impl ClusterService for JoinService {
    async fn member_add(
        &self,
        request: Request<v1::MemberAddRequest>,
    ) -> Result<Response<v1::MemberAddResponse>, Status> {
        let v1::MemberAddRequest { member, state_version_max } = request.into_inner();
        let member = member.unwrap();
        let member = MemberRecord {
            id: MemberId::new(member.id).unwrap(),
            name: member.name,
            peer_address: member.peer_address,
            client_address: member.client_address,
            learner: true,
        };
        match self.consensus.add_learner(member, state_version_max, soon()).await {
            Ok(_) => {
                let cluster_id = self.local.cluster().unwrap().get();
                let header = Some(v1::Header { cluster_id, ..v1::Header::default() });
                Ok(Response::new(v1::MemberAddResponse { header, members: vec![] }))
            }
            Err(ConsensusError::Membership { reason }) => Err(Status::failed_precondition(reason)),
            Err(error) => Err(Status::unavailable(error.to_string())),
        }
    }

    async fn member_list(&self, _: Request<v1::MemberListRequest>) -> Result<Response<v1::MemberListResponse>, Status> {
        Err(Status::unimplemented("in this test"))
    }

    async fn member_promote(
        &self,
        _: Request<v1::MemberPromoteRequest>,
    ) -> Result<Response<v1::MemberPromoteResponse>, Status> {
        Err(Status::unimplemented("in this test"))
    }

    async fn member_remove(
        &self,
        _: Request<v1::MemberRemoveRequest>,
    ) -> Result<Response<v1::MemberRemoveResponse>, Status> {
        Err(Status::unimplemented("in this test"))
    }

    async fn transfer_leader(
        &self,
        _: Request<v1::TransferLeaderRequest>,
    ) -> Result<Response<v1::TransferLeaderResponse>, Status> {
        Err(Status::unimplemented("in this test"))
    }
}
