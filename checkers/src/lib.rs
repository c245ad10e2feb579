//! Checkers of recorded histories: pure functions, one file for each guarantee.
//!
//! | file | what it rejects |
//! |---|---|
//! | `linearizable.rs` | responses that no order of the operations explains; the revisions say what the order was |
//! | `search.rs` | the same without trusting any revision, for small histories |
//! | `once.rs` | writes that were applied twice, or acknowledged and lost |
//! | `revisions.rs` | revisions that fall, and key metadata that contradicts itself |
//! | `watches.rs` | events that are missing, repeated, out of order, split or before the start; wrong progress and previous values |
//! | `leases.rs` | leases that end early, or never |
//! | `locks.rs` | two holders at a time, tokens that do not increase, waiters that overtake others, lock delays that end early |
//! | `elections.rs` | two leaders in one term, deposed leaders that still write, observers that see old leaders again |
//! | `digests.rs` | members whose content differs after healing |
//! | `compactions.rs` | reads of compacted revisions |
//! | `rights.rs` | calls that succeed after their right was revoked, or fail while it is granted |
//! | `directories.rs` | directories that do not match the keys |
//! | `fencing.rs` | fenced writes that arrive late or get lost; only the tests of locks use it |
//! | `consul.rs` | answers of Consul's API that no order explains, changes without a cause, and short lock delays |
//! | `zookeeper.rs` | replies, events and writes of sessions out of order, and early expiry; only the simulation uses it |
//!
//! Invariants:
//! - A checker has no network, clock or task. The same history always gives the same [`Verdict`].
//! - Each checker has tests with histories that it must reject.

#![cfg_attr(
    test,
    allow(
        clippy::cast_possible_truncation,
        clippy::cast_possible_wrap,
        clippy::cast_sign_loss,
        clippy::cloned_ref_to_slice_refs,
        clippy::needless_pass_by_value,
        clippy::too_many_lines,
        clippy::similar_names,
        reason = "tests with small numbers"
    )
)]

use std::fmt;

mod before;
mod compactions;
pub mod consul;
mod digests;
mod directories;
mod elections;
pub mod fencing;
pub mod history;
mod leases;
mod linearizable;
pub mod locks;
mod model;
mod once;
mod order;
mod revisions;
mod rights;
mod search;
mod watches;
pub mod zookeeper;

#[cfg(test)]
mod generate;
#[cfg(test)]
mod random;

use history::History;

/// A broken guarantee.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Violation {
    /// The guarantee, in a few words.
    pub rule: &'static str,
    /// The evidence.
    pub text: String,
}

pub type Verdict = Result<(), Violation>;

impl Violation {
    pub fn new(rule: &'static str, text: impl Into<String>) -> Self {
        Self { rule, text: text.into() }
    }
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.rule, self.text)
    }
}

/// How exact the guarantees about time must be.
#[derive(Debug, Clone, Copy)]
pub struct Tolerance {
    /// A lease may end this much later than its time to live says, in ms: an election, a tick and a round take time.
    pub lease_late_ms: u64,
}

impl Default for Tolerance {
    fn default() -> Self {
        Self { lease_late_ms: 5_000 }
    }
}

/// Runs every checker and returns all violations.
pub fn check(history: &History, tolerance: Tolerance) -> Vec<Violation> {
    verdicts(history, tolerance).into_iter().filter_map(|(_, verdict)| verdict.err()).collect()
}

/// Runs every checker and returns their names and verdicts. The search is left out if it could not judge any key: its
/// verdict would say that all is well.
pub fn verdicts(history: &History, tolerance: Tolerance) -> Vec<(&'static str, Verdict)> {
    let searched = search::check(history);
    let has_judged = searched.as_ref().map_or(true, |searched| searched.explained > 0);
    let searched = has_judged.then(|| ("linearizable, by search", searched.map(|_| ())));
    let first = std::iter::once(("linearizable", linearizable::check(history))).chain(searched);
    let others = [
        ("exactly once", once::check(history)),
        ("revisions", revisions::check(history)),
        ("watches", watches::check(history)),
        ("leases", leases::check(history, tolerance.lease_late_ms)),
        ("locks", locks::check(history)),
        ("elections", elections::check(history)),
        ("equal digests", digests::check(history)),
        ("compactions", compactions::check(history)),
        ("rights", rights::check(history)),
        ("directories", directories::check(history)),
    ];
    first.chain(others).collect()
}
