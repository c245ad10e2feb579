//! The log in plain files. Each write is one record at the end of the newest segment.
//!
//! A start reads only the newest segment, and the heads of the others. The files of purged segments are overwritten by new
//! ones, so that a sync has no metadata to wait for.
//!
//! Invariants:
//! - A segment gets its name only when its head, its first write and all earlier segments are synced.
//! - So only the newest segment can have an unfinished end. An invalid record anywhere else is damage. So is one that a
//!   later record knows as synced.
//! - Damage in a closed segment fails only the reads of its entries, because each head repeats the vote. So a running
//!   member closes a segment in which it finds damage.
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
use rustix::io::Errno;

use self::chain::{EntryOffsets, Segment, SegmentChain};
use self::file::{BLOCK_BYTES, SegmentWriter};
use self::record::{SegmentHead, SegmentRecords, decode_ops, encode_ops};
use crate::data_dir::entries;
use crate::log::codec::decode_entry;
use crate::log::damage::LogDamage;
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
    /// Why the segment before the chain is unusable. All earlier entries count as damaged.
    gap: Option<String>,
    has_unfinished_end: bool,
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

/// Writes, continues and reads a file as if it were a segment, and removes it.
pub(super) fn try_format(directory: &Path) -> io::Result<()> {
    let (path, salt, body) = (directory.join(UNFINISHED), chance::draw(), [1; BLOCK_BYTES]);
    let trial = || {
        let first = SegmentWriter::begin(&path, salt)?.append(&body)?;
        let mut writer = SegmentWriter::resume(&path, salt, first.end)?;
        // One write lets the file grow, and the other one overwrites its zeros.
        let written = [first, writer.append(&body)?, writer.append(&body)?];
        writer.sync()?;
        let found = SegmentRecords { salt, at: 0, rest: file::read(&path, 0..usize::MAX)? }.map(|(record, _)| record);
        if found.eq(written) {
            Ok(())
        } else {
            Err(io::Error::other("a file does not have the bytes that were written"))
        }
    };
    trial().and(fs::remove_file(&path))
}

/// Describes an error of a read if it means lost bytes. Other errors, such as a lack of file descriptors, may pass.
fn loss_in(number: u64, error: &io::Error) -> Option<String> {
    let is_lost = matches!(Errno::from_io_error(error), Some(Errno::IO | Errno::NOENT | Errno::BADMSG));
    let of_disk = is_lost.then(|| format!("{} cannot be read: {error}", name(number)));
    of_disk.or_else(|| Some(LogDamage::of(error)?.what.clone()))
}

fn bad_record(number: u64, at: usize) -> io::Error {
    damaged(&format!("{} has no valid record at byte {at}", name(number)))
}

impl LogSegments {
    /// Reads the segments in a directory, which may have none. Changes no file.
    pub fn open(path: &Path) -> io::Result<Self> {
        let (writer, chain, gap, has_unfinished_end) = Default::default();
        let this = Self { path: path.to_owned(), segment_bytes: SEGMENT_BYTES, writer, chain, gap, has_unfinished_end };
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
        let mut gap = None;
        while chain.place_of(chain.start()).is_none() && number > 1 && gap.is_none() {
            number -= 1;
            match this.read_closed(number, end) {
                Ok(older) => {
                    end = older.head.previous_end;
                    chain.spares.pop();
                    chain.segments.push_front(older);
                }
                Err(error) => gap = Some(loss_in(number, &error).ok_or(error)?),
            }
        }
        Ok(Self { chain: Mutex::new(chain), gap, has_unfinished_end: records.has_begun_record(), ..this })
    }

    /// Checks the head and the length of a segment whose records end at this offset.
    fn read_closed(&self, number: u64, end: u64) -> io::Result<Segment> {
        let (segment, _) = self.read_segment(number, BLOCK_BYTES)?;
        if self.file(number).metadata()?.len() < end {
            return Err(damaged(&format!("the end of {} is gone", name(number))));
        }
        Ok(Segment { end: usize::try_from(end).map_err(io::Error::other)?, ..segment })
    }

    pub fn has_gap(&self) -> bool {
        self.gap.is_some()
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
        if self.has_unfinished_end {
            tracing::warn!(
                file = name(number),
                from_byte = end,
                "the log ends with an unfinished write, which is dropped; a crash or a power cut leaves such an end"
            );
        }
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

    /// Begins the first segment, after a database with this content and position, which is 0 for a new log. Gives the new position.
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
        (*end >= self.segment_bytes || first < head.first || chain.damaged == Some(head.number)).then_some(next)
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
            None => self.gap.as_ref().map_or_else(|| of_database(wanted.end), |gap| Err(damaged(gap))),
        };
        self.judge_read(wanted.start, number, entries)
    }

    /// Checks all records of the segment that has this entry, and gives the index after its entries. `of_database` is
    /// as for [`Self::read`].
    pub fn verify(&self, start: u64, of_database: impl FnOnce(u64) -> io::Result<Vec<Entry>>) -> io::Result<u64> {
        let chain = self.chain.lock();
        let place = chain.place_of(start);
        let after = chain.end_of(place).max(start);
        let segment = place.map(|place| (chain.segments[place].head.number, chain.segments[place].end));
        drop(chain);
        let Some((number, end)) = segment else { return Ok(start + of_database(after)?.len() as u64) };
        let checked = self.read_segment(number, end).and_then(|(_, records)| visit(number, records, end, |_, _| {}));
        self.judge_read(start, Some(number), checked).map(|()| after)
    }

    /// Tells a purge from damage, and says how far the damage reaches. `number` is `None` for the database.
    fn judge_read<T>(&self, start: u64, number: Option<u64>, read: io::Result<T>) -> io::Result<T> {
        let mut chain = self.chain.lock();
        // The file of a purged entry may have been overwritten during the read.
        if start < chain.start() {
            return Err(purged_error(start));
        }
        let place = chain.place_of(start);
        // So may a file whose entries were truncated.
        let is_in_use = place.map(|place| chain.segments[place].head.number) == number;
        read.map_err(|error| match loss_in(number.unwrap_or(0), &error) {
            Some(what) if is_in_use => {
                chain.damaged = chain.damaged.max(number);
                LogDamage { what, end: chain.end_of(place) }.into()
            }
            Some(_) => purged_error(start),
            None => error,
        })
    }

    /// Finds the entries of a closed segment. Those behind its last invalid record stay readable.
    fn read_offsets(&self, number: u64, end: usize) -> io::Result<EntryOffsets> {
        let (mut offsets, mut records) = (EntryOffsets::default(), self.read_segment(number, end)?.1);
        loop {
            for (record, body) in &mut records {
                offsets.note(&record, &decode_ops(body)?);
            }
            if records.at < end {
                offsets.note_damage(records.at);
            }
            if !records.skip_damage() {
                return Ok(offsets);
            }
        }
    }

    fn with_segment<T>(&self, number: u64, look: impl FnOnce(&mut Segment) -> Option<T>) -> Option<T> {
        self.chain.lock().segments.iter_mut().find(|segment| segment.head.number == number).and_then(look)
    }

    fn read_entries(&self, number: u64, wanted: &Range<u64>, bytes_max: u64) -> io::Result<Vec<Entry>> {
        if let Some(end) = self.with_segment(number, |segment| segment.offsets.is_none().then_some(segment.end)) {
            let offsets = self.read_offsets(number, end)?;
            self.with_segment(number, |segment| segment.offsets.replace(offsets));
        }
        let found = self.with_segment(number, |it| Some((it.salt, it.offsets.as_ref()?.span(wanted, bytes_max)?)));
        let Some((salt, (span, count))) = found else {
            let at = self.with_segment(number, |segment| segment.offsets.as_ref()?.damaged_at);
            return Err(at.map_or_else(|| damaged("a hole"), |at| bad_record(number, at)));
        };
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
