//! The log in plain files, from state version 8 on. Each write is one record at the end of the newest segment.
//!
//! A start reads only the newest segment, and the heads of the others. The files of purged segments are overwritten by new
//! ones, so that a sync has no metadata to wait for.
//!
//! Invariants:
//! - A segment gets its name only when its head, its first write and all earlier segments are synced.
//! - So only the newest segment can have an unfinished end. An invalid record anywhere else is damage. So is one that a
//!   later record knows as synced.
//! - A truncation below the newest segment begins a new one. So the heads alone tell which segment has an entry.
//! - No segment is changed before all checks of a start have passed.
//! - Lock order: the writer, then the chain. No thread waits for the disk while it holds the chain.

mod chain;
mod file;
mod record;

use std::ops::Range;
use std::path::{Path, PathBuf};
use std::{fs, io};

use parking_lot::Mutex;
use quorate_base::files::sync_parent;
use quorate_base::runtime::chance;

use self::chain::{EntryOffsets, Segment, SegmentChain};
use self::file::{BLOCK_BYTES, SegmentWriter};
use self::record::{SegmentHead, SegmentRecords, decode_ops, encode_ops};
use crate::data_dir::entries;
use crate::log::codec::decode_entry;
use crate::log::disk::{LogLoad, LogOp, damaged, purged_error};
use crate::types::Entry;

/// A segment takes writes until it has this size.
const SEGMENT_BYTES: usize = 8 << 20;
/// Under load, one purge frees about this many files.
const SPARES_MAX: usize = 8;
/// A new file has this name until it is a segment.
const UNFINISHED: &str = "segment.new";

pub(super) struct LogSegments {
    path: PathBuf,
    segment_bytes: usize,
    writer: Mutex<Option<SegmentWriter>>,
    chain: Mutex<SegmentChain>,
}

fn name(number: u64) -> String {
    format!("{number:016x}.segment")
}

/// The numbers of all segments in a directory, in order.
pub(super) fn numbers(path: &Path) -> io::Result<Vec<u64>> {
    let number = |file: &String| u64::from_str_radix(file.get(..16)?, 16).ok().filter(|number| name(*number) == *file);
    let mut numbers: Vec<_> =
        if path.exists() { entries(path)?.iter().filter_map(number).collect() } else { Vec::new() };
    numbers.sort_unstable();
    Ok(numbers)
}

fn bad_record(number: u64, at: usize) -> io::Error {
    damaged(&format!("{} has no valid record at byte {at}", name(number)))
}

impl LogSegments {
    /// Reads the segments in a directory, which may have none. Changes no file.
    pub fn open(path: &Path) -> io::Result<Self> {
        let (writer, chain) = Default::default();
        let this = Self { path: path.to_owned(), segment_bytes: SEGMENT_BYTES, writer, chain };
        let mut chain = SegmentChain { spares: numbers(path)?, ..SegmentChain::default() };
        let Some(mut number) = chain.spares.pop() else { return Ok(this) };
        let (newest, mut records) = this.read_segment(number, usize::MAX)?;
        let mut end = newest.head.previous_end;
        chain.push(newest);
        loop {
            let from = records.at;
            for (record, body) in &mut records {
                chain.note(&record, &decode_ops(body)?);
            }
            if !records.was_synced() {
                break;
            }
            if records.at == from {
                return Err(bad_record(number, from));
            }
            // The log may belong to a running member, which has written both records during the read.
            records.rest = file::read(&this.file(number), records.at..usize::MAX)?;
        }
        while chain.place_of(chain.start()).is_none() && number > 1 {
            number -= 1;
            if chain.spares.pop() != Some(number) {
                return Err(damaged(&format!("{} is missing", name(number))));
            }
            let (mut older, _) = this.read_segment(number, BLOCK_BYTES)?;
            if this.file(number).metadata()?.len() < end {
                return Err(damaged(&format!("the end of {} is gone", name(number))));
            }
            older.end = usize::try_from(end).map_err(io::Error::other)?;
            end = older.head.previous_end;
            chain.segments.push_front(older);
        }
        Ok(Self { chain: Mutex::new(chain), ..this })
    }

    fn file(&self, number: u64) -> PathBuf {
        self.path.join(name(number))
    }

    /// The head of a segment, and the records behind it up to this offset.
    fn read_segment(&self, number: u64, end: usize) -> io::Result<(Segment, SegmentRecords)> {
        let rest = file::read(&self.file(number), 0..end)?;
        let salt = rest.first_chunk().copied().map_or(0, u64::from_be_bytes);
        let mut records = SegmentRecords { salt, at: 0, rest };
        let head = records.next().map(|(_, body)| SegmentHead::decode(body)).transpose()?;
        let head = head.filter(|head| head.number == number).ok_or_else(|| bad_record(number, 0))?;
        Ok((Segment { head, salt, end: records.at, offsets: None }, records))
    }

    /// Prepares for writes. A killed process may have left the last record, or the name of its file, without a sync.
    pub fn resume(&self) -> io::Result<()> {
        let newest = self.chain.lock().segments.back().map(|newest| (newest.head.number, newest.salt, newest.end));
        let Some((number, salt, end)) = newest else { return Ok(()) };
        *self.writer.lock() = Some(SegmentWriter::resume(&self.file(number), salt, end)?);
        sync_parent(&self.file(number))
    }

    /// `None` before the first segment.
    pub fn position(&self) -> Option<u64> {
        self.chain.lock().position()
    }

    /// The position that the database must have at least. `None`: all of its entries are purged.
    pub fn needs_database(&self) -> Option<u64> {
        let chain = self.chain.lock();
        let position = chain.segments.front().map_or(0, |first| first.head.previous_end);
        chain.place_of(chain.start()).is_none().then_some(position)
    }

    /// The notes, and the index of the last entry. `None` before the first segment.
    pub fn load(&self) -> Option<(LogLoad, Option<u64>)> {
        let chain = self.chain.lock();
        chain.position().map(|_| (chain.notes.clone(), (chain.start()..chain.next).next_back()))
    }

    pub fn bytes(&self) -> u64 {
        self.chain.lock().segments.iter().map(|segment| segment.end as u64).sum()
    }

    /// Begins the first segment, after a database with this content and position. Gives the new position.
    pub fn begin(&self, mut notes: LogLoad, previous_end: u64) -> io::Result<u64> {
        let first = notes.last.take().map_or(0, |id| id.index + 1);
        self.add_segment(&mut self.writer.lock(), SegmentHead { number: 1, first, previous_end, notes }, &[])
    }

    /// Gives the position after the write.
    pub fn write(&self, ops: &[LogOp], sync: bool) -> io::Result<u64> {
        let mut writer = self.writer.lock();
        let open = writer.as_mut().ok_or_else(|| io::Error::other("the log has no open segment"))?;
        if let Some(head) = self.new_head(ops) {
            open.sync()?;
            return self.add_segment(&mut writer, head, ops);
        }
        let record = open.append(&encode_ops(ops))?;
        if sync {
            open.sync()?;
        }
        Ok(self.chain.lock().note(&record, ops))
    }

    /// The head of the next segment, if these changes must begin one.
    fn new_head(&self, ops: &[LogOp]) -> Option<SegmentHead> {
        let chain = self.chain.lock();
        let Segment { head, end, .. } = chain.segments.back()?;
        let cuts = ops.iter().filter_map(|op| if let LogOp::TruncateFrom(index) = op { Some(*index) } else { None });
        let (first, notes) = (cuts.fold(chain.next, u64::min), chain.notes.clone());
        let next = SegmentHead { number: head.number + 1, first, previous_end: *end as u64, notes };
        (*end >= self.segment_bytes || first < head.first).then_some(next)
    }

    fn add_segment(&self, writer: &mut Option<SegmentWriter>, head: SegmentHead, ops: &[LogOp]) -> io::Result<u64> {
        let spare = self.chain.lock().spares.pop();
        let path = spare.map_or_else(|| self.path.join(UNFINISHED), |number| self.file(number));
        let salt = chance::draw();
        let writer = writer.insert(SegmentWriter::begin(&path, salt)?);
        let end = writer.append(&head.encode())?.end;
        let record = writer.append(&encode_ops(ops))?;
        writer.sync()?;
        fs::rename(&path, self.file(head.number))?;
        sync_parent(&path)?;
        let mut chain = self.chain.lock();
        chain.push(Segment { head, salt, end, offsets: None });
        Ok(chain.note(&record, ops))
    }

    /// The first of the wanted entries, from one segment. `of_database` reads those before the segments, up to an index.
    pub fn read(
        &self,
        wanted: Range<u64>,
        bytes_max: u64,
        of_database: impl FnOnce(u64) -> io::Result<Vec<Entry>>,
    ) -> io::Result<Vec<Entry>> {
        let chain = self.chain.lock();
        let place = chain.place_of(wanted.start);
        let wanted = wanted.start..wanted.end.min(chain.end_of(place));
        let number = place.map(|place| chain.segments[place].head.number);
        drop(chain);
        let entries = match number {
            _ if wanted.is_empty() => Ok(Vec::new()),
            Some(number) => self.read_entries(number, &wanted, bytes_max),
            None => of_database(wanted.end),
        };
        // The file of a purged entry may have been overwritten during the read.
        if wanted.start < self.chain.lock().start() { Err(purged_error(wanted.start)) } else { entries }
    }

    fn with_segment<T>(&self, number: u64, look: impl FnOnce(&mut Segment) -> Option<T>) -> Option<T> {
        self.chain.lock().segments.iter_mut().find(|segment| segment.head.number == number).and_then(look)
    }

    fn read_entries(&self, number: u64, wanted: &Range<u64>, bytes_max: u64) -> io::Result<Vec<Entry>> {
        if let Some(end) = self.with_segment(number, |segment| segment.offsets.is_none().then_some(segment.end)) {
            let mut offsets = EntryOffsets::default();
            visit(number, self.read_segment(number, end)?.1, end, |record, ops| offsets.note(record, &ops))?;
            self.with_segment(number, |segment| segment.offsets.replace(offsets));
        }
        let found = self.with_segment(number, |it| Some((it.salt, it.offsets.as_ref()?.span(wanted, bytes_max)?)));
        let (salt, (span, count)) = found.ok_or_else(|| damaged("a hole"))?;
        let records = SegmentRecords { salt, at: span.start, rest: file::read(&self.file(number), span.clone())? };
        let mut entries = vec![bytes::Bytes::new(); count];
        // Records in between may have entries that were truncated. The last one with an index counts.
        visit(number, records, span.end, |_, ops| {
            for op in ops {
                if let LogOp::Append { index, entry } = op
                    && let Some(Ok(place)) = index.checked_sub(wanted.start).map(usize::try_from)
                    && place < count
                {
                    entries[place] = entry;
                }
            }
        })?;
        entries.into_iter().map(|entry| Ok(decode_entry(entry)?)).collect()
    }

    /// Removes purged files, but keeps some that take at most `room` bytes.
    pub fn remove_spares(&self, room: u64) -> io::Result<()> {
        let kept = SPARES_MAX.min(usize::try_from(room).unwrap_or(usize::MAX) / self.segment_bytes);
        let mut chain = self.chain.lock();
        let kept = kept.min(chain.spares.len());
        let removed = chain.spares.split_off(kept);
        drop(chain);
        removed.into_iter().try_for_each(|number| fs::remove_file(self.file(number)))
    }
}

/// Decodes records, which must all be valid up to the offset `end`.
fn visit(
    number: u64,
    mut records: SegmentRecords,
    end: usize,
    mut each: impl FnMut(&Range<usize>, Vec<LogOp>),
) -> io::Result<()> {
    for (record, body) in &mut records {
        each(&record, decode_ops(body)?);
    }
    if records.at == end { Ok(()) } else { Err(bad_record(number, records.at)) }
}

#[cfg(test)]
mod tests;
