//! Reads the value of a key as JSON for a schema. The end of its name says whether it is a file in YAML, TOML or JSON.
//!
//! Invariants:
//! - A value has at most [`VALUES_MAX`] parts, also with the aliases of YAML expanded.
//! - No error quotes a value.

use std::collections::HashMap;

use quorate_base::inbound::json::{BodyError, VALUES_MAX, parse_json};
use quorate_base::text::line_at;
use saphyr_parser::{Event, Parser, ScalarStyle, StrInput};
use serde_json::{Map, Value as Json};

pub(super) const DEPTH_MAX: usize = 64;
/// The bytes that the anchors and aliases of YAML may copy.
const COPIED_BYTES_MAX: usize = 4 << 20;

/// How else a value can be understood.
#[derive(Debug, Default)]
pub(super) struct ValueForms<'v> {
    /// It was read as JSON, but may be meant as this text.
    pub text: Option<&'v str>,
    /// It was read as text, but looks like JSON with this fault.
    pub syntax: Option<String>,
    pub is_object: bool,
}

impl<'v> ValueForms<'v> {
    pub(super) fn of(key: &[u8], value: &'v [u8]) -> Result<(Json, Self), String> {
        let text = std::str::from_utf8(value).map_err(|_| "the value is not text in UTF-8")?;
        let text = text.trim_start_matches('\u{feff}');
        let extension = key.rsplit(|byte| *byte == b'.').next().unwrap_or_default().to_ascii_lowercase();
        let (mut other, mut syntax) = (None, None);
        let json = match (&extension[..], text.trim()) {
            (b"yaml" | b"yml", _) => yaml(bounded(text)?)?,
            (b"toml", _) => toml(bounded(text)?)?,
            (b"json", _) => parse_json(value).map_err(not_json)?,
            (_, "") => text.into(),
            (_, trimmed) => match parse_json(value) {
                Ok(json) => {
                    other = Some(text);
                    json
                }
                Err(error) => {
                    syntax = trimmed.starts_with(['{', '[']).then(|| not_json(error));
                    text.into()
                }
            },
        };
        let is_object = json.is_object();
        Ok((json, Self { text: other, syntax, is_object }))
    }
}

/// The number of values in a value, with itself.
pub(super) fn count(value: &Json) -> usize {
    match value {
        Json::Array(items) => 1 + items.iter().map(count).sum::<usize>(),
        Json::Object(fields) => 1 + fields.values().map(count).sum::<usize>(),
        _ => 1,
    }
}

fn too_large() -> String {
    format!("the value has more than {VALUES_MAX} parts or {DEPTH_MAX} levels")
}

fn not_json(error: BodyError) -> String {
    match error {
        BodyError::Invalid(cause) => cause.replace("the body", "the value"),
        _ => too_large(),
    }
}

/// The parsers of YAML and TOML hold a token for each mark before they give the first value.
fn bounded(text: &str) -> Result<&str, String> {
    let marks = text.bytes().filter(|byte| b"[]{},:=-.?&*!\n".contains(byte)).count();
    if marks > VALUES_MAX { Err(too_large()) } else { Ok(text) }
}

fn toml(text: &str) -> Result<Json, String> {
    fn convert(value: toml::Value) -> Json {
        match value {
            toml::Value::String(text) => text.into(),
            toml::Value::Integer(number) => number.into(),
            toml::Value::Float(number) => number.into(),
            toml::Value::Boolean(truth) => truth.into(),
            toml::Value::Datetime(time) => time.to_string().into(),
            toml::Value::Array(items) => items.into_iter().map(convert).collect(),
            toml::Value::Table(fields) => fields.into_iter().map(|(name, field)| (name, convert(field))).collect(),
        }
    }
    let table = text.parse::<toml::Table>().map_err(|error| {
        format!("the value is not TOML in line {}", line_at(text.as_bytes(), error.span().unwrap_or_default().start))
    })?;
    Ok(convert(table.into()))
}

fn yaml(text: &str) -> Result<Json, String> {
    let mut reader = Yaml { parser: Parser::new_from_str(text), anchors: HashMap::new(), values: 0, bytes: 0 };
    let mut document = None;
    loop {
        match reader.next()? {
            Event::StreamEnd => return Ok(document.unwrap_or_default()),
            Event::StreamStart | Event::DocumentStart(_) | Event::DocumentEnd => {}
            _ if document.is_some() => return Err("the value has several documents of YAML".to_owned()),
            event => document = Some(reader.value(event, 0)?),
        }
    }
}

struct Yaml<'t> {
    parser: Parser<'t, StrInput<'t>>,
    anchors: HashMap<usize, Json>,
    /// The values so far, and the bytes that were copied.
    values: usize,
    bytes: usize,
}

impl<'t> Yaml<'t> {
    fn next(&mut self) -> Result<Event<'t>, String> {
        let next = self.parser.next_event().transpose();
        let next = next.map_err(|error| format!("the value is not YAML in line {}", error.marker().line()))?;
        Ok(next.map_or(Event::StreamEnd, |(event, _)| event))
    }

    fn value(&mut self, event: Event<'t>, depth: usize) -> Result<Json, String> {
        self.values += 1;
        if depth > DEPTH_MAX || self.values > VALUES_MAX {
            return Err(too_large());
        }
        let (value, anchor) = match event {
            Event::Scalar(text, ScalarStyle::Plain, anchor, None) => (plain(&text), anchor),
            Event::Scalar(text, _, anchor, _) => (text.into_owned().into(), anchor),
            Event::SequenceStart(anchor, _) => (self.items(depth)?.into(), anchor),
            Event::MappingStart(anchor, _) => (mapping(self.items(depth)?), anchor),
            Event::Alias(anchor) => {
                let value = self.anchors.get(&anchor).cloned().ok_or("the value has an alias of itself")?;
                self.note_copy(&value, depth)?;
                return Ok(value);
            }
            _ => return Err("the value is not YAML".to_owned()),
        };
        if anchor != 0 {
            self.note_copy(&value, depth)?;
            self.anchors.insert(anchor, value.clone());
        }
        Ok(value)
    }

    /// The values up to the end of a sequence or a mapping.
    fn items(&mut self, depth: usize) -> Result<Vec<Json>, String> {
        let mut items = Vec::new();
        loop {
            match self.next()? {
                Event::SequenceEnd | Event::MappingEnd => return Ok(items),
                event => items.push(self.value(event, depth + 1)?),
            }
        }
    }

    fn note_copy(&mut self, value: &Json, depth: usize) -> Result<(), String> {
        (self.values, self.bytes) = (self.values + 1, self.bytes + value.as_str().map_or(0, str::len));
        if depth > DEPTH_MAX || self.values > VALUES_MAX || self.bytes > COPIED_BYTES_MAX {
            return Err(too_large());
        }
        value.as_array().into_iter().flatten().try_for_each(|item| self.note_copy(item, depth + 1))?;
        value.as_object().into_iter().flatten().try_for_each(|(name, field)| {
            self.bytes += name.len();
            self.note_copy(field, depth + 1)
        })
    }
}

fn plain(text: &str) -> Json {
    match text {
        "" | "~" | "null" | "Null" | "NULL" => Json::Null,
        "true" | "True" | "TRUE" => true.into(),
        "false" | "False" | "FALSE" => false.into(),
        _ => text.parse().map_or_else(|_| text.into(), Json::Number),
    }
}

/// Names and values alternate. The name `<<` merges other mappings, whose fields do not replace any.
fn mapping(items: Vec<Json>) -> Json {
    let (mut fields, mut items) = (Map::new(), items.into_iter());
    while let (Some(name), Some(value)) = (items.next(), items.next()) {
        if name != "<<" {
            fields.insert(name.as_str().map_or_else(|| name.to_string(), str::to_owned), value);
            continue;
        }
        let merged = if let Json::Array(merged) = value { merged } else { vec![value] };
        for (name, value) in merged.iter().filter_map(Json::as_object).flatten() {
            fields.entry(name).or_insert_with(|| value.clone());
        }
    }
    fields.into()
}
