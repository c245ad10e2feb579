//! Checks keys against the JSON Schema of a rule.
//!
//! The keys of a subtree form one document: each directory is an object, and each key a field. A single key is checked as a
//! document that has only this field, so what the other fields would have to be does not count.
//!
//! Invariants:
//! - No fault quotes a value.
//! - The work is estimated before a check, and too much of it is a fault. So time and memory have a bound.

mod values;
mod weight;

use std::collections::BTreeMap;

use jsonschema::error::ValidationErrorKind as Kind;
use jsonschema::{PatternOptions, ValidationError, Validator};
use quorate_base::error::shorten::shortened;
use quorate_base::inbound::json::parse_json;
use quorate_state::rules::Limits;
use serde_json::{Map, Value as Json};

use values::{DEPTH_MAX, ValueForms};
pub use weight::Allowance;
use weight::SchemaWeight;

const FAULTS_MAX: usize = 100;
const FAULT_BYTES_MAX: usize = 400;
/// The memory of one compiled pattern.
const PATTERN_BYTES_MAX: usize = 256 << 10;

pub struct JsonSchema {
    validator: Validator,
    weight: SchemaWeight,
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
}

/// A key in the document.
struct Field<'v> {
    /// A JSON pointer.
    at: String,
    reading: ValueForms<'v>,
}

/// A violation at a JSON pointer.
struct Violation {
    at: String,
    is_of_type: bool,
    /// The same value may fit as text.
    is_of_form: bool,
    text: String,
}

impl JsonSchema {
    pub fn compile(text: &str) -> Result<Self, String> {
        if text.len() > Limits::SCHEMA_BYTES_MAX {
            return Err(format!("the schema has more than {} bytes; shorten it", Limits::SCHEMA_BYTES_MAX));
        }
        let schema = parse_json(text.as_bytes()).map_err(|error| {
            format!("{}; write it as JSON, not as YAML", error.to_string().replace("the body", "the schema"))
        })?;
        let weight = SchemaWeight::of(&schema).map_err(|cause| format!("the schema {cause}"))?;
        // This engine takes linear time.
        let patterns = PatternOptions::regex().size_limit(PATTERN_BYTES_MAX).dfa_size_limit(PATTERN_BYTES_MAX);
        let validator = jsonschema::options().with_pattern_options(patterns).offline().build(&schema);
        let invalid = |error: ValidationError<'_>| {
            let hint = "a pattern may have no look-around, no backreference and no large count";
            let hint = if matches!(error.kind(), Kind::Format { .. }) { hint } else { "correct it" };
            shortened(
                format!("the schema is not valid at #{}: {error}; {hint}", error.instance_path()),
                FAULT_BYTES_MAX,
            )
        };
        Ok(Self { validator: validator.map_err(invalid)?, weight })
    }

    /// How keys at and below `path` violate the schema. The keys are in byte order.
    pub fn faults<'v>(
        &self,
        path: &[u8],
        keys: impl IntoIterator<Item = (&'v [u8], &'v [u8])>,
        extent: Extent,
        allowance: &mut Allowance,
    ) -> Vec<String> {
        let base = path.strip_suffix(b"/").unwrap_or(path);
        let named = |at: &str, text: &str| {
            let key = String::from_utf8_lossy(base).into_owned() + &at.replace("~1", "/").replace("~0", "~");
            shortened(format!("{}: {text}", if key.is_empty() { "/" } else { &key }), FAULT_BYTES_MAX)
        };
        let (mut document, mut fields, mut faults) = (Json::Null, Vec::new(), Vec::new());
        for (key, value) in keys {
            let rest = String::from_utf8_lossy(&key[base.len().min(key.len())..]);
            let at = rest.strip_suffix('/').unwrap_or(&rest).replace('~', "~0");
            let read =
                allowance.take_bytes(self.weight, key.len() + value.len()).and_then(|()| ValueForms::of(key, value));
            match read
                .and_then(|(json, reading)| insert(&mut document, &at, json, self.weight, allowance).map(|()| reading))
            {
                Ok(reading) => fields.push(Field { at, reading }),
                Err(cause) => faults.push(named(&at, &cause)),
            }
            if faults.len() >= FAULTS_MAX || allowance.is_spent() {
                return faults;
            }
        }
        if faults.is_empty() && !fields.is_empty() {
            faults.extend(self.violations(document, &fields, extent).iter().map(|it| named(&it.at, &it.text)));
        }
        faults
    }

    /// Values are stored as text, so `40` may be a number or a string. A field of the wrong form is tried as text.
    fn violations(&self, mut document: Json, fields: &[Field<'_>], extent: Extent) -> Vec<Violation> {
        let only = fields.first().filter(|_| extent != Extent::Whole).map(|field| field.at.as_str());
        let as_json = self.validate(&document, only, false);
        let mut has_changed = false;
        let may_fit = |violation: &Violation| violation.is_of_form || extent == Extent::Parent;
        for Field { at, reading } in fields.iter().filter(|field| as_json.get(&field.at).is_some_and(may_fit)) {
            let other =
                if extent == Extent::Parent { Some(Json::Object(Map::new())) } else { reading.text.map(Json::from) };
            let is_directory = |slot: &Json| slot.is_object() && !reading.is_object;
            if let (Some(other), Some(slot)) = (other, document.pointer_mut(at).filter(|slot| !is_directory(slot))) {
                (*slot, has_changed) = (other, true);
            }
        }
        let mut found = as_json;
        if has_changed {
            let mut as_json = std::mem::replace(&mut found, self.validate(&document, only, extent == Extent::Parent));
            for (at, violation) in &mut found {
                if let Some(first) = as_json.remove(at).filter(|first| !first.is_of_type) {
                    *violation = first;
                }
            }
        }
        for Field { at, reading } in fields {
            if let (Some(violation), Some(syntax)) = (found.get_mut(at).filter(|it| it.is_of_type), &reading.syntax) {
                violation.text.clone_from(syntax);
            }
        }
        found.into_values().take(FAULTS_MAX).collect()
    }

    /// The first violation at each place. With `only`, the document has just this field.
    fn validate(&self, document: &Json, only: Option<&str>, is_directory: bool) -> BTreeMap<String, Violation> {
        let mut found = BTreeMap::new();
        for error in self.validator.iter_errors(document) {
            for cause in causes(&error, only, is_directory) {
                let at = cause.instance_path().as_str();
                found.entry(at.to_owned()).or_insert_with(|| Violation::of(cause));
            }
        }
        found
    }
}

impl Violation {
    fn of(error: &ValidationError<'_>) -> Self {
        let is_of_type = matches!(error.kind(), Kind::Type { .. });
        let is_of_choice = matches!(
            error.kind(),
            Kind::Enum { .. } | Kind::Constant { .. } | Kind::AnyOf { .. } | Kind::OneOfNotValid { .. }
        );
        let (at, text) = (error.instance_path().to_string(), error.masked_with("the value").to_string());
        Self { at, is_of_type, is_of_form: is_of_type || is_of_choice, text }
    }
}

/// The violations behind an error that count for a document with `only` this field. Of alternatives that all fail, it takes
/// the one that fails deepest.
fn causes<'e>(error: &'e ValidationError<'e>, only: Option<&str>, is_directory: bool) -> Vec<&'e ValidationError<'e>> {
    let depth = |error: &ValidationError<'_>| error.instance_path().as_str().len();
    // A condition may depend on the missing fields.
    let is_conditional = || ["/then/", "/else/"].iter().any(|it| error.evaluation_path().as_str().contains(it));
    if only.is_some_and(|only| !only.is_empty() && is_conditional()) {
        return Vec::new();
    }
    match error.kind() {
        Kind::AnyOf { context } | Kind::OneOfNotValid { context } => {
            let of_branch =
                |errors: &'e Vec<_>| errors.iter().flat_map(|it| causes(it, only, is_directory)).collect::<Vec<_>>();
            let branches: Vec<_> = context.iter().map(of_branch).collect();
            if branches.iter().any(Vec::is_empty) {
                return Vec::new();
            }
            let deepest = branches.into_iter().max_by_key(|causes| causes.iter().map(|it| depth(it)).max());
            deepest.filter(|causes| causes.iter().any(|it| depth(it) > depth(error))).unwrap_or_else(|| vec![error])
        }
        Kind::Type { .. } | Kind::AdditionalProperties { .. } | Kind::PropertyNames { .. } | Kind::FalseSchema => {
            vec![error]
        }
        _ if only.is_none_or(|only| depth(error) >= only.len() && !is_directory) => vec![error],
        _ => Vec::new(),
    }
}

/// Puts a value at a pointer. A directory replaces the value of its own key.
fn insert(
    document: &mut Json,
    at: &str,
    value: Json,
    weight: SchemaWeight,
    allowance: &mut Allowance,
) -> Result<(), String> {
    let depth = at.matches('/').count();
    if depth > DEPTH_MAX {
        return Err(format!("the key lies more than {DEPTH_MAX} levels below the rule"));
    }
    allowance.take_values(weight, values::count(&value) + depth)?;
    let mut slot = document;
    for name in at.split('/').skip(1) {
        if !slot.is_object() {
            *slot = Json::Object(Map::new());
        }
        slot = &mut slot[name.replace("~0", "~")];
    }
    *slot = value;
    Ok(())
}

#[cfg(test)]
mod fuzz;
#[cfg(test)]
mod tests;
