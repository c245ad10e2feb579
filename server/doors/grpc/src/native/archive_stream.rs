//! The stream of `Admin.Snapshot` and of etcd's `Maintenance.Snapshot`: a new checkpoint, packed while it is sent.
//!
//! Invariants:
//! - Packing is as fast as the client reads, with a few chunks ahead.
//! - The store is checked before its first byte is sent. Empty chunks tell the client meanwhile that the member works.

use std::error::Error;
use std::sync::Arc;

use bytes::Bytes;
use futures::stream::Stream;
use quorate_consensus::archive::ArchiveError;
use quorate_member::member::Member;
use quorate_proto::v1;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

use crate::answers::errors::Refusal;

/// Chunks packed ahead of the client.
const CHUNKS_AHEAD: usize = 4;

type Chunk = Result<v1::SnapshotChunk, Status>;

/// Takes a checkpoint and starts to pack it.
pub fn open(member: Arc<Member>) -> impl Stream<Item = Chunk> {
    let (sender, chunks) = mpsc::channel(CHUNKS_AHEAD);
    tokio::task::spawn_blocking(move || {
        if let Err(error) = pack(&member, &sender) {
            // A client would repeat the request after a failure of the member, but damage stays.
            let refusal = if matches!(error.downcast_ref(), Some(ArchiveError::DamagedStore { .. })) {
                tracing::error!(%error, "a snapshot has failed");
                Refusal::precondition(error.to_string())
            } else {
                Refusal::member_failed(format!("the snapshot was not made: {error}; try again, or another member"))
            };
            // An error means that the client has gone.
            let _ = sender.blocking_send(Err(refusal.into()));
        }
    });
    ReceiverStream::new(chunks)
}

fn pack(member: &Member, sender: &mpsc::Sender<Chunk>) -> Result<(), Box<dyn Error + Send + Sync>> {
    let mut export = member.consensus.export(member.identity.cluster_id)?;
    let (mut total_bytes, revision) = (export.packer.total_bytes()?, export.revision.get());
    let mut send = |data| {
        let chunk = v1::SnapshotChunk { data, total_bytes: std::mem::take(&mut total_bytes), revision };
        sender.blocking_send(Ok(chunk)).is_ok()
    };
    export.packer.check_store(|| send(Bytes::new()))?;
    while let Some(data) = export.packer.next_chunk()? {
        if !send(data) {
            break;
        }
    }
    Ok(())
}
