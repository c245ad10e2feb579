//! Keeps a value that a schema refuses out of the log. It may be a secret that was to be sealed.
//!
//! The member decides such a write on its own store, behind a read barrier. If a rule refuses it, the log gets only a
//! stand-in with the breach, which apply counts.
//!
//! Invariants:
//! - Only a rejection is decided here. It changes nothing, so the state after the barrier is a valid moment for it.
//! - Under a schema with `x-sealed`, each violation refuses a client's transaction, also in a branch that does not run. A
//!   secret may lie behind a mistyped name or a syntax error. The keys of locks and jobs are no such violations.
//! - Apply ignores the verdict on a plain delete, so only the member can refuse that. It tries the delete as a transaction.
//! - The stand-in has the id and the fingerprint of the write. So an earlier attempt that took effect still answers for it.

use quorate_base::error::RequestError;
use quorate_state::command::{Command, Envelope, Fingerprint, Owner, Put, Txn, TxnOp};
use quorate_state::key::is_contender;
use quorate_state::outcome::Rejection;
use quorate_state::rules::Written;
use quorate_state::versions;

use crate::{Call, Weight, in_use};

/// What the log may get of a write.
pub(super) enum Loggable {
    Whole,
    StandIn(Box<Envelope>),
    Nothing(Rejection),
}

/// Whether the write violates a schema, and has a value or is a plain delete. Most contenders of locks have no value.
pub(super) fn may_be_withheld(envelope: &Envelope) -> bool {
    envelope.verdict.as_ref().is_some_and(|verdict| !verdict.faults.is_empty())
        && (matches!(envelope.command, Command::Delete(_))
            || Written::of(&envelope.command).values().iter().any(|value| !value.is_empty()))
}

/// The puts of all branches that may write configuration. Each is a plain put, so that only a rule can refuse it.
fn lone_puts(command: &Command) -> Vec<Command> {
    let Command::Txn(txn) = command else { return Vec::new() };
    let (mut ops, mut puts) = (txn.then.iter().chain(&txn.otherwise).collect::<Vec<_>>(), Vec::new());
    while let Some(op) = ops.pop() {
        match op {
            TxnOp::Txn(nested) => ops.extend(nested.then.iter().chain(&nested.otherwise)),
            TxnOp::Put(Put { key, owner: Owner::Lease(lease), .. }) if is_contender(key, *lease) => {}
            TxnOp::Put(put @ Put { value: Some(value), .. }) if !value.is_empty() => {
                if !in_use::has_form_of_job_record(put.key.as_bytes(), value) {
                    let plain = Put::new(put.key.clone(), value.clone(), Owner::Keep);
                    let then = vec![TxnOp::Put(Put { sequential: put.sequential, ..plain })];
                    puts.push(Command::Txn(Txn { then, ..Txn::default() }));
                }
            }
            TxnOp::Put(_) | TxnOp::Range(_) | TxnOp::Delete(_) => {}
        }
    }
    puts
}

impl Call {
    pub(super) async fn loggable(&self, envelope: &mut Envelope) -> Result<Loggable, RequestError> {
        let (rejection, has_stand_in) = loop {
            self.barrier().await?;
            let puts = if self.has_foreign_branches { lone_puts(&envelope.command) } else { Vec::new() };
            let suspects = self.unsealed_suspects(puts).await?;
            let (mut tried, now_ms) = (envelope.clone(), self.member.tasks.wall_ms());
            if let Command::Delete(delete) = &envelope.command {
                tried.command = Command::Txn(Txn { then: vec![TxnOp::Delete(delete.clone())], ..Txn::default() });
            }
            let rehearsed = self.member.read_unchecked(Weight::Heavy, move |view| {
                if let Err(rejection) = view.rehearse(&tried, now_ms)? {
                    return Ok(Some((rejection, view.state_version() >= versions::WITHHELD)));
                }
                let mut alone = tried.clone();
                for (put, verdict) in &suspects {
                    (alone.command, alone.verdict) = (put.clone(), Some(Box::new(verdict.clone())));
                    if let Err(rejection @ (Rejection::Rule(_) | Rejection::Unchecked)) =
                        view.rehearse(&alone, now_ms)?
                    {
                        return Ok(Some((rejection, false)));
                    }
                }
                Ok(None)
            });
            match rehearsed.await? {
                None => return Ok(Loggable::Whole),
                // The barrier has brought a newer schema.
                Some((Rejection::Unchecked, _)) => self.add_verdict(envelope).await?,
                Some(refusal) => break refusal,
            }
        };
        Ok(match rejection {
            Rejection::Rule(breach) if has_stand_in => {
                let command = Command::Refused(Fingerprint::of(&envelope.command), Some(breach));
                let stand_in = Envelope::new(envelope.request, envelope.principal.clone(), command);
                Loggable::StandIn(Box::new(Envelope { author: envelope.author.clone(), ..stand_in }))
            }
            rejection => Loggable::Nothing(rejection),
        })
    }
}
