//! `quorate rule apply` and `rule export`: rules that live in a file.
//!
//! Invariants:
//! - Both see only the caller's kind of rule.
//! - The file is read, and the cluster has tried each change, before the first one is made.
//! - Each rule changes on its own. A repeated command compares again, so it is safe after an interruption.

use std::path::PathBuf;

use quorate::rules::{Rule, RuleList, RuleOptions};
use quorate::{Client, Reason};
use quorate_state::rules::covers;
use serde_json::{Value as Json, json};

use super::file::RulesFile;
use super::plan::{self, Action, RuleChange, has_only_state};
use super::{KindArgs, WhyArgs};
use crate::failure::Failure;
use crate::floor;
use crate::output::{Output, note, printable};
use crate::shared::writer::apply::{ask, on_thread};
use crate::shared::writer::subtree::counted;

pub const HELP: &str = "\
Shows the changes and asks. A limit that the file lacks is removed from its rule. A freeze or a close always stays.
The file is YAML or JSON. A schema is inline, or a file beside it:

  path: /config/orders
  rules:
    /config/orders:
      schema: orders.schema.json
      deletes: 20/10m
      keep: 100

Exit code 2 if the file has a fault, 4 if a rule was frozen since the diff.

Examples:
  quorate rule export /config/orders > rules.yaml
  quorate rule apply rules.yaml --prune --dry-run
  quorate rule apply rules.yaml --prune --yes --note 'commit 1f3a'";

#[derive(Debug, clap::Args)]
pub struct ApplyArgs {
    /// File of rules, or - for stdin
    file: PathBuf,
    /// Delete the rules at and below the file's path that the file does not have
    #[arg(long)]
    prune: bool,
    /// Do not ask
    #[arg(long, short)]
    yes: bool,
    /// Show and check the changes, and change nothing
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    why: WhyArgs,
}

pub async fn export(path: String, kind: &KindArgs, client: &Client, output: Output) -> Result<(), Failure> {
    let list = client.rule_list().await?;
    let team = kind.is_team(&list);
    if list.rules.iter().any(|rule| rule.team != team && covers(path.as_bytes(), rule.path.as_bytes())) {
        note(if team {
            "the operator's rules are left out"
        } else {
            "the rules of teams are left out; --team exports them"
        });
    }
    let rules = governed(list, &path, team).into_iter().filter(|rule| !has_only_state(rule));
    let file = RulesFile { path, rules: rules.map(|rule| (rule.path, rule.limits.unwrap_or_default())).collect() };
    output.either(|| file.yaml().trim_end().to_owned(), || file.json())
}

pub async fn run(args: ApplyArgs, client: &Client, output: Output) -> Result<(), Failure> {
    let ApplyArgs { file, prune, yes, dry_run, why } = args;
    let file = on_thread(move || RulesFile::read(&file)).await?;
    // An older cluster would ignore `unless_frozen`.
    floor::require(client).await?;
    let list = client.rule_list().await?;
    let team = why.kind.is_team(&list);
    super::note_if_moved(&file.path, &list.rules);
    let present = governed(list, &file.path, team);
    let mut changes = plan::changes(&file, &present, prune);
    if !((yes || dry_run) && output.is_json()) {
        show(&changes, if output.is_json() { output.to_stderr() } else { output })?;
    }
    let mut document = json!({"path": file.path, "team": team, "dry_run": dry_run});
    document["unlisted"] = if prune { json!([]) } else { note_unlisted(&file, &present) };
    let options = RuleOptions { unless_frozen: true, ..why.options() };
    match check(&mut changes, &options, client).await {
        // A pipeline may show the changes of a pull request with a token that only reads.
        Err(Failure::Denied(cause)) if dry_run => {
            note(&format!("the real run would be refused, so the cluster has checked nothing else: {cause}"));
            document["denied"] = cause.into();
        }
        checked => checked?,
    }
    let (summary, total) = (plan::summary(&changes), changes.len());
    if !dry_run && total > 0 && !yes {
        let no_terminal = "nothing was changed; without a terminal, --yes applies these changes";
        ask(format!("{summary}. Apply? [y/N] "), no_terminal).await?;
    }
    for (done, change) in changes.iter_mut().enumerate().filter(|_| !dry_run) {
        let made = make(change, &options, client).await;
        made.map_err(|failure| explained(failure, &change.path, done, total))?;
    }
    document["changes"] = changes.iter().map(RuleChange::json).collect::<Json>();
    let text = match total {
        0 => "nothing to change".to_owned(),
        _ if dry_run => format!("dry run: {summary}"),
        _ => summary,
    };
    output.either(|| text, || document)
}

fn governed(list: RuleList, path: &str, team: bool) -> Vec<Rule> {
    list.rules.into_iter().filter(|rule| rule.team == team && covers(path.as_bytes(), rule.path.as_bytes())).collect()
}

/// Names the rules that stay although the file lacks them, and returns their paths.
fn note_unlisted(file: &RulesFile, present: &[Rule]) -> Json {
    let unlisted = present.iter().filter(|rule| !file.rules.contains_key(&rule.path) && !has_only_state(rule));
    let paths: Vec<&str> = unlisted.map(|rule| rule.path.as_str()).collect();
    if let Some(first) = paths.first() {
        let (count, first) = (counted(paths.len(), "rule"), printable(first.as_bytes()));
        note(&format!("the file lacks {count}, such as that of {first}; --prune deletes such rules"));
    }
    paths.into()
}

fn show(changes: &[RuleChange], output: Output) -> Result<(), Failure> {
    match changes.iter().try_for_each(|change| output.line(&change.text(output.paint))) {
        // A closed pipe ends a command with code 0, which must not happen before the changes.
        Err(Failure::OutputClosed) => Ok(()),
        shown => shown,
    }
}

/// A delete needs the same rights as the removal of all limits, so it is tried as that.
async fn check(changes: &mut [RuleChange], options: &RuleOptions, client: &Client) -> Result<(), Failure> {
    for change in changes {
        match client.try_rule(&change.path, change.request.clone(), options.clone()).await {
            Ok(violations) => add_violations(change, violations),
            Err(error) => return Err(explained(error.into(), &change.path, 0, 0)),
        }
    }
    Ok(())
}

async fn make(change: &mut RuleChange, options: &RuleOptions, client: &Client) -> Result<(), Failure> {
    if change.action != Action::Delete {
        let (_, violations) = client.set_rule_with(&change.path, change.request.clone(), options.clone()).await?;
        add_violations(change, violations);
        return Ok(());
    }
    match client.delete_rule_with(&change.path, options.clone()).await {
        Err(error) if error.reason() == Some(Reason::KeyNotFound) => Ok(()),
        deleted => Ok(deleted?),
    }
}

fn add_violations(change: &mut RuleChange, violations: Vec<String>) {
    for violation in violations {
        if !change.violations.contains(&violation) {
            super::note_violation(&violation);
            change.violations.push(violation);
        }
    }
}

/// Names the rule, and says how many changes were made before.
fn explained(failure: Failure, path: &str, done: usize, total: usize) -> Failure {
    let rule = format!("the rule of {}", printable(path.as_bytes()));
    let state =
        if done == 0 { "nothing was changed".to_owned() } else { format!("{done} of {total} changes are made") };
    match failure {
        Failure::OutcomeUnknown(text) if done == 0 => Failure::OutcomeUnknown(format!("{rule}: {text}")),
        Failure::OutcomeUnknown(text) => Failure::OutcomeUnknown(format!("at least {state}, and then {rule}: {text}")),
        Failure::Precondition(text) => {
            Failure::Precondition(format!("{rule}: {text}; {state}. Repeat the command for a new diff"))
        }
        Failure::Denied(text) => Failure::Denied(format!("{rule}: {text}; {state}")),
        Failure::Usage(text) if done == 0 => Failure::Usage(format!("{rule}: {text}; {state}")),
        // This exit code promises that nothing was changed.
        Failure::Unavailable(text) if done == 0 => Failure::Unavailable(text),
        failure if done == 0 => Failure::Failed(format!("{rule}: {failure}; {state}")),
        failure => {
            Failure::Failed(format!("{rule}: {failure}; {state}. Mend that, and repeat the command for the rest"))
        }
    }
}
