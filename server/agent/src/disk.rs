//! The data directory: one JSON file with the definitions, their tokens, and the results of the checks.
//!
//! Invariants:
//! - Only the agent's user can read the file, and only one agent uses the directory.
//! - A crash leaves the old file or the new one.
//! - The file is only a copy. A full or hanging disk fails no start and no request, and delays no result.

use std::collections::BTreeMap;
use std::fs::{self, DirBuilder, File, TryLockError};
use std::io::{self, ErrorKind};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use quorate_base::files;
use rustix::fs::{Access, access};
use rustix::io::Errno;
use serde::{Deserialize, Serialize};
use tokio::sync::Mutex;
use tokio::time::{sleep, timeout};

use crate::AgentCore;
use crate::definitions::OwnEntries;
use crate::results::LatestResult;

const FILE: &str = "agent.json";
const DAMAGED_FILE: &str = "agent.json.damaged";
/// Results are saved at most this often, because each report of a TTL check changes one.
const SAVE_PAUSE: Duration = Duration::from_secs(1);
/// A caller waits at most this long for the disk.
const SAVE_PATIENCE: Duration = Duration::from_secs(3);

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct AgentRecord {
    /// A random id. By it the agent knows its own key `alive` after a restart.
    pub holder: String,
    pub address: String,
    /// The cluster had no access control at the last contact.
    pub is_open: bool,
    pub entries: OwnEntries,
    /// By the id of the check.
    pub results: BTreeMap<String, LatestResult>,
    /// The reasons of maintenance by entry, as the cluster last showed them.
    pub maintenance: BTreeMap<String, String>,
}

/// `None`: the agent stores nothing.
pub(crate) struct AgentDisk(Option<Arc<Mutex<LockedDirectory>>>);

struct LockedDirectory {
    path: PathBuf,
    /// `None`: the disk had no room for the directory.
    lock: Option<File>,
}

impl AgentDisk {
    pub fn open(directory: Option<&Path>) -> Result<(Self, AgentRecord), String> {
        let Some(path) = directory else { return Ok((Self(None), AgentRecord::default())) };
        let failed = |error: io::Error| format!("cannot use {}: {error}; check --data-dir", path.display());
        let lock = match lock(path) {
            Err(error) if matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded) => None,
            locked => Some(locked.map_err(failed)?),
        };
        let file = path.join(FILE);
        let record = match fs::read(&file) {
            Ok(bytes) => serde_json::from_slice(&bytes).unwrap_or_else(|_| {
                // The error of the parser might quote a token.
                let is_kept = fs::rename(&file, path.join(DAMAGED_FILE)).is_ok();
                tracing::error!(
                    is_kept,
                    "{} is damaged, and becomes {DAMAGED_FILE}; programs must register again",
                    file.display()
                );
                AgentRecord::default()
            }),
            Err(error) if error.kind() == ErrorKind::NotFound => AgentRecord::default(),
            Err(error) => return Err(failed(error)),
        };
        Ok((Self(Some(Arc::new(Mutex::new(LockedDirectory { path: path.to_owned(), lock })))), record))
    }
}

fn lock(path: &Path) -> io::Result<File> {
    // On a disk that hangs, `mkdir` hangs even if the directory exists.
    if !path.is_dir() {
        DirBuilder::new().recursive(true).mode(0o700).create(path)?;
    }
    // Unlike a full disk, a missing permission does not end by itself.
    if access(path, Access::WRITE_OK) == Err(Errno::ACCESS) {
        return Err(Errno::ACCESS.into());
    }
    let handle = File::open(path)?;
    match handle.try_lock() {
        Ok(()) => Ok(handle),
        Err(TryLockError::WouldBlock) => Err(io::Error::other("another agent uses it")),
        Err(TryLockError::Error(error)) => Err(error),
    }
}

impl LockedDirectory {
    fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        if self.lock.is_none() {
            self.lock = Some(lock(&self.path)?);
        }
        files::write_with_mode(&self.path.join(FILE), bytes, 0o600)
    }
}

impl AgentCore {
    /// Waits briefly for a write. After a failure, the agent tries again by itself. Do not hold the turn.
    pub(crate) async fn save(&self) {
        let Some(directory) = &self.disk.0 else { return };
        let write = async {
            let mut directory = Arc::clone(directory).lock_owned().await;
            let bytes = serde_json::to_vec(&self.contents.lock().record)?;
            tokio::task::spawn_blocking(move || directory.write(&bytes)).await?
        };
        if let Err(error) = timeout(SAVE_PATIENCE, write).await.unwrap_or_else(|late| Err(io::Error::from(late))) {
            tracing::error!(
                "the agent cannot write to --data-dir, so a restart would lose its latest changes: {error}"
            );
            self.wake.unsaved.notify_one();
        }
    }

    pub(crate) async fn keep_saved(self: Arc<Self>) {
        loop {
            self.wake.unsaved.notified().await;
            self.save().await;
            sleep(SAVE_PAUSE).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_damaged_file_is_set_aside() {
        for damaged in ["", "{\"holder\":"] {
            let folder = tempfile::tempdir().unwrap();
            fs::write(folder.path().join(FILE), damaged).unwrap();
            assert!(AgentDisk::open(Some(folder.path())).unwrap().1.holder.is_empty());
            assert_eq!(fs::read_to_string(folder.path().join(DAMAGED_FILE)).unwrap(), damaged);
        }
    }
}
