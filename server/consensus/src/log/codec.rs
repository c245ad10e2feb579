//! The encoding of log entries, votes, memberships, log ids and snapshot metas, on disk and between members.
//!
//! Invariants:
//! - Every value starts with its format, `FORMAT`. An unknown format is refused as newer.
//! - Decoding consumes the whole input. The batch of an entry is a slice of the input, not a copy.
//! - openraft's own serde encodings are not used, because they change between its releases.
//!
//! Integers are varints (seven bits a byte, low first). Texts and byte strings have their length before them. Example:
//! the entry (term 2, index 300) with the batch `ab cd` is `01 01 02 ac02 abcd`: format, kind, term, index, rest.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quorate_state::codec::{DecodeError, Reader, Writer};

use crate::types::{
    EncodedBatch, Entry, EntryPayload, LogId, Membership, Node, SnapshotMeta, StoredMembership, Vote, log_id,
};

const FORMAT: u8 = 1;

const KIND_BLANK: u8 = 0;
const KIND_BATCH: u8 = 1;
const KIND_MEMBERSHIP: u8 = 2;

/// Why a value cannot be decoded.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CodecError {
    #[error("{what} is damaged: {why}")]
    Damaged { what: &'static str, why: DecodeError },
    #[error("{what} has format {found}, this program knows {FORMAT}; use a newer program")]
    Newer { what: &'static str, found: u8 },
}

impl From<CodecError> for std::io::Error {
    fn from(error: CodecError) -> Self {
        Self::new(std::io::ErrorKind::InvalidData, error)
    }
}

/// Encodes a value: its format, then what `write` adds.
pub fn encode(write: impl FnOnce(&mut Writer) -> &mut Writer) -> Bytes {
    encode_with(0, write)
}

/// The same for a value that has this many bytes besides a few numbers.
pub fn encode_with(bytes: usize, write: impl FnOnce(&mut Writer) -> &mut Writer) -> Bytes {
    write(Writer::with_capacity(64 + bytes).byte(FORMAT)).finish().into()
}

/// About the encoded size of an entry, unless it is a membership.
pub fn entry_bytes(entry: &Entry) -> usize {
    32 + if let EntryPayload::Normal(batch) = &entry.payload { batch.0.len() } else { 0 }
}

/// Decodes a value of [`encode`]. `what` names it in errors.
#[expect(clippy::needless_pass_by_value, reason = "callers pass decoders of owned bytes to map")]
pub fn decode<T>(
    what: &'static str,
    input: Bytes,
    read: impl FnOnce(&mut Reader<'_>) -> Result<T, DecodeError>,
) -> Result<T, CodecError> {
    let damaged = |why| CodecError::Damaged { what, why };
    let mut reader = Reader::sharing(&input);
    match reader.byte().map_err(damaged)? {
        FORMAT => {}
        0 => return Err(damaged(DecodeError::Invalid("the format 0"))),
        found => return Err(CodecError::Newer { what, found }),
    }
    let value = read(&mut reader).map_err(damaged)?;
    reader.end().map_err(damaged)?;
    Ok(value)
}

pub fn put_log_id<'a>(writer: &'a mut Writer, id: &LogId) -> &'a mut Writer {
    writer.u64(id.leader_id.term).u64(id.index)
}

pub fn read_log_id(reader: &mut Reader<'_>) -> Result<LogId, DecodeError> {
    Ok(log_id(reader.u64()?, reader.u64()?))
}

pub fn put_vote<'a>(writer: &'a mut Writer, vote: &Vote) -> &'a mut Writer {
    writer.u64(vote.leader_id.term).fixed(vote.leader_id.voted_for).boolean(vote.committed)
}

pub fn read_vote(reader: &mut Reader<'_>) -> Result<Vote, DecodeError> {
    let mut vote = Vote::new(reader.u64()?, reader.fixed()?);
    vote.committed = reader.boolean()?;
    Ok(vote)
}

/// Writes the voter sets, then all members. Observers are one more set, behind an empty one, which no older program accepts.
fn put_membership<'a>(writer: &'a mut Writer, membership: &Membership) -> &'a mut Writer {
    let observers: BTreeSet<u64> = membership.nodes().filter(|(_, node)| node.observer).map(|(id, _)| *id).collect();
    let mut sets = membership.get_joint_config().clone();
    if !observers.is_empty() {
        sets.extend([BTreeSet::new(), observers]);
    }
    writer.list(&sets, |writer, set| writer.list(set, |writer, id| writer.fixed(*id)));
    writer.list(membership.nodes().collect::<Vec<_>>(), |writer, (id, node)| {
        writer
            .fixed(*id)
            .bytes(node.name.as_bytes())
            .bytes(node.peer_address.as_bytes())
            .bytes(node.client_address.as_bytes())
    })
}

fn read_membership(reader: &mut Reader<'_>) -> Result<Membership, DecodeError> {
    let mut configs = reader.list(|reader| Ok(BTreeSet::from_iter(reader.list(Reader::fixed)?)))?;
    let has_observers = matches!(&configs[..], [_, .., empty, _] if empty.is_empty());
    let observers = if has_observers { configs.split_off(configs.len() - 2).pop() } else { None }.unwrap_or_default();
    let nodes = reader.list(|reader| {
        let id = reader.fixed()?;
        let (name, peer_address, client_address) = (reader.string()?, reader.string()?, reader.string()?);
        Ok((id, Node { name, peer_address, client_address, observer: observers.contains(&id) }))
    })?;
    if configs.is_empty() && nodes.is_empty() {
        return Ok(Membership::default());
    }
    Membership::new(configs, BTreeMap::from_iter(nodes)).map_err(|_| DecodeError::Invalid("a set of voters"))
}

pub fn put_snapshot_meta<'a>(writer: &'a mut Writer, meta: &SnapshotMeta) -> &'a mut Writer {
    writer.option(meta.last_log_id.as_ref(), put_log_id).option(meta.last_membership.log_id().as_ref(), put_log_id);
    put_membership(writer, meta.last_membership.membership())
}

pub fn read_snapshot_meta(reader: &mut Reader<'_>) -> Result<SnapshotMeta, DecodeError> {
    let last_log_id = reader.option(read_log_id)?;
    let last_membership = StoredMembership::new(reader.option(read_log_id)?, read_membership(reader)?);
    Ok(SnapshotMeta { last_log_id, last_membership })
}

/// The log and the members use the same encoding of an entry.
pub fn encode_entry(entry: &Entry) -> Bytes {
    encode_with(entry_bytes(entry), |writer| match &entry.payload {
        EntryPayload::Blank => put_log_id(writer.byte(KIND_BLANK), &entry.log_id),
        EntryPayload::Normal(batch) => put_log_id(writer.byte(KIND_BATCH), &entry.log_id).rest(&batch.0),
        EntryPayload::Membership(membership) => {
            put_membership(put_log_id(writer.byte(KIND_MEMBERSHIP), &entry.log_id), membership)
        }
    })
}

pub fn decode_entry(input: Bytes) -> Result<Entry, CodecError> {
    decode("a log entry", input, |reader| {
        let (kind, log_id) = (reader.byte()?, read_log_id(reader)?);
        let payload = match kind {
            KIND_BLANK => EntryPayload::Blank,
            KIND_BATCH => EntryPayload::Normal(EncodedBatch(reader.rest_bytes())),
            KIND_MEMBERSHIP => EntryPayload::Membership(read_membership(reader)?),
            found => return Err(DecodeError::UnknownKind { what: "it", found }),
        };
        Ok(Entry { log_id, payload })
    })
}

pub fn encode_vote(vote: &Vote) -> Bytes {
    encode(|writer| put_vote(writer, vote))
}

pub fn decode_vote(input: Bytes) -> Result<Vote, CodecError> {
    decode("a vote", input, read_vote)
}

pub fn encode_log_id(log_id: &LogId) -> Bytes {
    encode(|writer| put_log_id(writer, log_id))
}

pub fn decode_log_id(input: Bytes) -> Result<LogId, CodecError> {
    decode("a log id", input, read_log_id)
}

pub fn encode_membership(membership: &Membership) -> Bytes {
    encode(|writer| put_membership(writer, membership))
}

pub fn decode_membership(input: Bytes) -> Result<Membership, CodecError> {
    decode("a membership", input, read_membership)
}

pub fn encode_snapshot_meta(meta: &SnapshotMeta) -> Bytes {
    encode(|writer| put_snapshot_meta(writer, meta))
}

pub fn decode_snapshot_meta(input: Bytes) -> Result<SnapshotMeta, CodecError> {
    decode("a snapshot meta", input, read_snapshot_meta)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hex(bytes: &[u8]) -> String {
        use std::fmt::Write;
        bytes.iter().fold(String::new(), |mut text, byte| {
            write!(text, "{byte:02x}").unwrap();
            text
        })
    }

    fn membership() -> Membership {
        let node = |name: &str| Node {
            name: name.to_owned(),
            peer_address: format!("{name}:1"),
            client_address: format!("{name}:2"),
            observer: false,
        };
        let voters = vec![BTreeSet::from([1, 2])];
        Membership::new(voters, BTreeMap::from([(1, node("a")), (2, node("b")), (3, node("c"))])).unwrap()
    }

    const MEMBERSHIP: &str = concat!(
        "01",
        "02",
        "0000000000000001",
        "0000000000000002", // one set of two voters
        "03",               // three members
        "0000000000000001",
        "0161",
        "03613a31",
        "03613a32",
        "0000000000000002",
        "0162",
        "03623a31",
        "03623a32",
        "0000000000000003",
        "0163",
        "03633a31",
        "03633a32",
    );

    #[test]
    fn golden_entries() {
        let batch = Entry {
            log_id: log_id(2, 300),
            payload: EntryPayload::Normal(EncodedBatch(Bytes::from_static(&[0xab, 0xcd]))),
        };
        assert_eq!(hex(&encode_entry(&batch)), "010102ac02abcd");
        let blank = Entry { log_id: log_id(1, 1), payload: EntryPayload::Blank };
        assert_eq!(hex(&encode_entry(&blank)), "01000101");
        let change = Entry { log_id: log_id(3, 4), payload: EntryPayload::Membership(membership()) };
        assert_eq!(hex(&encode_entry(&change)), format!("01020304{MEMBERSHIP}"));
        for entry in [batch, blank, change] {
            assert_eq!(decode_entry(encode_entry(&entry)), Ok(entry));
        }
    }

    #[test]
    fn golden_observers() {
        let mut nodes: BTreeMap<_, _> = membership().nodes().map(|(id, node)| (*id, node.clone())).collect();
        nodes.get_mut(&3).unwrap().observer = true;
        let observed = Membership::new(vec![BTreeSet::from([1, 2])], nodes).unwrap();
        let (voters, members) = MEMBERSHIP[2..].split_at(34);
        assert_eq!(hex(&encode_membership(&observed)), format!("0103{voters}00010000000000000003{members}"));
        assert_eq!(decode_membership(encode_membership(&observed)), Ok(observed));
    }

    #[test]
    fn golden_votes_log_ids_and_metas() {
        let mut vote = Vote::new(5, 0x0102_0304_0506_0708);
        assert_eq!(hex(&encode_vote(&vote)), "010501020304050607080".to_owned() + "0");
        vote.committed = true;
        assert_eq!(hex(&encode_vote(&vote)), "010501020304050607080".to_owned() + "1");
        assert_eq!(decode_vote(encode_vote(&vote)), Ok(vote));

        assert_eq!(hex(&encode_log_id(&log_id(7, 128))), "01078001");
        assert_eq!(decode_log_id(encode_log_id(&log_id(u64::MAX, 0))), Ok(log_id(u64::MAX, 0)));

        let meta = SnapshotMeta {
            last_log_id: Some(log_id(2, 9)),
            last_membership: StoredMembership::new(Some(log_id(1, 1)), membership()),
        };
        assert_eq!(hex(&encode_snapshot_meta(&meta)), format!("010102090101 01{MEMBERSHIP}").replace(' ', ""));
        assert_eq!(decode_snapshot_meta(encode_snapshot_meta(&meta)), Ok(meta));
        let empty = SnapshotMeta::default();
        assert_eq!(hex(&encode_snapshot_meta(&empty)), "0100000000");
        assert_eq!(decode_snapshot_meta(encode_snapshot_meta(&empty)), Ok(empty));
    }

    #[test]
    fn damaged_values_are_refused() {
        let whole = encode_entry(&Entry { log_id: log_id(3, 4), payload: EntryPayload::Membership(membership()) });
        for length in 0..whole.len() {
            assert!(decode_entry(whole.slice(..length)).is_err(), "cut at {length}");
        }
        let mut longer = whole.to_vec();
        longer.push(0);
        assert_eq!(
            decode_entry(longer.into()),
            Err(CodecError::Damaged { what: "a log entry", why: DecodeError::LeftOver { bytes: 1 } })
        );
        assert!(matches!(decode_entry(Bytes::from_static(&[9])), Err(CodecError::Newer { found: 9, .. })));
        assert!(decode_log_id(Bytes::from_static(&[1, 255, 255, 255, 255, 255, 255, 255, 255, 255, 2, 0])).is_err());
        let many = Bytes::from_static(&[1, 255, 255, 255, 255, 15]);
        assert_eq!(
            decode_membership(many),
            Err(CodecError::Damaged { what: "a membership", why: DecodeError::Truncated })
        );
    }
}
