//! Reads JSON (RFC 8259).
//!
//! `serde_json` reads only the strings, because its values hide repeated names, lines and the spelling of numbers.
//!
//! Invariants:
//! - [`check`] accepts no text that is not JSON, because other programs read what `edit` stores.

use std::rc::Rc;

use super::node::{Content, Field, Node, check_limits};
use super::{Fault, column_after};

/// Also reads the comments of JavaScript, and a comma before a closing bracket.
pub fn read(text: &str) -> Result<Rc<Node>, Fault> {
    document(text, false)
}

pub fn check(text: &str) -> Result<(), Fault> {
    document(text, true).map(drop)
}

fn document(text: &str, is_strict: bool) -> Result<Rc<Node>, Fault> {
    let mut reader = Reader { text, rest: text, line: 1, values: 0, is_strict };
    let document = reader.value(0)?;
    if reader.peek().is_some() { Err(reader.expected("the end of the document")) } else { Ok(document) }
}

/// Whether JSON reads this word as a number or a boolean.
pub fn is_literal(word: &str) -> bool {
    let is_digits = |text: &str| !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
    let number = word.strip_prefix('-').unwrap_or(word);
    let (mantissa, exponent) = number.split_once(['e', 'E']).unwrap_or((number, "0"));
    let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, "0"));
    let is_number = [whole, fraction, exponent.strip_prefix(['+', '-']).unwrap_or(exponent)].into_iter().all(is_digits);
    matches!(word, "true" | "false") || (is_number && (whole == "0" || !whole.starts_with('0')))
}

fn after_comment(text: &str) -> Option<&str> {
    match text.strip_prefix("//") {
        Some(comment) => Some(comment.split_once('\n').unwrap_or_default().1),
        None => Some(text.strip_prefix("/*")?.split_once("*/")?.1),
    }
}

struct Reader<'a> {
    text: &'a str,
    rest: &'a str,
    line: usize,
    values: usize,
    is_strict: bool,
}

impl Reader<'_> {
    fn value(&mut self, depth: usize) -> Result<Rc<Node>, Fault> {
        let first = self.peek();
        let line = self.line;
        self.values += 1;
        check_limits(line, depth, self.values)?;
        let content = match first {
            Some('{') => Content::Mapping(self.items('}', |reader| reader.field(depth + 1))?),
            Some('[') => Content::List(self.items(']', |reader| reader.value(depth + 1))?),
            Some('"') => Content::Text(self.string()?),
            _ => {
                let end = self.rest.find(|c: char| !c.is_ascii_alphanumeric() && !"+-.".contains(c));
                let (word, rest) = self.rest.split_at(end.unwrap_or(self.rest.len()));
                if word != "null" && !is_literal(word) {
                    return Err(self.expected("a value (text needs double quotes)"));
                }
                self.rest = rest;
                if word == "null" { Content::Null } else { Content::Literal(word.to_owned()) }
            }
        };
        Node::new(line, content)
    }

    /// Reads from an opening bracket to `close`.
    fn items<T>(&mut self, close: char, item: impl Fn(&mut Self) -> Result<T, Fault>) -> Result<Vec<T>, Fault> {
        self.rest = &self.rest[1..];
        let mut items = Vec::new();
        while !self.take(close) {
            if !items.is_empty() && !self.take(',') {
                return Err(self.expected(&format!("`,` or `{close}`")));
            }
            let line = self.line;
            if self.peek() != Some(close) {
                items.push(item(self)?);
            } else if self.is_strict {
                return Err(Fault::new(line, format!("JSON allows no comma before `{close}`; remove it")));
            }
        }
        Ok(items)
    }

    fn field(&mut self, depth: usize) -> Result<Field, Fault> {
        if self.peek() != Some('"') {
            return Err(self.expected("a name in double quotes"));
        }
        let (line, name) = (self.line, self.string()?);
        if !self.take(':') {
            return Err(self.expected("`:`"));
        }
        Ok(Field { name, line, value: self.value(depth)? })
    }

    fn string(&mut self) -> Result<String, Fault> {
        let mut strings = serde_json::Deserializer::from_str(self.rest).into_iter::<String>();
        match strings.next() {
            Some(Ok(text)) => {
                self.rest = &self.rest[strings.byte_offset()..];
                Ok(text)
            }
            Some(Err(error)) => {
                // The position in the message counts from the start of the string.
                let message = error.to_string();
                let cause = match message.split(" at line ").next().unwrap_or_default() {
                    "invalid escape" => "a string has an unknown escape; write a backslash as \\\\",
                    cause if cause.starts_with("control") || error.is_eof() => {
                        "a string lacks its closing quote, or has a control character; write those as \\n or \\t"
                    }
                    cause => cause,
                };
                Err(Fault::new(self.line, cause))
            }
            None => Err(self.expected("a string")),
        }
    }

    fn take(&mut self, wanted: char) -> bool {
        let is_next = self.peek() == Some(wanted);
        if is_next {
            self.rest = &self.rest[1..];
        }
        is_next
    }

    /// Skips white space, and returns the next character.
    fn peek(&mut self) -> Option<char> {
        let blanks = [' ', '\t', '\n'];
        let mut rest = self.rest.trim_start_matches(blanks);
        while let Some(after) = after_comment(rest).filter(|_| !self.is_strict) {
            rest = after.trim_start_matches(blanks);
        }
        self.line += self.rest[..self.rest.len() - rest.len()].matches('\n').count();
        self.rest = rest;
        rest.chars().next()
    }

    fn expected(&self, what: &str) -> Fault {
        let cause = match self.rest.lines().next() {
            None => format!("expected {what}, but the text ends"),
            Some(rest) if rest.starts_with("//") || rest.starts_with("/*") || rest.starts_with('#') => {
                "JSON allows no comments; remove this one".to_owned()
            }
            Some(_) => {
                format!("expected {what} at column {}", column_after(&self.text[..self.text.len() - self.rest.len()]))
            }
        };
        Fault::new(self.line, cause)
    }
}
