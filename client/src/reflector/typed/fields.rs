//! Reads the keys of a tree as the fields of a type.
//!
//! Invariants:
//! - The type decides how a value is read: `007` is 7 for a number, and stays `007` for a string.
//! - An error names a key and what was expected, but never a value.

use std::collections::BTreeSet;
use std::fmt::Display;

use bytes::Bytes;
use serde::de::value::{MapAccessDeserializer, MapDeserializer, SeqDeserializer};
use serde::de::{self, DeserializeOwned, Deserializer, Expected, IntoDeserializer, Unexpected, Visitor};
use serde_json::Value;

use crate::error::Error;
use crate::reflector::Tree;

/// Limits the recursion for types such as `serde_json::Value`, as the parser of JSON does.
const DEPTH_MAX: usize = 128;

impl Tree {
    /// Reads the key or the subtree at `path` as a value of the type `T`.
    ///
    /// A struct, a map or a list takes the keys below its path, or else the JSON in its own key. A string takes the text
    /// as it is. Numbers and booleans may have white space around them. `#[serde(flatten)]` and untagged enums name no
    /// type, so there a text counts as JSON if it is valid JSON.
    pub fn parse<T: DeserializeOwned>(&self, path: &str) -> crate::Result<T> {
        T::deserialize(Field { tree: self, path: path.to_owned(), depth: 0 }).map_err(|fault| {
            Error::invalid(format!("invalid configuration at {}: {fault}", fault.key.as_deref().unwrap_or(path)))
        })
    }
}

#[derive(Debug, thiserror::Error)]
#[error("{what}")]
struct Fault {
    what: String,
    key: Option<String>,
}

impl Fault {
    fn new(what: impl Into<String>) -> Self {
        Self { what: what.into(), key: None }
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
    tree: &'a Tree,
    path: String,
    depth: usize,
}

impl<'a> Field<'a> {
    /// Adds this key to a fault that has none yet.
    fn read<T>(&self, read: impl FnOnce() -> Result<T, Fault>) -> Result<T, Fault> {
        let read = if self.depth < DEPTH_MAX { read() } else { Err(Fault::new("the keys are nested too deeply")) };
        read.map_err(|fault| Fault { key: fault.key.or_else(|| Some(self.path.clone())), what: fault.what })
    }

    fn bytes(&self) -> Result<&'a [u8], Fault> {
        self.tree.get(&self.path).map(|kv| &kv.value[..]).ok_or_else(|| Fault::new("the key does not exist"))
    }

    fn text(&self) -> Result<&'a str, Fault> {
        let text = std::str::from_utf8(self.bytes()?).map_err(|_| Fault::new("the value is not UTF-8"))?;
        Ok(text.strip_prefix('\u{feff}').unwrap_or(text))
    }

    fn json(&self) -> Result<Value, Fault> {
        Ok(serde_json::from_str(self.text()?)?)
    }

    fn children(&self) -> Vec<(String, Self)> {
        let prefix = format!("{}/", self.path.trim_end_matches('/'));
        let later = self.tree.kvs.range(Bytes::from(prefix.clone())..);
        let below = later.map_while(|(key, _)| key.strip_prefix(prefix.as_bytes()));
        let names: BTreeSet<&str> =
            below.filter_map(|rest| std::str::from_utf8(rest).ok()?.split('/').next()).collect();
        let child = |name: &str| Self { tree: self.tree, path: format!("{prefix}{name}"), depth: self.depth + 1 };
        names.into_iter().map(|name| (name.to_owned(), child(name))).collect()
    }

    /// Whether the key exists, and no key below it does.
    fn is_leaf(&self) -> bool {
        self.tree.get(&self.path).is_some() && self.children().is_empty()
    }

    /// Whether a struct or a list is in the key itself. Other APIs store a directory as an empty key.
    fn is_document(&self) -> bool {
        self.is_leaf() && !self.text().is_ok_and(|text| text.trim().is_empty())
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
        deserialize_bool => visit_bool,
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
        deserialize_struct(&'static str, &'static [&'static str]) => deserialize_map,
    }

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Fault> {
        if !self.is_leaf() {
            return self.deserialize_map(visitor);
        }
        match self.json() {
            Ok(json) => self.read(|| Ok(json.deserialize_any(visitor)?)),
            Err(_) => self.deserialize_str(visitor),
        }
    }

    fn deserialize_str<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Fault> {
        self.read(|| visitor.visit_str(self.text()?))
    }

    fn deserialize_bytes<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Fault> {
        self.read(|| visitor.visit_bytes(self.bytes()?))
    }

    fn deserialize_unit<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Fault> {
        visitor.visit_unit()
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Fault> {
        let is_missing = self.tree.get(&self.path).is_none() && self.children().is_empty();
        if is_missing { visitor.visit_none() } else { visitor.visit_some(self) }
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(self, _: &'static str, visitor: V) -> Result<V::Value, Fault> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Fault> {
        self.read(|| {
            if self.is_document() {
                return Ok(self.json()?.deserialize_map(visitor)?);
            }
            MapDeserializer::<_, Fault>::new(self.children().into_iter()).deserialize_any(visitor)
        })
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Fault> {
        self.read(|| {
            if self.is_document() {
                return Ok(self.json()?.deserialize_seq(visitor)?);
            }
            let mut children = self.children();
            children.sort_by_key(|(name, _)| name.parse::<u64>().ok());
            SeqDeserializer::<_, Fault>::new(children.into_iter().map(|(_, child)| child)).deserialize_any(visitor)
        })
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        name: &'static str,
        variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Fault> {
        self.read(|| {
            let children = self.children();
            match children.len() {
                0 => match self.text()?.trim() {
                    text if text.starts_with(['{', '"']) => {
                        Ok(self.json()?.deserialize_enum(name, variants, visitor)?)
                    }
                    text => visitor.visit_enum(de::value::StrDeserializer::<Fault>::new(text)),
                },
                1 => visitor
                    .visit_enum(MapAccessDeserializer::new(MapDeserializer::<_, Fault>::new(children.into_iter()))),
                _ => Err(Fault::new("expected the keys of one variant")),
            }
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
    fn an_error_names_the_key_but_no_value() {
        for (key, value) in [
            ("/c/pool/size", "4711"),
            ("/c/on", "4711"),
            ("/c/mode", "4711"),
            ("/c/pool", r#"{"size": "4711"}"#),
            ("/c/ports", "[4711"),
        ] {
            let error = parse(&[(key, value)]).unwrap_err().to_string();
            assert!(error.contains(&format!("at {key}:")) && !error.contains("4711"), "{error}");
        }
    }
}
