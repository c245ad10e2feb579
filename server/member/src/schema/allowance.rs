//! Counts the work of checks in steps, and ends a check that has used them up. A step takes up to 25 ns.
//!
//! Invariants:
//! - Each loop whose length depends on a schema or a value takes steps. So does each allocation that stays.
//! - The count depends only on schema and keys, so all members give the same verdict.

use std::fmt;

/// Less than a second in an optimised build.
const STEPS_MAX: usize = 30_000_000;
/// As long as a few calls take. A client runtime may do this much itself.
const QUICK_STEPS_MAX: usize = 2_000;

/// The work that is left for the checks of one command.
#[derive(Debug, Clone)]
pub struct Allowance {
    /// For the keys that the caller names.
    pub(super) of_keys: Steps,
    /// For the documents around them. These have their own count, so that the keys of others cannot stop a write.
    pub(super) of_documents: Steps,
}

impl Default for Allowance {
    fn default() -> Self {
        Self { of_keys: Steps(STEPS_MAX), of_documents: Steps(STEPS_MAX) }
    }
}

impl Allowance {
    pub fn quick() -> Self {
        Self { of_keys: Steps(QUICK_STEPS_MAX), of_documents: Steps(0) }
    }

    pub fn is_spent(&self) -> bool {
        self.of_keys.are_spent()
    }
}

#[derive(Debug, Clone)]
pub(super) struct Steps(usize);

impl Steps {
    pub(super) fn take(&mut self, count: usize) -> Result<(), Excess> {
        let left = self.0.checked_sub(count);
        self.0 = left.unwrap_or(0);
        if left.is_some() { Ok(()) } else { Err(Excess::Work) }
    }

    /// For bytes that are only compared, hashed or copied.
    pub(super) fn take_bytes(&mut self, bytes: usize) -> Result<(), Excess> {
        self.take(1 + bytes / 8)
    }

    pub(super) fn are_spent(&self) -> bool {
        self.0 == 0
    }
}

/// Why a check has no verdict.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Excess {
    Work,
    Depth,
}

impl fmt::Display for Excess {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(match self {
            Self::Work => "the check would take too long; use fewer or smaller values",
            Self::Depth => "the check would nest too deeply; use fewer levels in the value or the schema",
        })
    }
}

impl From<Excess> for String {
    fn from(excess: Excess) -> Self {
        excess.to_string()
    }
}
