//! What a data directory remembers of a recovery: empty files, and restored data that was set aside.
//!
//! Invariants:
//! - Data that is set aside is moved, never deleted. It is a complete data directory afterwards.
//! - The parts move when the directory is next opened, because no database is open then. A crash only delays that.

use std::fs;
use std::path::Path;

use quorate_base::files::{remove_if_exists, sync_parent};
use quorate_base::runtime::chance;

use super::{DIRECTORIES, DataDir, DataDirError, FORMAT_FILE, IDENTITY, io_error, replace, version_note};

/// The subdirectory into which the parts move. It gets a name of its own when it has all of them.
const SETTING_ASIDE: &str = "set-aside.new";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mark {
    /// The data comes from a snapshot, and has never been served.
    Restored,
    /// `--force-new-cluster` has had its turn, and the member has not started without the flag since.
    Forced,
    /// `--force-new-cluster` has begun to change the directory, and has not finished.
    Forcing,
    /// The log lacks entries that this member has acknowledged.
    Outdated,
    /// A restored or forced cluster has taken the place of this one.
    Replaced,
}

impl Mark {
    const fn file(self) -> &'static str {
        match self {
            Self::Restored => "restored",
            Self::Forced => "forced",
            Self::Forcing => "forcing",
            Self::Outdated => "outdated",
            Self::Replaced => "replaced",
        }
    }

    pub fn is_in(self, path: &Path) -> bool {
        path.join(self.file()).exists()
    }

    /// The change is durable when this returns.
    pub fn set_in(self, path: &Path) -> Result<(), DataDirError> {
        replace(path, self.file(), b"")
    }

    /// Removes the mark from a data directory that this process has locked. The change is durable when this returns.
    pub fn clear(self, path: &Path) -> Result<(), DataDirError> {
        let file = path.join(self.file());
        if !file.exists() {
            return Ok(());
        }
        remove_if_exists(&file).and_then(|()| sync_parent(&file)).map_err(io_error(&file))
    }
}

impl DataDir {
    pub fn has(&self, mark: Mark) -> bool {
        mark.is_in(&self.path)
    }

    /// The change is durable when this returns.
    pub fn set(&self, mark: Mark) -> Result<(), DataDirError> {
        mark.set_in(&self.path)
    }

    /// Sets [`Mark::Replaced`]. Gives the error with which the member ends.
    pub fn end_as_replaced(&self) -> DataDirError {
        self.set(Mark::Replaced).err().unwrap_or_else(|| DataDirError::Replaced { path: self.path.clone() })
    }

    /// Outdated data may begin a new cluster, but must not vote in its old one.
    pub(crate) fn refuse_outdated(&self) -> Result<(), DataDirError> {
        if self.has(Mark::Forcing) {
            return Err(DataDirError::HalfForced { path: self.path.clone() });
        }
        if self.has(Mark::Replaced) {
            return Err(DataDirError::Replaced { path: self.path.clone() });
        }
        if self.has(Mark::Outdated) { Err(DataDirError::Outdated { path: self.path.clone() }) } else { Ok(()) }
    }

    /// The next [`DataDir::open`] moves this member into a subdirectory, and finds the directory empty.
    pub fn set_aside(&self) -> Result<(), DataDirError> {
        let aside = self.path.join(SETTING_ASIDE);
        fs::create_dir_all(&aside).and_then(|()| sync_parent(&aside)).map_err(io_error(&aside))
    }
}

/// Does what [`DataDir::set_aside`] has asked for, if anything. The caller has the lock.
pub(super) fn finish_setting_aside(path: &Path) -> Result<(), DataDirError> {
    let aside = path.join(SETTING_ASIDE);
    if !aside.exists() {
        return Ok(());
    }
    for part in [IDENTITY, version_note::FILE, Mark::Restored.file()].into_iter().chain(DIRECTORIES) {
        if path.join(part).exists() {
            fs::rename(path.join(part), aside.join(part)).map_err(io_error(&aside))?;
        }
    }
    replace(&aside, FORMAT_FILE, &fs::read(path.join(FORMAT_FILE)).map_err(io_error(path))?)?;
    let complete = path.join(format!("set-aside-{:016x}", chance::draw()));
    let renamed = sync_parent(&aside).and_then(|()| fs::rename(&aside, &complete));
    renamed.and_then(|()| sync_parent(&complete)).map_err(io_error(&aside))?;
    tracing::warn!(path = %complete.display(), "the restored data of this member is not used, and was moved here");
    Ok(())
}
