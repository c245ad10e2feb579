//! The changes that make the rules below a path match a file, and their diff.
//!
//! Invariants:
//! - No change touches a freeze, a close or the record of an import. Such a rule is never deleted, and loses only its limits.
//! - Deletes come last. So keys whose rule moves to another path are never without one.

use quorate::rules::{Limits, Rule};
use serde_json::{Map, Value as Json, json};

use super::file::RulesFile;
use super::limits::{difference, spelled};
use super::schema;
use crate::output::{Paint, Style, printable};
use crate::shared::writer::changes::value_diff;
use crate::shared::writer::subtree::counted;

pub struct RuleChange {
    pub path: String,
    pub action: Action,
    /// Only the limits that differ.
    pub request: Limits,
    /// How the stored keys violate a new schema.
    pub violations: Vec<String>,
    before: Limits,
    after: Limits,
    /// The kept revisions that the change removes.
    dropped_revisions: u64,
    /// The role that has made the rule. It may be that of another team.
    team: String,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Action {
    Add,
    Change,
    Delete,
}

/// `present` has the caller's kind of rules at and below the path of the file.
pub fn changes(file: &RulesFile, present: &[Rule], prune: bool) -> Vec<RuleChange> {
    let mut changes = Vec::new();
    for (path, wanted) in &file.rules {
        let rule = present.iter().find(|rule| rule.path == *path);
        let action = if rule.is_some() { Action::Change } else { Action::Add };
        let change = RuleChange::new(path, action, rule, wanted.clone());
        // Setting a rule again finishes a count that was interrupted.
        if rule.is_none_or(|rule| rule.uncounted) || change.request != Limits::default() {
            changes.push(change);
        }
    }
    for rule in present.iter().filter(|rule| prune && !file.rules.contains_key(&rule.path) && !has_only_state(rule)) {
        let action = if has_state(rule) { Action::Change } else { Action::Delete };
        changes.push(RuleChange::new(&rule.path, action, Some(rule), Limits::default()));
    }
    changes
}

pub fn is_frozen(rule: &Rule) -> bool {
    rule.limits.as_ref().is_some_and(Limits::frozen)
}

/// Whether a rule has something that no file can say.
fn has_state(rule: &Rule) -> bool {
    is_frozen(rule) || rule.close.is_some() || rule.arrival.is_some()
}

/// Such a rule has nothing that a file could say.
pub fn has_only_state(rule: &Rule) -> bool {
    has_state(rule) && rule.limits.as_ref().is_none_or(|it| difference(it, &Limits::default()) == Limits::default())
}

/// As in `rules: 1 added, 0 changed, 2 deleted`.
pub fn summary(changes: &[RuleChange]) -> String {
    let count = |action| changes.iter().filter(|change| change.action == action).count();
    format!("rules: {} added, {} changed, {} deleted", count(Action::Add), count(Action::Change), count(Action::Delete))
}

impl RuleChange {
    fn new(path: &str, action: Action, rule: Option<&Rule>, after: Limits) -> Self {
        let before = rule.and_then(|rule| rule.limits.clone()).unwrap_or_default();
        let dropped_revisions = rule.map_or(0, |rule| rule.kept_revisions.saturating_sub(after.keep()));
        let request = difference(&before, &after);
        let team = rule.map(|rule| rule.role.clone()).unwrap_or_default();
        Self { path: path.to_owned(), action, request, violations: Vec::new(), before, after, dropped_revisions, team }
    }

    /// The name, the old and the new value of each limit that changes, except the schema.
    fn limits(&self) -> impl Iterator<Item = (&'static str, Option<String>, Option<String>)> {
        let pairs = spelled(&self.before).into_iter().zip(spelled(&self.after));
        pairs.map(|((name, old), (_, new))| (name, old, new)).filter(|(_, old, new)| old != new)
    }

    pub fn text(&self, paint: Paint) -> String {
        let (style, sign) = match self.action {
            Action::Add => (Style::Green, '+'),
            Action::Change => (Style::Bold, '~'),
            Action::Delete => (Style::Red, '-'),
        };
        let mut lines = vec![paint.paint(style, &format!("{sign} {}", printable(self.path.as_bytes())))];
        for (name, old, new) in self.limits() {
            lines.extend(old.map(|old| paint.paint(Style::Red, &format!("    - {name}: {old}"))));
            lines.extend(new.map(|new| paint.paint(Style::Green, &format!("    + {name}: {new}"))));
        }
        let sized = |schema: &str| format!("schema ({})", counted(schema::indented(schema).lines().count(), "line"));
        match (self.before.schema(), self.request.schema.as_deref()) {
            (_, None) => {}
            ("", Some(new)) => lines.push(paint.paint(Style::Green, &format!("    + {}", sized(new)))),
            (old, Some("")) => lines.push(paint.paint(Style::Red, &format!("    - {}", sized(old)))),
            (old, Some(new)) => {
                let [old, new] = [old, new].map(schema::indented);
                lines.push(format!("    ~ schema\n{}", value_diff(Some(old.as_bytes()), Some(new.as_bytes()), paint)));
            }
        }
        if self.action == Action::Change && self.request == Limits::default() {
            lines.push("    its keys are counted again".to_owned());
        }
        if self.action == Action::Delete && !self.team.is_empty() {
            lines.push(format!("    the role {} has made it", printable(self.team.as_bytes())));
        }
        if self.before.frozen() {
            lines.push("    its freeze stays".to_owned());
        }
        if self.dropped_revisions > 0 {
            let dropped = counted(usize::try_from(self.dropped_revisions).unwrap_or(usize::MAX), "kept revision");
            lines.push(paint.paint(Style::Red, &format!("    ! this drops {dropped} of this rule for ever")));
        }
        lines.join("\n")
    }

    pub fn json(&self) -> Json {
        let schemas = self.request.schema.as_ref().map(|_| {
            let [old, new] = [&self.before, &self.after].map(|it| it.schema.clone().filter(|text| !text.is_empty()));
            ("schema", old, new)
        });
        let each = |(name, old, new): (&str, Option<String>, Option<String>)| {
            (name.to_owned(), json!({"before": old, "after": new}))
        };
        let limits: Map<String, Json> = self.limits().chain(schemas).map(each).collect();
        let change = match self.action {
            Action::Add => "added",
            Action::Change => "changed",
            Action::Delete => "deleted",
        };
        json!({
            "path": self.path, "change": change, "limits": limits, "frozen": self.before.frozen(),
            "dropped_revisions": self.dropped_revisions, "violations": self.violations,
        })
    }
}
