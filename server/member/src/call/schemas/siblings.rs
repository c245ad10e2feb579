//! Adds the faults to a verdict that a put, a delete or a transaction has only together with the stored keys.
//!
//! The member tries the command on its own store, behind a read barrier. So only its net effect counts, whatever the API was.
//!
//! Invariants:
//! - A write reads nothing unless a schema relates its keys to others.
//! - Apply does not check that the other keys are unchanged. So each of two concurrent writes may pass without the other.
//! - A sender who may not read the other keys gets no text that depends on them.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use quorate_base::error::RequestError;
use quorate_proto::{Key, Path};
use quorate_state::command::{Command, Envelope, Owner, Put, RangeQuery, Span, Txn, TxnOp};
use quorate_state::key::is_contender;
use quorate_state::nodes::Step;
use quorate_state::outcome::{Change, ChangeKind};
use quorate_state::rules::{RuleName, covers, paths_above, span_of};
use quorate_state::view::ReadError;

use super::{DOCUMENT_BYTES_MAX, DOCUMENT_KEYS_MAX, KnownRules, KnownSchema, PlacedFault, Values, document, to_read};
use crate::schema::{Allowance, JsonSchema};
use crate::{Call, Needs, StoreView, Weight, in_use};

/// The search for a key that outlasts a delete looks at this many keys of each directory. Without one, more keys are checked.
const PROBE_KEYS_MAX: usize = 16;
const PROBE_BYTES_MAX: usize = 64 << 10;

/// What a command may do at a key, in any of its branches.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Touch {
    Put,
    /// Also a put with a lease, whose end deletes the key.
    Delete,
    /// A deleted range begins or ends here. A range with both ends outside a subtree takes all of it, or nothing.
    RangeEnd,
}

type Schemas = BTreeMap<RuleName, Arc<JsonSchema>>;

/// The changes of a command below one rule, and the keys that decide about them.
struct Siblings {
    directory: Bytes,
    stored: BTreeMap<Bytes, Bytes>,
    changes: Values,
    /// The sender may read the whole directory.
    is_readable: bool,
    /// The changes are those that remain after the end of their leases.
    is_after_leases: bool,
}

impl Call {
    /// Whether the verdict on a write may depend on stored keys, so that the sender's earlier writes must be applied.
    pub(in crate::call) fn may_read_siblings(&self, envelope: &Envelope) -> bool {
        self.may_meet_schemas(envelope) && {
            let known = Arc::clone(&self.member.rule_cache.known.lock());
            known.revision < self.member.consensus.applied_now().rules_revision
                || known.may_relate(&touched(&envelope.command))
        }
    }

    /// The rules that the write violates together with the stored keys, each with a violation. A rule may come twice.
    pub(super) async fn faults_with_siblings(
        &self,
        known: Arc<KnownRules>,
        envelope: &Envelope,
    ) -> Result<Vec<(RuleName, String)>, RequestError> {
        let touched = touched(&envelope.command);
        if !known.may_relate(&touched) {
            return Ok(Vec::new());
        }
        let schemas = self.compute(move || known.relating(&touched)).await?;
        if schemas.is_empty() {
            return Ok(Vec::new());
        }
        self.barrier().await?;
        let subjects = self.read_siblings(schemas.clone(), envelope.clone()).await?;
        let checked = self.compute(move || {
            let mut allowance = Allowance::default();
            let check = |(rule, siblings): (RuleName, Siblings)| {
                let findings = siblings.findings(schemas.get(&rule)?, &rule.path, &mut allowance);
                (!findings.is_empty()).then_some((rule, siblings, findings))
            };
            subjects.into_iter().filter_map(check).collect::<Vec<_>>()
        });
        let mut faults = Vec::new();
        for (rule, siblings, findings) in checked.await? {
            if let Some(fault) = self.first_shown(findings).await? {
                let fault = if siblings.is_readable { fault } else { siblings.hidden_fault() };
                let when =
                    if siblings.is_after_leases { " (a key with a lease does not count, because it ends)" } else { "" };
                faults.push((rule, fault + when));
            }
        }
        Ok(faults)
    }

    async fn read_siblings(
        &self,
        schemas: Schemas,
        envelope: Envelope,
    ) -> Result<Vec<(RuleName, Siblings)>, RequestError> {
        let (sender, now_ms) = (self.sender(), self.member.tasks.wall_ms());
        let read = self.read_view(Weight::Heavy, move |view| {
            let all_changes = view.changes_of(&envelope, now_ms)?;
            let (mut subjects, mut room, mut allowance) = (Vec::new(), DOCUMENT_BYTES_MAX, Allowance::default());
            for (rule, schema) in &schemas {
                let (mut changes, mut lasting) = (Values::new(), Values::new());
                for change in
                    all_changes.iter().filter(|it| covers(&rule.path, it.key.as_bytes())).take(DOCUMENT_KEYS_MAX + 1)
                {
                    let now = configuration_change(view, change)?;
                    let has_lease = matches!(&change.kind, ChangeKind::Put { meta, .. } if meta.lease.is_some());
                    lasting.extend(if has_lease { deletion(view, &change.key)? } else { now.clone() });
                    changes.extend(now);
                }
                // By the verdict on its own value, a sender who may only write could guess the values of other keys.
                for (key, _) in changes.iter().filter(|(_, value)| value.is_some()) {
                    if !sender.has(view, &to_read(key))? {
                        return Ok(Vec::new());
                    }
                }
                // The tree must fit now, and after the end of the new leases.
                let later = (lasting != changes).then_some((lasting, true));
                // Both checks may read the same directory, so each gets the whole room.
                let room_of_rule = room;
                for (changes, is_after_leases) in std::iter::once((changes, false)).chain(later) {
                    let Some(directory) = deciding_directory(view, schema, &rule.path, &changes, &mut allowance)?
                    else {
                        continue;
                    };
                    let mut left = room_of_rule;
                    let stored = document(view, &directory, &mut left)?;
                    room = room.min(left);
                    let Some(mut stored) = stored else { continue };
                    for above in paths_above(&directory).filter(|above| covers(&rule.path, above)) {
                        stored.extend(lasting_value(view, above)?.map(|value| (directory.slice_ref(above), value)));
                    }
                    let is_readable = sender.has(view, &Needs::Keys(span_of(&directory)))?;
                    subjects
                        .push((rule.clone(), Siblings { directory, stored, changes, is_readable, is_after_leases }));
                }
            }
            Ok(subjects)
        });
        read.await
    }
}

impl Siblings {
    fn findings(&self, schema: &JsonSchema, path: &[u8], allowance: &mut Allowance) -> Vec<PlacedFault> {
        let faults = schema.faults_with_siblings(path, &self.directory, &self.stored, &self.changes, allowance);
        faults.into_iter().map(|fault| PlacedFault::new(fault, &self.changes)).collect()
    }

    fn hidden_fault(&self) -> String {
        let directory = String::from_utf8_lossy(&self.directory);
        format!("{directory}: its keys would not fit the schema together, and the sender may not read all of them")
    }
}

impl KnownRules {
    /// Takes little work, and so may say yes by mistake.
    fn may_relate(&self, touched: &[(Bytes, Touch)]) -> bool {
        let mut allowance = Allowance::quick();
        touched.iter().any(|(key, touch)| {
            self.above(key).any(|(rule, known)| {
                known.if_compiled().is_none_or(|schema| relates(&schema, &rule.path, key, *touch, &mut allowance))
            })
        })
    }

    /// The schemas that relate a touched key to other keys.
    fn relating(&self, touched: &[(Bytes, Touch)]) -> Schemas {
        let (mut schemas, mut allowance) = (Schemas::new(), Allowance::default());
        for (key, touch) in touched {
            for (rule, known) in self.above(key) {
                if !schemas.contains_key(&rule)
                    && let Ok(schema) = self.compiled(known)
                    && relates(&schema, &rule.path, key, *touch, &mut allowance)
                {
                    schemas.insert(rule, schema);
                }
            }
        }
        schemas
    }

    fn above<'a>(&'a self, key: &'a [u8]) -> impl Iterator<Item = (RuleName, &'a KnownSchema)> {
        let by_path = paths_above(key).filter_map(|path| self.schemas.get_key_value(path));
        by_path.flat_map(|(path, schemas)| schemas.iter().map(|(owner, known)| (owner.at(path.clone()), &**known)))
    }
}

fn relates(schema: &JsonSchema, path: &[u8], key: &[u8], touch: Touch, allowance: &mut Allowance) -> bool {
    let shrinking = (touch == Touch::Delete).then_some(path);
    touch == Touch::RangeEnd || schema.deciding_directory(path, key, shrinking, allowance).is_some()
}

fn touched(command: &Command) -> Vec<(Bytes, Touch)> {
    let mut touched = Vec::new();
    match command {
        Command::Put(put) => touched.extend(of_put(put)),
        Command::Delete(delete) => add_deleted(&delete.span, &mut touched),
        Command::Txn(txn) => add_txn(txn, &mut touched),
        Command::Nodes(nodes) => touched.extend(nodes.steps.iter().filter_map(|step| match step {
            Step::Delete { path, .. } => Some((path.to_bytes(), Touch::Delete)),
            Step::Create(_) | Step::Import(_) | Step::Set { .. } => Some((step.path()?.to_bytes(), Touch::Put)),
            Step::Check { .. } | Step::SetAccess { .. } | Step::Fail(_) => None,
        })),
        // Edits, copies and rollouts are checked with the whole subtree anyway.
        _ => {}
    }
    touched
}

fn of_put(put: &Put) -> Option<(Bytes, Touch)> {
    let touch = match put.owner {
        Owner::Lease(lease) if is_contender(&put.key, lease) => None,
        Owner::Lease(_) | Owner::Ttl { .. } => Some(Touch::Delete),
        Owner::None | Owner::Keep => put.value.is_some().then_some(Touch::Put),
    };
    touch.map(|touch| (put.key.to_bytes(), touch))
}

fn add_deleted(span: &Span, touched: &mut Vec<(Bytes, Touch)>) {
    match span {
        Span::Key(key) => touched.push((key.to_bytes(), Touch::Delete)),
        Span::Subtree(path) => touched.push((Bytes::copy_from_slice(path.as_bytes()), Touch::Delete)),
        Span::Range { start, end } => {
            touched.extend([Some(start), end.as_ref()].into_iter().flatten().map(|it| (it.clone(), Touch::RangeEnd)));
        }
    }
}

fn add_txn(txn: &Txn, touched: &mut Vec<(Bytes, Touch)>) {
    for op in txn.then.iter().chain(&txn.otherwise) {
        match op {
            TxnOp::Put(put) => touched.extend(of_put(put)),
            TxnOp::Delete(delete) => add_deleted(&delete.span, touched),
            TxnOp::Txn(nested) => add_txn(nested, touched),
            TxnOp::Range(_) => {}
        }
    }
}

/// `None` for the keys of locks and jobs, and for the deletion of a key that has a lease.
fn configuration_change(view: &StoreView<'_>, change: &Change) -> Result<Option<(Bytes, Option<Bytes>)>, ReadError> {
    let key = change.key.to_bytes();
    Ok(match &change.kind {
        ChangeKind::Put { meta, .. } if meta.lease.is_some_and(|lease| is_contender(&change.key, lease)) => None,
        ChangeKind::Put { value, .. } if in_use::has_form_of_job_record(&key, value) => None,
        ChangeKind::Put { value, .. } => Some((key, Some(value.clone()))),
        ChangeKind::Delete { .. } => deletion(view, &change.key)?,
    })
}

/// `None` if the key is missing, or has a lease.
fn deletion(view: &StoreView<'_>, key: &Key) -> Result<Option<(Bytes, Option<Bytes>)>, ReadError> {
    Ok(lasting_value(view, key.as_bytes())?.map(|_| (key.to_bytes(), None)))
}

/// The directory that has all changes, and all keys that may decide about them. `None` without changes.
fn deciding_directory(
    view: &StoreView<'_>,
    schema: &JsonSchema,
    path: &Bytes,
    changes: &Values,
    allowance: &mut Allowance,
) -> Result<Option<Bytes>, ReadError> {
    let Some(first) = changes.keys().next() else { return Ok(None) };
    let is_common = |above: &Bytes| Path::new(above.clone()).is_ok() && changes.keys().all(|key| covers(above, key));
    let below_rule = paths_above(first).filter(|above| above.len() > path.len()).map(|above| first.slice_ref(above));
    let directories: Vec<_> = std::iter::once(path.clone()).chain(below_rule.take_while(is_common)).collect();
    let common = directories.last().unwrap_or(path);
    let shrinking = if changes.values().any(Option::is_none) {
        Some(deepest_outlasting(view, &directories, changes)?.unwrap_or(path))
    } else {
        None
    };
    let widest = schema.deciding_directory(path, common, shrinking.map(|it| &it[..]), allowance);
    Ok(Some(widest.map_or_else(|| common.clone(), |widest| common.slice_ref(widest))))
}

/// The deepest of the directories that keeps a value. No directory above it loses a member.
fn deepest_outlasting<'d>(
    view: &StoreView<'_>,
    directories: &'d [Bytes],
    changes: &Values,
) -> Result<Option<&'d Bytes>, ReadError> {
    for directory in directories.iter().rev() {
        let query = RangeQuery {
            limit: Some(PROBE_KEYS_MAX),
            bytes_max: Some(PROBE_BYTES_MAX),
            ..RangeQuery::all(span_of(directory))
        };
        let mut lasting = view.range(&query)?.kvs.into_iter().filter(|kv| kv.meta.lease.is_none());
        if lasting.any(|kv| !kv.value.is_empty() && !changes.contains_key(kv.key.as_bytes())) {
            return Ok(Some(directory));
        }
    }
    Ok(None)
}

fn lasting_value(view: &StoreView<'_>, key: &[u8]) -> Result<Option<Bytes>, ReadError> {
    let Ok(key) = Key::new(Bytes::copy_from_slice(key)) else { return Ok(None) };
    Ok(view.get(&key, None)?.filter(|kv| kv.meta.lease.is_none()).map(|kv| kv.value))
}
