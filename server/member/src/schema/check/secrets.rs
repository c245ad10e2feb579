//! Finds plain secrets that `properties` would pass unseen: in a text whose fields no parser reads, and behind a name with dots.
//!
//! To JSON Schema, `.env`, `.properties`, XML, and JSON with a syntax error are strings.
//!
//! Invariants:
//! - A text without the name of a sealed field passes.
//! - A name in a text may be a part of a secret, so a fault has only its line.

use quorate_base::sealed;
use quorate_formats::text::line_at;

use super::objects::NAME_STEPS;
use super::{Evaluation, Fit, Validity};
use crate::schema::NOT_SEALED;
use crate::schema::allowance::Excess;
use crate::schema::keyword::Properties;
use crate::schema::value::{Value, ValueContent, folded};

const QUOTES_AND_BLANKS: [char; 4] = ['"', '\'', ' ', '\t'];

/// How a text tells the value of a name.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Syntax {
    /// It follows `=` or `:`.
    Assignments,
    /// It may also follow the first word of a line.
    Properties,
    /// It is the attribute's value, the attribute `value`, or the next text of an element.
    Xml,
}

impl Evaluation<'_> {
    pub(super) fn fields_of_text(&mut self, properties: &Properties, text: &str, value: &Value) -> Validity {
        if !self.graph.has_sealed || self.is_condition || sealed::alone(text).is_some() {
            return Ok(Fit::Exact);
        }
        self.steps.take(text.len())?;
        let syntax = match text.trim_start() {
            start if start.starts_with('<') => Syntax::Xml,
            _ if value.key.ends_with(b".properties") => Syntax::Properties,
            _ => Syntax::Assignments,
        };
        let seals_others = properties.additional.is_some_and(|id| self.graph.subschemas[id].is_sealed);
        for (at, name) in names(text, syntax) {
            let (before, after) = (&text[..at], &text[at + name.len()..]);
            // In XML, each word is a possible name, so only a declared one counts.
            let is_other = seals_others && syntax != Syntax::Xml && self.subschemas_of(properties, name)?.is_empty();
            if !is_other && !self.is_secret(name)? {
                continue;
            }
            let Some(field) = value_after(before, after, syntax) else { continue };
            self.steps.take(after.len() - field.len())?;
            if !sealed::has_mark(field) {
                let line = line_at(text.as_bytes(), at);
                return self
                    .report(value, || format!("a field in line {line} {NOT_SEALED}; seal it with `quorate seal`"));
            }
        }
        Ok(Fit::Exact)
    }

    /// For a member that the schema does not declare. Spring reads `db.password` as the field `password` of `db`.
    pub(super) fn dotted_member(&mut self, name: &str, member: &Value) -> Validity {
        let is_sealed = matches!(&member.content, ValueContent::Text(text) if sealed::has_mark(text));
        let is_checked =
            self.graph.has_sealed && !self.is_condition && name.contains('.') && member.members().is_none();
        if is_checked && !is_sealed && self.is_secret(name)? {
            return self.report(member, || format!("the field '{name}' {NOT_SEALED}; seal it with `quorate seal`"));
        }
        Ok(Fit::Exact)
    }

    /// Whether the schema seals a field with this name, or with its last part.
    fn is_secret(&mut self, name: &str) -> Result<bool, Excess> {
        self.steps.take(NAME_STEPS + name.len())?;
        let (graph, last) = (self.graph, name.rsplit('.').next().unwrap_or(name));
        let mut is_secret = [name, last].iter().any(|name| graph.sealed_names.contains(&folded(name)));
        for pattern in &graph.sealed_patterns {
            is_secret |= self.matcher.finds(&graph.patterns[*pattern], name, self.steps)?;
        }
        Ok(is_secret)
    }
}

/// The words of a text with their offsets, outside comments and sealed texts.
fn names(text: &str, syntax: Syntax) -> impl Iterator<Item = (usize, &str)> {
    let is_in_name = |letter: char| letter.is_alphanumeric() || "_-.".contains(letter);
    let mut at = 0;
    std::iter::from_fn(move || {
        loop {
            let rest = &text[at..];
            let first = rest.chars().next()?;
            let through = |end: &str| rest.find(end).map_or(rest.len(), |found| found + end.len());
            let length = match first {
                '<' if rest.starts_with("<!--") => through("-->"),
                '#' if syntax != Syntax::Xml && begins_line(&text[..at]) => {
                    rest.find(['\r', '\n']).unwrap_or(rest.len())
                }
                _ if sealed::has_mark(rest) => sealed::spans(rest).next().map_or(1, |span| span.end),
                _ if is_in_name(first) => {
                    let name = &rest[..rest.find(|letter| !is_in_name(letter)).unwrap_or(rest.len())];
                    at += name.len();
                    return Some((at - name.len(), name));
                }
                _ => first.len_utf8(),
            };
            at += length;
        }
    })
}

fn begins_line(before: &str) -> bool {
    matches!(before.trim_end_matches([' ', '\t']).chars().next_back(), None | Some('\r' | '\n'))
}

/// The text from the value of a word on. `None`: the word is no name.
fn value_after<'t>(before: &str, after: &'t str, syntax: Syntax) -> Option<&'t str> {
    let next = after.trim_start_matches(QUOTES_AND_BLANKS);
    let value = match (next.strip_prefix(['=', ':']), syntax) {
        (Some(assigned), _) => assigned,
        (None, Syntax::Properties) if begins_line(before) => next,
        (None, Syntax::Xml)
            if before.ends_with(['<', '"', '\'']) || before.ends_with('>') && after.starts_with('<') =>
        {
            xml_value(after)
        }
        (None, _) => return None,
    };
    Some(value.trim_start_matches(QUOTES_AND_BLANKS))
}

/// `rest` begins inside a tag, or with one.
fn xml_value(mut rest: &str) -> &str {
    while let Some((tag, after)) = rest.split_once(if rest.starts_with("<!--") { "-->" } else { ">" }) {
        if let Some(at) = tag.find(" value=") {
            return &rest[at + " value=".len()..];
        }
        rest = after.trim_start();
        rest = rest.strip_prefix("<![CDATA[").unwrap_or(rest);
        if !rest.starts_with('<') {
            break;
        }
    }
    rest
}
