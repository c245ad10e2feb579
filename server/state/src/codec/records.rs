//! Encodes the stored values of each table.
//!
//! Invariants:
//! - Each value starts with its format byte. Numbers have variable length (see `varint`).
//! - An error says which table is damaged.

use bytes::Bytes;
use quorate_proto::{ClientId, Key, Revision};

use super::accounts::read_auth_status;
use super::nodes::read_claim_record;
use super::outcome::read_meta;
use super::varint::{DecodeError, Reader, Writer};
use crate::accounts::AuthStatus;
use crate::apply::LogPosition;
use crate::outcome::Meta;
use crate::view::LeaseRecord;

const FORMAT: u8 = 1;

/// The format of a head whose store has had users. It also has the state of access control.
const HEAD_FORMAT: u8 = 2;

/// From state version 5 on: the format of a directory that has lost children, and of a claimed lease.
const NODES_FORMAT: u8 = 2;

/// From state version 6 on: the format of a directory with a listing revision.
const LISTING_FORMAT: u8 = 3;

/// From state version 8 on: the format of a change record with authors.
const AUTHORS_FORMAT: u8 = 2;

/// The format of the whole store. A program that does not know it refuses to open the store.
pub(crate) const STORE_FORMAT: u32 = 1;

/// Value of `c`.
pub(crate) fn current(meta: &Meta) -> Vec<u8> {
    Writer::with_capacity(32).byte(FORMAT).meta(meta).finish()
}

pub(crate) fn read_current(bytes: &[u8]) -> Result<Meta, DecodeError> {
    Reader::new(bytes).record("c", FORMAT, read_meta)
}

const LIVE: u8 = 0;
const TOMBSTONE: u8 = 1;

/// Value of `h` for a version with a value.
pub(crate) fn version(meta: &Meta, value: &[u8]) -> Vec<u8> {
    Writer::with_capacity(32 + value.len()).byte(FORMAT).byte(LIVE).meta(meta).rest(value).finish()
}

/// Value of `h` for a deletion.
pub(crate) fn tombstone() -> Vec<u8> {
    vec![FORMAT, TOMBSTONE]
}

pub(crate) fn is_tombstone(version: &[u8]) -> bool {
    version == [FORMAT, TOMBSTONE]
}

/// Reads a value of `h`. `None` is a deletion. The value is a slice of `bytes`.
pub(crate) fn read_version(bytes: &Bytes) -> Result<Option<(Meta, Bytes)>, DecodeError> {
    Ok(version_parts(bytes)?.map(|(meta, value)| (meta, bytes.slice_ref(value))))
}

/// The same, but copies the value.
pub(crate) fn copy_version(bytes: &[u8]) -> Result<Option<(Meta, Bytes)>, DecodeError> {
    Ok(version_parts(bytes)?.map(|(meta, value)| (meta, Bytes::copy_from_slice(value))))
}

/// The same, but borrows the value.
pub(crate) fn version_parts(bytes: &[u8]) -> Result<Option<(Meta, &[u8])>, DecodeError> {
    let mut reader = Reader::new(bytes);
    reader.format("h", FORMAT)?;
    match reader.byte()? {
        LIVE => Ok(Some((read_meta(&mut reader)?, reader.rest()))),
        TOMBSTONE => reader.end().map(|()| None),
        found => Err(DecodeError::UnknownKind { what: "h", found }),
    }
}

/// Value of `d`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct DirectoryRecord {
    pub(crate) children: u64,
    /// The revision at which a child was last created or deleted.
    pub(crate) children_revision: Revision,
    /// 0 until the first sequential put.
    pub(crate) next_sequence: u64,
    /// The number of all children that the node has ever had. It is at least `children`.
    pub(crate) created: u64,
    /// The last change of the listing since `children_revision`, or zero. A child has changed its kind, or a key that is
    /// no path has come or gone.
    pub(crate) listing_revision: Revision,
}

impl DirectoryRecord {
    /// Whether the record says more than a missing one.
    pub(crate) fn is_needed(self) -> bool {
        self.created > 0 || self.next_sequence > 0 || self.listing_revision > Revision::ZERO
    }

    pub(crate) fn last_change(self) -> Revision {
        self.children_revision.max(self.listing_revision)
    }

    pub(crate) fn encode(self) -> Vec<u8> {
        let format = match self.listing_revision {
            Revision::ZERO if self.created == self.children => FORMAT,
            Revision::ZERO => NODES_FORMAT,
            _ => LISTING_FORMAT,
        };
        let mut out = Writer::with_capacity(24);
        out.byte(format).u64(self.children).revision(self.children_revision).u64(self.next_sequence);
        match format {
            FORMAT => out.finish(),
            NODES_FORMAT => out.u64(self.created).finish(),
            _ => out.u64(self.created).revision(self.listing_revision).finish(),
        }
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let format = bytes.first().copied().filter(|format| [NODES_FORMAT, LISTING_FORMAT].contains(format));
        Reader::new(bytes).record("d", format.unwrap_or(FORMAT), |reader| {
            let (children, children_revision, next_sequence) = (reader.u64()?, reader.revision()?, reader.u64()?);
            let created = if format.is_some() { reader.u64()? } else { children };
            let listing_revision = if format == Some(LISTING_FORMAT) { reader.revision()? } else { Revision::ZERO };
            Ok(Self { children, children_revision, next_sequence, created, listing_revision })
        })
    }
}

/// Value of `e`. At least one of the first two is true. The others are only true for a key, from state version 5 on.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[expect(clippy::struct_excessive_bools, reason = "the bits of one stored byte")]
pub(crate) struct ChildBits {
    pub(crate) is_key: bool,
    pub(crate) is_directory: bool,
    /// The key has a record in `n`.
    pub(crate) has_record: bool,
    /// The key is no directory now, but its record in `d` counts former children.
    pub(crate) had_children: bool,
}

impl ChildBits {
    pub(crate) fn encode(self) -> Vec<u8> {
        let bits = [self.is_key, self.is_directory, self.has_record, self.had_children];
        Writer::with_capacity(2).byte(FORMAT).flags(&bits).finish()
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let bits = Reader::new(bytes).record("e", FORMAT, Reader::byte)?;
        let [is_key, is_directory, has_record, had_children] = [1, 2, 4, 8].map(|bit| bits & bit != 0);
        match bits {
            1..=3 | 5 | 7 | 9 | 13 => Ok(Self { is_key, is_directory, has_record, had_children }),
            found => Err(DecodeError::UnknownKind { what: "e", found }),
        }
    }
}

/// Value of `l`.
pub(crate) fn lease(record: &LeaseRecord) -> Vec<u8> {
    let mut out = Writer::with_capacity(16);
    out.byte(if record.claim.is_some() { NODES_FORMAT } else { FORMAT })
        .u64(record.ttl_ms)
        .option(record.remaining_ms, Writer::u64)
        .revision(record.granted_revision)
        .boolean(record.own_key);
    match record.claim {
        Some(claim) => out.claim_record(claim).finish(),
        None => out.finish(),
    }
}

pub(crate) fn read_lease(bytes: &[u8]) -> Result<LeaseRecord, DecodeError> {
    let is_claimed = bytes.first() == Some(&NODES_FORMAT);
    Reader::new(bytes).record("l", if is_claimed { NODES_FORMAT } else { FORMAT }, |reader| {
        Ok(LeaseRecord {
            ttl_ms: reader.u64()?,
            remaining_ms: reader.option(Reader::u64)?,
            granted_revision: reader.revision()?,
            own_key: reader.boolean()?,
            claim: is_claimed.then(|| read_claim_record(reader)).transpose()?,
        })
    })
}

/// Value of `r`.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct ChangeRecord {
    /// Encoded by `authors`. Empty if no revision has one.
    pub(crate) authors: Vec<u8>,
    /// The changes of each revision, from the first revision on.
    pub(crate) revisions: Vec<Vec<ChangeEntry>>,
    /// The commands with a request id, in order.
    pub(crate) requests: Vec<RequestEntry>,
}

/// One change in a [`ChangeRecord`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ChangeEntry {
    pub(crate) kind: ChangeTag,
    pub(crate) key: Key,
    /// Zero if the key was created.
    pub(crate) previous: Revision,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ChangeTag {
    Put = 0,
    Delete = 1,
    LeaseEnded = 2,
}

/// One remembered request in a [`ChangeRecord`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct RequestEntry {
    pub(crate) client: ClientId,
    pub(crate) sequence: u64,
    /// The lowest sequence of the client that is not acknowledged after this command.
    pub(crate) lowest: u64,
    /// Encoded by `dedup`.
    pub(crate) answer: Bytes,
}

impl ChangeRecord {
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut out = Writer::with_capacity(64 * (self.revisions.len() + 2 * self.requests.len()));
        if self.authors.is_empty() {
            out.byte(FORMAT);
        } else {
            out.byte(AUTHORS_FORMAT).bytes(&self.authors);
        }
        out.list(&self.revisions, |out, changes| {
            out.list(changes, |out, change| {
                out.byte(change.kind as u8).bytes(change.key.as_bytes()).revision(change.previous)
            })
        });
        out.list(&self.requests, |out, request| {
            out.fixed(request.client.get()).u64(request.sequence).u64(request.lowest).bytes(&request.answer)
        });
        out.finish()
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let (authors, mut reader) = split_authors(bytes)?;
        let revisions = reader.list(|reader| reader.list(ChangeEntry::read))?;
        let requests = reader.list(|reader| {
            Ok(RequestEntry {
                client: ClientId::new(reader.fixed()?).ok_or(DecodeError::Invalid("a client of id 0"))?,
                sequence: reader.u64()?,
                lowest: reader.u64()?,
                answer: reader.bytes()?,
            })
        })?;
        reader.end()?;
        Ok(Self { authors: authors.to_vec(), revisions, requests })
    }
}

/// The encoded authors of a value of `r`, and a reader of its rest.
pub(crate) fn split_authors(bytes: &[u8]) -> Result<(&[u8], Reader<'_>), DecodeError> {
    let mut reader = Reader::new(bytes);
    match reader.byte()? {
        FORMAT => Ok((&[], reader)),
        AUTHORS_FORMAT => Ok((reader.slice()?, reader)),
        found => Err(DecodeError::UnknownFormat { what: "r", found, known: AUTHORS_FORMAT }),
    }
}

/// A [`ChangeEntry`] that borrows from its record.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ChangeRef<'a> {
    pub(crate) kind: ChangeTag,
    pub(crate) key: &'a [u8],
    pub(crate) previous: Revision,
}

impl<'a> ChangeRef<'a> {
    fn read(reader: &mut Reader<'a>) -> Result<Self, DecodeError> {
        let kind = match reader.byte()? {
            0 => ChangeTag::Put,
            1 => ChangeTag::Delete,
            2 => ChangeTag::LeaseEnded,
            found => return Err(DecodeError::UnknownKind { what: "a change", found }),
        };
        Ok(Self { kind, key: reader.slice()?, previous: reader.revision()? })
    }
}

impl ChangeEntry {
    fn read(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let ChangeRef { kind, key, previous } = ChangeRef::read(reader)?;
        let key = Key::new(key.to_vec()).map_err(|_| DecodeError::Invalid("a key"))?;
        Ok(Self { kind, key, previous })
    }
}

/// Reads a value of `r`, one revision at a time.
pub(crate) struct RecordRevisions<'a> {
    reader: Reader<'a>,
    left: usize,
    changes: Vec<ChangeRef<'a>>,
}

impl<'a> RecordRevisions<'a> {
    pub(crate) fn new(bytes: &'a [u8]) -> Result<Self, DecodeError> {
        let (_, mut reader) = split_authors(bytes)?;
        Ok(Self { left: reader.count()?, reader, changes: Vec::new() })
    }

    /// `None` after the last revision.
    pub(crate) fn next_changes(&mut self) -> Result<Option<&[ChangeRef<'a>]>, DecodeError> {
        let Some(left) = self.left.checked_sub(1) else { return Ok(None) };
        self.left = left;
        self.changes.clear();
        for _ in 0..self.reader.count()? {
            self.changes.push(ChangeRef::read(&mut self.reader)?);
        }
        Ok(Some(&self.changes))
    }
}

/// Visits the changes of a value of `r`, with their revision and their position in it, until `visit` returns false.
/// Nothing is copied, because a revision may have very many changes.
pub(crate) fn visit_changes(
    bytes: &[u8],
    first: Revision,
    mut visit: impl FnMut(Revision, u64, ChangeRef<'_>) -> bool,
) -> Result<(), DecodeError> {
    let (_, mut reader) = split_authors(bytes)?;
    let mut revision = first;
    for _ in 0..reader.count()? {
        for position in 0..reader.u64()? {
            if !visit(revision, position, ChangeRef::read(&mut reader)?) {
                return Ok(());
            }
        }
        revision = revision.next();
    }
    Ok(())
}

/// Value of `s head`, which changes with every entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Head {
    pub(crate) revision: Revision,
    pub(crate) applied: Option<LogPosition>,
    pub(crate) digest: u64,
    pub(crate) stamp_ms: i64,
    pub(crate) keys: u64,
    pub(crate) leases: u64,
    /// Requests up to this log index are forgotten.
    pub(crate) forgotten_index: u64,
    /// The first revision of the oldest change record with remembered requests. Without one, the revision after the
    /// newest.
    pub(crate) window_revision: Revision,
    /// The compaction mark, or zero before the first compaction.
    pub(crate) compacted: Revision,
    pub(crate) state_version: u32,
    pub(crate) auth: AuthStatus,
}

impl Default for Head {
    fn default() -> Self {
        Self {
            revision: Revision::FIRST,
            applied: None,
            digest: 0,
            stamp_ms: 0,
            keys: 0,
            leases: 0,
            forgotten_index: 0,
            window_revision: Revision::FIRST,
            compacted: Revision::ZERO,
            state_version: crate::versions::FIRST,
            auth: AuthStatus::default(),
        }
    }
}

impl Head {
    pub(crate) fn encode(&self) -> Vec<u8> {
        let has_users = self.auth != AuthStatus::default();
        let mut out = Writer::with_capacity(64);
        out.byte(if has_users { HEAD_FORMAT } else { FORMAT })
            .revision(self.revision)
            .option(self.applied, Writer::position)
            .fixed(self.digest)
            .i64(self.stamp_ms)
            .u64(self.keys)
            .u64(self.leases)
            .u64(self.forgotten_index)
            .revision(self.window_revision)
            .revision(self.compacted)
            .u64(u64::from(self.state_version));
        if has_users { out.auth_status(self.auth).finish() } else { out.finish() }
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(bytes);
        let has_users = bytes.first() == Some(&HEAD_FORMAT);
        reader.format("s head", if has_users { HEAD_FORMAT } else { FORMAT })?;
        let head = Self {
            revision: reader.revision()?,
            applied: reader.option(read_position)?,
            digest: reader.fixed()?,
            stamp_ms: reader.i64()?,
            keys: reader.u64()?,
            leases: reader.u64()?,
            forgotten_index: reader.u64()?,
            window_revision: reader.revision()?,
            compacted: reader.revision()?,
            state_version: reader.u32()?,
            auth: if has_users { read_auth_status(&mut reader)? } else { AuthStatus::default() },
        };
        reader.end()?;
        Ok(head)
    }
}

impl Writer {
    fn position(&mut self, position: LogPosition) -> &mut Self {
        self.u64(position.term).u64(position.index)
    }
}

fn read_position(reader: &mut Reader<'_>) -> Result<LogPosition, DecodeError> {
    Ok(LogPosition { term: reader.u64()?, index: reader.u64()? })
}

/// Value of `s membership`.
pub(crate) fn membership(position: LogPosition, members: &[u8]) -> Vec<u8> {
    Writer::with_capacity(32 + members.len()).byte(FORMAT).position(position).rest(members).finish()
}

pub(crate) fn read_membership(bytes: &Bytes) -> Result<(LogPosition, Bytes), DecodeError> {
    let mut reader = Reader::new(bytes);
    reader.format("s membership", FORMAT)?;
    Ok((read_position(&mut reader)?, bytes.slice_ref(reader.rest())))
}

/// Value of `s purged`: how far this member has purged.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Purged {
    /// All changes up to this revision are purged.
    pub(crate) revision: Revision,
    /// This many changes of the next revision are purged too.
    pub(crate) changes: u64,
    /// Change records before this revision and log index are deleted.
    pub(crate) dropped_revision: Revision,
    pub(crate) dropped_index: u64,
    /// Steps since change records were deleted.
    pub(crate) steps: u64,
}

impl Purged {
    pub(crate) fn encode(&self) -> Vec<u8> {
        Writer::with_capacity(32)
            .byte(FORMAT)
            .revision(self.revision)
            .u64(self.changes)
            .revision(self.dropped_revision)
            .u64(self.dropped_index)
            .u64(self.steps)
            .finish()
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        Reader::new(bytes).record("s purged", FORMAT, |reader| {
            Ok(Self {
                revision: reader.revision()?,
                changes: reader.u64()?,
                dropped_revision: reader.revision()?,
                dropped_index: reader.u64()?,
                steps: reader.u64()?,
            })
        })
    }
}

/// Value of `s format`, `s digest/…` and `s scrub1/…`.
pub(crate) fn number(number: u64) -> Vec<u8> {
    Writer::with_capacity(11).byte(FORMAT).u64(number).finish()
}

pub(crate) fn read_number(bytes: &[u8]) -> Result<u64, DecodeError> {
    Reader::new(bytes).record("s", FORMAT, Reader::u64)
}
