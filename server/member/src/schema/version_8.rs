//! The checks with which release 0.5.0 refuses a schema. A cluster at state version 8 stores only schemas that pass them,
//! because a member of that release may have to compile them.
//!
//! Invariants:
//! - These checks never accept more. Only their estimate of a schema's work is left out, which refused no schema.
//! - They also refuse patterns whose translation would take that release seconds, because each team can send a schema.

use jsonschema::PatternOptions;
use quorate_base::error::shorten::shortened;
use quorate_base::inbound::json::parse_json;
use serde_json::Value as Json;

use super::FAULT_BYTES_MAX;

const BYTES_MAX: usize = 64 << 10;
/// The values of a schema with each reference expanded, and its levels.
const VALUES_MAX: usize = 20_000;
const DEPTH_MAX: usize = 64;
const PATTERNS_MAX: usize = 100;
/// The memory of one compiled pattern.
const PATTERN_BYTES_MAX: usize = 256 << 10;
/// The crate `jsonschema` parses a pattern again for each escape in it. This many bytes take less than a second.
const PARSED_BYTES_MAX: usize = 1 << 20;
const UNSUPPORTED: [&str; 4] = ["$dynamicRef", "$recursiveRef", "unevaluatedProperties", "unevaluatedItems"];

/// Why release 0.5.0 would refuse this schema.
pub fn refusal_of_version_8(text: &str) -> Option<String> {
    check(text).err().map(|cause| shortened(format!("the schema {cause}"), FAULT_BYTES_MAX))
}

/// The error continues the words "the schema".
fn check(text: &str) -> Result<(), String> {
    if text.len() > BYTES_MAX {
        return Err(format!("has more than {BYTES_MAX} bytes"));
    }
    let schema = parse_json(text.as_bytes()).map_err(|_| "is not JSON")?;
    let is_old = schema.get("$schema").and_then(Json::as_str).is_some_and(|uri| uri.contains("draft-04"));
    let id = if is_old { "id" } else { "$id" };
    Expansion { root: &schema, id, values: 0, patterns: 0, parsed_bytes: 0 }.part(&schema, 0)?;
    let patterns = PatternOptions::regex().size_limit(PATTERN_BYTES_MAX).dfa_size_limit(PATTERN_BYTES_MAX);
    let validator = jsonschema::options().with_pattern_options(patterns).offline().build(&schema);
    validator.map(drop).map_err(|error| format!("is not valid at #{}: {error}", error.instance_path()))
}

/// Walks a schema with each reference expanded.
struct Expansion<'s> {
    root: &'s Json,
    /// The keyword that would give references another base.
    id: &'static str,
    values: usize,
    patterns: usize,
    parsed_bytes: usize,
}

impl Expansion<'_> {
    fn part(&mut self, part: &Json, depth: usize) -> Result<(), String> {
        self.values += 1;
        if self.values > VALUES_MAX || depth > DEPTH_MAX {
            return Err(format!(
                "refers to itself, or has more than {VALUES_MAX} values or {DEPTH_MAX} levels with its references"
            ));
        }
        part.as_array().into_iter().flatten().try_for_each(|item| self.part(item, depth + 1))?;
        part.as_object().into_iter().flatten().try_for_each(|(name, value)| self.keyword(name, value, depth + 1))
    }

    fn keyword(&mut self, name: &str, value: &Json, depth: usize) -> Result<(), String> {
        match (name, value) {
            _ if UNSUPPORTED.contains(&name) => Err(format!("has {name}")),
            (_, Json::String(_)) if depth > 1 && (name == self.id || name == "$schema") => {
                Err(format!("has {name} below its top"))
            }
            ("$ref", Json::String(target)) => {
                let pointer = target.strip_prefix('#').filter(|pointer| !pointer.contains('%'));
                let part = pointer.and_then(|pointer| self.root.pointer(pointer));
                self.part(part.ok_or_else(|| format!("refers to {target}"))?, depth)
            }
            ("pattern", Json::String(pattern)) => self.count_pattern(pattern),
            ("multipleOf", Json::Number(_)) => Ok(()),
            (
                "properties" | "patternProperties" | "$defs" | "definitions" | "dependentSchemas" | "dependencies",
                Json::Object(parts),
            ) => parts.iter().try_for_each(|(pattern, part)| {
                self.part(part, depth + 1)?;
                if name == "patternProperties" { self.count_pattern(pattern) } else { Ok(()) }
            }),
            _ => self.part(value, depth),
        }
    }

    fn count_pattern(&mut self, pattern: &str) -> Result<(), String> {
        self.patterns += 1;
        self.parsed_bytes += pattern.len() * pattern.matches('\\').count();
        if self.parsed_bytes > PARSED_BYTES_MAX {
            return Err("has too many escapes in its patterns".to_owned());
        }
        if self.patterns > PATTERNS_MAX {
            return Err(format!("has more than {PATTERNS_MAX} patterns with its references"));
        }
        Ok(())
    }
}
