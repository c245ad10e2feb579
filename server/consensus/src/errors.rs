//! Errors that several files of this folder return.

use std::io;

use quorate_base::error::{ConsensusError, Happened};

/// No leader with a quorum took the call, so nothing happened.
pub(super) fn no_quorum(reason: impl Into<String>) -> ConsensusError {
    ConsensusError::NoQuorum { reason: reason.into(), happened: Happened::No }
}

/// The leader took the call, and it is not known whether a quorum did.
pub(super) fn unconfirmed(reason: impl Into<String>) -> ConsensusError {
    ConsensusError::NoQuorum { reason: reason.into(), happened: Happened::Unknown }
}

pub(super) const LEFT_BEHIND: &str = "this member has stalled, and the others go on without it; use another member";

/// This member failed while it worked on the call.
pub(super) fn failed(reason: impl Into<String>) -> ConsensusError {
    ConsensusError::MemberFailed { reason: reason.into(), happened: Happened::Unknown }
}

/// For a failure that follows an attempt which may have happened.
pub(super) fn as_unknown(error: ConsensusError) -> ConsensusError {
    if error.happened() == Happened::Unknown { error } else { unconfirmed(error.to_string()) }
}

/// Whether the same call can succeed a moment later, or at another member.
pub(super) fn is_passing(error: &ConsensusError) -> bool {
    match error {
        ConsensusError::NoQuorum { .. } | ConsensusError::ShuttingDown { .. } | ConsensusError::MemberFailed { .. } => {
            true
        }
        ConsensusError::Overloaded { .. }
        | ConsensusError::DiskSpace { .. }
        | ConsensusError::Deadline { .. }
        | ConsensusError::TooLarge { .. }
        | ConsensusError::StateVersion { .. }
        | ConsensusError::Membership { .. } => false,
    }
}

/// `io::Error` cannot be cloned, but several callers may wait for the same result.
pub(super) fn copy_result(result: &io::Result<()>) -> io::Result<()> {
    result.as_ref().copied().map_err(|error| io::Error::new(error.kind(), error.to_string()))
}

/// The text of a fatal error without the steps and type names that openraft puts before it, such as `when Read Logs: `.
pub(super) fn cause_of(mut text: &str) -> &str {
    loop {
        // A step may have a colon within its parentheses.
        let is_outside = |at: &usize| text[..*at].matches('(').count() == text[..*at].matches(')').count();
        let Some(at) = text.match_indices(": ").map(|(at, _)| at).find(is_outside) else { return text };
        let prefix = &text[..at];
        let is_inner = prefix.starts_with("when ") || (prefix.contains("::") && !prefix.contains(' '));
        if !is_inner {
            return text;
        }
        text = &text[at + ": ".len()..];
    }
}

#[cfg(test)]
mod tests {
    use openraft::{ErrorSubject, ErrorVerb, StorageError};

    use super::*;
    use crate::types::{TypeConfig, log_id};

    #[test]
    fn a_fatal_error_gives_only_its_cause() {
        let cause = "the store failed: a bad disk";
        let mut text = cause.to_owned();
        for subject in [ErrorSubject::Logs, ErrorSubject::Apply(log_id(2, 7))] {
            text =
                StorageError::<TypeConfig>::from_io_error(subject, ErrorVerb::Read, io::Error::other(text)).to_string();
            assert_eq!(cause_of(&text), cause);
        }
    }
}
