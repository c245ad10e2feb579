//! Code of planted bugs that need more than one line where they act; see [`quorate_state::flaw`].
//!
//! Invariants:
//! - Nothing here runs unless a test plants the bug.

use bytes::Bytes;
use quorate_base::telemetry::WriteStages;
use quorate_proto::Revision;
use quorate_state::codec::decode_envelope;
use quorate_state::command::{Command, Expect, Owner, Put};
use quorate_state::outcome::{Done, Outcome, PutDone};

use crate::CommittedRun;
use crate::propose::proposer::WriteAnswer;

/// Answers a batch of plain puts before it is committed. Gives back the answers that are left, which is all of them
/// when the batch has another command.
pub fn answer_before_commit(
    envelopes: &[Bytes],
    answers: Vec<WriteAnswer>,
    term: u64,
    revision: i64,
) -> Vec<WriteAnswer> {
    let puts: Vec<Option<Put>> = envelopes.iter().map(plain_put).collect();
    if puts.len() != answers.len() || puts.iter().any(Option::is_none) {
        return answers;
    }
    for ((answer, put), revision) in answers.into_iter().zip(puts.into_iter().flatten()).zip(revision + 1..) {
        let done = Done::Put(PutDone { key: put.key, lease: None, previous: None });
        let outcome = Outcome { revision: Revision(revision), replayed: false, result: Ok(done) };
        let run = CommittedRun { outcomes: vec![outcome], log_index: 0, term, stages: WriteStages::default() };
        let _ = answer.caller.send(Ok(run));
    }
    Vec::new()
}

fn plain_put(envelope: &Bytes) -> Option<Put> {
    match decode_envelope(envelope).ok()?.command {
        Command::Put(put)
            if put.expect == Expect::Anything
                && put.owner == Owner::None
                && !put.return_previous
                && !put.sequential =>
        {
            Some(put)
        }
        _ => None,
    }
}
