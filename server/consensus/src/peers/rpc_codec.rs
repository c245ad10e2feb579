//! The encoding of Raft's messages between members: the bodies of the frames of the peer service.
//!
//! Invariants:
//! - Every body starts with its format, like the values of `log/codec.rs`. A newer format is refused.
//! - Decoding consumes the whole input. The batches of an append are slices of the received frame.

use std::collections::HashSet;

use bytes::Bytes;
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, TransferLeaderError, TransferLeaderRequest,
    TransferLeaderResponse, VoteRequest, VoteResponse,
};
use quorate_state::codec::{DecodeError, Reader};

use crate::archive::is_plain;
use crate::log::codec::{
    CodecError, decode, decode_entry, encode, encode_entry, encode_with, entry_bytes, put_log_id, put_snapshot_meta,
    put_vote, read_log_id, read_snapshot_meta, read_vote,
};
use crate::types::{SnapshotFile, SnapshotMeta, TypeConfig, Vote};

const APPENDED: u8 = 0;
const CONFLICT: u8 = 1;
const HIGHER_VOTE: u8 = 2;

const TRANSFER_OK: u8 = 0;
const TRANSFER_VOTE_CHANGED: u8 = 1;
const TRANSFER_NOT_FLUSHED: u8 = 2;

const PART_CHUNK: u8 = 1;
const PART_FILE_END: u8 = 2;
const PART_END: u8 = 3;

/// The leader's offer to send a snapshot.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SnapshotOffer {
    pub vote: Vote,
    pub meta: SnapshotMeta,
    pub files: Vec<SnapshotFile>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SnapshotPart {
    /// The next bytes of a file.
    Chunk {
        /// Number of the file in the offer.
        file: u64,
        offset: u64,
        bytes: Bytes,
    },
    FileEnd {
        /// Number of the file in the offer.
        file: u64,
        /// xxh3-64 of the whole file.
        checksum: u64,
    },
    End,
}

pub fn encode_append(request: &AppendEntriesRequest<TypeConfig>) -> Bytes {
    encode_with(request.entries.iter().map(entry_bytes).sum(), |writer| {
        put_vote(writer, &request.vote)
            .option(request.prev_log_id.as_ref(), put_log_id)
            .option(request.leader_commit.as_ref(), put_log_id)
            .list(&request.entries, |writer, entry| writer.bytes(&encode_entry(entry)))
    })
}

pub fn decode_append(input: Bytes) -> Result<AppendEntriesRequest<TypeConfig>, CodecError> {
    let (vote, prev_log_id, leader_commit, entries) = decode("an append", input, |reader| {
        let (vote, prev_log_id) = (read_vote(reader)?, reader.option(read_log_id)?);
        Ok((vote, prev_log_id, reader.option(read_log_id)?, reader.list(Reader::bytes)?))
    })?;
    let entries = entries.into_iter().map(decode_entry).collect::<Result<_, _>>()?;
    Ok(AppendEntriesRequest { vote, prev_log_id, entries, leader_commit })
}

/// The answer to an append.
pub fn encode_appended(result: &AppendResult<TypeConfig>) -> Bytes {
    encode(|writer| match result {
        Ok(matching) => writer.byte(APPENDED).option(matching.as_ref(), put_log_id),
        Err(AppendError::Conflict { log_id, hint: _ }) => put_log_id(writer.byte(CONFLICT), log_id),
        Err(AppendError::HigherVote(vote)) => put_vote(writer.byte(HIGHER_VOTE), vote),
    })
}

pub fn decode_appended(input: Bytes) -> Result<AppendResult<TypeConfig>, CodecError> {
    decode("the answer to an append", input, |reader| {
        Ok(match reader.byte()? {
            APPENDED => Ok(reader.option(read_log_id)?),
            CONFLICT => Err(AppendError::Conflict { log_id: read_log_id(reader)?, hint: None }),
            HIGHER_VOTE => Err(AppendError::HigherVote(read_vote(reader)?)),
            found => return Err(DecodeError::UnknownKind { what: "it", found }),
        })
    })
}

/// A request for a vote or a pre-vote.
pub fn encode_vote_request(request: &VoteRequest<TypeConfig>) -> Bytes {
    encode(|writer| {
        put_vote(writer, &request.vote)
            .option(request.last_log_id.as_ref(), put_log_id)
            .boolean(request.leadership_transfer_from.is_some())
    })
}

/// The wire says only whether a leader asked for the election. That was the leader of the term before. So the request
/// overrides the receiver's lease only if `own`, the receiver's vote, has that term.
pub fn decode_vote_request(input: Bytes, own: Vote) -> Result<VoteRequest<TypeConfig>, CodecError> {
    decode("a vote request", input, |reader| {
        let mut request = VoteRequest::<TypeConfig>::new(read_vote(reader)?, reader.option(read_log_id)?);
        let is_next_term = own.leader_id.term.checked_add(1) == Some(request.vote.leader_id.term);
        request.leadership_transfer_from = (reader.boolean()? && is_next_term).then_some(own);
        Ok(request)
    })
}

pub fn encode_vote_response(response: &VoteResponse<TypeConfig>) -> Bytes {
    encode(|writer| {
        put_vote(writer, &response.vote)
            .option(response.last_log_id.as_ref(), put_log_id)
            .boolean(response.vote_granted)
    })
}

pub fn decode_vote_response(input: Bytes) -> Result<VoteResponse<TypeConfig>, CodecError> {
    decode("the answer to a vote request", input, |reader| {
        Ok(VoteResponse::new(read_vote(reader)?, reader.option(read_log_id)?, reader.boolean()?))
    })
}

/// The leader asks another member to take over.
pub fn encode_transfer(request: &TransferLeaderRequest<TypeConfig>) -> Bytes {
    encode(|writer| {
        put_vote(writer, request.from_leader()).fixed(*request.to_node_id()).option(request.last_log_id(), put_log_id)
    })
}

pub fn decode_transfer(input: Bytes) -> Result<TransferLeaderRequest<TypeConfig>, CodecError> {
    decode("a transfer of leadership", input, |reader| {
        Ok(TransferLeaderRequest::new(read_vote(reader)?, reader.fixed()?, reader.option(read_log_id)?))
    })
}

/// The answer to a transfer.
pub fn encode_transferred(response: &TransferLeaderResponse<TypeConfig>) -> Bytes {
    encode(|writer| match response {
        Ok(()) => writer.byte(TRANSFER_OK),
        Err(TransferLeaderError::VoteChanged { expected, actual }) => {
            put_vote(writer.byte(TRANSFER_VOTE_CHANGED), expected);
            put_vote(writer, actual)
        }
        Err(TransferLeaderError::LogNotFlushed { expected, actual }) => {
            writer.byte(TRANSFER_NOT_FLUSHED).option(expected.as_ref(), put_log_id).option(actual.as_ref(), put_log_id)
        }
    })
}

pub fn decode_transferred(input: Bytes) -> Result<TransferLeaderResponse<TypeConfig>, CodecError> {
    decode("the answer to a transfer of leadership", input, |reader| {
        Ok(match reader.byte()? {
            TRANSFER_OK => Ok(()),
            TRANSFER_VOTE_CHANGED => {
                Err(TransferLeaderError::VoteChanged { expected: read_vote(reader)?, actual: read_vote(reader)? })
            }
            TRANSFER_NOT_FLUSHED => Err(TransferLeaderError::LogNotFlushed {
                expected: reader.option(read_log_id)?,
                actual: reader.option(read_log_id)?,
            }),
            found => return Err(DecodeError::UnknownKind { what: "it", found }),
        })
    })
}

/// The offer is also the first frame when the snapshot is sent.
pub fn encode_offer(offer: &SnapshotOffer) -> Bytes {
    encode(|writer| {
        put_vote(writer, &offer.vote);
        put_snapshot_meta(writer, &offer.meta)
            .list(&offer.files, |writer, file| writer.bytes(file.name.as_bytes()).u64(file.bytes))
    })
}

/// Refuses file names that lead out of the snapshot's directory.
pub fn decode_offer(input: Bytes) -> Result<SnapshotOffer, CodecError> {
    decode("a snapshot offer", input, |reader| {
        let vote = read_vote(reader)?;
        let meta = read_snapshot_meta(reader)?;
        let mut names = HashSet::new();
        let files = reader.list(|reader| {
            let file = SnapshotFile { name: reader.string()?, bytes: reader.u64()? };
            if !is_plain(&file.name) || !names.insert(file.name.clone()) {
                return Err(DecodeError::Invalid("a file name"));
            }
            Ok(file)
        })?;
        Ok(SnapshotOffer { vote, meta, files })
    })
}

/// The answer to an offer: how many bytes of each file the receiver already has.
pub fn encode_have(bytes: &[u64]) -> Bytes {
    encode(|writer| writer.list(bytes, |writer, bytes| writer.u64(*bytes)))
}

pub fn decode_have(input: Bytes) -> Result<Vec<u64>, CodecError> {
    decode("the answer to a snapshot offer", input, |reader| reader.list(Reader::u64))
}

pub fn encode_part(part: &SnapshotPart) -> Bytes {
    encode(|writer| match part {
        SnapshotPart::Chunk { file, offset, bytes } => writer.byte(PART_CHUNK).u64(*file).u64(*offset).rest(bytes),
        SnapshotPart::FileEnd { file, checksum } => writer.byte(PART_FILE_END).u64(*file).fixed(*checksum),
        SnapshotPart::End => writer.byte(PART_END),
    })
}

pub fn decode_part(input: Bytes) -> Result<SnapshotPart, CodecError> {
    decode("a part of a snapshot", input, |reader| {
        Ok(match reader.byte()? {
            PART_CHUNK => {
                SnapshotPart::Chunk { file: reader.u64()?, offset: reader.u64()?, bytes: reader.rest_bytes() }
            }
            PART_FILE_END => SnapshotPart::FileEnd { file: reader.u64()?, checksum: reader.fixed()? },
            PART_END => SnapshotPart::End,
            found => return Err(DecodeError::UnknownKind { what: "it", found }),
        })
    })
}

#[cfg(test)]
mod fuzz;
#[cfg(test)]
mod tests;
