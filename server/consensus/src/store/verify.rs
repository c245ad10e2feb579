//! Keeps damage from travelling in snapshots. The checksums of a transfer cover only the way from the sender's disk. Those
//! of the blocks date from the time when the data was written.
//!
//! Invariants:
//! - A received snapshot is installed only after all its blocks have been verified.
//! - A refused snapshot is never sent again. Its sender builds another one. If that is damaged too, so is its store.

use std::convert::Infallible;
use std::sync::atomic::Ordering;
use std::time::Duration;

use quorate_base::runtime::tasks::Work;
use quorate_state::flaw::Flaw;

use crate::Consensus;
use crate::archive::{ArchiveError, check_store};
use crate::types::Snapshot;

/// The sender looks this often whether its snapshot was refused.
const PAUSE: Duration = Duration::from_secs(1);

impl Consensus {
    /// Reads a received snapshot whole. If that fails, the snapshot is deleted, and the error is for its sender.
    pub async fn verify_received(&self, snapshot: &Snapshot) -> Result<(), String> {
        if Flaw::InstallsDamage.is_planted() {
            return Ok(());
        }
        let (consensus, snapshot) = (self.clone(), snapshot.clone());
        let verify = move || {
            consensus.verify(&snapshot).map_err(|error| {
                tracing::warn!(%error, "a received snapshot is refused; its sender builds another one");
                // The next offer deletes the remaining files.
                let _ = std::fs::remove_dir_all(snapshot.snapshot.path());
                error.to_string()
            })
        };
        self.parts.tasks.blocking(Work::Look, verify).await.map_err(|error| error.to_string())?
    }

    /// Blocks on disk.
    fn verify(&self, Snapshot { meta, snapshot }: &Snapshot) -> Result<(), ArchiveError> {
        check_store(snapshot.path(), || {
            // A long check is progress, like the arrival of its bytes.
            self.contacts().progress.arrived_bytes.fetch_add(1, Ordering::Relaxed);
            !self.parts.tasks.is_stopping()
        })?;
        // The database takes damage at the end of its list of tables for an unfinished write, and opens an older state.
        match self.snapshots().read_meta(snapshot.path()) {
            Ok(found) if found.last_log_id == meta.last_log_id => Ok(()),
            Ok(_) => Err(ArchiveError::DamagedStore { what: "it ends at another entry than its sender says".into() }),
            Err(error) => Err(ArchiveError::DamagedStore { what: error.to_string() }),
        }
    }

    /// Replaces a snapshot that another member has refused. Works until the member stops.
    pub(crate) async fn replace_refused_snapshots(self) -> Result<(), Infallible> {
        loop {
            tokio::time::sleep(PAUSE).await;
            let is_refused = self.snapshots().current().is_some_and(|current| current.snapshot.is_refused());
            if is_refused && self.store().damage().is_none() {
                let consensus = self.clone();
                // This fails only when the runtime ends.
                let _ = self.parts.tasks.blocking(Work::Snapshot, move || consensus.build_verified()).await;
            }
        }
    }

    /// Blocks on disk.
    fn build_verified(&self) {
        let store = self.store();
        let built = self.snapshots().build(&self.parts.applied.store).map(|built| (self.verify(&built), built));
        match built {
            Ok((Ok(()), _)) => tracing::warn!("a snapshot was refused or unreadable, and a sound one has replaced it"),
            Ok((Err(ArchiveError::DamagedStore { what }), built)) => {
                built.snapshot.refuse();
                store.note_damage(what);
            }
            Ok((Err(error), _)) => tracing::warn!(%error, "a new snapshot was not verified"),
            Err(error) => tracing::warn!(%error, "a refused snapshot was not replaced"),
        }
    }
}
