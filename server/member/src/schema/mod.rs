//! Checks keys against the JSON Schema of a rule.
//!
//! The keys of a subtree form one document: each directory is an object, and each key a field. A single key is checked as a
//! document that has only this field, so what the other fields would have to be does not count. The module `siblings`
//! adds that, where the schema relates fields.
//!
//! The modules `compile` and `check` implement the keywords, because no library bounds its work on a hostile schema:
//! see `docs/internals/decisions/0010-schemas-have-our-own-validator.md`.
//!
//! Invariants:
//! - No fault quotes a value.
//! - A sealed value may stand for any string. So it fails each keyword that a string could fail, unless `x-sealed` hides that.
//! - A check counts its work, and too much of it is a fault. So time and memory have a bound.

mod allowance;
mod check;
mod compile;
mod document;
mod draft;
mod formats;
mod keyword;
mod number;
mod pattern;
mod references;
mod siblings;
mod text_formats;
mod value;

use std::collections::{BTreeMap, HashSet};
use std::fmt;

use bytes::Bytes;
use quorate_base::error::shorten::shortened;
use quorate_base::inbound::json::parse_json;
use quorate_formats::{Format, JSON_DEPTH_MAX, Options};
use quorate_state::rules::{Limits, paths_above};

pub use allowance::Allowance;
use allowance::{Excess, Steps};
use check::{Evaluation, Violation};
use document::DocumentBuilder;
use draft::Draft;
use keyword::SchemaGraph;

/// The beginning of the fault of `x-sealed`.
const NOT_SEALED: &str = "is not sealed";

const FAULTS_MAX: usize = 100;
const FAULT_BYTES_MAX: usize = 400;

pub struct JsonSchema {
    graph: SchemaGraph,
}

/// A violation of a schema. It quotes no value, and names no key but `key` and its parents.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SchemaFault {
    /// The key or directory at fault. For a place inside a value, it is the key of that value.
    pub key: Bytes,
    /// The schema requires `key`, which does not exist.
    pub is_missing: bool,
    /// The whole message, which begins with a path.
    pub text: String,
}

impl fmt::Display for SchemaFault {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.text)
    }
}

/// What the keys of a check stand for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Extent {
    /// All keys of the subtree.
    Whole,
    /// One key.
    Key,
    /// One empty key, which may become a directory.
    Parent,
    /// All keys of the directory whose path has this length, and some keys above it.
    Directory { path_bytes: usize },
    /// A subtree that may get further keys.
    Growing,
}

/// The violations of a subtree after some changes.
struct ViolationChange {
    /// The new ones, and those of written keys.
    added: Vec<Violation>,
    kept: Vec<Violation>,
    /// The subtree had a violation before. It is false if only written keys have violations now.
    had_faults: bool,
}

impl JsonSchema {
    /// Compiles a new schema.
    pub fn compile(text: &str) -> Result<Self, String> {
        Self::compile_with(text, false)
    }

    /// Compiles the schema of a stored rule. It must go on working, although releases up to 0.6.0 had wider limits.
    pub(crate) fn compile_stored(text: &str) -> Result<Self, String> {
        Self::compile_with(text, true)
    }

    fn compile_with(text: &str, is_stored: bool) -> Result<Self, String> {
        if text.len() > Limits::SCHEMA_BYTES_MAX {
            return Err(format!("the schema has more than {} bytes; shorten it", Limits::SCHEMA_BYTES_MAX));
        }
        let schema = parse_json(text.as_bytes()).map_err(|error| {
            let error = error.to_string().replace("the body", "the schema").replace("the request", "the schema");
            if error.contains("not JSON") { format!("{error}; write it as JSON, not as YAML") } else { error }
        })?;
        // A second `required` would hide the first.
        if !is_stored
            && let Err(fault) = Format::Json.parse(text, Options { depth_max: JSON_DEPTH_MAX + 1, ..Options::FILE })
        {
            return Err(format!("in the schema, {fault}"));
        }
        let draft = Draft::of(&schema).or(is_stored.then_some(Draft::V2020));
        let draft = draft.ok_or("the schema has an unknown $schema; name a draft from 4 to 2020-12")?;
        let graph = compile::compile(&schema, draft, is_stored);
        let mut graph = graph.map_err(|cause| shortened(format!("the schema {cause}"), FAULT_BYTES_MAX))?;
        // Names and patterns are copied from the text.
        graph.memory_bytes += 3 * text.len();
        Ok(Self { graph })
    }

    /// Whether the schema has the keyword `x-sealed`.
    pub fn demands_sealing(&self) -> bool {
        self.graph.has_sealed
    }

    /// A rough upper estimate.
    pub fn memory_bytes(&self) -> usize {
        self.graph.memory_bytes
    }

    /// How keys at and below `path` violate the schema.
    pub fn faults<'v>(
        &self,
        path: &[u8],
        keys: impl IntoIterator<Item = (&'v [u8], &'v [u8])>,
        extent: Extent,
        allowance: &mut Allowance,
    ) -> Vec<SchemaFault> {
        let mut keys = keys.into_iter().peekable();
        let subject = keys.peek().filter(|_| extent != Extent::Whole).map_or(path, |(key, _)| key);
        let mut violations = Vec::new();
        if let Err(excess) = self.check(path, keys, extent, &mut allowance.of_keys, &mut violations)
            && violations.is_empty()
        {
            let text = shortened(format!("{}: {excess}", String::from_utf8_lossy(subject)), FAULT_BYTES_MAX);
            return vec![SchemaFault { key: Bytes::copy_from_slice(subject), is_missing: false, text }];
        }
        to_faults(violations)
    }

    /// The faults that `changes` add to the `stored` keys at and below `path`. `None` deletes a key.
    ///
    /// A fault of a written key always counts. If the whole document is too much work, each written key is checked alone.
    pub fn new_faults(
        &self,
        path: &[u8],
        stored: &BTreeMap<Bytes, Bytes>,
        changes: &BTreeMap<Bytes, Option<Bytes>>,
        allowance: &mut Allowance,
    ) -> Vec<SchemaFault> {
        let compared = self.compare(path, stored, changes, Extent::Whole, &mut allowance.of_documents);
        let is_unchecked = compared.is_err();
        let (mut faults, kept) = compared.map(|it| (to_faults(it.added), it.kept)).unwrap_or_default();
        // An old fault of a directory, such as a forbidden name, may hide the faults of the keys in it.
        let wrong: HashSet<&[u8]> = kept.iter().map(|violation| &*violation.key).collect();
        let may_be_hidden = |key| is_unchecked || !wrong.is_empty() && paths_above(key).any(|it| wrong.contains(it));
        for (key, value) in written(changes).filter(|(key, _)| may_be_hidden(key)) {
            if faults.len() >= FAULTS_MAX || !faults.is_empty() && allowance.of_keys.are_spent() {
                break;
            }
            let extent = if value.is_empty() { Extent::Parent } else { Extent::Key };
            for fault in self.faults(path, [(key, value)], extent, allowance) {
                if faults.len() < FAULTS_MAX && !faults.contains(&fault) {
                    faults.push(fault);
                }
            }
        }
        faults
    }

    fn compare(
        &self,
        path: &[u8],
        stored: &BTreeMap<Bytes, Bytes>,
        changes: &BTreeMap<Bytes, Option<Bytes>>,
        extent: Extent,
        steps: &mut Steps,
    ) -> Result<ViolationChange, Excess> {
        let before = || stored.iter().map(|(key, value)| (&key[..], &value[..]));
        let after = before().filter(|(key, _)| !changes.contains_key(*key)).chain(written(changes));
        let (mut old, mut new) = (Vec::new(), Vec::new());
        self.check(path, after, extent, steps, &mut new)?;
        let is_written = |violation: &Violation| changes.get(&*violation.key).is_some_and(Option::is_some);
        if !new.iter().all(is_written) {
            self.check(path, before(), extent, steps, &mut old)?;
        }
        let known: HashSet<_> = old.iter().map(|old| (&old.key, &old.place, &old.text)).collect();
        let (added, kept) =
            new.into_iter().partition(|it| is_written(it) || !known.contains(&(&it.key, &it.place, &it.text)));
        Ok(ViolationChange { added, kept, had_faults: !old.is_empty() })
    }

    fn check<'v>(
        &self,
        path: &[u8],
        keys: impl IntoIterator<Item = (&'v [u8], &'v [u8])>,
        extent: Extent,
        steps: &mut Steps,
        violations: &mut Vec<Violation>,
    ) -> Result<(), Excess> {
        let has_secrets = self.graph.has_sealed;
        let document = DocumentBuilder { path, extent, has_secrets, steps, violations }.build(keys)?;
        document.map_or(Ok(()), |document| Evaluation::run(&self.graph, &document, steps, violations))
    }
}

fn written(changes: &BTreeMap<Bytes, Option<Bytes>>) -> impl Iterator<Item = (&[u8], &[u8])> {
    changes.iter().filter_map(|(key, value)| Some((&key[..], &value.as_ref()?[..])))
}

fn to_faults(mut violations: Vec<Violation>) -> Vec<SchemaFault> {
    violations
        .sort_by(|left, right| (&left.place, &left.text, &left.key).cmp(&(&right.place, &right.text, &right.key)));
    violations.dedup_by(|left, right| (&left.place, &left.text, &left.key) == (&right.place, &right.text, &right.key));
    let fault = |Violation { key, is_missing, place, text, .. }| {
        let text = shortened(format!("{place}: {text}"), FAULT_BYTES_MAX);
        SchemaFault { key: Bytes::copy_from_slice(&key), is_missing, text }
    };
    violations.into_iter().take(FAULTS_MAX).map(fault).collect()
}

#[cfg(test)]
mod fuzz;
#[cfg(test)]
mod tests;
