//! Gives a field to serde, in the form that its type asks for.
//!
//! Invariants:
//! - The type decides how a value is read: `007` is 7 for a number, and stays `007` for a string.

use serde::de::value::{MapAccessDeserializer, MapDeserializer, SeqDeserializer};
use serde::de::{self, Deserializer, IntoDeserializer, Unexpected, Visitor};

use super::document::Document;
use super::fault::{Fault, Hint};
use super::fields::Field;
use super::{numbers, sealed};

/// Whether all items of `T` have one type. An unknown collection only takes more passes.
fn is_uniform<T>() -> bool {
    let name = std::any::type_name::<T>().split_once('<').unwrap_or_default().0;
    ["HashMap", "BTreeMap", "IndexMap", "Vec", "VecDeque", "HashSet", "BTreeSet"].iter().any(|end| name.ends_with(end))
}

impl IntoDeserializer<'_, Fault> for Field<'_> {
    type Deserializer = Self;

    fn into_deserializer(self) -> Self {
        self
    }
}

macro_rules! scalars {
    ($($method:ident => $visit:ident($parse:ident),)*) => {$(
        fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Fault> {
            self.read_value(|| match numbers::$parse(self.text()?.trim()) {
                Some(value) => visitor.$visit(value),
                None => Err(de::Error::invalid_type(Unexpected::Unit, &visitor)),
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
        deserialize_i64 => visit_i64(integer),
        deserialize_u64 => visit_u64(integer),
        deserialize_i128 => visit_i128(integer),
        deserialize_u128 => visit_u128(integer),
        deserialize_f64 => visit_f64(float),
        deserialize_f32 => visit_f32(short_float),
    }

    same_as! {
        deserialize_i8() => deserialize_i64,
        deserialize_i16() => deserialize_i64,
        deserialize_i32() => deserialize_i64,
        deserialize_u8() => deserialize_u64,
        deserialize_u16() => deserialize_u64,
        deserialize_u32() => deserialize_u64,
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
        if self.names().next().is_some() || (self.stored().is_none() && self.member.is_none()) {
            return self.deserialize_map(visitor);
        }
        match self.json() {
            Ok(json) if !self.is_blank() => self.read(|| {
                let mut json = json.into_value();
                self.open_strings(&mut json)?;
                Ok(json.deserialize_any(visitor)?)
            }),
            _ => self.deserialize_str(visitor),
        }
    }

    fn deserialize_bool<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Fault> {
        self.read_value(|| match self.text()?.trim().to_ascii_lowercase().as_str() {
            "true" | "yes" | "on" | "1" => visitor.visit_bool(true),
            "false" | "no" | "off" | "0" => visitor.visit_bool(false),
            _ => Err(Fault::new("expected a boolean")),
        })
    }

    fn deserialize_str<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Fault> {
        self.read_value(|| visitor.visit_str(sealed::refuse_inner(self.text()?)?))
    }

    fn deserialize_bytes<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Fault> {
        self.read_value(|| match self.opened()?.or(self.stored()) {
            Some(bytes) => {
                sealed::refuse_inner(&String::from_utf8_lossy(bytes))?;
                visitor.visit_bytes(bytes)
            }
            None => Ok(self
                .member
                .clone()
                .map(Document::into_value)
                .ok_or_else(|| self.absent())?
                .deserialize_bytes(visitor)?),
        })
    }

    fn deserialize_unit<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Fault> {
        visitor.visit_unit()
    }

    fn deserialize_option<V: Visitor<'de>>(mut self, visitor: V) -> Result<V::Value, Fault> {
        if !self.is_empty() {
            return visitor.visit_some(self);
        }
        if self.stored().is_none_or(<[u8]>::is_empty) || self.has(Hint::Null) {
            return visitor.visit_none();
        }
        // Only a string keeps white space or the text `null`.
        let hint = self.hint(Hint::Null);
        self.is_only_text = true;
        visitor.visit_some(self).map_err(|fault| Fault { hint, ..fault })
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(self, name: &'static str, visitor: V) -> Result<V::Value, Fault> {
        if name == sealed::SEALED_TEXT {
            return self
                .read_value(|| visitor.visit_newtype_struct(de::value::StrDeserializer::new(self.stored_text()?)));
        }
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        name: &'static str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Fault> {
        let is_duration = name == "Duration" && fields == ["secs", "nanos"];
        if is_duration && !self.is_null() && !matches!(self.container(), Ok(Document::Object(_))) {
            return self.read(|| {
                let duration = numbers::duration(self.text()?.trim());
                let duration = duration.ok_or_else(|| Fault::new("expected a duration such as 1m30s"))?;
                let parts = [duration.as_secs(), u64::from(duration.subsec_nanos())];
                SeqDeserializer::<_, Fault>::new(parts.into_iter()).deserialize_any(visitor)
            });
        }
        if self.is_inner_key() && self.is_empty() {
            return self.read(|| Err(self.absent()));
        }
        let fields = if self.has(Hint::ExactNames) { &[] } else { fields };
        self.read(|| {
            let entries = MapDeserializer::<_, Fault>::new(self.entries(fields, false)?.into_iter());
            entries.deserialize_any(visitor).map_err(|fault| match fault.key {
                None if fault.is_duplicate => Fault { hint: self.hint(Hint::ExactNames), ..fault },
                None if self.is_empty() => Fault { hint: self.hint(Hint::Unset), ..fault },
                _ => fault,
            })
        })
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Fault> {
        let entries = self.entries(&[], is_uniform::<V::Value>());
        self.read(|| MapDeserializer::<_, Fault>::new(entries?.into_iter()).deserialize_any(visitor))
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Fault> {
        let items = self.items(is_uniform::<V::Value>());
        self.read(|| SeqDeserializer::<_, Fault>::new(items?.into_iter()).deserialize_any(visitor))
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _: &'static str,
        _: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Fault> {
        self.read(|| match self.entries(&[], false) {
            Ok(entries) if entries.len() > 1 => Err(Fault::new("expected the keys of one variant")),
            Ok(entries) if entries.len() == 1 => {
                visitor.visit_enum(MapAccessDeserializer::new(MapDeserializer::<_, Fault>::new(entries.into_iter())))
            }
            // A variant without its value must not become the default.
            _ if self.is_null() && !self.is_empty() => Err(Fault::new("expected the value of the variant")),
            _ => self.read_value(|| {
                visitor.visit_enum(de::value::StrDeserializer::<Fault>::new(self.text()?.trim().trim_matches('"')))
            }),
        })
    }
}
