//! Finds plain secrets in a value whose fields no parser reads, such as `.env`, XML, or JSON with a syntax error.
//!
//! To JSON Schema, such a value is a string, so `properties` would pass it unseen.
//!
//! Invariants:
//! - A field is a name before `=`, `:` or `>`. A text without the name of a sealed field passes.

use quorate_base::sealed;

use super::objects::NAME_STEPS;
use super::{Evaluation, Fit, Validity};
use crate::schema::NOT_SEALED;
use crate::schema::keyword::Properties;
use crate::schema::value::{Value, folded};

const QUOTES_AND_BLANKS: [char; 4] = ['"', '\'', ' ', '\t'];

impl Evaluation<'_> {
    pub(super) fn fields_of_text(&mut self, properties: &Properties, text: &str, value: &Value) -> Validity {
        let graph = self.graph;
        if !graph.has_sealed || self.is_condition || sealed::alone(text).is_some() {
            return Ok(Fit::Exact);
        }
        self.steps.take(text.len())?;
        let seals_others = properties.additional.is_some_and(|id| graph.subschemas[id].is_sealed);
        for name in plain_fields(text) {
            self.steps.take(NAME_STEPS + name.len())?;
            let last = name.rsplit('.').next().unwrap_or(name);
            let mut is_secret = [name, last].iter().any(|name| graph.sealed_names.contains(&folded(name)))
                || seals_others && self.subschemas_of(properties, name)?.is_empty();
            for pattern in &graph.sealed_patterns {
                is_secret |= self.matcher.finds(&graph.patterns[*pattern], name, self.steps)?;
            }
            // The name may be a part of the secret, so the fault does not have it.
            if is_secret {
                return self
                    .report(value, || format!("a field of the value {NOT_SEALED}; seal it with `quorate seal`"));
            }
        }
        Ok(Fit::Exact)
    }
}

/// The names of the fields that have no sealed text.
fn plain_fields(text: &str) -> impl Iterator<Item = &str> {
    let is_in_name = |letter: char| letter.is_alphanumeric() || "_-.".contains(letter);
    let (mut spans, mut start) = (sealed::spans(text).peekable(), 0);
    text.match_indices(['=', ':', '>']).filter_map(move |(at, _)| {
        let before = text[std::mem::replace(&mut start, at + 1)..at].trim_end_matches(QUOTES_AND_BLANKS);
        while spans.next_if(|span| span.end <= at).is_some() {}
        let after = text[at + 1..].trim_start_matches(QUOTES_AND_BLANKS);
        let is_sealed = spans.peek().is_some_and(|span| span.start <= text.len() - after.len());
        let (lead, name) = before.split_at(before.trim_end_matches(is_in_name).len());
        (!is_sealed && !name.is_empty() && !lead.ends_with("</")).then_some(name)
    })
}
