//! How many rules, schemas and histories the operator and each team may have.
//!
//! Invariants:
//! - The operator and each role have separate rooms, so none can use up the room of another.
//! - Only growth is refused. A full room still lets its rules shrink, freeze and unfreeze.

use super::{Limits, Rule, RuleName, RuleOwner, Rules};
use crate::outcome::Rejection;

const RULES_MAX: usize = 1_000;

/// The most that the rules of one owner may have together.
struct Room {
    rules: usize,
    /// The rules with kept history. Each takes up to 16 MiB of the disk.
    keepers: usize,
    /// All members have the schemas in memory.
    schema_bytes: usize,
}

/// The rules of state version 8 never fill the last two.
const OF_OPERATOR: Room =
    Room { rules: RULES_MAX, keepers: RULES_MAX, schema_bytes: RULES_MAX * Limits::EARLIER_SCHEMA_BYTES_MAX };
const OF_TEAM: Room = Room { rules: 100, keepers: 8, schema_bytes: 4 << 20 };

impl Rules {
    /// Refuses a new or changed rule that does not fit beside the others of its owner.
    pub(super) fn check_room(&self, name: &RuleName, rule: &Rule) -> Result<(), Rejection> {
        let (room, owner) = match (name.owner, &rule.role) {
            (RuleOwner::Operator, _) => (OF_OPERATOR, "a cluster".to_owned()),
            (RuleOwner::Team, None) => (OF_TEAM, "a team".to_owned()),
            (RuleOwner::Team, Some(team)) => (OF_TEAM, format!("the role {team}")),
        };
        let is_over = |most: usize, size: fn(&Rule) -> usize| {
            let others = self.by_owner[name.owner as usize].iter();
            let others = others.filter(|(path, other)| **path != name.path && other.role == rule.role);
            size(rule) > self.get(name).map_or(0, size)
                && size(rule) + others.map(|(_, other)| size(other)).sum::<usize>() > most
        };
        let Room { rules, keepers, schema_bytes } = room;
        let reason = if is_over(rules, |_| 1) {
            format!("{owner} has at most {rules} rules; delete one")
        } else if is_over(keepers, |rule| usize::from(rule.limits.keep > 0)) {
            format!("{owner} has at most {keepers} rules that keep history; keep it in one rule above them")
        } else if is_over(schema_bytes, |rule| rule.limits.schema.len()) {
            format!("{owner} has at most {schema_bytes} bytes of schemas; remove or shorten one")
        } else {
            return Ok(());
        };
        Err(Rejection::Invalid(reason))
    }
}
