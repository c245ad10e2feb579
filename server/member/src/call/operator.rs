//! What operators ask for: changes of members, snapshots, and care for one member.
//!
//! Invariants:
//! - The calls that repair a member need no quorum, so their right is checked without a read barrier.
//! - A snapshot is packed as fast as its client reads, with a few chunks ahead. It ends when its client stops reading,
//!   because it holds a thread and the disk space of its checkpoint.
//! - The store is checked before its first byte is sent. Empty chunks tell the client meanwhile that the member works.

use std::error::Error;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_base::error::{ConsensusError, Happened, RequestError};
use quorate_base::runtime::tasks::Work;
use quorate_consensus::archive::ArchiveError;
use quorate_consensus::cluster::state_version::Upgraded;
use quorate_proto::{MemberId, v1};
use quorate_state::accounts::Right;
use tokio::sync::mpsc;
use tokio::sync::mpsc::error::SendTimeoutError;

use crate::{Call, Freshness, Member, MemberRecord, Needs};

/// The result of a reload: names of the settings whose values have changed.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Reloaded {
    /// These have their new values.
    pub applied: Vec<String>,
    /// These keep their old values until the member restarts.
    pub need_restart: Vec<String>,
}

/// Chunks packed ahead of the client.
const CHUNKS_AHEAD: usize = 4;
/// A client may pause this long. It may be repeating an upload of what it has read.
const PAUSE_MAX: Duration = Duration::from_mins(5);

type PackedChunk = Result<v1::SnapshotChunk, SnapshotError>;

/// A call whose sender may change the cluster. Each change returns the new list of members.
pub struct Operator<'a>(&'a Call);

#[derive(Debug, thiserror::Error)]
pub enum SnapshotError {
    /// Another attempt would fail too.
    #[error("{0}")]
    DamagedStore(String),
    #[error("the snapshot was not made: {0}; try again, or another member")]
    Failed(String),
}

impl Call {
    pub async fn operator(&self) -> Result<Operator<'_>, RequestError> {
        self.barrier().await?;
        self.check(Needs::CLUSTER).await?;
        Ok(Operator(self))
    }

    /// The median time to write and sync one page.
    pub async fn measure_disk(&self) -> Result<io::Result<Duration>, RequestError> {
        self.repair(Member::measure_disk).await
    }

    /// Reads the settings again. After the inner error, nothing has changed.
    pub async fn reload(&self) -> Result<Result<Reloaded, String>, RequestError> {
        self.repair(|member| member.operations.reload()).await
    }

    async fn repair<T: Send + 'static>(&self, work: fn(&Member) -> T) -> Result<T, RequestError> {
        self.check(Needs::CLUSTER).await?;
        let member = Arc::clone(&self.member);
        let done = self.member.tasks.blocking(Work::Look, move || work(&member)).await;
        Ok(done.map_err(|_| ConsensusError::ShuttingDown { happened: Happened::No })?)
    }

    /// Takes a checkpoint of the store, and starts to pack it.
    pub async fn snapshot(&self, fresh: Freshness) -> Result<mpsc::Receiver<PackedChunk>, RequestError> {
        self.wait_until_fresh(fresh).await?;
        self.check(Needs::Right(Right::Snapshot)).await?;
        let ((output, packed), member) = (mpsc::channel(1), Arc::clone(&self.member));
        tokio::task::spawn_blocking(move || {
            let Err(error) = pack(&member, &output) else { return };
            let failure = if matches!(error.downcast_ref(), Some(ArchiveError::DamagedStore { .. })) {
                tracing::error!(%error, "a snapshot has failed");
                SnapshotError::DamagedStore(error.to_string())
            } else {
                SnapshotError::Failed(error.to_string())
            };
            // An error means that the client has gone.
            let _ = output.blocking_send(Err(failure));
        });
        let (sender, chunks) = mpsc::channel(CHUNKS_AHEAD);
        tokio::spawn(pass_on(packed, sender));
        Ok(chunks)
    }
}

/// Ends the packing, and so frees the checkpoint, if the client stops reading.
async fn pass_on(mut packed: mpsc::Receiver<PackedChunk>, client: mpsc::Sender<PackedChunk>) {
    while let Some(chunk) = packed.recv().await {
        match client.send_timeout(chunk, PAUSE_MAX).await {
            Ok(()) => {}
            Err(SendTimeoutError::Closed(_)) => return,
            Err(SendTimeoutError::Timeout(_)) => {
                drop(packed);
                let _ = client.send(Err(SnapshotError::Failed("its client has stopped reading".into()))).await;
                return;
            }
        }
    }
}

impl Operator<'_> {
    /// Adds a member without a vote, or changes the addresses of a member.
    pub async fn add(&self, record: MemberRecord, state_version_max: u32) -> Result<Vec<MemberRecord>, ConsensusError> {
        self.0.member.consensus.add_learner(record, state_version_max, self.0.deadline).await
    }

    /// Lists the peer address of a member that has not started yet. Also returns the id of this entry.
    pub async fn announce(&self, peer_address: String) -> Result<(MemberId, Vec<MemberRecord>), ConsensusError> {
        self.0.member.consensus.announce(peer_address, self.0.deadline).await
    }

    pub async fn promote(&self, id: MemberId) -> Result<Vec<MemberRecord>, ConsensusError> {
        self.0.member.consensus.promote(id, self.0.deadline).await
    }

    pub async fn remove(&self, id: MemberId) -> Result<Vec<MemberRecord>, ConsensusError> {
        let consensus = &self.0.member.consensus;
        let known = consensus.status().members.into_iter().find(|known| known.id == id);
        self.0.meter().inspect(|meter| meter.removes_member(id, known.as_ref().map_or("", |known| &known.name)));
        consensus.remove(id, self.0.deadline).await
    }

    pub async fn finish_upgrade(&self) -> Result<Upgraded, ConsensusError> {
        self.0.member.consensus.finish_upgrade(self.0.deadline).await
    }

    /// Hands leadership to this member, or to the best one. Returns the new leader.
    pub async fn transfer_leader(&self, to: Option<MemberId>) -> Result<MemberId, ConsensusError> {
        self.0.member.consensus.transfer_leader(to, self.0.deadline).await
    }
}

fn pack(member: &Member, sender: &mpsc::Sender<PackedChunk>) -> Result<(), Box<dyn Error + Send + Sync>> {
    let mut export = member.consensus.export(member.identity.cluster_id)?;
    let (mut total_bytes, revision) = (export.packer.total_bytes()?, export.revision.get());
    let mut send = |data| {
        let chunk = v1::SnapshotChunk { data, total_bytes: std::mem::take(&mut total_bytes), revision };
        sender.blocking_send(Ok(chunk)).is_ok()
    };
    export.verify(|| send(Bytes::new()))?;
    while let Some(data) = export.packer.next_chunk()? {
        if !send(data) {
            break;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn an_unread_snapshot_ends_with_an_error() {
        let ((output, packed), (client, mut chunks)) = (mpsc::channel(1), mpsc::channel(1));
        let began = tokio::time::Instant::now();
        tokio::spawn(pass_on(packed, client));
        while output.send(Ok(v1::SnapshotChunk::default())).await.is_ok() {}
        assert_eq!(began.elapsed(), PAUSE_MAX);
        assert!(matches!(chunks.recv().await, Some(Ok(_))));
        assert!(matches!(chunks.recv().await, Some(Err(SnapshotError::Failed(_)))));
    }
}
