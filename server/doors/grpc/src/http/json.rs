//! Converts any message of the APIs from and to JSON, by its descriptor.
//!
//! | | [`Style::Etcd`] | [`Style::Native`] |
//! |---|---|---|
//! | bytes | base64 | text; base64 in `<name>_base64` if they are not UTF-8 |
//! | 64-bit numbers | decimal strings | numbers; ids are hexadecimal strings, as on the command line |
//! | enums | `PASSING` | `passing` |
//! | zero values | left out | written |
//! | unknown fields | ignored | refused |
//!
//! Invariants:
//! - An error names the field, and never quotes its value.

#[cfg(test)]
mod fuzz;
mod read;
#[cfg(test)]
mod tests;

use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use prost_reflect::{DynamicMessage, FieldDescriptor, Kind, MapKey, ReflectMessage as _, Value};
use serde_json::{Map, Value as Json};

pub use read::{assign, assign_bytes, given, locate, read};

/// The end of the name of a field whose bytes are in base64.
pub const BASE64: &str = "_base64";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Style {
    /// The standard JSON mapping of protobuf, with the options of etcd's gateway.
    Etcd,
    Native,
}

pub fn write(message: &DynamicMessage, style: Style) -> Json {
    let mut object = Map::new();
    for field in message.descriptor().fields() {
        if !message.has_field(&field) && (style == Style::Etcd || field.supports_presence()) {
            continue;
        }
        let value = message.get_field(&field);
        let is_binary = style == Style::Native && !is_cursor(&field) && !is_text(&value);
        let name = if is_binary { format!("{}{BASE64}", field.name()) } else { field.name().to_owned() };
        object.insert(name, write_value(&field, &value, if is_binary { Style::Etcd } else { style }));
    }
    Json::Object(object)
}

fn write_value(field: &FieldDescriptor, value: &Value, style: Style) -> Json {
    let id = |id: u64| if id == 0 { Json::Null } else { format!("{id:016x}").into() };
    match (value, style) {
        (Value::Message(message), _) => write(message, style),
        (Value::List(items), _) => items.iter().map(|item| write_value(field, item, style)).collect(),
        (Value::Map(entries), _) => {
            let name = |key: &MapKey| key.as_str().unwrap_or_default().to_owned();
            entries.iter().map(|(key, value)| (name(key), write_value(field, value, style))).collect()
        }
        (Value::Bytes(bytes), Style::Etcd) => STANDARD.encode(bytes).into(),
        (Value::Bytes(bytes), Style::Native) if is_cursor(field) => URL_SAFE_NO_PAD.encode(bytes).into(),
        (Value::Bytes(bytes), Style::Native) => String::from_utf8_lossy(bytes).into(),
        (Value::I64(number), Style::Etcd) => number.to_string().into(),
        (Value::U64(number), Style::Etcd) => number.to_string().into(),
        (Value::I64(number), Style::Native) if is_id(field) => id(number.cast_unsigned()),
        (Value::U64(number), Style::Native) if is_id(field) => id(*number),
        (Value::EnumNumber(number), _) => match field.kind().as_enum().and_then(|names| names.get_value(*number)) {
            Some(known) if style == Style::Native => known.name().to_ascii_lowercase().into(),
            Some(known) => known.name().into(),
            None => (*number).into(),
        },
        (Value::I64(number), _) => (*number).into(),
        (Value::U64(number), _) => (*number).into(),
        (Value::I32(number), _) => (*number).into(),
        (Value::U32(number), _) => (*number).into(),
        (Value::F32(number), _) => (*number).into(),
        (Value::F64(number), _) => (*number).into(),
        (Value::Bool(flag), _) => (*flag).into(),
        (Value::String(text), _) => text.as_str().into(),
    }
}

/// False for bytes that are not UTF-8, and for lists that have such bytes.
fn is_text(value: &Value) -> bool {
    match value {
        Value::Bytes(bytes) => std::str::from_utf8(bytes).is_ok(),
        Value::List(items) => items.iter().all(is_text),
        _ => true,
    }
}

/// Ids use all 64 bits. As numbers, JavaScript and jq would round them.
pub fn is_id(field: &FieldDescriptor) -> bool {
    let name = field.name().trim_end_matches('s');
    matches!(field.kind(), Kind::Fixed64) || name.ends_with("lease_id") || name == "digest"
}

/// Cursors are never text. Their form fits into a query.
pub fn is_cursor(field: &FieldDescriptor) -> bool {
    field.name().ends_with("cursor")
}
