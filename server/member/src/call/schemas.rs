//! Checks a write against the schemas of the rules, and puts the verdict into its envelope. Apply then refuses the write.
//!
//! Invariants:
//! - The verdict names the revision of the rules that it knows. Apply rejects one that is older than a schema.
//! - Edits, copies and rollouts are checked with the whole subtree. Only the violations that they cause count.
//! - Each value of another write is checked alone. The module `siblings` then checks the write with the keys that decide about it.
//! - A verdict names no key that its sender may not read, except those that the sender writes, and their parents.
//! - Schemas are compiled and evaluated on blocking threads, at which the parties take turns. Only small valid values need none.

mod siblings;

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use quorate_base::error::RequestError;
use quorate_proto::{Key, Revision};
use quorate_state::command::{Command, CopyTree, Envelope, Principal, RangeQuery, Span};
use quorate_state::rules::{
    Rollout, RuleName, RuleOwner, SchemaVerdict, Written, WrittenValue, covers, overlap, paths_above, span_of,
};
use quorate_state::view::ReadError;

use crate::schema::{Allowance, Extent, JsonSchema, SchemaFault};
use crate::{Call, Needs, StoreView, Weight, in_use};

/// A larger subtree is no document. Its keys are checked one by one.
const DOCUMENT_KEYS_MAX: usize = 10_000;
const DOCUMENT_BYTES_MAX: usize = 8 << 20;
/// The memory of all compiled schemas. Beyond it, the largest ones are compiled again when a write needs them.
const COMPILED_BYTES_MAX: usize = 256 << 20;

const HIDDEN_FAULT: &str = "it would make a key that the sender may not read violate the schema";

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
    /// By the paths of their rules.
    schemas: BTreeMap<Bytes, BTreeMap<RuleOwner, Arc<KnownSchema>>>,
}

struct KnownSchema {
    text: String,
    compiled: Mutex<Option<Result<Arc<JsonSchema>, String>>>,
}

/// New values by their keys. `None` deletes a key.
type Values = BTreeMap<Bytes, Option<Bytes>>;

/// The input of the check for the rules of one path.
enum Subject {
    Keys(Vec<(Bytes, Bytes, Extent)>),
    Document { stored: BTreeMap<Bytes, Bytes>, changes: Values },
}

/// A violation, and whether it is at or above a written key. The sender knows such a name.
struct PlacedFault {
    fault: SchemaFault,
    is_own: bool,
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
        let mut schemas = BTreeMap::<_, BTreeMap<_, _>>::new();
        for (RuleName { path, owner }, rule) in rules.all() {
            let text = &rule.limits.schema;
            if !text.is_empty() {
                let same = before.schemas.get(&path).and_then(|it| it.get(&owner)).filter(|known| known.text == *text);
                let new = || Arc::new(KnownSchema { text: text.clone(), compiled: Mutex::default() });
                schemas.entry(path).or_default().insert(owner, same.cloned().unwrap_or_else(new));
            }
        }
        let known = Arc::new(KnownRules { revision: rules.revision, schemas, rollouts: rules.rollouts });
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
        let (read_at, subjects) = match Written::of(&envelope.command) {
            Written::Values(values) => (Revision::ZERO, single_keys(&known, values)),
            Written::Edits(edits) => {
                let values = edits.iter().map(|edit| (edit.key.to_bytes(), edit.value.clone())).collect();
                self.documents(&known, values, None).await?
            }
            Written::Copy(copy) => self.documents(&known, Values::new(), Some(copy.clone())).await?,
        };
        let (rules_revision, mut faults) = (known.revision, Vec::new());
        if !known.allows_quickly(&subjects) {
            let known = Arc::clone(&known);
            for (rule, findings) in self.compute(move || known.findings(&subjects, &mut Allowance::default())).await? {
                faults.extend(self.first_shown(findings).await?.map(|fault| (rule, fault)));
            }
        }
        for (rule, fault) in self.faults_with_siblings(known, envelope).await? {
            if faults.iter().all(|(violated, _)| *violated != rule) {
                faults.push((rule, fault));
            }
        }
        envelope.verdict = Some(Box::new(SchemaVerdict { rules_revision, read_at, faults }));
        Ok(())
    }

    /// Those of the puts that violate a schema with `x-sealed`, each with a verdict of only these schemas.
    pub(super) async fn unsealed_suspects(
        &self,
        puts: Vec<Command>,
    ) -> Result<Vec<(Command, SchemaVerdict)>, RequestError> {
        if puts.is_empty() {
            return Ok(Vec::new());
        }
        let (known, mut allowance) = (self.known_rules().await?, Allowance::default());
        let suspect = move |put: Command| {
            let Written::Values(values) = Written::of(&put) else { return None };
            let violated = known.findings(&single_keys(&known, values), &mut allowance).into_iter();
            let faults: Vec<_> = violated
                .filter(|(rule, _)| known.demands_sealing(rule))
                .filter_map(|(rule, findings)| Some((rule, findings.first()?.fault.to_string())))
                .collect();
            let verdict = SchemaVerdict { rules_revision: known.revision, read_at: Revision::ZERO, faults };
            (!verdict.faults.is_empty()).then_some((put, verdict))
        };
        self.compute(move || puts.into_iter().filter_map(suspect).collect()).await
    }

    /// The violation to tell the sender. A missing key that it may not read is not its fault.
    async fn first_shown(&self, findings: Vec<PlacedFault>) -> Result<Option<String>, RequestError> {
        let sender = self.sender();
        let first = self.read_view(Weight::Light, move |view| {
            let mut hidden = None;
            for PlacedFault { fault, is_own } in &findings {
                if *is_own || sender.has(view, &to_read(&fault.key))? {
                    return Ok(Some(fault.to_string()));
                }
                hidden = hidden.or((!fault.is_missing).then_some(HIDDEN_FAULT));
            }
            Ok(hidden.map(str::to_owned))
        });
        first.await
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
            let mut edits = copy.as_ref().map_or_else(|| Ok(edits.clone()), |copy| copied(view, copy))?;
            // A revert or a copy brings the records of jobs, which are no configuration.
            for record in in_use::job_records(edits.iter().filter_map(|(key, value)| Some((key, value.as_ref()?)))) {
                edits.remove(&record);
            }
            let (mut subjects, mut room) = (BTreeMap::new(), DOCUMENT_BYTES_MAX);
            for path in &paths {
                let edits =
                    edits.iter().filter(|(key, _)| covers(path, key)).map(|(key, it)| (key.clone(), it.clone()));
                let subject = match document(view, path, &mut room)? {
                    Some(stored) => Subject::Document { stored, changes: edits.collect() },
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
        let faults = self.compute(move || {
            let keys = stored.iter().map(|(key, value)| (&key[..], &value[..]));
            schema.faults(&path, keys, Extent::Whole, &mut Allowance::default())
        });
        Ok(faults.await?.iter().map(SchemaFault::to_string).collect())
    }
}

impl KnownRules {
    /// Whether a little work proves that nothing is violated. The way to another thread would cost more.
    fn allows_quickly(&self, subjects: &BTreeMap<Bytes, Subject>) -> bool {
        let mut allowance = Allowance::quick();
        subjects.iter().all(|(path, subject)| {
            let mut schemas = self.schemas.get(path).into_iter().flat_map(BTreeMap::values);
            matches!(subject, Subject::Keys(_))
                && schemas.all(|known| {
                    known.if_compiled().is_some_and(|it| subject.findings(&it, path, &mut allowance).is_empty())
                        && !allowance.is_spent()
                })
        })
    }

    /// The violated rules, each with its violations.
    fn findings(
        &self,
        subjects: &BTreeMap<Bytes, Subject>,
        allowance: &mut Allowance,
    ) -> Vec<(RuleName, Vec<PlacedFault>)> {
        let mut violated = Vec::new();
        for (path, subject) in subjects {
            for (owner, known) in self.schemas.get(path).into_iter().flatten() {
                let findings = match self.compiled(known) {
                    Ok(schema) => subject.findings(&schema, path, allowance),
                    Err(text) => {
                        vec![PlacedFault {
                            fault: SchemaFault { key: path.clone(), is_missing: false, text },
                            is_own: true,
                        }]
                    }
                };
                violated.extend((!findings.is_empty()).then(|| (owner.at(path.clone()), findings)));
            }
        }
        violated
    }

    fn demands_sealing(&self, rule: &RuleName) -> bool {
        let known = self.schemas.get(&rule.path).and_then(|schemas| schemas.get(&rule.owner));
        known.is_some_and(|known| self.compiled(known).is_ok_and(|schema| schema.demands_sealing()))
    }

    fn compiled(&self, known: &KnownSchema) -> Result<Arc<JsonSchema>, String> {
        let compile = || {
            self.make_room();
            JsonSchema::compile_stored(&known.text).map(Arc::new)
        };
        known.compiled.lock().get_or_insert_with(compile).clone()
    }

    fn make_room(&self) {
        let slots = self.schemas.values().flat_map(BTreeMap::values).filter_map(|known| known.compiled.try_lock());
        let sized = slots.filter_map(|slot| Some((slot.as_ref()?.as_ref().ok()?.memory_bytes(), slot)));
        let (mut sized, mut total) = (sized.collect::<Vec<_>>(), 0);
        sized.sort_by_key(|(bytes, _)| *bytes);
        for (bytes, mut slot) in sized {
            total += bytes;
            if total > COMPILED_BYTES_MAX {
                *slot = None;
            }
        }
    }
}

impl KnownSchema {
    /// It never waits for a compilation.
    fn if_compiled(&self) -> Option<Arc<JsonSchema>> {
        self.compiled.try_lock()?.as_ref()?.as_ref().ok().cloned()
    }
}

impl PlacedFault {
    fn new(fault: SchemaFault, changes: &Values) -> Self {
        Self { is_own: changes.keys().any(|key| covers(&fault.key, key)), fault }
    }
}

impl Subject {
    fn findings(&self, schema: &JsonSchema, path: &[u8], allowance: &mut Allowance) -> Vec<PlacedFault> {
        match self {
            Self::Document { stored, changes } => {
                let faults = schema.new_faults(path, stored, changes, allowance);
                faults.into_iter().map(|fault| PlacedFault::new(fault, changes)).collect()
            }
            Self::Keys(keys) => {
                let of_key = |(key, value, extent): &(Bytes, Bytes, Extent)| {
                    schema.faults(path, [(&key[..], &value[..])], *extent, allowance).into_iter().next()
                };
                keys.iter().find_map(of_key).map(|fault| PlacedFault { fault, is_own: true }).into_iter().collect()
            }
        }
    }
}

fn to_read(key: &Bytes) -> Needs {
    Key::new(key.clone()).map_or(Needs::Root, |key| Needs::Keys(Span::Key(key)))
}

fn schemas_above<'a>(known: &'a KnownRules, key: &'a [u8]) -> impl Iterator<Item = Bytes> + 'a {
    paths_above(key).filter_map(|path| Some(known.schemas.get_key_value(path)?.0.clone()))
}

/// The keys of a subtree that have no lease, and are no records of jobs. `None`: they are too many, or take more than `room`.
fn document(view: &StoreView<'_>, path: &[u8], room: &mut usize) -> Result<Option<BTreeMap<Bytes, Bytes>>, ReadError> {
    let query = RangeQuery { limit: Some(DOCUMENT_KEYS_MAX), bytes_max: Some(*room), ..RangeQuery::all(span_of(path)) };
    let done = view.range(&query)?;
    *room = room.saturating_sub(done.kvs.iter().map(|kv| kv.key.as_bytes().len() + kv.value.len()).sum());
    let plain = done.kvs.into_iter().filter(|kv| kv.meta.lease.is_none());
    let mut stored: BTreeMap<_, _> = plain.map(|kv| (kv.key.into_bytes(), kv.value)).collect();
    for record in in_use::job_records(stored.iter()) {
        stored.remove(&record);
    }
    Ok((!done.more).then_some(stored))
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

/// Those of the values that lie below schemas.
fn single_keys(known: &KnownRules, values: Vec<WrittenValue>) -> BTreeMap<Bytes, Subject> {
    let mut by_path = BTreeMap::<Bytes, Vec<_>>::new();
    for WrittenValue { key, value, is_parent } in values {
        let extent = if is_parent { Extent::Parent } else { Extent::Key };
        for path in schemas_above(known, &key) {
            by_path.entry(path).or_default().push((key.clone(), value.clone(), extent));
        }
    }
    by_path.into_iter().map(|(path, keys)| (path, Subject::Keys(keys))).collect()
}
