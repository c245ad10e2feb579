//! A bucket of S3, with calls that block their thread like those of a file. Members and `quorate snapshot` use it.
//!
//! Invariants:
//! - An object appears only when it is complete. An upload that is dropped earlier is aborted.
//! - Memory does not depend on the size of an object: a few parts are in memory at a time.
//! - The requests run on a thread of the bucket, and so delay no other task.

use std::collections::VecDeque;
use std::io::{self, Read, Write};
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::time::{Duration, SystemTime};

use bytes::{Buf as _, Bytes};
use futures::TryStreamExt as _;
use object_store::aws::AmazonS3;
use object_store::path::Path;
use object_store::{MultipartUpload, ObjectStore as _, ObjectStoreExt as _};
use quorate_base::config::BucketAccess;
use quorate_proto::Revision;
use tokio::runtime::{Builder, Handle, Runtime};

use super::{ENCRYPTED_EXTENSION, credentials, read_cluster, read_ending, split_time};

/// The size of a part of an upload or a download. S3 wants at least 5 MiB.
pub(super) const PART_BYTES: usize = 8 << 20;
/// S3 allows 10 000 parts. Above 70 GiB, the parts grow so that this many are enough. Encryption adds 0.02 %.
const PARTS_MAX: u64 = 9_000;
const PARTS_IN_FLIGHT: usize = 2;
/// A call that waits asks this often whether it should go on.
const LOOK: Duration = Duration::from_millis(100);
/// An abort gets little time, because its server may hang, and a member that stops waits for it.
const ABORT_PATIENCE: Duration = Duration::from_secs(3);
/// A part of a download is requested again after each of these pauses, in seconds. No schedule repeats a restore.
const DOWNLOAD_PAUSES_S: [u64; 5] = [1, 2, 4, 8, 16];
/// The answer of a server may be a whole web page.
const ERROR_CHARS_MAX: usize = 400;

type Awaited<T> = Receiver<object_store::Result<T>>;

pub struct Bucket {
    store: Arc<AmazonS3>,
    /// `None` only while it is dropped.
    runtime: Option<Runtime>,
    handle: Handle,
    goes_on: Box<dyn Fn() -> bool + Send + Sync>,
}

/// An object with the name of a scheduled backup.
#[derive(Debug, Clone)]
pub struct StoredBackup {
    pub path: String,
    pub cluster_id: u64,
    pub time: SystemTime,
    pub revision: Revision,
    pub state_version: u32,
    pub is_encrypted: bool,
    pub bytes: u64,
}

pub struct Upload<'a> {
    bucket: &'a Bucket,
    /// `None` once it is complete.
    parts: Option<Box<dyn MultipartUpload>>,
    part_bytes: usize,
    next: Vec<u8>,
    in_flight: VecDeque<Awaited<()>>,
}

pub struct Download<'a> {
    bucket: &'a Bucket,
    path: Path,
    /// The bytes that are not fetched yet.
    left: std::ops::Range<u64>,
    fetched: Bytes,
}

impl Bucket {
    /// Sends no request. Each later call fails soon after `goes_on` has returned false.
    pub fn open(
        name: &str,
        access: &BucketAccess,
        goes_on: impl Fn() -> bool + Send + Sync + 'static,
    ) -> io::Result<Self> {
        let store = Arc::new(credentials::client(name, access).map_err(io::Error::other)?);
        let runtime = Builder::new_multi_thread().worker_threads(1).thread_name("q-bucket").enable_all().build()?;
        Ok(Self { store, handle: runtime.handle().clone(), runtime: Some(runtime), goes_on: Box::new(goes_on) })
    }

    /// The scheduled backups below a prefix. The newest data comes last, whatever the dates in the names say.
    pub fn backups(&self, prefix: &str) -> io::Result<Vec<StoredBackup>> {
        let listed = self.store.list(Some(&object_path(prefix)?));
        let found =
            listed.try_filter_map(async |object| Ok(StoredBackup::named(object.location.as_ref(), object.size)));
        let mut found: Vec<StoredBackup> = self.call(found.try_collect())?;
        found.sort_by_key(|backup| (backup.revision, backup.time));
        Ok(found)
    }

    /// The same without deeper backups, which belong to another `backup-url`.
    pub fn own_backups(&self, prefix: &str) -> io::Result<Vec<StoredBackup>> {
        let mut found = self.backups(prefix)?;
        found.retain(|backup| {
            backup.path.strip_prefix(prefix).unwrap_or_default().trim_start_matches('/').matches('/').count() < 2
        });
        Ok(found)
    }

    /// If the object is a scheduled backup: the newest one of its cluster, if that has a higher revision and can be listed.
    pub fn newer_backup_beside(&self, path: &str) -> Option<StoredBackup> {
        let (own, (folder, _)) = (StoredBackup::named(path, 0)?, path.rsplit_once('/')?);
        let mut all = self.own_backups(folder).ok()?.into_iter();
        all.rfind(|other| other.cluster_id == own.cluster_id && other.revision > own.revision)
    }

    /// The path and the size of the objects directly below a prefix that are not older than `backup`. The newest comes first.
    pub fn saved_since(&self, prefix: &str, backup: &str) -> io::Result<Vec<(String, u64)>> {
        let mut listed: Vec<_> = self.call(self.store.list(Some(&object_path(prefix)?)).try_collect())?;
        let since = listed.iter().find(|it| it.location.as_ref() == backup).map(|it| it.last_modified);
        let depth = object_path(prefix)?.parts().count() + 1;
        listed.retain(|it| it.location.parts().count() == depth && Some(it.last_modified) >= since);
        listed.sort_by_key(|it| std::cmp::Reverse(it.last_modified));
        Ok(listed.into_iter().map(|it| (it.location.into(), it.size)).collect())
    }

    /// The size of an object. `None`: it does not exist.
    pub fn size(&self, path: &str) -> io::Result<Option<u64>> {
        let (store, path) = (Arc::clone(&self.store), object_path(path)?);
        self.call(async move {
            match store.head(&path).await {
                Err(object_store::Error::NotFound { .. }) => Ok(None),
                found => found.map(|object| Some(object.size)),
            }
        })
    }

    /// Reads an object of this size.
    pub fn download(&self, path: &str, bytes: u64) -> io::Result<Download<'_>> {
        Ok(Download { bucket: self, path: object_path(path)?, left: 0..bytes, fetched: Bytes::new() })
    }

    /// Begins an object of about this size.
    pub fn upload(&self, path: &str, bytes: u64) -> io::Result<Upload<'_>> {
        let (store, path) = (Arc::clone(&self.store), object_path(path)?);
        let parts = Some(self.call(async move { store.put_multipart(&path).await })?);
        let part_bytes = usize::try_from(bytes / PARTS_MAX).map_err(io::Error::other)?.max(PART_BYTES);
        Ok(Upload { bucket: self, parts, part_bytes, next: Vec::new(), in_flight: VecDeque::new() })
    }

    pub(super) fn delete(&self, path: &str) -> io::Result<()> {
        let (store, path) = (Arc::clone(&self.store), object_path(path)?);
        self.call(async move { store.delete(&path).await })
    }

    fn call<T: Send + 'static>(
        &self,
        request: impl Future<Output = object_store::Result<T>> + Send + 'static,
    ) -> io::Result<T> {
        self.wait(&self.begin(request))
    }

    fn begin<T: Send + 'static>(
        &self,
        request: impl Future<Output = object_store::Result<T>> + Send + 'static,
    ) -> Awaited<T> {
        let (answer, answered) = mpsc::sync_channel(1);
        // The caller may be gone.
        self.handle.spawn(async move { drop(answer.send(request.await)) });
        answered
    }

    fn wait<T>(&self, answered: &Awaited<T>) -> io::Result<T> {
        loop {
            match answered.recv_timeout(LOOK) {
                Ok(answer) => return answer.map_err(|error| to_io(&error.to_string())),
                Err(RecvTimeoutError::Timeout) if (self.goes_on)() => {}
                Err(_) => return Err(io::Error::other("the request was given up")),
            }
        }
    }
}

impl Drop for Bucket {
    fn drop(&mut self) {
        // A plain drop would wait for a lookup in DNS, and panic inside another runtime.
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

impl StoredBackup {
    pub(super) fn named(path: &str, bytes: u64) -> Option<Self> {
        let mut segments = path.rsplit('/');
        let (time, ending) = split_time(segments.next()?)?;
        let ((revision, state_version), cluster_id) = (read_ending(ending)?, read_cluster(segments.next()?)?);
        let is_encrypted = ending.ends_with(ENCRYPTED_EXTENSION);
        Some(Self { path: path.to_owned(), cluster_id, time, revision, state_version, is_encrypted, bytes })
    }
}

impl Upload<'_> {
    /// Sends the rest, and gives the object its name.
    pub fn finish(mut self) -> io::Result<()> {
        if !self.next.is_empty() {
            self.send_part()?;
        }
        self.flush()?;
        let Some(mut parts) = self.parts.take() else { return Ok(()) };
        self.bucket.call(async move {
            let completed = parts.complete().await;
            if completed.is_err() {
                abort(parts).await;
            }
            completed.map(drop)
        })
    }

    fn send_part(&mut self) -> io::Result<()> {
        self.wait_until_in_flight(PARTS_IN_FLIGHT - 1)?;
        let part = std::mem::take(&mut self.next);
        self.in_flight.extend(self.parts.as_mut().map(|parts| self.bucket.begin(parts.put_part(part.into()))));
        Ok(())
    }

    fn wait_until_in_flight(&mut self, count: usize) -> io::Result<()> {
        let done = self.in_flight.len().saturating_sub(count);
        self.in_flight.drain(..done).try_for_each(|oldest| self.bucket.wait(&oldest))
    }
}

impl Write for Upload<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.next.len() == self.part_bytes {
            self.send_part()?;
        }
        let room = self.part_bytes - self.next.len();
        self.next.reserve_exact(room);
        self.next.write(&bytes[..bytes.len().min(room)])
    }

    /// Waits for the parts that were sent. A short part is allowed only at the end.
    fn flush(&mut self) -> io::Result<()> {
        self.wait_until_in_flight(0)
    }
}

impl Drop for Upload<'_> {
    fn drop(&mut self) {
        if let Some(parts) = self.parts.take() {
            let aborted = self.bucket.begin(async move {
                abort(parts).await;
                Ok(())
            });
            drop(aborted.recv());
        }
    }
}

/// After a failure, the parts stay until a rule of the bucket removes them.
async fn abort(mut parts: Box<dyn MultipartUpload>) {
    drop(tokio::time::timeout(ABORT_PATIENCE, parts.abort()).await);
}

impl Read for Download<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.fetched.is_empty() && !self.left.is_empty() {
            let range = self.left.start..self.left.end.min(self.left.start + PART_BYTES as u64);
            let (store, path) = (Arc::clone(&self.bucket.store), self.path.clone());
            self.fetched = self.bucket.call(async move { fetch(&store, &path, range).await })?;
            self.left.start += self.fetched.len() as u64;
        }
        (&mut self.fetched).reader().read(buffer)
    }
}

async fn fetch(store: &AmazonS3, path: &Path, range: std::ops::Range<u64>) -> object_store::Result<Bytes> {
    for pause in DOWNLOAD_PAUSES_S {
        match store.get_range(path, range.clone()).await {
            // A missing object and a missing right have other variants.
            Err(object_store::Error::Generic { .. }) => tokio::time::sleep(Duration::from_secs(pause)).await,
            done => return done,
        }
    }
    store.get_range(path, range).await
}

fn object_path(path: &str) -> io::Result<Path> {
    Path::parse(path).map_err(io::Error::other)
}

/// The library tells the status of a failed list only in its text.
fn to_io(error: &str) -> io::Error {
    let is_denied = error.contains("status code: 403");
    io::Error::new(if is_denied { io::ErrorKind::PermissionDenied } else { io::ErrorKind::Other }, describe(error))
}

/// The text of the first XML element with this name.
pub(super) fn element<'a>(xml: &'a str, name: &str) -> Option<&'a str> {
    Some(xml.split_once(&format!("<{name}>"))?.1.split_once(&format!("</{name}>"))?.0)
}

/// The code and the message of S3, if the error has them. The rest of such an answer names the access key, and alarms are
/// public.
fn describe(error: &str) -> String {
    let text = match (element(error, "Code"), element(error, "Message")) {
        (Some(code), message) => format!("the server answers {code}: {}", message.unwrap_or_default()),
        (None, _) => error.rsplit("HTTP error: ").next().unwrap_or(error).replace("Generic S3 error: ", ""),
    };
    text.chars().map(|c| if c.is_control() { ' ' } else { c }).take(ERROR_CHARS_MAX).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_names_of_scheduled_backups_count() {
        let backup = StoredBackup::named("a/b/00000000000000c1/2027-01-31T120001Z-1207-v7.qsnap.age", 9).unwrap();
        assert_eq!((backup.cluster_id, backup.revision, backup.state_version), (0xc1, Revision(1_207), 7));
        assert_eq!(backup.time, SystemTime::UNIX_EPOCH + Duration::from_secs(1_801_396_801));
        for other in [
            "2027-01-31T120000Z-1207-v7.qsnap",
            "c1/2027-01-31T120000Z-1207-v7.qsnap",
            "00000000000000c1/2027-01-31T120000Z-1207-v7.qsnap.copy",
            "00000000000000c1/2027-13-31T120000Z-1207-v7.qsnap",
            "00000000000000c1/before-the-upgrade.qsnap",
        ] {
            assert!(StoredBackup::named(other, 9).is_none(), "{other}");
        }
    }

    #[test]
    fn an_error_names_no_access_key() {
        let answer =
            "403: <Error><Code>Denied</Code><Message>no\n</Message><AWSAccessKeyId>A1</AWSAccessKeyId></Error>";
        assert_eq!(describe(answer), "the server answers Denied: no ");
    }
}
