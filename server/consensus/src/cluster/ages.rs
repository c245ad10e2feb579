//! How long ago revisions were committed. History is compacted by this age, and nodes with a time to live end by it.
//!
//! Each member notes when it first sees a revision. It saves its notes, and gets those of the others when it starts. So ages
//! outlast elections, restarts and the replacement of members.
//!
//! Invariants:
//! - An age is never too high. Only monotonic clocks measure it, so no wall clock deletes anything.
//! - Time in which no member runs does not count.
//! - Notes rise in revision and in time. Older ones are further apart, so ten years take fewer than 2 000.
//!
//! Example: with the notes (revision 10, 60 s ago) and (20, 5 s ago), revision 7 has the age 60 s, 11 has 5 s, and 21 has 0.

use std::convert::Infallible;
use std::time::Duration;

use quorate_proto::Revision;
use quorate_proto::peer::RevisionAge;
use tokio::time::{Instant, sleep};

use crate::Consensus;

/// A young age is too low by at most this much.
const NOTE_PAUSE: Duration = Duration::from_millis(250);
/// An old age is too low by at most one part in this many.
const PRECISION: i64 = 50;

#[derive(Debug, Clone)]
pub struct RevisionAges {
    began: Instant,
    notes: Vec<AgeNote>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct AgeNote {
    /// The time since `began`. Negative for notes from before this start.
    seen_ms: i64,
    revision: Revision,
}

impl Consensus {
    /// A copy of this member's notes.
    pub fn ages(&self) -> RevisionAges {
        self.parts.ages.lock().clone()
    }

    /// Works until the member stops.
    pub(crate) async fn note_ages(self) -> Result<(), Infallible> {
        loop {
            sleep(NOTE_PAUSE).await;
            let revision = self.applied_now().revision;
            self.parts.ages.lock().add(&[RevisionAge { revision, age_ms: 0 }]);
        }
    }
}

impl Default for RevisionAges {
    fn default() -> Self {
        Self { began: Instant::now(), notes: Vec::new() }
    }
}

impl RevisionAges {
    pub fn age_ms(&self, revision: Revision) -> i64 {
        let covering = self.notes.get(self.notes.partition_point(|note| note.revision < revision));
        covering.map_or(0, |note| self.now_ms().saturating_sub(note.seen_ms))
    }

    /// The newest revision that has this age, or zero.
    pub fn newest_of_age(&self, age: Duration) -> Revision {
        let until_ms = self.now_ms() - i64::try_from(age.as_millis()).unwrap_or(i64::MAX);
        self.notes.iter().rfind(|note| note.seen_ms < until_ms).map_or(Revision::ZERO, |note| note.revision)
    }

    pub(crate) fn list(&self) -> Vec<RevisionAge> {
        let now_ms = self.now_ms();
        let age =
            |note: &AgeNote| RevisionAge { revision: note.revision.get(), age_ms: now_ms.saturating_sub(note.seen_ms) };
        self.notes.iter().map(age).collect()
    }

    /// Takes ages from any source. The higher age of a revision counts.
    pub(crate) fn add(&mut self, ages: &[RevisionAge]) {
        let (now_ms, mut all) = (self.now_ms(), std::mem::take(&mut self.notes));
        all.extend(
            ages.iter().map(|age| AgeNote { seen_ms: now_ms - age.age_ms.max(0), revision: Revision(age.revision) }),
        );
        all.sort_unstable();
        for note in all {
            let gap_ms_max = now_ms.saturating_sub(note.seen_ms) / PRECISION;
            match &mut self.notes[..] {
                [.., last] if note.revision <= last.revision => {}
                [.., before, last] if note.seen_ms.saturating_sub(before.seen_ms) <= gap_ms_max => *last = note,
                _ => self.notes.push(note),
            }
        }
    }

    fn now_ms(&self) -> i64 {
        i64::try_from(self.began.elapsed().as_millis()).unwrap_or(i64::MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn few_notes_give_each_age_closely_and_never_too_high() {
        const LAST: i64 = 5_000;
        let mut ages = RevisionAges::default();
        for revision in 1..=LAST {
            tokio::time::advance(Duration::from_secs(1)).await;
            ages.add(&[RevisionAge { revision, age_ms: 0 }]);
            if revision % 700 == 0 {
                // A restart.
                let saved = std::mem::take(&mut ages).list();
                ages.add(&[RevisionAge { revision, age_ms: 0 }]);
                ages.add(&saved);
            }
        }
        assert!(ages.notes.len() < 500, "{}", ages.notes.len());
        for revision in 1..=LAST {
            let (age_ms, true_ms) = (ages.age_ms(Revision(revision)), (LAST - revision) * 1_000);
            assert!((true_ms - true_ms / PRECISION..=true_ms).contains(&age_ms), "{age_ms} for {true_ms}");
        }
        assert_eq!(ages.age_ms(Revision(LAST + 1)), 0);
        assert_eq!(ages.newest_of_age(Duration::from_millis(9_500)), Revision(LAST - 10));
        assert_eq!(ages.newest_of_age(Duration::MAX), Revision::ZERO);
    }
}
