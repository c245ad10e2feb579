//! The values that a command may write. The receiving member checks them against the schemas, before the command has run.
//!
//! Invariants:
//! - Below a schema, apply refuses a new value that this list lacks. So a gap here cannot let a value pass unchecked.
//! - Both branches of a transaction count.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::RuleChange;
use crate::command::{Command, CopyTree, Put, Txn, TxnOp};
use crate::key::KeyEdit;
use crate::nodes::Step;

#[derive(Debug)]
pub enum Written<'c> {
    /// Each is checked against its own part of a schema.
    Values(Vec<WrittenValue>),
    /// These two are checked with the whole subtree.
    Edits(&'c [KeyEdit]),
    Copy(&'c CopyTree),
}

#[derive(Debug)]
pub struct WrittenValue {
    /// Zeros stand for a sequence number.
    pub key: Bytes,
    pub value: Bytes,
    /// The key is empty, and may become a directory.
    pub is_parent: bool,
}

impl<'c> Written<'c> {
    pub fn of(command: &'c Command) -> Self {
        let mut values = Vec::new();
        match command {
            Command::Put(put) => values.extend(of_put(put)),
            Command::Txn(txn) => add_txn(txn, &mut values),
            Command::Nodes(nodes) => values.extend(nodes.steps.iter().filter_map(of_step)),
            Command::Edit(edits) => return Self::Edits(edits),
            Command::CopyTree(copy) => return Self::Copy(copy),
            Command::Rules { change: RuleChange::Offer(offer), .. } => return Self::Edits(&offer.edits),
            // The end of a rollout writes the edits that were checked at its beginning.
            Command::Rules { .. }
            | Command::Delete(_)
            | Command::LeaseGrant { .. }
            | Command::LeaseRevoke { .. }
            | Command::LeaseCheckpoint(_)
            | Command::LeaseClaim(_)
            | Command::Compact { .. }
            | Command::SetStateVersion(_)
            | Command::Scrub
            | Command::Accounts(_)
            | Command::Refused(..) => {}
        }
        Self::Values(values)
    }

    /// A copy has none, because its values are in the store.
    pub fn values(&self) -> BTreeSet<&[u8]> {
        match self {
            Self::Values(values) => values.iter().map(|written| &written.value[..]).collect(),
            Self::Edits(edits) => edits.iter().filter_map(|edit| edit.value.as_deref()).collect(),
            Self::Copy(_) => BTreeSet::new(),
        }
    }
}

fn of_put(put: &Put) -> Option<WrittenValue> {
    let (key, value) = (put.key.to_bytes(), put.value.clone()?);
    // Consul's clients write a directory as an empty key with a slash at its end.
    let is_parent = value.is_empty() && key.ends_with(b"/");
    let key = if put.sequential { [&key[..], b"/", &[b'0'; 20]].concat().into() } else { key };
    Some(WrittenValue { key, value, is_parent })
}

fn add_txn(txn: &Txn, values: &mut Vec<WrittenValue>) {
    for op in txn.then.iter().chain(&txn.otherwise) {
        match op {
            TxnOp::Put(put) => values.extend(of_put(put)),
            TxnOp::Txn(nested) => add_txn(nested, values),
            TxnOp::Range(_) | TxnOp::Delete(_) => {}
        }
    }
}

fn of_step(step: &Step) -> Option<WrittenValue> {
    let (key, value) = (step.path()?.to_bytes(), step.data().cloned().unwrap_or_default());
    let (key, is_parent) = match step {
        Step::Create(create) if create.sequential => ([&key[..], &[b'0'; 10]].concat().into(), value.is_empty()),
        Step::Create(_) | Step::Import(_) => (key, value.is_empty()),
        Step::Set { .. } => (key, false),
        Step::Delete { .. } | Step::Check { .. } | Step::SetAccess { .. } | Step::Fail(_) => return None,
    };
    Some(WrittenValue { key, value, is_parent })
}
