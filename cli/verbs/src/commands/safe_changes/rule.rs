//! `quorate rule`: sets and lists the limits of subtrees.
//!
//! Invariants:
//! - A path can have two rules, the operator's and a team's. A command changes only one kind.

mod apply;
mod file;
mod freeze;
pub mod limits;
mod list;
mod plan;
mod schema;

use std::path::PathBuf;

use clap::{Args, Subcommand};
use quorate::rules::{Budget, Limits, Rule, RuleList, RuleOptions};
use quorate::{Client, Reason};
use quorate_state::rules::{covers, overlap};
use serde_json::json;

use self::limits::{budget, limit};
use self::list::rule_json;
use self::plan::is_frozen;
use crate::candidates;
use crate::failure::Failure;
use crate::input::subtree;
use crate::output::{Output, note, printable, without_controls};
use crate::shared::authors::parse_note;
use crate::shared::authors::whose;

pub const EXAMPLES: &str = "\
A rule holds for a path and everything below it, through all APIs. Rules may nest, and all of them hold.
No rule stops the renewal or release of a lock, or a report of health. Refused changes have the exit code 11.

A path can have two rules. With the right `cluster`, you change the operator's, and `--override --note TEXT` passes all
rules. With the right `rules`, you change the team's rule of a subtree that you may read and write.

Examples:
  quorate rule set /teams/a --keys 100000 --bytes 1GiB --writes 200MiB/h
  quorate rule set /config --value-bytes 64KiB --deletes 20/10m --keep 100
  quorate rule set /config/orders --schema orders.json --warn
  quorate rule set /config/orders --enforce --keys none
  quorate rule apply rules.yaml --prune --dry-run
  quorate rule freeze /config --note 'incident 7'
  quorate rule close /kafka --note 'now at kafka-1:2379'
  quorate rule list
  quorate rule show /config/orders";

#[derive(Debug, Subcommand)]
pub enum RuleCommand {
    /// Create the rule of a subtree, or change the limits that you name
    Set(Box<SetArgs>),
    /// Make the rules at and below a path match a file
    #[command(after_help = apply::HELP)]
    Apply(apply::ApplyArgs),
    /// Write the rules at and below a path as a file for `rule apply`
    Export {
        /// Path of the subtree
        #[arg(value_parser = subtree, default_value = "/", add = candidates::keys())]
        path: String,
        #[command(flatten)]
        kind: KindArgs,
    },
    /// Refuse changes of the keys that last in a subtree, and end its rollouts
    Freeze {
        #[command(flatten)]
        subtree: PathArg,
        /// Why; each refusal shows it
        #[arg(long, value_name = "TEXT", value_parser = parse_note)]
        note: Option<String>,
        /// Do not ask if programs hold locks or leases in the subtree
        #[arg(long, short)]
        yes: bool,
        #[command(flatten)]
        kind: KindArgs,
    },
    /// End the freeze of a subtree
    Unfreeze(RuleArgs),
    /// Refuse all changes and new holders in a subtree, before `quorate import quorate` moves it
    Close {
        #[command(flatten)]
        subtree: PathArg,
        /// Why, or where the subtree is now; each refusal shows it
        #[arg(long, value_name = "TEXT", value_parser = parse_note)]
        note: Option<String>,
    },
    /// End the close of a subtree
    Open {
        #[command(flatten)]
        subtree: PathArg,
        /// Open it although it has moved to another cluster, or its import is not complete
        #[arg(long)]
        accept_loss: bool,
        /// Why you open it, in at most 256 bytes; `quorate log` shows it
        #[arg(long, value_name = "TEXT", value_parser = parse_note)]
        note: Option<String>,
    },
    /// Delete a rule, with the history that it keeps
    #[command(visible_alias = "rm")]
    Delete(RuleArgs),
    /// List the rules with their limits, usage and refusals
    #[command(visible_alias = "ls")]
    List,
    /// Show the rules that apply to a path, with their schemas and last violations
    Show(PathArg),
}

#[derive(Debug, Args)]
pub struct PathArg {
    /// Path of the subtree, or /
    #[arg(value_parser = subtree, add = candidates::keys())]
    path: String,
}

#[derive(Debug, Args)]
pub struct KindArgs {
    /// Mean the team's rule, although you have the right `cluster`
    #[arg(long)]
    team: bool,
}

#[derive(Debug, Args)]
pub struct WhyArgs {
    /// Why you make this change, in at most 256 bytes; `quorate log` shows it
    #[arg(long, value_name = "TEXT", value_parser = parse_note)]
    note: Option<String>,
    #[command(flatten)]
    kind: KindArgs,
}

#[derive(Debug, Args)]
pub struct RuleArgs {
    #[command(flatten)]
    subtree: PathArg,
    #[command(flatten)]
    why: WhyArgs,
}

#[derive(Debug, Args)]
#[command(after_help = "The value `none` removes a limit. A budget refills evenly within its time.")]
pub struct SetArgs {
    #[command(flatten)]
    subtree: PathArg,
    /// Largest number of keys
    #[arg(long, value_name = "COUNT", value_parser = |text: &str| limit(text, "COUNT"))]
    keys: Option<u64>,
    /// Largest size of all keys and values
    #[arg(long, value_name = "BYTES", value_parser = |text: &str| limit(text, "BYTES"))]
    bytes: Option<u64>,
    /// Largest size of one value
    #[arg(long, value_name = "BYTES", value_parser = |text: &str| limit(text, "BYTES"))]
    value_bytes: Option<u64>,
    /// Budget of written bytes, as in 200MiB/h
    #[arg(long, value_name = "BYTES/TIME", value_parser = |text: &str| budget(text, "BYTES"))]
    writes: Option<Budget>,
    /// Budget of deleted keys, as in 20/10m
    #[arg(long, value_name = "COUNT/TIME", value_parser = |text: &str| budget(text, "COUNT"))]
    deletes: Option<Budget>,
    /// Keep this many revisions whatever is compacted, up to 10000 and 16 MiB
    #[arg(long, value_name = "COUNT", value_parser = |text: &str| limit(text, "COUNT"))]
    keep: Option<u64>,
    /// File with a JSON Schema, as JSON or YAML, for the key or for the keys below the directory
    #[arg(long, value_name = "FILE")]
    schema: Option<PathBuf>,
    /// Only count what the limits would refuse, also those that the rule has already
    #[arg(long)]
    warn: bool,
    /// End --warn
    #[arg(long, conflicts_with = "warn")]
    enforce: bool,
    #[command(flatten)]
    why: WhyArgs,
}

impl KindArgs {
    /// Whether the command means the rules of teams.
    fn is_team(&self, list: &RuleList) -> bool {
        self.team || list.caller_is_team
    }
}

impl WhyArgs {
    fn options(&self) -> RuleOptions {
        RuleOptions { team: self.kind.team, note: self.note.clone().unwrap_or_default(), ..RuleOptions::default() }
    }
}

pub async fn run(verb: RuleCommand, client: &Client, output: Output) -> Result<(), Failure> {
    if matches!(
        verb,
        RuleCommand::Set(_) | RuleCommand::Delete(_) | RuleCommand::Freeze { .. } | RuleCommand::Unfreeze(_)
    ) {
        // An older cluster would ignore `--team`, and change the operator's rule.
        crate::floor::require(client).await?;
    }
    match verb {
        RuleCommand::List => list::print(&client.rules().await?, output),
        RuleCommand::Show(PathArg { path }) => list::show(&path, client.rules().await?, output),
        RuleCommand::Apply(args) => Box::pin(apply::run(args, client, output)).await,
        RuleCommand::Export { path, kind } => apply::export(path, &kind, client, output).await,
        RuleCommand::Delete(RuleArgs { subtree, why }) => delete(&subtree.path, &why, client, output).await,
        RuleCommand::Unfreeze(RuleArgs { subtree, why }) => unfreeze(&subtree.path, &why, client, output).await,
        RuleCommand::Freeze { subtree, note, yes, kind } => {
            Box::pin(freeze::run(&subtree.path, note, yes, kind, client, output)).await
        }
        RuleCommand::Close { subtree, note } => {
            let rule = client.close_subtree(subtree.path, note.unwrap_or_default()).await?;
            if output.is_json() {
                output.json(&json!({"rule": rule_json(&rule)}))
            } else {
                list::print(&[rule], output)
            }
        }
        RuleCommand::Open { subtree, accept_loss, note } => {
            open(&subtree.path, accept_loss, note.unwrap_or_default(), client, output).await
        }
        RuleCommand::Set(args) => {
            let SetArgs { subtree, keys, bytes, value_bytes, writes, deletes, keep, schema, warn, enforce, why } =
                *args;
            let schema =
                schema.map(|file| if file.as_os_str() == "none" { Ok(String::new()) } else { schema::read(&file) });
            let (schema, warn) = (schema.transpose()?, (warn || enforce).then_some(warn));
            let limits = Limits { keys, bytes, value_bytes, writes, deletes, keep, schema, warn, ..Limits::default() };
            set(&subtree.path, limits, &why, client, output).await
        }
    }
}

/// A pipeline may still have the endpoints of the old cluster.
fn note_if_moved(path: &str, rules: &[Rule]) {
    for rule in rules.iter().filter(|rule| overlap(rule.path.as_bytes(), path.as_bytes())) {
        if let Some(destination) = rule.close.as_ref().and_then(|close| close.destination.as_ref()) {
            let [moved, name] = [&rule.path, &destination.name].map(|text| printable(text.as_bytes()));
            note(&format!("{moved} has moved to {name}; a rule of this cluster has no effect there"));
        }
    }
}

async fn set(path: &str, limits: Limits, why: &WhyArgs, client: &Client, output: Output) -> Result<(), Failure> {
    let warns = limits.warn();
    let (rule, violations) = client.set_rule_with(path, limits, why.options()).await?;
    note_if_moved(path, &client.rules().await.unwrap_or_default());
    if warns {
        note("no limit of this rule refuses anything now; --enforce ends that");
    }
    if output.is_json() {
        return output.json(&json!({"rule": rule_json(&rule), "violations": violations}));
    }
    list::print(&[rule], output)?;
    for violation in violations {
        note_violation(&violation);
    }
    Ok(())
}

/// The member also says in this way that it has not checked the keys.
fn note_violation(violation: &str) {
    let start = if violation.starts_with("the stored keys ") { "" } else { "a stored key violates the schema: " };
    note(&format!("{start}{}", without_controls(violation)));
}

async fn delete(path: &str, why: &WhyArgs, client: &Client, output: Output) -> Result<(), Failure> {
    let before = client.rule_list().await.ok().and_then(|list| {
        let team = why.kind.is_team(&list);
        list.rules.into_iter().find(|rule| rule.path == path && rule.team == team)
    });
    if let Err(error) = client.delete_rule_with(path, why.options()).await {
        if error.reason() == Some(Reason::KeyNotFound)
            && let Ok(list) = client.rule_list().await
            && let Some(other) = list.rules.iter().find(|rule| rule.path == path)
        {
            return Err(of_other_kind(other, "rule", &list));
        }
        return Err(error.into());
    }
    if before.as_ref().is_some_and(is_frozen) {
        note("the rule had a freeze, which has ended with it");
    }
    if before.is_some_and(|rule| rule.arrival.is_some()) {
        note(
            "the rule had the record of an import, so `quorate at --status` no longer notices a source that is restored open",
        );
    }
    let text = || format!("the rule of {} is deleted", printable(path.as_bytes()));
    output.either(text, || json!({"path": path, "deleted": true}))
}

async fn unfreeze(path: &str, why: &WhyArgs, client: &Client, output: Output) -> Result<(), Failure> {
    let list = client.rule_list().await?;
    let (team, shown) = (why.kind.is_team(&list), printable(path.as_bytes()));
    let frozen = list.rules.iter().filter(|rule| is_frozen(rule) && overlap(rule.path.as_bytes(), path.as_bytes()));
    let (own, others): (Vec<&Rule>, Vec<&Rule>) = frozen.partition(|rule| rule.path == path && rule.team == team);
    if let Some(other) = others.iter().find(|rule| own.is_empty() && rule.path == path) {
        return Err(of_other_kind(other, "freeze", &list));
    }
    for other in others {
        let (of, whose) = (printable(other.path.as_bytes()), whose(other));
        let effect = if covers(other.path.as_bytes(), path.as_bytes()) {
            format!(", so {shown} is still frozen")
        } else {
            String::new()
        };
        note(&format!("{of} has a freeze of its own, which stays; it is {whose}{effect}"));
    }
    if own.is_empty() {
        return Err(Failure::NotFound(format!("{shown} has no freeze of its own")));
    }
    let limits = Limits { frozen: Some(false), ..Limits::default() };
    let (rule, _) = client.set_rule_with(path, limits, why.options()).await?;
    output.either(|| format!("the freeze of {shown} has ended"), || json!({"rule": rule_json(&rule)}))
}

async fn open(path: &str, accept_loss: bool, why: String, client: &Client, output: Output) -> Result<(), Failure> {
    let (rules, shown) = (client.rules().await?, printable(path.as_bytes()));
    let closed = rules.iter().filter(|rule| rule.close.is_some() && overlap(rule.path.as_bytes(), path.as_bytes()));
    for other in closed.filter(|rule| rule.path != path) {
        note(&format!("{} has a close of its own, which stays", printable(other.path.as_bytes())));
    }
    client.open_subtree(path, accept_loss, why).await?;
    output.either(|| format!("the close of {shown} has ended"), || json!({"path": path, "closed": false}))
}

/// The failure if a path has the `thing` only in the kind of rule that the command does not mean.
fn of_other_kind(other: &Rule, thing: &str, list: &RuleList) -> Failure {
    let fact = format!("the {thing} of {} is {}", printable(other.path.as_bytes()), whose(other));
    match (other.team, list.caller_is_team) {
        (true, _) => Failure::NotFound(format!("{fact}; add --team to change it")),
        (false, true) => {
            Failure::Denied(format!("{fact}, and changing it needs the right `cluster`; ask the operator"))
        }
        (false, false) => Failure::NotFound(format!("{fact}; leave out --team to change it")),
    }
}
