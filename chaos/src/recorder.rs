//! Records the requests and responses of clients in the form that the checkers read, and the faults of the cluster.
//!
//! Invariants:
//! - `invoked` is taken before anything leaves the client, and an operation is recorded after its response has arrived.
//! - Moments come from one monotonic clock, and no two are equal.

use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use quorate::{Error, ErrorKind, Happened, Reason};
use quorate_checkers::history::{
    ElectionEvent, ElectionFact, History, Hold, Input, LeaseEvent, LeaseFact, Moment, Operation, Outcome, RightEvent,
    RightFact, Span, Watch,
};

/// Clones share their records.
#[derive(Debug, Clone)]
pub struct Recorder {
    began: Instant,
    records: Arc<Mutex<Records>>,
}

#[derive(Debug, Clone, Default)]
pub(crate) struct Records {
    last: Moment,
    pub history: History,
    pub faults: Vec<Fault>,
    pub faulty: Vec<String>,
    pub timed_out: Vec<String>,
}

/// A fault of the cluster that the run caused.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Fault {
    pub name: String,
    pub from: Moment,
    /// `None`: it was never healed.
    pub to: Option<Moment>,
}

impl Default for Recorder {
    fn default() -> Self {
        Self { began: Instant::now(), records: Arc::default() }
    }
}

impl Recorder {
    /// The time since the start in µs, adjusted so that each moment is later than the one before.
    pub fn moment(&self) -> Moment {
        let mut records = self.records.lock();
        let now = u64::try_from(self.began.elapsed().as_micros()).unwrap_or(Moment::MAX);
        records.last = now.max(records.last + 1);
        records.last
    }

    /// Notes that a fault begins. The number is for [`Recorder::over`].
    pub fn fault(&self, name: impl Into<String>) -> usize {
        let from = self.moment();
        let mut records = self.records.lock();
        records.faults.push(Fault { name: name.into(), from, to: None });
        records.faults.len() - 1
    }

    /// Notes that a fault is healed.
    pub fn over(&self, fault: usize) {
        let now = self.moment();
        if let Some(fault) = self.records.lock().faults.get_mut(fault) {
            fault.to = Some(now);
        }
    }

    /// Notes that clients outside this history change these keys too.
    pub fn unrecorded(&self, keys: Span) {
        self.with(|history| history.unrecorded.push(keys));
    }

    pub fn history(&self) -> History {
        self.records.lock().history.clone()
    }

    pub(crate) fn records(&self) -> Records {
        self.records.lock().clone()
    }

    pub(crate) fn with<T>(&self, change: impl FnOnce(&mut History) -> T) -> T {
        change(&mut self.records.lock().history)
    }

    pub(crate) fn operation(&self, client: u64, invoked: Moment, input: Input, outcome: Outcome) {
        let operation = Operation { client, request: None, invoked, completed: self.moment(), input, outcome };
        self.with(|history| history.operations.push(operation));
    }

    pub(crate) fn lease(&self, lease: i64, invoked: Moment, what: LeaseEvent) {
        let fact = LeaseFact { lease, invoked, completed: self.moment(), what };
        self.with(|history| history.leases.push(fact));
    }

    /// Notes that a new leader may have restarted the time of all leases.
    pub(crate) fn leader(&self) {
        let moment = self.moment();
        self.with(|history| history.leaders.push(moment));
    }

    pub(crate) fn watch(&self, watch: Watch) {
        self.with(|history| history.watches.push(watch));
    }

    pub(crate) fn hold(&self, hold: Hold) {
        self.with(|history| history.holds.push(hold));
    }

    /// Records an event of an election, and returns the moment of its response.
    pub(crate) fn election(&self, election: &str, client: u64, invoked: Moment, what: ElectionEvent) -> Moment {
        let completed = self.moment();
        let fact = ElectionFact { election: election.into(), client, invoked, completed, what };
        self.with(|history| history.elections.push(fact));
        completed
    }

    /// Records a change of the right on a directory, or its use.
    pub(crate) fn right(&self, client: u64, directory: &str, invoked: Moment, what: RightEvent) {
        let fact = RightFact { directory: directory.into(), client, invoked, completed: self.moment(), what };
        self.with(|history| history.rights.push(fact));
    }

    /// The outcome of a native call that failed.
    pub(crate) fn failed(&self, error: &Error) -> Outcome {
        self.inspect(error);
        if matches!(error.kind(), ErrorKind::Retry | ErrorKind::RetrySameId) {
            self.records.lock().timed_out.push(error.to_string());
        }
        if error.happened() == Happened::No {
            Outcome::Refused(error.to_string())
        } else {
            Outcome::Unknown(error.to_string())
        }
    }

    /// Notes errors that no member may return, whatever fails around it. A missing right is one of them:
    /// guests, who may lack their right, do not report that here.
    pub(crate) fn inspect(&self, error: &Error) {
        let is_wrong =
            matches!(error.reason(), Some(Reason::Internal | Reason::PermissionDenied | Reason::Unauthenticated));
        if is_wrong || matches!(error, Error::Protocol { .. }) {
            self.faulty(format!("a client received: {error}"));
        }
    }

    pub(crate) fn faulty(&self, what: String) {
        self.records.lock().faulty.push(what);
    }
}

impl Records {
    pub(crate) fn longest_fault(&self) -> Duration {
        let lengths = self.faults.iter().filter_map(|fault| Some(fault.to?.saturating_sub(fault.from)));
        Duration::from_micros(lengths.max().unwrap_or_default())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn moments_increase_and_healed_faults_have_a_length() {
        let recorder = Recorder::default();
        let (one, two) = (recorder.moment(), recorder.moment());
        assert!(one < two);
        let fault = recorder.fault("kill n1");
        assert_eq!(recorder.records().longest_fault(), Duration::ZERO, "it is not healed yet");
        recorder.over(fault);
        assert!(recorder.records().longest_fault() > Duration::ZERO);
        assert_eq!(recorder.records().faults[0].name, "kill n1");
    }
}
