//! Writes and read barriers at the leader. All callers that wait at the same time share one quorum round.

pub(crate) mod barrier;
pub(crate) mod proposer;
pub(crate) mod rounds;
