//! Reads the value of a key. The end of its name says whether it is a file in YAML, TOML or JSON.
//!
//! Invariants:
//! - A value has at most [`VALUES_MAX`] parts, also with the aliases of YAML expanded.
//! - No error quotes a value.

mod json;
mod yaml;

use std::collections::BTreeMap;
use std::rc::Rc;

use quorate_base::inbound::json::VALUES_MAX;
use quorate_base::sealed;
use quorate_base::text::line_at;

use super::allowance::Steps;
use super::number::Number;
use super::value::{Value, ValueContent};

pub(super) const DEPTH_MAX: usize = 64;
/// A part takes about 200 bytes, so the values of one check take at most 100 MB.
pub(super) const VALUE_STEPS: usize = 60;
/// The steps for each byte that the parsers of YAML and TOML read.
const PARSER_STEPS: usize = 2;

/// Reads one value.
pub(super) struct ValueReader<'r> {
    key: &'r Rc<[u8]>,
    steps: &'r mut Steps,
    /// The parts so far.
    values: usize,
    /// The value was refused although its syntax is right.
    is_document: bool,
    /// The schema has `x-sealed`.
    pub has_secrets: bool,
}

impl<'r> ValueReader<'r> {
    pub(super) fn new(key: &'r Rc<[u8]>, steps: &'r mut Steps) -> Self {
        Self { key, steps, values: 0, is_document: false, has_secrets: false }
    }

    pub(super) fn read(mut self, bytes: &[u8]) -> Result<Value, String> {
        self.steps.take(VALUE_STEPS + bytes.len() / 2)?;
        let text = std::str::from_utf8(bytes).map_err(|_| "the value is not text in UTF-8")?;
        let text = text.trim_start_matches('\u{feff}');
        let extension = self.key.rsplit(|byte| *byte == b'.').next().unwrap_or_default().to_ascii_lowercase();
        let value = match &extension[..] {
            // A whole file may be sealed.
            _ if sealed::has_mark(text) => self.plain(text)?,
            b"yaml" | b"yml" => self.yaml(bounded(text)?)?,
            b"toml" => self.toml(bounded(text)?)?,
            b"json" if text.trim().is_empty() => Value::exact(ValueContent::Null, self.key),
            b"json" => self.json(text, false)?,
            _ => self.plain(text)?,
        };
        Ok(Value { is_key: true, ..value })
    }

    /// The libraries keep the quotes of a string.
    fn plain(&mut self, text: &str) -> Result<Value, String> {
        let (spelling, trimmed) = (Rc::from(text), text.trim());
        let is_unset = matches!(trimmed, "" | "null");
        let may_be_json = trimmed.starts_with(|first| matches!(first, '{' | '[' | '-' | '0'..='9' | 't' | 'f' | 'n'));
        let content = match may_be_json.then(|| self.json(trimmed, true)) {
            Some(Ok(json)) => json.content,
            // As text, such a document would escape the schema of its parts.
            Some(Err(cause)) if self.is_document => return Err(cause),
            _ => ValueContent::Text(Rc::clone(&spelling)),
        };
        Ok(Value { spelling: Some(spelling), is_loose: true, is_unset, ..Value::exact(content, self.key) })
    }

    fn toml(&mut self, text: &str) -> Result<Value, String> {
        self.steps.take(PARSER_STEPS * text.len())?;
        let table = text.parse::<toml::Table>().map_err(|error| {
            let line = line_at(text.as_bytes(), error.span().unwrap_or_default().start);
            format!("the value is not TOML in line {line}")
        })?;
        self.toml_part(table.into(), 0)
    }

    fn toml_part(&mut self, part: toml::Value, depth: usize) -> Result<Value, String> {
        self.count(1, depth)?;
        // As for the importer, `inf` and `nan` are text.
        let number =
            |text: String| Number::parse(&text).map_or_else(|| ValueContent::Text(text.into()), ValueContent::Number);
        let content = match part {
            toml::Value::String(text) => ValueContent::Text(text.into()),
            toml::Value::Integer(integer) => number(integer.to_string()),
            toml::Value::Float(float) => number(format!("{float:?}").to_lowercase()),
            toml::Value::Boolean(truth) => ValueContent::Boolean(truth),
            toml::Value::Datetime(time) => ValueContent::Text(time.to_string().into()),
            toml::Value::Array(items) => ValueContent::List(
                items.into_iter().map(|item| self.toml_part(item, depth + 1)).collect::<Result<_, _>>()?,
            ),
            toml::Value::Table(fields) => {
                let member = |(name, field): (String, _)| Ok((name.into(), self.toml_part(field, depth + 1)?));
                object(fields.into_iter().map(member).collect::<Result<_, String>>()?)
            }
        };
        Ok(Value::exact(content, self.key))
    }

    fn count(&mut self, values: usize, depth: usize) -> Result<(), String> {
        self.values += values;
        let counted = if depth > DEPTH_MAX || self.values > VALUES_MAX {
            Err(too_large())
        } else {
            self.steps.take(values * VALUE_STEPS).map_err(String::from)
        };
        self.is_document |= counted.is_err();
        counted
    }
}

fn object(members: BTreeMap<Rc<str>, Value>) -> ValueContent {
    ValueContent::Object(members.into_iter().collect())
}

fn too_large() -> String {
    format!("the value has more than {VALUES_MAX} parts or {DEPTH_MAX} levels")
}

/// The parsers of YAML and TOML hold a token for each mark before they give the first value.
fn bounded(text: &str) -> Result<&str, String> {
    let marks = text.bytes().filter(|byte| b"[]{},:=-.?&*!\n".contains(byte)).count();
    if marks > VALUES_MAX { Err(too_large()) } else { Ok(text) }
}
