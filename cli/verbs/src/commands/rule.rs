//! `quorate rule`: sets and lists the limits of subtrees.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use quorate::Client;
use quorate::rules::{Budget, Limits, Rule};
use quorate_base::config::quantity;
use serde_json::{Value as Json, json};

use super::export::formats::folder::read_at_most;
use super::log::parse_note;
use crate::failure::Failure;
use crate::output::{Output, byte_count, note, printable};
use crate::{candidates, input, render};

pub const EXAMPLES: &str = "\
A rule holds for a path and everything below it, through all APIs. Rules may nest, and all of them hold.
No rule stops the renewal or release of a lock, or a report of health. Changing a rule needs the right `cluster`.
With that right, `--override --note TEXT` passes all rules. Other refused changes have the exit code 11.

Examples:
  quorate rule set /teams/a --keys 100000 --bytes 1GiB --writes 200MiB/h
  quorate rule set /config --value-bytes 64KiB --deletes 20/10m --keep 100
  quorate rule set /config/orders --schema orders.json --warn
  quorate rule set /config/orders --enforce --keys none
  quorate rule freeze /config --note 'incident 7'
  quorate rule list";

/// A file in UTF-32 has four bytes for each one of the schema.
const SCHEMA_FILE_BYTES_MAX: usize = 4 * quorate_state::rules::Limits::SCHEMA_BYTES_MAX;

#[derive(Debug, Subcommand)]
pub enum RuleCommand {
    /// Create the rule of a subtree, or change the limits that you name
    Set(Box<SetArgs>),
    /// Refuse all changes of a subtree, and end its rollouts
    Freeze {
        #[command(flatten)]
        subtree: PathArg,
        /// Why; each refusal shows it
        #[arg(long, value_name = "TEXT", value_parser = parse_note)]
        note: Option<String>,
    },
    /// End the freeze of a subtree
    Unfreeze(PathArg),
    /// Delete a rule, with the history that it keeps
    #[command(visible_alias = "rm")]
    Delete(PathArg),
    /// List the rules with their limits, usage and refusals
    #[command(visible_alias = "ls")]
    List,
}

#[derive(Debug, Args)]
pub struct PathArg {
    /// Path of the subtree, or /
    #[arg(value_parser = subtree, add = candidates::keys())]
    path: String,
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
    /// File with a JSON Schema for the key, or for the keys below the directory
    #[arg(long, value_name = "FILE")]
    schema: Option<PathBuf>,
    /// Only count what the limits would refuse, also those that the rule has already
    #[arg(long)]
    warn: bool,
    /// End --warn
    #[arg(long, conflicts_with = "warn")]
    enforce: bool,
}

fn subtree(text: &str) -> Result<String, String> {
    if text.ends_with('*') {
        return Err("a rule has no patterns, and covers all keys below its path; leave out the star".to_owned());
    }
    input::directory(text)
}

fn amount(text: &str, unit: &str) -> Result<u64, String> {
    let example = if unit == "BYTES" { "a size, as in 64KiB" } else { "a whole number" };
    quantity::parse(text, unit).ok_or_else(|| format!("write {example}, or none"))
}

fn limit(text: &str, unit: &str) -> Result<u64, String> {
    match text.trim() {
        "none" => Ok(0),
        text => Some(amount(text, unit)?).filter(|it| *it > 0).ok_or_else(|| "write at least 1, or none".to_owned()),
    }
}

fn budget(text: &str, unit: &str) -> Result<Budget, String> {
    if text.trim() == "none" {
        return Ok(Budget::default());
    }
    let (count, period) = text.split_once('/').ok_or("write an amount and a time, as in 20/10m or 200MiB/h")?;
    let period = quantity::duration(&format!("1{period}"))
        .filter(|_| period.trim().starts_with(char::is_alphabetic))
        .map_or_else(|| input::duration(period), Ok)?;
    let period_ms = u64::try_from(period.as_millis()).ok().filter(|ms| *ms > 0).ok_or("the time is at least 1ms")?;
    Ok(Budget { amount: amount(count, unit)?, period_ms })
}

pub async fn run(verb: RuleCommand, client: &Client, output: Output) -> Result<(), Failure> {
    let (path, limits) = match verb {
        RuleCommand::List => return print(&client.rules().await?, output),
        RuleCommand::Delete(PathArg { path }) => {
            client.delete_rule(&path).await?;
            return output
                .either(|| format!("the rule of {path} is deleted"), || json!({"path": path, "deleted": true}));
        }
        RuleCommand::Freeze { subtree, note } => {
            (subtree.path, Limits { frozen: Some(true), freeze_note: note, ..Limits::default() })
        }
        RuleCommand::Unfreeze(PathArg { path }) => return unfreeze(&path, client, output).await,
        RuleCommand::Set(args) => {
            let SetArgs { subtree, keys, bytes, value_bytes, writes, deletes, keep, schema, warn, enforce } = *args;
            let (schema, warn) = (schema.as_deref().map(read_schema).transpose()?, (warn || enforce).then_some(warn));
            (
                subtree.path,
                Limits { keys, bytes, value_bytes, writes, deletes, keep, schema, warn, ..Limits::default() },
            )
        }
    };
    let warns = limits.warn();
    let (rule, violations) = client.set_rule(path, limits).await?;
    if warns {
        note("no limit of this rule refuses anything now; --enforce ends that");
    }
    if output.is_json() {
        return output.json(&json!({"rule": rule_json(&rule), "violations": violations}));
    }
    print(&[rule], output)?;
    for violation in violations {
        note(&format!("a stored key violates the schema: {}", printable(violation.as_bytes())));
    }
    Ok(())
}

async fn unfreeze(path: &str, client: &Client, output: Output) -> Result<(), Failure> {
    let mut frozen = client.rules().await?;
    frozen.retain(|rule| rule.limits.as_ref().is_some_and(Limits::frozen));
    frozen.retain(|rule| quorate_state::rules::overlap(rule.path.as_bytes(), path.as_bytes()));
    let (own, others): (Vec<_>, Vec<_>) = frozen.into_iter().map(|rule| rule.path).partition(|of| of == path);
    for other in others {
        note(&format!("{} has a freeze of its own, which stays", printable(other.as_bytes())));
    }
    if own.is_empty() {
        return Err(Failure::NotFound(format!("{path} has no freeze of its own")));
    }
    let (rule, _) = client.set_rule(path, Limits { frozen: Some(false), ..Limits::default() }).await?;
    output.either(|| format!("the freeze of {path} has ended"), || json!({"rule": rule_json(&rule)}))
}

fn read_schema(file: &std::path::Path) -> Result<String, Failure> {
    if file == "none" {
        return Ok(String::new());
    }
    let name = file.display();
    let bytes = read_at_most(file, SCHEMA_FILE_BYTES_MAX)
        .map_err(|error| Failure::io(&format!("cannot read {name}"), &error))?;
    let bytes =
        bytes.ok_or_else(|| Failure::Usage(format!("{name} is too large for a schema, which has at most 64 KiB")))?;
    let text = quorate_base::text::decode(&bytes)
        .map_err(|fault| Failure::Usage(format!("{name}, line {}: {}", fault.line, fault.cause)))?;
    if text.trim().is_empty() {
        return Err(Failure::Usage(format!("{name} is empty; --schema none removes a schema")));
    }
    Ok(text)
}

fn print(rules: &[Rule], output: Output) -> Result<(), Failure> {
    if output.is_json() {
        return output.json(&json!({"rules": rules.iter().map(rule_json).collect::<Json>()}));
    }
    output.table(&["PATH", "KEYS", "BYTES", "REFUSALS", "OTHER LIMITS"], &rules.iter().map(row).collect::<Vec<_>>())?;
    for rule in rules.iter().filter(|rule| rule.uncounted) {
        note(&format!("the keys of {0} are not yet counted; if that lasts, run `quorate rule set {0}`", rule.path));
    }
    Ok(())
}

fn row(rule: &Rule) -> Vec<String> {
    let limits = rule.limits.clone().unwrap_or_default();
    let number = |count: u64| count.to_string();
    let of = |used, limit: Option<u64>, shown: &dyn Fn(u64) -> String| {
        limit.map_or_else(|| shown(used), |limit| format!("{} of {}", shown(used), shown(limit)))
    };
    let spent = |name, used, budget: Option<Budget>, shown: &dyn Fn(u64) -> String| {
        let Budget { amount, period_ms } = budget?;
        let period = render::age(std::time::Duration::from_millis(period_ms));
        Some(format!("{name} {} in {period}", of(used, Some(amount), shown)))
    };
    let why =
        limits.freeze_note.as_deref().filter(|it| !it.is_empty()).map(|it| format!(" ({})", printable(it.as_bytes())));
    let others = [
        limits.frozen().then(|| format!("frozen{}", why.unwrap_or_default())),
        limits.warn().then(|| "only warns".to_owned()),
        limits.value_bytes.map(|bytes| format!("values up to {}", byte_count(bytes))),
        spent("writes", rule.writes_spent, limits.writes, &byte_count),
        spent("deletes", rule.deletes_spent, limits.deletes, &number),
        limits.keep.map(|keep| format!("keeps {}", of(rule.kept_revisions, Some(keep), &number))),
        limits.schema.as_ref().map(|_| "schema".to_owned()),
    ];
    let refusals = match rule.refusals {
        0 => "0".to_owned(),
        count => format!("{count}, last for {} at {}", rule.last_refusal, render::time(rule.last_refusal_unix_ms)),
    };
    let (keys, bytes) = (of(rule.keys, limits.keys, &number), of(rule.bytes, limits.bytes, &byte_count));
    vec![
        printable(rule.path.as_bytes()),
        keys,
        bytes,
        refusals,
        others.into_iter().flatten().collect::<Vec<_>>().join(", "),
    ]
}

fn rule_json(rule: &Rule) -> Json {
    let limits = rule.limits.clone().unwrap_or_default();
    let [writes, deletes] =
        [limits.writes, limits.deletes].map(|it| it.map(|it| json!({"amount": it.amount, "period_ms": it.period_ms})));
    let last = (rule.refusals > 0).then(|| json!({"limit": rule.last_refusal, "unix_ms": rule.last_refusal_unix_ms}));
    json!({
        "path": rule.path, "refusals": rule.refusals, "last_refusal": last,
        "limits": {
            "keys": limits.keys, "bytes": limits.bytes, "value_bytes": limits.value_bytes, "writes": writes,
            "deletes": deletes, "keep": limits.keep, "schema": limits.schema, "warn": limits.warn(),
            "frozen": limits.frozen(), "freeze_note": limits.freeze_note,
        },
        "usage": {
            "counted": !rule.uncounted, "keys": rule.keys, "bytes": rule.bytes, "writes": rule.writes_spent,
            "deletes": rule.deletes_spent, "kept_revisions": rule.kept_revisions,
        },
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limits_are_read_as_people_write_them() {
        assert_eq!(budget("200MiB/h", "BYTES"), Ok(Budget { amount: 200 << 20, period_ms: 3_600_000 }));
        assert_eq!(budget("20 / 10m", "COUNT"), Ok(Budget { amount: 20, period_ms: 600_000 }));
        assert_eq!(budget("0/1d", "COUNT"), Ok(Budget { amount: 0, period_ms: 86_400_000 }));
        assert_eq!((limit("100_000", "COUNT"), limit("none", "BYTES")), (Ok(100_000), Ok(0)));
        for wrong in ["20", "20/10", "20/0s", "-1/h", "1KiB/h"] {
            assert!(budget(wrong, "COUNT").is_err(), "{wrong}");
        }
        assert!(limit("0", "COUNT").is_err(), "the API would read it as no limit");
    }
}
