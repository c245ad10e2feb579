//! The window of request ids. A write that a client sends again gets the remembered answer, and is not applied again.
//!
//! A client gives each write a sequence number and a `seen_index`: a log index that it knew to be committed before it
//! first sent the write. The `seen_index` stays the same in all attempts. So the write can only be in the log above
//! that index. Apply decides in this order:
//! 1. The sequence is remembered: return the remembered answer. Another sender gets `RequestOfOther`, and another command
//!    `RequestIdReused`. Answers from before state version 4 know only the kind of their command.
//! 2. The client has acknowledged the sequence: `RequestExpired`.
//! 3. `seen_index` < `forgotten_index`: the write may have been applied and forgotten, so `RequestExpired`.
//! 4. Otherwise it was never applied: decide it, and remember the answer, also a rejection. Only a refusal that asks
//!    for a new login, or for a new check of schemas, is not remembered, so that the request can be repeated. A second copy
//!    in the log is refused too, unless access control was disabled or the schema removed in between.
//!
//! Example: the window has dropped all entries up to index 500. Client 7 sends sequence 1 with `seen_index` 0. The
//! answer is `RequestExpired`, because the write may have been at index 3. The client knows that this was its first
//! attempt. So it asks a member for its applied index, 620, and sends sequence 2 with `seen_index` 620. The write is
//! applied at 621, but the answer is lost. The client sends sequence 2 with `seen_index` 620 again. While the window
//! has index 621, it returns the remembered answer. Afterwards `forgotten_index` ≥ 621 > 620, and the write is refused.
//! It is never applied twice.
//!
//! The first entry of a log, at index 0, is its membership. It has no requests.
//!
//! Invariants:
//! - The window depends only on `forgotten_index` and the change records above it. So a rebuild at open gives the same
//!   window as apply had. For this, each record has the client's lowest sequence after the command. Remembered answers
//!   and refusals by request id change nothing.
//! - The log alone determines what is forgotten: after each entry the oldest ones, by log index, number and bytes.
//! - Nothing is kept of requests that their client has acknowledged.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use quorate_proto::{ClientId, Revision};

use crate::codec::records::{ChangeRecord, Head, RequestEntry};
use crate::codec::{DecodeError, Reader, Writer, keys, read_outcome};
use crate::command::{Command, RequestId};
use crate::fingerprint::{Origin, kind_of};
use crate::flaw::Flaw;
use crate::outcome::{
    AccessError, DeleteDone, Done, Fault, Outcome, PutDone, RangeDone, Rejection, TxnDone, TxnResult,
};
use crate::store::{Cursor, KeyRange, Read};

/// The window covers this many log entries.
const WINDOW_INDEXES: u64 = 100_000;

/// The window covers at most this many requests, with the acknowledged ones, because open reads them all.
const WINDOW_REQUESTS: u64 = 2_000_000;

/// The estimated memory of the window.
const WINDOW_BYTES: usize = 64 << 20;

/// Most encoded answers are not longer.
const ANSWER_BYTES: usize = 80;

/// The approximate memory of a remembered request without its answer.
const REQUEST_OVERHEAD_BYTES: usize = 96;

#[derive(Debug, Default)]
pub(crate) struct Window {
    clients: BTreeMap<ClientId, Client>,
    entries: VecDeque<WindowEntry>,
    /// Remembered requests, by log index.
    by_index: BTreeSet<(u64, ClientId, u64)>,
    requests: u64,
    bytes: usize,
    bounds: Bounds,
}

#[derive(Debug)]
struct Bounds {
    indexes: u64,
    requests: u64,
    bytes: usize,
}

impl Default for Bounds {
    fn default() -> Self {
        Self { indexes: WINDOW_INDEXES, requests: WINDOW_REQUESTS, bytes: WINDOW_BYTES }
    }
}

#[derive(Debug, Default)]
struct Client {
    /// Never empty, because a client cannot acknowledge its last request.
    remembered: BTreeMap<u64, Remembered>,
    /// Lower sequences are acknowledged and forgotten.
    lowest: u64,
}

#[derive(Debug)]
struct Remembered {
    /// The log index of the command.
    index: u64,
    answer: Bytes,
}

/// A log entry with requests.
#[derive(Debug)]
struct WindowEntry {
    index: u64,
    first_revision: Revision,
    requests: u64,
}

impl Window {
    /// The answer to a request that must not be applied. `None` if the request was not applied before.
    pub(crate) fn check(
        &self,
        head: &Head,
        request: &RequestId,
        origin: Option<Origin>,
        command: &Command,
    ) -> Result<Option<Outcome>, Fault> {
        let refuse = |rejection| Ok(Some(Outcome { revision: head.revision, replayed: false, result: Err(rejection) }));
        let client = self.clients.get(&request.client);
        if let Some(remembered) = client.and_then(|client| client.remembered.get(&request.sequence)) {
            return match decode_answer(&remembered.answer, origin, command)? {
                Ok(outcome) => {
                    cov_mark::hit!(dedup_replayed);
                    Ok(Some(outcome))
                }
                // This request may have had the id first, and be forgotten.
                Err(_) if request.seen_index < head.forgotten_index => refuse(Rejection::RequestExpired),
                Err(mismatch) => {
                    cov_mark::hit!(dedup_reused);
                    refuse(mismatch)
                }
            };
        }
        if client.is_some_and(|client| request.sequence < client.lowest) {
            cov_mark::hit!(dedup_acknowledged);
            return refuse(Rejection::RequestExpired);
        }
        if request.seen_index < head.forgotten_index {
            cov_mark::hit!(dedup_expired);
            return refuse(Rejection::RequestExpired);
        }
        Ok(None)
    }

    /// Remembers an encoded answer. Returns the entry for the change record of the batch.
    pub(crate) fn remember(
        &mut self,
        index: u64,
        first_revision: Revision,
        request: &RequestId,
        answer: Bytes,
    ) -> RequestEntry {
        let before = self.clients.get(&request.client).map_or(0, |client| client.lowest);
        // A client that acknowledges the request it is sending would make its own retry unsafe.
        let lowest = before.max(request.lowest_unacknowledged.min(request.sequence));
        let entry = RequestEntry { client: request.client, sequence: request.sequence, lowest, answer };
        self.take(index, first_revision, &entry);
        entry
    }

    fn take(&mut self, index: u64, first_revision: Revision, entry: &RequestEntry) {
        match self.entries.back_mut() {
            Some(last) if last.index == index => last.requests += 1,
            _ => self.entries.push_back(WindowEntry { index, first_revision, requests: 1 }),
        }
        self.requests += 1;
        let client = self.clients.entry(entry.client).or_default();
        client.lowest = client.lowest.max(entry.lowest);
        self.bytes += cost(&entry.answer);
        client.remembered.insert(entry.sequence, Remembered { index, answer: entry.answer.clone() });
        self.by_index.insert((index, entry.client, entry.sequence));
        let lowest = client.lowest;
        while let Some(acknowledged) = client.remembered.first_entry().filter(|first| *first.key() < lowest) {
            let (sequence, gone) = acknowledged.remove_entry();
            self.bytes -= cost(&gone.answer);
            self.by_index.remove(&(gone.index, entry.client, sequence));
        }
    }

    /// Forgets the oldest entries beyond the bounds, after the entry at `index`.
    pub(crate) fn forget(&mut self, index: u64, head: &mut Head) {
        while let Some(oldest) = self.entries.front() {
            if oldest.index.saturating_add(self.bounds.indexes) > index
                && self.requests <= self.bounds.requests
                && self.bytes <= self.bounds.bytes
            {
                break;
            }
            cov_mark::hit!(dedup_forgets);
            head.forgotten_index = oldest.index;
            self.requests -= oldest.requests;
            self.entries.pop_front();
            self.forget_through(head.forgotten_index);
        }
        head.window_revision = self.entries.front().map_or(head.revision.next(), |oldest| oldest.first_revision);
    }

    fn forget_through(&mut self, index: u64) {
        while let Some(oldest) = self.by_index.first().copied().filter(|(at, ..)| *at <= index) {
            self.by_index.remove(&oldest);
            let (_, id, sequence) = oldest;
            let Some(client) = self.clients.get_mut(&id) else { continue };
            if let Some(gone) = client.remembered.remove(&sequence) {
                self.bytes -= cost(&gone.answer);
            }
            if client.remembered.is_empty() {
                self.clients.remove(&id);
            }
        }
    }

    /// Reads the change records above `forgotten_index`, newest first. The newest record of a client says which of its
    /// requests are acknowledged. Those are only counted.
    pub(crate) fn rebuild<R: Read>(read: &R, head: &Head) -> Result<Self, Fault> {
        let mut window = Self::default();
        if Flaw::ForgetsRequestIds.is_planted() {
            return Ok(window);
        }
        let start = keys::record(head.window_revision, head.forgotten_index.saturating_add(1));
        let mut cursor = read.cursor(KeyRange::new(start, vec![keys::table::RECORD + 1]), false);
        cursor.seek_for_prev(&keys::record(Revision(i64::MAX), u64::MAX));
        while let Some((key, value)) = cursor.entry() {
            let (first_revision, index) = keys::split_record(key)?;
            window.take_older(index, first_revision, value)?;
            cursor.prev();
        }
        cursor.status()?;
        Ok(window)
    }

    /// Adds a record that is older than all others.
    fn take_older(&mut self, index: u64, first_revision: Revision, record: &[u8]) -> Result<(), Fault> {
        let requests = ChangeRecord::decode(record)?.requests;
        if requests.is_empty() {
            return Ok(());
        }
        let count = u64::try_from(requests.len()).unwrap_or(u64::MAX);
        self.requests += count;
        self.entries.push_front(WindowEntry { index, first_revision, requests: count });
        for request in &requests {
            let client = self.clients.entry(request.client).or_default();
            client.lowest = client.lowest.max(request.lowest);
        }
        for RequestEntry { client: id, sequence, answer, .. } in requests {
            if let Some(client) = self.clients.get_mut(&id).filter(|client| sequence >= client.lowest) {
                self.bytes += cost(&answer);
                client.remembered.insert(sequence, Remembered { index, answer });
                self.by_index.insert((index, id, sequence));
            }
        }
        Ok(())
    }

    /// Sets bounds that short histories reach.
    #[cfg(any(test, feature = "testing"))]
    pub(crate) fn set_bounds(&mut self, indexes: u64, requests: u64, bytes: usize) {
        self.bounds = Bounds { indexes, requests, bytes };
    }

    /// All remembered requests, for comparison.
    #[cfg(any(test, feature = "testing"))]
    pub(crate) fn dump(&self) -> Vec<(ClientId, u64, u64, Bytes)> {
        let clients = self.clients.iter();
        let of = |(id, client): (&ClientId, &Client)| {
            let lowest = client.lowest;
            let id = *id;
            let all: Vec<_> = client.remembered.iter().map(|(s, r)| (id, lowest, *s, r.answer.clone())).collect();
            all
        };
        clients.flat_map(of).collect()
    }
}

fn cost(answer: &Bytes) -> usize {
    answer.len() + REQUEST_OVERHEAD_BYTES
}

/// A whole outcome follows.
const WHOLE: u8 = 0;
/// The answer to a put follows: revision, lease, and the key if apply chose it.
const PUT: u8 = 1;
/// The hashes of the sender and of the command follow, and then one of the other two forms.
const ORIGIN: u8 = 2;

/// Encodes an answer with its decision, revision and counts, but without values and texts.
///
/// Members must agree on these bytes, because they count for the bounds of the window and for the digest. So this
/// format must not change, while the text of a rejection may change between versions of the program.
pub(crate) fn encode_answer(origin: Option<Origin>, command: &Command, outcome: &Outcome) -> Bytes {
    let mut out = Writer::with_capacity(ANSWER_BYTES);
    out.byte(kind_of(command));
    if let Some(Origin { sender, command }) = origin {
        out.byte(ORIGIN).fixed(sender).fixed(command);
    }
    if let (Command::Put(put), Ok(Done::Put(done))) = (command, &outcome.result) {
        let chosen = Some(&done.key).filter(|key| **key != put.key);
        out.byte(PUT).revision(outcome.revision).lease(done.lease);
        out.option(chosen, |out, key| out.bytes(key.as_bytes()));
    } else if matches!(outcome.result, Ok(Done::Nodes(_))) {
        out.byte(WHOLE).outcome(outcome);
    } else {
        out.byte(WHOLE).outcome(&without_values(outcome));
    }
    out.finish().into()
}

/// Decodes the remembered answer to a command. The rejection says that it belongs to another request.
fn decode_answer(
    answer: &Bytes,
    origin: Option<Origin>,
    command: &Command,
) -> Result<Result<Outcome, Rejection>, DecodeError> {
    let mut reader = Reader::sharing(answer);
    let (kind, mut form) = (reader.byte()?, reader.byte()?);
    if form == ORIGIN {
        let first = Origin { sender: reader.fixed()?, command: reader.fixed()? };
        form = reader.byte()?;
        match origin {
            Some(origin) if !origin.has_sender_of(first) => return Ok(Err(Rejection::RequestOfOther)),
            Some(origin) if origin.command != first.command => return Ok(Err(Rejection::RequestIdReused)),
            _ => {}
        }
    }
    if kind != kind_of(command) {
        return Ok(Err(Rejection::RequestIdReused));
    }
    let mut outcome = match (form, command) {
        (PUT, Command::Refused(..)) => {
            return Ok(Ok(Outcome { revision: reader.revision()?, replayed: true, result: Ok(Done::Earlier) }));
        }
        (PUT, Command::Put(put)) => {
            let (revision, lease) = (reader.revision()?, reader.lease()?);
            let key = reader.option(Reader::key)?.unwrap_or_else(|| put.key.clone());
            Outcome { revision, replayed: true, result: Ok(Done::Put(PutDone { key, lease, previous: None })) }
        }
        (WHOLE, _) => read_outcome(&mut reader)?,
        (found, _) => return Err(DecodeError::UnknownKind { what: "a remembered request", found }),
    };
    reader.end()?;
    outcome.replayed = true;
    match &mut outcome.result {
        Ok(done) if matches!(command, Command::Refused(..)) => *done = Done::Earlier,
        Err(Rejection::Precondition { reason, .. }) => {
            *reason = "it was not when this request was first decided".into();
        }
        Err(Rejection::Invalid(reason)) => *reason = "this request was refused as invalid when first decided".into(),
        Err(Rejection::Access(AccessError::Denied(reason) | AccessError::InvalidChange(reason))) => {
            *reason = "access control refused this request when it was first decided".into();
        }
        _ => {}
    }
    Ok(Ok(outcome))
}

fn without_values(outcome: &Outcome) -> Outcome {
    let result = match &outcome.result {
        Err(Rejection::Precondition { key, current, .. }) => {
            Err(Rejection::Precondition { key: key.clone(), reason: String::new(), current: *current })
        }
        Err(Rejection::Invalid(_)) => Err(Rejection::Invalid(String::new())),
        Err(Rejection::Access(AccessError::Denied(_))) => Err(AccessError::Denied(String::new()).into()),
        Err(Rejection::Access(AccessError::InvalidChange(_))) => Err(AccessError::InvalidChange(String::new()).into()),
        Ok(Done::Delete(done)) => Ok(Done::Delete(delete_without_values(done))),
        Ok(Done::Txn(txn)) => Ok(Done::Txn(txn_without_values(txn))),
        result => result.clone(),
    };
    Outcome { result, ..*outcome }
}

fn delete_without_values(done: &DeleteDone) -> DeleteDone {
    DeleteDone { deleted: done.deleted, previous: Vec::new() }
}

fn txn_without_values(txn: &TxnDone) -> TxnDone {
    let strip = |result: &TxnResult| match result {
        TxnResult::Range(range) => {
            TxnResult::Range(RangeDone { kvs: Vec::new(), more: range.more, count: range.count })
        }
        TxnResult::Put(put) => TxnResult::Put(PutDone { previous: None, ..put.clone() }),
        TxnResult::Delete(delete) => TxnResult::Delete(delete_without_values(delete)),
        TxnResult::Txn(txn) => TxnResult::Txn(txn_without_values(txn)),
    };
    TxnDone { succeeded: txn.succeeded, results: txn.results.iter().map(strip).collect() }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Open reads the records of acknowledged requests too.
    #[test]
    fn acknowledged_requests_count_though_they_are_not_kept() {
        let mut window = Window::default();
        window.set_bounds(100, 4, usize::MAX);
        let mut head = Head::default();
        for sequence in 1..=6u64 {
            let answer = Bytes::from_static(b"answer");
            let client = ClientId::new(7).unwrap();
            let index = sequence.div_ceil(2);
            window.take(index, Revision(2), &RequestEntry { client, sequence, lowest: sequence, answer });
            window.forget(index, &mut head);
            assert_eq!(window.dump().len(), 1);
        }
        assert_eq!((head.forgotten_index, window.entries.len(), window.requests), (1, 2, 4));
    }
}
