//! Reads the value of a key. The end of its name says whether it is a file in YAML, TOML or JSON.
//!
//! Invariants:
//! - A value has at most [`VALUES_MAX`] parts, also with the aliases of YAML expanded.
//! - As in the libraries, the last of two members of JSON with one name wins. The first could be a plain secret, so a schema
//!   with `x-sealed` refuses the value.
//! - No error quotes a value, or a name in it.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;
use std::rc::Rc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use quorate_base::inbound::json::VALUES_MAX;
use quorate_base::sealed;
pub(super) use quorate_formats::DEPTH_MAX;
use quorate_formats::{Content, FaultKind, Format, JSON_DEPTH_MAX, JsonDialect, LineFault, Node, Options};

use super::allowance::Steps;
use super::number::Number;
use super::value::{Value, ValueContent};

/// A part takes about 200 bytes, so the values of one check take at most 100 MB.
pub(super) const VALUE_STEPS: usize = 60;
/// The steps for each byte that the parsers of YAML and TOML read.
const PARSER_STEPS: usize = 2;

/// Reads one value.
pub(super) struct ValueReader<'r> {
    key: &'r Rc<[u8]>,
    steps: &'r mut Steps,
    /// The value was refused although its syntax may be right.
    is_document: bool,
    /// The schema has `x-sealed`.
    pub has_secrets: bool,
}

impl<'r> ValueReader<'r> {
    pub(super) fn new(key: &'r Rc<[u8]>, steps: &'r mut Steps) -> Self {
        Self { key, steps, is_document: false, has_secrets: false }
    }

    pub(super) fn read(mut self, bytes: &[u8]) -> Result<Value, String> {
        self.steps.take(VALUE_STEPS + bytes.len() / 2)?;
        let text = std::str::from_utf8(bytes).map_err(|_| "the value is not text in UTF-8")?;
        let text = text.trim_start_matches('\u{feff}');
        let value = match Format::of_name(Path::new(OsStr::from_bytes(self.key))) {
            // A whole file may be sealed.
            _ if sealed::has_mark(text) => self.plain(text)?,
            Some(Format::Json) if text.trim().is_empty() => Value::exact(ValueContent::Null, self.key),
            Some(Format::Json) => self.json(text, false)?,
            Some(format @ (Format::Yaml | Format::Toml)) => {
                self.steps.take(PARSER_STEPS * text.len())?;
                self.document(format, text, false)?
            }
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
            Some(Err(cause)) if self.is_document || self.steps.are_spent() => return Err(cause),
            _ => ValueContent::Text(Rc::clone(&spelling)),
        };
        Ok(Value { spelling: Some(spelling), is_loose: true, is_unset, ..Value::exact(content, self.key) })
    }

    /// `is_loose`: the text is no file, so the libraries read it. They know no comments.
    pub(super) fn json(&mut self, text: &str, is_loose: bool) -> Result<Value, String> {
        self.document(Format::Json, text, is_loose)
    }

    fn document(&mut self, format: Format, text: &str, is_loose: bool) -> Result<Value, String> {
        let options = Options {
            json: if is_loose { JsonDialect::Strict } else { Options::VALUE.json },
            repeats_in_json: !self.has_secrets,
            values_max: VALUES_MAX,
            depth_max: if format == Format::Json { JSON_DEPTH_MAX } else { DEPTH_MAX },
            ..Options::VALUE
        };
        let LineFault { line, cause, kind } = match format.parse_one(text, options) {
            Ok(document) => return self.value(&document, format, is_loose),
            Err(fault) => fault,
        };
        // The parts of JSON before the fault took time too.
        if format == Format::Json && text.trim_start().starts_with(['{', '[']) {
            self.steps.take(PARSER_STEPS * text.len())?;
        }
        self.is_document = kind != FaultKind::Invalid;
        Err(match kind {
            FaultKind::Invalid => format!("the value is not {} in line {line}: {cause}", format.name()),
            FaultKind::RepeatedName => format!("the value repeats a name in line {line}; remove one"),
            FaultKind::TooLarge => cause,
        })
    }

    fn value(&mut self, node: &Node, format: Format, is_loose: bool) -> Result<Value, String> {
        let scalar = node.content.scalar();
        self.steps.take(VALUE_STEPS + scalar.map_or(0, str::len) / 8)?;
        let content = match &node.content {
            Content::Null => ValueContent::Null,
            Content::Text(text) if !node.is_bare => ValueContent::Text(text[..].into()),
            Content::Text(word) | Content::Literal(word) => match typed(word, is_loose) {
                Some(content) => content,
                None if format == Format::Json => return Err(format!("the number in line {} is too large", node.line)),
                None => ValueContent::Text(word[..].into()),
            },
            Content::Binary(bytes) => {
                self.steps.take_bytes(bytes.len())?;
                ValueContent::Text(STANDARD.encode(bytes).into())
            }
            Content::List(items) => ValueContent::List(
                items.iter().map(|item| self.value(item, format, is_loose)).collect::<Result<_, _>>()?,
            ),
            Content::Mapping(fields) => {
                let mut members = BTreeMap::new();
                for field in fields {
                    self.steps.take_bytes(field.name.len())?;
                    members.insert(Rc::from(&field.name[..]), self.value(&field.value, format, is_loose)?);
                }
                ValueContent::Object(members.into_iter().collect())
            }
        };
        // A scalar without quotes that JSON would not read, such as `True` or `010`, also has the readings of the libraries.
        let has_readings = is_loose || node.is_bare && matches!(node.content, Content::Text(_));
        let spelling = match &content {
            _ if !has_readings => None,
            ValueContent::Text(text) => Some(Rc::clone(text)),
            _ => scalar.map(Rc::from),
        };
        let is_unset = is_loose && matches!(content, ValueContent::Null);
        Ok(Value { spelling, is_loose, is_unset, ..Value::exact(content, self.key) })
    }
}

/// The boolean or the number that YAML 1.2 reads in a word. That includes those of JSON.
fn typed(word: &str, is_loose: bool) -> Option<ValueContent> {
    let in_radix = |prefix, radix| {
        let digits = word.strip_prefix(prefix).filter(|digits| !digits.starts_with('+'))?;
        Number::parse(&u128::from_str_radix(digits, radix).ok()?.to_string())
    };
    let number = match word {
        "true" | "True" | "TRUE" => return Some(ValueContent::Boolean(true)),
        "false" | "False" | "FALSE" => return Some(ValueContent::Boolean(false)),
        _ if is_loose => Number::parse_as_libraries(word),
        _ if word.contains('_') => None,
        _ => in_radix("0x", 16).or_else(|| in_radix("0o", 8)).or_else(|| Number::parse(word)),
    };
    number.map(ValueContent::Number)
}
