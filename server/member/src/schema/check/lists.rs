//! The keywords for the items of a list, and for the parts that no other keyword has evaluated.

use std::ops::RangeInclusive;

use super::{Annotation, Evaluation, Fit, Validity};
use crate::schema::keyword::SubschemaId;
use crate::schema::value::{Value, ValueContent};

impl Evaluation<'_> {
    pub(super) fn items(&mut self, first: &[SubschemaId], rest: Option<SubschemaId>, value: &Value) -> Validity {
        let ValueContent::List(items) = &value.content else { return Ok(Fit::Exact) };
        self.all(items.iter().enumerate(), |check, (at, item)| {
            let Some(id) = first.get(at).copied().or(rest) else { return Ok(Fit::Exact) };
            check.mark_evaluated(at)?;
            // The position of a single key among the items is not known.
            if value.is_partial && !first.is_empty() {
                return Ok(Fit::Unknown);
            }
            check.part(id, &at, item).map(Fit::of_part)
        })
    }

    pub(super) fn contains(
        &mut self,
        id: SubschemaId,
        allowed: RangeInclusive<usize>,
        evaluates: bool,
        value: &Value,
    ) -> Validity {
        let ValueContent::List(items) = &value.content else { return Ok(Fit::Exact) };
        let (mut exact, mut possible, mut worst) = (0, 0, Fit::Exact);
        for (at, item) in items.iter().enumerate() {
            self.steps.take(2)?;
            let fit = self.quietly(|check| check.part(id, &at, item))?;
            if fit.passes() {
                (exact, possible, worst) = (exact + usize::from(fit == Fit::Exact), possible + 1, worst.min(fit));
                if evaluates {
                    self.mark_evaluated(at)?;
                }
            }
        }
        if exact > *allowed.end() {
            return self.report(value, || "the value has too many items that fit 'contains'".to_owned());
        }
        if possible < *allowed.start() && !value.is_partial {
            return self.report(value, || "the value has too few items that fit 'contains'".to_owned());
        }
        Ok(if exact >= *allowed.start() { Fit::Exact } else { worst })
    }

    /// Checks the members or items that have no mark from `start` on.
    pub(super) fn unevaluated(&mut self, id: SubschemaId, start: usize, value: &Value) -> Validity {
        let items = if let ValueContent::List(items) = &value.content { &items[..] } else { &[] };
        let members = value.members().unwrap_or_default();
        self.steps.take(items.len() + members.len() + self.marks.len() - start)?;
        let mut is_evaluated = vec![false; items.len() + members.len()];
        for mark in &self.marks[start..] {
            if let Annotation::Evaluated(at) = mark {
                is_evaluated[*at] = true;
            }
        }
        self.all((0..is_evaluated.len()).filter(|at| !is_evaluated[*at]), |check, at| {
            check.mark_evaluated(at)?;
            match members.get(at) {
                Some((name, member)) => check.member_value(id, at, name, member),
                None => check.part(id, &at, &items[at]).map(Fit::of_part),
            }
        })
    }
}
