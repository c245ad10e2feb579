//! Tolerant reading of JSON that people and other languages write: `null` for an empty list, `"80"` for 80, `WARNING`
//! for `warning`, `Port` for `port`, and the encodings of Windows.
//!
//! Invariants:
//! - A value is converted only if it has a single meaning. Otherwise there is a fault that names the field and the
//!   value.
//! - A field with the exact name takes precedence over one with a similar name.

use quorate_formats::text;
use serde_json::{Map, Number, Value};

/// The longest value that a fault quotes.
const SHOWN_CHARS_MAX: usize = 40;

#[derive(Debug)]
pub enum Form {
    /// Numbers and booleans are converted.
    Text,
    /// A word whose case does not matter.
    Word,
    /// A whole number, up to this.
    Number(u64),
    Decimal,
    /// `true` or `false`, also in quotes.
    Flag,
    /// A field that released versions ignore. A value without a clear meaning is dropped, so the document stays readable.
    Added(&'static Self),
    /// A list of texts. A single text may stand without the list.
    Texts,
    Pairs,
    /// A text instead of the object is the field of this name. `true` is an empty object.
    Object(&'static Fields, &'static str),
    /// A list of objects. A single object may stand without the list.
    Objects(&'static Fields),
}

/// The known fields.
pub type Fields = [(&'static str, Form)];

pub fn object(bytes: &[u8]) -> Result<Map<String, Value>, String> {
    let text = text::decode(bytes).map_err(|_| "it is not UTF-8; save it as UTF-8")?;
    match serde_json::from_str(&text).map_err(|error| error.to_string())? {
        Value::Object(object) => Ok(object),
        other => Err(format!("it is {}, not an object in braces", shown(&other))),
    }
}

/// Gives the known fields their exact names and types. Values without a clear meaning are dropped and named in
/// `faults`.
pub fn normalize(mut object: Map<String, Value>, fields: &Fields, faults: &mut Vec<String>) -> Map<String, Value> {
    let others: Vec<String> =
        object.keys().filter(|key| fields.iter().all(|(name, _)| *name != key.as_str())).cloned().collect();
    for (name, form) in fields {
        let found = object.remove_entry(*name).or_else(|| {
            let spelled = others.iter().find(|key| is_similar(key, name))?;
            Some(((*name).to_owned(), object.remove(spelled)?))
        });
        let Some((exact, value)) = found else { continue };
        match form.read(name, value, faults) {
            Value::Null => {}
            value => drop(object.insert(exact, value)),
        }
    }
    object
}

/// Whether two names differ only in case, spaces, `_` and `-`.
fn is_similar(left: &str, right: &str) -> bool {
    fn letters(name: &str) -> impl Iterator<Item = u8> {
        name.trim().bytes().filter(|byte| !matches!(byte, b'_' | b'-' | b' ')).map(|byte| byte.to_ascii_lowercase())
    }
    letters(left).eq(letters(right))
}

impl Form {
    /// Converts a value. `null`: the field is absent.
    fn read(&self, name: &str, value: Value, faults: &mut Vec<String>) -> Value {
        let mut fault = |value: &Value, wanted: &str| {
            faults.push(format!("{name} is {}; it must be {wanted}", shown(value)));
            Value::Null
        };
        match (self, value) {
            (_, Value::Null) | (Self::Object(..), Value::Bool(false)) => Value::Null,
            (Self::Added(form), value) => form.read(name, value, &mut Vec::new()),
            (Self::Flag, value) => flag(&value).map_or_else(|| fault(&value, "true or false"), Value::Bool),
            (Self::Text | Self::Word, Value::String(text)) if text.is_empty() => Value::Null,
            (Self::Text, Value::String(text)) => text.into(),
            (Self::Word, Value::String(text)) => text.trim().to_ascii_lowercase().into(),
            (Self::Text, value @ (Value::Number(_) | Value::Bool(_))) => value.to_string().into(),
            (Self::Text | Self::Word, value) => fault(&value, "a text"),
            (Self::Number(most), value) => match whole(&value) {
                Some(number) if number <= *most => number.into(),
                _ => fault(&value, &format!("a whole number from 0 to {most}")),
            },
            (Self::Decimal, value) => match number(&value).and_then(Number::from_f64) {
                Some(number) => number.into(),
                None => fault(&value, "a number"),
            },
            (Self::Texts, Value::Array(items)) => {
                let mut texts: Vec<Value> = Vec::new();
                for text in items.into_iter().map(|item| Self::Text.read(name, item, faults)) {
                    if !text.is_null() && !texts.contains(&text) {
                        texts.push(text);
                    }
                }
                texts.into()
            }
            (Self::Texts, Value::String(text)) if text.contains(',') => fault(&text.into(), "a list"),
            (Self::Texts, Value::String(text)) if text.is_empty() => Value::Null,
            (Self::Texts, value @ Value::String(_)) => vec![value].into(),
            (Self::Texts, value) => fault(&value, "a list"),
            (Self::Pairs, Value::Object(pairs)) => {
                let pairs = pairs.into_iter().filter(|(_, value)| !value.is_null());
                let written = |value| if let Value::String(text) = value { text } else { value.to_string() };
                pairs.map(|(name, value)| (name, written(value).into())).collect::<Map<_, _>>().into()
            }
            (Self::Pairs, Value::Array(none)) if none.is_empty() => Value::Null,
            (Self::Pairs, value) => fault(&value, "an object of texts"),
            (Self::Object(..), Value::Bool(true)) => Map::new().into(),
            (Self::Object(_, alone), Value::String(text)) if text.is_empty() || alone.is_empty() => Value::Null,
            (Self::Object(fields, alone), value @ Value::String(_)) => {
                normalize(Map::from_iter([((*alone).to_owned(), value)]), fields, faults).into()
            }
            (Self::Object(fields, _), Value::Object(object)) => normalize(object, fields, faults).into(),
            (Self::Object(..), value) => fault(&value, "an object"),
            (Self::Objects(fields), Value::Array(items)) => {
                let one = Self::Object(fields, "");
                let items = items.into_iter().map(|item| one.read(name, item, faults));
                items.filter(|item| !item.is_null()).collect::<Vec<_>>().into()
            }
            (Self::Objects(fields), object @ Value::Object(_)) => {
                vec![Self::Object(fields, "").read(name, object, faults)].into()
            }
            (Self::Objects(_), value) => fault(&value, "a list of objects"),
        }
    }
}

fn flag(value: &Value) -> Option<bool> {
    value.as_bool().or_else(|| value.as_str()?.trim().to_ascii_lowercase().parse().ok())
}

/// A number, also in quotes.
fn number(value: &Value) -> Option<f64> {
    match value {
        Value::String(text) => text.trim().parse().ok(),
        value => value.as_f64(),
    }
}

fn whole(value: &Value) -> Option<u64> {
    let exact = match value {
        Value::String(text) => text.trim().parse().ok(),
        value => value.as_u64(),
    };
    // Some languages have no integers and write 80.0.
    #[expect(
        clippy::cast_possible_truncation,
        clippy::cast_sign_loss,
        reason = "within the bounds, without a fraction"
    )]
    exact.or_else(|| {
        let number = number(value)?;
        (number.fract() == 0.0 && (0.0..=9e15).contains(&number)).then_some(number as u64)
    })
}

/// The beginning of a value, for a fault.
fn shown(value: &Value) -> String {
    let text = value.to_string();
    match text.char_indices().nth(SHOWN_CHARS_MAX) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    const INNER: &Fields = &[("health", Form::Word), ("note", Form::Text)];
    const FIELDS: &Fields = &[
        ("some_text", Form::Text),
        ("port", Form::Number(65_535)),
        ("share", Form::Decimal),
        ("tags", Form::Texts),
        ("metadata", Form::Pairs),
        ("inner", Form::Object(INNER, "note")),
        ("list", Form::Objects(INNER)),
    ];

    fn read(value: Value) -> (Value, Vec<String>) {
        let mut faults = Vec::new();
        let Value::Object(object) = value else { panic!("an object is given") };
        (normalize(object, FIELDS, &mut faults).into(), faults)
    }

    #[test]
    fn similar_names_and_types_are_converted() {
        for (given, wanted) in [
            (json!({"SomeText": 7, "someText2": 1}), json!({"some_text": "7", "someText2": 1})),
            (json!({"port": " 80 ", "share": "0.5"}), json!({"port": 80, "share": 0.5})),
            (json!({"PORT": 80.0, "some-text": "a"}), json!({"port": 80, "some_text": "a"})),
            (json!({"port": 80, "Port": 81}), json!({"port": 80, "Port": 81})),
            (json!({"tags": null, "metadata": null, "inner": null, "list": null, "port": null}), json!({})),
            (json!({"tags": ["a", 1, null, "", "a"]}), json!({"tags": ["a", "1"]})),
            (json!({"tags": "a", "metadata": []}), json!({"tags": ["a"]})),
            (json!({"metadata": {"a": 7, "b": null, "c": [1]}}), json!({"metadata": {"a": "7", "c": "[1]"}})),
            (json!({"inner": {"Health": "WARNING", "Note": ""}}), json!({"inner": {"health": "warning"}})),
            (json!({"inner": "text"}), json!({"inner": {"note": "text"}})),
            (json!({"inner": true}), json!({"inner": {}})),
            (json!({"inner": false}), json!({})),
            (json!({"list": {"note": "a"}}), json!({"list": [{"note": "a"}]})),
        ] {
            assert_eq!(read(given.clone()), (wanted, Vec::new()), "{given}");
        }
    }

    #[test]
    fn a_value_without_a_clear_meaning_is_a_fault_that_names_it() {
        for (given, says) in [
            (json!({"port": "eighty"}), "port is \"eighty\"; it must be a whole number from 0 to 65535"),
            (json!({"port": 80.5}), "port is 80.5"),
            (json!({"port": -1}), "port is -1"),
            (json!({"port": 65_536}), "port is 65536"),
            (json!({"share": "1,5"}), "share is \"1,5\"; it must be a number"),
            (json!({"tags": "a,b"}), "tags is \"a,b\"; it must be a list"),
            (json!({"metadata": "a=b"}), "an object of texts"),
            (json!({"inner": [1]}), "inner is [1]"),
        ] {
            let (left, faults) = read(given);
            assert_eq!(left, json!({}));
            assert!(faults.len() == 1 && faults[0].contains(says), "{faults:?}");
        }
    }

    #[test]
    fn encodings_of_windows_are_known_by_their_first_bytes() {
        let wide = |unit: fn(u16) -> [u8; 2]| "\u{feff}{\"a\":\"ü\"}".encode_utf16().flat_map(unit).collect::<Vec<_>>();
        let wanted = object("{\"a\":\"ü\"}".as_bytes()).unwrap();
        for bytes in [wide(u16::to_le_bytes), wide(u16::to_be_bytes), "\u{feff}{\"a\":\"ü\"}".into()] {
            assert_eq!(object(&bytes).as_ref(), Ok(&wanted));
        }
        assert!(object(b"{\"a\":\"\xfc\"}").unwrap_err().contains("UTF-8"));
        assert!(object(b"[1]").unwrap_err().contains("not an object"));
    }
}
