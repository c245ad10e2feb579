//! Writes and read barriers at the leader. All callers that wait at the same time share one quorum round.

pub mod barrier;
pub mod proposer;
pub mod unhurried;
