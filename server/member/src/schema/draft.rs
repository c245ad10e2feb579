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
enum Shape {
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

    fn shape(self, keyword: &str) -> Option<Shape> {
        let (since, shape) = match keyword {
            "$schema" => (Self::V4, Shape::SameDraft),
            _ if keyword == self.id_keyword() => (Self::V4, Shape::Text),
            "$ref" | "title" | "description" | "pattern" | "format" => (Self::V4, Shape::Text),
            "$comment" => (Self::V7, Shape::Text),
            "contentEncoding" | "contentMediaType" => (Self::V6, Shape::Text),
            "$anchor" | "$recursiveRef" => (Self::V2019, Shape::Text),
            "$dynamicAnchor" | "$dynamicRef" => (Self::V2020, Shape::Text),
            // Draft 4 lacks `const`, but public schemas rely on it there.
            "const" => (Self::V4, Shape::Anything),
            "type" => (Self::V4, Shape::Types),
            "enum" => (Self::V4, Shape::List),
            "examples" => (Self::V6, Shape::List),
            "required" => (Self::V4, Shape::Names),
            "minimum" | "maximum" => (Self::V4, Shape::Number),
            "exclusiveMinimum" | "exclusiveMaximum" if self == Self::V4 => (Self::V4, Shape::Boolean),
            "exclusiveMinimum" | "exclusiveMaximum" => (Self::V6, Shape::Number),
            "multipleOf" => (Self::V4, Shape::Divisor),
            "minLength" | "maxLength" | "minItems" | "maxItems" | "minProperties" | "maxProperties" => {
                (Self::V4, Shape::Count)
            }
            "minContains" | "maxContains" => (Self::V2019, Shape::Count),
            "uniqueItems" => (Self::V4, Shape::Boolean),
            "readOnly" => (Self::V7, Shape::Boolean),
            "writeOnly" | "deprecated" => (Self::V2019, Shape::Boolean),
            "not" => (Self::V4, Shape::Schema),
            "contains" | "propertyNames" => (Self::V6, Shape::Schema),
            "if" | "then" | "else" => (Self::V7, Shape::Schema),
            "unevaluatedProperties" | "unevaluatedItems" | "contentSchema" => (Self::V2019, Shape::Schema),
            "additionalProperties" => (Self::V4, Shape::SchemaOrBoolean),
            "additionalItems" if self < Self::V2020 => (Self::V4, Shape::SchemaOrBoolean),
            "items" if self < Self::V2020 => (Self::V4, Shape::SchemaOrSchemas),
            "items" => (Self::V2020, Shape::Schema),
            "allOf" | "anyOf" | "oneOf" => (Self::V4, Shape::Schemas),
            "prefixItems" => (Self::V2020, Shape::Schemas),
            "properties" | "patternProperties" | "definitions" => (Self::V4, Shape::Map(&Shape::Schema)),
            "$defs" | "dependentSchemas" => (Self::V2019, Shape::Map(&Shape::Schema)),
            "dependencies" => (Self::V4, Shape::Map(&Shape::SchemaOrNames)),
            "dependentRequired" => (Self::V2019, Shape::Map(&Shape::Names)),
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
        self.value(Shape::Schema, part)
    }

    fn value<'s>(&mut self, shape: Shape, part: &'s Json) -> Result<(), WrongPart<'s>> {
        match (shape, part) {
            (
                Shape::Schema | Shape::SchemaOrBoolean | Shape::SchemaOrSchemas | Shape::SchemaOrNames,
                Json::Object(keywords),
            ) => {
                if self.checked.insert(part) {
                    for (keyword, value) in keywords {
                        self.value(self.draft.shape(keyword).unwrap_or(Shape::Anything), value)?;
                    }
                }
                Ok(())
            }
            (Shape::Schemas | Shape::SchemaOrSchemas, Json::Array(parts)) if !parts.is_empty() => {
                parts.iter().try_for_each(|part| self.schema(part))
            }
            (Shape::Map(inner), Json::Object(fields)) => {
                fields.values().try_for_each(|field| self.value(*inner, field))
            }
            _ if self.fits(shape, part) => Ok(()),
            _ => Err(WrongPart { part, cause: format!("write {}", wanted(shape)) }),
        }
    }

    /// For a value without subschemas.
    fn fits(&self, shape: Shape, part: &Json) -> bool {
        let is_old = self.draft == Draft::V4;
        let is_type = |name: &Json| name.as_str().and_then(JsonTypes::named).is_some();
        match (shape, part) {
            (Shape::Anything, _)
            | (Shape::Boolean | Shape::SchemaOrBoolean, Json::Bool(_))
            | (Shape::Text, Json::String(_))
            | (Shape::Number, Json::Number(_))
            | (Shape::List, Json::Array(_)) => true,
            (Shape::Schema | Shape::SchemaOrSchemas | Shape::SchemaOrNames, Json::Bool(_)) => !is_old,
            (Shape::SameDraft, Json::String(uri)) => Draft::named(uri) == Some(self.draft),
            (Shape::Divisor, _) => part.as_f64().is_some_and(|divisor| divisor > 0.0),
            (Shape::Count, _) => Number::of_json(part).and_then(Number::to_count).is_some(),
            (Shape::Names | Shape::SchemaOrNames, Json::Array(names)) => {
                are_distinct_texts(names) && !(is_old && names.is_empty())
            }
            (Shape::Types, Json::Array(names)) => {
                !names.is_empty() && are_distinct_texts(names) && names.iter().all(is_type)
            }
            (Shape::Types, _) => is_type(part),
            _ => false,
        }
    }
}

fn are_distinct_texts(items: &[Json]) -> bool {
    items.iter().filter_map(Json::as_str).collect::<HashSet<_>>().len() == items.len()
}

fn wanted(shape: Shape) -> &'static str {
    match shape {
        Shape::Anything => "any value",
        Shape::Boolean => "true or false",
        Shape::Text => "a string",
        Shape::Number => "a number",
        Shape::Divisor => "a number above 0",
        Shape::Count => "a whole number from 0 on",
        Shape::List => "a list",
        Shape::Names => "a list of names, each of them once",
        Shape::Types => "null, boolean, integer, number, string, array or object in quotes, or a list of these",
        Shape::SameDraft => "the same $schema as for the whole, or none",
        Shape::Schema | Shape::SchemaOrBoolean => "one schema, such as {\"type\": \"string\"}",
        Shape::Schemas => "a list with at least one schema",
        Shape::SchemaOrSchemas => "a schema, or a list with at least one",
        Shape::SchemaOrNames => "a schema, or a list of names, each of them once",
        Shape::Map(_) => "an object",
    }
}
