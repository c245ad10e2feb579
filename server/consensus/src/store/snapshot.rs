//! Snapshots of the store: checkpoints made of hard links. The newest one is kept.
//!
//! Invariants:
//! - The meta of a snapshot (last applied log id, membership) is read from the checkpoint itself, not from the running
//!   member.
//! - A directory is named `snapshot-<number>` only when it is complete and its meta file exists.
//! - Building a snapshot never blocks apply. One is built at a time.
//! - The current snapshot is never replaced by one with fewer entries.
//!
//! Layout: `snapshot-<number>/` and `snapshot-<number>.meta` (in the encoding of `codec::encode_snapshot_meta`).
//! `building-<number>` is not complete.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fs, io};

use openraft::RaftSnapshotBuilder;
use parking_lot::Mutex;
use quorate_base::files::{sync_parent, write_atomically};
use quorate_base::runtime::tasks::{Tasks, Work};
use quorate_state::flaw::Flaw;
use quorate_state::store::Store;
use quorate_state::view::View;
use rocksdb::Cache;

use crate::log::codec;
use crate::store::rocks::RocksStore;
use crate::store::state_dir::CurrentStore;
use crate::types::{Snapshot, SnapshotDir, SnapshotMeta, StoredMembership, TypeConfig, log_id};

pub struct Snapshots {
    root: PathBuf,
    cache: Cache,
    current: Mutex<Option<Snapshot>>,
    /// The next number. Locked while a snapshot is built or adopted.
    next: Mutex<u64>,
}

/// openraft's handle to build a snapshot, in a task beside apply.
pub struct Builder {
    pub store: Arc<CurrentStore>,
    pub snapshots: Arc<Snapshots>,
    pub tasks: Tasks,
}

impl Snapshots {
    /// Opens the directory. Keeps the newest snapshot, and deletes older and incomplete ones.
    pub fn open(root: PathBuf, cache: Cache) -> io::Result<Self> {
        fs::create_dir_all(&root)?;
        let mut newest: Option<u64> = None;
        for item in fs::read_dir(&root)? {
            let path = item?.path();
            let name = path.file_name().and_then(|name| name.to_str()).unwrap_or_default();
            if name.starts_with("building-") {
                fs::remove_dir_all(&path)?;
            } else if let Some(number) = name.strip_prefix("snapshot-").and_then(|rest| rest.parse().ok()) {
                newest = newest.max(Some(number));
            }
        }
        let current = match newest.map(|number| Self::load(&root, number)).transpose() {
            Err(error) if matches!(error.kind(), io::ErrorKind::InvalidData | io::ErrorKind::NotFound) => {
                tracing::warn!(%error, "the newest snapshot is unreadable; the store gives a new one when it is needed");
                None
            }
            loaded => loaded?,
        };
        let this =
            Self { root, cache, current: Mutex::new(current), next: Mutex::new(newest.map_or(1, |newest| newest + 1)) };
        this.remove_old(newest)?;
        Ok(this)
    }

    fn load(root: &Path, number: u64) -> io::Result<Snapshot> {
        let snapshot = SnapshotDir::open(root.join(name(number)))?;
        let meta = codec::decode_snapshot_meta(fs::read(root.join(meta_name(number)))?.into())?;
        Ok(Snapshot { meta, snapshot })
    }

    fn remove_old(&self, keep: Option<u64>) -> io::Result<()> {
        for item in fs::read_dir(&self.root)? {
            let path = item?.path();
            let file = path.file_name().and_then(|name| name.to_str()).unwrap_or_default();
            let kept = keep.is_some_and(|keep| file == name(keep) || file == meta_name(keep));
            if file.starts_with("snapshot-") && !kept {
                let removed = if path.is_dir() { fs::remove_dir_all(&path) } else { fs::remove_file(&path) };
                // The last user of a retired snapshot may still be deleting it.
                removed.or_else(|error| if error.kind() == io::ErrorKind::NotFound { Ok(()) } else { Err(error) })?;
            }
        }
        Ok(())
    }

    pub fn current(&self) -> Option<Snapshot> {
        self.current.lock().clone()
    }

    /// The directory of snapshots. A received snapshot is put together in it, under a name of its own.
    pub fn root(&self) -> &Path {
        &self.root
    }

    /// Makes a snapshot of the store in force. Gives the current one instead if that has more entries. If both have the
    /// same, the new one replaces the old one, which may link to tables that the store no longer has. Blocks on disk.
    pub fn build(&self, store: &CurrentStore) -> io::Result<Snapshot> {
        let mut next = self.next.lock();
        // Take the store only now: it may have been replaced while this waited for the lock.
        let store = store.get();
        let building = self.root.join(format!("building-{}", *next));
        if building.exists() {
            fs::remove_dir_all(&building)?;
        }
        store.checkpoint(&building).map_err(io::Error::other)?;
        let meta = if Flaw::PurgesBeforeFlush.is_planted() { meta_of(&store)? } else { self.read_meta(&building)? };
        if let Some(current) = self.current().filter(|current| current.meta.last_log_id > meta.last_log_id) {
            fs::remove_dir_all(&building)?;
            return Ok(current);
        }
        self.keep(&mut next, meta, &building)
    }

    /// Makes a received snapshot the current one, unless the current one has as many entries.
    pub fn adopt(&self, meta: &SnapshotMeta, received: &SnapshotDir) -> io::Result<()> {
        let mut next = self.next.lock();
        let current = self.current();
        if current.as_ref().is_some_and(|current| current.snapshot.path() == received.path()) {
            return Ok(());
        }
        if current.is_some_and(|current| current.meta.last_log_id >= meta.last_log_id) {
            return fs::remove_dir_all(received.path());
        }
        self.keep(&mut next, meta.clone(), received.path()).map(drop)
    }

    fn keep(&self, next: &mut u64, meta: SnapshotMeta, complete: &Path) -> io::Result<Snapshot> {
        let number = *next;
        *next += 1;
        let path = self.root.join(name(number));
        write_atomically(&self.root.join(meta_name(number)), &codec::encode_snapshot_meta(&meta))?;
        fs::rename(complete, &path)?;
        sync_parent(&path)?;
        let kept = Snapshot { meta, snapshot: SnapshotDir::open(path)? };
        let old = self.current.lock().replace(kept.clone());
        if let Some(Snapshot { snapshot: old, .. }) = old {
            // Without its meta, the old directory counts as incomplete.
            let _ = fs::remove_file(old.path().with_extension("meta"));
            old.retire();
        }
        Ok(kept)
    }

    /// Reads the meta of a checkpoint.
    pub fn read_meta(&self, path: &Path) -> io::Result<SnapshotMeta> {
        let store = RocksStore::open_read_only(path, &self.cache).map_err(io::Error::other)?;
        meta_of(&store)
    }
}

/// Last applied log id and membership of a store, in openraft's terms.
pub fn meta_of(store: &RocksStore) -> io::Result<SnapshotMeta> {
    let view = View::new(store.snapshot()).map_err(io::Error::other)?;
    let membership = match view.membership().map_err(io::Error::other)? {
        Some((at, bytes)) => StoredMembership::new(Some(log_id(at.term, at.index)), codec::decode_membership(bytes)?),
        None => StoredMembership::default(),
    };
    let applied = view.applied();
    Ok(SnapshotMeta { last_log_id: applied.map(|at| log_id(at.term, at.index)), last_membership: membership })
}

fn name(number: u64) -> String {
    format!("snapshot-{number:06}")
}

fn meta_name(number: u64) -> String {
    format!("snapshot-{number:06}.meta")
}

impl RaftSnapshotBuilder<TypeConfig> for Builder {
    type SnapshotData = SnapshotDir;

    async fn build_snapshot(&mut self) -> Result<Snapshot, io::Error> {
        let (store, snapshots) = (self.store.clone(), self.snapshots.clone());
        let build = move || snapshots.build(&store);
        self.tasks.blocking(Work::Snapshot, build).await.map_err(io::Error::other)?
    }
}

#[cfg(test)]
mod tests {
    use quorate_state::apply::{Entry, LogPosition, Machine, Payload};

    use super::*;
    use crate::store::state_dir::CachedStore;

    /// A store that has applied this many entries.
    fn store(path: &Path, entries: u64, cache: &Cache) -> Arc<RocksStore> {
        let store = Arc::new(RocksStore::open(path, cache).unwrap());
        let mut machine = Machine::open(store.clone()).unwrap();
        let entry = |index| Entry { position: LogPosition { term: 1, index }, payload: Payload::Blank };
        machine.apply(&(0..entries).map(entry).collect::<Vec<_>>()).unwrap();
        store
    }

    fn opened(store: Arc<RocksStore>) -> CachedStore {
        CachedStore::of(&Machine::open(store).unwrap(), 0)
    }

    /// A builder could still have the store from before an installed snapshot, and used to replace that snapshot with
    /// an older one. The log before the newer one was purged, so no follower could be served any more.
    #[test]
    fn an_older_snapshot_does_not_replace_a_newer_one() {
        let temp = tempfile::tempdir().unwrap();
        let cache = Cache::new_lru_cache(1 << 20);
        let root = temp.path().join("snapshots");
        let snapshots = Snapshots::open(root.clone(), cache.clone()).unwrap();
        let newer = store(&temp.path().join("newer"), 9, &cache);
        let received = root.join("incoming-1");
        newer.checkpoint(&received).unwrap();
        let meta = snapshots.read_meta(&received).unwrap();
        assert_eq!(meta.last_log_id, Some(log_id(1, 8)));
        snapshots.adopt(&meta, &SnapshotDir::open(received).unwrap()).unwrap();

        let current = CurrentStore::new(opened(store(&temp.path().join("older"), 4, &cache)));
        assert_eq!(snapshots.build(&current).unwrap().meta, meta, "the newer one is the answer");
        assert_eq!(snapshots.current().unwrap().meta, meta);
        current.replace(opened(newer));
        snapshots.build(&current).unwrap();
        assert_eq!(fs::read_dir(&root).unwrap().count(), 2, "the newer one and its meta, nothing else");
        drop(snapshots);
        assert_eq!(Snapshots::open(root.clone(), cache.clone()).unwrap().current().unwrap().meta, meta);

        fs::write(root.join(meta_name(2)), []).unwrap();
        let snapshots = Snapshots::open(root, cache).expect("an unreadable snapshot prevents no start");
        assert!(snapshots.current().is_none());
        assert_eq!(snapshots.build(&current).unwrap().meta, meta);
    }
}
