//! The state of a check at one member: its successes and failures in a row, and since when it is critical.
//!
//! Invariants:
//! - A status changes only after as many equal outcomes in a row as the check requires.

use std::time::Duration;

use futures::future::AbortHandle;
use quorate_services::check::NOT_CHECKED;
use quorate_services::document::note;
use quorate_services::{Check, Health, Outcome};
use tokio::time::Instant;

use super::jobs::Job;

#[derive(Debug, Clone)]
pub struct TrackedCheck {
    /// The check as its document has it.
    pub check: Check,
    /// The job for this check that runs or waits.
    pub job: Option<AbortHandle>,
    /// The last probe of this member got no answer.
    pub was_silent: bool,
    pub due: Instant,
    passes: u32,
    failures: u32,
    critical_since: Option<Instant>,
    in_maintenance: bool,
    /// The document was read again since the last write of this check began.
    is_read_again: bool,
}

impl TrackedCheck {
    pub fn new(check: Check, due: Instant, now: Instant) -> Self {
        let critical_since = (check.status == Health::Critical).then_some(now);
        Self {
            was_silent: check.silent,
            check,
            job: None,
            due,
            passes: 0,
            failures: 0,
            critical_since,
            in_maintenance: false,
            is_read_again: true,
        }
    }

    /// Takes the result from a document that was written.
    pub fn update(&mut self, check: Check, now: Instant) {
        self.is_read_again = true;
        self.critical_since = match (check.status, self.critical_since) {
            (Health::Critical, None) => Some(now),
            (Health::Critical, since) => since,
            _ => None,
        };
        self.check = check;
    }

    /// An instance in maintenance is not removed. The time until its removal starts again afterwards.
    pub fn set_maintenance(&mut self, in_maintenance: bool, now: Instant) {
        if std::mem::replace(&mut self.in_maintenance, in_maintenance) && !in_maintenance {
            self.critical_since = self.critical_since.map(|_| now);
        }
    }

    /// Notes that a job starts, which may write a result, and returns the check for it.
    pub fn start_job(&mut self) -> Check {
        self.is_read_again = false;
        self.check.clone()
    }

    /// Takes the result that a job has written. A document that was read in the meantime is newer or will be followed
    /// by this one.
    pub fn finish_write(&mut self, check: Check, now: Instant) {
        if !self.is_read_again {
            self.update(check, now);
        }
    }

    /// Another member makes this check now.
    pub fn reset(&mut self) {
        (self.passes, self.failures) = (0, 0);
    }

    /// No result could be written for this long, so the time does not count for the removal.
    pub fn excuse(&mut self, outage: Duration, now: Instant) {
        self.critical_since = self.critical_since.map(|since| now.min(since + outage));
    }

    /// Whether the next failure makes or keeps the check critical.
    pub fn is_at_stake(&self) -> bool {
        self.failures.saturating_add(1) >= self.check.failures
            || self.check.status == Health::Critical
            || self.check.silent
    }

    /// Counts an outcome. Returns the write that it needs.
    pub fn write_after(&mut self, outcome: Outcome) -> Option<Job> {
        let is_silence = matches!(outcome, Outcome::Silent(_));
        let (status, note) = self.count(outcome)?;
        // A protection must not list an instance that had failed before, or that has never answered.
        let is_loss = is_silence && (self.check.silent || self.check.status != Health::Critical);
        Some(if is_loss { Job::WriteSilence { note } } else { Job::WriteResult { status, note } })
    }

    /// Counts an outcome. Returns the new status and note if they must be written.
    fn count(&mut self, outcome: Outcome) -> Option<(Health, String)> {
        let (status, text) = match outcome {
            Outcome::Pass => (Health::Passing, String::new()),
            Outcome::Warn(text) => (Health::Warning, text),
            Outcome::Fail(text) | Outcome::Silent(text) => (Health::Critical, text),
        };
        let enough = if status == Health::Critical {
            self.passes = 0;
            self.failures = self.failures.saturating_add(1);
            self.failures >= self.check.failures
        } else {
            self.failures = 0;
            self.passes = self.passes.saturating_add(1);
            self.passes >= self.check.passes
        };
        // A check is critical until it is made. Its first failure gives the reason.
        let unexplained = self.check.note.is_empty() || self.check.note == NOT_CHECKED;
        let explains = status == Health::Critical && self.check.status == Health::Critical && unexplained;
        let confirms = status == self.check.status && self.check.note == NOT_CHECKED;
        (explains || confirms || enough && (status != self.check.status || self.check.silent))
            .then(|| (status, note(&text)))
    }

    /// The time at which the instance is removed.
    pub fn removal(&self) -> Option<Instant> {
        let after = Some(self.check.remove_after_ms).filter(|after_ms| *after_ms > 0 && !self.in_maintenance)?;
        Some(self.critical_since? + Duration::from_millis(after))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tracked(passes: u32, failures: u32, status: Health) -> TrackedCheck {
        let note = "once".to_owned();
        let check = Check { tcp: Some("h:1".to_owned()), passes, failures, status, note, ..Check::default() };
        TrackedCheck::new(check, Instant::now(), Instant::now())
    }

    fn fail() -> Outcome {
        Outcome::Fail("no".to_owned())
    }

    #[test]
    fn the_first_success_of_a_check_that_began_as_passing_clears_its_note() {
        let mut check = tracked(2, 3, Health::Passing);
        check.check.note = NOT_CHECKED.to_owned();
        assert_eq!(check.count(fail()), None);
        assert_eq!(check.count(Outcome::Pass), Some((Health::Passing, String::new())));
    }

    #[test]
    fn a_status_changes_after_enough_outcomes_in_a_row() {
        let mut check = tracked(2, 3, Health::Passing);
        assert_eq!((check.count(fail()), check.count(fail())), (None, None));
        assert_eq!(check.count(Outcome::Pass), None, "the row is broken");
        assert_eq!((check.count(fail()), check.count(fail())), (None, None));
        let written = check.count(fail()).unwrap();
        assert_eq!(written, (Health::Critical, "no".to_owned()));
        check.update(Check { status: written.0, note: written.1, ..check.check.clone() }, Instant::now());
        assert_eq!((check.count(fail()), check.count(Outcome::Pass)), (None, None));
        assert_eq!(check.count(Outcome::Pass), Some((Health::Passing, String::new())));
    }

    #[test]
    fn the_first_failure_of_a_new_check_is_written_at_once() {
        let mut check = tracked(1, 3, Health::Critical);
        check.check.note = NOT_CHECKED.to_owned();
        assert_eq!(check.count(fail()), Some((Health::Critical, "no".to_owned())));
        check.check.note = "no".to_owned();
        assert_eq!(check.count(fail()), None);
        let warning = check.count(Outcome::Warn("busy".to_owned()));
        assert_eq!(warning, Some((Health::Warning, "busy".to_owned())));
    }

    #[test]
    fn what_was_written_does_not_hide_what_was_said_since() {
        let mut check = tracked(1, 1, Health::Passing);
        let lapsed = Check { status: Health::Critical, ..check.start_job() };
        // Two newer documents are read before the job that wrote the first of them ends.
        check.update(lapsed.clone(), Instant::now());
        check.update(Check { status: Health::Passing, ..lapsed.clone() }, Instant::now());
        check.finish_write(lapsed.clone(), Instant::now());
        assert_eq!(check.check.status, Health::Passing);
        // A written document counts even before it is read again.
        assert_eq!(check.start_job().status, Health::Passing);
        check.finish_write(lapsed, Instant::now());
        assert_eq!(check.check.status, Health::Critical);
    }

    #[test]
    fn only_the_silence_of_a_check_that_was_not_critical_is_a_loss() {
        let silent = || Outcome::Silent("late".to_owned());
        assert!(matches!(tracked(1, 1, Health::Warning).write_after(silent()), Some(Job::WriteSilence { .. })));
        assert!(matches!(tracked(1, 1, Health::Passing).write_after(fail()), Some(Job::WriteResult { .. })));
        let mut new = tracked(1, 1, Health::Critical);
        new.check.note = NOT_CHECKED.to_owned();
        assert!(matches!(new.write_after(silent()), Some(Job::WriteResult { .. })));
    }

    #[test]
    fn removal_counts_from_when_it_became_critical() {
        let mut check = tracked(1, 1, Health::Passing);
        check.check.remove_after_ms = 10_000;
        assert_eq!(check.removal(), None);
        let (at, later) = (Instant::now(), Instant::now() + Duration::from_secs(5));
        check.update(Check { status: Health::Critical, ..check.check.clone() }, at);
        check.update(Check { note: "another".to_owned(), ..check.check.clone() }, later);
        assert_eq!(check.removal(), Some(at + Duration::from_secs(10)));
        check.set_maintenance(true, later);
        assert_eq!(check.removal(), None, "not while it is in maintenance");
        check.set_maintenance(false, later);
        assert_eq!(check.removal(), Some(later + Duration::from_secs(10)));
        check.update(Check { status: Health::Passing, ..check.check.clone() }, later);
        assert_eq!(check.removal(), None);
    }
}
