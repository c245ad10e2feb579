//! Sends snapshots from the leader to a member that is too far behind for the log.
//!
//! The leader offers the list of files, and the receiver answers how much of each it already has. Then the leader sends
//! the rest, and a checksum of each whole file.
//!
//! Invariants:
//! - Received files go to a directory of their own, named after the offer. It becomes a snapshot only after every file
//!   is complete, has the right checksum, and is synced.
//! - After a broken connection, the next offer of the same snapshot continues where the files end.
//! - A snapshot that the receiver finds damaged, or that the sender cannot read, is not sent again: see `store/verify.rs`.
//! - The sender gives up on a receiver that hangs, and tries again later.
//! - One snapshot is received at a time, until it is installed. The files of other offers are then deleted.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::{Stream, StreamExt as _};
use quorate_proto::MemberId;
use quorate_proto::peer::Frame;
use tokio::fs::{self, File};
use tokio::io::{AsyncReadExt as _, AsyncSeekExt as _, AsyncWriteExt as _, BufWriter};
use tokio::sync::{Mutex, OwnedMutexGuard, mpsc};
use tokio::time::timeout;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Status};
use xxhash_rust::xxh3::{Xxh3, xxh3_64};

use crate::log::codec::decode_vote;
use crate::peers::links::{Links, Purpose};
use crate::peers::rpc_codec::{
    SnapshotOffer, SnapshotPart, decode_have, decode_offer, decode_part, encode_have, encode_offer, encode_part,
};
use crate::types::{Snapshot, SnapshotDir, SnapshotFile, Vote};

const CHUNK_BYTES: usize = 256 * 1024;
const INCOMING: &str = "incoming-";
/// Time for the receiver to answer an offer, or to take the next part. A member whose disk hangs still answers pings.
const PART_MAX: Duration = Duration::from_mins(1);
/// The receiver refuses a snapshot with this code if its blocks are damaged.
pub(super) const DAMAGED: Code = Code::Aborted;

/// Sends a snapshot. When this returns, the receiver has installed it, or refused it because of the vote that it gives
/// back. After the last part, the receiver has `install_max` to install the snapshot.
pub async fn send(
    links: &Links,
    target: (u64, &str),
    vote: Vote,
    snapshot: Snapshot,
    install_max: Duration,
) -> Result<Vote, String> {
    if snapshot.snapshot.is_refused() {
        return Err("the snapshot is damaged, and is being replaced".to_owned());
    }
    let files = snapshot.snapshot.files().to_vec();
    let offer = SnapshotOffer { vote, meta: snapshot.meta.clone(), files };
    let offered = Frame { body: encode_offer(&offer), vitals: None };
    let answer = links
        .call(target, Purpose::Snapshot, offered.clone(), async |mut peer, request| peer.snapshot_offer(request).await);
    let have = decode_have(unless_it_hangs(PART_MAX, answer).await?.body).map_err(|error| error.to_string())?;
    if have.len() != offer.files.len() {
        return Err("the answer to the offer of a snapshot is not about its files".to_owned());
    }

    let bytes = snapshot.snapshot.bytes();
    tracing::info!(member = format!("{:016x}", target.0), bytes, have = have.iter().sum::<u64>(), "sending a snapshot");
    let (frames, queue) = mpsc::channel(1);
    let sent = snapshot.snapshot.clone();
    let answer = links.call(target, Purpose::Snapshot, ReceiverStream::new(queue), async move |mut peer, request| {
        let answer = peer.snapshot_send(request).await;
        if answer.as_ref().is_err_and(|refusal| refusal.code() == DAMAGED) {
            sent.refuse();
        }
        answer
    });
    let mut answer = std::pin::pin!(answer);
    let answer = tokio::select! {
        biased;
        refusal = &mut answer => refusal,
        sent = send_frames(frames, offered, &snapshot.snapshot, &have) => {
            sent?;
            unless_it_hangs(install_max, answer).await
        }
    };
    decode_vote(answer?.body).map_err(|error| error.to_string())
}

/// Waits at most this long for the receiver.
async fn unless_it_hangs<T>(patience: Duration, answer: impl Future<Output = Result<T, String>>) -> Result<T, String> {
    let hangs = |_| Err(format!("the receiver of a snapshot has done nothing for {} s", patience.as_secs()));
    timeout(patience, answer).await.unwrap_or_else(hangs)
}

/// Sends the offer, and the bytes that the receiver does not have. The files are read as it takes the frames.
async fn send_frames(
    frames: mpsc::Sender<Frame>,
    offered: Frame,
    snapshot: &SnapshotDir,
    have: &[u64],
) -> Result<(), String> {
    let send = async |frame| {
        let sent = async {
            if frames.send(frame).await.is_err() {
                // The call has ended. Its answer, which says why, ends this future.
                std::future::pending::<()>().await;
            }
            Ok(())
        };
        unless_it_hangs(PART_MAX, sent).await
    };
    let unreadable = |error: io::Error| {
        tracing::error!(path = %snapshot.path().display(), %error, "cannot read a snapshot");
        snapshot.refuse();
        format!("cannot read the snapshot: {error}")
    };
    send(offered).await?;
    for ((number, meta), have) in (0..).zip(snapshot.files()).zip(have) {
        let mut file = File::open(snapshot.path().join(&meta.name)).await.map_err(unreadable)?;
        let mut offset = meta.bytes.min(*have);
        let mut hash = hash_prefix(&mut file, offset).await.map_err(unreadable)?;
        while offset < meta.bytes {
            let left = usize::try_from(meta.bytes - offset).unwrap_or(CHUNK_BYTES);
            let mut chunk = vec![0; left.min(CHUNK_BYTES)];
            file.read_exact(&mut chunk).await.map_err(unreadable)?;
            hash.update(&chunk);
            let end = offset + chunk.len() as u64;
            let part = SnapshotPart::Chunk { file: number, offset, bytes: chunk.into() };
            send(Frame { body: encode_part(&part), vitals: None }).await?;
            offset = end;
        }
        let part = SnapshotPart::FileEnd { file: number, checksum: hash.digest() };
        send(Frame { body: encode_part(&part), vitals: None }).await?;
    }
    send(Frame { body: encode_part(&SnapshotPart::End), vitals: None }).await
}

/// Hashes the first `bytes` of a file, and leaves the position after them.
async fn hash_prefix(file: &mut File, bytes: u64) -> io::Result<Xxh3> {
    let mut hash = Xxh3::new();
    let mut buffer = vec![0; CHUNK_BYTES];
    let mut left = bytes;
    while left > 0 {
        let part = &mut buffer[..usize::try_from(left).unwrap_or(CHUNK_BYTES).min(CHUNK_BYTES)];
        file.read_exact(part).await?;
        hash.update(part);
        left -= part.len() as u64;
    }
    Ok(hash)
}

/// Receives snapshots, each into a directory below `root`.
#[derive(Debug)]
pub struct SnapshotReceiver {
    root: PathBuf,
    busy: Arc<Mutex<()>>,
}

/// The right to receive a snapshot. Only one exists at a time.
pub type ReceivePermit = OwnedMutexGuard<()>;

/// A snapshot that has arrived. As long as its permit is kept, no other offer deletes its files.
#[derive(Debug)]
pub struct Received {
    pub vote: Vote,
    pub snapshot: Snapshot,
    /// Keep it until the snapshot is installed or refused.
    pub permit: ReceivePermit,
}

impl SnapshotReceiver {
    /// `root` must be on the file system of the store, because received files are moved there.
    pub fn new(root: PathBuf) -> Arc<Self> {
        Arc::new(Self { root, busy: Arc::default() })
    }

    fn permit(&self) -> Result<ReceivePermit, Status> {
        let busy = |_| Status::unavailable("another snapshot is being received; try again later");
        self.busy.clone().try_lock_owned().map_err(busy)
    }

    /// Answers an offer with the bytes that are already here of each file.
    pub async fn offer(&self, from: MemberId, body: Bytes) -> Result<Bytes, Status> {
        let _permit = self.permit()?;
        let offer = decode_offer(body).map_err(invalid)?;
        let directory = self.directory(from, &offer);
        self.remove_others(&directory).await.map_err(|error| local(&self.root, &error))?;
        fs::create_dir_all(&directory).await.map_err(|error| local(&directory, &error))?;
        let mut have = Vec::with_capacity(offer.files.len());
        for file in &offer.files {
            let there = fs::metadata(directory.join(&file.name)).await.map_or(0, |meta| meta.len());
            have.push(if there > file.bytes { 0 } else { there });
        }
        Ok(encode_have(&have))
    }

    /// Receives an offered snapshot.
    pub async fn receive(
        &self,
        from: MemberId,
        mut frames: impl Stream<Item = Result<Frame, Status>> + Unpin,
    ) -> Result<Received, Status> {
        let permit = self.permit()?;
        let first = frames.next().await.ok_or_else(ended)??;
        let offer = decode_offer(first.body).map_err(invalid)?;
        let directory = self.directory(from, &offer);
        for (number, file) in (0..).zip(&offer.files) {
            receive_file(&mut frames, number, file, &directory.join(&file.name)).await?;
        }
        if next_part(&mut frames, offer.files.len() as u64).await? != SnapshotPart::End {
            return Err(invalid("a snapshot has more files than were offered"));
        }
        let opened = async {
            File::open(&directory).await?.sync_all().await?;
            SnapshotDir::open(directory.clone())
        };
        let snapshot = opened.await.map_err(|error| local(&directory, &error))?;
        let mut files = offer.files;
        files.sort();
        if snapshot.files() != files {
            return Err(invalid("the received snapshot has other files than were offered"));
        }
        Ok(Received { vote: offer.vote, snapshot: Snapshot { meta: offer.meta, snapshot }, permit })
    }

    fn directory(&self, from: MemberId, offer: &SnapshotOffer) -> PathBuf {
        let mut named = from.get().to_be_bytes().to_vec();
        // Elections change the vote. The rest of the offer identifies the snapshot.
        named.extend_from_slice(&encode_offer(&SnapshotOffer { vote: Vote::new(0, 0), ..offer.clone() }));
        self.root.join(format!("{INCOMING}{:016x}", xxh3_64(&named)))
    }

    async fn remove_others(&self, keep: &Path) -> io::Result<()> {
        let mut items = fs::read_dir(&self.root).await?;
        while let Some(item) = items.next_entry().await? {
            if item.file_name().to_string_lossy().starts_with(INCOMING) && item.path() != keep {
                fs::remove_dir_all(item.path()).await?;
            }
        }
        Ok(())
    }
}

/// The next part, which must belong to the file with this number, or be the end.
async fn next_part(
    frames: &mut (impl Stream<Item = Result<Frame, Status>> + Unpin),
    number: u64,
) -> Result<SnapshotPart, Status> {
    let frame = frames.next().await.ok_or_else(ended)??;
    match decode_part(frame.body).map_err(invalid)? {
        SnapshotPart::Chunk { file, .. } | SnapshotPart::FileEnd { file, .. } if file != number => {
            Err(invalid("the files of a snapshot are out of order"))
        }
        part => Ok(part),
    }
}

/// Receives one file. Its first part says where the sender goes on.
async fn receive_file(
    frames: &mut (impl Stream<Item = Result<Frame, Status>> + Unpin),
    number: u64,
    meta: &SnapshotFile,
    path: &Path,
) -> Result<(), Status> {
    let failed = |error: io::Error| local(path, &error);
    let mut part = next_part(frames, number).await?;
    let mut at = match part {
        SnapshotPart::Chunk { offset, .. } => offset,
        SnapshotPart::FileEnd { .. } => meta.bytes,
        SnapshotPart::End => return Err(ended()),
    };
    let (file, mut hash) = open_at(path, at).await.map_err(failed)?;
    let mut file = BufWriter::with_capacity(CHUNK_BYTES, file);
    while let SnapshotPart::Chunk { offset, bytes, .. } = part {
        if offset != at || at + bytes.len() as u64 > meta.bytes {
            return Err(invalid("a chunk of a snapshot is out of place"));
        }
        hash.update(&bytes);
        at += bytes.len() as u64;
        file.write_all(&bytes).await.map_err(failed)?;
        part = next_part(frames, number).await?;
    }
    let SnapshotPart::FileEnd { checksum, .. } = part else { return Err(ended()) };
    file.flush().await.map_err(failed)?;
    file.get_ref().sync_all().await.map_err(failed)?;
    if at != meta.bytes || hash.digest() != checksum {
        fs::remove_file(path).await.map_err(failed)?;
        let what = format!("{} arrived damaged; it is sent again with the next attempt", path.display());
        return Err(Status::data_loss(what));
    }
    Ok(())
}

/// Opens a file that has at least `at` bytes, cuts it there, and hashes the rest.
async fn open_at(path: &Path, at: u64) -> io::Result<(File, Xxh3)> {
    let mut file = File::options().create(true).truncate(false).read(true).write(true).open(path).await?;
    let hash = hash_prefix(&mut file, at).await?;
    file.set_len(at).await?;
    file.seek(io::SeekFrom::Start(at)).await?;
    Ok((file, hash))
}

fn ended() -> Status {
    Status::cancelled("the snapshot was not sent completely; the next attempt goes on from here")
}

pub(super) fn invalid(error: impl std::fmt::Display) -> Status {
    Status::invalid_argument(error.to_string())
}

fn local(path: &Path, error: &io::Error) -> Status {
    tracing::error!(path = %path.display(), %error, "cannot store a snapshot");
    Status::internal(format!("cannot store the snapshot at {}: {error}", path.display()))
}

#[cfg(test)]
mod tests;
