//! Keeps the verbs that write from replacing a sealed text by a plain one, or by a damaged one.
//!
//! Invariants:
//! - The check comes before the write, so a refused password reaches no member. No refusal quotes a value.
//! - A field is the last word before a sealed text, which fits all formats. It may be renamed, or go.
//!   But it does not go beside new plain text, which may be its password, and its name gets no second, plain value.
//! - A key that the caller may not read counts as new, so the right to write is enough for each verb.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::LazyLock;

use bytes::Bytes;
use clap::Args;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use quorate::{Access, Client, Grant, KeySet};
use quorate_base::sealed::{self, MARK};
use regex_lite::{Captures, Regex};

use crate::failure::Failure;
use crate::output::printable;
use crate::shared::writer::subtree::unless_denied;

/// A transaction can have thousands of puts, so this many reads are in flight.
const READS_AT_ONCE: usize = 32;

#[derive(Debug, Clone, Copy, Args)]
pub struct SealGuard {
    /// Also write a plain value over a sealed one, or a sealed text that is damaged
    #[arg(long)]
    pub allow_plain: bool,
}

impl SealGuard {
    /// Compares each value with the one that its key has now.
    pub async fn check_puts(self, puts: Vec<(Bytes, Bytes)>, client: &Client) -> Result<(), Failure> {
        if self.allow_plain {
            return Ok(());
        }
        let check =
            |(key, value): (Bytes, Bytes)| async move { self.check(&key, &stored(&key, client).await?, &value) };
        stream::iter(puts).map(check).buffered(READS_AT_ONCE).try_collect().await
    }

    /// A file that moves a password to another key must keep it sealed. Each change has its key and both its values.
    pub fn check_pruning<'c>(
        self,
        changes: impl Iterator<Item = (&'c [u8], Option<&'c [u8]>, Option<&'c [u8]>)>,
    ) -> Result<(), Failure> {
        let has_seal = |value| sealed::text_with_seals(value).is_some();
        let (mut pruned, mut added_plain, mut added_sealed) = (Vec::new(), None, 0);
        for change in changes {
            match change {
                (key, Some(old), None) if has_seal(old) => pruned.push(key),
                (_, None, Some(new)) if has_seal(new) => added_sealed += 1,
                (key, None, Some(new)) if !new.is_empty() => added_plain = added_plain.or(Some(key)),
                _ => {}
            }
        }
        match (pruned.get(added_sealed), added_plain) {
            (Some(gone), Some(new)) if !self.allow_plain => Err(Failure::Refused(format!(
                "the sealed key {} would go, and the new key {} is not sealed; seal its value with quorate seal, delete the \
                 old key in a step of its own, or add --allow-plain",
                printable(gone),
                printable(new)
            ))),
            _ => Ok(()),
        }
    }

    /// `old` is empty for a new key.
    pub fn check(self, key: &[u8], old: &[u8], new: &[u8]) -> Result<(), Failure> {
        let (old, new) = (sealed::text_with_seals(old).unwrap_or_default(), str::from_utf8(new).unwrap_or_default());
        let key = printable(key);
        let cause = if self.allow_plain {
            return Ok(());
        } else if is_damaged(old, new) {
            format!("the new value of {key} has a sealed text that is damaged or cut off; copy all of it")
        } else if !is_unsealed(old, new) {
            return Ok(());
        } else if sealed::alone(old).is_some() {
            format!("{key} is sealed, and the new value is not sealed; seal it with put --seal")
        } else {
            format!(
                "{key} has a sealed field that is not sealed in the new value, or is gone beside new plain text; \
                 seal it with quorate seal, remove it in a step of its own"
            )
        };
        Err(Failure::Refused(format!("{cause}, or add --allow-plain")))
    }
}

async fn stored(key: &[u8], client: &Client) -> Result<Bytes, Failure> {
    // A refused read would leave a line in the audit log, at each put of a program that may only write.
    let may_read = Grant::keys(Access::Read, KeySet::key(key));
    if Box::pin(client.auth().can("", may_read)).await.is_ok_and(|decision| !decision.allowed) {
        return Ok(Bytes::new());
    }
    Ok(unless_denied(client.get(key).await.map(|answer| answer.kv))?.map(|kv| kv.value).unwrap_or_default())
}

/// Without an identity, some cuts show only beside the stored text. A text that is stored already may stay.
fn is_damaged(old: &str, new: &str) -> bool {
    let stored: BTreeSet<&str> = sealed::spans(old).map(|span| &old[span]).collect();
    let is_cut = |text: &str| stored.iter().any(|whole| whole.starts_with(text));
    let mut added = sealed::spans(new).map(|span| &new[span]).filter(|text| !stored.contains(text));
    let is_part_of_mark = new.trim().len() > "sealed:".len() && MARK.starts_with(new.trim());
    is_part_of_mark || added.any(|text| !sealed::is_sealed(text) || is_cut(text))
}

fn is_unsealed(old: &str, new: &str) -> bool {
    if sealed::alone(new).is_some() || sealed::alone(old).is_some() {
        return sealed::alone(new).is_none();
    }
    let (old, new) = (bare(old), bare(new));
    let (before, after) = (words(&old), words(&new));
    let earlier = |word: &str| before.get(word).copied().unwrap_or_default();
    let has_lost_seal = before.iter().any(|(word, uses)| after.get(word).map_or(0, |it| it.sealed) < uses.sealed);
    let has_new_text =
        after.iter().any(|(word, uses)| uses.sealed <= earlier(word).sealed && uses.plain() > earlier(word).plain());
    let is_repeated =
        after.iter().any(|(word, uses)| earlier(word).sealed > 0 && uses.plain_names() > earlier(word).plain_names());
    has_lost_seal && has_new_text || is_repeated
}

/// How often a word is in a value.
#[derive(Default, Clone, Copy)]
struct Uses {
    all: usize,
    /// As the first word of a line, or before `:` or `=`. Text that is glued to its sealed text counts too.
    names: usize,
    /// The sealed texts that follow it.
    sealed: usize,
}

impl Uses {
    fn plain(self) -> usize {
        self.all.saturating_sub(self.sealed)
    }

    fn plain_names(self) -> usize {
        self.names.saturating_sub(self.sealed)
    }
}

/// Leaves out comments, in which people keep the old sealed text, and the tags and anchors of YAML.
/// An alias of a sealed text becomes that text.
fn bare(value: &str) -> String {
    #[expect(clippy::expect_used, reason = "the pattern is constant")]
    static PARTS: LazyLock<Regex> = LazyLock::new(|| {
        let comment = r"<!--(?s:.*?)-->|(?m:^[ \t]*(?:#|//|;|<!--).*)";
        let pattern = format!(r#"{comment}|[ \t](?:&([\w-]+)[ \t]+(["']?{MARK})?|\*([\w-]+)|!![a-z]+)"#);
        Regex::new(&pattern).expect("the pattern is valid")
    });
    let mut sealed_anchors = BTreeSet::new();
    let replaced = PARTS.replace_all(value, |part: &Captures<'_>| match (part.get(1), part.get(2), part.get(3)) {
        (Some(anchor), Some(start), _) => {
            sealed_anchors.insert(anchor.as_str().to_owned());
            format!(" {}", start.as_str())
        }
        (_, _, Some(alias)) if sealed_anchors.contains(alias.as_str()) => format!(" {MARK}"),
        // Outside YAML, such a word may be a password.
        (Some(_), ..) | (_, _, Some(_)) => part[0].to_owned(),
        _ => " ".to_owned(),
    });
    replaced.into_owned()
}

/// The empty word is the start of the value.
/// Lists of names and values repeat the word `value`, so the word before that is their field.
fn words(value: &str) -> BTreeMap<&str, Uses> {
    let is_in_word = |c: char| c.is_alphanumeric() || "_.".contains(c);
    let (mut words, mut last) = (BTreeMap::from([("", Uses { all: 1, ..Uses::default() })]), "");
    for line in value.lines() {
        let (mut end, mut is_first) = (0, true);
        for span in sealed::spans(line).chain(std::iter::once(line.len()..line.len())) {
            let mut rest = &line[end..span.start];
            words.entry(last).or_default().names += usize::from(end > 0 && rest.starts_with(char::is_alphanumeric));
            while let Some(start) = rest.find(is_in_word) {
                let word;
                (word, rest) =
                    rest[start..].split_at(rest[start..].find(|c| !is_in_word(c)).unwrap_or(rest.len() - start));
                let is_name = std::mem::take(&mut is_first)
                    || rest.trim_start_matches(['"', '\'', ' ', '\t']).starts_with([':', '=']);
                if word != "value" {
                    let uses = words.entry(word).or_default();
                    (uses.all, uses.names) = (uses.all + 1, uses.names + usize::from(is_name));
                    last = word;
                }
            }
            words.entry(last).or_default().sealed += usize::from(!span.is_empty());
            end = span.end;
        }
    }
    words
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sealed_text() -> String {
        sealed::seal(&[b'x'; 40], &sealed::generate(false).recipient.parse().unwrap()).unwrap()
    }

    fn refusal(old: &str, new: &str) -> Option<String> {
        let checked = SealGuard { allow_plain: false }.check(b"/k", old.as_bytes(), new.as_bytes());
        checked.err().map(|failure| failure.to_string())
    }

    #[test]
    fn a_sealed_text_may_change_or_go_but_not_become_plain() {
        let (first, second) = (sealed_text(), sealed_text());
        for (old, new, is_refused) in [
            ("$", "hunter2", true),
            ("$\n", "", true),
            ("$", "(sealed)", true),
            ("$", "$ hunter2", true),
            ("$", "a: hunter2\nb: $", true),
            ("a: $\nb: $", "a: $\nb: hunter2", true),
            ("a: $\nb: 1", "a: hunter2\nb: $", true),
            ("a=$\nb=$", "#a=$\na=hunter2\nb=$", true),
            (r#"{"a": ["$", "$"]}"#, r#"{"a": ["$", "hunter2"]}"#, true),
            ("<a>$</a><b>$</b>", "<a>hunter2</a><b>$</b>", true),
            ("a: $", "b: hunter2", true),
            ("a: &x $", "a: hunter2\nb: &x $", true),
            ("a: &x $", "a: &x hunter2", true),
            ("a: &x '$'\nb: *x", "a: &x '$'\nb: hunter2", true),
            ("a: !!str $", "a: hunter2\nb: !!str $", true),
            ("<b><a>$</a></b>", "<b><!-- <a>$</a> --><a>hunter2</a></b>", true),
            ("<b><a>$</a></b>", "<b><!--\n<a>$</a>\n--><a>hunter2</a></b>", true),
            ("a: $\nb: $", "a: &x $\nb: *x\nc: 1", false),
            ("a=$", "a=$\na=hunter2", true),
            ("a=1\nb=$", "a=1", false),
            ("a $", "a hunter2\na $", true),
            (r#"{"a": "$"}"#, r#"{"a": "$", "a" : "hunter2"}"#, true),
            ("a: $\nb: $", "a: $\nc: hunter2", true),
            ("a: $", "b: $\nc: hunter2", true),
            ("- name: a\n  value: $\nb: $", "- name: a\n  value: hunter2\nb: $", true),
            ("- name: a\n  value: $", "- name: a\n  value: $\n- name: b\n  value: 1", false),
            ("a=$", "a=$\nb=%{a}\nc=$", false),
            ("<a>$</a>", "<b>$</b>", false),
            (r#"{"a": ["$", "$"]}"#, r#"{"a": ["$"]}"#, false),
            ("$", "$\n", false),
            ("hunter2", "$", false),
            ("1", "2", false),
            ("a: $", "$", false),
            ("a: $\nb: $", "b: $", false),
            ("a: $\nb: 1", "b: a\nc: 2\na: $", false),
            ("a: $", "renamed: $", false),
            ("# a: $\nb: 1", "b: 2", false),
        ] {
            let found = refusal(&old.replace('$', &first), &new.replace('$', &second));
            assert_eq!(found.is_some(), is_refused, "{old} to {new}");
            assert!(found.is_none_or(|text| text.contains("not sealed") && !text.contains("hunter")));
        }
    }

    #[test]
    fn no_part_of_a_sealed_text_replaces_it() {
        let text = sealed_text();
        for length in 1..text.len() {
            assert!(refusal(&text, &text[..length]).is_some() && refusal(&text, &text[length..]).is_some(), "{length}");
        }
        for length in [10, MARK.len(), 200, text.len() - 1] {
            assert!(refusal("", &text[..length]).unwrap().contains("cut off"), "{length}");
        }
        assert!(refusal(&format!("a={text}"), &format!("a={text}hunter2")).is_some());
        assert_eq!(refusal(&format!("a: {MARK}\nb: 1"), &format!("a: {MARK}\nb: 2")), None);
    }
}
