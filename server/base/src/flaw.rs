//! Bugs that a test plants in the process of a member, to check that its histories or its model show them.
//!
//! The thread-local switches of [`quorate_state::flaw`] cannot reach another process. So the variable `TEST_FLAW` names the bug.
//!
//! Invariants:
//! - A release has no flaws: without debug assertions, [`ProcessFlaw::is_planted`] is always false.

use std::sync::LazyLock;

#[derive(Debug, Clone, Copy)]
pub enum ProcessFlaw {
    /// At Consul's door, as the next four: a write does not compare the mod revision of a key whose value or index it has used.
    UncomparedIndex,
    /// A write does not compare the trees that it has read.
    UncomparedTree,
    /// A write does not compare the held record, so it passes after the end of the holder's session.
    UncomparedHold,
    /// A transaction that locks a key and ends that lock again passes after the end of its session.
    UncomparedSession,
    /// A write with an unknown outcome is planned again, as if it had lost a race. The door also loses some answers, because
    /// a fault from outside rarely falls between the plan and the answer.
    RepeatsUnknown,
    /// The records of a job count as plain keys, so tools change them.
    ForgetsJobs,
    /// Any caller may end a session, or use its lease.
    IgnoresCreator,
}

impl ProcessFlaw {
    pub fn is_planted(self) -> bool {
        static PLANTED: LazyLock<Option<String>> = LazyLock::new(|| std::env::var("TEST_FLAW").ok());
        cfg!(debug_assertions) && PLANTED.as_ref().is_some_and(|name| *name == format!("{self:?}"))
    }
}
