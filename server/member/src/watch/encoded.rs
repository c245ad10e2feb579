//! The events of a revision as one API encodes them. The first stream that sends them encodes them for all others.
//!
//! In most streams the ids of watches begin with the same number. So not only the events but whole messages are equal,
//! and streams share them without a copy.
//!
//! Invariants:
//! - All changes of the revision are included, in order, without previous values.
//! - Only streams whose message would have the same header share a message. Its Raft term may be older.

use bytes::Bytes;
use quorate_proto::Revision;

/// The APIs that encode events.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Wire {
    Native,
    Etcd,
}

/// The number of variants of [`Wire`].
pub const WIRES: usize = 2;

#[derive(Debug)]
pub struct Encoded {
    message: Bytes,
    tag: u64,
    revision: Revision,
    bounds: Box<[usize]>,
}

impl Encoded {
    /// A message whose header has `tag` and `revision`. Its events begin at the first of `bounds`, and end at the
    /// others.
    ///
    /// # Panics
    /// If bytes follow the last event.
    pub fn new(message: Bytes, tag: u64, revision: Revision, bounds: Box<[usize]>) -> Self {
        assert!(bounds.last() == Some(&message.len()), "the last event ends the message");
        Self { message, tag, revision, bounds }
    }

    /// The whole message, if its header has this tag and revision.
    pub fn message(&self, tag: u64, revision: Revision) -> Option<&Bytes> {
        (self.tag == tag && self.revision == revision).then_some(&self.message)
    }

    /// All encoded events, without a copy.
    pub fn events(&self) -> Bytes {
        self.message.slice(self.bounds.first().copied().unwrap_or_default()..)
    }

    /// One encoded event.
    pub fn event(&self, change: u32) -> Option<&[u8]> {
        let bounds = self.bounds.get(change as usize..)?;
        self.message.get(*bounds.first()?..*bounds.get(1)?)
    }
}
