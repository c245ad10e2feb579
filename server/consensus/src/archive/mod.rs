//! A snapshot as one stream of bytes. `Admin.Snapshot` sends it, `quorate snapshot save` stores it, and `restore` reads
//! it.
//!
//! ```text
//! header   "quorate archive\n"  version u8  length u32  note (text)  xxh3-64 of all before, u64
//! file     01  length u16  name  length u64  content  xxh3-64 of the content, u64
//! trailer  00  number of files u32  xxh3-64 of all before (of the whole stream), u64
//! ```
//! The version is 1, or 2 where releases that read no [`VersionNote`] must refuse the archive.
//! Integers are big-endian. Nothing follows the trailer, except in a snapshot from etcd's API. etcdctl demands zeros up
//! to a multiple of 512 bytes, and then the SHA-256 of all before.
//!
//! Invariants:
//! - A stream that ends early, or has a changed bit anywhere, is refused. Files that were already unpacked are removed.
//! - Files are written to the given directory and nowhere else, because each name is checked to be a plain file name.

pub mod export;
mod store;

use std::collections::HashSet;
use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use quorate_proto::Revision;
use ring::digest::{Context, SHA256, SHA256_OUTPUT_LEN};
use xxhash_rust::xxh3::{Xxh3, xxh3_64};

use crate::data_dir::{NeedsRelease, VersionNote};
pub use store::{check_store, verify_with_store};

const MAGIC: &[u8] = b"quorate archive\n";
const FIRST_VERSION: u8 = 1;
const VERSION: u8 = 2;
const FILE: u8 = 1;
const TRAILER: u8 = 0;
const CHUNK_BYTES: usize = 256 * 1024;
const NOTE_BYTES_MAX: usize = 64 * 1024;
/// etcdctl accepts only whole blocks of this size before the hash.
const ETCD_BLOCK_BYTES: u64 = 512;

/// Why an archive cannot be written or read.
#[derive(Debug, thiserror::Error)]
pub enum ArchiveError {
    #[error("this is no archive of Quorate; give the file that `quorate snapshot save` wrote")]
    NotAnArchive,
    /// Written by a newer program.
    #[error("the archive has version {found}, this program knows {VERSION}; use a newer program")]
    Newer { found: u8 },
    #[error(transparent)]
    NeedsRelease(#[from] NeedsRelease),
    #[error("the archive ends too early, in {in_what}; it was not saved completely: save it again")]
    Truncated { in_what: String },
    #[error("the archive is damaged: {what}; use another copy, or save it again")]
    Damaged { what: String },
    /// The store's own checksums are wrong. The archive has the bytes as the member's disk had them.
    #[error(
        "the store in the snapshot is damaged ({what}); take one from another member, and rebuild the damaged member"
    )]
    DamagedStore { what: String },
    /// A file changed while it was being packed.
    #[error("{name} changed while it was packed; it must not: pack a checkpoint")]
    Changed { name: String },
    /// The destination directory has content.
    #[error("{} is not empty; unpack into an empty or new directory", path.display())]
    NotEmpty { path: PathBuf },
    /// The disk or the stream failed.
    #[error("{what}: {error}")]
    Io { what: String, error: io::Error },
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Contents {
    pub note: String,
    /// Names and sizes of the files, in the order of the archive.
    pub files: Vec<(String, u64)>,
}

/// The note of a member's archive.
pub fn note(cluster_id: u64, revision: Revision, state_version: u32) -> String {
    format!("cluster {cluster_id:016x} revision {revision} {}", VersionNote::of(state_version))
}

impl Contents {
    /// The word after `name` in a [`note`].
    pub fn noted(&self, name: &str) -> Option<&str> {
        noted(&self.note, name)
    }
}

pub(crate) fn noted<'n>(note: &'n str, name: &str) -> Option<&'n str> {
    note.split_whitespace().skip_while(|word| *word != name).nth(1)
}

/// What the header of a member's archive says.
pub struct ArchiveOrigin {
    pub cluster_id: u64,
    pub revision: Revision,
    /// `None` in archives of release 0.3.0 and earlier.
    pub state_version: Option<u32>,
}

/// `None`: the header cannot be read.
pub fn origin(input: impl Read) -> Option<ArchiveOrigin> {
    let note = Unpacker::new(input).header().ok()?;
    let cluster_id = u64::from_str_radix(noted(&note, "cluster")?, 16).ok()?;
    let revision = Revision(noted(&note, "revision")?.parse().ok()?);
    Some(ArchiveOrigin { cluster_id, revision, state_version: VersionNote::find(&note).map(|note| note.version) })
}

/// Computes the bytes that follow an archive in a snapshot from etcd's API.
pub struct EtcdEnding {
    bytes: u64,
    hash: Context,
}

impl Default for EtcdEnding {
    fn default() -> Self {
        Self::new()
    }
}

impl EtcdEnding {
    pub fn new() -> Self {
        Self { bytes: 0, hash: Context::new(&SHA256) }
    }

    /// The size of an archive with its zeros, and without the hash.
    pub fn padded(archive_bytes: u64) -> u64 {
        archive_bytes.next_multiple_of(ETCD_BLOCK_BYTES)
    }

    pub fn update(&mut self, part: &[u8]) {
        self.bytes += part.len() as u64;
        self.hash.update(part);
    }

    /// The zeros, and the hash.
    pub fn finish(mut self) -> [Vec<u8>; 2] {
        let zeros: Vec<u8> = (self.bytes..Self::padded(self.bytes)).map(|_| 0).collect();
        self.hash.update(&zeros);
        [zeros, self.hash.finish().as_ref().to_vec()]
    }
}

fn io_error(what: impl Into<String>) -> impl FnOnce(io::Error) -> ArchiveError {
    let what = what.into();
    |error| ArchiveError::Io { what, error }
}

/// Packs the plain files of a directory, chunk by chunk. It blocks its thread.
pub struct Packer {
    directory: PathBuf,
    /// Files still to be packed, in reverse order.
    names: Vec<String>,
    files: u32,
    header: Option<Vec<u8>>,
    current: Option<PackedFile>,
    whole: Xxh3,
    done: bool,
}

struct PackedFile {
    name: String,
    file: File,
    left: u64,
    hash: Xxh3,
}

impl Packer {
    /// `note` is text that a reader of the archive sees first.
    pub fn new(directory: &Path, note: &str) -> Result<Self, ArchiveError> {
        let shown = directory.display().to_string();
        let mut names = Vec::new();
        for item in fs::read_dir(directory).map_err(io_error(&shown))? {
            let item = item.map_err(io_error(&shown))?;
            let name = item.file_name().into_string().ok().filter(|name| is_plain(name));
            let is_file = item.file_type().map_err(io_error(&shown))?.is_file();
            match name {
                Some(name) if is_file => names.push(name),
                _ => {
                    let what = format!("{} is no plain file", item.path().display());
                    return Err(ArchiveError::Damaged { what });
                }
            }
        }
        names.sort_unstable_by(|a, b| b.cmp(a));
        let mut header = MAGIC.to_vec();
        header.push(if VersionNote::find(note).is_some_and(|note| note.needs_new_format()) {
            VERSION
        } else {
            FIRST_VERSION
        });
        let note = &note.as_bytes()[..note.len().min(NOTE_BYTES_MAX)];
        header.extend_from_slice(&length_u32(note.len()));
        header.extend_from_slice(note);
        let check = xxh3_64(&header);
        header.extend_from_slice(&check.to_be_bytes());
        let directory = directory.to_owned();
        Ok(Self { directory, names, files: 0, header: Some(header), current: None, whole: Xxh3::new(), done: false })
    }

    /// Checks the store in the directory: see [`check_store`].
    pub fn check_store(&self, goes_on: impl FnMut() -> bool) -> Result<(), ArchiveError> {
        check_store(&self.directory, goes_on)
    }

    /// The size of the whole archive. Call it before the first chunk.
    pub fn total_bytes(&self) -> Result<u64, ArchiveError> {
        let mut bytes = self.header.as_ref().map_or(0, Vec::len) + 1 + 4 + 8;
        let mut content = 0;
        for name in &self.names {
            bytes += 1 + 2 + name.len() + 8 + 8;
            content += fs::metadata(self.directory.join(name)).map_err(io_error(name))?.len();
        }
        Ok(content + bytes as u64)
    }

    /// The next bytes of the archive, or `None` after the last.
    pub fn next_chunk(&mut self) -> Result<Option<Bytes>, ArchiveError> {
        if self.done {
            return Ok(None);
        }
        let mut chunk = self.header.take().unwrap_or_default();
        while chunk.len() < CHUNK_BYTES && !self.done {
            if let Some(current) = self.current.take() {
                self.current = current.pack(&mut chunk)?;
            } else if let Some(name) = self.names.pop() {
                self.current = Some(PackedFile::open(&self.directory, name, &mut chunk)?);
                self.files += 1;
            } else {
                chunk.push(TRAILER);
                chunk.extend_from_slice(&self.files.to_be_bytes());
                self.whole.update(&chunk);
                chunk.extend_from_slice(&self.whole.digest().to_be_bytes());
                self.done = true;
            }
        }
        if !self.done {
            self.whole.update(&chunk);
        }
        Ok(Some(chunk.into()))
    }
}

impl PackedFile {
    fn open(directory: &Path, name: String, chunk: &mut Vec<u8>) -> Result<Self, ArchiveError> {
        let file = File::open(directory.join(&name)).map_err(io_error(&name))?;
        let left = file.metadata().map_err(io_error(&name))?.len();
        chunk.push(FILE);
        chunk.extend_from_slice(&length_u32(name.len())[2..]);
        chunk.extend_from_slice(name.as_bytes());
        chunk.extend_from_slice(&left.to_be_bytes());
        Ok(Self { name, file, left, hash: Xxh3::new() })
    }

    fn pack(mut self, chunk: &mut Vec<u8>) -> Result<Option<Self>, ArchiveError> {
        let from = chunk.len();
        let want = usize::try_from(self.left).unwrap_or(usize::MAX).min(CHUNK_BYTES);
        chunk.resize(from + want, 0);
        self.file.read_exact(&mut chunk[from..]).map_err(|_| ArchiveError::Changed { name: self.name.clone() })?;
        self.hash.update(&chunk[from..]);
        self.left -= want as u64;
        if self.left > 0 {
            return Ok(Some(self));
        }
        chunk.extend_from_slice(&self.hash.digest().to_be_bytes());
        Ok(None)
    }
}

/// Checks an archive and writes its files, fsynced, into `directory`, which must be empty or missing.
pub fn unpack(input: impl Read, directory: &Path) -> Result<Contents, ArchiveError> {
    let shown = directory.display().to_string();
    fs::create_dir_all(directory).map_err(io_error(&shown))?;
    if fs::read_dir(directory).map_err(io_error(&shown))?.next().is_some() {
        return Err(ArchiveError::NotEmpty { path: directory.to_owned() });
    }
    let mut written = Vec::new();
    let unpacked = Unpacker::new(input).run(|name| {
        let path = directory.join(name);
        let file = File::create_new(&path)?;
        written.push(path);
        Ok(Some(file))
    });
    let synced = unpacked.and_then(|contents| {
        File::open(directory).and_then(|directory| directory.sync_all()).map_err(io_error(&shown))?;
        Ok(contents)
    });
    if synced.is_err() {
        for path in written {
            // This call created the file. If removing it fails, the first error is still the one to report.
            let _ = fs::remove_file(path);
        }
    }
    synced
}

/// Checks an archive without writing its files. [`verify_with_store`] also checks their content.
pub fn verify(input: impl Read) -> Result<Contents, ArchiveError> {
    Unpacker::new(input).run(|_| Ok(None))
}

struct Unpacker<R> {
    input: R,
    whole: Xxh3,
    ending: EtcdEnding,
}

impl<R: Read> Unpacker<R> {
    fn new(input: R) -> Self {
        Self { input, whole: Xxh3::new(), ending: EtcdEnding::new() }
    }

    fn run(mut self, mut create: impl FnMut(&str) -> io::Result<Option<File>>) -> Result<Contents, ArchiveError> {
        let note = self.header()?;
        let (mut files, mut names) = (Vec::new(), HashSet::new());
        loop {
            match self.array::<1>("the kind of a part")? {
                [FILE] => {
                    let (name, bytes) = self.file(&mut create)?;
                    if !names.insert(name.clone()) {
                        return Err(ArchiveError::Damaged { what: format!("{name} occurs twice") });
                    }
                    files.push((name, bytes));
                }
                [TRAILER] => break,
                [other] => return Err(ArchiveError::Damaged { what: format!("a part has the unknown kind {other}") }),
            }
        }
        let count = u32::from_be_bytes(self.array("the trailer")?);
        let expected = self.whole.digest();
        if u64::from_be_bytes(self.array("the trailer")?) != expected || count as usize != files.len() {
            return Err(ArchiveError::Damaged { what: "the checksum of the whole is wrong".to_owned() });
        }
        let mut rest = Vec::new();
        let rest_max = ETCD_BLOCK_BYTES + SHA256_OUTPUT_LEN as u64;
        self.input.take(rest_max).read_to_end(&mut rest).map_err(io_error("the archive"))?;
        if !rest.is_empty() && rest != self.ending.finish().concat() {
            return Err(ArchiveError::Damaged { what: "something follows its end".to_owned() });
        }
        Ok(Contents { note, files })
    }

    fn header(&mut self) -> Result<String, ArchiveError> {
        let mut magic = [0; 16];
        match self.input.read_exact(&mut magic) {
            Ok(()) if magic == MAGIC => self.hash(&magic),
            Ok(()) => return Err(ArchiveError::NotAnArchive),
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Err(ArchiveError::NotAnArchive),
            Err(error) => return Err(io_error("the archive")(error)),
        }
        match self.array("the header")? {
            [FIRST_VERSION..=VERSION] => {}
            [found] => return Err(ArchiveError::Newer { found }),
        }
        let length = u32::from_be_bytes(self.array("the header")?) as usize;
        if length > NOTE_BYTES_MAX {
            return Err(ArchiveError::Damaged { what: "the header is wrong".to_owned() });
        }
        let mut note = vec![0; length];
        self.exact(&mut note, "the header")?;
        let expected = self.whole.digest();
        let check = u64::from_be_bytes(self.array("the header")?);
        let note = String::from_utf8(note).ok().filter(|_| check == expected);
        let note =
            note.ok_or_else(|| ArchiveError::Damaged { what: "the checksum of the header is wrong".to_owned() })?;
        VersionNote::find(&note).map(VersionNote::check).transpose()?;
        Ok(note)
    }

    fn file(
        &mut self,
        create: &mut impl FnMut(&str) -> io::Result<Option<File>>,
    ) -> Result<(String, u64), ArchiveError> {
        let length = u16::from_be_bytes(self.array("a file's name")?);
        let mut name = vec![0; usize::from(length)];
        self.exact(&mut name, "a file's name")?;
        let name = String::from_utf8(name)
            .ok()
            .filter(|name| is_plain(name))
            .ok_or_else(|| ArchiveError::Damaged { what: "the name of a file is wrong".to_owned() })?;
        let bytes = u64::from_be_bytes(self.array(&name)?);
        let mut output = create(&name).map_err(io_error(&name))?;
        let mut hash = Xxh3::new();
        let mut buffer = vec![0; CHUNK_BYTES];
        let mut left = bytes;
        while left > 0 {
            let part = usize::try_from(left).unwrap_or(usize::MAX).min(CHUNK_BYTES);
            let part = &mut buffer[..part];
            self.exact(part, &name)?;
            hash.update(part);
            if let Some(output) = &mut output {
                output.write_all(part).map_err(io_error(&name))?;
            }
            left -= part.len() as u64;
        }
        if u64::from_be_bytes(self.array(&name)?) != hash.digest() {
            return Err(ArchiveError::Damaged { what: format!("the checksum of {name} is wrong") });
        }
        if let Some(output) = output {
            output.sync_all().map_err(io_error(&name))?;
        }
        Ok((name, bytes))
    }

    fn exact(&mut self, buffer: &mut [u8], in_what: &str) -> Result<(), ArchiveError> {
        match self.input.read_exact(buffer) {
            Ok(()) => {
                self.hash(buffer);
                Ok(())
            }
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => {
                Err(ArchiveError::Truncated { in_what: in_what.to_owned() })
            }
            Err(error) => Err(io_error("the archive")(error)),
        }
    }

    fn hash(&mut self, part: &[u8]) {
        self.whole.update(part);
        self.ending.update(part);
    }

    fn array<const N: usize>(&mut self, in_what: &str) -> Result<[u8; N], ArchiveError> {
        let mut array = [0; N];
        self.exact(&mut array, in_what)?;
        Ok(array)
    }
}

/// Whether a file of this name stays in its directory.
pub(crate) fn is_plain(name: &str) -> bool {
    !name.is_empty() && name.len() <= 255 && name != "." && name != ".." && !name.contains(['/', '\\', '\0'])
}

/// Lengths here are far below 4 GiB. A larger one would fail the reader's checksum.
fn length_u32(length: usize) -> [u8; 4] {
    u32::try_from(length).unwrap_or(u32::MAX).to_be_bytes()
}

#[cfg(test)]
mod fuzz;
#[cfg(test)]
mod tests;
