//! Compares the changes that members apply while the simulation runs: all members must make the same ones at a
//! revision.
//!
//! Invariants:
//! - The first member that applies a revision determines its changes. They stay here when the members compact theirs.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use quorate_state::outcome::{Changes, RevisionChanges};
use quorate_tests::checkers::history::Moment;

#[derive(Default)]
pub struct AppliedChanges {
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// By revision.
    revisions: BTreeMap<i64, RevisionChanges>,
    /// When the first member applied the end of each lease.
    lease_ends: BTreeMap<i64, Moment>,
    wrong: Vec<String>,
}

impl AppliedChanges {
    /// Adds the changes of an entry that a member has applied.
    pub fn add(&self, member: u64, changes: &Changes) {
        let mut state = self.state.lock();
        for revision in &changes.revisions {
            let number = revision.revision.get();
            match state.revisions.get(&number) {
                Some(known) if known == revision => {}
                Some(known) => {
                    let text = format!("member {member} applied {revision:?}, another {known:?}");
                    state.wrong.push(text);
                }
                None => {
                    state.revisions.insert(number, revision.clone());
                }
            }
        }
    }

    pub fn add_lease_end(&self, lease: i64, moment: Moment) {
        self.state.lock().lease_ends.entry(lease).or_insert(moment);
    }

    pub fn lease_end(&self, lease: i64) -> Option<Moment> {
        self.state.lock().lease_ends.get(&lease).copied()
    }

    pub fn revisions(&self) -> Vec<RevisionChanges> {
        self.state.lock().revisions.values().cloned().collect()
    }

    pub fn wrong(&self) -> Vec<String> {
        self.state.lock().wrong.clone()
    }
}
