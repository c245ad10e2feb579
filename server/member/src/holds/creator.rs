//! A session belongs to its creator. Its id is no secret, because each reader of a held key sees it.
//!
//! Invariants:
//! - The check is on commands, so it also covers each use of the session's lease through another API.
//! - The member checks before the log, and apply does not. The record of a session never changes.

use std::collections::BTreeSet;

use quorate_base::error::RequestError;
use quorate_base::flaw::ProcessFlaw;
use quorate_proto::LeaseId;
use quorate_state::command::{Command, Owner, Principal, Txn, TxnOp};
use quorate_state::outcome::{AccessError, Fault, Rejection};
use quorate_state::rules::RuleChange;
use quorate_state::view::ReadError;

use super::{SessionCreator, SessionId, StoredSession};
use crate::{Call, Freshness, Needs, StoreView, Weight, scan};

pub(super) async fn creator_of(call: &Call) -> Result<Option<SessionCreator>, RequestError> {
    match call.who().clone() {
        Principal::User { name, .. } => Ok(Some(SessionCreator::User(name))),
        Principal::ApiToken(id) => {
            let role =
                move |view: &StoreView<'_>| Ok(view.api_token(id)?.map(|token| SessionCreator::Role(token.role)));
            call.read(Freshness::LOCAL, Needs::Login, Weight::Light, role).await
        }
        Principal::Nobody | Principal::Cluster => Ok(None),
    }
}

fn includes(creator: &SessionCreator, view: &StoreView<'_>, who: &Principal) -> Result<bool, Fault> {
    match creator {
        SessionCreator::User(user) => Ok(matches!(who, Principal::User { name, .. } if name == user)),
        SessionCreator::Role(role) => view.has_role(who, role),
    }
}

/// Refuses a command that ends the session of another creator, or gives a key its lease. Such a key would take the
/// right to renew from the creator. The role `root` may do both.
pub(crate) fn may_use_sessions(
    view: &StoreView<'_>,
    who: &Principal,
    command: &Command,
) -> Result<Result<(), Rejection>, ReadError> {
    let mut leases = BTreeSet::new();
    match command {
        Command::LeaseRevoke { leases: revoked, .. } => leases.extend(revoked.iter().copied()),
        Command::Put(put) => leases.extend(named_lease(put.owner)),
        Command::Edit(edits) => leases.extend(edits.iter().filter_map(|edit| named_lease(edit.lease))),
        Command::Rules { change: RuleChange::Offer(offer), .. } => {
            leases.extend(offer.edits.iter().filter_map(|edit| named_lease(edit.lease)));
        }
        Command::Txn(txn) => add_leases(txn, &mut leases),
        _ => {}
    }
    for lease in leases {
        let mut creator = None;
        scan(view, SessionId::keys_of(lease), None, |kv| {
            creator = StoredSession::of(&kv).and_then(|session| session.record.creator);
            creator.is_none()
        })?;
        if let Some(creator) = creator
            && !ProcessFlaw::IgnoresCreator.is_planted()
            && !includes(&creator, view, who)?
            && view.may_change_accounts(who)?.is_err()
        {
            let reason = format!("{who} may not use the session of the lease {lease}; only its creator and root can");
            return Ok(Err(Rejection::Access(AccessError::Denied(reason))));
        }
    }
    Ok(Ok(()))
}

fn add_leases(txn: &Txn, leases: &mut BTreeSet<LeaseId>) {
    for op in txn.then.iter().chain(&txn.otherwise) {
        match op {
            TxnOp::Put(put) => leases.extend(named_lease(put.owner)),
            TxnOp::Txn(nested) => add_leases(nested, leases),
            TxnOp::Range(_) | TxnOp::Delete(_) => {}
        }
    }
}

fn named_lease(owner: Owner) -> Option<LeaseId> {
    if let Owner::Lease(lease) = owner { Some(lease) } else { None }
}
