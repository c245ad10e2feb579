//! Holds back the notice of a commit if the next entry is likely to follow soon.
//!
//! After each commit, openraft sends the followers an append without entries, so that they apply what is committed.
//! The next entry carries the same information. When one caller writes one key after the other, that entry follows
//! within a millisecond. Without the extra notice, the followers apply while the leader waits for its disk, and not
//! while it answers the caller. Where members share processors, a single caller then writes about a tenth more.
//!
//! Invariants:
//! - A notice is held for [`HOLD_MAX`] at most.
//! - A notice is held only after entries have followed soon several times. One wrong guess starts the count again. So a
//!   program that writes again only after a follower has applied its last write waits seldom.
//! - No notice is held from a follower with readers. A lock waiter there learns only from the notice that it holds.

use std::time::Duration;

use openraft::raft::AppendEntriesRequest;
use tokio::time::Instant;

use crate::types::TypeConfig;

const HOLD_MAX: Duration = Duration::from_millis(2);
/// An entry follows soon if it comes within this time after a notice.
const SOON: Duration = Duration::from_micros(1_500);
/// Notices are held after this many more entries came soon than late.
const EXPERIENCE: u32 = 8;
const EXPERIENCE_MAX: u32 = 16;

type Append = AppendEntriesRequest<TypeConfig>;

/// The commit notices to one follower.
#[derive(Default)]
pub struct CommitNotices {
    held: Option<Append>,
    /// The time of the last notice, unless an entry has followed.
    noticed: Option<Instant>,
    experience: u32,
}

impl CommitNotices {
    /// Takes the next append, and returns what to send now. `None`: the notice is held.
    pub fn next(&mut self, append: Append, may_hold: bool) -> Option<Append> {
        // A newer append says all that a held notice says.
        self.held = None;
        if append.entries.is_empty() {
            self.noticed.get_or_insert_with(Instant::now);
            if !may_hold || self.experience < EXPERIENCE {
                return Some(append);
            }
            self.held = Some(append);
            return None;
        }
        if let Some(noticed) = self.noticed.take() {
            let is_soon = noticed.elapsed() <= SOON;
            self.experience = if is_soon { self.experience + 1 } else { self.experience.saturating_sub(2) };
            self.experience = self.experience.min(EXPERIENCE_MAX);
        }
        Some(append)
    }

    /// When to send the held notice.
    pub fn due(&self) -> Option<Instant> {
        self.noticed.filter(|_| self.held.is_some()).map(|noticed| noticed + HOLD_MAX)
    }

    /// The held notice, for which no entry has come in time.
    pub fn release(&mut self) -> Option<Append> {
        let held = self.held.take()?;
        self.experience = 0;
        Some(held)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::{Entry, EntryPayload, Vote, log_id};

    fn append(entry: Option<u64>) -> Append {
        let blank = |index| Entry { log_id: log_id(1, index), payload: EntryPayload::Blank };
        let entries = entry.map(blank).into_iter().collect();
        Append { vote: Vote::new(1, 1), prev_log_id: None, entries, leader_commit: None }
    }

    /// Sends a notice and then an entry, several times. Returns how many of the notices were held.
    async fn writes(notices: &mut CommitNotices, count: usize, gap: Duration) -> usize {
        let mut held = 0;
        for index in 0..count {
            held += usize::from(notices.next(append(None), true).is_none());
            tokio::time::advance(gap).await;
            assert!(notices.next(append(Some(index as u64)), true).is_some(), "an entry is never held");
            assert_eq!(notices.due(), None, "the entry replaces the notice");
        }
        held
    }

    #[tokio::test(start_paused = true)]
    async fn notices_are_held_while_entries_follow_soon() {
        let mut notices = CommitNotices::default();
        assert_eq!(writes(&mut notices, 20, SOON).await, 20 - EXPERIENCE as usize);
        assert_eq!(writes(&mut notices, 20, SOON * 2).await, 5, "late entries end it");
    }

    #[tokio::test(start_paused = true)]
    async fn a_held_notice_is_sent_in_time_and_the_count_starts_again() {
        let mut notices = CommitNotices::default();
        writes(&mut notices, 8, SOON).await;
        let start = Instant::now();
        assert!(notices.next(append(None), true).is_none());
        assert!(notices.next(append(None), true).is_none(), "a second notice does not delay the first");
        assert_eq!(notices.due(), Some(start + HOLD_MAX));
        assert!(notices.release().is_some());
        assert_eq!((notices.due(), notices.release().is_none()), (None, true));
        assert!(notices.next(append(None), true).is_some());
    }
}
