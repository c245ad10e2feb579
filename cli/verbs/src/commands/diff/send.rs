//! Sends changes to the cluster, for one revision. All tools that copy or restore keys write them here.
//!
//! Invariants:
//! - Each write requires the revision that the tool has read, and fails if the key has got an owner since.
//! - A cluster below state version 7 gets a transaction, but only if no attribute is lost that way.

use std::sync::atomic::{AtomicBool, Ordering};

use quorate::{Client, Compare, Error, KeyEdit, Op, Reason, Revision, Txn};
use serde_json::Value as Json;

use super::changes::Change;
use super::wanted::WantedAttributes;
use crate::commands::log::NoteArgs;
use crate::failure::Failure;
use crate::output::{note, printable, without_controls};

/// A member waits half a second for state version 7 before it refuses. A command with many pages pays that only once.
static CLUSTER_IS_TOO_OLD: AtomicBool = AtomicBool::new(false);

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Purpose {
    Write,
    /// Changes nothing, but fails as the write would.
    Check,
    /// The same for one of several pages. It may delete a parent whose children an earlier page would have deleted.
    CheckPage,
}

/// `why` is the note of the revision.
pub async fn send(changes: &[Change], purpose: Purpose, why: &NoteArgs, client: &Client) -> Result<Revision, Error> {
    Ok(send_for_warnings(changes, purpose, why, client).await?.0)
}

/// A check also returns the violations of rules that only warn.
pub async fn send_for_warnings(
    changes: &[Change],
    purpose: Purpose,
    why: &NoteArgs,
    client: &Client,
) -> Result<(Revision, Vec<String>), Error> {
    let has_attributes = changes.iter().any(Change::changes_attributes);
    if has_attributes || !CLUSTER_IS_TOO_OLD.load(Ordering::Relaxed) {
        let apply = client
            .apply(changes.iter().map(|change| edit(change, purpose)))
            .note(why.text())
            .override_rules(why.overrides);
        let answer = match purpose {
            Purpose::Write => apply.await.map(|header| (header, Vec::new())),
            Purpose::Check | Purpose::CheckPage => Box::pin(apply.warnings()).await,
        };
        match answer {
            Err(error) if is_too_old(&error) && !has_attributes => CLUSTER_IS_TOO_OLD.store(true, Ordering::Relaxed),
            answer => return answer.map(|(header, warnings)| (header.revision, warnings)),
        }
    }
    let txn = match changes.first().filter(|_| purpose != Purpose::Write) {
        // These conditions contradict each other, so the transaction changes nothing.
        Some(first) => Txn::when(vec![Compare::exists(&first.key), Compare::absent(&first.key)]),
        None => Txn::new(),
    };
    let txn = changes.iter().map(|change| operation(change, client)).fold(txn, Txn::then);
    Ok((client.txn(txn).note(why.text()).override_rules(why.overrides).await?.header.revision, Vec::new()))
}

/// Prints the warnings of a check, and returns them as JSON.
pub fn note_warnings(warnings: Vec<String>) -> Json {
    for warning in &warnings {
        note(&format!("warning: {}", without_controls(warning)));
    }
    warnings.into()
}

/// Whether the cluster has refused a call because it cannot write attributes yet.
pub fn is_too_old(error: &Error) -> bool {
    matches!(error.reason(), Some(Reason::Unimplemented | Reason::StateVersion))
}

/// The refusal to write a key whose attributes the user may not read.
pub fn hidden_attributes(key: &[u8]) -> Failure {
    Failure::Denied(format!(
        "{} would lose its ACL, which has the hash of a password; only the role root can export, restore or copy it \
         this way",
        printable(key)
    ))
}

pub fn edit(change: &Change, purpose: Purpose) -> KeyEdit {
    let mut edit = KeyEdit::delete(&change.key);
    if let Some(wanted) = &change.after {
        edit = KeyEdit::put(&change.key, &wanted.value);
        // A change of an ACL makes no revision, so equal attributes are not sent: they could undo a concurrent one.
        if let WantedAttributes::Known(attributes) = &wanted.attributes
            && (change.before.is_none() || change.changes_attributes())
        {
            edit = edit.attributes(attributes);
        }
        if let Some(lease) = wanted.lease {
            edit = edit.lease(lease);
        }
    }
    // The tool has seen this owner, and has decided to change the key.
    if change.in_use().is_some() || purpose == Purpose::CheckPage {
        edit = edit.force();
    }
    match &change.before {
        Some(before) => edit.expect_revision(before.kv.mod_revision),
        None => edit.expect_absent(),
    }
}

fn operation(Change { key, before, after }: &Change, client: &Client) -> Op {
    let revision = before.as_ref().map(|before| before.kv.mod_revision);
    let Some(wanted) = after else { return client.delete(key).expect_revision(revision.unwrap_or_default()).into() };
    let put = client.put(key, &wanted.value);
    match (revision, wanted.lease) {
        (Some(revision), _) => put.keep_lease().expect_revision(revision).into(),
        (None, Some(lease)) => put.lease(lease).expect_absent().into(),
        (None, None) => put.expect_absent().into(),
    }
}
