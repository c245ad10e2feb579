//! Starts the consensus of a real member: the service on its peer port, the connections to other members, Raft, and the
//! tasks around it.
//!
//! Invariants:
//! - The peer port serves before the databases are opened, because the others must learn that this member is starting.
//! - The databases are opened before the cluster id is set. So a member of a cluster always has a log.

use std::io;
use std::sync::Arc;

use futures::future::BoxFuture;
use quorate_base::config::{Start, Timing};
use quorate_base::runtime::latest;
use quorate_base::runtime::tasks::{Task, Tasks};
use quorate_base::tls::MemberTls;
use quorate_state::accounts::SecretHash;
use tokio::net::TcpListener;
use tokio::runtime::Handle;

use crate::apply::digests::Comparison;
use crate::cluster::bootstrap::{Bootstrap, stop_when_removed};
use crate::cluster::founding::Acceptor;
use crate::cluster::shared_settings::OwnSetting;
use crate::cluster::standing::check_marks;
use crate::cluster::state_version::AllowedVersions;
use crate::data_dir::DataDir;
use crate::leader_call::stream::LeaderStream;
use crate::log::disk::{LogDisk, MemberLog};
use crate::peers::contact::Contacts;
use crate::peers::distance;
use crate::peers::leader_end::{LeaderEndDetector, Verdicts};
use crate::peers::links::{Links, LocalMember};
use crate::peers::network::NetworkFactory;
use crate::peers::recognition::Recognition;
use crate::peers::service::PeerService;
use crate::peers::snapshot_send::SnapshotReceiver;
use crate::store::disk_space::DiskSpace;
use crate::store::read_cache::Caches;
use crate::store::snapshotter::SnapshotRules;
use crate::{ApplySink, Consensus, ConsensusStartError, Params};

/// The settings and parts that a member's consensus needs.
pub struct Assembly {
    pub data_dir: Arc<DataDir>,
    pub peer_listener: TcpListener,
    /// The address for other members.
    pub peer_address: String,
    /// The address for clients.
    pub client_address: String,
    /// How an empty member begins.
    pub start: Start,
    /// Whether an empty member may take part in founding a cluster.
    pub may_found: bool,
    /// A majority of the listed members is enough for that.
    pub founds_with_majority: bool,
    /// The first password of `root` in a cluster that this member founds.
    pub root_password: Option<SecretHash>,
    /// Whether an empty member joins as an observer.
    pub observer: bool,
    pub timing: Timing,
    pub tls: MemberTls,
    pub tasks: Tasks,
    /// Runs Raft and the peer port.
    pub runtime: Handle,
    pub sink: Arc<dyn ApplySink>,
    pub caches: Caches,
    /// With less free disk space, the leader refuses writes that may grow the store.
    pub disk_reserve_bytes: u64,
    pub snapshot_rules: SnapshotRules,
    /// The highest state version that this member claims to know.
    pub state_version_max: u32,
    /// Above this state version, only an operator raises it.
    pub state_version_unasked_max: u32,
    pub shared_settings: Vec<OwnSetting>,
}

/// A running consensus. The member belongs to a cluster once `bootstrap` has run.
pub struct Assembled {
    pub consensus: Consensus,
    pub local: Arc<LocalMember>,
    pub bootstrap: Bootstrap,
    /// Also runs by itself, now and then.
    pub comparison: Comparison,
    pub verdicts: latest::Receiver<Verdicts>,
}

impl Assembly {
    /// Starts all parts. Clients may be served before or after [`Bootstrap::run`] returns.
    ///
    /// The compiler puts an async function into the crate that polls it. The box keeps Raft and its tasks in this crate, which
    /// development builds optimise.
    #[inline(never)]
    pub fn start(self) -> BoxFuture<'static, Result<Assembled, ConsensusStartError>> {
        Box::pin(self.assemble())
    }

    async fn assemble(self) -> Result<Assembled, ConsensusStartError> {
        check_marks(&self.data_dir)?;
        let (tasks, runtime, identity) = (self.tasks.clone(), self.runtime.clone(), self.data_dir.identity());
        let mut local = LocalMember::new(identity.member, identity.name, self.client_address, identity.cluster);
        MemberLog::check_format(&self.data_dir)?;
        local.versions = AllowedVersions { max: self.state_version_max, unasked_max: self.state_version_unasked_max };
        let local = Arc::new(local);
        let links = Arc::new(Links::new(local.clone(), self.timing, self.tls));
        let disk = Arc::new(DiskSpace::new(self.data_dir.path().to_owned(), self.disk_reserve_bytes));
        let (verdicts, verdicts_seen) = latest::channel(Verdicts::default());
        let leader_stream = Arc::new(LeaderStream::new(links.clone()));
        let ends = leader_stream.ends();
        let (dir, is_secured) = (self.data_dir.clone(), self.root_password.is_some());
        let acceptor = Acceptor::open(dir, &self.start, self.may_found, self.founds_with_majority, is_secured);
        let (acceptor, callers) =
            (Arc::new(acceptor?), Recognition { links: links.clone(), start: self.start.clone() });
        let (receiver, dir) = (SnapshotReceiver::new(self.data_dir.snapshots()), self.data_dir.clone());
        let service = PeerService::new(callers, leader_stream.clone(), receiver, acceptor.clone(), dir, tasks.clone());
        let (service, contacts) = (Arc::new(service), Arc::<Contacts>::default());
        tasks.spawn(Task::PeerPort, &runtime, service.clone().serve(self.peer_listener, contacts.clone()));

        let consensus = Consensus::start(Params {
            id: identity.member,
            state: self.data_dir.state(),
            snapshots: self.data_dir.snapshots(),
            log: open_log(self.data_dir.clone()).await?,
            caches: self.caches,
            tasks: tasks.clone(),
            runtime: runtime.clone(),
            sink: self.sink,
            network: NetworkFactory { links: links.clone(), contacts: contacts.clone(), tasks: tasks.clone() },
            contacts,
            peers: leader_stream.clone(),
            disk: disk.clone(),
            timing: self.timing,
            snapshot_rules: self.snapshot_rules,
        })
        .await?;
        consensus.shared_settings().declare(self.shared_settings);
        service.open(consensus.clone());
        let (raft, contacts) = (consensus.raft().clone(), consensus.contacts().clone());
        tasks.spawn(Task::LeaderStream, &runtime, leader_stream.clone().run(raft.clone(), disk, tasks.clone()));
        let leader_end = LeaderEndDetector { id: identity.member, raft, contacts, timing: self.timing, ends, verdicts };
        tasks.spawn_until_stopped(Task::LeaderEnd, &runtime, leader_end.run());
        let removal = stop_when_removed(consensus.clone(), local.clone(), self.data_dir.clone(), tasks.clone());
        tasks.spawn(Task::Removal, &runtime, removal);
        let comparison = Comparison { consensus: consensus.clone(), links: links.clone(), tasks: tasks.clone() };
        tasks.spawn_until_stopped(Task::DigestCompare, &runtime, comparison.clone().run());
        let raise = consensus.clone().raise_unasked(local.versions, founders(&self.start, self.founds_with_majority));
        tasks.spawn_until_stopped(Task::StateVersion, &runtime, raise);
        tasks.spawn_until_stopped(Task::StateVersion, &runtime, self.data_dir.clone().note_versions(consensus.clone()));
        tasks.spawn(Task::RevisionAges, &runtime, self.data_dir.clone().keep_ages(consensus.clone()));
        tasks.spawn(Task::DataAge, &runtime, self.data_dir.clone().keep_data_age(consensus.clone()));
        tasks.spawn_until_stopped(Task::Distance, &runtime, distance::measure(consensus.clone(), leader_stream));
        tasks.spawn_until_stopped(Task::CommitNote, &runtime, consensus.clone().note_commits());
        consensus.run();
        let Self { data_dir, peer_address, start, observer, root_password, .. } = self;
        let bootstrap =
            Bootstrap { consensus, links, data_dir, peer_address, start, observer, root_password, acceptor };
        Ok(Assembled { consensus: bootstrap.consensus.clone(), local, bootstrap, comparison, verdicts: verdicts_seen })
    }
}

async fn open_log(data_dir: Arc<DataDir>) -> io::Result<Arc<dyn LogDisk>> {
    let log = tokio::task::spawn_blocking(move || MemberLog::of_member(data_dir)).await.map_err(io::Error::other)??;
    Ok(Arc::new(log))
}

/// The number of members without which a new cluster does not begin.
fn founders(start: &Start, is_majority_enough: bool) -> usize {
    let listed = start.listed().len();
    if is_majority_enough { listed / 2 + 1 } else { listed }
}
