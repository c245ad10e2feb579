//! Checks a document against a compiled schema.
//!
//! Each value is read in the first way that fits its subschema. A first pass only finds the verdict. A part that fails is
//! checked again, and then reports its violations.
//!
//! Invariants:
//! - All keywords of a subschema, with its branches and references, see the same reading of a value.
//! - A partial directory fails only if no further key could make it fit.
//! - Each subschema takes steps, and their nesting has a limit. So time, memory and stack have a bound.

mod assertions;
mod branches;
mod lists;
mod objects;
mod secrets;

use std::collections::HashSet;
use std::rc::Rc;

use super::allowance::{Excess, Steps};
use super::keyword::{Assertion, Keyword, SchemaGraph, SubschemaId};
use super::pattern::Matcher;
use super::value::{JsonTypes, Value, ValueContent};

/// Nested subschemas. A recursive schema needs about four for each level of the value.
const NESTING_MAX: usize = 400;
const SUBSCHEMA_STEPS: usize = 5;
/// The steps for a violation, beside those for its text. They keep the violations of a check below 40 MB.
const VIOLATION_STEPS: usize = 200;
/// Text comes last, because each value can be read so.
const READINGS: [JsonTypes; 6] =
    [JsonTypes::NULL, JsonTypes::BOOLEAN, JsonTypes::NUMBER, JsonTypes::LIST, JsonTypes::OBJECT, JsonTypes::TEXT];

#[derive(Debug, Clone)]
pub(super) struct Violation {
    pub key: Rc<[u8]>,
    pub is_missing: bool,
    /// The path of the value, which goes on inside a key.
    pub place: String,
    pub text: String,
    /// How deep the value lies in the document, from 1. It is 0 for a key that cannot be read.
    pub level: usize,
    /// The value is not the only one that its field allows. Such a field is usually the tag of a union.
    pub is_of_tag: bool,
}

/// How well a value fits, from worst to best.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Fit {
    /// Its type is wrong, so another reading may fit.
    WrongType,
    Wrong,
    /// It depends on keys that the check does not see.
    Unknown,
    /// It fits if the importer has dropped an empty object, or has split a name, or if a null counts as missing.
    Assumed,
    /// It fits if `40` is a string.
    AsText,
    /// It fits if `True` is a boolean, or `+4` a number.
    Converted,
    Exact,
}

impl Fit {
    fn passes(self) -> bool {
        self > Self::Wrong
    }

    /// The effect of a part's fit on the value around it.
    fn of_part(self) -> Self {
        self.max(Self::Wrong)
    }
}

type Validity = Result<Fit, Excess>;

/// A keyword's note about the member or item at a position.
#[derive(Clone, Copy)]
enum Annotation {
    Evaluated(usize),
    /// The member is null, which this subschema does not allow. So it counts as missing.
    Unset(usize, SubschemaId),
    Required(usize),
}

pub(super) struct Evaluation<'c> {
    graph: &'c SchemaGraph,
    steps: &'c mut Steps,
    violations: &'c mut Vec<Violation>,
    matcher: Matcher,
    is_reporting: bool,
    /// The current subschema is part of an `if` or a `not`, where nothing is assumed.
    is_condition: bool,
    /// A keyword has failed only because its value is sealed. So the outcome of a condition is not known.
    has_met_sealed: bool,
    /// The path and the level of the current value. They are kept only while it reports.
    place: String,
    level: usize,
    nesting: usize,
    /// The levels of missing directories around the current value.
    assumed_levels: usize,
    /// The subschema with which the check of the current value began.
    entry: SubschemaId,
    marks: Vec<Annotation>,
    /// The unreadable files that fit as strings.
    keys_with_text: HashSet<Rc<[u8]>>,
}

impl<'c> Evaluation<'c> {
    /// Adds the violations of a document. After an error, they may be incomplete.
    pub(super) fn run(
        graph: &'c SchemaGraph,
        document: &Value,
        steps: &'c mut Steps,
        violations: &'c mut Vec<Violation>,
    ) -> Result<(), Excess> {
        let (matcher, place, marks, keys_with_text) = Default::default();
        let mut check = Self {
            graph,
            steps,
            violations,
            matcher,
            is_reporting: true,
            is_condition: false,
            has_met_sealed: false,
            place,
            level: 0,
            nesting: 0,
            assumed_levels: 0,
            entry: 0,
            marks,
            keys_with_text,
        };
        let known = check.violations.len();
        if !check.part(0, &"", document)?.passes() && check.violations.len() == known {
            check.place = String::from_utf8_lossy(&document.key).into_owned();
            check.level = 1;
            check.report(document, || "the value does not fit the schema".to_owned())?;
        }
        check.violations.retain(|violation| violation.level > 0 || !check.keys_with_text.contains(&violation.key));
        Ok(())
    }

    /// Checks the member or item `name` of the current value.
    fn part(&mut self, id: SubschemaId, name: &dyn std::fmt::Display, value: &Value) -> Validity {
        let is_reporting = std::mem::replace(&mut self.is_reporting, false);
        let (fit, reading) = self.best_reading(id, value)?;
        self.is_reporting = is_reporting;
        if is_reporting && !fit.passes() {
            let place = if value.is_key {
                String::from_utf8_lossy(&value.key).into()
            } else {
                format!("{}/{name}", self.place)
            };
            self.steps.take(place.len())?;
            let outer = std::mem::replace(&mut self.place, place);
            self.level += 1;
            self.reading(id, reading.as_deref().unwrap_or(value))?;
            self.level -= 1;
            self.place = outer;
        }
        Ok(fit)
    }

    /// If no reading fits, this also gives the one whose violations say most.
    fn best_reading(&mut self, id: SubschemaId, value: &Value) -> Result<(Fit, Option<Box<Value>>), Excess> {
        let (subschema, kind) = (&self.graph.subschemas[id], value.kind());
        if matches!(value.content, ValueContent::Unreadable) && !subschema.is_false() {
            return self.unreadable(id, value).map(|fit| (fit, None));
        }
        // Without a type, `maximum` must not miss `+101`, nor `maxLength` miss `1234`.
        let implied = match subschema.implied {
            _ if subschema.named != JsonTypes::NONE || !value.is_loose => None,
            JsonTypes::NUMBER if kind == JsonTypes::TEXT => value.read_as(JsonTypes::NUMBER, self.steps)?,
            JsonTypes::TEXT if kind.meets(JsonTypes::NUMBER) && value.is_key => {
                value.read_as(JsonTypes::TEXT, self.steps)?
            }
            _ => None,
        };
        if let Some(reading) = implied.map(Box::new) {
            return Ok((self.reading(id, &reading)?.min(Fit::Converted), Some(reading)));
        }
        let mut best = (self.reading(id, value)?, None);
        // A number beyond its limit must not pass as text, nor a list with a wrong item.
        let is_meant =
            matches!(value.content, ValueContent::List(_) | ValueContent::Object(_)) && kind.meets(subschema.named);
        if best.0.passes() || is_meant || best.0 == Fit::Wrong && kind != JsonTypes::TEXT {
            return Ok(best);
        }
        for other in READINGS.into_iter().filter(|other| other.meets(subschema.named) && !other.meets(kind)) {
            let is_for_object =
                other == JsonTypes::LIST && (subschema.named | subschema.implied).meets(JsonTypes::OBJECT);
            if is_for_object && value.keys_below().is_some() {
                continue;
            }
            let Some(reading) = value.read_as(other, self.steps)?.map(Box::new) else { continue };
            let fit =
                self.reading(id, &reading)?.min(if other == JsonTypes::TEXT { Fit::AsText } else { Fit::Converted });
            if fit > best.0 {
                best = (fit, Some(reading));
            }
            if fit.passes() {
                break;
            }
        }
        Ok(best)
    }

    /// A key such as `Newtonsoft.Json` only looks like a file. Its syntax is no fault where the schema asks for a string.
    fn unreadable(&mut self, id: SubschemaId, value: &Value) -> Validity {
        if self.graph.subschemas[id].named.meets(JsonTypes::TEXT)
            && let Some(text) = value.read_as(JsonTypes::TEXT, self.steps)?
            && self.reading(id, &text)?.passes()
        {
            self.steps.take_bytes(value.key.len())?;
            self.keys_with_text.insert(Rc::clone(&value.key));
            return Ok(Fit::AsText);
        }
        Ok(Fit::Unknown)
    }

    fn reading(&mut self, id: SubschemaId, value: &Value) -> Validity {
        let (start, outer) = (self.marks.len(), std::mem::replace(&mut self.entry, id));
        let mut fit = self.subschema(id, value)?;
        if self.marks.len() > start && !self.is_decided(fit) {
            fit = fit.min(self.required_but_unset(start, value)?);
        }
        self.marks.truncate(start);
        self.entry = outer;
        Ok(fit)
    }

    fn subschema(&mut self, id: SubschemaId, value: &Value) -> Validity {
        self.steps.take(SUBSCHEMA_STEPS)?;
        self.nesting += 1;
        if self.nesting > NESTING_MAX {
            return Err(Excess::Depth);
        }
        let (start, has_parts) = (self.marks.len(), value.kind().meets(JsonTypes::LIST | JsonTypes::OBJECT));
        let mut fit = Fit::Exact;
        for keyword in &self.graph.subschemas[id].keywords {
            self.steps.take(2)?;
            let mut of_keyword = self.keyword(keyword, id, start, value)?;
            if value.is_partial && has_parts && !self.stays_true(keyword, value)? {
                of_keyword = of_keyword.min(Fit::Unknown);
            }
            // The first failure decides, so that a report and a verdict agree.
            fit = if fit.passes() { fit.min(of_keyword) } else { fit };
            if self.is_decided(fit) || !fit.passes() && !has_parts {
                break;
            }
        }
        self.nesting -= 1;
        Ok(fit)
    }

    /// Whether a keyword that holds for the known members of a partial directory also holds with further keys.
    fn stays_true(&mut self, keyword: &Keyword, directory: &Value) -> Result<bool, Excess> {
        Ok(match keyword {
            Keyword::Assert(assertion, _) => matches!(**assertion, Assertion::Type(_)),
            Keyword::Properties(properties) if properties.patterns.is_empty() && properties.additional.is_none() => {
                for name in properties.declared.keys() {
                    self.steps.take(objects::NAME_STEPS + name.len() / 4)?;
                    if directory.member(name).is_none() {
                        return Ok(false);
                    }
                }
                true
            }
            // These give an unknown fit themselves.
            Keyword::Required(_) | Keyword::AllOf(_) | Keyword::AnyOf(_) | Keyword::Not(_) | Keyword::If { .. } => true,
            _ => false,
        })
    }

    /// The marks of the subschema `id` begin at `start`.
    fn keyword(&mut self, keyword: &'c Keyword, id: SubschemaId, start: usize, value: &Value) -> Validity {
        match keyword {
            Keyword::False => self.report(value, || "the schema allows no value here".to_owned()),
            Keyword::Assert(assertion, text) => self.assert(assertion, text, value),
            Keyword::Items { first, rest } => self.items(first, *rest, value),
            Keyword::Contains { item, min, max, evaluates } => self.contains(*item, *min..=*max, *evaluates, value),
            Keyword::Properties(properties) => self.properties(properties, value),
            Keyword::Required(names) => self.required(id, names, value),
            Keyword::PropertyNames(names) => self.property_names(*names, value),
            Keyword::Dependent(name, dependent) => self.dependent(name, *dependent, value),
            Keyword::AllOf(parts) => self.all(parts, |check, part| check.subschema(*part, value)),
            Keyword::AnyOf(parts) => self.any_of(parts, value),
            Keyword::OneOf(parts) => self.one_of(parts, value),
            Keyword::Not(part) => self.not(*part, value),
            Keyword::If { condition, then, otherwise } => self.conditional(*condition, *then, *otherwise, value),
            Keyword::Unevaluated(kind, rest) if value.kind() == *kind => self.unevaluated(*rest, start, value),
            Keyword::Unevaluated(..) => Ok(Fit::Exact),
        }
    }

    /// The worst fit of all parts.
    fn all<T>(
        &mut self,
        parts: impl IntoIterator<Item = T>,
        mut fit_of: impl FnMut(&mut Self, T) -> Validity,
    ) -> Validity {
        let mut fit = Fit::Exact;
        for part in parts {
            self.steps.take(2)?;
            fit = fit.min(fit_of(self, part)?);
            if self.is_decided(fit) {
                break;
            }
        }
        Ok(fit)
    }

    fn is_decided(&self, fit: Fit) -> bool {
        !fit.passes() && !self.is_reporting
    }

    fn quietly<T>(&mut self, check: impl FnOnce(&mut Self) -> T) -> T {
        let is_reporting = std::mem::replace(&mut self.is_reporting, false);
        let result = check(self);
        self.is_reporting = is_reporting;
        result
    }

    fn mark_evaluated(&mut self, at: usize) -> Result<(), Excess> {
        if self.graph.has_unevaluated { self.mark(Annotation::Evaluated(at)) } else { Ok(()) }
    }

    fn mark(&mut self, mark: Annotation) -> Result<(), Excess> {
        self.marks.push(mark);
        self.steps.take(size_of::<Annotation>())
    }

    /// Reports a violation at the current place. `value` is that place, or its member at fault.
    fn report(&mut self, value: &Value, text: impl FnOnce() -> String) -> Validity {
        if self.is_reporting {
            self.add_violation(Rc::clone(&value.key), false, text())?;
        }
        Ok(Fit::Wrong)
    }

    fn add_violation(&mut self, key: Rc<[u8]>, is_missing: bool, text: String) -> Result<(), Excess> {
        self.steps.take(VIOLATION_STEPS + 2 * (key.len() + self.place.len() + text.len()))?;
        self.violations.push(Violation {
            key,
            is_missing,
            place: self.place.clone(),
            text,
            level: self.level,
            is_of_tag: false,
        });
        Ok(())
    }
}
