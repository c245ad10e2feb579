//! The file of rules, which `rule apply` reads and `rule export` writes.
//!
//! ```yaml
//! path: /config/orders
//! rules:
//!   /config/orders:
//!     schema: orders.schema.json
//!     deletes: 20/10m
//! ```
//!
//! Invariants:
//! - Reading a written file gives the same limits.
//! - A file has no freeze.
//! - A name without a value is a fault. So a file that was cut off there does not mean "no rules" or "no limits".

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::path::Path;

use quorate::rules::Limits;
use quorate_formats::{Content, Field, Format, LineFault, Node};
use quorate_state::rules::{self, covers};
use serde_json::{Map, Value as Json, json};

use super::limits::{budget, limit, spelled};
use super::schema;
use crate::failure::Failure;
use crate::input::subtree;
use crate::output::{byte_count, printable};
use crate::render::short_value;
use crate::shared::files::BYTES_MAX;
use crate::shared::files::document;
use crate::shared::files::folder::read_at_most;
use crate::shared::files::write::yaml_scalar;

const SHAPE: &str = "a file of rules has the fields `path` and `rules`; `quorate rule export` writes one";
const LIMITS: &str = "a rule has keys, bytes, value-bytes, writes, deletes, keep, schema and warn";

#[derive(Debug, PartialEq)]
pub struct RulesFile {
    /// The subtree that the file governs.
    pub path: String,
    pub rules: BTreeMap<String, Limits>,
}

impl RulesFile {
    /// Also reads the files of the schemas. `-` is stdin.
    pub fn read(file: &Path) -> Result<Self, Failure> {
        let name = if file == "-" { "stdin".to_owned() } else { printable(file.as_os_str().as_encoded_bytes()) };
        let bytes =
            read_at_most(file, BYTES_MAX).map_err(|error| Failure::io(&format!("cannot read {name}"), &error))?;
        let too_large = || Failure::Usage(format!("{name} has more than {}; split it", byte_count(BYTES_MAX as u64)));
        let folder = file.parent().filter(|it| !it.as_os_str().is_empty()).unwrap_or(Path::new("."));
        Self::parse(&bytes.ok_or_else(too_large)?, Format::of_name(file) == Some(Format::Json), folder)
            .map_err(|fault| Failure::Usage(format!("{name}, {fault}")))
    }

    fn parse(bytes: &[u8], is_json: bool, folder: &Path) -> Result<Self, LineFault> {
        let top = document::read(bytes, is_json)?;
        let fields = fields_of(&top, top.line, SHAPE)?;
        if let Some(other) = fields.iter().find(|field| field.name != "path" && field.name != "rules") {
            return Err(fault(other, &format!("the field is unknown; {SHAPE}")));
        }
        let named = |name: &str| {
            let missing = || LineFault::new(top.line, format!("`{name}` is missing; {SHAPE}"));
            fields.iter().find(|field| field.name == name).ok_or_else(missing)
        };
        let (path, listed) = (named("path")?, named("rules")?);
        let path = scalar(path).and_then(subtree).map_err(|cause| fault(path, &cause))?;
        let (mut rules, mut schema_bytes) = (BTreeMap::new(), 0);
        let shape = "`rules` needs a path with its limits on each line, as in `/a: {keys: 100}`; write {} for no rules";
        for rule in fields_of(&listed.value, listed.line, shape)? {
            let own = subtree(&rule.name).map_err(|cause| fault(rule, &cause))?;
            if !covers(path.as_bytes(), own.as_bytes()) {
                let path = short_value(path.as_bytes());
                return Err(fault(
                    rule,
                    &format!("the rule is outside {path}; move it to another file, or widen `path`"),
                ));
            }
            let limits = limits_of(rule, folder)?;
            schema_bytes += limits.schema().len();
            if schema_bytes > BYTES_MAX {
                return Err(fault(rule, "the schemas are too large together; split the file"));
            }
            if rules.insert(own, limits).is_some() {
                return Err(fault(rule, "an earlier rule has the same path; remove one"));
            }
        }
        Ok(Self { path, rules })
    }

    pub fn yaml(&self) -> String {
        let or_empty = |lines: String| if lines.is_empty() { " {}\n".to_owned() } else { format!("\n{lines}") };
        let mut rules = String::new();
        for (path, limits) in &self.rules {
            let mut lines = String::new();
            for (name, value) in spelled(limits) {
                lines.extend(value.map(|value| format!("    {name}: {value}\n")));
            }
            if !limits.schema().is_empty() {
                let as_text = || format!(" {}\n", yaml_scalar(limits.schema().trim()));
                _ = write!(lines, "    schema:{}", inline_yaml(limits.schema()).unwrap_or_else(as_text));
            }
            let name = yaml_scalar(path);
            // YAML needs the long form for a name of more than 1024 characters.
            let name = if name.len() > 1_000 { format!("? {name}\n  ") } else { name };
            _ = write!(rules, "  {name}:{}", or_empty(lines));
        }
        format!("path: {}\nrules:{}", yaml_scalar(&self.path), or_empty(rules))
    }

    pub fn json(&self) -> Json {
        let rule = |limits: &Limits| {
            let typed = |text: String| serde_json::from_str(&text).unwrap_or(Json::String(text));
            let set = spelled(limits).into_iter().filter_map(|(name, value)| Some((name.to_owned(), typed(value?))));
            let schema = Some(limits.schema().trim()).filter(|it| !it.is_empty()).map(|schema| {
                let inline = inline_yaml(schema).map(|_| typed(schema.to_owned()));
                ("schema".to_owned(), inline.unwrap_or_else(|| schema.into()))
            });
            Json::Object(set.chain(schema).collect())
        };
        let rules: Map<String, Json> = self.rules.iter().map(|(path, limits)| (path.clone(), rule(limits))).collect();
        json!({"path": self.path, "rules": rules})
    }
}

/// `None` if the reader would not give the schema back, for example because of its depth.
fn inline_yaml(schema: &str) -> Option<String> {
    let yaml = document::yaml_value(&*document::read(schema.as_bytes(), true).ok()?, "      ").ok()?;
    let trial = format!("path: /\nrules:\n  /:\n    schema:{yaml}");
    let read = RulesFile::parse(trial.as_bytes(), false, Path::new(".")).ok()?;
    schema::same(read.rules.get("/")?.schema(), schema).then_some(yaml)
}

fn limits_of(rule: &Field, folder: &Path) -> Result<Limits, LineFault> {
    let mut limits = Limits::default();
    let shape = format!("`{}` needs its limits, or {{}} for none; {LIMITS}", short_value(rule.name.as_bytes()));
    for field in fields_of(&rule.value, rule.line, &shape)? {
        set(&mut limits, field, folder).map_err(|cause| fault(field, &cause))?;
    }
    Ok(limits)
}

fn set(limits: &mut Limits, field: &Field, folder: &Path) -> Result<(), String> {
    match field.name.as_str() {
        "keys" => limits.keys = Some(limit(scalar(field)?, "COUNT")?),
        "bytes" => limits.bytes = Some(limit(scalar(field)?, "BYTES")?),
        "value-bytes" => limits.value_bytes = Some(limit(scalar(field)?, "BYTES")?),
        "writes" => limits.writes = Some(budget(scalar(field)?, "BYTES")?),
        "deletes" => limits.deletes = Some(budget(scalar(field)?, "COUNT")?),
        "keep" => limits.keep = Some(limit(scalar(field)?, "COUNT")?),
        "warn" => limits.warn = Some(scalar(field)?.to_lowercase().parse().map_err(|_| "write true or false")?),
        "schema" => limits.schema = Some(schema_of(&field.value, folder)?),
        "freeze" | "frozen" => return Err("a file has no freeze; remove it, and use `quorate rule freeze`".to_owned()),
        _ => return Err(format!("the field is unknown; {LIMITS}")),
    }
    Ok(())
}

fn schema_of(node: &Node, folder: &Path) -> Result<String, String> {
    let inline = match &node.content {
        Content::Text(text) if text == "none" => return Ok(String::new()),
        Content::Text(text) if text.trim_start().starts_with('{') => schema::as_json(text.clone(), true),
        Content::Text(file) => return schema::read(&folder.join(file)).map_err(|failure| failure.to_string()),
        Content::Mapping(_) | Content::Literal(_) => document::compact_json(node),
        _ => return Err("write the schema itself, or the name of its file".to_owned()),
    };
    let inline = inline.map_err(|fault| format!("in the schema, {fault}"))?;
    if inline.len() > rules::Limits::SCHEMA_BYTES_MAX { Err(format!("it {}", schema::too_large())) } else { Ok(inline) }
}

fn fields_of<'a>(node: &'a Node, line: usize, shape: &str) -> Result<&'a [Field], LineFault> {
    match &node.content {
        Content::Mapping(fields) => Ok(fields),
        _ => Err(LineFault::new(line, shape)),
    }
}

fn scalar(field: &Field) -> Result<&str, String> {
    match &field.value.content {
        Content::Text(text) | Content::Literal(text) => Ok(text),
        _ => Err("write one value after the colon".to_owned()),
    }
}

fn fault(field: &Field, cause: &str) -> LineFault {
    LineFault::new(field.line, format!("`{}`: {cause}", short_value(field.name.as_bytes())))
}
