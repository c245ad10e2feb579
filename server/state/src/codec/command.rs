//! Encodes batches, which are the payload of log entries.
//!
//! Invariants:
//! - The member that receives a command encodes its envelope once. A batch contains these bytes unchanged.
//! - Values of a decoded batch are slices of the input.
//! - Transactions nest at most [`DEPTH_MAX`] deep, so that decoding cannot exhaust the stack.
//!
//! Example: a put of `k` = `v` without request id and user, with the stamp 1. The batch is `01 02 01 0a`, then an
//! envelope of 10 bytes: `00 00 00` no request id and no user, `01` put, `01 6b` key, `01 01 76` value, and the options.

use bytes::Bytes;
use quorate_proto::{ClientId, Revision};

use super::accounts::{read_api_token_id, read_change};
use super::attributes::read_edit;
use super::authors::read_author;
use super::nodes::{read_lease_claim, read_nodes};
use super::rules::{read_breach, read_rule_change, read_verdict};
use super::varint::{DecodeError, Reader, Writer};
use crate::command::{
    Batch, Command, Compare, CopyTree, Delete, Envelope, Expect, Fence, Fingerprint, LeaseEnd, Owner, Principal, Put,
    RangeQuery, Refine, Relation, RequestId, SortBy, Span, Target, Txn, TxnOp,
};
use crate::nodes::Step;
use crate::rules::RuleOwner;

const FORMAT: u8 = 1;

/// The APIs allow less.
const DEPTH_MAX: usize = 32;

pub fn encode_envelope(envelope: &Envelope) -> Bytes {
    let mut out = Writer::for_command(&envelope.command);
    let has_fences = !envelope.fences.is_empty();
    out.flags(&[envelope.request.is_some(), envelope.author.is_some(), envelope.verdict.is_some(), has_fences]);
    if let Some(RequestId { client, sequence, lowest_unacknowledged, seen_index }) = envelope.request {
        out.fixed(client.get()).u64(sequence).u64(lowest_unacknowledged).u64(seen_index);
    }
    out.principal(&envelope.principal);
    if let Some(author) = &envelope.author {
        out.author(author);
    }
    if let Some(verdict) = &envelope.verdict {
        out.verdict(verdict);
    }
    if has_fences {
        out.list(&envelope.fences, |out, fence| out.bytes(fence.key.as_bytes()).asked(fence.token));
    }
    out.command(&envelope.command).finish().into()
}

pub fn decode_envelope(bytes: &Bytes) -> Result<Envelope, DecodeError> {
    read_envelope(Reader::sharing(bytes))
}

/// Encodes a batch of encoded envelopes.
pub fn encode_batch(stamp_ms: i64, envelopes: &[Bytes]) -> Bytes {
    let length: usize = envelopes.iter().map(|envelope| envelope.len() + 5).sum();
    let mut out = Writer::with_capacity(16 + length);
    out.byte(FORMAT).i64(stamp_ms).list(envelopes, |out, envelope| out.bytes(envelope));
    out.finish().into()
}

/// Values are slices of `bytes`.
pub fn decode_batch(bytes: &Bytes) -> Result<Batch, DecodeError> {
    Reader::sharing(bytes).record("a batch", FORMAT, |reader| {
        let stamp_ms = reader.i64()?;
        let commands = reader.list(|reader| read_envelope(reader.inside()?))?;
        Ok(Batch { stamp_ms, commands })
    })
}

fn read_envelope(mut reader: Reader<'_>) -> Result<Envelope, DecodeError> {
    let [has_request, has_author, has_verdict, has_fences] = read_flags(&mut reader)?;
    let request = has_request.then(|| read_request_id(&mut reader)).transpose()?;
    let principal = read_principal(&mut reader)?;
    let author = has_author.then(|| read_author(&mut reader)).transpose()?;
    let verdict = has_verdict.then(|| read_verdict(&mut reader).map(Box::new)).transpose()?;
    let fences = if has_fences { reader.list(read_fence)? } else { Vec::new() };
    if has_fences && fences.is_empty() {
        return Err(DecodeError::Invalid("an empty list of fences"));
    }
    let command = read_command(&mut reader)?;
    reader.end()?;
    Ok(Envelope { request, principal, author, verdict, fences, command })
}

fn read_fence(reader: &mut Reader<'_>) -> Result<Fence, DecodeError> {
    Ok(Fence { key: reader.key()?, token: read_asked(reader)? })
}

fn read_request_id(reader: &mut Reader<'_>) -> Result<RequestId, DecodeError> {
    Ok(RequestId {
        client: ClientId::new(reader.fixed()?).ok_or(DecodeError::Invalid("a client of id 0"))?,
        sequence: reader.u64()?,
        lowest_unacknowledged: reader.u64()?,
        seen_index: reader.u64()?,
    })
}

/// Added to a relation: [`Compare::empty_as_missing`].
const EMPTY_AS_MISSING: u8 = 4;

/// Mostly enough for an envelope without its command, and for an operation without its key and value.
const ENVELOPE_BYTES: usize = 128;
const OPERATION_BYTES: usize = 32;

fn put_bytes(put: &Put) -> usize {
    OPERATION_BYTES + put.key.as_bytes().len() + put.value.as_ref().map_or(0, Bytes::len)
}

fn step_bytes(step: &Step) -> usize {
    OPERATION_BYTES + step.path().map_or(0, |path| path.as_bytes().len()) + step.data().map_or(0, Bytes::len)
}

fn txn_bytes(txn: &Txn) -> usize {
    let op_bytes = |op: &TxnOp| match op {
        TxnOp::Put(put) => put_bytes(put),
        TxnOp::Txn(txn) => txn_bytes(txn),
        TxnOp::Range(_) | TxnOp::Delete(_) => 3 * OPERATION_BYTES,
    };
    3 * OPERATION_BYTES * txn.compares.len() + txn.then.iter().chain(&txn.otherwise).map(op_bytes).sum::<usize>()
}

impl Writer {
    /// Has room for the frequent commands, so that their values are not copied again while it grows.
    pub(crate) fn for_command(command: &Command) -> Self {
        let bytes = match command {
            Command::Put(put) => put_bytes(put),
            Command::Nodes(nodes) => nodes.steps.iter().map(step_bytes).sum(),
            Command::Txn(txn) => txn_bytes(txn),
            _ => 0,
        };
        Self::with_capacity(ENVELOPE_BYTES + bytes)
    }

    /// Writes the name of a user and its auth revision. Other principals have an empty name, and then a kind. So no
    /// user is mistaken for another principal, whatever its name. Older programs read the kinds 0 and 1 too.
    pub(super) fn principal(&mut self, principal: &Principal) -> &mut Self {
        match principal {
            Principal::User { name, auth_revision, jwt: Some(jwt) } => {
                self.byte(0).byte(3).text(name).u64(*auth_revision).jwt_login(jwt)
            }
            Principal::User { name, auth_revision, jwt: None } if !name.is_empty() => {
                self.bytes(name.as_bytes()).u64(*auth_revision)
            }
            Principal::Nobody | Principal::User { .. } => self.byte(0).byte(0),
            Principal::Cluster => self.byte(0).byte(1),
            Principal::ApiToken(id) => self.byte(0).byte(2).u64(id.get()),
        }
    }

    pub(crate) fn command(&mut self, command: &Command) -> &mut Self {
        match command {
            Command::Put(put) => self.byte(1).put(put),
            Command::Delete(delete) => self.byte(2).delete(delete),
            Command::Txn(txn) => self.byte(3).txn(txn),
            Command::CopyTree(copy) => self
                .byte(4)
                .bytes(copy.from.as_bytes())
                .bytes(copy.to.as_bytes())
                .boolean(copy.keep_leases)
                .boolean(copy.remove_source)
                .u64(copy.limit),
            Command::LeaseGrant { lease, ttl_ms } => self.byte(5).some_lease(*lease).u64(*ttl_ms),
            Command::LeaseRevoke { leases, cause } => {
                self.byte(6).boolean(*cause == LeaseEnd::Expired).list(leases, |out, lease| out.some_lease(*lease))
            }
            Command::LeaseCheckpoint(notes) => self
                .byte(7)
                .list(notes, |out, (lease, remaining_ms)| out.some_lease(*lease).option(*remaining_ms, Self::u64)),
            Command::Compact { revision, only_forward } => {
                self.byte(if *only_forward { 10 } else { 8 }).asked(*revision)
            }
            Command::SetStateVersion(version) => self.byte(9).u64(u64::from(*version)),
            Command::Scrub => self.byte(11),
            Command::Accounts(change) => self.byte(12).account_change(change),
            Command::Refused(Fingerprint { kind, hash }, None) => self.byte(13).byte(*kind).fixed(*hash),
            Command::Refused(Fingerprint { kind, hash }, Some(breach)) => {
                self.byte(19).byte(*kind).fixed(*hash).breach(breach)
            }
            Command::Nodes(nodes) => self.byte(14).nodes(nodes),
            Command::LeaseClaim(claim) => self.byte(15).lease_claim(claim),
            Command::Edit(edits) => self.byte(16).list(edits, Self::edit),
            Command::Rules { path, owner, change } => {
                self.byte(if *owner == RuleOwner::Team { 18 } else { 17 }).bytes(path.as_bytes()).rule_change(change)
            }
        }
    }

    fn put(&mut self, put: &Put) -> &mut Self {
        self.bytes(put.key.as_bytes()).option(put.value.as_ref(), |out, value| out.bytes(value));
        self.owner(put.owner).expect(put.expect).flags(&[put.return_previous, put.must_have_parent, put.sequential])
    }

    pub(super) fn owner(&mut self, owner: Owner) -> &mut Self {
        match owner {
            Owner::None => self.byte(0),
            Owner::Lease(lease) => self.byte(1).some_lease(lease),
            Owner::Keep => self.byte(2),
            Owner::Ttl { lease, ttl_ms } => self.byte(3).some_lease(lease).u64(ttl_ms),
        }
    }

    /// Writes a revision from a client. It may be any number, so that no command in the log is unreadable.
    fn asked(&mut self, revision: Revision) -> &mut Self {
        self.i64(revision.0)
    }

    /// Bit 0 is the first flag.
    pub(super) fn flags(&mut self, flags: &[bool]) -> &mut Self {
        self.byte(flags.iter().rev().fold(0, |bits, flag| bits << 1 | u8::from(*flag)))
    }

    pub(super) fn expect(&mut self, expect: Expect) -> &mut Self {
        match expect {
            Expect::Anything => self.byte(0),
            Expect::Absent => self.byte(1),
            Expect::Present => self.byte(2),
            Expect::ModRevision(revision) => self.byte(3).asked(revision),
        }
    }

    pub(super) fn span(&mut self, span: &Span) -> &mut Self {
        match span {
            Span::Key(key) => self.byte(0).bytes(key.as_bytes()),
            Span::Range { start, end } => self.byte(1).bytes(start).option(end.as_ref(), |out, end| out.bytes(end)),
            Span::Subtree(path) => self.byte(2).bytes(path.as_bytes()),
        }
    }

    fn delete(&mut self, delete: &Delete) -> &mut Self {
        self.span(&delete.span)
            .expect(delete.expect)
            .flags(&[delete.must_be_empty, delete.return_previous])
            .option(delete.limit, Self::u64)
    }

    fn txn(&mut self, txn: &Txn) -> &mut Self {
        self.list(&txn.compares, Self::compare).list(&txn.then, Self::op).list(&txn.otherwise, Self::op)
    }

    fn op(&mut self, op: &TxnOp) -> &mut Self {
        match op {
            TxnOp::Range(query) => self.byte(1).query(query),
            TxnOp::Put(put) => self.byte(2).put(put),
            TxnOp::Delete(delete) => self.byte(3).delete(delete),
            TxnOp::Txn(txn) => self.byte(4).txn(txn),
        }
    }

    fn compare(&mut self, compare: &Compare) -> &mut Self {
        let relation = match compare.relation {
            Relation::Equal => 0,
            Relation::NotEqual => 1,
            Relation::Greater => 2,
            Relation::Less => 3,
        };
        self.span(&compare.span).byte(relation | if compare.empty_as_missing { EMPTY_AS_MISSING } else { 0 });
        match &compare.target {
            Target::Version(version) => self.byte(0).i64(*version),
            Target::CreateRevision(revision) => self.byte(1).asked(*revision),
            Target::ModRevision(revision) => self.byte(2).asked(*revision),
            Target::Lease(lease) => self.byte(3).lease(*lease),
            Target::Value(value) => self.byte(4).bytes(value),
            Target::Exists(exists) => self.byte(5).boolean(*exists),
        }
    }

    fn query(&mut self, query: &RangeQuery) -> &mut Self {
        let refined = query.refine != Refine::default();
        self.span(&query.span)
            .option(query.revision, Self::asked)
            .option(query.limit, Self::count)
            .option(query.bytes_max, Self::count)
            .flags(&[query.descending, query.keys_only, query.count_only, query.count_all, refined]);
        if refined { self.refine(&query.refine) } else { self }
    }

    fn refine(&mut self, refine: &Refine) -> &mut Self {
        self.byte(match refine.sort {
            None => 0,
            Some(SortBy::Version) => 1,
            Some(SortBy::CreateRevision) => 2,
            Some(SortBy::ModRevision) => 3,
            Some(SortBy::Value) => 4,
        });
        self.flags(&[refine.window_first])
            .option(refine.mod_min, Self::asked)
            .option(refine.mod_max, Self::asked)
            .option(refine.create_min, Self::asked)
            .option(refine.create_max, Self::asked)
    }
}

pub(super) fn read_principal(reader: &mut Reader<'_>) -> Result<Principal, DecodeError> {
    let (name, number) = (reader.string()?, reader.u64()?);
    Ok(match number {
        auth_revision if !name.is_empty() => Principal::user(name, auth_revision),
        0 => Principal::Nobody,
        1 => Principal::Cluster,
        2 => Principal::ApiToken(read_api_token_id(reader)?),
        3 => {
            let (name, auth_revision) = (reader.string()?, reader.u64()?);
            Principal::User { name, auth_revision, jwt: Some(super::issuers::read_jwt_login(reader)?.into()) }
        }
        _ => return Err(DecodeError::Invalid("a principal")),
    })
}

fn read_command(reader: &mut Reader<'_>) -> Result<Command, DecodeError> {
    Ok(match reader.byte()? {
        1 => Command::Put(read_put(reader)?),
        2 => Command::Delete(read_delete(reader)?),
        3 => Command::Txn(read_txn(reader, 1)?),
        4 => Command::CopyTree(CopyTree {
            from: reader.path()?,
            to: reader.path()?,
            keep_leases: reader.boolean()?,
            remove_source: reader.boolean()?,
            limit: reader.u64()?,
        }),
        5 => Command::LeaseGrant { lease: reader.some_lease()?, ttl_ms: reader.u64()? },
        6 => {
            let cause = if reader.boolean()? { LeaseEnd::Expired } else { LeaseEnd::Asked };
            Command::LeaseRevoke { cause, leases: reader.list(Reader::some_lease)? }
        }
        7 => Command::LeaseCheckpoint(reader.list(|reader| Ok((reader.some_lease()?, reader.option(Reader::u64)?)))?),
        8 => Command::Compact { revision: read_asked(reader)?, only_forward: false },
        9 => Command::SetStateVersion(reader.u32()?),
        10 => Command::Compact { revision: read_asked(reader)?, only_forward: true },
        11 => Command::Scrub,
        12 => Command::Accounts(reader.copying(read_change)?),
        kind @ (13 | 19) => {
            let fingerprint = Fingerprint { kind: reader.byte()?, hash: reader.fixed()? };
            Command::Refused(fingerprint, (kind == 19).then(|| read_breach(reader).map(Box::new)).transpose()?)
        }
        14 => Command::Nodes(read_nodes(reader)?),
        15 => Command::LeaseClaim(read_lease_claim(reader)?),
        16 => Command::Edit(reader.list(read_edit)?),
        17 => Command::Rules { path: reader.key()?, owner: RuleOwner::Operator, change: read_rule_change(reader)? },
        18 => Command::Rules { path: reader.key()?, owner: RuleOwner::Team, change: read_rule_change(reader)? },
        found => return Err(DecodeError::UnknownKind { what: "a command", found }),
    })
}

fn read_put(reader: &mut Reader<'_>) -> Result<Put, DecodeError> {
    let key = reader.key()?;
    let value = reader.option(Reader::bytes)?;
    let (owner, expect) = (read_owner(reader)?, read_expect(reader)?);
    let [return_previous, must_have_parent, sequential] = read_flags(reader)?;
    Ok(Put { key, value, owner, expect, return_previous, must_have_parent, sequential })
}

pub(super) fn read_owner(reader: &mut Reader<'_>) -> Result<Owner, DecodeError> {
    Ok(match reader.byte()? {
        0 => Owner::None,
        1 => Owner::Lease(reader.some_lease()?),
        2 => Owner::Keep,
        3 => Owner::Ttl { lease: reader.some_lease()?, ttl_ms: reader.u64()? },
        found => return Err(DecodeError::UnknownKind { what: "an owner", found }),
    })
}

fn read_asked(reader: &mut Reader<'_>) -> Result<Revision, DecodeError> {
    reader.i64().map(Revision)
}

pub(super) fn read_flags<const N: usize>(reader: &mut Reader<'_>) -> Result<[bool; N], DecodeError> {
    let bits = reader.byte()?;
    if u32::from(bits) >> N != 0 {
        return Err(DecodeError::Invalid("a set of flags"));
    }
    Ok(std::array::from_fn(|flag| bits >> flag & 1 == 1))
}

pub(super) fn read_expect(reader: &mut Reader<'_>) -> Result<Expect, DecodeError> {
    Ok(match reader.byte()? {
        0 => Expect::Anything,
        1 => Expect::Absent,
        2 => Expect::Present,
        3 => Expect::ModRevision(read_asked(reader)?),
        found => return Err(DecodeError::UnknownKind { what: "an expectation", found }),
    })
}

pub(super) fn read_span(reader: &mut Reader<'_>) -> Result<Span, DecodeError> {
    Ok(match reader.byte()? {
        0 => Span::Key(reader.key()?),
        1 => Span::Range { start: reader.bytes()?, end: reader.option(Reader::bytes)? },
        2 => Span::Subtree(reader.path()?),
        found => return Err(DecodeError::UnknownKind { what: "a span", found }),
    })
}

fn read_delete(reader: &mut Reader<'_>) -> Result<Delete, DecodeError> {
    let (span, expect) = (read_span(reader)?, read_expect(reader)?);
    let [must_be_empty, return_previous] = read_flags(reader)?;
    Ok(Delete { span, expect, must_be_empty, return_previous, limit: reader.option(Reader::u64)? })
}

fn read_txn(reader: &mut Reader<'_>, depth: usize) -> Result<Txn, DecodeError> {
    if depth > DEPTH_MAX {
        return Err(DecodeError::Invalid("a transaction nested so deep"));
    }
    let compares = reader.list(read_compare)?;
    let mut branch = || {
        reader.list(|reader| {
            Ok(match reader.byte()? {
                1 => TxnOp::Range(read_query(reader)?),
                2 => TxnOp::Put(read_put(reader)?),
                3 => TxnOp::Delete(read_delete(reader)?),
                4 => TxnOp::Txn(read_txn(reader, depth + 1)?),
                found => return Err(DecodeError::UnknownKind { what: "an operation", found }),
            })
        })
    };
    let (then, otherwise) = (branch()?, branch()?);
    Ok(Txn { compares, then, otherwise })
}

fn read_compare(reader: &mut Reader<'_>) -> Result<Compare, DecodeError> {
    let span = read_span(reader)?;
    let bits = reader.byte()?;
    let relation = match bits & !EMPTY_AS_MISSING {
        0 => Relation::Equal,
        1 => Relation::NotEqual,
        2 => Relation::Greater,
        3 => Relation::Less,
        found => return Err(DecodeError::UnknownKind { what: "a relation", found }),
    };
    let target = match reader.byte()? {
        0 => Target::Version(reader.i64()?),
        1 => Target::CreateRevision(read_asked(reader)?),
        2 => Target::ModRevision(read_asked(reader)?),
        3 => Target::Lease(reader.lease()?),
        4 => Target::Value(reader.bytes()?),
        5 => Target::Exists(reader.boolean()?),
        found => return Err(DecodeError::UnknownKind { what: "a target", found }),
    };
    Ok(Compare { span, empty_as_missing: bits & EMPTY_AS_MISSING != 0, relation, target })
}

fn read_query(reader: &mut Reader<'_>) -> Result<RangeQuery, DecodeError> {
    let size = |reader: &mut Reader<'_>| usize::try_from(reader.u64()?).map_err(|_| DecodeError::Invalid("a size"));
    let span = read_span(reader)?;
    let revision = reader.option(read_asked)?;
    let (limit, bytes_max) = (reader.option(size)?, reader.option(size)?);
    let [descending, keys_only, count_only, count_all, refined] = read_flags(reader)?;
    let refine = if refined { read_refine(reader)? } else { Refine::default() };
    Ok(RangeQuery { span, revision, limit, bytes_max, descending, keys_only, count_only, count_all, refine })
}

fn read_refine(reader: &mut Reader<'_>) -> Result<Refine, DecodeError> {
    let sort = match reader.byte()? {
        0 => None,
        1 => Some(SortBy::Version),
        2 => Some(SortBy::CreateRevision),
        3 => Some(SortBy::ModRevision),
        4 => Some(SortBy::Value),
        found => return Err(DecodeError::UnknownKind { what: "an order", found }),
    };
    let [window_first] = read_flags(reader)?;
    Ok(Refine {
        sort,
        window_first,
        mod_min: reader.option(read_asked)?,
        mod_max: reader.option(read_asked)?,
        create_min: reader.option(read_asked)?,
        create_max: reader.option(read_asked)?,
    })
}
