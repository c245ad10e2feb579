//! The directory of the store. Each installed snapshot gets a new subdirectory, an epoch, and a pointer names the one
//! in force. So an installation succeeds as a whole or not at all, and readers of the old store are not disturbed.
//!
//! Invariants:
//! - The pointer is replaced atomically, after the new epoch is complete and synced.
//! - Epochs that the pointer does not name are deleted at start. Without a pointer, nothing is deleted.
//!
//! Layout: `CURRENT` has the number of the epoch as text, and `epoch-<number>/` has its store.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::RwLock;
use quorate_base::files::{read_if_exists, write_atomically};
use quorate_state::apply::Machine;
use quorate_state::range_counts::RangeCounts;
use quorate_state::read_cache::ReadCache;
use quorate_state::store::StoreError;

use crate::store::read_cache::SharedReadCache;
use crate::store::rocks::RocksStore;
use crate::types::SnapshotDir;

const CURRENT: &str = "CURRENT";
/// The names of the checkpoints of exports begin with this.
pub const EXPORT_PREFIX: &str = "export-";

/// Part of error texts: what to do with a damaged member. The cure that loses least comes first. The link also
/// decides the exit code.
pub const REJOIN_ADVICE: &str = "do not repair it by hand, and keep the directory. If the others have a quorum without \
    it, remove this member from the cluster, then start it with --join and an empty directory. If not, first bring back \
    or replace the missing members. If no quorum can return, use --force-new-cluster at the sound member with the newest \
    log. Only without a sound member, restore a snapshot; see docs/operate/runbook.md#a-member-is-damaged";

/// Part of error texts: what to do when the disk is completely full.
const NEEDS_SPACE: &str = "give the member more disk, or remove what else is on it, then start it again: it goes on \
    where it was. To have it refuse growth in time, raise --disk-reserve-bytes";

/// The words for damage of `RocksDB`, of the decoders, and of openraft's checks at the start.
const DAMAGE_WORDS: [&str; 4] = ["Corruption: ", " is damaged: ", "store is corrupted", "are lost on this node"];

/// Adds advice to the error of a full disk or of damaged data. The databases and openraft give such errors only as text.
pub fn with_advice(error: &str) -> String {
    let advice = if error.contains("No space left on device") {
        Some(NEEDS_SPACE)
    } else {
        DAMAGE_WORDS.iter().any(|words| error.contains(words)).then_some(REJOIN_ADVICE)
    };
    advice
        .filter(|advice| !error.contains(advice))
        .map_or_else(|| error.to_owned(), |advice| format!("{error}; {advice}"))
}

#[derive(Debug)]
pub struct StateDir {
    root: PathBuf,
    epoch: u64,
}

impl StateDir {
    /// Opens the directory. Creates the first epoch in a new one.
    pub fn open(root: PathBuf) -> io::Result<Self> {
        fs::create_dir_all(&root)?;
        let mut dir = Self::read(root)?;
        if dir.epoch == 0 {
            if dir.has_state()? {
                return Err(damaged(&dir.root, "CURRENT is missing"));
            }
            fs::create_dir_all(dir.path_of(1))?;
            dir.advance()?;
        } else if !dir.path().is_dir() {
            return Err(damaged(&dir.path(), "it is not there"));
        }
        dir.remove_leftovers()?;
        Ok(dir)
    }

    /// Reads the pointer, and changes nothing.
    pub fn read(root: PathBuf) -> io::Result<Self> {
        let epoch = read_if_exists(&root.join(CURRENT))?.map_or(Some(0), |bytes| decode_pointer(&bytes));
        let Some(epoch) = epoch else { return Err(damaged(&root, "CURRENT is not the number of an epoch")) };
        Ok(Self { root, epoch })
    }

    /// The directory of the store in force.
    pub fn path(&self) -> PathBuf {
        self.path_of(self.epoch)
    }

    fn path_of(&self, epoch: u64) -> PathBuf {
        self.root.join(format!("epoch-{epoch:06}"))
    }

    /// Whether there is any state. An interrupted first start may have left an empty first epoch, which does not count.
    fn has_state(&self) -> io::Result<bool> {
        for item in fs::read_dir(&self.root)? {
            let path = item?.path();
            let is_empty_first = path == self.path_of(1) && fs::read_dir(&path)?.next().is_none();
            if is_epoch(&path) && !is_empty_first {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Removes old epochs, and checkpoints of exports that a crash has interrupted. They would keep replaced tables for ever.
    fn remove_leftovers(&self) -> io::Result<()> {
        for item in fs::read_dir(&self.root)? {
            let path = item?.path();
            let is_export = path.file_name().is_some_and(|name| name.to_string_lossy().starts_with(EXPORT_PREFIX));
            if path.is_dir() && (is_export || is_epoch(&path) && path != self.path()) {
                fs::remove_dir_all(path)?;
            }
        }
        Ok(())
    }

    /// Puts a snapshot's files into the next epoch, which is not in force yet. Tables never change, so they are linked.
    /// The other files are copied, because the store writes to them.
    pub fn stage(&self, snapshot: &SnapshotDir) -> io::Result<PathBuf> {
        let path = self.path_of(self.epoch + 1);
        if path.exists() {
            fs::remove_dir_all(&path)?;
        }
        fs::create_dir_all(&path)?;
        for file in snapshot.files() {
            let (from, to) = (snapshot.path().join(&file.name), path.join(&file.name));
            let is_table = Path::new(&file.name).extension().is_some_and(|extension| extension == "sst");
            if is_table && fs::hard_link(&from, &to).is_ok() {
                continue;
            }
            fs::copy(&from, &to)?;
            File::open(&to)?.sync_all()?;
        }
        File::open(&path)?.sync_all()?;
        Ok(path)
    }

    /// Puts the next epoch in force.
    pub fn advance(&mut self) -> io::Result<()> {
        let next = self.epoch + 1;
        write_atomically(&self.root.join(CURRENT), encode_pointer(next).as_bytes())?;
        self.epoch = next;
        Ok(())
    }
}

/// Other entries do not belong to the store: some file systems show a `.snapshot` in each directory.
fn is_epoch(path: &Path) -> bool {
    path.file_name().is_some_and(|name| name.to_string_lossy().starts_with("epoch-"))
}

fn encode_pointer(epoch: u64) -> String {
    format!("{epoch}\n")
}

/// `None` for a pointer that [`encode_pointer`] did not write.
fn decode_pointer(bytes: &[u8]) -> Option<u64> {
    let epoch = std::str::from_utf8(bytes).ok()?.strip_suffix('\n')?.parse().ok()?;
    ((1..u64::MAX).contains(&epoch) && encode_pointer(epoch).as_bytes() == bytes).then_some(epoch)
}

/// The bytes that are free for this user on the disk of `path`.
pub fn free_bytes_at(path: &Path) -> io::Result<u64> {
    let disk = rustix::fs::statvfs(path)?;
    Ok(disk.f_bavail.saturating_mul(disk.f_frsize))
}

fn damaged(path: &Path, what: &str) -> io::Error {
    let text = format!("the state in {} is damaged ({what}); {REJOIN_ADVICE}", path.display());
    io::Error::new(io::ErrorKind::InvalidData, text)
}

/// Explains why a store was not opened. For a damaged store, also says what to do.
pub fn open_error(path: &Path, error: &StoreError) -> io::Error {
    let text = error.to_string();
    // The database reports missing files in different words.
    let words = ["Corruption: ", "create_if_missing is false", "No such file"];
    let is_damage = words.iter().any(|word| text.contains(word));
    if is_damage { damaged(path, &text) } else { io::Error::other(format!("{}: {text}", path.display())) }
}

/// A store with its caches.
pub struct CachedStore {
    pub store: Arc<RocksStore>,
    pub read_cache: SharedReadCache,
    /// Caches how many keys a range has.
    pub counts: RangeCounts,
}

/// The store in force.
pub struct CurrentStore(RwLock<Arc<CachedStore>>);

impl CachedStore {
    /// `read_cache_bytes`: the most that the read cache may take.
    pub fn of(machine: &Machine<Arc<RocksStore>>, read_cache_bytes: usize) -> Self {
        let read_cache = SharedReadCache::new(ReadCache::new(machine, read_cache_bytes));
        Self { store: machine.store().clone(), read_cache, counts: RangeCounts::default() }
    }
}

impl CurrentStore {
    pub fn new(opened: CachedStore) -> Self {
        Self(RwLock::new(Arc::new(opened)))
    }

    /// Keep the store only while reading.
    pub fn get(&self) -> Arc<RocksStore> {
        self.0.read().store.clone()
    }

    pub fn cached(&self) -> Arc<CachedStore> {
        self.0.read().clone()
    }

    /// Puts another store in force. The old one is deleted with its files when its last reader is gone.
    pub fn replace(&self, opened: CachedStore) {
        let old = std::mem::replace(&mut *self.0.write(), Arc::new(opened));
        old.store.retire();
    }
}

#[cfg(test)]
mod fuzz;
#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_damage_gets_the_advice_to_join_again() {
        let undecodable = quorate_state::outcome::Fault::Corrupt("a record".to_owned()).to_string();
        for (error, count) in [
            ("the store failed: Corruption: block checksum mismatch", 1),
            (undecodable.as_str(), 1),
            ("the log cannot be written: No space left on device", 0),
            ("Too many open files", 0),
        ] {
            assert_eq!(with_advice(&with_advice(error)).matches(REJOIN_ADVICE).count(), count, "{error}");
        }
    }

    #[test]
    fn a_staged_epoch_counts_only_once_the_pointer_names_it() {
        let temp = tempfile::tempdir().unwrap();
        let (root, from) = (temp.path().join("state"), temp.path().join("from"));
        fs::create_dir(&from).unwrap();
        fs::write(from.join("000009.sst"), "table").unwrap();
        fs::write(from.join("MANIFEST-000005"), "manifest").unwrap();
        let snapshot = SnapshotDir::open(from.clone()).unwrap();

        let dir = StateDir::open(root.clone()).unwrap();
        let first = dir.path();
        let staged = dir.stage(&snapshot).unwrap();
        assert!(staged.join("000009.sst").exists());
        drop(dir);

        let mut dir = StateDir::open(root.clone()).unwrap();
        assert_eq!(dir.path(), first);
        assert!(!staged.exists(), "a leftover is removed");
        let staged = dir.stage(&snapshot).unwrap();
        dir.advance().unwrap();
        fs::write(staged.join("MANIFEST-000005"), "changed").unwrap();
        assert_eq!(fs::read_to_string(from.join("MANIFEST-000005")).unwrap(), "manifest", "copied, not linked");

        let dir = StateDir::open(root.clone()).unwrap();
        assert_eq!(dir.path(), staged);
        assert!(!first.exists());
        fs::remove_file(root.join(CURRENT)).unwrap();
        assert!(StateDir::open(root.clone()).unwrap_err().to_string().contains("CURRENT is missing"));
        assert!(staged.exists(), "nothing is removed");
        fs::write(root.join(CURRENT), "3\n").unwrap();
        fs::remove_dir_all(&staged).unwrap();
        assert!(StateDir::open(root).unwrap_err().to_string().contains("damaged"));
    }

    /// A directory without a pointer used to pass for a new one. The member started again with nothing, and its state
    /// was deleted as a leftover.
    #[test]
    fn the_checkpoint_of_an_interrupted_export_is_removed_at_the_next_start() {
        let temp = tempfile::tempdir().unwrap();
        let export = temp.path().join("export-a1");
        drop(StateDir::open(temp.path().to_owned()).unwrap());
        fs::create_dir_all(export.join("checkpoint")).unwrap();
        drop(StateDir::open(temp.path().to_owned()).unwrap());
        assert!(!export.exists());
    }

    #[test]
    fn state_without_a_pointer_is_damage_and_stays() {
        let temp = tempfile::tempdir().unwrap();
        for epoch in ["epoch-000001", "epoch-000007"] {
            let root = temp.path().join(epoch);
            let mut dir = StateDir::open(root.clone()).unwrap();
            dir.epoch = epoch[6..].parse::<u64>().unwrap() - 1;
            fs::create_dir_all(root.join(epoch)).unwrap();
            dir.advance().unwrap();
            fs::write(root.join(epoch).join("000009.sst"), "table").unwrap();
            assert_eq!(StateDir::open(root.clone()).unwrap().path(), root.join(epoch));

            for lost in [None, Some(&b"0"[..]), Some(b""), Some(b"\xff\n"), Some(b"+7\n")] {
                match lost {
                    None => fs::remove_file(root.join(CURRENT)).unwrap(),
                    Some(bytes) => fs::write(root.join(CURRENT), bytes).unwrap(),
                }
                let error = StateDir::open(root.clone()).unwrap_err().to_string();
                assert!(error.contains("damaged") && error.contains("--join"), "{error}");
                assert_eq!(fs::read_to_string(root.join(epoch).join("000009.sst")).unwrap(), "table");
            }
        }
        // A first start that was interrupted before the pointer was written starts again.
        let root = temp.path().join("begun");
        fs::create_dir_all(root.join("epoch-000001")).unwrap();
        assert_eq!(StateDir::open(root.clone()).unwrap().path(), root.join("epoch-000001"));
    }
}
