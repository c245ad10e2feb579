//! The traces of a recovery in a data directory: marks, and restored data that was set aside.
//!
//! Invariants:
//! - Data that is set aside is moved, never deleted. It is a complete data directory afterwards.
//! - The parts move when the directory is next opened, because no database is open then. A crash only delays that.

use std::collections::BTreeSet;
use std::path::Path;
use std::{fs, io};

use quorate_base::files::{remove_if_exists, sync_parent};
use quorate_base::runtime::chance;

use super::{
    DIRECTORIES, DataDir, DataDirError, FORMAT_FILE, IDENTITY, checked, io_error, replace, take_lock, version_note,
    with_check,
};

/// The subdirectory into which the parts move. It gets a name of its own when it has all of them.
const SETTING_ASIDE: &str = "set-aside.new";
/// The file with the members of the cluster that this member has replaced from a new address.
const OLD_MEMBERS: &str = "old-members";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mark {
    /// The data comes from a snapshot, and has never been served.
    Restored,
    /// `--force-new-cluster` has had its turn, and the member has not started without the flag since.
    Forced,
    /// The same start has made a copy.
    Copied,
    /// `--force-new-cluster` has begun to change the directory, and has not finished.
    Forcing,
    /// The log lacks entries that this member has acknowledged.
    Outdated,
    /// A restored or forced cluster has taken the place of this one.
    Replaced,
    /// This member has begun a cluster that is to have access control, and has not enabled it yet.
    Unsecured,
}

/// The content of [`Mark::Restored`]. It is empty for a copy, and after a restore by release 0.5.0 or earlier.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct SnapshotSource {
    /// The cluster of the snapshot, and those that it had replaced.
    pub clusters: BTreeSet<u64>,
    /// The name and the peer address of each of its members.
    pub members: Vec<(String, String)>,
}

impl SnapshotSource {
    pub(super) fn encode(&self) -> String {
        let clusters = self.clusters.iter().map(|cluster| format!("cluster {cluster:016x}\n"));
        let members = self.members.iter().map(|(name, address)| format!("member {address} {name}\n"));
        with_check(clusters.chain(members).collect())
    }

    /// Damaged text proves nothing, so it counts as empty.
    pub(super) fn decode(text: &str) -> Self {
        let lines = checked(text).unwrap_or_default().lines();
        let clusters = lines.clone().filter_map(|line| u64::from_str_radix(line.strip_prefix("cluster ")?, 16).ok());
        let members = lines.filter_map(|line| line.strip_prefix("member ")?.split_once(' '));
        let members = members.map(|(address, name)| (name.to_owned(), address.to_owned()));
        Self { clusters: clusters.collect(), members: members.collect() }
    }
}

impl Mark {
    /// With one of these marks, the data may begin a new cluster, but must not vote in its old one.
    pub(crate) const BARRING: [Self; 3] = [Self::Forcing, Self::Replaced, Self::Outdated];

    const fn file(self) -> &'static str {
        match self {
            Self::Restored => "restored",
            Self::Forced => "forced",
            Self::Copied => "copied",
            Self::Forcing => "forcing",
            Self::Outdated => "outdated",
            Self::Replaced => "replaced",
            Self::Unsecured => "unsecured",
        }
    }

    pub fn is_in(self, path: &Path) -> bool {
        path.join(self.file()).exists()
    }

    /// The change is durable when this returns.
    pub fn set_in(self, path: &Path) -> Result<(), DataDirError> {
        replace(path, self.file(), b"")
    }

    /// The same for the directory of another process. Fails while that process runs.
    pub(crate) fn set_if_unused(self, path: &Path) -> Result<(), DataDirError> {
        let _lock = take_lock(path)?;
        self.set_in(path)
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

    /// Sets [`Mark::Restored`]. The change is durable when this returns.
    pub fn set_restored(&self, source: &SnapshotSource) -> Result<(), DataDirError> {
        replace(&self.path, Mark::Restored.file(), source.encode().as_bytes())
    }

    pub fn snapshot_source(&self) -> Result<SnapshotSource, DataDirError> {
        let file = self.path.join(Mark::Restored.file());
        Ok(SnapshotSource::decode(&String::from_utf8_lossy(&fs::read(&file).map_err(io_error(&file))?)))
    }

    /// The change is durable when this returns.
    pub fn set_old_members(&self, source: &SnapshotSource) -> Result<(), DataDirError> {
        replace(&self.path, OLD_MEMBERS, source.encode().as_bytes())
    }

    /// Their names and peer addresses. Most directories have none.
    pub(crate) fn old_members(&self) -> Result<Vec<(String, String)>, DataDirError> {
        let file = self.path.join(OLD_MEMBERS);
        let text = match fs::read_to_string(&file) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            read => read.map_err(io_error(&file))?,
        };
        let source = SnapshotSource::decode(&text);
        if source.encode() != text {
            let cause = "it is damaged; make sure that the old cluster has stopped, and delete this file";
            return Err(io_error(&file)(io::Error::other(cause)));
        }
        Ok(source.members)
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
