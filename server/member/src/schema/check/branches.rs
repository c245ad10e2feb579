//! The keywords that choose between subschemas: `anyOf`, `oneOf`, `not`, `if` and the dependencies.
//!
//! Invariants:
//! - A branch that fails leaves no marks.
//! - Only exact fits count against `oneOf`. So `40` is not refused for being both a number and a string.

use std::cmp::Reverse;
use std::collections::HashSet;

use super::assertions::CANNOT_JUDGE_SEALED;
use super::{Evaluation, Fit, Validity, Violation};
use crate::schema::allowance::Excess;
use crate::schema::keyword::SubschemaId;
use crate::schema::value::{JsonTypes, Value};

impl Evaluation<'_> {
    pub(super) fn any_of(&mut self, parts: &[SubschemaId], value: &Value) -> Validity {
        let needs_all = self.graph.has_unevaluated && value.kind().meets(JsonTypes::LIST | JsonTypes::OBJECT);
        let mut best = Fit::WrongType;
        for part in parts {
            let start = self.marks.len();
            let fit = self.branch(*part, value)?;
            if fit == Fit::Assumed && best > fit {
                self.marks.truncate(start);
            }
            best = best.max(fit);
            if !needs_all && (best == Fit::Exact || best.passes() && !self.is_condition) {
                break;
            }
        }
        if best.passes() { Ok(best) } else { self.report_branches(parts, "anyOf", value) }
    }

    pub(super) fn one_of(&mut self, parts: &[SubschemaId], value: &Value) -> Validity {
        let mut best = Fit::WrongType;
        for part in parts {
            let start = self.marks.len();
            let fit = self.branch(*part, value)?;
            if fit == Fit::Exact && best == Fit::Exact {
                return self.report(value, || {
                    "the value is valid under more than one of the schemas listed in the 'oneOf' keyword".to_owned()
                });
            }
            if fit < best && fit != Fit::Unknown {
                self.marks.truncate(start);
            }
            best = best.max(fit);
        }
        if best.passes() { Ok(best) } else { self.report_branches(parts, "oneOf", value) }
    }

    pub(super) fn not(&mut self, part: SubschemaId, value: &Value) -> Validity {
        let start = self.marks.len();
        let fit = self.condition(part, value)?;
        self.marks.truncate(start);
        let Some(fit) = fit else { return self.report(value, || CANNOT_JUDGE_SEALED.to_owned()) };
        match fit {
            Fit::WrongType | Fit::Wrong => Ok(Fit::Exact),
            Fit::Unknown | Fit::Assumed | Fit::AsText => Ok(fit),
            Fit::Converted | Fit::Exact => self.report(value, || "the value fits the schema after 'not'".to_owned()),
        }
    }

    pub(super) fn conditional(
        &mut self,
        condition: SubschemaId,
        then: Option<SubschemaId>,
        otherwise: Option<SubschemaId>,
        value: &Value,
    ) -> Validity {
        let Some(fit) = self.condition(condition, value)? else {
            return self.all(then.into_iter().chain(otherwise), |check, part| check.subschema(part, value));
        };
        if fit != Fit::Unknown {
            let chosen = if fit.passes() { then } else { otherwise };
            return chosen.map_or(Ok(Fit::Exact), |chosen| self.subschema(chosen, value));
        }
        let mut fit_of = |part: Option<SubschemaId>| part.map_or(Ok(Fit::Exact), |part| self.branch(part, value));
        match (fit_of(then)?.max(fit_of(otherwise)?), then) {
            (fit, Some(then)) if !fit.passes() && self.is_reporting => self.subschema(then, value),
            (fit, _) => Ok(fit.min(Fit::Unknown)),
        }
    }

    pub(super) fn dependent(&mut self, name: &str, dependent: SubschemaId, value: &Value) -> Validity {
        self.steps.take(5 + name.len())?;
        if value.member(name).is_some() {
            return self.subschema(dependent, value).map(Fit::of_part);
        }
        // The member may be among the keys that the check does not see.
        if value.is_partial && self.graph.has_unevaluated {
            self.branch(dependent, value)?;
        }
        Ok(Fit::Exact)
    }

    /// `None`: the outcome depends on the plain value of a sealed one.
    fn condition(&mut self, part: SubschemaId, value: &Value) -> Result<Option<Fit>, Excess> {
        let is_condition = std::mem::replace(&mut self.is_condition, true);
        let had_met_sealed = std::mem::take(&mut self.has_met_sealed);
        let fit = self.branch(part, value)?;
        let is_known = fit.passes() || !self.has_met_sealed;
        (self.is_condition, self.has_met_sealed) = (is_condition, had_met_sealed || !is_known);
        Ok(is_known.then_some(fit))
    }

    fn branch(&mut self, part: SubschemaId, value: &Value) -> Validity {
        let (start, is_reporting) = (self.marks.len(), std::mem::replace(&mut self.is_reporting, false));
        let fit = self.subschema(part, value)?;
        self.is_reporting = is_reporting;
        if !fit.passes() {
            self.marks.truncate(start);
        }
        Ok(fit)
    }

    /// Of branches that all fail, this reports the only one for the value's type and tag, or else the one that fails deepest.
    fn report_branches(&mut self, parts: &[SubschemaId], keyword: &str, value: &Value) -> Validity {
        if !self.is_reporting {
            return Ok(Fit::WrongType);
        }
        let (start, mut branches) = (self.violations.len(), Vec::new());
        for part in parts {
            // A nested union fails with the wrong type, also if it is one of objects.
            if self.branch(*part, value)? == Fit::Wrong || value.members().is_some() && self.takes_object(*part) {
                let checked = self.subschema(*part, value);
                branches.push(self.violations.split_off(start));
                checked?;
            }
        }
        let has_tag =
            |violations: &[Violation]| !violations.iter().any(|it| it.is_of_tag && it.level == self.level + 1);
        if branches.iter().any(|violations| has_tag(violations)) {
            branches.retain(|violations| has_tag(violations));
        } else if let Some(violation) = unknown_tag(&branches, self.level + 1) {
            self.violations.push(violation);
            return Ok(Fit::WrongType);
        }
        let level = |violations: &[Violation]| violations.iter().map(|violation| violation.level).max();
        let is_only = branches.len() == 1;
        let deepest = branches.iter().min_by_key(|violations| (Reverse(level(violations)), violations.len()));
        if let Some(violations) = deepest.filter(|violations| is_only || level(violations) > Some(self.level)) {
            self.violations.extend_from_slice(violations);
        } else {
            self.violations.extend(of_all(&branches));
            self.report(value, || {
                format!("the value is not valid under any of the schemas listed in the '{keyword}' keyword")
            })?;
        }
        Ok(Fit::WrongType)
    }
}

/// The violations that each branch has, such as a mistyped name.
fn of_all(branches: &[Vec<Violation>]) -> Vec<Violation> {
    let Some((first, others)) = branches.split_first() else { return Vec::new() };
    let mut common = first.clone();
    for other in others {
        let known: HashSet<_> = other.iter().map(|it| (&it.place, &it.text)).collect();
        common.retain(|it| known.contains(&(&it.place, &it.text)));
    }
    common
}

/// One violation that names the tags of all branches, if they have them in the same field.
fn unknown_tag(branches: &[Vec<Violation>], level: usize) -> Option<Violation> {
    let mut tags = branches.iter().map(|violations| violations.iter().find(|it| it.is_of_tag && it.level == level));
    let mut joined = tags.next()??.clone();
    for tag in tags {
        let tag = tag.filter(|tag| tag.place == joined.place)?;
        joined.text.push_str(" or ");
        joined.text.push_str(tag.text.strip_prefix("the value is not ")?);
    }
    Some(joined)
}
