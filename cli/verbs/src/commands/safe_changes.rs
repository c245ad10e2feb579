//! The verbs for safe changes.

pub mod readers;
pub mod rollout;
pub mod rule;
pub mod seal;
