//! `quorate rollout`: gives a file to more and more readers, and then writes it. It goes back by itself.
//!
//! Invariants:
//! - The subtree stays as it is until the last step has passed. One revision then writes all changes.
//! - The end of the lease is always a way back. So a command that is killed goes back too.
//! - With `--to`, the first argument is a file, even if its name is `status` or `abort`.

pub mod judge;
mod look;
mod status;
pub mod steps;

use std::time::Duration;

use bytes::Bytes;
use clap::Args;
use quorate::{Client, KeyEdit};
use serde_json::Value as Json;

use self::judge::{Share, Terms};
use self::steps::{Plan, Steps};
use super::readers::shared_names;
use crate::commands::history::import::file::SourceArgs;
use crate::connection::Connection;
use crate::failure::Failure;
use crate::output::{Output, note, printable};
use crate::shared::authors::{NoteArgs, parse_note};
use crate::shared::hold::until_signal;
use crate::shared::writer::apply::{ApplyArgs, ask};
use crate::shared::writer::send::{Purpose, edit, note_warnings, send_for_warnings};
use crate::shared::writer::subtree::counted;
use crate::shared::writer::values::ValuesArgs;
use crate::signals::{self, Signals};
use crate::{candidates, input};

pub const EXAMPLES: &str = "\
The readers of a step get the file as a candidate, while everybody else sees the old keys. `quorate readers` lists them.
Each step takes its share of each program. It fails if a reader refuses the candidate or does not answer, if readers or
their instances disappear without sound replacements, or if --check fails. All readers then return to the old keys. They
also do so if this command dies, or if anybody changes or freezes the subtree. The changes have at most 1 MiB.
Exit code 11 if a rule refuses the file or the rollout goes back, 3 if there is no reader.

Examples:
  quorate rollout orders.yaml --to /config/orders --note 'ticket 812'
  quorate rollout orders.yaml --to /config/orders --steps 1,25%,100% --wait 10m --check ./errors-are-low
  quorate rollout orders.yaml --to /config/orders --service orders --prune --yes
  quorate rollout status /config                      the running rollouts, with their steps, readers and changes
  quorate rollout abort /config/orders --note 'errors rise'";

const USAGE: &str = "quorate rollout [OPTIONS] <FILE> --to <PATH>
       quorate rollout status [PATH] [--show-values]
       quorate rollout abort <PATH> [--note <TEXT>]";

#[derive(Debug, Args)]
// `status` and `abort` have no `--to`. They are no subcommands, because those would hide files with these names.
#[command(override_usage = USAGE, mut_arg("to", |to| to.required(false).default_value("").hide_default_value(true).value_parser(target)))]
pub struct RolloutArgs {
    #[command(flatten)]
    source: SourceArgs,
    /// After `status` or `abort`: the subtree
    #[arg(value_parser = input::directory, conflicts_with_all = ["to", "dry_run"], add = candidates::keys())]
    path: Option<String>,
    /// The readers of each program that have the candidate after each step, as numbers or percentages
    #[arg(long, value_name = "SHARES", value_delimiter = ',', default_value = "1,25%,100%")]
    steps: Vec<Share>,
    /// The most readers of a program that are between offer and verdict at a time; at least one
    #[arg(long, value_name = "SHARE", default_value = "25%")]
    at_once: Share,
    /// How long each step is observed, after all its readers have the candidate
    #[arg(long, value_name = "DURATION", value_parser = input::duration, default_value = "1m")]
    wait: Duration,
    /// Shell command that must succeed every 10 s of a step, and at its end, each time within a minute
    #[arg(long, value_name = "COMMAND")]
    check: Option<String>,
    /// No instance of this service may turn critical, or go without a replacement; may be given more than once
    #[arg(long, value_name = "NAME")]
    service: Vec<String>,
    /// How long a reader may take for its verdict, after its --splay
    #[arg(long, value_name = "DURATION", value_parser = input::duration, default_value = "30s")]
    answer: Duration,
    /// How long the replacement of a reader or of an instance may take
    #[arg(long, value_name = "DURATION", value_parser = input::duration, default_value = "1m")]
    replace: Duration,
    /// The readers go back within this time if the command dies
    #[arg(long, value_name = "DURATION", value_parser = input::duration, default_value = "10s")]
    ttl: Duration,
    /// Why you make this change, in at most 256 bytes; `quorate log` shows it
    #[arg(long, value_name = "TEXT", value_parser = parse_note, default_value = "", hide_default_value = true)]
    note: String,
    /// Do not ask
    #[arg(long, short)]
    yes: bool,
    /// Show and check the changes, count the readers, and offer nothing
    #[arg(long)]
    dry_run: bool,
    /// Also replace an ACL by that of the file if more of ZooKeeper's clients get access by that
    #[arg(long)]
    widen_access: bool,
    #[command(flatten)]
    seals: crate::sealing::guard::SealGuard,
    #[command(flatten)]
    values: ValuesArgs,
}

/// Empty without `--to`.
fn target(text: &str) -> Result<String, String> {
    if text.is_empty() { Ok(String::new()) } else { input::directory(text) }
}

pub async fn run(args: RolloutArgs, connection: &Connection, output: Output) -> Result<(), Failure> {
    let client = &connection.client()?;
    let (apply, values) =
        (ApplyArgs::showing(args.yes, args.dry_run, args.widen_access, args.seals, args.values), args.values);
    let RolloutArgs { source, path, steps, at_once, wait, check, service, answer, replace, ttl, note, .. } = args;
    let mut signals = Signals::listen(&signals::ending())?;
    if source.to.is_empty() {
        return match (source.file.to_str(), path.as_deref()) {
            (Some("status"), path) => {
                until_signal(&mut signals, status::status(path.unwrap_or("/"), values, client, output)).await
            }
            (Some("abort"), Some(path)) => until_signal(&mut signals, status::abort(path, &note, client, output)).await,
            (Some("abort"), None) => {
                Err(Failure::Usage("name the path of the rollout; `quorate rollout status` lists them".to_owned()))
            }
            _ => Err(Failure::Usage("name the directory that gets the keys with --to PATH".to_owned())),
        };
    }
    let terms = Terms { at_once, wait, answer, replace, services: service };
    let plan =
        Plan { path: source.to.clone(), shares: steps, terms, check, environment: connection.environment(), ttl, note };
    let prepared = until_signal(&mut signals, prepare(source, &plan, &apply, client, output)).await?;
    let Some(Prepared { edits, summary, mut document }) = prepared else { return Ok(()) };
    let say = |text: &str| if output.is_json() { drop(output.to_stderr().line(text)) } else { drop(output.line(text)) };
    let interrupted = async { crate::shared::hold::ended_by(signals.next().await) };
    let revision = Steps::run(&plan, edits, client, &say, interrupted).await?;
    document["revision"] = revision.get().into();
    output.either(|| format!("{summary} at revision {revision}"), || document)
}

struct Prepared {
    edits: Vec<(Bytes, KeyEdit)>,
    summary: String,
    /// The output of `--json`.
    document: Json,
}

/// Shows and checks the changes, and asks. `None`: there is nothing to roll out.
async fn prepare(
    source: SourceArgs,
    plan: &Plan,
    apply: &ApplyArgs,
    client: &Client,
    output: Output,
) -> Result<Option<Prepared>, Failure> {
    let (mut changes, now, left_out) = source.changes(apply, client).await?;
    let spared = apply.prepare(&mut changes, &now, left_out, client).await?;
    let mut warnings = Ok(Vec::new());
    if !changes.0.is_empty() {
        let checked = send_for_warnings(&changes.0, Purpose::Check, &NoteArgs::default(), client).await;
        warnings = checked.map(|checked| checked.1).map_err(Failure::from);
    }
    let mut document = apply.show(&changes, spared, warnings.as_ref().err(), output)?;
    document["revision"] = Json::Null;
    document["warnings"] = note_warnings(warnings?);
    let summary = changes.summary();
    let unwritten = |text: String| output.either(|| text, || document.clone()).map(|()| None);
    if changes.0.is_empty() {
        return unwritten("nothing to change".to_owned());
    }
    let edits: Vec<_> = changes.0.iter().map(|change| (change.key.clone(), edit(change, Purpose::Write))).collect();
    let found = client.readers(&plan.path).await?;
    let keys: Vec<_> = edits.iter().map(|(key, _)| key.clone()).collect();
    let programs = look::look_at(&found, &keys, 0).programs;
    let taking_part = programs.values().map(judge::Streams::len).sum();
    for warning in shared_names(&found.readers) {
        note(&warning);
    }
    let passive = found.readers.iter().filter(|it| it.state.as_ref().is_some_and(|state| state.passive)).count();
    if let others @ 1.. = passive + usize::try_from(found.watcher_count).unwrap_or(0) {
        note(&format!("{} cannot take part, and will get the change at the end", counted(others, "watcher")));
    }
    for member in &found.missing {
        note(&format!("the readers of a member are missing: {}", printable(member.as_bytes())));
    }
    let plan_text =
        format!("{summary}, for {} of {}", counted(taking_part, "reader"), counted(programs.len(), "program"));
    if apply.dry_run {
        if taking_part == 0 {
            note("no reader can try these changes, so the rollout would end with exit code 3");
        }
        return unwritten(format!("dry run: {plan_text}"));
    }
    if !apply.yes && taking_part > 0 {
        ask(
            format!("{plan_text}. Roll out? [y/N] "),
            "nothing was changed; without a terminal, --yes begins the rollout",
        )
        .await?;
    }
    Ok(Some(Prepared { edits, summary, document }))
}
