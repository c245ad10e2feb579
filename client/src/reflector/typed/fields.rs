//! Reads the keys of a tree as the fields of a type.
//!
//! Invariants:
//! - The type decides how a value is read: `007` is 7 for a number, and stays `007` for a string.
//! - An error names a key and what was expected, but never a value.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;

use bytes::Bytes;
use serde::de::value::{MapAccessDeserializer, MapDeserializer, SeqDeserializer};
use serde::de::{self, DeserializeOwned, Deserializer, Expected, IntoDeserializer, Unexpected, Visitor};
use serde_json::{Map, Value};

use crate::error::Error;
use crate::reflector::Tree;

/// Limits the recursion for types such as `serde_json::Value`, as the parser of JSON does.
const DEPTH_MAX: usize = 128;

impl Tree {
    /// Reads the key or the subtree at `path` as a value of the type `T`.
    ///
    /// A struct or a map takes the JSON object in its key and the keys below it, which win. A string takes the text as it
    /// is. An empty key is `None` or an empty list. `#[serde(flatten)]` and untagged enums name no type, so there a text
    /// counts as JSON if it is valid JSON.
    pub fn parse<T: DeserializeOwned>(&self, path: &str) -> crate::Result<T> {
        let mut hints = BTreeMap::new();
        loop {
            let root = Field { tree: Some(self), hints: &hints, path: path.to_owned(), member: None, depth: 0 };
            let Fault { what, key, hint } = match T::deserialize(root) {
                Ok(value) => return Ok(value),
                Err(fault) => fault,
            };
            let key = key.unwrap_or_else(|| path.to_owned());
            let Some(hint) = hint.filter(|_| !hints.contains_key(&key)) else {
                return Err(Error::invalid(format!("invalid configuration at {key}: {what}")));
            };
            hints.insert(key, hint);
        }
    }
}

/// How the next pass reads a key. Serde names the type of a field only when it is too late to leave the field out.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Hint {
    Absent,
    Null,
}

#[derive(Debug, thiserror::Error)]
#[error("{what}")]
struct Fault {
    what: String,
    key: Option<String>,
    hint: Option<Hint>,
}

impl Fault {
    fn new(what: impl Into<String>) -> Self {
        Self { what: what.into(), key: None, hint: None }
    }

    fn absent() -> Self {
        Self { hint: Some(Hint::Absent), ..Self::new("the key does not exist") }
    }
}

impl de::Error for Fault {
    /// The message may quote the value.
    fn custom<T: Display>(_: T) -> Self {
        Self::new("the type does not accept the value")
    }

    fn invalid_type(_: Unexpected<'_>, expected: &dyn Expected) -> Self {
        Self::new(format!("expected {expected}"))
    }

    fn invalid_value(_: Unexpected<'_>, expected: &dyn Expected) -> Self {
        Self::new(format!("expected {expected}"))
    }

    fn unknown_variant(_: &str, expected: &'static [&'static str]) -> Self {
        Self::new(format!("expected one of {}", expected.join(", ")))
    }

    fn unknown_field(field: &str, _: &'static [&'static str]) -> Self {
        Self::new(format!("unknown field `{field}`"))
    }

    fn missing_field(field: &'static str) -> Self {
        Self::new(format!("missing field `{field}`"))
    }
}

impl From<serde_json::Error> for Fault {
    fn from(error: serde_json::Error) -> Self {
        // Errors of syntax have only a position. Most others quote the value.
        let text = error.to_string();
        let is_safe = !error.is_data() || text.starts_with("missing field");
        Self::new(if is_safe { format!("wrong JSON: {text}") } else { "the JSON does not fit the type".to_owned() })
    }
}

/// A path with its value and the keys below it. Both may be missing.
struct Field<'a> {
    /// `None` for a part of a document that no key overrides. Then `path` is that of the document.
    tree: Option<&'a Tree>,
    hints: &'a BTreeMap<String, Hint>,
    path: String,
    /// What the documents above say about this field.
    member: Option<Value>,
    depth: usize,
}

impl<'a> Field<'a> {
    /// Adds this key to a fault that has none yet.
    fn read<T>(&self, read: impl FnOnce() -> Result<T, Fault>) -> Result<T, Fault> {
        let read = if self.depth < DEPTH_MAX { read() } else { Err(Fault::new("the keys are nested too deeply")) };
        read.map_err(|fault| Fault { key: fault.key.or_else(|| Some(self.path.clone())), ..fault })
    }

    /// The value of the key. Other APIs store a directory as an empty key, so that hides no object.
    fn stored(&self) -> Option<&'a [u8]> {
        let value = &self.tree?.get(&self.path)?.value[..];
        let is_directory = value.is_empty() && self.member.as_ref().is_some_and(Value::is_object);
        (!is_directory).then_some(value)
    }

    fn text(&self) -> Result<Cow<'_, str>, Fault> {
        match (self.stored(), &self.member) {
            (Some(bytes), _) => {
                let text = std::str::from_utf8(bytes).map_err(|_| Fault::new("the value is not UTF-8"))?;
                Ok(Cow::Borrowed(text.strip_prefix('\u{feff}').unwrap_or(text)))
            }
            (None, Some(Value::String(text))) => Ok(Cow::Borrowed(text.as_str())),
            (None, Some(json @ (Value::Bool(_) | Value::Number(_)))) => Ok(Cow::Owned(json.to_string())),
            (None, Some(_)) => Err(Fault::new("the JSON does not fit the type")),
            (None, None) => Err(Fault::absent()),
        }
    }

    fn is_blank(&self) -> bool {
        self.stored().is_some() && self.text().is_ok_and(|text| text.trim().is_empty())
    }

    /// A missing or empty key is null.
    fn json(&self) -> Result<Value, Fault> {
        let mut json = self.member.clone().unwrap_or_default();
        if self.is_blank() {
            json = Value::Null;
        } else if self.stored().is_some() {
            merge(&mut json, serde_json::from_str(&self.text()?)?);
        }
        Ok(json)
    }

    /// The names of the keys below, without Consul's folders.
    fn names(&self) -> BTreeSet<&'a str> {
        let Some(tree) = self.tree else { return BTreeSet::new() };
        let prefix = self.below("");
        let later = tree.kvs.range(Bytes::from(prefix.clone())..);
        later
            .take_while(|(key, _)| key.starts_with(prefix.as_bytes()))
            .filter(|(key, kv)| !(key.ends_with(b"/") && kv.value.is_empty()))
            .filter_map(|(key, _)| std::str::from_utf8(&key[prefix.len()..]).ok()?.split('/').next())
            .filter(|name| self.hints.get(&self.below(name)) != Some(&Hint::Absent))
            .collect()
    }

    fn below(&self, name: &str) -> String {
        format!("{}/{name}", self.path.trim_end_matches('/'))
    }

    fn child(&self, name: &str, member: Option<Value>) -> Self {
        Self { tree: self.tree, hints: self.hints, path: self.below(name), member, depth: self.depth + 1 }
    }

    fn part(&self, json: Value) -> Self {
        Self { tree: None, hints: self.hints, path: self.path.clone(), member: Some(json), depth: self.depth + 1 }
    }

    /// The names and values of the keys below, and of the other members of the object.
    fn entries(&self) -> Result<Vec<(Self, Self)>, Fault> {
        let mut members = match self.json()? {
            Value::Object(members) => members,
            Value::Null => Map::new(),
            _ => return Err(Fault::new("expected a JSON object")),
        };
        let entry = |name: &str| (self.part(Value::from(name)), self.child(name, members.remove(name)));
        let mut entries: Vec<_> = self.names().into_iter().map(entry).collect();
        entries.extend(members.into_iter().map(|(name, json)| (self.part(Value::String(name)), self.part(json))));
        Ok(entries)
    }
}

fn merge(base: &mut Value, over: Value) {
    match (base, over) {
        (Value::Object(base), Value::Object(over)) => {
            for (name, json) in over {
                merge(base.entry(name).or_insert(Value::Null), json);
            }
        }
        (base, over) => *base = over,
    }
}

impl IntoDeserializer<'_, Fault> for Field<'_> {
    type Deserializer = Self;

    fn into_deserializer(self) -> Self {
        self
    }
}

macro_rules! scalars {
    ($($method:ident => $visit:ident,)*) => {$(
        fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Fault> {
            self.read(|| match self.text()?.trim().to_ascii_lowercase().parse() {
                Ok(value) => visitor.$visit(value),
                Err(_) => Err(de::Error::invalid_type(Unexpected::Unit, &visitor)),
            })
        }
    )*};
}

macro_rules! same_as {
    ($($method:ident($($argument:ty),*) => $other:ident,)*) => {$(
        fn $method<V: Visitor<'de>>(self, $(_: $argument,)* visitor: V) -> Result<V::Value, Fault> {
            self.$other(visitor)
        }
    )*};
}

impl<'de> Deserializer<'de> for Field<'_> {
    type Error = Fault;

    scalars! {
        deserialize_i64 => visit_i64,
        deserialize_u64 => visit_u64,
        deserialize_i128 => visit_i128,
        deserialize_u128 => visit_u128,
        deserialize_f64 => visit_f64,
    }

    same_as! {
        deserialize_i8() => deserialize_i64,
        deserialize_i16() => deserialize_i64,
        deserialize_i32() => deserialize_i64,
        deserialize_u8() => deserialize_u64,
        deserialize_u16() => deserialize_u64,
        deserialize_u32() => deserialize_u64,
        deserialize_f32() => deserialize_f64,
        deserialize_char() => deserialize_str,
        deserialize_string() => deserialize_str,
        deserialize_identifier() => deserialize_str,
        deserialize_byte_buf() => deserialize_bytes,
        deserialize_ignored_any() => deserialize_unit,
        deserialize_unit_struct(&'static str) => deserialize_unit,
        deserialize_tuple(usize) => deserialize_seq,
        deserialize_tuple_struct(&'static str, usize) => deserialize_seq,
    }

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Fault> {
        if !self.names().is_empty() || (self.stored().is_none() && self.member.is_none()) {
            return self.deserialize_map(visitor);
        }
        match self.json() {
            Ok(json) if !self.is_blank() => self.read(|| Ok(json.deserialize_any(visitor)?)),
            _ => self.deserialize_str(visitor),
        }
    }

    fn deserialize_bool<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Fault> {
        self.read(|| match self.text()?.trim().to_ascii_lowercase().as_str() {
            "true" | "yes" | "on" | "1" => visitor.visit_bool(true),
            "false" | "no" | "off" | "0" => visitor.visit_bool(false),
            _ => Err(Fault::new("expected a boolean")),
        })
    }

    fn deserialize_str<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Fault> {
        self.read(|| {
            // The parser of JSON has lost the spelling of a number such as 1.10.
            if self.stored().is_none() && self.member.as_ref().is_some_and(Value::is_f64) {
                return Err(Fault::new("expected a string in quotes"));
            }
            visitor.visit_str(&self.text()?)
        })
    }

    fn deserialize_bytes<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Fault> {
        self.read(|| match self.stored() {
            Some(bytes) => visitor.visit_bytes(bytes),
            None => Ok(self.member.clone().ok_or_else(Fault::absent)?.deserialize_bytes(visitor)?),
        })
    }

    fn deserialize_unit<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Fault> {
        visitor.visit_unit()
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Fault> {
        if !self.names().is_empty() || !self.json().is_ok_and(|json| json.is_null()) {
            return visitor.visit_some(self);
        }
        if self.stored().is_none_or(<[u8]>::is_empty) || self.hints.get(&self.path) == Some(&Hint::Null) {
            return visitor.visit_none();
        }
        // Only a string keeps white space or the text `null`.
        visitor.visit_some(self).map_err(|fault| Fault { hint: Some(Hint::Null), ..fault })
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(self, _: &'static str, visitor: V) -> Result<V::Value, Fault> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        _: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Fault> {
        let is_field_key = self.depth > 0 && self.tree.is_some();
        if is_field_key && self.names().is_empty() && self.json().is_ok_and(|json| json.is_null()) {
            return self.read(|| Err(Fault::absent()));
        }
        self.deserialize_map(visitor)
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Fault> {
        self.read(|| MapDeserializer::<_, Fault>::new(self.entries()?.into_iter()).deserialize_any(visitor))
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Fault> {
        self.read(|| {
            let mut names: Vec<&str> = self.names().into_iter().collect();
            names.sort_by_key(|name| name.parse::<u64>().ok());
            let items: Vec<Self> = match self.json()? {
                Value::Array(items) if names.is_empty() => items.into_iter().map(|item| self.part(item)).collect(),
                Value::Array(_) | Value::Null => names.into_iter().map(|name| self.child(name, None)).collect(),
                _ => return Err(Fault::new("expected a JSON array")),
            };
            SeqDeserializer::<_, Fault>::new(items.into_iter()).deserialize_any(visitor)
        })
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _: &'static str,
        _: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Fault> {
        self.read(|| match self.entries() {
            Ok(entries) if entries.len() > 1 => Err(Fault::new("expected the keys of one variant")),
            Ok(entries) if entries.len() == 1 => {
                visitor.visit_enum(MapAccessDeserializer::new(MapDeserializer::<_, Fault>::new(entries.into_iter())))
            }
            _ => visitor.visit_enum(de::value::StrDeserializer::<Fault>::new(self.text()?.trim().trim_matches('"'))),
        })
    }
}

#[cfg(test)]
mod tests {
    use serde::Deserialize;

    use crate::{Revision, Tree};

    #[derive(Debug, Default, PartialEq, Deserialize)]
    #[serde(default)]
    struct Settings {
        name: String,
        on: bool,
        pool: Option<Pool>,
        ports: Vec<u16>,
        mode: Option<Mode>,
    }

    #[derive(Debug, PartialEq, Deserialize)]
    struct Pool {
        size: u8,
    }

    #[derive(Debug, PartialEq, Deserialize)]
    enum Mode {
        Fast,
    }

    fn parse(kvs: &[(&str, &str)]) -> crate::Result<Settings> {
        Tree::new(Revision(1), kvs.iter().copied()).parse("/c")
    }

    #[test]
    fn the_type_decides_how_keys_and_documents_are_read() {
        let pool = Some(Pool { size: 7 });
        let expected = Settings { name: "007".into(), on: true, pool, ports: vec![2, 1], mode: Some(Mode::Fast) };
        let common = [("/c", ""), ("/c/name", "\u{feff}007"), ("/c/on", "True\r\n"), ("/c/mode", "Fast"), ("/c2", "")];
        for rest in [
            [("/c/pool/size", " 007\n"), ("/c/ports/10", "1"), ("/c/ports/9", "2")],
            [("/c/pool", r#"{"size": 7}"#), ("/c/ports", "[2, 1]"), ("/c/pool-other", "{")],
        ] {
            assert_eq!(parse(&[&common[..], &rest[..]].concat()).unwrap(), expected);
        }
        assert_eq!(parse(&[]).unwrap(), Settings::default());
        assert!(parse(&[("/c", "\u{feff}{\"on\": true}")]).unwrap().on);
    }

    #[test]
    fn keys_override_a_document() {
        let document = ("/c", r#"{"name": "a", "on": false, "pool": {"size": "4"}}"#);
        let read = parse(&[document, ("/c/", ""), ("/c/on", "YES"), ("/c/pool", ""), ("/c/name/x", "1")]).unwrap();
        assert_eq!(read, Settings { name: "a".into(), on: true, pool: Some(Pool { size: 4 }), ..Settings::default() });
    }

    #[test]
    fn nulls_and_folders_are_no_values() {
        for kv in [
            ("/c", r#"{"pool": null, "ports": null}"#),
            ("/c/pool", ""),
            ("/c/pool", "null"),
            ("/c/pool/", ""),
            ("/c/ports", ""),
            ("/c/mode", ""),
            ("/c/on/x", "1"),
        ] {
            assert_eq!(parse(&[kv]).unwrap(), Settings::default(), "{kv:?}");
        }
    }

    #[test]
    fn an_error_names_the_key_but_no_value() {
        for (key, value) in [
            ("/c/pool/size", "4711"),
            ("/c/on", "4711"),
            ("/c", "4711"),
            ("/c", r#"{"name": 4711.10}"#),
            ("/c/mode", "4711"),
            ("/c/pool", r#"{"size": "4711"}"#),
            ("/c/ports", "[4711"),
        ] {
            let error = parse(&[(key, value)]).unwrap_err().to_string();
            assert!(error.contains(&format!("at {key}:")) && !error.contains("4711"), "{error}");
        }
    }
}
