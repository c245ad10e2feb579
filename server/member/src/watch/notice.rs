//! The requests to a [`WatchSession`](super::WatchSession) and its notices.
//!
//! Invariants:
//! - Events are complete revisions: one [`MatchedRevision`] has all changes that a transaction made to the keys of a
//!   watch.

use std::sync::Arc;
use std::time::Duration;

use quorate_base::error::RequestError;
use quorate_proto::Revision;
use quorate_state::outcome::{AccessError, Change, ChangeKind, KeyValue, Rejection, RevisionChanges};
use quorate_state::rules::Breach;
use quorate_state::view::ReadError;
use tokio::time::Instant;

use super::interest::{Interest, Scope, is_recreation};
use super::window::{Published, change_bytes};

#[derive(Debug, Clone)]
pub struct WatchSpec {
    pub interest: Interest,
    /// The first revision to deliver. `None`: the next one.
    pub start: Option<Revision>,
    /// Deliver the value before each change, too.
    pub previous_values: bool,
    /// Leave out the changes that [`in_use`](crate::in_use) counts as no configuration.
    pub configuration_only: bool,
    /// How often to send a mark while nothing matches.
    pub progress_interval: Option<Duration>,
    /// Wait until the store has reached this revision, but not longer than this time.
    pub min_revision: Option<(Revision, Instant)>,
}

impl WatchSpec {
    /// A watch of all changes in a scope.
    pub fn new(scope: Scope, start: Option<Revision>) -> Self {
        let interest = Interest { scope, puts: true, deletes: true };
        Self {
            interest,
            start,
            previous_values: false,
            configuration_only: false,
            progress_interval: None,
            min_revision: None,
        }
    }

    /// Whether the store must be read before the watch gets these changes.
    pub(super) fn needs_store_for(&self, items: &[MatchedRevision]) -> bool {
        let mut changes = items.iter().flat_map(MatchedRevision::matching);
        self.previous_values || self.configuration_only && !changes.all(crate::in_use::is_plainly_configuration)
    }
}

/// A revision with the changes that match a watch.
#[derive(Debug)]
pub struct MatchedRevision {
    /// All changes of the revision.
    pub item: Arc<Published>,
    /// The positions of the matching changes.
    pub changes: Vec<u32>,
    /// The value before each of `changes`. Empty if the watch does not want these.
    pub previous: Vec<Option<KeyValue>>,
}

impl MatchedRevision {
    pub fn matching(&self) -> impl Iterator<Item = &Change> {
        self.changes.iter().filter_map(|at| self.item.changes.get(*at as usize))
    }

    /// The approximate size of its events.
    pub(super) fn bytes(&self) -> usize {
        let previous = self.previous.iter().flatten().map(|kv| kv.key.as_bytes().len() + kv.value.len());
        self.matching().map(change_bytes).chain(previous).sum()
    }

    /// The same revision as a watch with this interest sees it: without puts, a key that was created again is deleted.
    pub(super) fn seen_with(self, interest: &Interest) -> Self {
        if interest.puts || !self.matching().any(is_recreation) {
            return self;
        }
        let as_delete = |change: &Change| match change.kind {
            ChangeKind::Put { .. } => Change { kind: ChangeKind::Delete { lease_ended: false }, ..change.clone() },
            ChangeKind::Delete { .. } => change.clone(),
        };
        let changes: Vec<_> = self.matching().map(as_delete).collect();
        let all = (0..).take(changes.len()).collect();
        let item = Arc::new(Published::new(RevisionChanges { revision: self.item.revision, changes }));
        Self { item, changes: all, previous: self.previous }
    }
}

/// Why a watch has ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum WatchOver {
    Cancelled,
    /// The next revision to deliver is compacted.
    Compacted {
        compacted: Revision,
    },
    /// The client may not watch these keys, or not any longer.
    Refused(AccessError),
    /// The keys have moved to another cluster.
    Moved(Box<Breach>),
    /// This member cannot serve the watch now.
    Unavailable(String),
}

impl WatchOver {
    pub fn contact_lost() -> Self {
        Self::Unavailable("this member has lost contact with the leader; resume at another".to_owned())
    }
}

impl From<RequestError> for WatchOver {
    fn from(error: RequestError) -> Self {
        match error {
            RequestError::Unreadable(ReadError::Compacted { compacted, .. }) => Self::Compacted { compacted },
            RequestError::Rejected(Rejection::Access(refused)) => Self::Refused(refused),
            RequestError::Rejected(Rejection::Rule(refusal)) => Self::Moved(refusal),
            error => Self::Unavailable(error.to_string()),
        }
    }
}

/// `tag` identifies the watch.
#[derive(Debug)]
pub enum WatchNotice {
    Created {
        tag: u64,
        /// The newest revision at that time.
        revision: Revision,
    },
    Events {
        tag: u64,
        items: Vec<MatchedRevision>,
    },
    /// The watch has delivered all changes up to `revision`, inclusive.
    Mark {
        tag: u64,
        revision: Revision,
    },
    /// All watches of the session have delivered all changes up to `revision`, inclusive.
    SessionMark {
        revision: Revision,
    },
    Ended {
        tag: u64,
        over: WatchOver,
    },
}

/// What watches do when the member loses contact with the leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OnContactLoss {
    /// They end, so that the client resumes at another member.
    End,
    Wait,
}
