//! The drafts of JSON Schema, and the value that each keyword must have in them.
//!
//! Invariants:
//! - The check reads each part of a schema once, and its error has only the first wrong place.
//! - A keyword that its draft does not know may have any value.

use std::collections::HashSet;

use serde_json::Value as Json;

use super::number::Number;
use super::value::JsonTypes;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Draft {
    V4,
    V6,
    V7,
    V2019,
    V2020,
}

/// What the value of a keyword must be.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum KeywordForm {
    Anything,
    Boolean,
    Text,
    Number,
    Divisor,
    Count,
    List,
    Names,
    Types,
    /// The `$schema` of a part, which must be that of the whole.
    SameDraft,
    Schema,
    /// Draft 4 has no boolean schemas, but allows a boolean in a few places.
    SchemaOrBoolean,
    Schemas,
    SchemaOrSchemas,
    SchemaOrNames,
    /// An object whose fields have this shape.
    Map(&'static Self),
}

/// A part of a schema that is not valid, and why.
pub(super) struct WrongPart<'s> {
    pub part: &'s Json,
    pub cause: String,
}

impl Draft {
    /// `None` if the schema names an unknown draft.
    pub(super) fn of(schema: &Json) -> Option<Self> {
        schema.get("$schema").and_then(Json::as_str).map_or(Some(Self::V2020), Self::named)
    }

    fn named(uri: &str) -> Option<Self> {
        let address = uri.strip_prefix("https://").or(uri.strip_prefix("http://"))?;
        match address.trim_end_matches('#').strip_prefix("json-schema.org/")? {
            "draft-04/schema" => Some(Self::V4),
            "draft-06/schema" => Some(Self::V6),
            "draft-07/schema" => Some(Self::V7),
            "draft/2019-09/schema" => Some(Self::V2019),
            "draft/2020-12/schema" | "schema" => Some(Self::V2020),
            _ => None,
        }
    }

    pub(super) fn id_keyword(self) -> &'static str {
        if self == Self::V4 { "id" } else { "$id" }
    }

    pub(super) fn knows(self, keyword: &str) -> bool {
        self.shape(keyword).is_some()
    }

    fn shape(self, keyword: &str) -> Option<KeywordForm> {
        let (since, shape) = match keyword {
            "$schema" => (Self::V4, KeywordForm::SameDraft),
            _ if keyword == self.id_keyword() => (Self::V4, KeywordForm::Text),
            "$ref" | "title" | "description" | "pattern" | "format" => (Self::V4, KeywordForm::Text),
            "$comment" => (Self::V7, KeywordForm::Text),
            "contentEncoding" | "contentMediaType" => (Self::V6, KeywordForm::Text),
            "$anchor" | "$recursiveRef" => (Self::V2019, KeywordForm::Text),
            "$dynamicAnchor" | "$dynamicRef" => (Self::V2020, KeywordForm::Text),
            // Draft 4 lacks `const`, but public schemas rely on it there.
            "const" => (Self::V4, KeywordForm::Anything),
            "type" => (Self::V4, KeywordForm::Types),
            "enum" => (Self::V4, KeywordForm::List),
            "examples" => (Self::V6, KeywordForm::List),
            "required" => (Self::V4, KeywordForm::Names),
            "minimum" | "maximum" => (Self::V4, KeywordForm::Number),
            "exclusiveMinimum" | "exclusiveMaximum" if self == Self::V4 => (Self::V4, KeywordForm::Boolean),
            "exclusiveMinimum" | "exclusiveMaximum" => (Self::V6, KeywordForm::Number),
            "multipleOf" => (Self::V4, KeywordForm::Divisor),
            "minLength" | "maxLength" | "minItems" | "maxItems" | "minProperties" | "maxProperties" => {
                (Self::V4, KeywordForm::Count)
            }
            "minContains" | "maxContains" => (Self::V2019, KeywordForm::Count),
            "uniqueItems" => (Self::V4, KeywordForm::Boolean),
            "readOnly" => (Self::V7, KeywordForm::Boolean),
            "writeOnly" | "deprecated" => (Self::V2019, KeywordForm::Boolean),
            "not" => (Self::V4, KeywordForm::Schema),
            "contains" | "propertyNames" => (Self::V6, KeywordForm::Schema),
            "if" | "then" | "else" => (Self::V7, KeywordForm::Schema),
            "unevaluatedProperties" | "unevaluatedItems" | "contentSchema" => (Self::V2019, KeywordForm::Schema),
            "additionalProperties" => (Self::V4, KeywordForm::SchemaOrBoolean),
            "additionalItems" if self < Self::V2020 => (Self::V4, KeywordForm::SchemaOrBoolean),
            "items" if self < Self::V2020 => (Self::V4, KeywordForm::SchemaOrSchemas),
            "items" => (Self::V2020, KeywordForm::Schema),
            "allOf" | "anyOf" | "oneOf" => (Self::V4, KeywordForm::Schemas),
            "prefixItems" => (Self::V2020, KeywordForm::Schemas),
            "properties" | "patternProperties" | "definitions" => (Self::V4, KeywordForm::Map(&KeywordForm::Schema)),
            "$defs" | "dependentSchemas" => (Self::V2019, KeywordForm::Map(&KeywordForm::Schema)),
            "dependencies" => (Self::V4, KeywordForm::Map(&KeywordForm::SchemaOrNames)),
            "dependentRequired" => (Self::V2019, KeywordForm::Map(&KeywordForm::Names)),
            _ => return None,
        };
        (self >= since).then_some(shape)
    }
}

/// Checks the keywords of a schema, and of all its subschemas.
pub(super) struct FormCheck {
    draft: Draft,
    /// A reference may lead to a part that was checked, or into an unknown keyword.
    checked: HashSet<*const Json>,
}

impl FormCheck {
    pub(super) fn new(draft: Draft) -> Self {
        Self { draft, checked: HashSet::new() }
    }

    pub(super) fn schema<'s>(&mut self, part: &'s Json) -> Result<(), WrongPart<'s>> {
        self.value(KeywordForm::Schema, part)
    }

    fn value<'s>(&mut self, shape: KeywordForm, part: &'s Json) -> Result<(), WrongPart<'s>> {
        match (shape, part) {
            (
                KeywordForm::Schema
                | KeywordForm::SchemaOrBoolean
                | KeywordForm::SchemaOrSchemas
                | KeywordForm::SchemaOrNames,
                Json::Object(keywords),
            ) => {
                if self.checked.insert(part) {
                    for (keyword, value) in keywords {
                        self.value(self.draft.shape(keyword).unwrap_or(KeywordForm::Anything), value)?;
                    }
                }
                Ok(())
            }
            (KeywordForm::Schemas | KeywordForm::SchemaOrSchemas, Json::Array(parts)) if !parts.is_empty() => {
                parts.iter().try_for_each(|part| self.schema(part))
            }
            (KeywordForm::Map(inner), Json::Object(fields)) => {
                fields.values().try_for_each(|field| self.value(*inner, field))
            }
            _ if self.fits(shape, part) => Ok(()),
            _ => Err(WrongPart { part, cause: format!("write {}", wanted(shape)) }),
        }
    }

    /// For a value without subschemas.
    fn fits(&self, shape: KeywordForm, part: &Json) -> bool {
        let is_old = self.draft == Draft::V4;
        let is_type = |name: &Json| name.as_str().and_then(JsonTypes::named).is_some();
        match (shape, part) {
            (KeywordForm::Anything, _)
            | (KeywordForm::Boolean | KeywordForm::SchemaOrBoolean, Json::Bool(_))
            | (KeywordForm::Text, Json::String(_))
            | (KeywordForm::Number, Json::Number(_))
            | (KeywordForm::List, Json::Array(_)) => true,
            (KeywordForm::Schema | KeywordForm::SchemaOrSchemas | KeywordForm::SchemaOrNames, Json::Bool(_)) => !is_old,
            (KeywordForm::SameDraft, Json::String(uri)) => Draft::named(uri) == Some(self.draft),
            (KeywordForm::Divisor, _) => part.as_f64().is_some_and(|divisor| divisor > 0.0),
            (KeywordForm::Count, _) => Number::of_json(part).and_then(Number::to_count).is_some(),
            (KeywordForm::Names | KeywordForm::SchemaOrNames, Json::Array(names)) => {
                are_distinct_texts(names) && !(is_old && names.is_empty())
            }
            (KeywordForm::Types, Json::Array(names)) => {
                !names.is_empty() && are_distinct_texts(names) && names.iter().all(is_type)
            }
            (KeywordForm::Types, _) => is_type(part),
            _ => false,
        }
    }
}

fn are_distinct_texts(items: &[Json]) -> bool {
    items.iter().filter_map(Json::as_str).collect::<HashSet<_>>().len() == items.len()
}

fn wanted(shape: KeywordForm) -> &'static str {
    match shape {
        KeywordForm::Anything => "any value",
        KeywordForm::Boolean => "true or false",
        KeywordForm::Text => "a string",
        KeywordForm::Number => "a number",
        KeywordForm::Divisor => "a number above 0",
        KeywordForm::Count => "a whole number from 0 on",
        KeywordForm::List => "a list",
        KeywordForm::Names => "a list of names, each of them once",
        KeywordForm::Types => "null, boolean, integer, number, string, array or object in quotes, or a list of these",
        KeywordForm::SameDraft => "the same $schema as for the whole, or none",
        KeywordForm::Schema | KeywordForm::SchemaOrBoolean => "one schema, such as {\"type\": \"string\"}",
        KeywordForm::Schemas => "a list with at least one schema",
        KeywordForm::SchemaOrSchemas => "a schema, or a list with at least one",
        KeywordForm::SchemaOrNames => "a schema, or a list of names, each of them once",
        KeywordForm::Map(_) => "an object",
    }
}
