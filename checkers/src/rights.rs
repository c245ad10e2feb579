//! A right that was revoked allows nothing more, and a right that is granted is enough.
//!
//! Invariants:
//! - While a change is in progress, calls may be allowed or denied. So only calls outside of changes are judged.
//! - A directory begins without the right.

use std::collections::BTreeMap;

use super::history::{History, Moment, Octets, RightEvent, RightFact};
use super::{Verdict, Violation};

const REVOKED: &str = "nothing is allowed without the right";
const GRANTED: &str = "nothing is denied that the right allows";

pub(crate) fn check(history: &History) -> Verdict {
    let mut changes: BTreeMap<&Octets, Vec<Change<'_>>> = BTreeMap::new();
    for change in history.rights.iter().filter_map(Change::of) {
        changes.entry(&change.fact.directory).or_default().push(change);
    }
    for fact in &history.rights {
        let (is_allowed, rule) = match fact.what {
            RightEvent::Allowed => (true, REVOKED),
            RightEvent::Denied => (false, GRANTED),
            RightEvent::Changed { .. } | RightEvent::MaybeChanged { .. } => continue,
        };
        let changes = changes.get(&fact.directory).map(Vec::as_slice).unwrap_or_default();
        if !may_be(changes, fact, is_allowed) {
            let last = changes.iter().rfind(|change| change.ends < fact.invoked).map(|change| change.fact);
            return Err(Violation::new(rule, format!("the last change before {fact:?} was {last:?}")));
        }
    }
    Ok(())
}

struct Change<'h> {
    fact: &'h RightFact,
    granted: bool,
    ends: Moment,
}

impl<'h> Change<'h> {
    fn of(fact: &'h RightFact) -> Option<Self> {
        match fact.what {
            RightEvent::Changed { granted } => Some(Self { fact, granted, ends: fact.completed }),
            RightEvent::MaybeChanged { granted } => Some(Self { fact, granted, ends: Moment::MAX }),
            RightEvent::Allowed | RightEvent::Denied => None,
        }
    }
}

/// Whether the right may have been granted, or not granted, at any moment of a call. These are the changes of its
/// directory, in order.
fn may_be(changes: &[Change<'_>], call: &RightFact, granted: bool) -> bool {
    let begun = changes.partition_point(|change| change.fact.invoked < call.completed);
    for change in changes[..begun].iter().rev() {
        if change.granted == granted {
            return true;
        }
        if change.ends < call.invoked {
            return false;
        }
    }
    !granted
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fact(invoked: Moment, completed: Moment, what: RightEvent) -> RightFact {
        RightFact { directory: "/a".into(), client: 1, invoked, completed, what }
    }

    /// The broken rule after a grant from 10 to 20, a revocation from 30 to 40, and a call in another directory.
    fn broken_rule(others: &[RightFact]) -> Option<&'static str> {
        let elsewhere = RightFact { directory: "/b".into(), ..fact(12, 50, RightEvent::Denied) };
        let mut rights = vec![
            fact(10, 20, RightEvent::Changed { granted: true }),
            fact(30, 40, RightEvent::Changed { granted: false }),
            elsewhere,
        ];
        rights.extend_from_slice(others);
        check(&History { rights, ..History::default() }).err().map(|violation| violation.rule)
    }

    #[test]
    fn calls_outside_of_changes_must_fit_the_last_change() {
        for (invoked, completed, allowed, denied) in [
            (1, 9, Some(REVOKED), None),
            (1, 11, None, None),
            (15, 25, None, None),
            (21, 29, None, Some(GRANTED)),
            (21, 31, None, None),
            (35, 50, None, None),
            (41, 50, Some(REVOKED), None),
        ] {
            assert_eq!(broken_rule(&[fact(invoked, completed, RightEvent::Allowed)]), allowed, "{invoked}");
            assert_eq!(broken_rule(&[fact(invoked, completed, RightEvent::Denied)]), denied, "{invoked}");
        }
    }

    #[test]
    fn a_change_without_a_response_may_come_at_any_later_time() {
        let late = fact(42, 43, RightEvent::MaybeChanged { granted: true });
        assert_eq!(broken_rule(&[late.clone(), fact(90, 91, RightEvent::Allowed)]), None);
        assert_eq!(broken_rule(&[late.clone(), fact(90, 91, RightEvent::Denied)]), None);
        assert_eq!(broken_rule(&[late, fact(41, 42, RightEvent::Allowed)]), Some(REVOKED));
    }
}
