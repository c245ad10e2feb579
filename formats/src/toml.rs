//! Reads TOML with the `toml` crate.
//!
//! Invariants:
//! - An integer becomes decimal, because few programs read `1_000` or `0o17`. Floats and dates keep their digits.
//! - The parser builds the whole document before its values can be counted, so the tokens are counted first.

use std::rc::Rc;

use toml::Spanned;
use toml::de::{DeTable, DeValue};
use toml_parser::lexer::TokenKind::{Dot, LeftCurlyBracket, LeftSquareBracket};

use crate::node::{Content, Field, Node};
use crate::text::line_at;
use crate::{LineFault, Options};

/// A line such as `a = 1` has six tokens, because the blanks and the line end count.
const TOKENS_PER_VALUE: usize = 6;
/// The signs that may begin a table. The parser needs about a kilobyte for each table.
const TABLES_MAX: usize = 500_000;

pub(crate) fn read(text: &str, options: Options) -> Result<Rc<Node>, LineFault> {
    let tokens_max = TOKENS_PER_VALUE * options.values_max;
    let tables_max = TABLES_MAX.min(options.values_max);
    let mut tables = 0;
    for (before, token) in toml_parser::Source::new(text).lex().enumerate() {
        tables += usize::from(matches!(token.kind(), LeftSquareBracket | LeftCurlyBracket | Dot));
        let excess = if before >= tokens_max {
            format!("{tokens_max} names, values, signs and blanks")
        } else if tables > tables_max {
            format!("{tables_max} opening brackets and dots outside of quotes")
        } else {
            continue;
        };
        let cause = format!("the document has more than {excess}; split it, or use JSON");
        return Err(LineFault::too_large(line_at(text.as_bytes(), token.span().start()), cause));
    }
    let table = DeTable::parse(text);
    let table =
        table.map_err(|error| LineFault::of_parser(text, error.span().unwrap_or_default().start, error.message()))?;
    let line_ends = text.match_indices('\n').map(|(at, _)| at).collect();
    Ok(Node::new(1, TomlReader { text, line_ends, options, values: 0 }.table(table.get_ref(), 1)?))
}

struct TomlReader<'a> {
    text: &'a str,
    line_ends: Vec<usize>,
    options: Options,
    values: usize,
}

impl TomlReader<'_> {
    fn table(&mut self, table: &DeTable<'_>, depth: usize) -> Result<Content, LineFault> {
        let mut fields = Vec::new();
        for (name, value) in table {
            let value = self.node(value, depth)?;
            fields.push(Field { name: name.get_ref().to_string(), line: self.line(name), value });
        }
        Ok(Content::Mapping(fields))
    }

    fn node(&mut self, value: &Spanned<DeValue<'_>>, depth: usize) -> Result<Rc<Node>, LineFault> {
        let line = self.line(value);
        self.values += 1;
        self.options.check_limits(line, depth, self.values)?;
        let content = match value.get_ref() {
            DeValue::String(text) => Content::Text(text.to_string()),
            DeValue::Integer(integer) => match i128::from_str_radix(integer.as_str(), integer.radix()) {
                Ok(integer) => Content::Literal(integer.to_string()),
                Err(error) => return Err(LineFault::new(line, format!("{error}; put the number in quotes"))),
            },
            DeValue::Float(float) => Content::of_word(float.as_str().trim_start_matches('+')),
            DeValue::Boolean(boolean) => Content::Literal(boolean.to_string()),
            DeValue::Datetime(time) => {
                Content::Text(self.text.get(value.span()).map_or_else(|| time.to_string(), str::to_owned))
            }
            DeValue::Array(items) => {
                Content::List(items.iter().map(|item| self.node(item, depth + 1)).collect::<Result<_, _>>()?)
            }
            DeValue::Table(table) => self.table(table, depth + 1)?,
        };
        Ok(Node::new(line, content))
    }

    fn line<T>(&self, item: &Spanned<T>) -> usize {
        self.line_ends.partition_point(|end| *end < item.span().start) + 1
    }
}
