//! The stream of `Admin.Snapshot`: a new checkpoint, packed while it is sent.
//!
//! Invariants:
//! - The directory of the checkpoint is removed when the stream ends, complete or not. After a crash, the next start
//!   removes it.
//! - Packing is as fast as the client reads, with a few chunks ahead.

use std::path::Path;
use std::sync::Arc;

use futures::stream::Stream;
use quorate_proto::Revision;
use quorate_proto::v1;
use quorate_state::store::Store as _;
use quorate_state::view::View;
use tempfile::TempDir;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

use crate::api::errors::{Refusal, Result};
use crate::archive::Packer;
use crate::consensus::Consensus;
use crate::consensus::store::rocks::RocksStore;
use crate::member::Member;

/// Chunks packed ahead of the client.
const CHUNKS_AHEAD: usize = 4;

/// The block cache for one read of a checkpoint.
const CACHE_BYTES: usize = 1 << 20;

type Chunk = Result<v1::SnapshotChunk, Status>;

/// Takes a checkpoint and starts to pack it.
pub fn open(member: &Member) -> impl Stream<Item = Chunk> + use<> {
    let consensus = Arc::clone(&member.consensus);
    let identity = member.identity;
    let (sender, chunks) = mpsc::channel(CHUNKS_AHEAD);
    tokio::task::spawn_blocking(move || {
        let packed = pack(&consensus, identity.cluster_id, &sender);
        if let Err(refusal) = packed {
            // An error means that the client has gone.
            let _ = sender.blocking_send(Err(refusal.into()));
        }
    });
    ReceiverStream::new(chunks)
}

fn pack(consensus: &Consensus, cluster_id: u64, sender: &mpsc::Sender<Chunk>) -> Result<()> {
    let store = consensus.store();
    let beside = store.path().parent().unwrap_or(store.path());
    let directory = TempDir::with_prefix_in("export-", beside).map_err(|error| failed(&error))?;
    let path = directory.path().join("checkpoint");
    store.checkpoint(&path).map_err(|error| failed(&error))?;
    let revision = revision_of(&path)?.get();
    let note = format!("cluster {cluster_id:016x} revision {revision}");
    let mut packer = Packer::new(&path, &note).map_err(|error| failed(&error))?;
    let total_bytes = packer.total_bytes().map_err(|error| failed(&error))?;
    let mut first = true;
    while let Some(data) = packer.next_chunk().map_err(|error| failed(&error))? {
        let total_bytes = if std::mem::take(&mut first) { total_bytes } else { 0 };
        let chunk = v1::SnapshotChunk { data, total_bytes, revision };
        if sender.blocking_send(Ok(chunk)).is_err() {
            break;
        }
    }
    Ok(())
}

/// The revision of a checkpoint, read from the checkpoint itself.
fn revision_of(checkpoint: &Path) -> Result<Revision> {
    let cache = rocksdb::Cache::new_lru_cache(CACHE_BYTES);
    let store = RocksStore::open_read_only(checkpoint, &cache).map_err(|error| failed(&error))?;
    let view = View::new(store.snapshot()).map_err(|error| failed(&error))?;
    Ok(view.revision())
}

fn failed(error: &dyn std::fmt::Display) -> Refusal {
    Refusal::member_failed(format!("the snapshot was not made: {error}; try again, or another member"))
}
