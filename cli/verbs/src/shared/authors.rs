//! Who has made a change, and why: the flag `--note`, and how the verbs show authors and the owners of rules.

use quorate::Author;
use quorate::rules::Rule;
use quorate_state::command;
use serde_json::{Value as Json, json};

use crate::output::printable;

/// Stands before the note of a change with `--override`.
const OVERRIDE_MARK: &str = "[overrode the rules]";

#[derive(Debug, Default, clap::Args)]
pub struct NoteArgs {
    /// Why you make this change, in at most 256 bytes; `quorate log` shows it
    #[arg(long = "note", id = "note", value_name = "TEXT", value_parser = parse_note)]
    text: Option<String>,
    /// Pass the rules of the subtree, also a freeze, but no close; needs --note and the right `cluster`
    #[arg(long = "override", id = "override", requires = "note")]
    pub overrides: bool,
}

impl NoteArgs {
    /// Empty without a note.
    pub fn text(&self) -> &str {
        self.text.as_deref().unwrap_or_default()
    }
}

pub fn parse_note(text: &str) -> Result<String, String> {
    let (text, bytes_max) = (text.trim(), command::Author::NOTE_BYTES_MAX);
    if text.len() > bytes_max {
        return Err(format!("the note has {} bytes, at most {bytes_max} are allowed; shorten it", text.len()));
    }
    Ok(text.to_owned())
}

/// The author and the note, for a table.
pub fn author_cells(author: Option<&Author>) -> [String; 2] {
    let Some(author) = author else { return ["-".to_owned(), String::new()] };
    let mut why = without_mark(&author.note);
    // The quotes also expose a mark that is spelled with similar letters.
    if why.chars().take_while(|c| !c.is_ascii_alphanumeric()).any(|c| c == '[') {
        why = format!("\"{why}\"");
    }
    [without_mark(&author.to_string()), if author.overrode_rules { format!("{OVERRIDE_MARK} {why}") } else { why }]
}

/// Makes the text of a caller printable. A search for the mark of an override does not find it.
pub fn without_mark(text: &str) -> String {
    printable(text.as_bytes()).replace(OVERRIDE_MARK, "\\[overrode the rules\\]")
}

/// The end of a line that names a revision.
pub fn byline(author: Option<&Author>) -> String {
    match author_cells(author) {
        _ if author.is_none() => String::new(),
        [name, why] if why.is_empty() => format!(" by {name}"),
        [name, why] => format!(" by {name}: {why}"),
    }
}

pub fn author_json(author: Option<&Author>) -> Json {
    json!(author.map(|author| json!({
        "user": author.user, "token": author.token.map(|token| token.to_string()), "cluster": author.is_cluster,
        "address": author.address.map(|address| address.to_string()), "note": author.note,
        "made_unix_ms": author.made_unix_ms, "overrode_rules": author.overrode_rules,
        "token_note": Some(&author.token_note).filter(|note| !note.is_empty()), "subject": author.subject,
    })))
}

/// As in `the operator's rule of /config`.
pub fn name_of(rule: &Rule) -> String {
    format!("{} rule of {}", whose(rule), printable(rule.path.as_bytes()))
}

pub fn whose(rule: &Rule) -> &'static str {
    if rule.team { "the team's" } else { "the operator's" }
}
