//! Reads JSON bodies as Consul does, into types that derive `Deserialize` and have defaults.
//!
//! - The name of a field ignores case and underscores. The keys of a map stay as they are.
//! - A field that is `null` or `{}` is not set. An unknown field is ignored.
//! - An empty body is an empty object or an empty list.
//!
//! Invariants:
//! - An error names the field, such as `Checks: 1: TTL: …`.

use quorate_base::inbound::json::parse_json;
use serde::de::{
    DeserializeOwned, DeserializeSeed, Deserializer, Error as _, IntoDeserializer as _, MapAccess, SeqAccess, Visitor,
};
use serde_json::{Error, Value as Json};

use crate::{Answered, ConsulError};

struct LenientJson(Json);

/// The members of an object that are still to be read.
struct LenientFields {
    /// The name for the visitor, if it differs; the name as the client wrote it; and the value.
    rest: std::vec::IntoIter<(Option<&'static str>, String, Json)>,
    current: Option<(String, Json)>,
}

struct LenientItems(std::iter::Enumerate<std::vec::IntoIter<Json>>);

pub fn decode<T: DeserializeOwned>(body: &[u8]) -> Answered<T> {
    decode_value(parse_json(body)?).map_err(|reason| ConsulError::invalid(format!("Request decode failed: {reason}")))
}

pub fn decode_value<T: DeserializeOwned>(value: Json) -> Result<T, String> {
    T::deserialize(LenientJson(value)).map_err(|error| error.to_string())
}

fn is_same_name(left: &str, right: &str) -> bool {
    let letters = |name| str::bytes(name).filter(|byte| *byte != b'_').map(|byte| byte.to_ascii_lowercase());
    letters(left).eq(letters(right))
}

fn is_unset(value: &Json) -> bool {
    value.is_null() || value.as_object().is_some_and(serde_json::Map::is_empty)
}

impl LenientFields {
    fn new(fields: Vec<(Option<&'static str>, String, Json)>) -> Self {
        Self { rest: fields.into_iter(), current: None }
    }
}

impl<'de> Deserializer<'de> for LenientJson {
    type Error = Error;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match self.0 {
            Json::Array(items) => visitor.visit_seq(LenientItems(items.into_iter().enumerate())),
            Json::Object(object) => visitor
                .visit_map(LenientFields::new(object.into_iter().map(|(key, value)| (None, key, value)).collect())),
            simple => simple.deserialize_any(visitor),
        }
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        names: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        let object = match self.0 {
            Json::Object(object) => object,
            Json::Null => serde_json::Map::new(),
            _ => return Err(Error::custom("the value must be an object")),
        };
        let mut fields = Vec::new();
        for (written, value) in object.into_iter().filter(|(_, value)| !is_unset(value)) {
            if let Some(name) = names.iter().find(|name| is_same_name(name, &written)) {
                // Of two spellings of one name, only one counts.
                fields.retain(|(known, _, _)| *known != Some(*name));
                fields.push((Some(*name), written, value));
            }
        }
        visitor.visit_map(LenientFields::new(fields))
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        if self.0.is_null() { Self(Json::Array(Vec::new())) } else { self }.deserialize_any(visitor)
    }

    /// Go reads `null` as an empty text, also in a list or a map.
    fn deserialize_string<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        if self.0.is_null() { visitor.visit_str("") } else { self.deserialize_any(visitor) }
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        if self.0.is_null() { visitor.visit_none() } else { visitor.visit_some(self) }
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(self, _: &'static str, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_newtype_struct(self)
    }

    serde::forward_to_deserialize_any! {
        bool i8 i16 i32 i64 u8 u16 u32 u64 f32 f64 char str bytes byte_buf unit unit_struct tuple tuple_struct map enum
        identifier ignored_any
    }
}

impl<'de> MapAccess<'de> for LenientFields {
    type Error = Error;

    fn next_key_seed<K: DeserializeSeed<'de>>(&mut self, seed: K) -> Result<Option<K::Value>, Error> {
        let Some((name, written, value)) = self.rest.next() else { return Ok(None) };
        let key: Result<_, Error> = seed.deserialize(name.unwrap_or(&written).into_deserializer());
        self.current = Some((written, value));
        key.map(Some)
    }

    fn next_value_seed<V: DeserializeSeed<'de>>(&mut self, seed: V) -> Result<V::Value, Error> {
        let (written, value) = self.current.take().ok_or_else(|| Error::custom("a value has no name"))?;
        seed.deserialize(LenientJson(value)).map_err(|error| Error::custom(format!("{written}: {error}")))
    }
}

impl<'de> SeqAccess<'de> for LenientItems {
    type Error = Error;

    fn next_element_seed<T: DeserializeSeed<'de>>(&mut self, seed: T) -> Result<Option<T::Value>, Error> {
        let Some((position, item)) = self.0.next() else { return Ok(None) };
        seed.deserialize(LenientJson(item)).map(Some).map_err(|error| Error::custom(format!("{position}: {error}")))
    }
}

#[cfg(test)]
mod fuzz;
