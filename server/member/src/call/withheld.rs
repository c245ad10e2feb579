//! Keeps a value that a schema refuses out of the log. It may be a secret that was to be sealed.
//!
//! The member decides such a write on its own store, behind a read barrier. If a rule refuses it, the log gets only a
//! stand-in with the breach, which apply counts.
//!
//! Invariants:
//! - Only a rejection is decided here. It changes nothing, so the state after the barrier is a valid moment for it.
//! - A transaction is refused for a value in either branch. Apply would refuse only the branch that runs.
//! - The stand-in has the id and the fingerprint of the write. So an earlier attempt that took effect still answers for it.

use quorate_base::error::RequestError;
use quorate_state::command::{Command, Envelope, Fingerprint, TxnOp};
use quorate_state::outcome::{Fault, Rejection};
use quorate_state::rules::{Cause, Written};
use quorate_state::versions;

use crate::{Call, StoreView, Weight};

/// What the log may get of a write.
pub(super) enum Loggable {
    Whole,
    StandIn(Box<Envelope>),
    Nothing(Rejection),
}

/// Whether the write has a value that violates a schema. Most contenders of locks have none.
pub(super) fn may_be_withheld(envelope: &Envelope) -> bool {
    envelope.verdict.as_ref().is_some_and(|verdict| !verdict.faults.is_empty())
        && Written::of(&envelope.command).values().iter().any(|value| !value.is_empty())
}

/// The refusal by a schema that a put of a transaction would get if it ran.
fn refusal_of_any_put(view: &StoreView<'_>, envelope: &Envelope, now_ms: i64) -> Result<Option<Rejection>, Fault> {
    let Command::Txn(txn) = &envelope.command else { return Ok(None) };
    let (mut ops, mut alone) = (txn.then.iter().chain(&txn.otherwise).collect::<Vec<_>>(), envelope.clone());
    while let Some(op) = ops.pop() {
        match op {
            TxnOp::Txn(nested) => ops.extend(nested.then.iter().chain(&nested.otherwise)),
            TxnOp::Put(put) => {
                alone.command = Command::Put(put.clone());
                if let Err(Rejection::Rule(breach)) = view.rehearse(&alone, now_ms)?
                    && breach.cause == Cause::Schema
                {
                    return Ok(Some(Rejection::Rule(breach)));
                }
            }
            TxnOp::Range(_) | TxnOp::Delete(_) => {}
        }
    }
    Ok(None)
}

impl Call {
    pub(super) async fn loggable(&self, envelope: &mut Envelope) -> Result<Loggable, RequestError> {
        let (rejection, has_stand_in) = loop {
            self.barrier().await?;
            let (tried, now_ms) = (envelope.clone(), self.member.tasks.wall_ms());
            let rehearsed = self.member.read_unchecked(Weight::Heavy, move |view| {
                Ok(match view.rehearse(&tried, now_ms)? {
                    Err(rejection) => Some((rejection, view.state_version() >= versions::WITHHELD)),
                    Ok(()) => refusal_of_any_put(view, &tried, now_ms)?.map(|rejection| (rejection, false)),
                })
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
