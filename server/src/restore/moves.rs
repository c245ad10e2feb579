//! Finds the moves of subtrees in a backup, as evidence for the restore of an older one.

use std::io::Read;
use std::path::Path;

use quorate_consensus::archive;
use quorate_consensus::cluster::standing::Lineage;
use quorate_consensus::store::rocks::RocksStore;
use quorate_state::rules::{MoveRecords, OtherCluster};
use rocksdb::Cache;

use super::{CACHE_BYTES, RestoreError};

/// Unpacks the archive into the empty directory `scratch`.
pub fn moves_in_archive(archive: impl Read, name: String, scratch: &Path) -> Result<MoveRecords, RestoreError> {
    let contents = archive::unpack(archive, scratch)?;
    let cluster = contents.noted("cluster").and_then(|id| u64::from_str_radix(id, 16).ok()).unwrap_or_default();
    let store = RocksStore::open_read_only(scratch, &Cache::new_lru_cache(CACHE_BYTES))?;
    let named = OtherCluster { id: Lineage::of(&store, cluster)?.origin, name };
    Ok(MoveRecords::of(&store, &[], named)?)
}

/// A sentence for people about each closed path.
pub(super) fn closed_paths(store: &RocksStore) -> Result<Vec<String>, RestoreError> {
    Ok(MoveRecords::of(store, &[], OtherCluster { id: 0, name: String::new() })?.closed_paths())
}
