//! Writes and deletes whole keys in one revision, and spares those that are in use.
//!
//! Invariants:
//! - The order of the edits does not matter. All checks of single keys see the state before the command.
//! - Puts come before deletes, so that no directory vanishes in between. Attributes come last, with the counters.
//! - No edit names a record of the cluster. So a flags record changes only through its key, and only once.

use std::collections::BTreeMap;
use std::fmt;

use bytes::Bytes;
use quorate_proto::Key;

use super::{Attributes, owner};
use crate::command::{Expect, Owner, Put};
use crate::draft::{Draft, OwnLease, Stop, check_expect};
use crate::nodes::records;
use crate::outcome::{Fault, Meta, Rejection};
use crate::store::Read;
use crate::{history, tree};

/// A command has at most this many edits.
pub const EDITS_MAX: usize = 10_000;

/// `Debug` does not show the value.
#[derive(Clone, PartialEq, Eq)]
pub struct KeyEdit {
    pub key: Key,
    /// `None` deletes the key.
    pub value: Option<Bytes>,
    pub lease: Owner,
    pub expect: Expect,
    /// `None` keeps them, as a put does.
    pub attributes: Option<Attributes>,
    /// Also change a key that has an owner, and delete one whose access list guards children that stay.
    pub force: bool,
}

impl fmt::Debug for KeyEdit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("KeyEdit").field("key", &self.key).field("attributes", &self.attributes).finish_non_exhaustive()
    }
}

impl<S: Read> Draft<'_, S> {
    /// Call it inside `atomically`.
    pub(crate) fn edit(&mut self, edits: &[KeyEdit]) -> Result<(), Stop> {
        if edits.len() > EDITS_MAX {
            return Err(Rejection::TooManyChanges { limit: u64::try_from(EDITS_MAX).unwrap_or(u64::MAX) }.into());
        }
        let mut by_key = BTreeMap::new();
        for edit in edits {
            if by_key.insert(&edit.key, (edit, self.check_edit(edit)?)).is_some() {
                return Err(Rejection::DuplicateKey { key: edit.key.clone() }.into());
            }
        }
        for (edit, _) in by_key.values() {
            if let Some(value) = &edit.value {
                self.put(&Put::new(edit.key.clone(), value.clone(), edit.lease))?;
            }
        }
        for (edit, before) in by_key.values().rev() {
            if let (None, Some(meta)) = (&edit.value, before) {
                if !edit.force && self.guards_children(&edit.key)? {
                    return Err(refusal(&edit.key, meta, "it would lose its ACL, and keys below it stay".to_owned()));
                }
                self.remove(&edit.key, meta, false, OwnLease::Ends)?;
            }
        }
        for (edit, _) in by_key.values() {
            if let (Some(_), Some(attributes)) = (&edit.value, &edit.attributes) {
                self.set_attributes(&edit.key, attributes)?;
            }
        }
        Ok(())
    }

    /// Returns the key as it is.
    fn check_edit(&self, KeyEdit { key, expect, force, .. }: &KeyEdit) -> Result<Option<Meta>, Stop> {
        if owner::is_of_cluster(key.as_bytes()) {
            return Err(Rejection::Invalid(format!("{key} is a record of the cluster; leave it out")).into());
        }
        let before = history::current(&self.store, key.as_bytes())?;
        check_expect(key, before.as_ref(), *expect)?;
        if let (Some(meta), false) = (&before, *force)
            && let Some(owner) = owner::of(&self.store, key, meta, history::NEWEST)?
        {
            return Err(refusal(key, meta, format!("it belongs to {owner}")));
        }
        Ok(before)
    }

    fn guards_children(&self, key: &Key) -> Result<bool, Fault> {
        let is_restricted = records::read(&self.store, key)?.is_some_and(|(_, stored)| !stored.node.access.is_open());
        Ok(is_restricted && tree::has_children(&self.store, key.as_bytes())?)
    }
}

fn refusal(key: &Key, meta: &Meta, reason: String) -> Stop {
    Rejection::Precondition { key: key.clone(), reason, current: meta.mod_revision }.into()
}
