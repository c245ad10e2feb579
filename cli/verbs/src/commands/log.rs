//! `quorate log`: shows who has changed a subtree, when and why. And `--note`, with which a write says why.
//!
//! Invariants:
//! - The newest revision comes first.
//! - The command says so if older revisions exist, or if compaction may have removed some.

use bytes::Bytes;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use quorate::{Author, ChangeKind, Client, Error, LogEntry, LogPage, Reason, Revision};
use quorate_state::command;
use serde_json::{Value as Json, json};

use super::diff::changes::value_diff;
use super::diff::subtree::counted;
use crate::args::Global;
use crate::failure::Failure;
use crate::output::{Output, Style, note, printable};
use crate::{candidates, input, render};

pub const EXAMPLES: &str = "\
The newest revision comes first. `+` marks a created key, `~` a changed one and `-` a deleted one.
A cluster keeps its history for one day by default (setting compact-age-s). `quorate rule set --keep` keeps more.
Exit code 3 if that history has no change of these keys.

Examples:
  quorate put /config/db/pool 40 --note 'ticket 812'
  quorate log /config/db                  the path and everything below it
  quorate log /config/db/ --limit 5       only the keys below it
  quorate log /config/db --diff           with old and new values
  quorate log user: --prefix              all keys that start with user:";

/// The largest page that a member sends.
const PAGE_REVISIONS: u32 = 10_000;
/// The old and the new value of each key need a read of their own.
const READS_IN_FLIGHT: usize = 16;

#[derive(Debug, Default, clap::Args)]
pub struct NoteArgs {
    /// Why you make this change, in at most 256 bytes; `quorate log` shows it
    #[arg(long = "note", id = "note", value_name = "TEXT", value_parser = parse_note)]
    text: Option<String>,
    /// Pass the rules of the subtree, also a freeze; needs --note and the right `cluster`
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

#[derive(Debug, clap::Args)]
pub struct LogArgs {
    /// Path or key whose changes are shown; it may be deleted
    #[arg(value_parser = input::prefix_parser(), default_value = "/", add = candidates::keys())]
    key: Bytes,
    /// Show the changes of all keys that start with KEY
    #[arg(long)]
    prefix: bool,
    /// Show at most this many revisions
    #[arg(long, value_name = "COUNT", default_value_t = 20, value_parser = clap::value_parser!(u32).range(1..))]
    limit: u32,
    /// Show only revisions before this one
    #[arg(long, value_name = "REVISION", value_parser = clap::value_parser!(i64).range(1..))]
    before: Option<i64>,
    /// Show the old and the new value of each key
    #[arg(long)]
    diff: bool,
    /// Remove the changes of this path that rules keep, with all older ones; needs the right `cluster`
    #[arg(long, conflicts_with_all = ["prefix", "limit", "before", "diff"], requires = "key")]
    forget: bool,
}

/// The value of a key before and after a revision.
type Values = [Option<Bytes>; 2];

pub fn run(args: LogArgs, global: &Global, output: Output) -> Result<(), Failure> {
    super::request(global, output, async |client| log(args, client, output).await)
}

async fn log(args: LogArgs, client: &Client, output: Output) -> Result<(), Failure> {
    if args.forget {
        return forget(&args.key, client, output).await;
    }
    if !args.prefix {
        input::key(&args.key)?;
    }
    let LogPage { entries, next, compact_revision: compacted, .. } = read(&args, client).await.map_err(explained)?;
    if entries.is_empty() {
        let before = args.before.map(|before| format!(" before revision {before}")).unwrap_or_default();
        let since = Some(compacted).filter(|compacted| *compacted > Revision::ZERO);
        let since = since.map(|it| format!("; the history is compacted up to revision {it}")).unwrap_or_default();
        return Err(Failure::NotFound(format!("{} has no changes{before}{since}", printable(&args.key))));
    }
    if output.is_json() {
        let mut revisions = Vec::new();
        for entry in &entries {
            let values = if args.diff { values(entry, client).await? } else { Vec::new() };
            revisions.push(entry_json(entry, &values));
        }
        let document = json!({
            "revisions": revisions, "next_before": next.map(Revision::get), "compact_revision": compacted.get(),
        });
        return output.json(&render::with_bytes([("key", &args.key[..])], document));
    }
    if args.diff {
        for entry in &entries {
            print_diff(entry, &values(entry, client).await?, output)?;
        }
    } else {
        output.table(&["REVISION", "TIME", "AUTHOR", "KEYS", "NOTE"], &entries.iter().map(row).collect::<Vec<_>>())?;
    }
    if let Some(next) = next {
        note(&format!("older changes may exist; --before {next} or a higher --limit shows them"));
    } else if compacted > Revision::ZERO {
        note(&format!("the history is compacted up to revision {compacted}"));
    }
    Ok(())
}

async fn forget(key: &[u8], client: &Client, output: Output) -> Result<(), Failure> {
    let path = str::from_utf8(key).map_err(|error| error.to_string()).and_then(input::directory);
    let path = path.map_err(|cause| Failure::Usage(format!("--forget needs a path: {cause}")))?;
    client.forget(&path).await?;
    note("a rule keeps a present value when it is replaced, so delete or overwrite a secret before --forget");
    note("the history until the next compaction, and backups, may still have the old values");
    output.either(|| format!("no rule keeps changes of {path} now"), || json!({"path": path, "forgotten": true}))
}

/// Joins pages until they have as many revisions as the user has asked for.
async fn read(args: &LogArgs, client: &Client) -> Result<LogPage, Error> {
    let query = if args.prefix { client.log(&args.key).prefix() } else { client.log(&args.key) };
    let (mut entries, mut before) = (Vec::new(), Revision(args.before.unwrap_or_default()));
    loop {
        let left = args.limit - u32::try_from(entries.len()).unwrap_or(args.limit);
        let mut page = query.clone().before(before).limit(left.min(PAGE_REVISIONS)).await?;
        entries.append(&mut page.entries);
        let Some(next) = page.next.filter(|_| entries.len() < args.limit as usize) else {
            page.entries = entries;
            return Ok(page);
        };
        before = next;
    }
}

fn explained(error: Error) -> Failure {
    if error.reason() != Some(Reason::Unimplemented) {
        return error.into();
    }
    Failure::Failed("this member is too old to list changes; upgrade it. Until then, use history and diff".to_owned())
}

async fn values(entry: &LogEntry, client: &Client) -> Result<Vec<Values>, Error> {
    let at = |key: &Bytes, revision: i64| {
        let get = client.get(key).at(Revision(revision));
        async move { Ok::<_, Error>(get.await?.kv.map(|kv| kv.value)) }
    };
    let revision = entry.revision.get();
    let reads = entry.changes.iter().map(|(key, _)| {
        let (before, after) = (at(key, revision - 1), at(key, revision));
        async move { Ok([before.await?, after.await?]) }
    });
    stream::iter(reads).buffered(READS_IN_FLIGHT).try_collect().await
}

fn kind_name(kind: ChangeKind) -> &'static str {
    match kind {
        ChangeKind::Created => "created",
        ChangeKind::Deleted => "deleted",
        ChangeKind::LeaseEnded => "lease_ended",
        _ => "changed",
    }
}

fn change_text((key, kind): &(Bytes, ChangeKind)) -> String {
    let key = printable(key);
    match kind {
        ChangeKind::Created => format!("+ {key}"),
        ChangeKind::Deleted => format!("- {key}"),
        ChangeKind::LeaseEnded => format!("- {key} (lease ended)"),
        _ => format!("~ {key}"),
    }
}

fn row(entry: &LogEntry) -> Vec<String> {
    let time = entry.author.as_ref().map_or_else(|| "-".to_owned(), |author| render::time(author.made_unix_ms));
    let first = entry.changes.first().map(change_text).unwrap_or_default();
    let keys = if entry.change_count > 1 { format!("{first} and {} more", entry.change_count - 1) } else { first };
    let [author, why] = author_cells(entry.author.as_ref());
    vec![entry.revision.to_string(), time, author, keys, why]
}

/// The author and the note, for a table.
pub fn author_cells(author: Option<&Author>) -> [String; 2] {
    let why = |it: &Author| format!("{}{}", if it.overrode_rules { "[overrode the rules] " } else { "" }, it.note);
    let texts = author.map_or_else(|| ["-".to_owned(), String::new()], |it| [it.to_string(), why(it)]);
    texts.map(|text| printable(text.as_bytes()))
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
    })))
}

fn print_diff(entry: &LogEntry, values: &[Values], output: Output) -> Result<(), Failure> {
    let author = entry.author.as_ref();
    let time = author.map(|author| format!(" at {}", render::time(author.made_unix_ms))).unwrap_or_default();
    output.line(&output.paint.paint(Style::Bold, &format!("revision {}{time}{}", entry.revision, byline(author))))?;
    for (change, [before, after]) in entry.changes.iter().zip(values) {
        output.line(&change_text(change))?;
        if before != after {
            output.line(&value_diff(before.as_deref(), after.as_deref(), output.paint))?;
        }
    }
    match usize::try_from(entry.change_count).unwrap_or(usize::MAX).saturating_sub(entry.changes.len()) {
        0 => Ok(()),
        more => output.line(&format!("and {}; a narrower path shows them", counted(more, "other key"))),
    }
}

/// `values` is empty without `--diff`.
fn entry_json(entry: &LogEntry, values: &[Values]) -> Json {
    let change = |(index, (key, kind)): (usize, &(Bytes, ChangeKind))| {
        let known = values.get(index).into_iter().flatten().zip(["before", "after"]);
        let known = known.filter_map(|(value, name)| Some((name, value.as_deref()?)));
        render::with_bytes(known.chain([("key", &key[..])]), json!({"change": kind_name(*kind)}))
    };
    json!({
        "revision": entry.revision.get(), "author": author_json(entry.author.as_ref()),
        "changes": entry.changes.iter().enumerate().map(change).collect::<Vec<_>>(), "change_count": entry.change_count,
    })
}
