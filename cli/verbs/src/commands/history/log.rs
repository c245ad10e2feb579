//! `quorate log`: shows who has changed a subtree, when and why.
//!
//! Invariants:
//! - The newest revision comes first.
//! - The command says so if older revisions exist, or if compaction may have removed some.
//! - Each row on stdout is a revision. Rollouts and rules have a table on stderr, and do not change the exit code.

mod forget;

use bytes::Bytes;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use quorate::rules::{LogEvent, LogEventKind};
use quorate::{Author, ChangeKind, Client, Error, LogEntry, LogPage, Revision};
use serde_json::{Value as Json, json};

use crate::failure::Failure;
use crate::global::Global;
use crate::output::{Output, Style, note, printable};
use crate::shared::authors::{author_cells, author_json, byline, without_mark};
use crate::shared::writer::changes::value_diff;
use crate::shared::writer::subtree::counted;
use crate::{candidates, input, render};

pub const EXAMPLES: &str = "\
The newest revision comes first. `+` marks a created key, `~` a changed one and `-` a deleted one.
A cluster keeps its history for one day by default (setting compact-age-s). `quorate rule set --keep` keeps more.
Exit code 3 if that history has no change of these keys.
The verdicts of rollouts and the changes of rules follow on stderr. In JSON, they are `events`.

--forget removes the changes of a path from the history that rules keep.
Change a secret that has leaked: the Raft log and backups still have it in clear.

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
    /// Remove the changes of this path that rules keep; needs the right `cluster`, or `rules` for a team's rules
    #[arg(long, conflicts_with_all = ["prefix", "limit", "before", "diff"], requires = "key")]
    forget: bool,
}

/// The value of a key before and after a revision.
type Values = [Option<Bytes>; 2];

pub fn run(args: LogArgs, global: &Global, output: Output) -> Result<(), Failure> {
    crate::shared::running::request(global, output, async |client| log(args, client, output).await)
}

async fn log(args: LogArgs, client: &Client, output: Output) -> Result<(), Failure> {
    if args.forget {
        return forget::run(&args.key, client, output).await;
    }
    if !args.prefix {
        input::key(&args.key)?;
    }
    let page = read(&args, client).await?;
    if !output.is_json() {
        print_revisions(&page.entries, args.diff, client, output).await?;
        print_events(&page, output.to_stderr())?;
    } else if !(page.entries.is_empty() && page.events.is_empty()) {
        output.json(&page_json(&page, &args, client).await?)?;
    }
    let LogPage { entries, next, compact_revision: compacted, .. } = page;
    if entries.is_empty() {
        let before = args.before.map(|before| format!(" before revision {before}")).unwrap_or_default();
        let since = Some(compacted).filter(|compacted| *compacted > Revision::ZERO);
        let since = since.map(|it| format!("; the history is compacted up to revision {it}")).unwrap_or_default();
        return Err(Failure::NotFound(format!("{} has no changes{before}{since}", printable(&args.key))));
    }
    if output.is_json() {
        return Ok(());
    }
    if let Some(next) = next {
        note(&format!("older changes may exist; --before {next} or a higher --limit shows them"));
    } else if compacted > Revision::ZERO {
        note(&format!("the history is compacted up to revision {compacted}"));
    }
    Ok(())
}

async fn page_json(page: &LogPage, args: &LogArgs, client: &Client) -> Result<Json, Error> {
    let mut revisions = Vec::new();
    for entry in &page.entries {
        let values = if args.diff { values(entry, client).await? } else { Vec::new() };
        revisions.push(entry_json(entry, &values));
    }
    let document = json!({
        "revisions": revisions, "next_before": page.next.map(Revision::get),
        "compact_revision": page.compact_revision.get(),
        "events": page.events.iter().map(event_json).collect::<Json>(), "events_omitted": page.events_omitted,
    });
    Ok(render::with_bytes([("key", &args.key[..])], document))
}

async fn print_revisions(entries: &[LogEntry], diff: bool, client: &Client, output: Output) -> Result<(), Failure> {
    if diff {
        for entry in entries {
            print_diff(entry, &values(entry, client).await?, output)?;
        }
    } else if !entries.is_empty() {
        output.table(&["REVISION", "TIME", "AUTHOR", "KEYS", "NOTE"], &entries.iter().map(row).collect::<Vec<_>>())?;
    }
    Ok(())
}

fn print_events(page: &LogPage, output: Output) -> Result<(), Failure> {
    if !page.events.is_empty() {
        output.line("")?;
        let rows: Vec<_> = page.events.iter().map(event_row).collect();
        output.table(&["AT", "TIME", "AUTHOR", "PATH", "EVENT"], &rows)?;
    }
    if page.events_omitted {
        note("older rollouts and changes of rules are left out; --before or a higher --limit shows them");
    }
    Ok(())
}

/// The author of a rollout is its starter. The verdict names the caller who has ended it.
fn event_row(event: &LogEvent) -> Vec<String> {
    let time = render::time(event.author.as_ref().map_or(0, |author| author.made_unix_ms));
    let [author, why] =
        author_cells(event.starter.as_ref().or(event.author.as_ref()).cloned().map(Author::from).as_ref());
    let detail = without_mark(&event.detail);
    let rule = if event.team { "team's rule" } else { "rule" };
    let rule = if why.is_empty() { rule.to_owned() } else { format!("{rule} ({why})") };
    let text = match verdict_text(event) {
        Some(verdict) if why.is_empty() => format!("rollout, step {detail}: {verdict}"),
        Some(verdict) => format!("rollout ({why}), step {detail}: {verdict}"),
        None if event.kind() == LogEventKind::RuleDeleted => format!("{rule} deleted"),
        None if detail.is_empty() => format!("{rule} without limits"),
        None => format!("{rule}: {detail}"),
    };
    vec![event.revision.to_string(), time, author, printable(event.path.as_bytes()), text]
}

/// How a rollout has ended, such as `it was aborted by ada: too slow`. `None` for the change of a rule.
pub fn verdict_text(event: &LogEvent) -> Option<String> {
    let author = event.author.clone().map(Author::from);
    let (by, [_, why]) = (byline(author.as_ref()), author_cells(author.as_ref()));
    Some(match event.kind() {
        LogEventKind::Written => "it was written".to_owned(),
        LogEventKind::Failed => format!("it went back: {why}"),
        LogEventKind::Aborted => format!("it was aborted{by}"),
        LogEventKind::LeaseEnded if author.is_some_and(|it| it.is_cluster) => "its lease has expired".to_owned(),
        LogEventKind::LeaseEnded => format!("its lease was revoked{by}"),
        LogEventKind::OvertakenByChange => format!("the subtree was changed{by}"),
        LogEventKind::OvertakenByFreeze => format!("the subtree was frozen{by}"),
        LogEventKind::OvertakenByClose => format!("the subtree was closed{by}"),
        LogEventKind::OvertakenBySchema => format!("the subtree was given a new schema{by}"),
        _ => return event.starter.is_some().then(|| format!("it was ended{by}")),
    })
}

fn event_json(event: &LogEvent) -> Json {
    let [author, starter] =
        [&event.author, &event.starter].map(|it| author_json(it.clone().map(Author::from).as_ref()));
    json!({
        "kind": event.kind().as_str_name().to_lowercase(), "revision": event.revision, "path": event.path,
        "author": author, "detail": event.detail, "starter": starter, "team": event.team,
        "candidate_id": (event.candidate_id != 0).then_some(event.candidate_id),
    })
}

/// Joins pages until they have as many revisions as the user has asked for.
async fn read(args: &LogArgs, client: &Client) -> Result<LogPage, Error> {
    let query = if args.prefix { client.log(&args.key).prefix() } else { client.log(&args.key) };
    let (mut entries, mut before) = (Vec::new(), Revision(args.before.unwrap_or_default()));
    let (mut events, mut events_omitted) = (Vec::new(), false);
    loop {
        let left = args.limit - u32::try_from(entries.len()).unwrap_or(args.limit);
        let mut page = query.clone().events().before(before).limit(left.min(PAGE_REVISIONS)).await?;
        entries.append(&mut page.entries);
        if !events_omitted {
            events.append(&mut page.events);
            events_omitted = page.events_omitted;
        }
        let Some(next) = page.next.filter(|_| entries.len() < args.limit as usize) else {
            (page.entries, page.events, page.events_omitted) = (entries, events, events_omitted);
            return Ok(page);
        };
        before = next;
    }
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
