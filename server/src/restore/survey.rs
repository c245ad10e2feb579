//! Reads what a data directory has.
//!
//! Invariants:
//! - It takes no lock, and changes no file.
//! - All entries of the log count, committed or not, as in a forced start.

use std::io;
use std::path::Path;

use quorate_consensus::apply::thread::state_entry;
use quorate_consensus::cluster::replaced::Lineage;
use quorate_consensus::data_dir::{DataDir, StoredIdentity};
use quorate_consensus::log::disk::{LogDisk as _, MemberLog};
use quorate_consensus::store::rocks::RocksStore;
use quorate_consensus::store::snapshot::meta_of;
use quorate_consensus::store::state_dir::StateDir;
use quorate_consensus::types::{EntryPayload, LogId, Membership, Node};
use quorate_state::restore::Summary;
use rocksdb::Cache;

use super::{CACHE_BYTES, RestoreError};

pub struct Survey {
    pub identity: StoredIdentity,
    pub lineage: Lineage,
    pub summary: Summary,
    pub log_end: Option<LogId>,
    /// The newest one.
    pub(super) membership: Membership,
    /// The newest record of this member. `None`: its first copy has not reached the entry that added it.
    pub(super) own: Option<Node>,
}

impl Survey {
    pub(super) fn of(path: &Path, name: &str) -> Result<Self, RestoreError> {
        let member = DataDir::inspect(path, name)?.and_then(|identity| Some((identity.cluster?, identity)));
        let (cluster, identity) = member.ok_or_else(|| RestoreError::Nothing(path.to_owned()))?;
        let state = StateDir::read(path.join("state"))?;
        let store = RocksStore::open_read_only(&state.path(), &Cache::new_lru_cache(CACHE_BYTES))?;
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
        let (lineage, summary) = (Lineage::of(&store, cluster.get())?, Summary::of(&store, &entries)?);
        Ok(Self { identity, lineage, summary, log_end, membership, own })
    }
}
