//! The ways in which a command can fail, and their exit codes.
//!
//! Invariants:
//! - Scripts rely on the exit codes, so a code never changes its meaning.

use std::io;

/// Exit code of a failure that has no code of its own.
pub const FAILED: u8 = 1;
/// Exit code if the credentials or a right are missing.
pub const DENIED: u8 = 10;

/// The table of exit codes, shown in `quorate --help`.
pub const EXIT_CODES: &str = "\
Exit codes:
  0    success
  1    failed, for a reason without a code of its own
  2    wrong usage: unknown flag, invalid argument, contradictory settings
  3    not found: the key, directory, lease or member does not exist
  4    precondition failed: an --if-… condition or a compare of a transaction did not hold, or wait ran out of time
  5    unavailable: no member answered, or the cluster has no quorum; nothing was changed
  6    outcome unknown: the write may or may not have happened; read before you repeat it
  7    busy: another client held the lock or led the election until --wait ran out, or --try was given
  8    lost: the lock or the leadership was lost: the command was ended, or its write was refused
  9    violated: quorate-chaos found a broken promise
  10   denied: the credentials are missing or wrong, or a right is missing
  11   refused: a rule or a seal has refused the change, or a rollout went back
  130  interrupted by Ctrl-C
lock, elect, once, exec, watch and render --once return the exit code of the command that they ran.";

/// Why a command did not succeed. [`EXIT_CODES`] explains each variant.
#[derive(Debug, thiserror::Error)]
pub enum Failure {
    #[error("{0}")]
    Failed(String),
    #[error("{0}")]
    Usage(String),
    #[error("{0}")]
    NotFound(String),
    #[error("{0}")]
    Precondition(String),
    #[error("{0}")]
    Unavailable(String),
    #[error("{0}; the outcome is unknown: the write may have happened, read before you repeat it")]
    OutcomeUnknown(String),
    #[error("{0}")]
    Busy(String),
    #[error("{0}")]
    Lost(String),
    #[error("{0}")]
    Violated(String),
    #[error("{0}")]
    Denied(String),
    #[error("{0}")]
    Refused(String),
    /// The exit code of the user's command, which `lock`, `elect` or `service register` ran.
    #[error("the command ended with code {0}")]
    Command(u8),
    #[error("interrupted")]
    Interrupted,
    /// The reader of stdout has closed it. This is no failure (`quorate ls / | head -1`).
    #[error("output closed")]
    OutputClosed,
}

impl Failure {
    /// A local file or pipe failed.
    pub fn io(what: &str, error: &io::Error) -> Self {
        Self::Failed(format!("{what}: {error}"))
    }

    /// The same kind of failure with another text.
    #[must_use]
    pub fn reworded(mut self, change: impl FnOnce(&str) -> String) -> Self {
        match &mut self {
            Self::Failed(text)
            | Self::Usage(text)
            | Self::NotFound(text)
            | Self::Precondition(text)
            | Self::Unavailable(text)
            | Self::OutcomeUnknown(text)
            | Self::Busy(text)
            | Self::Lost(text)
            | Self::Violated(text)
            | Self::Denied(text)
            | Self::Refused(text) => *text = change(text),
            Self::Command(_) | Self::Interrupted | Self::OutputClosed => {}
        }
        self
    }

    pub fn exit_code(&self) -> u8 {
        match self {
            Self::OutputClosed => 0,
            Self::Failed(_) => FAILED,
            Self::Usage(_) => 2,
            Self::NotFound(_) => 3,
            Self::Precondition(_) => 4,
            Self::Unavailable(_) => 5,
            Self::OutcomeUnknown(_) => 6,
            Self::Busy(_) => 7,
            Self::Lost(_) => 8,
            Self::Violated(_) => 9,
            Self::Denied(_) => DENIED,
            Self::Refused(_) => 11,
            Self::Command(code) => *code,
            Self::Interrupted => 130,
        }
    }

    /// The name of the failure in JSON.
    pub fn kind(&self) -> &'static str {
        match self {
            Self::OutputClosed => "output_closed",
            Self::Failed(_) => "failed",
            Self::Usage(_) => "usage",
            Self::NotFound(_) => "not_found",
            Self::Precondition(_) => "precondition_failed",
            Self::Unavailable(_) => "unavailable",
            Self::OutcomeUnknown(_) => "outcome_unknown",
            Self::Busy(_) => "busy",
            Self::Lost(_) => "lost",
            Self::Violated(_) => "violated",
            Self::Denied(_) => "denied",
            Self::Refused(_) => "refused",
            Self::Command(_) => "command",
            Self::Interrupted => "interrupted",
        }
    }

    /// Whether the user needs no message.
    pub fn is_silent(&self) -> bool {
        matches!(self, Self::OutputClosed | Self::Interrupted | Self::Command(_))
    }
}

/// Errors of writing to stdout.
impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Self {
        match error.kind() {
            io::ErrorKind::BrokenPipe => Self::OutputClosed,
            _ => Self::Failed(format!("cannot write output: {error}")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_code_in_the_help_text_is_that_of_a_failure() {
        let text = String::new;
        let all = [
            Failure::OutputClosed,
            Failure::Failed(text()),
            Failure::Usage(text()),
            Failure::NotFound(text()),
            Failure::Precondition(text()),
            Failure::Unavailable(text()),
            Failure::OutcomeUnknown(text()),
            Failure::Busy(text()),
            Failure::Lost(text()),
            Failure::Violated(text()),
            Failure::Denied(text()),
            Failure::Refused(text()),
            Failure::Interrupted,
        ];
        let codes: Vec<String> = all.iter().map(|failure| failure.exit_code().to_string()).collect();
        let documented: Vec<&str> = EXIT_CODES
            .lines()
            .filter(|line| line.starts_with(' '))
            .filter_map(|line| line.split_whitespace().next())
            .collect();
        assert_eq!(codes, documented);
    }

    #[test]
    fn a_closed_pipe_is_no_failure() {
        let failure = Failure::from(io::Error::from(io::ErrorKind::BrokenPipe));
        assert_eq!(failure.exit_code(), 0);
        assert!(failure.is_silent());
    }
}
