//! The note of a state version in a data directory or an archive, such as `state-version 6 release 0.3.0`. With it, an
//! older program names the release that the data needs, and does not take the data for damaged.
//!
//! Invariants:
//! - The note of a directory is on disk before its log has the command that raises the version. It never falls.
//! - Releases up to 0.3.0 do not read the note. So a directory with a higher version than theirs has the format 2.

use std::convert::Infallible;
use std::path::Path;
use std::sync::Arc;
use std::{fmt, io};

use quorate_base::files::read_if_exists;
use quorate_base::runtime::tasks::Work;
use quorate_state::apply::Payload;
use quorate_state::command::Command;
use quorate_state::versions::{self, FIRST, STATE_VERSION};

use super::{DataDir, DataDirError, FORMAT, checked, damaged, io_error, replace, with_check, write_format};
use crate::Consensus;
use crate::apply::thread::state_entry;
use crate::archive::noted;
use crate::log::codec::decode_entry;
use crate::log::disk::LogOp;

pub(super) const FILE: &str = "state-version";
/// The highest state version of the releases that read no note.
const UNNOTED_MAX: u32 = 6;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VersionNote {
    pub version: u32,
    /// The first release that knows the version.
    pub release: String,
}

/// The data has a state version that this program does not know.
#[derive(Debug, thiserror::Error)]
#[error(
    "it has state version {}, which needs release {} or later; this program knows versions up to {STATE_VERSION}. Use \
     the newer program, or restore a backup from before the upgrade",
    .0.version,
    .0.release
)]
pub struct NeedsRelease(VersionNote);

impl VersionNote {
    pub fn of(version: u32) -> Self {
        Self { version, release: versions::first_release(version).to_owned() }
    }

    /// Finds the note among other words.
    pub fn find(text: &str) -> Option<Self> {
        Some(Self { version: noted(text, FILE)?.parse().ok()?, release: noted(text, "release")?.to_owned() })
    }

    pub(crate) fn check(self) -> Result<u32, NeedsRelease> {
        if self.version <= STATE_VERSION { Ok(self.version) } else { Err(NeedsRelease(self)) }
    }

    /// Whether a release that reads no note would misread the data.
    pub(crate) fn needs_new_format(&self) -> bool {
        self.version > UNNOTED_MAX
    }
}

impl fmt::Display for VersionNote {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{FILE} {} release {}", self.version, self.release)
    }
}

/// The state version of a directory. A higher one than this program knows is refused.
pub(super) fn read(path: &Path) -> Result<u32, DataDirError> {
    let file = path.join(FILE);
    let Some(bytes) = read_if_exists(&file).map_err(io_error(&file))? else { return Ok(FIRST) };
    let note = std::str::from_utf8(&bytes).ok().and_then(checked).and_then(VersionNote::find);
    let note = note.ok_or_else(|| damaged(file, "it does not say which state version the directory has"))?;
    note.check().map_err(|needs| DataDirError::NeedsRelease { path: path.to_owned(), needs })
}

impl DataDir {
    /// The noted state version of a directory, which need not exist or be locked. `None`: the note is damaged, or too new.
    pub fn noted_version(path: &Path) -> Option<u32> {
        read(path).ok()
    }

    /// The noted state version. If an older release has used the directory last, the store may have a higher one.
    pub fn state_version(&self) -> u32 {
        *self.state_version.lock()
    }

    /// The change is durable when this returns.
    pub fn note_version(&self, note: &VersionNote) -> Result<(), DataDirError> {
        let mut noted = self.state_version.lock();
        if note.version > *noted {
            if note.needs_new_format() {
                write_format(&self.path, FORMAT)?;
            }
            replace(&self.path, FILE, with_check(format!("{note}\n")).as_bytes())?;
            *noted = note.version;
        }
        Ok(())
    }

    /// Notes a rise among entries that the log is about to write. Entries are decoded only while a rise is possible.
    pub(crate) fn note_rise_in(&self, ops: &[LogOp]) -> io::Result<()> {
        if self.state_version() == STATE_VERSION {
            return Ok(());
        }
        for op in ops {
            let LogOp::Append { entry, .. } = op else { continue };
            let Payload::Batch(batch) = state_entry(decode_entry(entry.clone())?)?.payload else { continue };
            for envelope in batch.commands {
                if let Command::SetStateVersion(version @ ..=STATE_VERSION) = envelope.command {
                    self.note_version(&VersionNote::of(version)).map_err(io::Error::other)?;
                }
            }
        }
        Ok(())
    }

    /// Notes the versions that reach the store past the log: in a snapshot, or in the data of an older release.
    pub(crate) async fn note_versions(self: Arc<Self>, consensus: Consensus) -> Result<(), Infallible> {
        let (mut applied, mut seen) = (consensus.applied(), self.state_version());
        while seen < STATE_VERSION && applied.wait_for(|mark| mark.state_version > seen).await.is_ok() {
            seen = consensus.applied_now().state_version;
            let (dir, note) = (Arc::clone(&self), VersionNote::of(seen));
            // A full disk must not stop the member. The store itself refuses an older program too.
            if let Ok(Err(error)) = consensus.parts.tasks.blocking(Work::Look, move || dir.note_version(&note)).await {
                tracing::warn!(%error, "the state version was not noted in the data directory");
            }
        }
        Ok(())
    }
}
