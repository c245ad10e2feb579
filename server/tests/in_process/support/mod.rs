//! Clusters of members in one process, over an in-process network that can be cut.
//!
//! Invariants:
//! - A cut loses requests and answers: a message that arrives after the cut began is not delivered.
//! - A killed member loses the data that it had not flushed, because its files are copied while it still runs.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use openraft::async_runtime::watch::WatchReceiver as _;
use parking_lot::Mutex;
use quorate_base::error::ConsensusError;
use quorate_base::runtime::tasks::Tasks;
use quorate_consensus::cluster::disk_space::DiskSpace;
use quorate_consensus::log::disk::{LogDisk, LogLoad, LogOp, RocksLogDisk};
use quorate_consensus::peers::contact::Contacts;
use quorate_consensus::store::read_cache::Caches;
use quorate_consensus::store::snapshotter::SnapshotRules;
use quorate_consensus::types::{Entry, Node};
use quorate_consensus::{ApplySink, Committed, Consensus, Leadership, Params};
use quorate_proto::{ClientId, Key, MemberId, Revision};
use quorate_server::config::Timing;
use quorate_state::command::{Command, Envelope, Owner, Principal, Put, RequestId};
use quorate_state::outcome::{Changes, LeaseChange};
use quorate_state::store::Store;
use quorate_state::view::View;
use quorate_tests::copy::copy_if_unchanged;
use tokio::runtime::Handle;
use tokio::time::Instant;

use crate::harness::net::{Link, Net, TestPeers};

/// Records all published changes, in order.
#[derive(Default)]
pub struct Recorder {
    pub applied: Mutex<Vec<Changes>>,
    pub installed: Mutex<Vec<(Revision, Revision)>>,
}

impl ApplySink for Recorder {
    fn applied(&self, changes: Changes, _leases: &[LeaseChange]) {
        self.applied.lock().push(changes);
    }
    fn installed(&self, revision: Revision, compact_revision: Revision) {
        self.installed.lock().push((revision, compact_revision));
    }
}

/// A running member without an API.
#[derive(Clone)]
pub struct TestMember {
    pub id: u64,
    pub consensus: Consensus,
    pub tasks: Tasks,
    pub recorder: Arc<Recorder>,
    pub disk: Arc<FaultyDisk>,
}

/// A log's disk. Its writes fail while `broken` is set.
pub struct FaultyDisk {
    disk: RocksLogDisk,
    pub broken: AtomicBool,
}

impl LogDisk for FaultyDisk {
    fn load(&self) -> std::io::Result<LogLoad> {
        self.disk.load()
    }
    fn write(&self, ops: &[LogOp], sync: bool) -> std::io::Result<()> {
        if self.broken.load(Ordering::SeqCst) {
            return Err(std::io::Error::other("the disk is broken"));
        }
        self.disk.write(ops, sync)
    }
    fn read(&self, start: u64, end: u64, bytes_max: u64) -> std::io::Result<Vec<Entry>> {
        self.disk.read(start, end, bytes_max)
    }
    fn bytes(&self) -> u64 {
        self.disk.bytes()
    }
}

pub struct Cluster {
    pub net: Arc<Net>,
    pub dir: tempfile::TempDir,
    pub rules: SnapshotRules,
    pub running: BTreeMap<u64, TestMember>,
    generation: u64,
    paths: BTreeMap<u64, PathBuf>,
}

impl Drop for Cluster {
    fn drop(&mut self) {
        for member in std::mem::take(&mut self.running).into_values() {
            stop_before_directory_is_deleted(&member.tasks, &member.consensus);
        }
    }
}

pub fn member_id(id: u64) -> MemberId {
    MemberId::new(id).unwrap()
}

pub fn soon() -> Instant {
    Instant::now() + Duration::from_secs(20)
}

pub fn within(ms: u64) -> Instant {
    Instant::now() + Duration::from_millis(ms)
}

impl Cluster {
    /// Starts the members 1 to `count` and makes them a cluster.
    pub async fn new(count: u64) -> Self {
        Self::with_rules(count, SnapshotRules::default()).await
    }

    pub async fn with_rules(count: u64, rules: SnapshotRules) -> Self {
        quorate_tests::turn::for_members(usize::try_from(count).unwrap());
        let mut cluster = Self {
            net: Net::new(),
            dir: tempfile::tempdir().unwrap(),
            rules,
            running: BTreeMap::new(),
            generation: 0,
            paths: BTreeMap::new(),
        };
        for id in 1..=count {
            cluster.start(id).await;
        }
        let members = (1..=count).map(|id| (member_id(id), node(id))).collect();
        cluster.running[&1].consensus.initialise(members).await.unwrap();
        cluster.leader().await;
        cluster
    }

    /// Starts a member with the data in its directory.
    pub async fn start(&mut self, id: u64) -> TestMember {
        let path = self.paths.entry(id).or_insert_with(|| self.dir.path().join(format!("{id}"))).clone();
        let member = start(id, &path, &self.net, self.rules).await;
        self.running.insert(id, member.clone());
        member
    }

    /// Ends a member like a crash: it keeps its synced log and loses the state that it had not flushed.
    pub async fn kill(&mut self, id: u64) {
        self.net.remove(id);
        let member = self.running.remove(&id).unwrap();
        self.generation += 1;
        let old = self.paths[&id].clone();
        let new = self.dir.path().join(format!("{id}-{}", self.generation));
        copy_like_a_crash(&old, &new).await;
        self.paths.insert(id, new);
        member.tasks.stop();
        member.consensus.raft().shutdown().await.unwrap();
        let tasks = member.tasks.clone();
        drop(member);
        until_ended(&tasks).await;
    }

    /// Stops a member in an orderly way.
    pub async fn stop(&mut self, id: u64) {
        let member = self.running.remove(&id).unwrap();
        member.consensus.stop().await;
        self.net.remove(id);
        let tasks = member.tasks.clone();
        drop(member);
        until_ended(&tasks).await;
    }

    /// Waits for a leader. If several members claim to lead, the one with the highest term counts.
    pub async fn leader(&self) -> TestMember {
        self.leader_among(&self.running.keys().copied().collect::<Vec<_>>()).await
    }

    pub async fn leader_among(&self, ids: &[u64]) -> TestMember {
        let deadline = soon();
        loop {
            let mut best: Option<(u64, &TestMember)> = None;
            for member in ids.iter().filter_map(|id| self.running.get(id)) {
                if let Leadership::Leading { term } = *member.consensus.leadership().borrow()
                    && best.is_none_or(|(other, _)| term > other)
                {
                    best = Some((term, member));
                }
            }
            if let Some((_, member)) = best {
                return member.clone();
            }
            assert!(Instant::now() < deadline, "no leader");
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }

    pub fn followers(&self, leader: u64) -> Vec<TestMember> {
        self.running.values().filter(|member| member.id != leader).cloned().collect()
    }

    /// Waits until all running members have applied the same log index with the same digest.
    pub async fn agree(&self) {
        let deadline = soon();
        loop {
            let digests: BTreeSet<_> = self.running.values().map(TestMember::digest).collect();
            if digests.len() == 1 {
                return;
            }
            assert!(Instant::now() < deadline, "members do not agree: {digests:?}");
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }
}

impl TestMember {
    pub async fn put(&self, key: &str, value: &str, deadline: Instant) -> Result<Committed, ConsensusError> {
        self.consensus.submit(put(key, value, None), deadline).await
    }

    /// The value in the local store, which may be stale.
    pub fn local(&self, key: &str) -> Option<String> {
        let store = self.consensus.store();
        let view = View::new(store.snapshot()).unwrap();
        let found = view.get(&Key::new(key.to_owned()).unwrap(), None).unwrap();
        found.map(|kv| String::from_utf8(kv.value.into()).unwrap())
    }

    /// A linearizable read.
    pub async fn get(&self, key: &str, deadline: Instant) -> Result<Option<String>, ConsensusError> {
        self.consensus.read_barrier(deadline).await?;
        Ok(self.local(key))
    }

    /// Two while a change of the voters is in progress, otherwise one.
    pub fn voter_sets(&self) -> usize {
        self.consensus.raft().metrics().borrow_watched().membership_config.membership().get_joint_config().len()
    }

    pub fn revision(&self) -> i64 {
        self.consensus.applied().borrow().revision
    }

    fn digest(&self) -> (u64, u64) {
        let store = self.consensus.store();
        let mark = View::new(store.snapshot()).unwrap().digest();
        (mark.index, mark.digest)
    }
}

pub fn put(key: &str, value: &str, request: Option<RequestId>) -> Envelope {
    let put = Put::new(Key::new(key.to_owned()).unwrap(), Bytes::from(value.to_owned()), Owner::None);
    Envelope { request, principal: Principal::default(), command: Command::Put(put) }
}

pub fn request(client: u64, sequence: u64) -> RequestId {
    RequestId { client: ClientId::new(client).unwrap(), sequence, lowest_unacknowledged: sequence, seen_index: 0 }
}

/// Takes a snapshot after this many log entries, and then keeps little of the log.
pub fn snapshots_every(every_entries: u64) -> SnapshotRules {
    let interval = Duration::from_millis(20);
    SnapshotRules { every_entries, keep_entries: 5, keep_bytes: 1, interval, ..SnapshotRules::default() }
}

pub fn node(id: u64) -> Node {
    Node { name: format!("m{id}"), peer_address: format!("m{id}:1"), client_address: format!("m{id}:2") }
}

pub async fn start(id: u64, path: &Path, net: &Arc<Net>, rules: SnapshotRules) -> TestMember {
    let tasks = Tasks::default();
    let recorder = Arc::new(Recorder::default());
    std::fs::create_dir_all(path).unwrap();
    let log = RocksLogDisk::open(&path.join("log")).unwrap();
    let disk = Arc::new(FaultyDisk { disk: log, broken: AtomicBool::new(false) });
    let contacts = Arc::<Contacts>::default();
    let consensus = Consensus::start(Params {
        id: member_id(id),
        state: path.join("state"),
        snapshots: path.join("snapshots"),
        log: disk.clone(),
        caches: Caches::new(16 << 20),
        tasks: tasks.clone(),
        runtime: Handle::current(),
        sink: recorder.clone(),
        network: Link::factory(net.clone(), contacts.clone(), id),
        contacts,
        peers: Arc::new(TestPeers::new(net.clone(), id)),
        disk: Arc::new(DiskSpace::new(path.to_owned(), 1 << 20)),
        timing: Timing::default(),
        snapshot_rules: rules,
    })
    .await
    .unwrap();
    net.add(id, consensus.clone());
    consensus.run();
    TestMember { id, consensus, tasks, recorder, disk }
}

pub async fn until_ended(tasks: &Tasks) {
    tasks.stop();
    tokio::time::timeout(Duration::from_secs(20), tasks.ended()).await.expect("all tasks end");
}

/// Ends a member before its directory is deleted. A database that cannot write there pauses for a second after each
/// failure. All databases of this process share one flush thread, so other tests would wait as well.
pub fn stop_before_directory_is_deleted(tasks: &Tasks, consensus: &Consensus) {
    let end = async {
        tasks.stop();
        // The member may have stopped already. A failing test must not panic twice.
        let _ = consensus.raft().shutdown().await;
        let _ = tokio::time::timeout_at(soon(), tasks.ended()).await;
    };
    tokio::task::block_in_place(|| Handle::current().block_on(end));
}

/// Copies a directory in use as a crash would leave it. Tries again if a file changed during the copy.
async fn copy_like_a_crash(from: &Path, to: &Path) {
    let deadline = soon();
    while !copy_if_unchanged(from, to) {
        assert!(Instant::now() < deadline, "files in {} change during every copy", from.display());
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}
