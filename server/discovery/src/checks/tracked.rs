//! A check as a member makes it: its job, and which outcomes need a write.

use std::time::Duration;

use futures::future::AbortHandle;
use quorate_services::check::NOT_CHECKED;
use quorate_services::document::note;
use quorate_services::{Check, CheckState, Health, Outcome};
use tokio::time::Instant;

use super::jobs::Job;
use super::witnesses::without_witnesses;

#[derive(Debug, Clone)]
pub struct TrackedCheck {
    /// The check as its document has it.
    pub check: Check,
    /// The job for this check that runs or waits.
    pub job: Option<AbortHandle>,
    /// The last probe of this member got no answer.
    pub was_silent: bool,
    pub due: Instant,
    pub state: CheckState,
    in_maintenance: bool,
}

impl TrackedCheck {
    pub fn new(check: Check, due: Instant, now: Instant) -> Self {
        let mut state = CheckState::default();
        state.set_status(check.status, now);
        Self { was_silent: check.silent, check, job: None, due, state, in_maintenance: false }
    }

    /// Takes the result from a document that was written.
    pub fn update(&mut self, check: Check, now: Instant) {
        self.state.set_status(check.status, now);
        self.check = check;
    }

    /// An instance in maintenance is not removed. The time until its removal starts again afterwards.
    pub fn set_maintenance(&mut self, in_maintenance: bool, now: Instant) {
        if std::mem::replace(&mut self.in_maintenance, in_maintenance) && !in_maintenance {
            self.state.excuse(Duration::MAX, now);
        }
    }

    /// Whether the next failure makes or keeps the check critical.
    pub fn is_at_stake(&self) -> bool {
        self.state.failures_in_a_row().saturating_add(1) >= self.check.failures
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
        let enough = self.state.count(&self.check, status).is_some();
        // A check is critical until it is made. Its first failure gives the reason.
        let unexplained = self.check.note.is_empty() || self.check.note == NOT_CHECKED;
        let explains = status == Health::Critical && self.check.status == Health::Critical && unexplained;
        let confirms = status == self.check.status && self.check.note == NOT_CHECKED;
        let (is_news, note) =
            (explains || confirms || enough && (status != self.check.status || self.check.silent), note(&text));
        let has_new_reason =
            status == self.check.status && without_witnesses(&note) != without_witnesses(&self.check.note);
        (is_news || has_new_reason && status != Health::Passing && self.state.admits_reason(Instant::now()))
            .then_some((status, note))
    }

    /// The time at which the instance is removed.
    pub fn removal(&self) -> Option<Instant> {
        self.state.removal(&self.check).filter(|_| !self.in_maintenance)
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

    #[tokio::test(start_paused = true)]
    async fn a_new_reason_is_written_at_once_and_then_once_a_minute() {
        let mut check = tracked(1, 1, Health::Critical);
        let mut write_after = |reason: &str| check.count(Outcome::Fail(reason.to_owned())).map(|(_, note)| note);
        assert_eq!(write_after("once (probed by a, b)"), None);
        assert_eq!(write_after("HTTP 404").as_deref(), Some("HTTP 404"));
        assert_eq!(write_after("HTTP 500"), None);
        tokio::time::advance(Duration::from_mins(1)).await;
        assert_eq!(write_after("HTTP 500").as_deref(), Some("HTTP 500"));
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
