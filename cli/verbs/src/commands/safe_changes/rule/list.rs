//! `quorate rule list` and `rule show`: rules as text and as JSON.
//!
//! Invariants:
//! - Usage that the caller may not see is `?` in a table and `null` in JSON, never 0.

use std::time::Duration;

use quorate::Author;
use quorate::rules::{Budget, OtherCluster, Rule, RuleViolation};
use quorate_state::rules::covers;
use serde_json::{Value as Json, json};

use super::schema;
use crate::failure::Failure;
use crate::output::{Output, Style, byte_count, note, printable, without_controls};
use crate::render;
use crate::shared::authors::name_of;
use crate::shared::authors::{author_cells, author_json};

pub fn print(rules: &[Rule], output: Output) -> Result<(), Failure> {
    if output.is_json() {
        return output.json(&json!({"rules": rules.iter().map(rule_json).collect::<Json>()}));
    }
    let headers = ["PATH", "KEYS", "BYTES", "REFUSALS", "OTHER LIMITS", "OWNER"];
    output.table(&headers, &rules.iter().map(row).collect::<Vec<_>>())?;
    for rule in rules.iter().filter(|rule| rule.uncounted && !rule.usage_hidden) {
        let (path, flag) = (printable(rule.path.as_bytes()), if rule.team { " --team" } else { "" });
        note(&format!("the keys of {path} are not yet counted; if that lasts, run `quorate rule set {path}{flag}`"));
    }
    Ok(())
}

/// Prints the rules at and above a path.
pub fn show(path: &str, rules: Vec<Rule>, output: Output) -> Result<(), Failure> {
    let (rules, others): (Vec<Rule>, Vec<Rule>) =
        rules.into_iter().partition(|rule| covers(rule.path.as_bytes(), path.as_bytes()));
    let shown = printable(path.as_bytes());
    if others.iter().any(|rule| covers(path.as_bytes(), rule.path.as_bytes())) {
        note(&format!("paths below {shown} have rules of their own; `quorate rule list` names them"));
    }
    if rules.is_empty() {
        return Err(Failure::NotFound(format!("no rule that you may see applies to {shown}")));
    }
    print(&rules, output)?;
    let heading = |text: String| output.line(&format!("\n{}", output.paint.paint(Style::Bold, &text)));
    for rule in rules.iter().filter(|_| !output.is_json()) {
        if let Some(text) = rule.limits.as_ref().and_then(|it| it.schema.as_deref()).filter(|it| !it.is_empty()) {
            heading(format!("schema in {}:", name_of(rule)))?;
            let text = if text.trim().contains('\n') { text.to_owned() } else { schema::indented(text) };
            output.line(&text.lines().map(without_controls).collect::<Vec<_>>().join("\n"))?;
        }
        if !rule.violations.is_empty() {
            heading(format!("last violations of {}:", name_of(rule)))?;
            let rows: Vec<_> = rule.violations.iter().map(violation_row).collect();
            output.table(&["TIME", "WRITER", "KEY", "LIMIT", "RESULT", "CAUSE"], &rows)?;
        }
    }
    Ok(())
}

fn row(rule: &Rule) -> Vec<String> {
    let limits = rule.limits.clone().unwrap_or_default();
    let number = |count: u64| count.to_string();
    let of = |used, limit: Option<u64>, shown: &dyn Fn(u64) -> String| {
        let used = if rule.usage_hidden { "?".to_owned() } else { shown(used) };
        limit.map_or_else(|| used.clone(), |limit| format!("{used} of {}", shown(limit)))
    };
    let spent = |name, used, budget: Option<Budget>, shown: &dyn Fn(u64) -> String| {
        let Budget { amount, period_ms } = budget?;
        Some(format!("{name} {} in {}", of(used, Some(amount), shown), render::age(Duration::from_millis(period_ms))))
    };
    let why = |note: &str| if note.is_empty() { String::new() } else { format!(" ({})", printable(note.as_bytes())) };
    let name = |cluster: &Option<OtherCluster>| cluster.as_ref().map(|it| printable(it.name.as_bytes()));
    let others = [
        rule.close.as_ref().map(|close| format!("closed{}", why(&close.note))),
        rule.close.as_ref().and_then(|close| {
            Some(format!("{} to {}", if close.confirmed { "moved" } else { "moving" }, name(&close.destination)?))
        }),
        rule.arrival.as_ref().and_then(|arrival| {
            Some(format!(
                "{} from {}",
                if arrival.complete { "imported" } else { "incomplete import" },
                name(&arrival.source)?
            ))
        }),
        limits.frozen().then(|| format!("frozen{}", why(limits.freeze_note()))),
        limits.warn().then(|| "only warns".to_owned()),
        limits.value_bytes.map(|bytes| format!("values up to {}", byte_count(bytes))),
        spent("writes", rule.writes_spent, limits.writes, &byte_count),
        spent("deletes", rule.deletes_spent, limits.deletes, &number),
        limits.keep.map(|keep| format!("keeps {}", of(rule.kept_revisions, Some(keep), &number))),
        limits.schema.as_ref().map(|_| "schema".to_owned()),
    ];
    let refusals = match rule.refusals {
        _ if rule.usage_hidden => "?".to_owned(),
        0 => "0".to_owned(),
        count => format!("{count}, last for {} at {}", rule.last_refusal, render::time(rule.last_refusal_unix_ms)),
    };
    let owner = if rule.team { format!("team {}", printable(rule.role.as_bytes())) } else { "operator".to_owned() };
    let (keys, bytes) = (of(rule.keys, limits.keys, &number), of(rule.bytes, limits.bytes, &byte_count));
    let others = others.into_iter().flatten().collect::<Vec<_>>().join(", ");
    vec![printable(rule.path.as_bytes()), keys, bytes, refusals, others, owner]
}

fn violation_row(violation: &RuleViolation) -> Vec<String> {
    let author = violation.author.clone().map(Author::from);
    let time = author.as_ref().map_or_else(|| "-".to_owned(), |author| render::time(author.made_unix_ms));
    let [writer, _] = author_cells(author.as_ref());
    let result = if violation.refused { "refused" } else { "warned" };
    let [limit, cause] = [&violation.limit, &violation.text].map(|text| without_controls(text));
    vec![time, writer, printable(&violation.key), limit, result.to_owned(), cause]
}

pub fn rule_json(rule: &Rule) -> Json {
    let limits = rule.limits.clone().unwrap_or_default();
    let [writes, deletes] =
        [limits.writes, limits.deletes].map(|it| it.map(|it| json!({"amount": it.amount, "period_ms": it.period_ms})));
    let last = (rule.refusals > 0).then(|| json!({"limit": rule.last_refusal, "unix_ms": rule.last_refusal_unix_ms}));
    let known = |amount: u64| (!rule.usage_hidden).then_some(amount);
    let cluster =
        |it: &Option<OtherCluster>| it.as_ref().map(|it| json!({"id": format!("{:016x}", it.id), "name": it.name}));
    let close = rule
        .close
        .as_ref()
        .map(|it| json!({"note": it.note, "destination": cluster(&it.destination), "confirmed": it.confirmed}));
    let arrival = rule.arrival.as_ref().map(|it| json!({"source": cluster(&it.source), "complete": it.complete}));
    json!({
        "close": close, "arrival": arrival,
        "path": rule.path, "team": rule.team, "role": Some(&rule.role).filter(|role| !role.is_empty()),
        "refusals": known(rule.refusals), "last_refusal": last,
        "violations": rule.violations.iter().map(violation_json).collect::<Json>(),
        "limits": {
            "keys": limits.keys, "bytes": limits.bytes, "value_bytes": limits.value_bytes, "writes": writes,
            "deletes": deletes, "keep": limits.keep, "schema": limits.schema, "warn": limits.warn(),
            "frozen": limits.frozen(), "freeze_note": limits.freeze_note,
        },
        "usage": {
            "hidden": rule.usage_hidden, "counted": !rule.uncounted, "keys": known(rule.keys), "bytes": known(rule.bytes),
            "writes": known(rule.writes_spent), "deletes": known(rule.deletes_spent),
            "kept_revisions": known(rule.kept_revisions),
        },
    })
}

fn violation_json(violation: &RuleViolation) -> Json {
    let author = author_json(violation.author.clone().map(Author::from).as_ref());
    let object =
        json!({"limit": violation.limit, "text": violation.text, "refused": violation.refused, "author": author});
    render::with_bytes([("key", &violation.key[..])], object)
}
