//! Fills a message from JSON, and from the path and the query of a request.
//!
//! Numbers and flags may be strings, enums may have any case, and `null` leaves a field out. In the native style, a field
//! of a nested message can stand at the top: `serializable` means `read.serializable`.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use bytes::Bytes;
use prost_reflect::{DynamicMessage, FieldDescriptor, Kind, MapKey, MessageDescriptor, ReflectMessage as _, Value};
use quorate_base::config::quantity;
use serde_json::Value as Json;

use super::{BASE64, Style, is_cursor, is_id};
use crate::answers::errors::{Refusal, Result};

/// A name is looked for in messages that are nested this deep, as in `register.instance.port`.
const LEVELS_MAX: usize = 3;

/// How the name of a field was written. This decides the form of its value.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Spelling {
    Plain,
    Base64,
    /// `ttl` for `ttl_ms`. The value needs a unit.
    WithoutUnit,
}

/// Adds the fields of a JSON object to a message.
pub fn read(message: &mut DynamicMessage, json: &Json, style: Style) -> Result<()> {
    read_fields(message, json, style, if style == Style::Native { LEVELS_MAX } else { 1 })
}

fn read_fields(message: &mut DynamicMessage, json: &Json, style: Style, levels: usize) -> Result<()> {
    let Some(object) = json.as_object() else {
        let text = format!("a {} is a JSON object, such as {{}}", message.descriptor().name());
        return if json.is_null() { Ok(()) } else { Err(Refusal::invalid(text)) };
    };
    for (name, json) in object {
        match find(&message.descriptor(), name, style, levels) {
            Some((path, spelling)) => set(message, &path, json, spelling, style)?,
            None if style == Style::Etcd => {}
            None => return Err(unknown(&message.descriptor(), name)),
        }
    }
    Ok(())
}

/// Sets a field of a native request from text, as it stands in a query.
pub fn assign(message: &mut DynamicMessage, name: &str, text: &str) -> Result<()> {
    let (path, spelling) = locate(&message.descriptor(), name)?;
    set(message, &path, &text.into(), spelling, Style::Native)
}

/// The same for bytes that need not be text.
pub fn assign_bytes(message: &mut DynamicMessage, name: &str, bytes: Bytes) -> Result<()> {
    let (path, _) = locate(&message.descriptor(), name)?;
    match (path.last().map(FieldDescriptor::kind), std::str::from_utf8(&bytes)) {
        (Some(Kind::Bytes), _) => put(message, &path, Value::Bytes(bytes)),
        (_, Ok(text)) => assign(message, name, text),
        (_, Err(_)) => Err(Refusal::invalid(format!("{name} is not UTF-8"))),
    }
}

/// The value of a field of a native request, if it is set.
pub fn given(message: &DynamicMessage, name: &str) -> Option<Value> {
    let (path, _) = locate(&message.descriptor(), name).ok()?;
    path.iter().try_fold(Value::Message(message.clone()), |value, field| {
        let message = value.as_message()?;
        message.has_field(field).then(|| message.get_field(field).into_owned())
    })
}

/// The fields that lead to a name in a native request.
pub fn locate(message: &MessageDescriptor, name: &str) -> Result<(Vec<FieldDescriptor>, Spelling)> {
    find(message, name, Style::Native, LEVELS_MAX).ok_or_else(|| unknown(message, name))
}

/// Searches level by level, so the least nested field wins.
fn find(top: &MessageDescriptor, name: &str, style: Style, levels: usize) -> Option<(Vec<FieldDescriptor>, Spelling)> {
    let mut candidates = vec![(Vec::new(), top.clone())];
    for _ in 0..levels {
        for (path, message) in std::mem::take(&mut candidates) {
            let below = |field: FieldDescriptor| path.iter().cloned().chain([field]).collect::<Vec<_>>();
            if let Some((field, spelling)) = field_of(&message, name, style) {
                return Some((below(field), spelling));
            }
            let nested = message.fields().filter(|field| !field.is_list() && !field.is_map());
            candidates
                .extend(nested.filter_map(|field| field.kind().as_message().cloned().map(|it| (below(field), it))));
        }
    }
    None
}

fn field_of(message: &MessageDescriptor, name: &str, style: Style) -> Option<(FieldDescriptor, Spelling)> {
    let exact = message.get_field_by_name(name).or_else(|| message.get_field_by_json_name(name));
    if exact.is_some() || style == Style::Etcd {
        return exact.map(|field| (field, Spelling::Plain));
    }
    let name = name.to_ascii_lowercase().replace('-', "_");
    if let Some(name) = name.strip_suffix(BASE64) {
        let field = message.get_field_by_name(name).filter(|field| matches!(field.kind(), Kind::Bytes));
        return field.map(|field| (field, Spelling::Base64));
    }
    let endings =
        [("", Spelling::Plain), ("_ms", Spelling::WithoutUnit), ("_id", Spelling::Plain), ("s", Spelling::Plain)];
    endings
        .into_iter()
        .find_map(|(end, spelling)| Some((message.get_field_by_name(&format!("{name}{end}"))?, spelling)))
}

fn unknown(message: &MessageDescriptor, name: &str) -> Refusal {
    let known: Vec<String> = message.fields().map(|field| field.name().to_owned()).collect();
    let name: String = name.chars().take(40).collect();
    Refusal::invalid(format!("{} has no field {name:?}; it has: {}", message.name(), known.join(", ")))
}

fn set(
    message: &mut DynamicMessage,
    path: &[FieldDescriptor],
    json: &Json,
    spelling: Spelling,
    style: Style,
) -> Result<()> {
    let Some(field) = path.last().filter(|_| !json.is_null()) else { return Ok(()) };
    let single = |json| single(field, json, spelling, style);
    let value = match json {
        Json::Object(entries) if field.is_map() => {
            let text = |json: &Json| json.as_str().map_or_else(|| json.to_string(), str::to_owned);
            let entry = |(name, json): (&String, &Json)| (MapKey::String(name.clone()), Value::String(text(json)));
            Value::Map(entries.iter().map(entry).collect())
        }
        _ if field.is_map() => return Err(Refusal::invalid(format!("{} is a JSON object of texts", field.name()))),
        Json::Array(items) if field.is_list() => Value::List(items.iter().map(single).collect::<Result<_>>()?),
        _ if field.is_list() => Value::List(vec![single(json)?]),
        _ => single(json)?,
    };
    put(message, path, value)
}

/// Stores a value. A list grows, because a query repeats the name for each item.
fn put(message: &mut DynamicMessage, path: &[FieldDescriptor], value: Value) -> Result<()> {
    let Some((field, below)) = path.split_first() else { return Ok(()) };
    let alternatives = field.containing_oneof();
    let mut others = alternatives.iter().flat_map(|oneof| oneof.fields().filter(|other| other != field));
    if let Some(other) = others.find(|other| message.has_field(other)) {
        return Err(Refusal::invalid(format!("{} and {} exclude each other; give one", other.name(), field.name())));
    }
    match (message.get_field_mut(field), value) {
        (Value::Message(nested), value) if !below.is_empty() => return put(nested, below, value),
        (Value::Message(nested), Value::Message(more)) => {
            more.fields().try_for_each(|(field, value)| put(nested, &[field], value.clone()))?;
        }
        (Value::List(items), Value::List(more)) => items.extend(more),
        (place, value) => *place = value,
    }
    Ok(())
}

/// One value, or one item of a list.
fn single(field: &FieldDescriptor, json: &Json, spelling: Spelling, style: Style) -> Result<Value> {
    let (name, text, is_native) = (field.name(), json.as_str(), style == Style::Native);
    let (value, expected) = match field.kind() {
        Kind::Message(descriptor) if descriptor.name() == "Fence" && text.is_some() => {
            let parts = text.and_then(|text| text.rsplit_once(':'));
            let (key, token) =
                parts.ok_or_else(|| Refusal::invalid("fence is KEY:TOKEN, from the answer of the lock"))?;
            let mut fence = DynamicMessage::new(descriptor);
            assign(&mut fence, "key", key)?;
            assign(&mut fence, "token", token)?;
            return Ok(Value::Message(fence));
        }
        Kind::Message(descriptor) => {
            let mut nested = DynamicMessage::new(descriptor);
            read_fields(&mut nested, json, style, 1)?;
            return Ok(Value::Message(nested));
        }
        Kind::Enum(values) => {
            let found = values.values().find(|value| text.is_some_and(|text| value.name().eq_ignore_ascii_case(text)));
            let number = found.map(|value| value.number()).or_else(|| integer(json)?.try_into().ok());
            let all: Vec<String> = values.values().map(|value| value.name().to_owned()).collect();
            let wrong = || Refusal::invalid(format!("{name} is one of {}", all.join(", ")));
            return number.map(Value::EnumNumber).ok_or_else(wrong);
        }
        Kind::Bytes if is_native && spelling == Spelling::Plain && !is_cursor(field) => {
            (text.map(|text| Value::Bytes(text.to_owned().into())), "text in quotes")
        }
        Kind::Bytes => (text.and_then(base64).map(|bytes| Value::Bytes(bytes.into())), "base64"),
        Kind::String => (text.map(|text| Value::String(text.to_owned())), "text in quotes"),
        Kind::Bool => (flag(json).map(Value::Bool), "true or false"),
        kind if is_native && is_id(field) && text.is_some() => {
            let id = text.and_then(|text| u64::from_str_radix(text.trim_start_matches("0x"), 16).ok());
            let value =
                |id: u64| if matches!(kind, Kind::Int64) { Value::I64(id.cast_signed()) } else { Value::U64(id) };
            (id.map(value), "an id with at most 16 hexadecimal digits")
        }
        kind if is_native && name.ends_with("_ms") => {
            let with_unit = || text.and_then(|text| quantity::parse(text, "MS")).map(i128::from);
            let ms = integer(json).map_or_else(with_unit, |ms| (spelling == Spelling::Plain || ms == 0).then_some(ms));
            (ms.and_then(|ms| number(&kind, ms)), "a duration with a unit, such as \"10s\"")
        }
        kind => (integer(json).and_then(|integer| number(&kind, integer)), "a whole number in the range of its type"),
    };
    value.ok_or_else(|| Refusal::invalid(format!("{name} must be {expected}")))
}

/// Accepts both alphabets, with or without padding, and the line breaks of the program `base64`.
fn base64(text: &str) -> Option<Vec<u8>> {
    let standard = |byte| match byte {
        b'-' => b'+',
        b'_' => b'/',
        other => other,
    };
    let bytes = text.trim_end_matches(['=', '\r', '\n']).bytes().filter(|byte| !b"\r\n".contains(byte));
    STANDARD_NO_PAD.decode(bytes.map(standard).collect::<Vec<_>>()).ok()
}

/// A name in a query without a value means true.
fn flag(json: &Json) -> Option<bool> {
    json.as_bool().or_else(|| match json.as_str()?.to_ascii_lowercase().as_str() {
        "" | "true" | "1" => Some(true),
        "false" | "0" => Some(false),
        _ => None,
    })
}

/// Some languages write whole numbers as `10.0`.
fn integer(json: &Json) -> Option<i128> {
    let text = json.as_number().map(ToString::to_string);
    let text = text.as_deref().or(json.as_str())?;
    text.strip_suffix(".0").unwrap_or(text).parse().ok()
}

fn number(kind: &Kind, integer: i128) -> Option<Value> {
    match kind {
        Kind::Int32 | Kind::Sint32 | Kind::Sfixed32 => integer.try_into().ok().map(Value::I32),
        Kind::Uint32 | Kind::Fixed32 => integer.try_into().ok().map(Value::U32),
        Kind::Int64 | Kind::Sint64 | Kind::Sfixed64 => integer.try_into().ok().map(Value::I64),
        Kind::Uint64 | Kind::Fixed64 => integer.try_into().ok().map(Value::U64),
        _ => None,
    }
}
