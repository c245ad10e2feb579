//! Builds the clauses of a filter, and checks its selectors against the schema of the answer.
//!
//! ```text
//! any        = all {"or" all}
//! all        = one {"and" one}
//! one        = "not" one | "(" any ")" | comparison
//! comparison = value ["not"] "in" selector | selector "is" ["not"] "empty"
//!            | selector ("==" | "!=" | ["not"] "contains" | ["not"] "matches") value
//! ```

use regex_lite::RegexBuilder;

use super::tokens::{FilterToken, cut};
use super::{Clause, FieldComparison, FieldTest, Hop, Schema};

pub(super) const FILTER_BYTES_MAX: usize = 8 << 10;
/// Brackets and `not` inside each other. It bounds the stack.
pub(super) const NESTING_MAX: u32 = 32;
pub(super) const PATTERNS_MAX: usize = 8;
/// The size of a compiled regular expression. The time for each byte of a text grows with it.
const PATTERN_BYTES_MAX: usize = 16 << 10;

struct FilterParser<'a> {
    tokens: &'a [FilterToken<'a>],
    schema: &'static Schema,
    patterns: usize,
}

pub(super) fn clause(text: &str, schema: &'static Schema) -> Result<Clause, String> {
    if text.len() > FILTER_BYTES_MAX {
        return Err(format!("it has {} bytes, at most {FILTER_BYTES_MAX} are allowed", text.len()));
    }
    let tokens = cut(text)?;
    if tokens.is_empty() {
        return Ok(Clause::All(Vec::new()));
    }
    let mut parser = FilterParser { tokens: &tokens, schema, patterns: 0 };
    let clause = parser.any(0)?;
    if parser.tokens.is_empty() { Ok(clause) } else { Err(parser.expected("\"and\", \"or\" or the end")) }
}

impl<'a> FilterParser<'a> {
    fn any(&mut self, depth: u32) -> Result<Clause, String> {
        let mut clauses = vec![self.all(depth)?];
        while self.take("or") {
            clauses.push(self.all(depth)?);
        }
        Ok(Clause::Any(clauses))
    }

    fn all(&mut self, depth: u32) -> Result<Clause, String> {
        let mut clauses = vec![self.one(depth)?];
        while self.take("and") {
            clauses.push(self.one(depth)?);
        }
        Ok(Clause::All(clauses))
    }

    fn one(&mut self, depth: u32) -> Result<Clause, String> {
        if depth > NESTING_MAX {
            Err(format!("it nests brackets and \"not\" more than {NESTING_MAX} deep"))
        } else if self.take("not") {
            Ok(Clause::Not(Box::new(self.one(depth + 1)?)))
        } else if self.take("(") {
            let clause = self.any(depth + 1)?;
            self.need(")").map(|()| clause)
        } else {
            self.comparison().map(Clause::Comparison)
        }
    }

    fn comparison(&mut self) -> Result<FieldComparison, String> {
        let is_at = |at: usize, keyword| self.tokens.get(at).is_some_and(|token| spells(token, keyword));
        if is_at(1, "in") || (is_at(1, "not") && is_at(2, "in")) {
            let (value, is_negated) = (self.value()?, self.take("not"));
            self.need("in")?;
            let names = self.selector()?;
            return self.checked(&names, "in", value, is_negated);
        }
        let names = self.selector()?;
        if self.take("is") {
            let is_negated = self.take("not");
            self.need("empty")?;
            return self.checked(&names, "is empty", String::new(), is_negated);
        }
        let is_negated = self.take("not");
        let operators: &[&str] =
            if is_negated { &["contains", "matches"] } else { &["==", "!=", "contains", "matches"] };
        let Some(&operator) = operators.iter().find(|operator| self.take(operator)) else {
            return Err(self.expected("==, !=, in, contains, matches or is empty"));
        };
        let value = self.value()?;
        self.checked(&names, operator, value, is_negated || operator == "!=")
    }

    fn checked(
        &mut self,
        names: &[&str],
        operator: &str,
        value: String,
        is_negated: bool,
    ) -> Result<FieldComparison, String> {
        let ((selector, schema), path) = (resolve(names, self.schema)?, names.join("."));
        let test = match (operator, schema) {
            ("==" | "!=", Schema::Text) => FieldTest::IsText(value),
            ("==" | "!=", Schema::Number) => FieldTest::IsNumber(
                value.parse().map_err(|_| format!("{path} is a whole number, but {value:?} is not"))?,
            ),
            ("==" | "!=", Schema::Flag) => FieldTest::IsFlag(match value.to_ascii_lowercase().as_str() {
                "true" | "t" | "1" => true,
                "false" | "f" | "0" => false,
                _ => return Err(format!("{path} is true or false, but {value:?} is neither")),
            }),
            ("in" | "contains", Schema::Text | Schema::List(Schema::Text) | Schema::Map(_)) => {
                FieldTest::Contains(value)
            }
            ("is empty", Schema::Text | Schema::List(_) | Schema::Map(_)) => FieldTest::IsEmpty,
            ("matches", Schema::Text) => self.pattern(&value)?,
            _ => return Err(format!("{operator:?} does not apply to {path}; {}", advice(schema))),
        };
        Ok(FieldComparison { selector, test, is_negated })
    }

    fn pattern(&mut self, text: &str) -> Result<FieldTest, String> {
        self.patterns += 1;
        if self.patterns > PATTERNS_MAX {
            return Err(format!("it has more than {PATTERNS_MAX} regular expressions; join them with |"));
        }
        let pattern = RegexBuilder::new(text).size_limit(PATTERN_BYTES_MAX).nest_limit(NESTING_MAX).build();
        pattern.map(FieldTest::Matches).map_err(|error| format!("the regular expression {text:?} is refused: {error}"))
    }

    /// The names in `Service.Meta["a.b"]` or `Service.TaggedAddresses["lan"].Port`.
    fn selector(&mut self) -> Result<Vec<&'a str>, String> {
        let [FilterToken::Word(first), rest @ ..] = self.tokens else {
            return Err(self.expected("a selector, such as Service.Tags,"));
        };
        let mut names: Vec<_> = first.split('.').collect();
        self.tokens = rest;
        loop {
            self.tokens = match self.tokens {
                [FilterToken::Sign("["), FilterToken::Quoted(name), FilterToken::Sign("]"), rest @ ..] => {
                    names.push(name);
                    rest
                }
                [FilterToken::Sign("["), ..] => return Err("square brackets take one name in quotes".to_owned()),
                [FilterToken::Word(more), rest @ ..] if more.starts_with('.') => {
                    names.extend(more.split('.').skip(1));
                    rest
                }
                _ => return Ok(names),
            };
        }
    }

    fn value(&mut self) -> Result<String, String> {
        let (value, rest) = match self.tokens {
            [FilterToken::Word(value), rest @ ..] => ((*value).to_owned(), rest),
            [FilterToken::Quoted(value), rest @ ..] => (value.clone(), rest),
            _ => return Err(self.expected("a value")),
        };
        self.tokens = rest;
        Ok(value)
    }

    /// Skips the next token if it is this keyword or sign.
    fn take(&mut self, wanted: &str) -> bool {
        let found = self.tokens.split_first().filter(|(token, _)| spells(token, wanted));
        found.map(|(_, rest)| self.tokens = rest).is_some()
    }

    fn need(&mut self, wanted: &str) -> Result<(), String> {
        if self.take(wanted) { Ok(()) } else { Err(self.expected(&format!("{wanted:?}"))) }
    }

    fn expected(&self, wanted: &str) -> String {
        match self.tokens.first() {
            Some(found) => format!("expected {wanted} but found {found}"),
            None => format!("expected {wanted} at the end"),
        }
    }
}

fn spells(token: &FilterToken<'_>, wanted: &str) -> bool {
    match token {
        FilterToken::Word(word) => word.eq_ignore_ascii_case(wanted),
        FilterToken::Sign(sign) => *sign == wanted,
        FilterToken::Quoted(_) => false,
    }
}

/// Follows the names through the schema, and returns the schema at their end.
fn resolve(names: &[&str], mut schema: &'static Schema) -> Result<(Vec<Hop>, &'static Schema), String> {
    let mut selector = Vec::new();
    for name in names {
        while let Schema::List(element) = schema {
            selector.push(Hop::AnyElement);
            schema = element;
        }
        let found = match schema {
            Schema::Map(value) => Some((Hop::MapKey((*name).to_owned()), *value)),
            Schema::Object(fields) => {
                fields.iter().find(|(field, _)| field == name).map(|(field, schema)| (Hop::Field(field), schema))
            }
            _ => None,
        };
        let unknown = || format!("the selector {} has the unknown field {name:?}; {}", names.join("."), advice(schema));
        let (hop, next) = found.ok_or_else(unknown)?;
        selector.push(hop);
        schema = next;
    }
    Ok((selector, schema))
}

/// What a filter can do with a value of this schema.
fn advice(schema: &Schema) -> String {
    match schema {
        Schema::Text => "a text takes ==, !=, in, contains, matches and is empty".to_owned(),
        Schema::Number | Schema::Flag => "a number or a boolean takes == and !=".to_owned(),
        Schema::List(Schema::Text) | Schema::Map(_) => "a list or a map takes in, contains and is empty".to_owned(),
        Schema::List(element) => advice(element),
        Schema::Object(fields) => {
            format!("select one of {}", fields.iter().map(|(name, _)| *name).collect::<Vec<_>>().join(", "))
        }
    }
}
