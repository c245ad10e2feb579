//! The language of `?filter`, such as `Service.Meta.env == prod and "v2" in Service.Tags`.
//!
//! `tokens` cuts the text, `parse` builds an `Expression`, and this file tests the elements of an answer with it.
//!
//! Invariants:
//! - A selector, operator or value that can never fit is refused, also when the answer has no element.
//! - The size, the nesting and the regular expressions of a filter have limits.

#[cfg(test)]
mod fuzz;
mod parse;
#[cfg(test)]
mod tests;
mod tokens;

use regex_lite::Regex;
use serde_json::{Number, Value};

/// The fields that a filter may select. A field that an element lacks counts as empty.
#[derive(Debug)]
pub enum Schema {
    Text,
    Number,
    Flag,
    List(&'static Schema),
    Map(&'static Schema),
    Object(&'static [(&'static str, Schema)]),
}

#[derive(Debug)]
pub(crate) struct Expression(Clause);

#[derive(Debug)]
enum Clause {
    All(Vec<Clause>),
    Any(Vec<Clause>),
    Not(Box<Clause>),
    Comparison(FieldComparison),
}

#[derive(Debug)]
struct FieldComparison {
    selector: Vec<Hop>,
    test: FieldTest,
    /// It applies to each element of a list: `Checks.Status != passing` holds if one check does not pass.
    is_negated: bool,
}

/// One step from a value to its parts.
#[derive(Debug)]
enum Hop {
    Field(&'static str),
    MapKey(String),
    AnyElement,
}

#[derive(Debug)]
enum FieldTest {
    IsText(String),
    IsNumber(i128),
    IsFlag(bool),
    /// An element of a list, a key of a map, or a part of a text.
    Contains(String),
    Matches(Regex),
    IsEmpty,
}

impl Expression {
    /// A blank text matches every element. The error says what is wrong.
    pub(crate) fn parse(text: &str, schema: &'static Schema) -> Result<Self, String> {
        parse::clause(text, schema)
            .map(Self)
            .map_err(|cause| format!("Failed to create boolean expression evaluator: Invalid filter: {cause}"))
    }

    pub(crate) fn matches(&self, element: &Value) -> bool {
        self.0.holds(element)
    }
}

impl Clause {
    fn holds(&self, element: &Value) -> bool {
        match self {
            Self::All(clauses) => clauses.iter().all(|clause| clause.holds(element)),
            Self::Any(clauses) => clauses.iter().any(|clause| clause.holds(element)),
            Self::Not(clause) => !clause.holds(element),
            Self::Comparison(comparison) => comparison.holds(&comparison.selector, element),
        }
    }
}

impl FieldComparison {
    fn holds(&self, selector: &[Hop], value: &Value) -> bool {
        match selector {
            [] => self.test.holds(value) != self.is_negated,
            [Hop::Field(name), rest @ ..] => self.holds(rest, value.get(name).unwrap_or(&Value::Null)),
            [Hop::AnyElement, rest @ ..] => value.as_array().into_iter().flatten().any(|it| self.holds(rest, it)),
            [Hop::MapKey(key), rest @ ..] => match value.get(key) {
                Some(value) => self.holds(rest, value),
                // A missing key is empty, but it does not equal the empty text.
                None => matches!(self.test, FieldTest::IsEmpty) != self.is_negated,
            },
        }
    }
}

impl FieldTest {
    fn holds(&self, value: &Value) -> bool {
        let text = value.as_str().unwrap_or_default();
        match (self, value) {
            (Self::IsText(wanted), _) => text == wanted,
            (Self::IsNumber(wanted), _) => value.as_number().map_or(Some(0), Number::as_i128) == Some(*wanted),
            (Self::IsFlag(wanted), _) => value.as_bool().unwrap_or_default() == *wanted,
            (Self::Contains(wanted), Value::Array(elements)) => elements.iter().any(|element| element == wanted),
            (Self::Contains(wanted), Value::Object(map)) => map.contains_key(wanted),
            (Self::Contains(wanted), _) => value.as_str().is_some_and(|text| text.contains(wanted)),
            (Self::Matches(pattern), _) => pattern.is_match(text),
            (Self::IsEmpty, Value::Array(elements)) => elements.is_empty(),
            (Self::IsEmpty, Value::Object(map)) => map.is_empty(),
            (Self::IsEmpty, _) => text.is_empty(),
        }
    }
}
