//! The ends of rollouts and the changes of rules, for `quorate log`. An event is no key, so no watch sees it.
//!
//! Invariants:
//! - Events are numbered without a gap, and their revisions never fall. The store has the last [`EVENTS_MAX`].
//! - An event has no value of a key, and no schema. A compaction and a restore leave it alone.
//! - Below state version 9, no event is written.

use std::ops::Range;

use bytes::Bytes;
use quorate_proto::Revision;

use super::{LimitsChange, Pass, ranges_of};
use crate::change_log::Authorship;
use crate::codec::keys::{self, table};
use crate::command::Span;
use crate::draft::Draft;
use crate::history::{self, Bounds};
use crate::outcome::Fault;
use crate::store::{Cursor, KeyRange, Read};
use crate::versions;
use crate::view::View;

/// A page of the log may read all events. This many usually take less than 1 MiB.
pub(super) const EVENTS_MAX: u64 = 5_000;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RuleEvent {
    /// The revision of the store after the command.
    pub revision: Revision,
    pub path: Bytes,
    pub authorship: Authorship,
    pub kind: RuleEventKind,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RuleEventKind {
    /// Only the limits that have changed. A `*` stands for a new schema.
    Set(LimitsChange),
    Deleted,
    RolloutEnded {
        end: RolloutEnd,
        id: u64,
        starter: Authorship,
        step: String,
    },
}

/// The verdict of a rollout. The numbers are stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RolloutEnd {
    Written = 0,
    /// Its own command has ended it.
    Failed = 1,
    Aborted = 2,
    LeaseEnded = 3,
    OvertakenByChange = 4,
    OvertakenByFreeze = 5,
    OvertakenBySchema = 6,
}

impl RolloutEnd {
    pub const ALL: [Self; 7] = [
        Self::Written,
        Self::Failed,
        Self::Aborted,
        Self::LeaseEnded,
        Self::OvertakenByChange,
        Self::OvertakenByFreeze,
        Self::OvertakenBySchema,
    ];
}

/// Counts the dropped events too.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct EventCounts {
    pub all: u64,
    /// In the order of [`RolloutEnd::ALL`].
    pub rollouts: [u64; RolloutEnd::ALL.len()],
}

impl<R: Read> View<R> {
    pub fn event_counts(&self) -> Result<EventCounts, Fault> {
        counts(&self.read)
    }

    /// Visits the events of these revisions whose subtrees overlap a span, the newest first, until `visit` returns false.
    pub fn rule_events(
        &self,
        span: &Span,
        revisions: Range<Revision>,
        mut visit: impl FnMut(RuleEvent) -> Result<bool, Fault>,
    ) -> Result<(), Fault> {
        let asked = history::bounds_of(span);
        let is_asked = |range: &Bounds| asked.iter().any(|other| intersect(range, other));
        let mut cursor = self.read.cursor(KeyRange::new(keys::event(0), vec![table::EVENT + 1]), false);
        cursor.seek_for_prev(&keys::event(u64::MAX));
        while let Some((_, stored)) = cursor.entry() {
            let event = RuleEvent::decode(stored)?;
            if event.revision < revisions.start {
                break;
            }
            if event.revision < revisions.end && ranges_of(&event.path).iter().any(is_asked) && !visit(event)? {
                break;
            }
            cursor.prev();
        }
        Ok(cursor.status()?)
    }
}

impl<S: Read> Draft<'_, S> {
    /// Call it after the command has changed its keys. Nothing may be rejected afterwards.
    pub(super) fn add_event(&mut self, path: Bytes, kind: RuleEventKind, pass: Pass<'_>) -> Result<(), Fault> {
        if self.head.state_version < versions::RULE_EVENTS {
            return Ok(());
        }
        let mut counts = counts(&self.store)?;
        if let RuleEventKind::RolloutEnded { end, .. } = kind {
            counts.rollouts[end as usize] += 1;
        }
        let revision = if self.changes.is_empty() { self.head.revision } else { self.revision() };
        let authorship = Authorship { author: pass.author(), stamp_ms: self.head.stamp_ms };
        self.set_record(keys::event(counts.all), Some(RuleEvent { revision, path, authorship, kind }.encode()));
        if let Some(oldest) = counts.all.checked_sub(EVENTS_MAX) {
            self.set_record(keys::event(oldest), None);
        }
        counts.all += 1;
        self.set_record(keys::EVENT_COUNTS.to_vec(), Some(counts.encode()));
        Ok(())
    }
}

fn counts<R: Read>(read: &R) -> Result<EventCounts, Fault> {
    Ok(read.get(keys::EVENT_COUNTS)?.map(|bytes| EventCounts::decode(&bytes)).transpose()?.unwrap_or_default())
}

fn intersect((start, end): &Bounds, (first, after): &Bounds) -> bool {
    after.as_ref().is_none_or(|after| start < after) && end.as_ref().is_none_or(|end| first < end)
}
