//! Stores the last state of reflectors, configurations and services, for a start without the cluster.
//!
//! A file has [`MAGIC`], a checksum of 8 bytes, and an answer of the API whose header has the id of the cluster.
//!
//! Invariants:
//! - A file is replaced by a rename, so processes can share the folder. A damaged file counts as none.
//! - The writes of a client happen in order, and on a blocking thread while the client lives.

use std::collections::BTreeMap;
use std::fs::{self, DirBuilder, OpenOptions};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Once, Weak};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use prost::Message;
use tokio::runtime::Handle;
use xxhash_rust::xxh3::{xxh3_64, xxh3_128};

use crate::client::{Client, ClientState};
use crate::shutdown::{Hook, Step};
use crate::tasks::{self, Task};

/// The first bytes of a file, with the version of its format.
const MAGIC: &[u8] = b"quorate copy 1\n";
/// The changes of this time share one write.
const WRITE_AFTER: Duration = Duration::from_millis(200);

type Encode = Box<dyn FnOnce() -> Vec<u8> + Send>;

/// The folder of a client's copies.
pub(crate) struct Copies {
    folder: PathBuf,
    /// The endpoints and the user, so that clients of other clusters can share the folder.
    owner: String,
    runtime: Handle,
    unwritten: Mutex<BTreeMap<PathBuf, Encode>>,
    writing: Mutex<()>,
    warning: Once,
    _flush_at_close: Hook,
}

impl Copies {
    pub(crate) fn new(client: &Client, folder: PathBuf) -> Arc<Self> {
        let (shared, mut endpoints) = (client.state(), client.endpoints());
        endpoints.sort();
        Arc::new_cyclic(|copies: &Weak<Self>| {
            let copies = copies.clone();
            let flush = move || async move {
                if let Some(copies) = copies.upgrade() {
                    copies.flush().await;
                }
            };
            Self {
                folder,
                owner: format!("{}\0{}", endpoints.join(","), shared.config.login.user.as_deref().unwrap_or_default()),
                runtime: shared.runtime.clone(),
                unwritten: Mutex::default(),
                writing: Mutex::default(),
                warning: Once::new(),
                _flush_at_close: shared.shutdown.on(Step::Flush, flush),
            }
        })
    }

    async fn flush(self: Arc<Self>) {
        let runtime = self.runtime.clone();
        // An error means that the runtime ends. Then `drop` writes the rest.
        let _ = runtime.spawn_blocking(move || self.write_all()).await;
    }

    fn write_all(&self) {
        let _turn = self.writing.lock();
        let unwritten = std::mem::take(&mut *self.unwritten.lock());
        for (path, encode) in unwritten {
            if let Err(error) = write(&self.folder, &path, &encode()) {
                let folder = self.folder.display();
                self.warning.call_once(|| {
                    tracing::warn!("cannot store copies in {folder}, so a start during an outage may fail: {error}");
                });
            }
        }
    }
}

impl Drop for Copies {
    fn drop(&mut self) {
        self.write_all();
    }
}

impl ClientState {
    pub(crate) fn saw_cluster(&self, cluster_id: u64) {
        // Threads share the cache line, so an unchanged id is not written.
        if cluster_id != 0 && cluster_id != self.cluster_id.load(Ordering::Relaxed) {
            self.cluster_id.store(cluster_id, Ordering::Relaxed);
        }
    }

    /// Whether a copy from this cluster may be used. It warns if another cluster has answered.
    pub(crate) fn admits_copy(&self, cluster_id: u64, subject: &str) -> bool {
        let answered = self.cluster_id.load(Ordering::Relaxed);
        let is_same = answered == 0 || answered == cluster_id;
        if !is_same {
            tracing::warn!("the copy for {subject} is not used, because it comes from another cluster");
        }
        is_same
    }
}

/// The copy of one subtree or query. Without a folder it has no content, and stores nothing.
#[derive(Clone, Default)]
pub(crate) struct CopyFile(Option<(Arc<Copies>, PathBuf)>);

impl CopyFile {
    pub(crate) fn new(client: &Client, kind: &str, subject: &[u8]) -> Self {
        Self(client.state().copies.get().map(|copies| {
            let hash = xxh3_128(&[copies.owner.as_bytes(), subject].join(&0u8));
            (copies.clone(), copies.folder.join(format!("{kind}-{hash:032x}.rust")))
        }))
    }

    pub(crate) async fn read<M: Message + Default + 'static>(&self) -> Option<M> {
        let (copies, path) = self.0.clone()?;
        copies.runtime.spawn_blocking(move || M::decode(read(&path)?).ok()).await.ok()?
    }

    /// Writes the file soon. `state` is called then, unless a later one has replaced it.
    pub(crate) fn store<M: Message>(&self, state: impl FnOnce() -> M + Send + 'static) {
        let Some((copies, path)) = self.0.clone() else { return };
        let mut unwritten = copies.unwritten.lock();
        let is_scheduled = !unwritten.is_empty();
        unwritten.insert(path, Box::new(move || state().encode_to_vec()));
        drop(unwritten);
        if !is_scheduled {
            let runtime = copies.runtime.clone();
            tasks::spawn_detached(&runtime, Task::CopyWriter, async move {
                tokio::time::sleep(WRITE_AFTER).await;
                copies.flush().await;
            });
        }
    }

    /// Waits until the last stored state is in the file.
    pub(crate) async fn flush(&self) {
        if let Some((copies, _)) = &self.0 {
            copies.clone().flush().await;
        }
    }
}

fn read(path: &Path) -> Option<Bytes> {
    let bytes = Bytes::from(fs::read(path).ok()?);
    let (checksum, content) = bytes.strip_prefix(MAGIC)?.split_first_chunk()?;
    (u64::from_be_bytes(*checksum) == xxh3_64(content)).then(|| bytes.slice_ref(content))
}

fn write(folder: &Path, path: &Path, content: &[u8]) -> io::Result<()> {
    let (mut folders, mut options) = (DirBuilder::new(), OpenOptions::new());
    #[cfg(unix)]
    {
        use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
        folders.mode(0o700);
        options.mode(0o600);
    }
    folders.recursive(true).create(folder)?;
    let temporary = path.with_extension(format!("{:016x}.tmp", rand::random::<u64>()));
    let written = options.write(true).create_new(true).open(&temporary).and_then(|mut file| {
        file.write_all(MAGIC)?;
        file.write_all(&xxh3_64(content).to_be_bytes())?;
        file.write_all(content)?;
        file.sync_data()
    });
    written.and_then(|()| fs::rename(&temporary, path)).inspect_err(|_| drop(fs::remove_file(&temporary)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_copy_with_any_damage_counts_as_none() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("copy");
        write(folder.path(), &path, b"state").unwrap();
        assert_eq!(read(&path).unwrap(), "state");
        let whole = fs::read(&path).unwrap();
        for at in 0..whole.len() {
            let mut changed = whole.clone();
            changed[at] ^= 1;
            for damaged in [&changed[..], &whole[..at]] {
                fs::write(&path, damaged).unwrap();
                assert_eq!(read(&path), None, "{at}");
            }
        }
    }
}
