//! The types that openraft is parameterised with, and short names for openraft's own.
//!
//! Invariants:
//! - There is one leader per term (`leader_id_std`), so a log id is a term and an index.
//! - The data of an entry is an encoded batch. openraft clones it for every follower and for apply, which is cheap.

use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use openraft::impls::leader_id_std;
use quorate_state::outcome::Outcome;

use crate::start::raft_runtime::RaftRuntime;

openraft::declare_raft_types!(
    pub TypeConfig:
        D = EncodedBatch,
        R = EntryResult,
        NodeId = u64,
        Node = Node,
        Term = u64,
        LeaderId = leader_id_std::LeaderId<u64, u64>,
        AsyncRuntime = RaftRuntime,
);

/// Position in the log: term and index.
pub type LogId = openraft::alias::LogIdOf<TypeConfig>;
/// A vote: term, candidate, and whether a quorum granted it.
pub type Vote = openraft::alias::VoteOf<TypeConfig>;
pub type Entry = openraft::alias::EntryOf<TypeConfig>;
pub type EntryPayload = openraft::EntryPayload<EncodedBatch, Membership>;
/// The voters and all members. While voters change, there are two sets of voters.
pub type Membership = openraft::Membership<u64, Node>;
/// A membership and the log id of the entry that set it.
pub type StoredMembership = openraft::alias::StoredMembershipOf<TypeConfig>;
/// Last log id and membership that a snapshot contains.
pub type SnapshotMeta = openraft::alias::SnapshotMetaOf<TypeConfig>;
pub type Snapshot = openraft::alias::SnapshotOf<TypeConfig, SnapshotDir>;
pub type RaftMetrics = openraft::RaftMetrics<TypeConfig>;

pub fn log_id(term: u64, index: u64) -> LogId {
    LogId::new_term_index(term, index)
}

/// One member, as the membership lists it.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Node {
    /// Name that the operator gave.
    pub name: String,
    /// `host:port` for members.
    pub peer_address: String,
    /// `host:port` for clients. Empty for a name that no member has claimed yet.
    pub client_address: String,
    /// The member is a learner that does not ask for a vote. A voter never has this flag.
    pub observer: bool,
}

pub(crate) fn is_observer(membership: &Membership, id: u64) -> bool {
    membership.get_node(&id).is_some_and(|node| node.observer)
}

impl Node {
    /// A name in `--cluster` whose member was absent when the cluster began. The membership has it as a learner.
    pub fn awaited(name: String, peer_address: String) -> Self {
        Self { name, peer_address, ..Self::default() }
    }

    /// Whether the name still waits for a member to claim it.
    pub fn is_awaited(&self) -> bool {
        self.client_address.is_empty()
    }
}

/// A batch of commands in the encoding of the state crate.
#[derive(Clone, PartialEq, Eq)]
pub struct EncodedBatch(pub Bytes);

impl fmt::Debug for EncodedBatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "batch of {} bytes", self.0.len())
    }
}

impl fmt::Display for EncodedBatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, f)
    }
}

/// The result of applying an entry: one outcome for each command, in order. Empty for blank and membership entries.
pub type EntryResult = Vec<Outcome>;

/// A snapshot on disk: a directory of files that never change. Cheap to clone. The files of a retired snapshot are
/// deleted with its last clone, so a transfer in progress can finish.
#[derive(Debug, Clone)]
pub struct SnapshotDir(Arc<SnapshotFiles>);

#[derive(Debug)]
struct SnapshotFiles {
    path: PathBuf,
    files: Vec<SnapshotFile>,
    retired: AtomicBool,
    refused: AtomicBool,
}

impl Drop for SnapshotFiles {
    fn drop(&mut self) {
        if !*self.retired.get_mut() {
            return;
        }
        let path = std::mem::take(&mut self.path);
        let remove = move || {
            if let Err(error) = std::fs::remove_dir_all(&path) {
                tracing::warn!(path = %path.display(), %error, "an old snapshot's files stay");
            }
        };
        // The last clone may belong to a transfer on the Raft runtime, which must not wait for the disk.
        match tokio::runtime::Handle::try_current() {
            Ok(runtime) => drop(runtime.spawn_blocking(remove)),
            Err(_) => remove(),
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct SnapshotFile {
    pub name: String,
    pub bytes: u64,
}

impl SnapshotDir {
    /// Lists the files of a complete snapshot.
    pub fn open(path: PathBuf) -> std::io::Result<Self> {
        let mut files = Vec::new();
        for item in std::fs::read_dir(&path)? {
            let item = item?;
            let name = item.file_name().into_string().map_err(|name| {
                std::io::Error::new(std::io::ErrorKind::InvalidData, format!("{} is no snapshot file", name.display()))
            })?;
            files.push(SnapshotFile { name, bytes: item.metadata()?.len() });
        }
        files.sort();
        Ok(Self(Arc::new(SnapshotFiles {
            path,
            files,
            retired: AtomicBool::new(false),
            refused: AtomicBool::new(false),
        })))
    }

    pub fn path(&self) -> &std::path::Path {
        &self.0.path
    }

    /// Sorted by name.
    pub fn files(&self) -> &[SnapshotFile] {
        &self.0.files
    }

    pub fn bytes(&self) -> u64 {
        self.0.files.iter().map(|file| file.bytes).sum()
    }

    /// Notes that the files are damaged or unreadable, so that the snapshot is replaced.
    pub fn refuse(&self) {
        self.0.refused.store(true, Ordering::Release);
    }

    pub fn is_refused(&self) -> bool {
        self.0.refused.load(Ordering::Acquire)
    }

    /// Deletes the files once no clone is left.
    pub fn retire(&self) {
        self.0.retired.store(true, Ordering::Release);
    }
}
