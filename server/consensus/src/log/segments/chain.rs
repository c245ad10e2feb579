//! What the log knows about its segments without reading them.
//!
//! Invariants:
//! - An entry belongs to the newest segment whose `first` is not above its index. Without one, it is in the database.
//! - The numbers of the segments have no gaps.

use std::collections::VecDeque;
use std::ops::Range;

use super::record::SegmentHead;
use crate::log::disk::{LogLoad, LogOp};

#[derive(Default)]
pub(super) struct SegmentChain {
    /// Oldest first.
    pub segments: VecDeque<Segment>,
    /// The numbers of the files that have only purged entries.
    pub spares: Vec<u64>,
    /// Without the last entry.
    pub notes: LogLoad,
    /// The index after the last entry.
    pub next: u64,
    /// The highest number of a segment in which a read has met damage.
    pub damaged: Option<u64>,
}

pub(super) struct Segment {
    pub head: SegmentHead,
    pub salt: u64,
    /// The offset after the last record.
    pub end: usize,
    /// `None` for a segment that was closed before the start, until its first read.
    pub offsets: Option<EntryOffsets>,
}

/// The record of each entry in one segment.
#[derive(Default)]
pub(super) struct EntryOffsets {
    first: u64,
    records: Vec<Range<usize>>,
    /// The offset of the last invalid record.
    pub damaged_at: Option<usize>,
}

impl EntryOffsets {
    /// Forgets the earlier entries, because the invalid record may have replaced them.
    pub fn note_damage(&mut self, at: usize) {
        *self = Self { damaged_at: Some(at), ..Self::default() };
    }

    pub fn note(&mut self, record: &Range<usize>, ops: &[LogOp]) {
        for op in ops {
            let LogOp::Append { index, .. } = op else { continue };
            // After a snapshot, the log jumps over purged indexes.
            let kept = self.place(*index).filter(|place| *place <= self.records.len()).unwrap_or(0);
            self.records.truncate(kept);
            self.first = index - kept as u64;
            self.records.push(record.clone());
        }
    }

    fn place(&self, index: u64) -> Option<usize> {
        usize::try_from(index.checked_sub(self.first)?).ok()
    }

    /// The offsets of the first wanted entries, until `bytes_max` is passed, and the number of these entries.
    pub fn span(&self, wanted: &Range<u64>, bytes_max: u64) -> Option<(Range<usize>, usize)> {
        let records = self.records.get(self.place(wanted.start)?..self.place(wanted.end)?)?;
        let start = records.first()?.start;
        let count = records.partition_point(|record| (record.start - start) as u64 <= bytes_max);
        Some((start..records[count - 1].end, count))
    }
}

impl SegmentChain {
    /// The first index that is not purged.
    pub fn start(&self) -> u64 {
        self.notes.purged.map_or(0, |id| id.index + 1)
    }

    /// Adds the newest segment.
    pub fn push(&mut self, segment: Segment) {
        (self.notes, self.next) = (segment.head.notes.clone(), segment.head.first);
        self.segments.push_back(Segment { offsets: Some(EntryOffsets::default()), ..segment });
    }

    /// Notes a record of the newest segment. Gives the position after it.
    pub fn note(&mut self, record: &Range<usize>, ops: &[LogOp]) -> u64 {
        for op in ops {
            match op {
                LogOp::Append { index, .. } => self.next = index + 1,
                LogOp::TruncateFrom(index) => self.next = self.next.min(*index),
                LogOp::PurgeThrough(id) => self.notes.purged = Some(*id),
                LogOp::Vote(vote) => self.notes.vote = Some(*vote),
                LogOp::Committed(id) => self.notes.committed = Some(*id),
            }
        }
        if let Some(newest) = self.segments.back_mut() {
            newest.end = record.end;
            newest.offsets.get_or_insert_default().note(record, ops);
        }
        let oldest = self.place_of(self.start()).unwrap_or(0);
        self.spares.extend(self.segments.drain(..oldest).map(|purged| purged.head.number));
        self.position().unwrap_or(0)
    }

    /// The segment that has an index. `None`: it is before all segments.
    pub fn place_of(&self, index: u64) -> Option<usize> {
        self.segments.iter().rposition(|segment| segment.head.first <= index)
    }

    /// The index after the last entry that counts in this segment, or in the database.
    pub fn end_of(&self, place: Option<usize>) -> u64 {
        let later = self.segments.iter().skip(place.map_or(0, |place| place + 1));
        let next = if self.segments.is_empty() { u64::MAX } else { self.next };
        later.map(|segment| segment.head.first).fold(next, u64::min)
    }

    /// Grows with each write, and is above each position of a database.
    pub fn position(&self) -> Option<u64> {
        self.segments.back().map(|newest| 1 << 63 | newest.head.number << 32 | newest.end as u64)
    }
}
