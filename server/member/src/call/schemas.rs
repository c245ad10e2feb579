//! Checks a write against the schemas of the rules, and puts the verdict into its envelope. Apply then refuses the write.
//!
//! Invariants:
//! - The verdict names the revision of the rules that it knows. Apply rejects one that is older than a schema.
//! - Both branches of a transaction are checked. Edits, copies and rollouts are checked with the whole subtree.
//! - Schemas are compiled and evaluated on blocking threads, at which the parties take turns.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use parking_lot::Mutex;
use quorate_base::error::RequestError;
use quorate_proto::Revision;
use quorate_state::command::{Command, CopyTree, Envelope, Principal, Put, RangeQuery, Txn, TxnOp};
use quorate_state::key::KeyEdit;
use quorate_state::nodes::Step;
use quorate_state::rules::{Rollout, RuleChange, SchemaVerdict, covers, overlap, paths_above, span_of};
use quorate_state::view::ReadError;

use crate::schema::{Allowance, Extent, JsonSchema};
use crate::{Call, StoreView, Weight};

/// A larger subtree is no document. Its keys are checked one by one.
const DOCUMENT_KEYS_MAX: usize = 10_000;
const DOCUMENT_BYTES_MAX: usize = 8 << 20;

/// The schemas and rollouts as this member has read them last.
#[derive(Default)]
pub(crate) struct RuleCache {
    known: Mutex<Arc<KnownRules>>,
    reading: tokio::sync::Mutex<()>,
}

#[derive(Default)]
pub(super) struct KnownRules {
    pub revision: u64,
    pub rollouts: BTreeMap<Bytes, Arc<Rollout>>,
    schemas: BTreeMap<Bytes, Arc<KnownSchema>>,
}

struct KnownSchema {
    text: String,
    compiled: OnceLock<Result<JsonSchema, String>>,
}

/// New values by their keys. `None` deletes a key.
type Values = BTreeMap<Bytes, Option<Bytes>>;

/// What is checked for one rule.
enum Subject {
    Keys(Vec<(Bytes, Bytes, Extent)>),
    Document(Values),
}

impl Call {
    /// The rules, at least as new as this member has applied them now.
    pub(super) async fn known_rules(&self) -> Result<Arc<KnownRules>, RequestError> {
        let (cache, wanted) = (&self.member.rule_cache, self.member.consensus.applied_now().rules_revision);
        let current = || Some(Arc::clone(&cache.known.lock())).filter(|known| known.revision >= wanted);
        if let Some(known) = current() {
            return Ok(known);
        }
        let _turn = cache.reading.lock().await;
        if let Some(known) = current() {
            return Ok(known);
        }
        let rules = self.member.read_unchecked(Weight::Heavy, |view| Ok(view.rules()?)).await?;
        let before = Arc::clone(&cache.known.lock());
        let schemas = rules.rules.iter().filter(|(_, rule)| !rule.limits.schema.is_empty()).map(|(path, rule)| {
            let same = before.schemas.get(path).filter(|known| known.text == rule.limits.schema).cloned();
            let new = || Arc::new(KnownSchema { text: rule.limits.schema.clone(), compiled: OnceLock::new() });
            (path.clone(), same.unwrap_or_else(new))
        });
        let known =
            Arc::new(KnownRules { revision: rules.revision, schemas: schemas.collect(), rollouts: rules.rollouts });
        *cache.known.lock() = Arc::clone(&known);
        Ok(known)
    }

    /// Whether [`Self::add_verdict`] has anything to do. This is all that a write costs without schemas.
    pub(super) fn may_meet_schemas(&self, envelope: &Envelope) -> bool {
        let applied = self.member.consensus.applied_now().rules_revision;
        let is_of_client = *envelope.author.as_ref().map_or(&envelope.principal, |it| &it.who) != Principal::Cluster;
        applied > 0 && is_of_client && {
            let known = self.member.rule_cache.known.lock();
            known.revision < applied || !known.schemas.is_empty()
        }
    }

    pub(super) async fn add_verdict(&self, envelope: &mut Envelope) -> Result<(), RequestError> {
        let known = self.known_rules().await?;
        if known.schemas.is_empty() {
            return Ok(());
        }
        let (read_at, subjects) = match &envelope.command {
            Command::Edit(edits) => self.documents(&known, values_of(edits), None).await?,
            Command::Rules { change: RuleChange::Offer(offer), .. } => {
                self.documents(&known, values_of(&offer.edits), None).await?
            }
            Command::CopyTree(copy) => self.documents(&known, Values::new(), Some(copy.clone())).await?,
            command => (Revision::ZERO, single_keys(&known, command)),
        };
        let (rules_revision, mut faults) = (known.revision, Vec::new());
        if !subjects.is_empty() {
            faults = self.compute(move || first_faults(&known, &subjects)).await?;
        }
        envelope.verdict = Some(Box::new(SchemaVerdict { rules_revision, read_at, faults }));
        Ok(())
    }

    /// The subtrees with a schema as they would be after edits, or after a copy.
    async fn documents(
        &self,
        known: &KnownRules,
        edits: Values,
        copy: Option<CopyTree>,
    ) -> Result<(Revision, BTreeMap<Bytes, Subject>), RequestError> {
        let mut paths: Vec<Bytes> = match &copy {
            Some(CopyTree { from, to, remove_source, .. }) => {
                let is_changed =
                    |path: &&Bytes| overlap(path, to.as_bytes()) || *remove_source && overlap(path, from.as_bytes());
                known.schemas.keys().filter(is_changed).cloned().collect()
            }
            None => edits.keys().flat_map(|key| schemas_above(known, key)).collect(),
        };
        paths.sort_unstable();
        paths.dedup();
        if paths.is_empty() {
            return Ok(Default::default());
        }
        self.barrier().await?;
        let read = self.read_view(Weight::Heavy, move |view| {
            let edits = copy.as_ref().map_or_else(|| Ok(edits.clone()), |copy| copied(view, copy))?;
            let (mut subjects, mut room) = (BTreeMap::new(), DOCUMENT_BYTES_MAX);
            for path in &paths {
                let edits =
                    edits.iter().filter(|(key, _)| covers(path, key)).map(|(key, it)| (key.clone(), it.clone()));
                let subject = match document(view, path, &mut room)? {
                    Some(stored) => Subject::Document(stored.into_iter().chain(edits).collect()),
                    None => Subject::Keys(edits.filter_map(|(key, value)| Some((key, value?, Extent::Key))).collect()),
                };
                subjects.insert(path.clone(), subject);
            }
            Ok((view.revision(), subjects))
        });
        read.await
    }

    /// How the stored keys of a subtree violate a schema.
    pub(super) async fn violations(&self, path: Bytes, schema: JsonSchema) -> Result<Vec<String>, RequestError> {
        let subtree = path.clone();
        let stored = self.read_view(Weight::Heavy, move |view| document(view, &subtree, &mut { DOCUMENT_BYTES_MAX }));
        let Some(stored) = stored.await? else {
            let mebibytes = DOCUMENT_BYTES_MAX >> 20;
            return Ok(vec![format!(
                "the stored keys were not checked: they are over {DOCUMENT_KEYS_MAX}, or {mebibytes} MiB"
            )]);
        };
        self.compute(move || faults(&schema, &path, &Subject::Document(stored), &mut Allowance::default())).await
    }
}

fn values_of(edits: &[KeyEdit]) -> Values {
    edits.iter().map(|edit| (edit.key.to_bytes(), edit.value.clone())).collect()
}

fn schemas_above<'a>(known: &'a KnownRules, key: &'a [u8]) -> impl Iterator<Item = Bytes> + 'a {
    paths_above(key).filter_map(|path| Some(known.schemas.get_key_value(path)?.0.clone()))
}

/// The keys of a subtree that have no lease. `None`: they are too many, or take more than `room`.
fn document(view: &StoreView<'_>, path: &[u8], room: &mut usize) -> Result<Option<Values>, ReadError> {
    let query = RangeQuery { limit: Some(DOCUMENT_KEYS_MAX), bytes_max: Some(*room), ..RangeQuery::all(span_of(path)) };
    let done = view.range(&query)?;
    *room = room.saturating_sub(done.kvs.iter().map(|kv| kv.key.as_bytes().len() + kv.value.len()).sum());
    let plain = done.kvs.into_iter().filter(|kv| kv.meta.lease.is_none());
    Ok((!done.more).then(|| plain.map(|kv| (kv.key.into_bytes(), Some(kv.value))).collect()))
}

/// A copy as edits. A source that is too large is rejected by apply.
fn copied(view: &StoreView<'_>, copy: &CopyTree) -> Result<Values, ReadError> {
    let limit = usize::try_from(copy.limit).ok();
    let mut edits = Values::new();
    for kv in view.range(&RangeQuery { limit, ..RangeQuery::all(span_of(copy.from.as_bytes())) })?.kvs {
        if view.owner(&kv, None)?.is_none_or(|owner| owner.is_copied()) {
            let rest = &kv.key.as_bytes()[copy.from.as_bytes().len()..];
            edits.insert([copy.to.as_bytes(), rest].concat().into(), Some(kv.value));
            edits.extend(copy.remove_source.then(|| (kv.key.into_bytes(), None)));
        }
    }
    Ok(edits)
}

/// The values that a command may write below schemas.
fn single_keys(known: &KnownRules, command: &Command) -> BTreeMap<Bytes, Subject> {
    let mut by_rule = BTreeMap::<Bytes, Vec<_>>::new();
    let mut add = |key: Bytes, value: Bytes, extent| {
        for path in schemas_above(known, &key) {
            by_rule.entry(path).or_default().push((key.clone(), value.clone(), extent));
        }
    };
    let mut puts = Vec::new();
    match command {
        Command::Put(put) => puts.push(put),
        Command::Txn(txn) => add_puts(txn, &mut puts),
        Command::Nodes(nodes) => {
            for (step, path) in nodes.steps.iter().filter_map(|step| Some((step, step.path()?.to_bytes()))) {
                let data = step.data().cloned().unwrap_or_default();
                let extent = if data.is_empty() { Extent::Parent } else { Extent::Key };
                match step {
                    Step::Create(create) if create.sequential => {
                        add([&path[..], &[b'0'; 10]].concat().into(), data, extent);
                    }
                    Step::Create(_) | Step::Import(_) => add(path, data, extent),
                    Step::Set { .. } => add(path, data, Extent::Key),
                    _ => {}
                }
            }
        }
        _ => {}
    }
    for (put, value) in puts.into_iter().filter_map(|put| Some((put, put.value.clone()?))) {
        let numbered = || [put.key.as_bytes(), b"/", &[b'0'; 20]].concat().into();
        // Consul's clients write a directory as an empty key with a slash at its end.
        let extent = if value.is_empty() && put.key.as_bytes().ends_with(b"/") { Extent::Parent } else { Extent::Key };
        add(if put.sequential { numbered() } else { put.key.to_bytes() }, value, extent);
    }
    by_rule.into_iter().map(|(path, keys)| (path, Subject::Keys(keys))).collect()
}

fn add_puts<'t>(txn: &'t Txn, puts: &mut Vec<&'t Put>) {
    for op in txn.then.iter().chain(&txn.otherwise) {
        match op {
            TxnOp::Put(put) => puts.push(put),
            TxnOp::Txn(nested) => add_puts(nested, puts),
            TxnOp::Range(_) | TxnOp::Delete(_) => {}
        }
    }
}

fn first_faults(known: &KnownRules, subjects: &BTreeMap<Bytes, Subject>) -> Vec<(Bytes, String)> {
    let mut allowance = Allowance::default();
    let first = |(path, subject): (&Bytes, &Subject)| {
        let KnownSchema { text, compiled } = &**known.schemas.get(path)?;
        let fault = match compiled.get_or_init(|| JsonSchema::compile(text)) {
            Ok(schema) => faults(schema, path, subject, &mut allowance).into_iter().next()?,
            Err(cause) => cause.clone(),
        };
        Some((path.clone(), fault))
    };
    subjects.iter().filter_map(first).collect()
}

fn faults(schema: &JsonSchema, path: &[u8], subject: &Subject, allowance: &mut Allowance) -> Vec<String> {
    match subject {
        Subject::Document(values) => {
            let keys = values.iter().filter_map(|(key, value)| Some((&key[..], &value.as_ref()?[..])));
            schema.faults(path, keys, Extent::Whole, allowance)
        }
        Subject::Keys(keys) => {
            let of_key = |(key, value, extent): &(Bytes, Bytes, Extent)| {
                schema.faults(path, [(&key[..], &value[..])], *extent, allowance)
            };
            keys.iter().map(of_key).find(|faults| !faults.is_empty()).unwrap_or_default()
        }
    }
}
