//! Packs events into messages that are ready to be sent.
//!
//! Invariants:
//! - Events of one revision are in one message, or in fragments. All fragments but the last one say that more follow.
//! - A message ends with the first revision that brings it over [`MESSAGE_BYTES_MAX`]. A fragment is smaller than
//!   [`FRAGMENT_BYTES_MAX`], unless a single event is larger.
//! - The events of a message are the same bytes, whether their encoding is shared or not.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::{BufMut as _, Bytes, BytesMut};
use prost::Message;
use quorate_member::watch::{Encoded, MatchedRevision, Published};
use quorate_proto::Revision;
use quorate_state::flaw::Flaw;

use super::WatchApi;
use crate::requests::limits::FRAGMENT_BYTES_MAX;

/// A message gets no further revision once its events have this size. For a slow client, one message waits in memory.
const MESSAGE_BYTES_MAX: usize = 32 << 10;
/// The largest message, even without fragments. gRPC has 32 bits for the length of a message.
const UNFRAGMENTED_BYTES_MAX: usize = 1 << 30;
/// The encoding of a revision with more changes is not shared. A watch that wants one of them would have to encode all
/// others.
const SHARED_CHANGES_MAX: usize = 1_024;
/// gRPC's prefix of each message: a flag for compression, and the length.
const PREFIX_BYTES: usize = 5;

/// Encoded messages that wait to be sent. The head of a large message may come apart from its events.
pub type Frames = VecDeque<Bytes>;

/// The tag byte before each element of a repeated message field.
pub const fn field_of_messages(number: u8) -> u8 {
    assert!(number < 16, "larger numbers take two bytes");
    number << 3 | 2
}

pub fn frame(message: &impl Message) -> Bytes {
    with_events(message, &[])
}

/// Packs events for one watch.
pub fn pack<D: WatchApi>(api: &mut D, tag: u64, items: Vec<MatchedRevision>, fragments: bool, frames: &mut Frames) {
    let is_alone = items.len() == 1;
    let bytes_max = if fragments { FRAGMENT_BYTES_MAX } else { UNFRAGMENTED_BYTES_MAX };
    let mut packing = Packing { api, tag, bytes_max, frames, events: BytesMut::new(), last: Revision::ZERO };
    for picked in items {
        let stands_alone = is_alone || picked.item.bytes >= MESSAGE_BYTES_MAX;
        if stands_alone || packing.events.len() >= MESSAGE_BYTES_MAX {
            packing.close(false);
        }
        if !(stands_alone && packing.add_whole(&picked)) {
            packing.add(&picked);
        }
    }
    packing.close(false);
}

struct Packing<'a, D> {
    api: &'a mut D,
    tag: u64,
    bytes_max: usize,
    frames: &'a mut Frames,
    /// The encoded events of the open message.
    events: BytesMut,
    /// The revision of the last of these events.
    last: Revision,
}

impl<D: WatchApi> Packing<'_, D> {
    /// Adds a whole revision without a copy, if it can. No message may be open.
    fn add_whole(&mut self, picked: &MatchedRevision) -> bool {
        if picked.changes.len() != picked.item.changes.len() || Flaw::TornTransaction.is_planted() {
            return false;
        }
        let Some(encoded) = self.shared(picked) else { return false };
        let revision = self.api.header_revision(self.tag, picked.item.revision);
        let fits = |message: &&Bytes| message.len() <= self.bytes_max || picked.changes.len() == 1;
        if let Some(message) = encoded.message(self.tag, revision).filter(fits) {
            self.frames.push_back(message.clone());
        } else if picked.changes.len() == 1 && picked.item.bytes >= MESSAGE_BYTES_MAX {
            // The budget of events counts a large value once, so no stream may copy it.
            let (head, events) = (self.api.head(self.tag, revision, false), encoded.events());
            self.frames.extend([begun(&head, events.len(), 0).freeze(), events]);
        } else {
            return false;
        }
        true
    }

    fn add(&mut self, picked: &MatchedRevision) {
        let shared = self.shared(picked);
        let MatchedRevision { item, changes, previous } = picked;
        let mut previous = previous.iter().cloned();
        for at in changes.iter().copied() {
            if let Some(bytes) = shared.and_then(|shared| shared.event(at)) {
                self.make_room(bytes.len(), item.revision);
                self.events.extend_from_slice(bytes);
            } else if let Some(change) = item.changes.get(at as usize) {
                let event = D::event(change, item.revision, previous.next().flatten());
                self.make_room(event.encoded_len(), item.revision);
                put_event::<D>(&event, &mut self.events);
            }
            self.last = item.revision;
            if Flaw::TornTransaction.is_planted() {
                self.close(false);
            }
        }
    }

    /// The shared encoding of this revision. `None` for a revision that was read from history for this stream alone.
    fn shared<'p>(&self, picked: &'p MatchedRevision) -> Option<&'p Encoded> {
        let item = &picked.item;
        let is_shared = picked.previous.is_empty() && item.changes.len() <= SHARED_CHANGES_MAX;
        if !is_shared || Arc::strong_count(item) == 1 {
            return None;
        }
        Some(item.encoded(D::WIRE, || encode(&*self.api, self.tag, item)))
    }

    fn make_room(&mut self, bytes: usize, revision: Revision) {
        if self.events.len() + bytes > self.bytes_max {
            self.close(self.last == revision);
        }
    }

    /// Ends the open message, if there is one.
    fn close(&mut self, fragment: bool) {
        if self.events.is_empty() {
            return;
        }
        let revision = self.api.header_revision(self.tag, self.last);
        let head = self.api.head(self.tag, revision, fragment);
        self.frames.push_back(with_events(&head, &self.events));
        self.events.clear();
    }
}

/// Encodes a message with all changes of a revision.
fn encode<D: WatchApi>(api: &D, tag: u64, item: &Published) -> Encoded {
    let head = api.head(tag, item.revision, false);
    let mut message = BytesMut::with_capacity(PREFIX_BYTES + head.encoded_len() + item.bytes);
    message.put_bytes(0, PREFIX_BYTES);
    put(&head, &mut message);
    let mut bounds = Vec::with_capacity(item.changes.len() + 1);
    bounds.push(message.len());
    for change in &item.changes {
        put_event::<D>(&D::event(change, item.revision, None), &mut message);
        bounds.push(message.len());
    }
    let prefix = prefix(message.len() - PREFIX_BYTES);
    message[..PREFIX_BYTES].copy_from_slice(&prefix);
    Encoded::new(message.freeze(), tag, item.revision, bounds.into())
}

fn with_events(head: &impl Message, events: &[u8]) -> Bytes {
    let mut message = begun(head, events.len(), events.len());
    message.extend_from_slice(events);
    message.freeze()
}

/// A message up to its events, which have `event_bytes`. The buffer can take `spare_bytes` more.
fn begun(head: &impl Message, event_bytes: usize, spare_bytes: usize) -> BytesMut {
    let head_bytes = head.encoded_len();
    let mut message = BytesMut::with_capacity(PREFIX_BYTES + head_bytes + spare_bytes);
    message.extend_from_slice(&prefix(head_bytes + event_bytes));
    put(head, &mut message);
    message
}

fn prefix(bytes: usize) -> [u8; PREFIX_BYTES] {
    let Ok(bytes) = u32::try_from(bytes) else { unreachable!("a message of {bytes} bytes was split") };
    let [a, b, c, d] = bytes.to_be_bytes();
    [0, a, b, c, d]
}

fn put_event<D: WatchApi>(event: &D::Event, buffer: &mut BytesMut) {
    buffer.put_u8(D::EVENTS_FIELD);
    let written = event.encode_length_delimited(buffer);
    assert!(written.is_ok(), "the buffer grows");
}

fn put(message: &impl Message, buffer: &mut BytesMut) {
    let written = message.encode(buffer);
    assert!(written.is_ok(), "the buffer grows");
}

#[cfg(test)]
mod tests;
