//! A point in the history of the store, which orders replies and node events.

use quorate_proto::Revision;
use quorate_state::store::Read;
use quorate_state::view::View;

use crate::Member;

/// Neither number alone orders everything: a log entry has many revisions, and some changes of nodes make no revision.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Position {
    pub log_index: u64,
    pub revision: Revision,
}

impl Position {
    /// It includes all others.
    pub const END: Self = Self { log_index: u64::MAX, revision: Revision(i64::MAX) };

    pub fn of<R: Read>(view: &View<R>) -> Self {
        Self { log_index: view.log_index(), revision: view.revision() }
    }

    /// Whether the state at this position shows a change that happened at `other`.
    pub fn includes(self, other: Self) -> bool {
        other.log_index <= self.log_index && other.revision <= self.revision
    }

    /// The first position that includes both.
    #[must_use]
    pub fn or_later(self, other: Self) -> Self {
        Self { log_index: self.log_index.max(other.log_index), revision: self.revision.max(other.revision) }
    }
}

impl Member {
    /// How far this member has applied its log, and has queued the node events.
    pub fn position(&self) -> Position {
        let mark = self.consensus.applied_now();
        Position { log_index: mark.next_index.saturating_sub(1), revision: Revision(mark.revision) }
    }
}
