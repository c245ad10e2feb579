//! Estimates the work of a check before it runs, because a validator cannot be interrupted.
//!
//! Invariants:
//! - The weight of a schema is at least its work for one value, with each reference expanded.
//! - A schema is refused if its work does not follow from its text: if it is recursive, or resolves references at run time.

use serde_json::Value as Json;

/// The values of a schema with each reference expanded, and its levels.
const VALUES_MAX: usize = 20_000;
const DEPTH_MAX: usize = 64;
const PATTERNS_MAX: usize = 100;
/// `multipleOf` computes with fractions of any length.
const DIVISION_STEPS: u64 = 100;

/// Keywords whose work can grow exponentially, or whose targets are only known at run time.
const UNBOUNDED: [&str; 4] = ["$dynamicRef", "$recursiveRef", "unevaluatedProperties", "unevaluatedItems"];

#[derive(Debug, Clone, Copy, Default)]
pub(super) struct SchemaWeight {
    /// The keywords that one value can meet.
    steps: u64,
    /// The states of the patterns that one byte can meet.
    states: u64,
}

/// The work that is left for the checks of one command.
#[derive(Debug, Clone)]
pub struct Allowance {
    value_steps: u64,
    /// A violation may copy its value.
    byte_steps: u64,
    byte_states: u64,
    is_spent: bool,
}

impl Default for Allowance {
    fn default() -> Self {
        Self { value_steps: 1_000_000, byte_steps: 100_000_000, byte_states: 100_000_000, is_spent: false }
    }
}

impl Allowance {
    pub(super) fn is_spent(&self) -> bool {
        self.is_spent
    }

    pub(super) fn take_values(&mut self, weight: SchemaWeight, values: usize) -> Result<(), String> {
        let has_room = take(&mut self.value_steps, weight.steps, values);
        self.unless_spent(has_room)
    }

    pub(super) fn take_bytes(&mut self, weight: SchemaWeight, bytes: usize) -> Result<(), String> {
        let has_room =
            take(&mut self.byte_steps, weight.steps, bytes) && take(&mut self.byte_states, weight.states, bytes);
        self.unless_spent(has_room)
    }

    fn unless_spent(&mut self, has_room: bool) -> Result<(), String> {
        self.is_spent |= !has_room;
        if self.is_spent {
            Err("the check would take too long; use fewer or smaller values".to_owned())
        } else {
            Ok(())
        }
    }
}

fn take(left: &mut u64, each: u64, count: usize) -> bool {
    left.checked_sub(each.saturating_mul(count as u64)).map(|rest| *left = rest).is_some()
}

impl SchemaWeight {
    /// The error continues the words "the schema".
    pub(super) fn of(schema: &Json) -> Result<Self, String> {
        let is_old = schema.get("$schema").and_then(Json::as_str).is_some_and(|uri| uri.contains("draft-04"));
        Walk { root: schema, id: if is_old { "id" } else { "$id" }, values: 0, patterns: 0 }.weigh(schema, 0, false)
    }

    fn steps(steps: u64) -> Self {
        Self { steps, states: 0 }
    }

    fn plus(self, other: Self) -> Self {
        Self { steps: self.steps.saturating_add(other.steps), states: self.states.saturating_add(other.states) }
    }

    fn or_more(self, other: Self) -> Self {
        Self { steps: self.steps.max(other.steps), states: self.states.max(other.states) }
    }
}

struct Walk<'s> {
    root: &'s Json,
    /// The keyword that would give references another base.
    id: &'static str,
    values: usize,
    patterns: usize,
}

impl Walk<'_> {
    /// `is_copied`: a violation has a copy of this part of the schema.
    fn weigh(&mut self, part: &Json, depth: usize, is_copied: bool) -> Result<SchemaWeight, String> {
        self.values += 1;
        if self.values > VALUES_MAX || depth > DEPTH_MAX {
            return Err(format!(
                "refers to itself, or has more than {VALUES_MAX} values or {DEPTH_MAX} levels with its references; simplify it"
            ));
        }
        let mut weight = SchemaWeight::steps(1 + part.as_str().map_or(0, |text| text.len() as u64 / 64));
        for item in part.as_array().into_iter().flatten() {
            weight = weight.plus(self.weigh(item, depth + 1, is_copied)?);
        }
        for (name, value) in part.as_object().into_iter().flatten() {
            weight = weight.plus(self.keyword(name, value, depth + 1, is_copied || name == "not")?);
        }
        Ok(weight)
    }

    fn keyword(&mut self, name: &str, value: &Json, depth: usize, is_copied: bool) -> Result<SchemaWeight, String> {
        match (name, value) {
            _ if UNBOUNDED.contains(&name) => Err(format!("has {name}, whose work has no bound; do without it")),
            (_, Json::String(_)) if depth > 1 && (name == self.id || name == "$schema") => {
                Err(format!("has {name} below its top; remove it"))
            }
            ("$ref", Json::String(target)) => {
                let pointer = target.strip_prefix('#').filter(|pointer| !pointer.contains('%'));
                let unknown = || format!("refers to {target}; refer only to its own parts, as in #/$defs/name");
                self.weigh(pointer.and_then(|it| self.root.pointer(it)).ok_or_else(unknown)?, depth, is_copied)
            }
            ("pattern", Json::String(pattern)) => self.pattern(pattern),
            ("multipleOf", Json::Number(_)) => Ok(SchemaWeight::steps(DIVISION_STEPS)),
            (
                "properties" | "patternProperties" | "$defs" | "definitions" | "dependentSchemas" | "dependencies",
                Json::Object(parts),
            ) => {
                let mut weight = SchemaWeight::default();
                for (part_name, part) in parts {
                    let of_part = self.weigh(part, depth + 1, is_copied)?;
                    weight = match name {
                        "patternProperties" => weight.plus(of_part).plus(self.pattern(part_name)?),
                        // A value has one name, and meets a definition only through a reference.
                        "properties" if !is_copied => weight.or_more(of_part),
                        "$defs" | "definitions" if !is_copied => weight,
                        _ => weight.plus(of_part),
                    };
                }
                Ok(weight)
            }
            _ => self.weigh(value, depth, is_copied),
        }
    }

    /// A count repeats the item before it. Only those of groups can be nested.
    fn pattern(&mut self, pattern: &str) -> Result<SchemaWeight, String> {
        self.patterns += 1;
        if self.patterns > PATTERNS_MAX {
            return Err(format!("has more than {PATTERNS_MAX} patterns with its references; simplify it"));
        }
        let (mut of_items, mut of_groups) = (0_u64, 1_u64);
        for (at, _) in pattern.match_indices('{') {
            let counts = pattern[at + 1..].split('}').next().unwrap_or_default().split(',');
            let count = counts.filter_map(|count| count.trim().parse::<u64>().ok()).max().unwrap_or(1).max(1);
            if pattern[..at].trim_end_matches('?').ends_with([')', '}']) {
                of_groups = of_groups.saturating_mul(count);
            } else {
                of_items = of_items.saturating_add(count);
            }
        }
        Ok(SchemaWeight { steps: 1, states: of_items.saturating_add(pattern.len() as u64).saturating_mul(of_groups) })
    }
}
