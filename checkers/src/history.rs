//! What clients saw of a cluster: the plain data that every checker reads.
//!
//! A recorder (a simulation, a test with real processes, `quorate-chaos`) fills a [`History`]. A history can be written
//! as lines of JSON, one [`Record`] each, and read again.
//!
//! Invariants:
//! - Nothing here knows a cluster, a client, a clock or a network.
//! - All moments come from one clock that never goes back, in µs. Only the checker of leases compares durations.
//! - An operation starts at `invoked`, before anything leaves the client, and ends at `completed`, after its response
//!   has arrived. An unsure recorder notes an earlier start or a later end, which only makes the checks weaker.

use std::io::{BufRead, Write};

use serde::{Deserialize, Serialize};

mod elections;
mod facts;
mod octets;
mod operation;

pub use elections::{ElectionEvent, ElectionFact, Leader, LeaderOutcome};
pub use facts::{
    Child, Compaction, Digest, Directory, DirectoryStat, Hold, HoldMode, LeaseEvent, LeaseFact, LockDelay, RightEvent,
    RightFact,
};
pub use octets::Octets;
pub use operation::{
    Action, ActionResult, Compare, Input, Operation, Outcome, Relation, RequestId, Response, Span, Target, Txn,
};

/// A moment in µs, on the one clock of the history.
pub type Moment = u64;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct History {
    /// All keys before the first operation. `None` is an empty store at revision 1.
    pub start: Option<Snapshot>,
    pub operations: Vec<Operation>,
    pub watches: Vec<Watch>,
    /// Every change in a range of revisions, read after the run.
    pub log: Option<ChangeLog>,
    /// All keys, read after the run.
    pub end: Option<Snapshot>,
    pub leases: Vec<LeaseFact>,
    /// The highest revision up to which a client asked to compact; 0: no client did.
    pub compacted: i64,
    pub compactions: Vec<Compaction>,
    /// When new leaders started.
    pub leaders: Vec<Moment>,
    /// Holds of locks, and attempts to get one.
    pub holds: Vec<Hold>,
    pub elections: Vec<ElectionFact>,
    /// Changes of a right, and calls that needed it.
    pub rights: Vec<RightFact>,
    pub digests: Vec<Digest>,
    /// Listings and records of directories.
    pub directories: Vec<Directory>,
    /// Keys that also change without a recorded operation, such as those of locks. Checkers of writes skip them.
    pub unrecorded: Vec<Span>,
    /// The clocks of members ran faster than that of the history by at most this many millionths.
    pub clock_gain_ppm: u64,
}

/// One line of a written history. Each variant is a field of [`History`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Record {
    Start(Snapshot),
    Operation(Operation),
    Watch(Watch),
    Log(ChangeLog),
    End(Snapshot),
    Lease(LeaseFact),
    Compacted(i64),
    Compaction(Compaction),
    Leader(Moment),
    Hold(Hold),
    Election(ElectionFact),
    Right(RightFact),
    Digest(Digest),
    Directory(Directory),
    #[serde(rename = "others")]
    Unrecorded(Span),
    ClockGainPpm(u64),
}

/// All keys at a revision.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Snapshot {
    pub revision: i64,
    pub keys: Vec<Kv>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Kv {
    pub key: Octets,
    /// The value, or a hash of it if the history hashes all values.
    pub value: Octets,
    /// The revision that created the key.
    pub create_revision: i64,
    /// The revision that changed the key last.
    pub mod_revision: i64,
    pub version: i64,
    /// 0: none.
    pub lease: i64,
}

/// One watch and the messages that it received, in order.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Watch {
    pub name: String,
    pub span: Span,
    /// The first revision that the client asked for; 0: the first after the watch was created.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub start: i64,
    /// The client asked for previous values.
    #[serde(default)]
    pub previous: bool,
    #[serde(default)]
    pub no_puts: bool,
    #[serde(default)]
    pub no_deletes: bool,
    #[serde(rename = "told")]
    pub messages: Vec<WatchMessage>,
}

impl Watch {
    /// A watch of all events from `start`, without a message yet.
    pub fn new(name: String, span: Span, start: i64) -> Self {
        Self { name, span, start, previous: false, no_puts: false, no_deletes: false, messages: Vec::new() }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum WatchMessage {
    /// The watch exists. The store is at this revision.
    Created(i64),
    Events {
        /// The revision of the store in the message's header; 0: none.
        #[serde(default, skip_serializing_if = "is_zero")]
        revision: i64,
        events: Vec<Event>,
        /// The next message continues the last revision.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        fragment: bool,
    },
    /// The watch has received everything up to this revision.
    Progress(i64),
    /// The stream broke, and the client resumed the watch.
    Resumed,
    /// The watch ended: its next revision was compacted, as is everything before this one.
    Compacted(i64),
}

/// A change as a watch receives it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Event {
    #[serde(flatten)]
    pub change: Change,
    /// The key before the change, if the message has it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub previous: Option<Kv>,
}

/// A change of one key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Change {
    /// The new state of the key. `mod_revision` is the revision of the change.
    Put(Kv),
    Delete {
        key: Octets,
        revision: i64,
    },
}

/// Every change from one revision to another.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangeLog {
    /// The first revision, included.
    pub from: i64,
    /// The last revision, included. The store was at it when the log was read.
    pub to: i64,
    pub changes: Vec<Change>,
}

impl Change {
    pub fn key(&self) -> &Octets {
        match self {
            Self::Put(kv) => &kv.key,
            Self::Delete { key, .. } => key,
        }
    }

    pub fn revision(&self) -> i64 {
        match self {
            Self::Put(kv) => kv.mod_revision,
            Self::Delete { revision, .. } => *revision,
        }
    }
}

impl History {
    /// Whether the key also changes without a recorded operation.
    pub(crate) fn is_unrecorded(&self, key: &Octets) -> bool {
        self.unrecorded.iter().any(|span| span.contains(key))
    }

    /// The shortest time in which a member's clock can count `ms`, in µs.
    pub(crate) fn shortest_us(&self, ms: u64) -> u64 {
        let us = u128::from(ms) * 1_000_000_000 / (1_000_000 + u128::from(self.clock_gain_ppm));
        u64::try_from(us).unwrap_or(u64::MAX)
    }

    fn add(&mut self, record: Record) {
        match record {
            Record::Start(snapshot) => self.start = Some(snapshot),
            Record::Operation(operation) => self.operations.push(operation),
            Record::Watch(watch) => self.watches.push(watch),
            Record::Log(log) => self.log = Some(log),
            Record::End(snapshot) => self.end = Some(snapshot),
            Record::Lease(fact) => self.leases.push(fact),
            Record::Compacted(revision) => self.compacted = self.compacted.max(revision),
            Record::Compaction(compaction) => self.compactions.push(compaction),
            Record::Leader(moment) => self.leaders.push(moment),
            Record::Hold(hold) => self.holds.push(hold),
            Record::Election(fact) => self.elections.push(fact),
            Record::Right(fact) => self.rights.push(fact),
            Record::Digest(digest) => self.digests.push(digest),
            Record::Directory(directory) => self.directories.push(directory),
            Record::Unrecorded(span) => self.unrecorded.push(span),
            Record::ClockGainPpm(gain) => self.clock_gain_ppm = gain,
        }
    }

    /// Writes the history as lines of JSON.
    pub fn write(&self, mut to: impl Write) -> std::io::Result<()> {
        let mut line = |record: Record| {
            serde_json::to_writer(&mut to, &record)?;
            to.write_all(b"\n")
        };
        self.start.iter().cloned().map(Record::Start).try_for_each(&mut line)?;
        self.operations.iter().cloned().map(Record::Operation).try_for_each(&mut line)?;
        self.watches.iter().cloned().map(Record::Watch).try_for_each(&mut line)?;
        self.log.iter().cloned().map(Record::Log).try_for_each(&mut line)?;
        self.end.iter().cloned().map(Record::End).try_for_each(&mut line)?;
        let compacted = Some(self.compacted).filter(|revision| *revision != 0);
        compacted.into_iter().map(Record::Compacted).try_for_each(&mut line)?;
        self.compactions.iter().cloned().map(Record::Compaction).try_for_each(&mut line)?;
        self.leases.iter().cloned().map(Record::Lease).try_for_each(&mut line)?;
        self.leaders.iter().copied().map(Record::Leader).try_for_each(&mut line)?;
        self.holds.iter().cloned().map(Record::Hold).try_for_each(&mut line)?;
        self.elections.iter().cloned().map(Record::Election).try_for_each(&mut line)?;
        self.rights.iter().cloned().map(Record::Right).try_for_each(&mut line)?;
        self.digests.iter().cloned().map(Record::Digest).try_for_each(&mut line)?;
        self.directories.iter().cloned().map(Record::Directory).try_for_each(&mut line)?;
        self.unrecorded.iter().cloned().map(Record::Unrecorded).try_for_each(&mut line)?;
        let gain = Some(self.clock_gain_ppm).filter(|gain| *gain != 0);
        gain.into_iter().map(Record::ClockGainPpm).try_for_each(&mut line)?;
        to.flush()
    }

    /// Reads lines of JSON. An error names the line.
    pub fn read(from: impl BufRead) -> std::io::Result<Self> {
        let mut history = Self::default();
        for (number, line) in from.lines().enumerate() {
            let line = line?;
            if !line.trim().is_empty() {
                let wrong = |error| std::io::Error::other(format!("line {}: {error}", number + 1));
                history.add(serde_json::from_str(&line).map_err(wrong)?);
            }
        }
        Ok(history)
    }
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde passes a reference")]
fn is_zero(number: &i64) -> bool {
    *number == 0
}

#[cfg(test)]
mod tests;
