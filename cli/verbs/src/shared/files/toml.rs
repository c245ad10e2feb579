//! Reads TOML with the `toml` crate.
//!
//! Invariants:
//! - An integer becomes decimal, because few programs read `1_000` or `0o17`. Floats and dates keep their digits.
//! - The parser builds the whole document before its values can be counted, so the tokens are counted first.

use std::rc::Rc;

use toml::Spanned;
use toml::de::{DeTable, DeValue};
use toml_parser::lexer::TokenKind::{Dot, LeftCurlyBracket, LeftSquareBracket};

use super::node::{Content, Field, Node, check_limits};
use super::text::line_at;
use super::{Fault, VALUES_MAX, column_after, json};

/// A line such as `a = 1` has six tokens, because the blanks and the line end count.
const TOKENS_MAX: usize = 6 * VALUES_MAX;
/// The signs that may begin a table. The parser needs about a kilobyte for each table.
const TABLES_MAX: usize = 500_000;

pub fn read(text: &str) -> Result<Rc<Node>, Fault> {
    read_within(text, TOKENS_MAX)
}

pub(super) fn read_within(text: &str, tokens_max: usize) -> Result<Rc<Node>, Fault> {
    let mut tables = 0;
    for (before, token) in toml_parser::Source::new(text).lex().enumerate() {
        tables += usize::from(matches!(token.kind(), LeftSquareBracket | LeftCurlyBracket | Dot));
        let excess = if before >= tokens_max {
            format!("{tokens_max} names, values, signs and blanks")
        } else if tables > TABLES_MAX {
            format!("{TABLES_MAX} opening brackets and dots outside of quotes")
        } else {
            continue;
        };
        let cause = format!("the document has more than {excess}; split it, or use JSON");
        return Err(Fault::new(line_at(text.as_bytes(), token.span().start()), cause));
    }
    let table = DeTable::parse(text).map_err(|error| {
        let at = error.span().map_or(0, |span| span.start);
        let column = column_after(text.get(..at).unwrap_or_default());
        Fault::of_parser(text, line_at(text.as_bytes(), at), column, error.message())
    })?;
    let reader = Reader { text, line_ends: text.match_indices('\n').map(|(at, _)| at).collect() };
    Node::new(1, reader.table(table.get_ref(), 1)?)
}

struct Reader<'a> {
    text: &'a str,
    line_ends: Vec<usize>,
}

impl Reader<'_> {
    fn table(&self, table: &DeTable<'_>, depth: usize) -> Result<Content, Fault> {
        let mut fields = Vec::new();
        for (name, value) in table {
            let value = self.node(value, depth)?;
            fields.push(Field { name: name.get_ref().to_string(), line: self.line(name), value });
        }
        Ok(Content::Mapping(fields))
    }

    fn node(&self, value: &Spanned<DeValue<'_>>, depth: usize) -> Result<Rc<Node>, Fault> {
        let line = self.line(value);
        check_limits(line, depth, 0)?;
        let content = match value.get_ref() {
            DeValue::String(text) => Content::Text(text.to_string()),
            DeValue::Integer(integer) => match i128::from_str_radix(integer.as_str(), integer.radix()) {
                Ok(integer) => Content::Literal(integer.to_string()),
                Err(error) => return Err(Fault::new(line, format!("{error}; put the number in quotes"))),
            },
            DeValue::Float(float) => match float.as_str().trim_start_matches('+') {
                float if json::is_literal(float) => Content::Literal(float.to_owned()),
                float => Content::Text(float.to_owned()),
            },
            DeValue::Boolean(boolean) => Content::Literal(boolean.to_string()),
            DeValue::Datetime(time) => {
                Content::Text(self.text.get(value.span()).map_or_else(|| time.to_string(), str::to_owned))
            }
            DeValue::Array(items) => {
                Content::List(items.iter().map(|item| self.node(item, depth + 1)).collect::<Result<_, _>>()?)
            }
            DeValue::Table(table) => self.table(table, depth + 1)?,
        };
        Node::new(line, content)
    }

    fn line<T>(&self, item: &Spanned<T>) -> usize {
        self.line_ends.partition_point(|end| *end < item.span().start) + 1
    }
}
