//! The keywords without subschemas: types, limits, patterns and formats.

use std::cmp::Ordering;
use std::collections::HashSet;

use quorate_base::sealed;

use super::{Evaluation, Fit, Validity};
use crate::schema::allowance::Excess;
use crate::schema::formats::ValueReader;
use crate::schema::keyword::Assertion;
use crate::schema::value::{JsonTypes, Value, ValueContent};

/// `multipleOf` writes a fraction in decimal digits, and divides up to 64 times.
const DIVISION_STEPS: usize = 50;
/// For each byte that a format parses.
const FORMAT_STEPS: usize = 8;

pub(super) const CANNOT_JUDGE_SEALED: &str = "a sealed value cannot be checked; give its field \"x-sealed\": true";

impl Evaluation<'_> {
    pub(super) fn assert(&mut self, assertion: &Assertion, text: &str, value: &Value) -> Validity {
        if matches!(&value.content, ValueContent::Text(text) if sealed::has_mark(text)) && reads_text(assertion) {
            self.has_met_sealed = true;
            return self.report(value, || CANNOT_JUDGE_SEALED.to_owned());
        }
        if self.holds(assertion, value)? {
            return Ok(Fit::Exact);
        }
        if self.is_reporting {
            let syntax = self.syntax_error(assertion, value);
            self.report(value, || syntax.unwrap_or_else(|| format!("the value {text}")))?;
            if let (Assertion::Among { identities, .. }, Some(violation)) = (assertion, self.violations.last_mut()) {
                violation.is_of_tag = identities.len() == 1;
            }
        }
        Ok(if matches!(assertion, Assertion::Type(_) | Assertion::Among { .. }) { Fit::WrongType } else { Fit::Wrong })
    }

    fn holds(&mut self, assertion: &Assertion, value: &Value) -> Result<bool, Excess> {
        let is_partial = value.is_partial && value.kind().meets(JsonTypes::LIST | JsonTypes::OBJECT);
        Ok(match (assertion, &value.content) {
            // The libraries read no object from a key with text, whatever lies below it.
            (Assertion::Type(_), ValueContent::Directory { own: Some(_), .. }) => false,
            (Assertion::Type(kinds), _) => kinds.meets(value.kind()),
            (Assertion::Among { bytes_max, .. }, ValueContent::Text(text)) if text.len() > *bytes_max => false,
            (Assertion::Among { kinds, identities, .. }, _) => {
                kinds.meets(value.kind()) && (is_partial || identities.contains(&value.identity(self.steps)?))
            }
            (Assertion::Bound { limit, side, is_exclusive }, ValueContent::Number(number)) => {
                match number.compare(*limit) {
                    Ordering::Equal => !is_exclusive,
                    order => order != *side,
                }
            }
            (Assertion::Count { side: Ordering::Less, .. }, _) if is_partial => true,
            (Assertion::Count { of, limit, side }, content) if *of == value.kind() => {
                let count = match content {
                    ValueContent::Text(text) => self.steps.take_bytes(text.len()).map(|()| text.chars().count())?,
                    ValueContent::List(items) => items.len(),
                    _ => value.members().map_or(0, <[_]>::len),
                };
                count.cmp(limit) != *side
            }
            (Assertion::MultipleOf(divisor), ValueContent::Number(number)) => {
                self.steps.take(DIVISION_STEPS)?;
                number.is_multiple_of(*divisor)
            }
            (Assertion::Pattern(pattern), ValueContent::Text(text)) => {
                self.matcher.finds(&self.graph.patterns[*pattern], text, self.steps)?
            }
            (Assertion::Format(format), ValueContent::Text(text)) => {
                self.steps.take(FORMAT_STEPS * (4 + text.len()))?;
                format.allows(text)
            }
            (Assertion::Unique, ValueContent::List(items)) => {
                let identities = items.iter().map(|item| item.identity(self.steps));
                identities.collect::<Result<HashSet<_>, _>>()?.len() == items.len()
            }
            (Assertion::Sealed, ValueContent::Text(text)) => {
                self.steps.take(text.len())?;
                sealed::is_sealed(text)
            }
            (Assertion::Sealed, _) => false,
            _ => true,
        })
    }

    /// A key that begins with a bracket was probably meant as JSON.
    fn syntax_error(&mut self, assertion: &Assertion, value: &Value) -> Option<String> {
        let (Assertion::Type(_), ValueContent::Text(text)) = (assertion, &value.content) else { return None };
        self.steps.take(text.len() / 2).ok()?;
        let is_meant = value.is_key && value.is_loose && text.trim_start().starts_with(['{', '[']);
        is_meant.then(|| ValueReader::new(&value.key, self.steps).json(text, true).err())?
    }
}

/// Whether the verdict on a string depends on its content.
fn reads_text(assertion: &Assertion) -> bool {
    match assertion {
        Assertion::Count { limit: 0, side: Ordering::Less, .. } => false,
        Assertion::Count { of: kinds, .. } | Assertion::Among { kinds, .. } => kinds.meets(JsonTypes::TEXT),
        Assertion::Pattern(_) | Assertion::Format(_) => true,
        _ => false,
    }
}
