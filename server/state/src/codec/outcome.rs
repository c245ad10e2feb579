//! Encodes outcomes, for forwarded commands and for the window of request ids.
//!
//! Invariants:
//! - The format is the same between members and in the store.
//! - Results of transactions nest at most [`DEPTH_MAX`] deep.

use bytes::Bytes;

use super::accounts::read_access_error;
use super::nodes::{read_step_done, read_step_failure};
use super::rules::read_breach;
use super::varint::{DecodeError, Reader, Writer};
use crate::outcome::{DeleteDone, Done, KeyValue, Meta, Outcome, PutDone, RangeDone, Rejection, TxnDone, TxnResult};

const FORMAT: u8 = 1;

/// The same as for commands.
const DEPTH_MAX: usize = 32;

pub fn encode_outcome(outcome: &Outcome) -> Bytes {
    Writer::with_capacity(64).byte(FORMAT).outcome(outcome).finish().into()
}

/// Values are slices of `bytes`.
pub fn decode_outcome(bytes: &Bytes) -> Result<Outcome, DecodeError> {
    Reader::sharing(bytes).record("an outcome", FORMAT, read_outcome)
}

impl Writer {
    pub(crate) fn outcome(&mut self, outcome: &Outcome) -> &mut Self {
        self.revision(outcome.revision).boolean(outcome.replayed);
        match &outcome.result {
            Ok(done) => self.done(done),
            Err(rejection) => self.rejection(rejection),
        }
    }

    fn done(&mut self, done: &Done) -> &mut Self {
        match done {
            Done::Put(put) => self.byte(1).put_done(put),
            Done::Delete(delete) => self.byte(2).delete_done(delete),
            Done::Txn(txn) => self.byte(3).txn_done(txn),
            Done::CopyTree(keys) => self.byte(4).u64(*keys),
            Done::LeaseGrant { lease, ttl_ms } => self.byte(5).some_lease(*lease).u64(*ttl_ms),
            Done::LeaseRevoke { deleted } => self.byte(6).u64(*deleted),
            Done::LeaseCheckpoint => self.byte(7),
            Done::Compact => self.byte(8),
            Done::StateVersion(version) => self.byte(9).u64(u64::from(*version)),
            Done::Scrub => self.byte(10),
            Done::Accounts => self.byte(11),
            Done::Earlier => self.byte(12),
            Done::Nodes(steps) => self.byte(13).list(steps, Self::step_done),
            Done::LeaseClaim { holder } => self.byte(14).u64(*holder),
            Done::Edit => self.byte(15),
            Done::Rules(number) => self.byte(16).u64(*number),
        }
    }

    fn put_done(&mut self, put: &PutDone) -> &mut Self {
        self.bytes(put.key.as_bytes()).lease(put.lease).option(put.previous.as_ref(), Self::kv)
    }

    fn delete_done(&mut self, delete: &DeleteDone) -> &mut Self {
        self.u64(delete.deleted).list(&delete.previous, Self::kv)
    }

    fn txn_done(&mut self, txn: &TxnDone) -> &mut Self {
        self.boolean(txn.succeeded).list(&txn.results, |out, result| match result {
            TxnResult::Range(range) => out.byte(1).list(&range.kvs, Self::kv).boolean(range.more).u64(range.count),
            TxnResult::Put(put) => out.byte(2).put_done(put),
            TxnResult::Delete(delete) => out.byte(3).delete_done(delete),
            TxnResult::Txn(txn) => out.byte(4).txn_done(txn),
        })
    }

    fn kv(&mut self, kv: &KeyValue) -> &mut Self {
        self.bytes(kv.key.as_bytes()).bytes(&kv.value).meta(&kv.meta)
    }

    /// Writes metadata, here and in stored records: mod revision, its distance to the create revision, version, lease,
    /// time of the last change, its distance to the time of the creation.
    pub(crate) fn meta(&mut self, meta: &Meta) -> &mut Self {
        self.revision(meta.mod_revision)
            .u64(meta.mod_revision.0.wrapping_sub(meta.create_revision.0).cast_unsigned())
            .u64(meta.version.cast_unsigned())
            .lease(meta.lease)
            .i64(meta.modified_ms)
            .i64(meta.modified_ms.wrapping_sub(meta.created_ms))
    }

    fn rejection(&mut self, rejection: &Rejection) -> &mut Self {
        match rejection {
            Rejection::Precondition { key, reason, current } => {
                self.byte(0x80).bytes(key.as_bytes()).bytes(reason.as_bytes()).revision(*current)
            }
            Rejection::KeyNotFound { key } => self.byte(0x81).bytes(key.as_bytes()),
            Rejection::LeaseNotFound { lease } => self.byte(0x82).some_lease(*lease),
            Rejection::LeaseExists { lease } => self.byte(0x83).some_lease(*lease),
            Rejection::NotAPath { key } => self.byte(0x84).bytes(key.as_bytes()),
            Rejection::DuplicateKey { key } => self.byte(0x85).bytes(key.as_bytes()),
            Rejection::TooManyChanges { limit } => self.byte(0x86).u64(*limit),
            Rejection::Overlap { from, to } => self.byte(0x87).bytes(from.as_bytes()).bytes(to.as_bytes()),
            Rejection::FutureRevision { asked, current } => self.byte(0x88).i64(asked.0).revision(*current),
            Rejection::Compacted { asked, compacted } => self.byte(0x89).i64(asked.0).revision(*compacted),
            Rejection::RequestExpired => self.byte(0x8a),
            Rejection::RequestIdReused => self.byte(0x8b),
            Rejection::Invalid(reason) => self.byte(0x8c).bytes(reason.as_bytes()),
            Rejection::Access(error) => self.byte(0x8d).access_error(error),
            Rejection::RequestOfOther => self.byte(0x8e),
            Rejection::Step { index, reason } => self.byte(0x8f).count(*index).step_failure(*reason),
            Rejection::LeaseClaimed { lease } => self.byte(0x90).some_lease(*lease),
            Rejection::Rule(breach) => self.byte(0x91).breach(breach),
            Rejection::Unchecked => self.byte(0x92),
            Rejection::Fenced { key, token } => self.byte(0x93).bytes(key.as_bytes()).i64(token.0),
        }
    }
}

pub(crate) fn read_outcome(reader: &mut Reader<'_>) -> Result<Outcome, DecodeError> {
    let (revision, replayed) = (reader.revision()?, reader.boolean()?);
    let result = match reader.byte()? {
        kind @ 0..0x80 => Ok(read_done(reader, kind)?),
        kind => Err(read_rejection(reader, kind)?),
    };
    Ok(Outcome { revision, replayed, result })
}

fn read_done(reader: &mut Reader<'_>, kind: u8) -> Result<Done, DecodeError> {
    Ok(match kind {
        1 => Done::Put(read_put(reader)?),
        2 => Done::Delete(read_delete(reader)?),
        3 => Done::Txn(read_txn(reader, 1)?),
        4 => Done::CopyTree(reader.u64()?),
        5 => Done::LeaseGrant { lease: reader.some_lease()?, ttl_ms: reader.u64()? },
        6 => Done::LeaseRevoke { deleted: reader.u64()? },
        7 => Done::LeaseCheckpoint,
        8 => Done::Compact,
        9 => Done::StateVersion(reader.u32()?),
        10 => Done::Scrub,
        11 => Done::Accounts,
        12 => Done::Earlier,
        13 => Done::Nodes(reader.list(read_step_done)?),
        14 => Done::LeaseClaim { holder: reader.u64()? },
        15 => Done::Edit,
        16 => Done::Rules(reader.u64()?),
        found => return Err(DecodeError::UnknownKind { what: "an outcome", found }),
    })
}

fn read_put(reader: &mut Reader<'_>) -> Result<PutDone, DecodeError> {
    Ok(PutDone { key: reader.key()?, lease: reader.lease()?, previous: reader.option(read_kv)? })
}

fn read_delete(reader: &mut Reader<'_>) -> Result<DeleteDone, DecodeError> {
    Ok(DeleteDone { deleted: reader.u64()?, previous: reader.list(read_kv)? })
}

fn read_txn(reader: &mut Reader<'_>, depth: usize) -> Result<TxnDone, DecodeError> {
    if depth > DEPTH_MAX {
        return Err(DecodeError::Invalid("a transaction nested so deep"));
    }
    let succeeded = reader.boolean()?;
    let results = reader.list(|reader| {
        Ok(match reader.byte()? {
            1 => TxnResult::Range(RangeDone {
                kvs: reader.list(read_kv)?,
                more: reader.boolean()?,
                count: reader.u64()?,
            }),
            2 => TxnResult::Put(read_put(reader)?),
            3 => TxnResult::Delete(read_delete(reader)?),
            4 => TxnResult::Txn(read_txn(reader, depth + 1)?),
            found => return Err(DecodeError::UnknownKind { what: "a result", found }),
        })
    })?;
    Ok(TxnDone { succeeded, results })
}

fn read_kv(reader: &mut Reader<'_>) -> Result<KeyValue, DecodeError> {
    Ok(KeyValue { key: reader.key()?, value: reader.bytes()?, meta: read_meta(reader)? })
}

pub(crate) fn read_meta(reader: &mut Reader<'_>) -> Result<Meta, DecodeError> {
    let mod_revision = reader.revision()?;
    let age = reader.revision()?;
    if age > mod_revision {
        return Err(DecodeError::Invalid("a create revision"));
    }
    let create_revision = quorate_proto::Revision(mod_revision.0 - age.0);
    let version = i64::try_from(reader.u64()?).map_err(|_| DecodeError::Invalid("a version"))?;
    let lease = reader.lease()?;
    let modified_ms = reader.i64()?;
    let created_ms = modified_ms.wrapping_sub(reader.i64()?);
    Ok(Meta { create_revision, mod_revision, version, lease, created_ms, modified_ms })
}

fn read_rejection(reader: &mut Reader<'_>, kind: u8) -> Result<Rejection, DecodeError> {
    Ok(match kind {
        0x80 => Rejection::Precondition { key: reader.key()?, reason: reader.string()?, current: reader.revision()? },
        0x81 => Rejection::KeyNotFound { key: reader.key()? },
        0x82 => Rejection::LeaseNotFound { lease: reader.some_lease()? },
        0x83 => Rejection::LeaseExists { lease: reader.some_lease()? },
        0x84 => Rejection::NotAPath { key: reader.key()? },
        0x85 => Rejection::DuplicateKey { key: reader.key()? },
        0x86 => Rejection::TooManyChanges { limit: reader.u64()? },
        0x87 => Rejection::Overlap { from: reader.key()?, to: reader.key()? },
        0x88 => {
            Rejection::FutureRevision { asked: quorate_proto::Revision(reader.i64()?), current: reader.revision()? }
        }
        0x89 => Rejection::Compacted { asked: quorate_proto::Revision(reader.i64()?), compacted: reader.revision()? },
        0x8a => Rejection::RequestExpired,
        0x8b => Rejection::RequestIdReused,
        0x8c => Rejection::Invalid(reader.string()?),
        0x8d => Rejection::Access(read_access_error(reader)?),
        0x8e => Rejection::RequestOfOther,
        0x8f => Rejection::Step {
            index: usize::try_from(reader.u64()?).map_err(|_| DecodeError::Invalid("the index of a step"))?,
            reason: read_step_failure(reader)?,
        },
        0x90 => Rejection::LeaseClaimed { lease: reader.some_lease()? },
        0x91 => Rejection::Rule(Box::new(read_breach(reader)?)),
        0x92 => Rejection::Unchecked,
        0x93 => Rejection::Fenced { key: reader.key()?, token: quorate_proto::Revision(reader.i64()?) },
        found => return Err(DecodeError::UnknownKind { what: "a rejection", found }),
    })
}
