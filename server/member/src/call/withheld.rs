//! Keeps a value that a schema refuses out of the log. It may be a secret that was to be sealed.
//!
//! The member decides such a write on its own store, behind a read barrier. If a rule refuses it, the log gets only a
//! stand-in with the breach, which apply counts.
//!
//! Invariants:
//! - Only a rejection is decided here. It changes nothing, so the state after the barrier is a valid moment for it.
//! - A client's transaction is refused for an unsealed secret in either branch. Other violations count only in the branch
//!   that runs, because a put out of its context may look like configuration although it belongs to a lock.
//! - The stand-in has the id and the fingerprint of the write. So an earlier attempt that took effect still answers for it.

use quorate_base::error::RequestError;
use quorate_state::command::{Command, Envelope, Fingerprint, Txn, TxnOp};
use quorate_state::outcome::{Fault, Rejection};
use quorate_state::rules::{Cause, Written};
use quorate_state::versions;

use crate::schema::NOT_SEALED;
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

/// The refusal by `x-sealed` that a put of a transaction would get if it ran.
fn refusal_of_any_put(view: &StoreView<'_>, envelope: &Envelope, now_ms: i64) -> Result<Option<Rejection>, Fault> {
    let Command::Txn(txn) = &envelope.command else { return Ok(None) };
    let (mut ops, mut alone) = (txn.then.iter().chain(&txn.otherwise).collect::<Vec<_>>(), envelope.clone());
    while let Some(op) = ops.pop() {
        match op {
            TxnOp::Txn(nested) => ops.extend(nested.then.iter().chain(&nested.otherwise)),
            TxnOp::Put(_) => {
                alone.command = Command::Txn(Txn { then: vec![op.clone()], ..Txn::default() });
                if let Err(Rejection::Rule(breach)) = view.rehearse(&alone, now_ms)?
                    && breach.cause == Cause::Schema
                    && breach.detail.contains(NOT_SEALED)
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
            let (tried, now_ms, is_foreign) =
                (envelope.clone(), self.member.tasks.wall_ms(), self.has_foreign_branches);
            let rehearsed = self.member.read_unchecked(Weight::Heavy, move |view| {
                Ok(match view.rehearse(&tried, now_ms)? {
                    Err(rejection) => Some((rejection, view.state_version() >= versions::WITHHELD)),
                    Ok(()) if is_foreign => refusal_of_any_put(view, &tried, now_ms)?.map(|it| (it, false)),
                    Ok(()) => None,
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
