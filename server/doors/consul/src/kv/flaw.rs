//! Bugs that a test plants in this door, to check that its histories show them: see `tests/faults/consul.rs`.
//!
//! Those members are processes, which the thread-local switches of [`quorate_state::flaw`] cannot reach. So the variable
//! `TEST_CONSUL_FLAW` names the bug.
//!
//! Invariants:
//! - A release has no flaws: without debug assertions, [`DoorFlaw::is_planted`] is always false.

use std::sync::LazyLock;

#[derive(Debug, Clone, Copy)]
pub(super) enum DoorFlaw {
    /// A write does not compare the mod revision of a key whose value or index it has used.
    UncomparedIndex,
    /// A write does not compare the trees that it has read.
    UncomparedTree,
    /// A write does not compare the held record, so it passes after the end of the holder's session.
    UncomparedHold,
    /// A transaction that locks a key and ends that lock again passes after the end of its session.
    UncomparedSession,
    /// A write with an unknown outcome is planned again, as if it had lost a race.
    RepeatsUnknown,
}

impl DoorFlaw {
    pub fn is_planted(self) -> bool {
        static PLANTED: LazyLock<Option<String>> = LazyLock::new(|| std::env::var("TEST_CONSUL_FLAW").ok());
        cfg!(debug_assertions) && PLANTED.as_ref().is_some_and(|name| *name == format!("{self:?}"))
    }
}
