//! Reads JSON with `serde_json`, and keeps the spelling of its numbers: for a string, `1.10` is not `1.1`.
//!
//! Invariants:
//! - As in the libraries, the last of two members with one name wins. The first could be a plain secret, so a schema with
//!   `x-sealed` refuses the value.
//! - The parser refuses more than 128 levels.

use std::collections::BTreeMap;
use std::fmt;
use std::rc::Rc;

use serde::de::{self, DeserializeSeed, MapAccess, SeqAccess, Visitor};

use super::{ValueReader, object};
use crate::schema::number::Number;
use crate::schema::value::{Value, ValueContent};

impl ValueReader<'_> {
    pub(in crate::schema) fn json(&mut self, text: &str, is_loose: bool) -> Result<Value, String> {
        let mut parser = serde_json::Deserializer::from_str(text);
        let mut builder = JsonBuilder { reader: self, rest: text, is_loose, excess: None };
        let value = (&mut builder).deserialize(&mut parser).and_then(|value| parser.end().map(|()| value));
        // The error names a position, and quotes nothing of the text.
        value.map_err(|error| builder.excess.unwrap_or_else(|| format!("the value is not JSON: {error}")))
    }
}

struct JsonBuilder<'b, 'r> {
    reader: &'b mut ValueReader<'r>,
    /// The text after the last number.
    rest: &'b str,
    is_loose: bool,
    excess: Option<String>,
}

impl JsonBuilder<'_, '_> {
    fn value(&self, content: ValueContent, spelling: impl FnOnce() -> Option<Rc<str>>) -> Value {
        let is_unset = self.is_loose && matches!(content, ValueContent::Null);
        let spelling = if self.is_loose { spelling() } else { None };
        Value { spelling, is_loose: self.is_loose, is_unset, ..Value::exact(content, self.reader.key) }
    }

    /// Finds the number that the parser has just read.
    fn number<E: de::Error>(&mut self) -> Result<Value, E> {
        let (mut in_string, mut is_escaped) = (false, false);
        let start = self.rest.bytes().position(|byte| {
            in_string ^= byte == b'"' && !is_escaped;
            is_escaped = in_string && !is_escaped && byte == b'\\';
            !in_string && matches!(byte, b'-' | b'0'..=b'9')
        });
        let rest = &self.rest[start.unwrap_or(self.rest.len())..];
        let end = rest.find(|letter| !matches!(letter, '0'..='9' | '-' | '+' | '.' | 'e' | 'E'));
        let text;
        (text, self.rest) = rest.split_at(end.unwrap_or(rest.len()));
        let number = if self.is_loose { Number::parse_as_libraries(text) } else { Number::parse(text) };
        Ok(self.value(ValueContent::Number(number.ok_or_else(|| E::custom("invalid number"))?), || Some(text.into())))
    }
}

impl<'de> DeserializeSeed<'de> for &mut JsonBuilder<'_, '_> {
    type Value = Value;

    fn deserialize<D: de::Deserializer<'de>>(self, parser: D) -> Result<Value, D::Error> {
        self.excess = self.reader.count(1, 0).err();
        if self.excess.is_some() { Err(de::Error::custom("too large")) } else { parser.deserialize_any(self) }
    }
}

impl<'de> Visitor<'de> for &mut JsonBuilder<'_, '_> {
    type Value = Value;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("JSON")
    }

    fn visit_unit<E>(self) -> Result<Value, E> {
        Ok(self.value(ValueContent::Null, || None))
    }

    fn visit_bool<E>(self, truth: bool) -> Result<Value, E> {
        Ok(self.value(ValueContent::Boolean(truth), || Some(truth.to_string().into())))
    }

    fn visit_i64<E: de::Error>(self, _: i64) -> Result<Value, E> {
        self.number()
    }

    fn visit_u64<E: de::Error>(self, _: u64) -> Result<Value, E> {
        self.number()
    }

    fn visit_f64<E: de::Error>(self, _: f64) -> Result<Value, E> {
        self.number()
    }

    fn visit_str<E>(self, text: &str) -> Result<Value, E> {
        let text = Rc::from(text);
        Ok(self.value(ValueContent::Text(Rc::clone(&text)), || Some(text)))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut access: A) -> Result<Value, A::Error> {
        let mut items = Vec::new();
        while let Some(item) = access.next_element_seed(&mut *self)? {
            items.push(item);
        }
        Ok(self.value(ValueContent::List(items.into()), || None))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut access: A) -> Result<Value, A::Error> {
        let mut members = BTreeMap::new();
        while let Some(name) = access.next_key::<String>()? {
            let earlier = members.insert(name.into(), access.next_value_seed(&mut *self)?);
            if earlier.is_some() && self.reader.has_secrets {
                self.reader.is_document = true;
                return Err(de::Error::custom("a name is repeated"));
            }
        }
        Ok(self.value(object(members), || None))
    }
}
