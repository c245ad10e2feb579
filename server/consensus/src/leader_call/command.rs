//! A command on its way to the leader's log. The member that received it from a client encodes it, once.
//!
//! Invariants:
//! - A command that cannot be decoded is refused before it is queued. In the log, it would stop every member.

use std::fmt;

use bytes::Bytes;
use quorate_base::error::{ConsensusError, Happened};
use quorate_state::codec::{decode_envelope, encode_envelope};
use quorate_state::command::{Command, Envelope, Put, TxnOp};
use quorate_state::nodes::Step;
use quorate_state::rules::{MoveStep, RuleChange};
use quorate_state::versions;

use crate::shares::Party;

/// A command in the encoding of the log. Cheap to clone.
#[derive(Clone)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts about the command")]
pub struct EncodedCommand {
    pub envelope: Bytes,
    /// Whether the command may make the store larger.
    pub grows: bool,
    /// The command reports health or releases a lock. It ignores the quota, and may use half of the disk reserve.
    pub is_vital: bool,
    /// The lowest state version that allows the command.
    pub state_version: u32,
    /// With a request id, a command that is proposed twice takes effect once.
    pub has_request_id: bool,
    /// The command may wait briefly for another one, so that both share one log entry.
    ///
    /// After a client has released a lock, it often writes a new contender key. That contender cannot hold before the
    /// next release, and its own entry would delay the release by a whole round. So a hand-over costs one sync, not two.
    pub may_wait: bool,
    /// The command may share a message with others. Its outcome is small, so their common answer is small too.
    pub may_join: bool,
    /// Whose share of each queue the command takes.
    pub party: Party,
}

/// Without the encoded values, which must not get into logs.
impl fmt::Debug for EncodedCommand {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "command of {} bytes", self.envelope.len())
    }
}

impl EncodedCommand {
    pub fn new(envelope: &Envelope) -> Self {
        Self::of(encode_envelope(envelope), envelope, versions::of_envelope(envelope))
    }

    /// Checks a command that another member sent. Its author does not count for the state version. The sender has applied
    /// that version, maybe before this leader, and a plain write must not fail for that.
    pub fn received(envelope: Bytes) -> Result<Self, ConsensusError> {
        match decode_envelope(&envelope) {
            Ok(decoded) => Ok(Self::of(envelope, &decoded, versions::since(&decoded.command))),
            Err(error) => Err(ConsensusError::MemberFailed {
                reason: format!("it leads and cannot read the command ({error}); does it run an older program?"),
                happened: Happened::No,
            }),
        }
    }

    fn of(encoded: Bytes, decoded: &Envelope, state_version: u32) -> Self {
        Self {
            envelope: encoded,
            grows: grows(&decoded.command),
            is_vital: false,
            state_version,
            has_request_id: decoded.request.is_some(),
            may_wait: false,
            may_join: matches!(
                decoded.command,
                Command::Put(Put { return_previous: false, .. }) | Command::Nodes(_) | Command::LeaseGrant { .. }
            ),
            party: Party::of(&decoded.principal, None),
        }
    }
}

/// Whether a command may make the store larger. When disk space is short, only the other commands are accepted. Changes
/// of accounts and rules are small, and an administrator must always be able to take rights away. So is a claimed lease, without
/// which its client could neither read nor delete.
fn grows(command: &Command) -> bool {
    match command {
        Command::Put(_) | Command::CopyTree(_) | Command::LeaseGrant { .. } => true,
        Command::Edit(edits) => edits.iter().any(|edit| edit.value.is_some()),
        Command::Nodes(nodes) => nodes.steps.iter().any(step_grows),
        Command::Txn(txn) => txn.then.iter().chain(&txn.otherwise).any(op_grows),
        Command::Rules { change: RuleChange::Move(step), .. } => matches!(**step, MoveStep::Fill { .. }),
        Command::Rules { change, .. } => matches!(change, RuleChange::Offer(_) | RuleChange::Finish(_)),
        Command::Delete(_)
        | Command::LeaseRevoke { .. }
        | Command::LeaseClaim(_)
        | Command::LeaseCheckpoint(_)
        | Command::Compact { .. }
        | Command::SetStateVersion(_)
        | Command::Scrub
        | Command::Refused(..)
        | Command::Accounts(_) => false,
    }
}

fn step_grows(step: &Step) -> bool {
    match step {
        Step::Create(_) | Step::Set { .. } | Step::SetAccess { .. } | Step::Import(_) => true,
        Step::Delete { .. } | Step::Check { .. } | Step::Fail(_) => false,
    }
}

fn op_grows(op: &TxnOp) -> bool {
    match op {
        TxnOp::Put(_) => true,
        TxnOp::Txn(txn) => txn.then.iter().chain(&txn.otherwise).any(op_grows),
        TxnOp::Range(_) | TxnOp::Delete(_) => false,
    }
}

#[cfg(test)]
mod tests {
    use quorate_proto::Key;
    use quorate_state::command::{Author, Command, Delete, Expect, Principal, Span};

    use super::*;

    #[test]
    fn an_author_needs_its_state_version_at_the_sender_but_not_at_a_leader_that_lags() {
        let plain = Envelope::new(None, Principal::Nobody, Command::LeaseCheckpoint(Vec::new()));
        let sent = EncodedCommand::new(&Envelope { author: Some(Author::default()), ..plain });
        assert!(sent.state_version > versions::FIRST);
        assert_eq!(EncodedCommand::received(sent.envelope).unwrap().state_version, versions::FIRST);
    }

    #[test]
    fn a_command_that_cannot_be_decoded_is_refused_before_it_reaches_the_log() {
        let key = Key::new("k").unwrap();
        let delete = Delete {
            span: Span::Key(key),
            expect: Expect::Anything,
            must_be_empty: false,
            return_previous: false,
            limit: None,
        };
        let envelope = Envelope::new(None, Principal::default(), Command::Delete(delete));
        let encoded = EncodedCommand::new(&envelope).envelope;
        assert!(EncodedCommand::received(encoded.clone()).is_ok());
        for cut in 0..encoded.len() {
            let error = EncodedCommand::received(encoded.slice(..cut)).unwrap_err();
            assert_eq!(error.happened(), Happened::No, "{error}");
        }
    }
}
