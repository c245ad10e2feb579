//! The bytes of a segment: a record with its head, and then one record for each write. `docs/internals/formats.md` has the layout.
//!
//! Invariants:
//! - A record is valid only with the random salt of its segment, and at its own offset. So neither the old content of a
//!   reused file nor a client's value passes for a record.
//! - A record says how much of its segment was synced before it was written. That tells damage from an unfinished end.

use std::io;
use std::ops::Range;

use bytes::Bytes;
use quorate_state::codec::DecodeError;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::log::codec::{self, CodecError, put_log_id, put_vote, read_log_id, read_vote};
use crate::log::disk::{LogLoad, LogOp};

/// Salt and checksum with 8 bytes each, then the length of the body and the synced offset with 4 each.
const HEADER_BYTES: usize = 24;
const CHECKSUM: Range<usize> = 8..16;

const APPEND: u8 = 0;
const TRUNCATE: u8 = 1;
const PURGE: u8 = 2;
const VOTE: u8 = 3;
const COMMITTED: u8 = 4;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct SegmentHead {
    pub number: u64,
    /// Earlier segments do not count from this index on.
    pub first: u64,
    /// The end of the records in the previous segment. For the first segment, the position of the database.
    pub previous_end: u64,
    /// Without the last entry.
    pub notes: LogLoad,
}

impl SegmentHead {
    pub fn encode(&self) -> Bytes {
        let LogLoad { vote, committed, purged, .. } = &self.notes;
        codec::encode(|out| {
            out.u64(self.number).u64(self.first).u64(self.previous_end).option(vote.as_ref(), put_vote);
            out.option(committed.as_ref(), put_log_id).option(purged.as_ref(), put_log_id)
        })
    }

    pub fn decode(body: Bytes) -> Result<Self, CodecError> {
        codec::decode("the head of a segment of the log", body, |input| {
            let (number, first, previous_end, vote) =
                (input.u64()?, input.u64()?, input.u64()?, input.option(read_vote)?);
            let (committed, purged) = (input.option(read_log_id)?, input.option(read_log_id)?);
            Ok(Self { number, first, previous_end, notes: LogLoad { vote, committed, purged, last: None } })
        })
    }
}

pub(super) fn encode_ops(ops: &[LogOp]) -> Bytes {
    let bytes = |op: &LogOp| 32 + if let LogOp::Append { entry, .. } = op { entry.len() } else { 0 };
    codec::encode_with(ops.iter().map(bytes).sum(), |out| {
        out.list(ops, |out, op| match op {
            LogOp::Append { index, entry } => out.byte(APPEND).u64(*index).bytes(entry),
            LogOp::TruncateFrom(index) => out.byte(TRUNCATE).u64(*index),
            LogOp::PurgeThrough(id) => put_log_id(out.byte(PURGE), id),
            LogOp::Vote(vote) => put_vote(out.byte(VOTE), vote),
            LogOp::Committed(id) => put_log_id(out.byte(COMMITTED), id),
        })
    })
}

pub(super) fn decode_ops(body: Bytes) -> Result<Vec<LogOp>, CodecError> {
    codec::decode("a record of the log", body, |input| {
        input.list(|input| match input.byte()? {
            APPEND => Ok(LogOp::Append { index: input.u64()?, entry: input.bytes()? }),
            TRUNCATE => input.u64().map(LogOp::TruncateFrom),
            PURGE => read_log_id(input).map(LogOp::PurgeThrough),
            VOTE => read_vote(input).map(LogOp::Vote),
            COMMITTED => read_log_id(input).map(LogOp::Committed),
            found => Err(DecodeError::UnknownKind { what: "a change of the log", found }),
        })
    })
}

/// The record with this body at the offset `at`.
pub(super) fn frame(salt: u64, at: usize, synced: usize, body: &[u8]) -> io::Result<Vec<u8>> {
    let short = |number| u32::try_from(number).map(u32::to_be_bytes).map_err(io::Error::other);
    let mut record = [&salt.to_be_bytes()[..], &[0; 8], &short(body.len())?, &short(synced)?, body].concat();
    let sum = checksum(salt, at, &record);
    record[CHECKSUM].copy_from_slice(&sum);
    Ok(record)
}

fn checksum(salt: u64, at: usize, record: &[u8]) -> [u8; 8] {
    xxh3_64_with_seed(&record[CHECKSUM.end..], salt ^ at as u64).to_be_bytes()
}

/// The valid records at the start of some bytes of a segment, each with its offsets and its body.
pub(super) struct SegmentRecords {
    pub salt: u64,
    /// The offset of `rest` in the segment.
    pub at: usize,
    pub rest: Bytes,
}

impl SegmentRecords {
    /// The length and the synced offset of a valid record that begins after this many bytes.
    fn record_after(&self, skipped: usize) -> Option<(usize, usize)> {
        let rest = self.rest.get(skipped..).filter(|rest| rest.starts_with(&self.salt.to_be_bytes()))?;
        let number = |at: usize| Some(u32::from_be_bytes(*rest.get(at..)?.first_chunk()?) as usize);
        let record = rest.get(..number(CHECKSUM.end)?.checked_add(HEADER_BYTES)?)?;
        let is_valid = record[CHECKSUM] == checksum(self.salt, self.at + skipped, record);
        is_valid.then_some((record.len(), number(CHECKSUM.end + 4)?))
    }

    /// Whether a later record shows that the bytes at this offset were synced.
    pub fn was_synced(&self) -> bool {
        self.starts().filter_map(|skipped| self.record_after(skipped)).any(|(_, synced)| synced > self.at)
    }

    /// Whether a write has begun in the remaining bytes. Without its salt, it looks like the old bytes of a reused file.
    pub fn has_begun_record(&self) -> bool {
        self.starts().next().is_some()
    }

    /// Moves to the next valid record. False if there is none.
    pub fn skip_damage(&mut self) -> bool {
        let Some(skipped) = self.starts().find(|skipped| self.record_after(*skipped).is_some()) else { return false };
        self.at += skipped;
        self.rest = self.rest.slice(skipped..);
        true
    }

    /// The places of the salt in the remaining bytes.
    fn starts(&self) -> impl Iterator<Item = usize> {
        let salt = self.salt.to_be_bytes();
        let candidates = self.rest.iter().enumerate().filter(move |(_, byte)| **byte == salt[0]);
        candidates.map(|(skipped, _)| skipped).filter(move |skipped| self.rest[*skipped..].starts_with(&salt))
    }
}

impl Iterator for SegmentRecords {
    type Item = (Range<usize>, Bytes);

    fn next(&mut self) -> Option<Self::Item> {
        let (length, _) = self.record_after(0)?;
        self.at += length;
        Some((self.at - length..self.at, self.rest.split_to(length).slice(HEADER_BYTES..)))
    }
}
