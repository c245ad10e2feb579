//! Results of callers during pauses of the leader: counts, and violations with their evidence.
//!
//! Invariants:
//! - The Go program of `tests/conformance/go` prints the same structure as JSON.

use std::collections::BTreeMap;

use serde::Deserialize;

/// The results of one trial.
#[derive(Debug, Default, Deserialize)]
pub struct Findings {
    /// The number of pauses.
    #[serde(default)]
    pub pauses: usize,
    /// The number of violations of each rule.
    pub violations: BTreeMap<String, usize>,
    pub evidence: Vec<String>,
    #[serde(flatten)]
    pub calls: BTreeMap<String, Tally>,
}

#[derive(Debug, Default, Deserialize)]
pub struct Tally {
    pub answered: usize,
    /// Calls that ended with an error.
    pub failed: usize,
    /// Calls that the Go client sent more than once.
    #[serde(default)]
    pub repeated: usize,
    /// Errors that the Go client received, including those after which it repeated the call.
    #[serde(default)]
    pub errors: BTreeMap<String, usize>,
}

impl Findings {
    /// Adds the results of another trial, which has other kinds of calls.
    pub fn add(&mut self, other: Self) {
        self.pauses += other.pauses;
        self.evidence.extend(other.evidence);
        self.calls.extend(other.calls);
        for (rule, count) in other.violations {
            *self.violations.entry(rule).or_default() += count;
        }
    }

    pub(crate) fn count(&mut self, kind: &str, answered: bool) {
        let tally = self.calls.entry(kind.to_owned()).or_default();
        if answered { tally.answered += 1 } else { tally.failed += 1 }
    }

    pub(crate) fn violated(&mut self, rule: &str, details: &str) {
        *self.violations.entry(rule.to_owned()).or_default() += 1;
        self.evidence.push(format!("{rule}: {details}"));
    }

    /// Notes that a read returned an older revision than one that was acknowledged before it started.
    pub(crate) fn missed(&mut self, reader: &str, key: &str, acknowledged: i64, found: i64) {
        let details = format!(
            "{key}: revision {acknowledged} was acknowledged before the read began, which returned revision {found}"
        );
        self.violated(&format!("{reader} missed an acknowledged write"), &details);
    }
}
