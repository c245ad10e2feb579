//! The data directory: one JSON file with the definitions, their tokens, and the results of the checks.
//!
//! Invariants:
//! - Only the agent's user can read the file, and only one agent uses the directory.
//! - A crash leaves the old file or the new one.

use std::collections::BTreeMap;
use std::fs::{self, DirBuilder, File, TryLockError};
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use quorate_base::files;
use serde::{Deserialize, Serialize};
use tokio::sync::Mutex;

use crate::AgentCore;
use crate::definitions::OwnEntries;
use crate::results::LatestResult;

const FILE: &str = "agent.json";
/// Results are saved at most this often, because each report of a TTL check changes one.
const SAVE_PAUSE: Duration = Duration::from_secs(1);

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
    _lock: File,
}

impl AgentDisk {
    pub fn open(directory: Option<&Path>) -> Result<(Self, AgentRecord), String> {
        let Some(path) = directory else { return Ok((Self(None), AgentRecord::default())) };
        let failed = |error: io::Error| format!("cannot use {}: {error}; check --data-dir", path.display());
        DirBuilder::new().recursive(true).mode(0o700).create(path).map_err(failed)?;
        let handle = File::open(path).map_err(failed)?;
        handle.try_lock().map_err(|error| match error {
            TryLockError::WouldBlock => failed(io::Error::other("another agent uses it")),
            TryLockError::Error(error) => failed(error),
        })?;
        let file = path.join(FILE);
        let record = match fs::read(&file) {
            Ok(bytes) => serde_json::from_slice(&bytes).map_err(|error| {
                format!("{} is damaged: {error}; delete it, and let the programs register again", file.display())
            })?,
            Err(error) if error.kind() == io::ErrorKind::NotFound => AgentRecord::default(),
            Err(error) => return Err(failed(error)),
        };
        Ok((Self(Some(Arc::new(Mutex::new(LockedDirectory { path: path.to_owned(), _lock: handle })))), record))
    }
}

impl LockedDirectory {
    fn write(&self, bytes: &[u8]) -> io::Result<()> {
        files::write_with_mode(&self.path.join(FILE), bytes, 0o600)
    }
}

impl AgentCore {
    pub(crate) async fn save(&self) -> Result<(), String> {
        let Some(directory) = &self.disk.0 else { return Ok(()) };
        let directory = Arc::clone(directory).lock_owned().await;
        let bytes = serde_json::to_vec(&self.contents.lock().record).map_err(|error| error.to_string())?;
        let write = move || {
            let failed = |error| format!("the agent cannot write to {}: {error}", directory.path.display());
            directory.write(&bytes).map_err(failed)
        };
        tokio::task::spawn_blocking(write).await.map_err(|error| error.to_string())?
    }

    pub(crate) async fn keep_saved(self: Arc<Self>) {
        loop {
            self.wake.unsaved.notified().await;
            if let Err(error) = self.save().await {
                tracing::error!("{error}");
                self.wake.unsaved.notify_one();
            }
            tokio::time::sleep(SAVE_PAUSE).await;
        }
    }
}
