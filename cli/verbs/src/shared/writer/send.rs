//! Sends changes to the cluster, for one revision. All tools that copy or restore keys write them here.
//!
//! Invariants:
//! - Each write requires the revision that the tool has read, and fails if the key has got an owner since.

use quorate::{Client, Error, KeyEdit, Revision};
use serde_json::Value as Json;

use super::changes::Change;
use super::wanted::WantedAttributes;
use crate::failure::Failure;
use crate::output::{note, printable, without_controls};
use crate::shared::authors::NoteArgs;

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
    let edits = changes.iter().map(|change| edit(change, purpose));
    let apply = client.apply(edits).note(why.text()).override_rules(why.overrides);
    let (header, warnings) = match purpose {
        Purpose::Write => (apply.await?, Vec::new()),
        Purpose::Check | Purpose::CheckPage => Box::pin(apply.warnings()).await?,
    };
    Ok((header.revision, warnings))
}

/// Prints the warnings of a check, and returns them as JSON.
pub fn note_warnings(warnings: Vec<String>) -> Json {
    for warning in &warnings {
        note(&format!("warning: {}", without_controls(warning)));
    }
    warnings.into()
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
