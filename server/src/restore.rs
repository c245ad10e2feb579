//! Two ways to begin a new cluster from existing data: from a snapshot archive, and from one member's data after the
//! loss of a majority. Both work on a data directory that no process uses. `raised.rs` begins an empty cluster like that.
//!
//! Invariants:
//! - The new cluster has its own id, and a revision from the clock. History is compacted and leases get their full
//!   time. So no token, revision or cache of a client goes back.
//! - A restored cluster takes its revision again at its first start, because another recovery may have served since.
//! - The log continues after the last applied position, in a term that is not lower.
//! - A copy gets a new origin and no proof, so it and its source never end each other.
//! - An interrupted recovery leaves no directory from which a member would start.

mod forced;
mod moves;
pub(crate) mod raised;

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use quorate_base::config::Config;
use quorate_base::runtime::chance;
use quorate_base::runtime::wall_clock::unix_ms;
use quorate_base::tls::pem::Unusable;
use quorate_consensus::apply::thread::state_entry;
use quorate_consensus::archive::{self, ArchiveError};
use quorate_consensus::cluster::standing::{Beginning, Lineage};
use quorate_consensus::data_dir::{
    DataDir, DataDirError, FORMAT_FILE, Mark, SnapshotSource, VersionNote, entries, is_system_entry,
};
use quorate_consensus::log::codec;
use quorate_consensus::log::disk::{LogDisk as _, LogOp, MemberLog};
use quorate_consensus::store::rocks::RocksStore;
use quorate_consensus::store::snapshot::meta_of;
use quorate_consensus::store::state_dir::StateDir;
use quorate_consensus::types::{LogId, Membership, Node, SnapshotDir, Vote, log_id};
use quorate_member::access::sessions::forget_key;
use quorate_proto::{ClusterId, MemberId, Revision};
use quorate_state::apply::{Entry, Machine};
use quorate_state::outcome::Fault;
use quorate_state::restore::{RebaseOptions, Rebased, RestoreNote, Rise, Succession, note_origin, rebase};
use quorate_state::rewind::{RewindError, rewind};
use quorate_state::rules::{close_rewound, keep_closed};
use quorate_state::store::{Store as _, StoreError};
use quorate_state::view::View;
use rocksdb::Cache;

pub use forced::{Force, ForcePlan, Forced, force_once, started_without_force};
pub use moves::moves_in_archive;
pub use quorate_consensus::data_dir::Survey;
pub use quorate_state::restore::{FIRST_LONG_REVISION, Summary};
pub use quorate_state::rewind::{Point, Rewound};
pub use quorate_state::rules::MoveRecords;

/// A log is replayed in steps of this many bytes.
const REPLAY_BYTES: u64 = 8 << 20;
const CACHE_BYTES: usize = 32 << 20;
/// Clocks of two machines may differ by this much. A clock that is further behind a snapshot is wrong.
const CLOCK_SKEW_MS: i64 = 60_000;
/// The subdirectory of an incomplete restore. The name is not hidden, so that a member refuses to start beside it.
const RESTORING: &str = "restoring";

/// Why no new cluster can begin from this data.
#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    /// The data directory is in use, damaged, or not empty.
    #[error(transparent)]
    DataDir(#[from] DataDirError),
    #[error("{} is not empty; move it aside and keep it, or name a new directory", .0.display())]
    NotEmpty(PathBuf),
    #[error(
        "the last write of the snapshot is dated {behind_ms} ms after the clock of this machine, so one of the two is \
         wrong. If this clock is wrong, fencing tokens could go back: set it, or name the highest revision that a client \
         can have seen with --revision-above. If it is right, add --revision-above 0, which also corrects the time of \
         the store"
    )]
    Clock { behind_ms: i64 },
    #[error(transparent)]
    Certificates(#[from] Unusable),
    #[error(transparent)]
    Archive(#[from] ArchiveError),
    #[error(transparent)]
    State(#[from] Fault),
    #[error(transparent)]
    Rewind(#[from] RewindError),
    #[error(
        "this member has never caught up with its cluster, so it may lack most keys and the users; force a member that has \
         all data, or restore a backup"
    )]
    Incomplete,
    #[error("this member runs at {0}, so this directory is a clone; add --copy for a cluster that replaces none")]
    Clone(String),
    #[error(
        "the last start has made this directory a copy already; remove both flags to go on with it, or confirm a further copy \
         at a terminal, without --yes"
    )]
    CopiedBefore,
    #[error(
        "the old cluster knows this member at {0}, which does not lead to its peer-listen. For a clone, add --copy. If the \
         member has moved, add --replace, after which the old cluster ends when it meets this one"
    )]
    NewAddress(String),
    /// Each text names better data, and the safe step.
    #[error("{}. Nothing was changed; --accept-loss goes on with this data", .0.join(". Also, "))]
    Loss(Vec<String>),
    /// The member has no data.
    #[error("{}: this member has no data; there is nothing to go on with", .0.display())]
    Nothing(PathBuf),
    #[error(transparent)]
    Io(#[from] io::Error),
}

impl From<StoreError> for RestoreError {
    fn from(error: StoreError) -> Self {
        Self::State(error.into())
    }
}

/// The state with which the new cluster begins.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Restored {
    /// The only member.
    pub member: MemberId,
    /// Older revisions are compacted. The first start after a restore raises it again.
    pub revision: Revision,
    /// The number of leases.
    pub leases: u64,
    /// Where the restore has stopped, if it was asked to.
    pub rewound: Option<Rewound>,
    /// The clock is this far behind the last write of the data. So an earlier restore may have begun higher.
    pub clock_behind_ms: Option<i64>,
    pub has_access_control: bool,
    pub state_version: u32,
    /// A sentence about each subtree that is closed.
    pub closed: Vec<String>,
}

/// How a snapshot is restored.
#[derive(Debug, Clone, Copy)]
pub struct RestoreOptions {
    /// The clock, from which the new revision comes: [`unix_ms`].
    pub now_ms: i64,
    /// Changes after this point are undone.
    pub until: Option<Point>,
    /// The new revision is above this one.
    pub revision_above: Option<Revision>,
}

/// The content of a verified archive.
pub struct SnapshotSurvey {
    pub cluster: Option<u64>,
    pub summary: Summary,
    /// The member's directories of the same origin beside the new one.
    pub siblings: Vec<(PathBuf, Summary)>,
}

/// Where a restore goes, and what for.
#[derive(Debug, Clone, Copy)]
pub struct Destination<'a> {
    pub data_dir: &'a Path,
    /// A dry run names this directory, which gets the result instead.
    pub scratch: Option<&'a Path>,
    /// The new cluster is for a rehearsal or for staging, and never takes the place of its source.
    pub is_copy: bool,
    /// What other clusters and newer backups know of moves. The directories beside `data_dir` are added.
    pub moves: &'a [MoveRecords],
}

/// Unpacks a snapshot archive into an empty data directory, as a new cluster of one member.
pub fn restore(
    archive: &Path,
    data_dir: &Path,
    first_member: Node,
    options: RestoreOptions,
) -> Result<Restored, RestoreError> {
    let to = Destination { data_dir, scratch: None, is_copy: false, moves: &[] };
    restore_if(archive, to, first_member, options, |_| Ok(()))
}

/// The same, unless `approve` refuses the content.
pub fn restore_if(
    archive: &Path,
    Destination { data_dir, scratch, is_copy, moves }: Destination<'_>,
    first_member: Node,
    options: RestoreOptions,
    approve: impl FnOnce(&SnapshotSurvey) -> Result<(), RestoreError>,
) -> Result<Restored, RestoreError> {
    check_empty(data_dir)?;
    // The whole archive is checked before anything is created.
    let contents = archive::verify(File::open(archive)?)?;
    let cluster = contents.noted("cluster").and_then(|id| u64::from_str_radix(id, 16).ok());
    fill(scratch.unwrap_or(data_dir), |made| {
        let dir = DataDir::open(made, &first_member.name)?;
        let store = unpack(archive, &dir)?;
        let (origin, source) = source_of(&store, cluster.unwrap_or_else(chance::draw), is_copy)?;
        let has_served = |path: &Path, _| !Mark::Restored.is_in(path) && !Mark::Replaced.is_in(path);
        let siblings = Survey::beside(data_dir, &first_member.name, has_served).into_iter();
        let siblings = siblings.filter(|(_, other)| other.lineage.origin == origin);
        let (siblings, later): (_, Vec<_>) = siblings.map(|(path, other)| ((path, other.summary), other.moves)).unzip();
        approve(&SnapshotSurvey { cluster, summary: Summary::of(&store, &[])?, siblings })?;
        keep_closed(&store, origin, &[&later[..], moves].concat(), options.now_ms)?;
        note_origin(&store, origin)?;
        // The first start decides which clusters this one replaces.
        Succession::default().write(&store)?;
        let restored = begin_restored(&dir, &store, first_member, options)?;
        dir.set_restored(&source)?;
        Ok(restored)
    })
}

/// The origin of a new cluster with this store of `cluster`, and the place that it can take.
fn source_of(store: &RocksStore, cluster: u64, is_copy: bool) -> Result<(u64, SnapshotSource), RestoreError> {
    if is_copy {
        return Ok((chance::draw(), SnapshotSource::default()));
    }
    let (lineage, membership) = (Lineage::of(store, cluster)?, meta_of(store)?.last_membership);
    let members = membership.nodes().map(|(_, node)| (node.name.clone(), node.peer_address.clone())).collect();
    Ok((lineage.origin, SnapshotSource { clusters: lineage.with_predecessors(), members }))
}

fn check_empty(data_dir: &Path) -> Result<(), RestoreError> {
    if data_dir.exists() && entries(data_dir)?.iter().any(|name| name != RESTORING && !is_system_entry(name)) {
        return Err(RestoreError::NotEmpty(data_dir.to_owned()));
    }
    Ok(())
}

/// Gives an empty data directory its content. It may be the root of a file system. So `write` gets a subdirectory, whose
/// content is moved when it is complete.
fn fill(
    data_dir: &Path,
    write: impl FnOnce(&Path) -> Result<Restored, RestoreError>,
) -> Result<Restored, RestoreError> {
    check_empty(data_dir)?;
    let made = data_dir.join(RESTORING);
    if made.exists() {
        // An earlier restore was interrupted.
        fs::remove_dir_all(&made)?;
    }
    // The next restore would remove the rest too, but a member would refuse to start beside it.
    let restored = write(&made).inspect_err(|_| drop(fs::remove_dir_all(&made)))?;
    // A member refuses to start from parts without this file, so it moves last.
    let parts = entries(&made)?.into_iter().filter(|name| name != FORMAT_FILE);
    for name in parts.chain([FORMAT_FILE.to_owned()]) {
        File::open(data_dir)?.sync_all()?;
        fs::rename(made.join(&name), data_dir.join(&name))?;
    }
    fs::remove_dir(&made)?;
    File::open(data_dir)?.sync_all()?;
    Ok(restored)
}

fn unpack(archive: &Path, dir: &DataDir) -> Result<RocksStore, RestoreError> {
    let unpacked = dir.snapshots().join("restore");
    fs::create_dir_all(&unpacked)?;
    archive::unpack(File::open(archive)?, &unpacked)?;
    archive::check_store(&unpacked, || true)?;
    let mut state = StateDir::open(dir.state())?;
    state.stage(&SnapshotDir::open(unpacked.clone())?)?;
    state.advance()?;
    fs::remove_dir_all(&unpacked)?;
    Ok(RocksStore::open(&state.path(), &Cache::new_lru_cache(CACHE_BYTES))?)
}

fn begin_restored(
    dir: &DataDir,
    store: &RocksStore,
    first_member: Node,
    options: RestoreOptions,
) -> Result<Restored, RestoreError> {
    let log = MemberLog::open(&dir.log())?;
    let rewound = options.until.map(|point| rewind(store, point)).transpose()?;
    rewound.map_or(Ok(()), |rewound| close_rewound(store, rewound.revision, options.now_ms))?;
    let rise = Rise::of(store, options.now_ms, Revision::ZERO)?;
    let too_far = rise.clock_behind_ms.filter(|behind_ms| rise.is_blind || *behind_ms > CLOCK_SKEW_MS);
    if let (Some(behind_ms), None) = (too_far, options.revision_above) {
        return Err(RestoreError::Clock { behind_ms });
    }
    begin_cluster(dir, store, &log, first_member, options, rewound)
}

/// Records how a restored cluster begins, after its first start has stopped for that.
pub(crate) fn record_beginning(
    config: &Config,
    Beginning { replaced, revision }: Beginning,
) -> Result<(), RestoreError> {
    let dir = open_member(config)?;
    let (store, log) = open_store(&dir)?;
    replay(&mut Machine::open(&store)?, &log)?;
    let view = View::new(store.snapshot())?;
    let (restored, from) = (view.revision(), view.restore_note()?.map(|note| note.from));
    drop(view);
    let clusters = replaced.iter().map(|cluster| format!("{cluster:016x}")).collect::<Vec<_>>().join(",");
    Succession { replaced }.write(&store)?;
    if config.replaces {
        dir.set_old_members(&dir.snapshot_source()?)?;
    }
    let step =
        RevisionStep { from: from.unwrap_or(restored), size: revision.get() - restored.get(), now_ms: unix_ms() };
    let Rebased { revision, .. } = rebase_as_cluster(&dir, &store, &log, recorded_node(config, &dir, &store)?, step)?;
    if clusters.is_empty() {
        tracing::info!(%revision, "this cluster begins, and replaces no other one");
    } else {
        tracing::warn!(%revision, clusters, "this restored cluster replaces others, whose members end when they meet it");
    }
    Ok(())
}

/// Begins a new cluster from the data of one member. All entries of its log are applied, because any of them may have
/// been acknowledged. [`force_once`] first checks that this splits no cluster.
pub fn force_new_cluster(config: &Config, revision_above: Option<Revision>) -> Result<Restored, RestoreError> {
    force_as(config, revision_above, is_rehearsal(config), &[])
}

fn force_as(
    config: &Config,
    revision_above: Option<Revision>,
    is_copy: bool,
    moves: &[MoveRecords],
) -> Result<Restored, RestoreError> {
    let dir = open_member(config)?;
    let (store, log) = open_store(&dir)?;
    let mut machine = Machine::open(&store)?;
    // The replay applies entries that may not be committed. So the member cannot return to its cluster from here on.
    dir.set(Mark::Forcing)?;
    replay(&mut machine, &log)?;
    drop(machine);
    // The proof must be on disk before the old cluster id is gone.
    let cluster = dir.identity().cluster.map_or(0, ClusterId::get);
    let (origin, mut source) = source_of(&store, cluster, is_copy)?;
    if dir.has(Mark::Restored) && !is_copy {
        let SnapshotSource { clusters, members } = dir.snapshot_source()?;
        source = SnapshotSource { clusters: &source.clusters | &clusters, members };
    }
    if config.replaces {
        dir.set_old_members(&source)?;
    }
    if !is_copy {
        keep_closed(&store, origin, moves, unix_ms())?;
    }
    note_origin(&store, origin)?;
    Succession { replaced: source.clusters }.write(&store)?;
    store.flush(true)?;
    if is_copy {
        dir.begin_cluster_as(chance::id(MemberId::new))?;
        tracing::warn!(
            "this member is a copy or a removed observer, so it takes a new id, and its old cluster goes on"
        );
    }
    let node = recorded_node(config, &dir, &store)?;
    // A clock that is behind is no reason to refuse: this data is not used twice, and is newer than any backup of it.
    let options = RestoreOptions { now_ms: unix_ms(), until: None, revision_above };
    let restored = begin_cluster(&dir, &store, &log, node, options, None)?;
    [Mark::Restored, Mark::Outdated, Mark::Replaced].into_iter().try_for_each(|mark| mark.clear(dir.path()))?;
    dir.set(Mark::Forced)?;
    if is_copy {
        dir.set(Mark::Copied)?;
    }
    Mark::Forcing.clear(dir.path())?;
    Ok(restored)
}

fn open_store(dir: &DataDir) -> Result<(RocksStore, MemberLog), RestoreError> {
    let state = StateDir::open(dir.state())?;
    Ok((RocksStore::open(&state.path(), &Cache::new_lru_cache(CACHE_BYTES))?, MemberLog::open(&dir.log())?))
}

/// This member as a voter. The next start corrects its addresses if they have changed.
fn recorded_node(config: &Config, dir: &DataDir, store: &RocksStore) -> Result<Node, RestoreError> {
    let known = meta_of(store)?.last_membership.membership().get_node(&dir.identity().member.get()).cloned();
    Ok(Node { observer: false, ..known.unwrap_or_else(|| configured_node(config)) })
}

fn configured_node(config: &Config) -> Node {
    Node { client_address: config.listen.clone(), ..Node::awaited(config.name.clone(), config.peer_listen.clone()) }
}

/// Opens the directory of a member that has belonged to a cluster.
fn open_member(config: &Config) -> Result<DataDir, RestoreError> {
    if !DataDir::has_cluster(&config.data_dir) {
        return Err(RestoreError::Nothing(config.data_dir.clone()));
    }
    let open = if is_rehearsal(config) { DataDir::open_removed } else { DataDir::open };
    Ok(open(&config.data_dir, &config.name)?)
}

fn is_rehearsal(config: &Config) -> bool {
    config.observer && DataDir::identity_in(&config.data_dir).is_some_and(|own| own.removed)
}

/// Applies the entries of the log that are not applied yet.
fn replay(machine: &mut Machine<&RocksStore>, log: &MemberLog) -> Result<(), RestoreError> {
    let Some(last) = log.load()?.last else { return Ok(()) };
    loop {
        let next = machine.applied().0.map_or(0, |position| position.index + 1);
        if next > last.index {
            return Ok(());
        }
        let entries = log.read(next, last.index + 1, REPLAY_BYTES)?;
        let entries: io::Result<Vec<Entry>> = entries.into_iter().map(state_entry).collect();
        machine.apply(&entries?)?;
    }
}

/// Turns the store into the state of a new cluster. The log continues after it.
fn begin_cluster(
    dir: &DataDir,
    store: &RocksStore,
    log: &MemberLog,
    node: Node,
    options: RestoreOptions,
    rewound: Option<Rewound>,
) -> Result<Restored, RestoreError> {
    let Rise { revision_step, clock_behind_ms, .. } =
        Rise::of(store, options.now_ms, options.revision_above.unwrap_or(Revision::ZERO))?;
    let from = rewound.map_or(View::new(store.snapshot())?.revision(), |rewound| rewound.revision);
    let step = RevisionStep { from, size: revision_step, now_ms: options.now_ms };
    let Rebased { revision, leases, .. } = rebase_as_cluster(dir, store, log, node, step)?;
    let (member, view) = (dir.identity().member, View::new(store.snapshot())?);
    let (has_access_control, state_version) = (view.auth().enabled, view.state_version());
    let closed = moves::closed_paths(store)?;
    Ok(Restored { member, revision, leases, rewound, clock_behind_ms, has_access_control, state_version, closed })
}

#[derive(Clone, Copy)]
struct RevisionStep {
    /// The keys have their values of this revision of the old cluster.
    from: Revision,
    size: i64,
    now_ms: i64,
}

fn rebase_as_cluster(
    dir: &DataDir,
    store: &RocksStore,
    log: &MemberLog,
    node: Node,
    RevisionStep { from, size, now_ms }: RevisionStep,
) -> Result<Rebased, RestoreError> {
    let member = dir.identity().member;
    // This comes first: if the process is interrupted later, members of the old cluster ignore this member, and the
    // command can be repeated.
    dir.begin_cluster()?;
    // The state forgets the public keys of sessions. With the same key, this member would make old sessions valid again.
    forget_key(dir.path())?;
    // Old snapshots name the members of the old cluster, and the store has their content.
    clear(&dir.snapshots())?;
    let nodes = BTreeMap::from([(member.get(), node)]);
    let membership = Membership::new(vec![BTreeSet::from([member.get()])], nodes)
        .map_err(|error| Fault::Corrupt(error.to_string()))?;
    let membership = codec::encode_membership(&membership);
    let rebased = rebase(store, &RebaseOptions { revision_step: size, now_ms, membership })?;
    RestoreNote { from, to: rebased.revision }.write(store)?;
    store.flush(true)?;
    dir.note_version(&VersionNote::of(View::new(store.snapshot())?.state_version()))?;
    continue_log(log, &rebased)?;
    Ok(rebased)
}

/// Removes the content of a directory.
fn clear(directory: &Path) -> io::Result<()> {
    for item in fs::read_dir(directory)? {
        let item = item?;
        if item.file_type()?.is_dir() {
            fs::remove_dir_all(item.path())?;
        } else {
            fs::remove_file(item.path())?;
        }
    }
    Ok(())
}

fn continue_log(log: &MemberLog, rebased: &Rebased) -> Result<(), RestoreError> {
    let applied: LogId = log_id(rebased.applied.term, rebased.applied.index);
    let voted = log.load()?.vote.map_or(0, |vote| vote.leader_id().term);
    let vote = Vote::new(voted.max(rebased.applied.term), 0);
    let ops = [LogOp::TruncateFrom(0), LogOp::PurgeThrough(applied), LogOp::Committed(applied), LogOp::Vote(vote)];
    Ok(log.write(&ops, true)?)
}
