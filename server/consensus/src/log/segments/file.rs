//! Reads and writes the file of one segment, in whole blocks. Where the file system allows it, both bypass the page cache.
//! Entries are hardly ever read again, and a direct write takes less CPU.
//!
//! Invariants:
//! - A write repeats the earlier bytes of its first block unchanged. So whichever of its sectors reach the disk, earlier
//!   records stay whole.
//! - Nothing depends on direct I/O. If the disk refuses a block, the same call is repeated through the page cache.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use bytes::Bytes;
use quorate_base::platform::machine;

use super::record::frame;

/// Direct I/O needs offsets, lengths and memory that are aligned to the disk's sectors. Few disks have larger ones.
pub(super) const BLOCK_BYTES: usize = 4 << 10;
/// A file grows by this many zeros at a time. Syncs of later writes into them have no metadata to wait for.
const GROWTH_BYTES: usize = 256 << 10;

/// Appends records to a file.
pub(super) struct SegmentWriter {
    file: File,
    salt: u64,
    /// The length of the file.
    length: usize,
    /// The offset after the last record.
    end: usize,
    synced: usize,
    /// The bytes of records in the last block, unless it is full.
    last_block: Vec<u8>,
}

impl SegmentWriter {
    /// Creates a file, or overwrites an old one from its start.
    pub fn begin(path: &Path, salt: u64) -> io::Result<Self> {
        let file = direct(File::options().write(true).create(true).truncate(false).open(path)?);
        Ok(Self { length: length(&file)?, file, salt, end: 0, synced: 0, last_block: Vec::new() })
    }

    /// Continues after the last valid record. A whole record may lie behind an unfinished one, and must never come back.
    pub fn resume(path: &Path, salt: u64, end: usize) -> io::Result<Self> {
        let last_block = read(path, end - end % BLOCK_BYTES..end)?.to_vec();
        let writer = Self { length: end, end, synced: end, last_block, ..Self::begin(path, salt)? };
        writer.file.set_len(end as u64)?;
        writer.file.sync_all().map(|()| writer)
    }

    /// Gives the offsets of the new record.
    pub fn append(&mut self, body: &[u8]) -> io::Result<Range<usize>> {
        let record = frame(self.salt, self.end, self.synced, body)?;
        let (from, end) = (self.end - self.last_block.len(), self.end + record.len());
        let to = end.next_multiple_of(if end > self.length { GROWTH_BYTES } else { BLOCK_BYTES });
        let (mut memory, start) = aligned(to - from);
        memory.extend_from_slice(&self.last_block);
        memory.extend_from_slice(&record);
        self.last_block = memory[memory.len() - end % BLOCK_BYTES..].to_vec();
        memory.resize(start + to - from, 0);
        or_buffered(&self.file, |file| file.write_all_at(&memory[start..], from as u64))?;
        self.length = self.length.max(to);
        Ok(std::mem::replace(&mut self.end, end)..end)
    }

    pub fn sync(&mut self) -> io::Result<()> {
        if self.synced < self.end {
            self.file.sync_data()?;
            self.synced = self.end;
        }
        Ok(())
    }
}

/// The bytes at these offsets, as far as the file has them.
pub(super) fn read(path: &Path, wanted: Range<usize>) -> io::Result<Bytes> {
    let file = direct(File::open(path)?);
    let skipped = wanted.start % BLOCK_BYTES;
    let from = wanted.start - skipped;
    let count = wanted.end.min(length(&file)?).saturating_sub(from);
    let (mut memory, start) = aligned(count.next_multiple_of(BLOCK_BYTES));
    memory.resize(start + count.next_multiple_of(BLOCK_BYTES), 0);
    let mut filled = 0;
    while filled < count {
        match or_buffered(&file, |file| file.read_at(&mut memory[start + filled..], (from + filled) as u64)) {
            Ok(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
            Ok(bytes) => filled += bytes,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(Bytes::from(memory).slice(start + skipped.min(count)..start + count))
}

/// Turns direct I/O off for this file if a call needs another alignment, as with larger sectors or pages.
fn or_buffered<T>(file: &File, mut call: impl FnMut(&File) -> io::Result<T>) -> io::Result<T> {
    match call(file) {
        Err(error) if matches!(error.kind(), io::ErrorKind::InvalidInput | io::ErrorKind::Unsupported) => {
            machine().set_direct_io(file, false)?;
            call(file)
        }
        done => done,
    }
}

fn direct(file: File) -> File {
    // If the file system refuses, the same reads and writes pass through the page cache.
    let _ = machine().set_direct_io(&file, true);
    file
}

fn length(file: &File) -> io::Result<usize> {
    usize::try_from(file.metadata()?.len()).map_err(io::Error::other)
}

/// A buffer whose end is aligned, with room for this many more bytes. Also gives its length.
fn aligned(bytes: usize) -> (Vec<u8>, usize) {
    let mut memory = Vec::<u8>::with_capacity(bytes + BLOCK_BYTES);
    let start = memory.as_ptr().addr().wrapping_neg() % BLOCK_BYTES;
    memory.resize(start, 0);
    (memory, start)
}
