//! Reads what a data directory has.
//!
//! Invariants:
//! - It takes no lock, and changes no file.
//! - All entries of the log count, committed or not, as in a forced start.

use std::path::{Path, PathBuf};
use std::{fs, io};

use quorate_state::restore::Summary;
use quorate_state::rules::{MoveRecords, OtherCluster};
use rocksdb::Cache;

use super::{DataDir, StoredIdentity};
use crate::apply::thread::state_entry;
use crate::cluster::standing::Lineage;
use crate::log::disk::{LogDisk as _, MemberLog};
use crate::store::rocks::RocksStore;
use crate::store::snapshot::meta_of;
use crate::store::state_dir::StateDir;
use crate::types::{EntryPayload, LogId, Membership, Node};

const CACHE_BYTES: usize = 32 << 20;

pub struct Survey {
    pub identity: StoredIdentity,
    pub lineage: Lineage,
    pub summary: Summary,
    /// Named after the directory.
    pub moves: MoveRecords,
    pub log_end: Option<LogId>,
    /// The newest one.
    pub membership: Membership,
    /// The newest record of this member. `None`: its first copy has not reached the entry that added it.
    pub own: Option<Node>,
}

impl Survey {
    /// The readable directories of the member `name` in the folder of `path`. `is_wanted` gets each one with its cluster.
    pub fn beside(path: &Path, name: &str, is_wanted: impl Fn(&Path, u64) -> bool) -> Vec<(PathBuf, Self)> {
        let folder = std::path::absolute(path).ok().and_then(|path| fs::read_dir(path.parent()?).ok());
        let paths = folder.into_iter().flatten().flatten().map(|entry| entry.path()).filter(|path| {
            let cluster = DataDir::identity_in(path).filter(|other| other.name == name).and_then(|other| other.cluster);
            cluster.is_some_and(|cluster| is_wanted(path, cluster.get()))
        });
        let survey = |path: PathBuf| {
            let survey = Self::of(&path, name);
            let survey =
                survey.inspect_err(|error| tracing::info!(%error, "another directory of this member is unreadable"));
            Some((path, survey.ok()??))
        };
        paths.filter_map(survey).collect()
    }

    /// `None`: the member has never belonged to a cluster.
    pub fn of(path: &Path, name: &str) -> io::Result<Option<Self>> {
        let identity = DataDir::inspect(path, name).map_err(io::Error::other)?;
        let Some((cluster, identity)) = identity.and_then(|identity| Some((identity.cluster?, identity))) else {
            return Ok(None);
        };
        let state = StateDir::read(path.join("state"))?;
        let store =
            RocksStore::open_read_only(&state.path(), &Cache::new_lru_cache(CACHE_BYTES)).map_err(io::Error::other)?;
        let (log, applied) = (MemberLog::open_read_only(&path.join("log"))?, meta_of(&store)?);
        let log_end = log.load()?.last.max(applied.last_log_id);
        let [start, end] = [applied.last_log_id, log_end].map(|last| last.map_or(0, |id| id.index + 1));
        // The store is flushed with each snapshot, which bounds these entries.
        let entries = if start < end { log.read(start, end, u64::MAX)? } else { Vec::new() };
        let mut membership = applied.last_membership.membership();
        let mut own = membership.get_node(&identity.member.get());
        for entry in &entries {
            if let EntryPayload::Membership(newer) = &entry.payload {
                (membership, own) = (newer, newer.get_node(&identity.member.get()).or(own));
            }
        }
        let (membership, own) = (membership.clone(), own.cloned());
        let entries = entries.into_iter().map(state_entry).collect::<io::Result<Vec<_>>>()?;
        let lineage = Lineage::of(&store, cluster.get()).map_err(io::Error::other)?;
        let summary = Summary::of(&store, &entries).map_err(io::Error::other)?;
        let named = OtherCluster { id: lineage.origin, name: path.display().to_string() };
        let moves = MoveRecords::of(&store, &entries, named).map_err(io::Error::other)?;
        Ok(Some(Self { identity, lineage, summary, moves, log_end, membership, own }))
    }
}
