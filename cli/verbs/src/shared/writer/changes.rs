//! The changes that turn the keys of a subtree into other values, and their text and JSON.
//!
//! Invariants:
//! - Changes are sorted by key. Values and attributes are compared, but not revisions, owners or counters.
//! - The text has no control character of a key or a value, other than the tab.
//! - The text has `(sealed)` for a sealed text, but the stored values decide which lines differ. JSON has the stored values.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use quorate::InspectedKey;
use serde_json::{Value as Json, json};
use similar::{ChangeTag, TextDiff};

use super::subtree::Subtree;
use super::values::{ValuesArgs, note_hidden_values};
use super::wanted::{Wanted, details};
use crate::failure::Failure;
use crate::output::{Output, Paint, Style, byte_count, printable};
use crate::render::with_bytes;
use crate::sealing::masked;

/// Unchanged lines around a changed one.
const CONTEXT_LINES: usize = 3;
/// A value of one line is cut after this many characters. JSON output has all of it.
const LINE_CHARS_MAX: usize = 200;
/// After this time, the diff of one value is correct but no longer the shortest.
const DIFF_TIME_MAX: Duration = Duration::from_secs(1);

/// A key that differs. At least one of `before` and `after` is set.
#[derive(Clone)]
pub struct Change {
    pub key: Bytes,
    pub before: Option<InspectedKey>,
    pub after: Option<Wanted>,
}

pub struct Changes(pub Vec<Change>);

/// The parts of each change that a diff has. Each includes those before it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Shown {
    Keys,
    Attributes,
    Values,
}

impl Shown {
    pub fn at(output: Output, values: ValuesArgs) -> Self {
        if values.are_shown(output) { Self::Values } else { Self::Attributes }
    }
}

impl Changes {
    /// Compares the keys of `subtree` with `wanted`. Keys that `wanted` lacks are deleted.
    pub fn between(subtree: &Subtree, wanted: BTreeMap<Bytes, Wanted>) -> Self {
        let unwanted = subtree.keys.iter().filter(|(part, _)| !wanted.contains_key(*part));
        let mut changes: Vec<Change> = unwanted.map(|(_, key)| Change::delete(key)).collect();
        for (part, after) in wanted {
            let before = subtree.keys.get(&part);
            if before.is_none_or(|before| after.differs_from(before)) {
                changes.push(Change { key: subtree.key(&part), before: before.cloned(), after: Some(after) });
            }
        }
        changes.sort_by(|one, other| one.key.cmp(&other.key));
        Self(changes)
    }

    /// Prints at most `count_max` changes.
    pub fn print(&self, count_max: usize, shown: Shown, output: Output) -> Result<(), Failure> {
        for change in self.0.iter().take(count_max) {
            output.line(&change.text(shown == Shown::Values, output.paint))?;
            if let Some((before, after)) = change.details().filter(|_| shown != Shown::Keys) {
                output.line(&attributes_diff(&before, &after, output.paint))?;
            }
        }
        if let more @ 1.. = self.0.len().saturating_sub(count_max) {
            output.line(&format!("… and {more} more; --dry-run shows all"))?;
        }
        if shown == Shown::Attributes && !self.0.is_empty() {
            note_hidden_values();
        }
        Ok(())
    }

    /// The counts, as in `1 added, 2 changed, 0 deleted`.
    pub fn summary(&self) -> String {
        ["added", "changed", "deleted"].map(|kind| format!("{} {kind}", self.count(kind))).join(", ")
    }

    pub fn json(&self, shown: Shown) -> Json {
        let each = |change: &Change| {
            let (before, after) = change.values();
            let values = before.map(|value| ("before", value)).into_iter().chain(after.map(|value| ("after", value)));
            let mut fields = json!({"change": change.kind()});
            if let Some((before, after)) = change.details().filter(|_| shown != Shown::Keys) {
                fields["attributes_before"] = before.into();
                fields["attributes_after"] = after.into();
            }
            with_bytes(values.filter(|_| shown == Shown::Values).chain([("key", &change.key[..])]), fields)
        };
        let mut document =
            json!({"added": self.count("added"), "changed": self.count("changed"), "deleted": self.count("deleted")});
        document["changes"] = self.0.iter().map(each).collect();
        document["values_hidden"] = (shown != Shown::Values).into();
        document
    }

    fn count(&self, kind: &str) -> usize {
        self.0.iter().filter(|change| change.kind() == kind).count()
    }
}

impl Change {
    pub fn delete(key: &InspectedKey) -> Self {
        Self { key: key.kv.key.clone(), before: Some(key.clone()), after: None }
    }

    /// The present key, if it has an owner.
    pub fn in_use(&self) -> Option<&InspectedKey> {
        self.before.as_ref().filter(|key| key.owner.is_some())
    }

    pub fn changes_attributes(&self) -> bool {
        self.after.as_ref().is_some_and(|after| after.changes_attributes_of(self.before.as_ref()))
    }

    fn values(&self) -> (Option<&[u8]>, Option<&[u8]>) {
        (self.before.as_ref().map(|key| &key.kv.value[..]), self.after.as_ref().map(|after| &after.value[..]))
    }

    /// The attributes before and after, if they differ.
    fn details(&self) -> Option<(Vec<String>, Vec<String>)> {
        let after = self.after.as_ref().filter(|_| self.changes_attributes())?;
        Some((self.before.as_ref().map(details).unwrap_or_default(), after.details.clone()))
    }

    fn kind(&self) -> &'static str {
        match (&self.before, &self.after) {
            (None, _) => "added",
            (_, None) => "deleted",
            _ => "changed",
        }
    }

    fn text(&self, with_values: bool, paint: Paint) -> String {
        let (before, after) = self.values();
        let (sign, style, only) = match (before, after) {
            (None, value) => ('+', Style::Green, value),
            (value, None) => ('-', Style::Red, value),
            _ => ('~', Style::Bold, None),
        };
        let head = format!("{sign} {}", printable(&self.key));
        match only {
            _ if !with_values || before == after => paint.paint(style, &head),
            Some(value) if !has_lines(value) => {
                paint.paint(style, format!("{head} = {}", one_line(value, 0)).trim_end())
            }
            _ => format!("{}\n{}", paint.paint(style, &head), value_diff(before, after, paint)),
        }
    }
}

/// The attributes of two versions as indented lines. The brackets set them apart from the lines of a value.
pub fn attributes_diff(before: &[String], after: &[String], paint: Paint) -> String {
    let sides = [('-', Style::Red, before), ('+', Style::Green, after)].into_iter();
    let lines = sides
        .filter(|(_, _, details)| !details.is_empty())
        .map(|(sign, style, details)| paint.paint(style, &format!("  {sign} ({})", escaped(&details.join("; ")))));
    lines.collect::<Vec<_>>().join("\n")
}

/// The difference of two values as indented lines. `None` is a key that does not exist.
pub fn value_diff(before: Option<&[u8]>, after: Option<&[u8]>, paint: Paint) -> String {
    let line = |tag: ChangeTag, text: &str| match tag {
        ChangeTag::Delete => paint.paint(Style::Red, &format!("    - {text}")),
        ChangeTag::Insert => paint.paint(Style::Green, &format!("    + {text}")),
        ChangeTag::Equal => format!("      {text}"),
    };
    let (old, new) = (before.unwrap_or_default(), after.unwrap_or_default());
    let mut lines = Vec::new();
    if let (Ok(old), Ok(new), true) = (str::from_utf8(old), str::from_utf8(new), has_lines(old) || has_lines(new)) {
        let ends_differ = !old.is_empty() && !new.is_empty() && old.ends_with('\n') != new.ends_with('\n');
        let diff = TextDiff::configure().timeout(DIFF_TIME_MAX).diff_lines(old, new);
        for group in diff.grouped_ops(CONTEXT_LINES) {
            if let Some(start) = group.first().map(|op| op.new_range().start).filter(|start| *start > 0) {
                lines.push(paint.paint(Style::Dim, &format!("    @ line {}", start + 1)));
            }
            for change in group.iter().flat_map(|op| diff.iter_changes(op)) {
                let text = change.value().strip_suffix('\n');
                let end = if text.is_none() && ends_differ { "  (no newline at the end)" } else { "" };
                let shown = masked(text.unwrap_or(change.value()).as_bytes());
                lines.push(line(change.tag(), &(escaped(&String::from_utf8_lossy(&shown)) + end)));
            }
        }
    } else {
        let common_bytes = old.iter().zip(new).take_while(|(old, new)| old == new).count();
        lines.extend(before.map(|value| line(ChangeTag::Delete, &one_line(value, common_bytes))));
        lines.extend(after.map(|value| line(ChangeTag::Insert, &one_line(value, common_bytes))));
    }
    lines.join("\n")
}

fn has_lines(value: &[u8]) -> bool {
    str::from_utf8(value).is_ok_and(|text| text.contains('\n'))
}

/// Shows a value on one line. A long value is cut so that the byte at `focus` is visible.
fn one_line(value: &[u8], focus: usize) -> String {
    let Ok(stored) = str::from_utf8(value) else { return format!("(binary, {})", byte_count(value.len() as u64)) };
    let (text, focus) = (masked(value), masked(&value[..stored.floor_char_boundary(focus)]).len());
    let text = &*String::from_utf8_lossy(&text);
    let start = if focus < LINE_CHARS_MAX * 3 / 4 { 0 } else { focus - LINE_CHARS_MAX / 4 };
    let rest = (0..=start).rev().find_map(|start| text.get(start..)).unwrap_or(text);
    let shown: String = rest.chars().take(LINE_CHARS_MAX).collect();
    let end = if shown.len() < rest.len() { format!("… ({} bytes)", value.len()) } else { String::new() };
    format!("{}{}{end}", if start > 0 { "…" } else { "" }, escaped(&shown))
}

fn escaped(text: &str) -> String {
    let mut shown = String::with_capacity(text.len());
    for character in text.chars() {
        match character {
            '\t' | ' '..='~' => shown.push(character),
            '\u{feff}' => shown.extend(character.escape_default()),
            _ => shown.push_str(&printable(character.encode_utf8(&mut [0; 4]).as_bytes())),
        }
    }
    shown
}

#[cfg(test)]
mod tests {
    use super::*;

    fn diff(before: &str, after: &str) -> String {
        let paint = Paint::for_stream(&tempfile::tempfile().unwrap());
        value_diff(Some(before.as_bytes()), Some(after.as_bytes()), paint)
    }

    #[test]
    fn invisible_differences_are_shown() {
        assert_eq!(diff("a", "a\n"), "    - a  (no newline at the end)\n    + a");
        assert_eq!(diff("a\n", "a\x1b\r\n"), "    - a\n    + a\\u{1b}\\r");
        assert_eq!(diff("ä", "ä\u{200f}"), "    - ä\n    + ä\\u{200f}");
    }

    #[test]
    fn a_changed_sealed_text_shows_as_a_changed_line() {
        let [old, new] = ["A", "B"].map(|rest| format!("{}{}", quorate_base::sealed::MARK, rest.repeat(300)));
        assert_eq!(diff(&old, &new), "    - (sealed)\n    + (sealed)");
        let shown = diff(&format!("a: {old}\nb: {old}\n"), &format!("a: {old}\nb: {new}\n"));
        assert_eq!(shown, "      a: (sealed)\n    - b: (sealed)\n    + b: (sealed)");
        assert_eq!(diff(&format!("{old} ä"), &format!("{old} ö")), "    - (sealed) ä\n    + (sealed) ö");
    }

    #[test]
    fn long_values_are_shown_around_the_difference() {
        let long = "ä".repeat(5000);
        let shown = diff(&format!("{long}old{long}"), &format!("{long}new{long}"));
        assert!(shown.contains("äoldä") && shown.contains("änewä") && shown.len() < 1000, "{shown}");
        let shown = diff("1\n2\n3\n4\n5\n", "1\n2\n3\n4\nx\n");
        assert_eq!(shown, "    @ line 2\n      2\n      3\n      4\n    - 5\n    + x");
    }
}
