//! A snapshot archive of the store as it is now, for `Admin.Snapshot` and for scheduled backups.
//!
//! Invariants:
//! - The directory of the checkpoint is removed when the export is dropped. After a crash, the next start removes it.

use std::error::Error;
use std::sync::{Arc, Weak};

use quorate_proto::Revision;
use quorate_state::store::Store as _;
use quorate_state::view::View;
use tempfile::TempDir;

use crate::Consensus;
use crate::archive::{self, ArchiveError, Packer};
use crate::store::rocks::RocksStore;
use crate::store::state_dir::EXPORT_PREFIX;

/// The block cache for one read of a checkpoint.
const CACHE_BYTES: usize = 1 << 20;

pub struct Export {
    pub revision: Revision,
    pub state_version: u32,
    pub packer: Packer,
    store: Weak<RocksStore>,
    _checkpoint: TempDir,
}

impl Export {
    /// Verifies all blocks, as long as `goes_on` returns true. Damage is that of the member's store. It blocks its thread.
    pub fn verify(&self, goes_on: impl FnMut() -> bool) -> Result<(), ArchiveError> {
        self.packer.check_store(goes_on).inspect_err(|error| {
            if let (ArchiveError::DamagedStore { what }, Some(store)) = (error, self.store.upgrade()) {
                store.note_damage(what.clone());
            }
        })
    }
}

impl Consensus {
    /// Takes a checkpoint of the store. It blocks its thread.
    pub fn export(&self, cluster_id: u64) -> Result<Export, Box<dyn Error + Send + Sync>> {
        let store = self.store();
        let directory = TempDir::with_prefix_in(EXPORT_PREFIX, store.path().parent().unwrap_or(store.path()))?;
        let path = directory.path().join("checkpoint");
        store.checkpoint(&path)?;
        // The store may have changed since, so the revision comes from the checkpoint itself.
        let cache = rocksdb::Cache::new_lru_cache(CACHE_BYTES);
        let (revision, state_version) = {
            let checkpoint = RocksStore::open_read_only(&path, &cache)?;
            let view = View::new(checkpoint.snapshot())?;
            (view.revision(), view.state_version())
        };
        let note = archive::note(cluster_id, revision, state_version);
        let packer = Packer::new(&path, &note)?;
        Ok(Export { revision, state_version, packer, store: Arc::downgrade(&store), _checkpoint: directory })
    }
}
