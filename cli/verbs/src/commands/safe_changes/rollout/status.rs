//! `quorate rollout status` and `abort`: show and end the rollouts that other commands run.

use std::collections::BTreeSet;

use quorate::rules::{ListedReader, Presence, Rollout, RolloutChange};
use quorate::{Author, Client, LeaseId, Reason};
use serde_json::{Value as Json, json};

use crate::commands::history::log::verdict_text;
use crate::failure::Failure;
use crate::output::{self, Output, Style, printable};
use crate::render;
use crate::shared::authors::{author_json, byline};
use crate::shared::writer::changes::value_diff;
use crate::shared::writer::values::{ValuesArgs, note_hidden_values};

/// Lists the rollouts at, below and above a path.
pub async fn status(path: &str, values: ValuesArgs, client: &Client, output: Output) -> Result<(), Failure> {
    let with_values = values.are_shown(output);
    let (rollouts, mut documents) = (client.rollouts(path).await?, Vec::new());
    for rollout in &rollouts {
        let found = client.readers(&rollout.path).await?;
        let readers = reader_rows(rollout, &found.readers);
        if output.is_json() {
            documents.push(rollout_json(rollout, &readers, with_values));
        } else {
            print_rollout(rollout, &readers, with_values, output)?;
        }
        for member in &found.missing {
            output::note(&format!("the readers of a member are missing: {}", printable(member.as_bytes())));
        }
    }
    if output.is_json() {
        output.json(&json!({"path": path, "rollouts": documents, "values_hidden": !with_values}))?;
    } else if rollouts.is_empty() {
        output.line(&format!("no rollout runs at, above or below {path}"))?;
    } else if !with_values {
        note_hidden_values();
    }
    Ok(())
}

/// Ends the rollout of exactly this path.
pub async fn abort(path: &str, note: &str, client: &Client, output: Output) -> Result<(), Failure> {
    match client.abort_rollout(path, 0, note).await {
        Ok(()) => output.either(
            || format!("the rollout of {path} is aborted, and its readers go back"),
            || json!({"path": path, "aborted": true}),
        ),
        Err(error) if error.reason() == Some(Reason::Precondition) => {
            Err(Failure::NotFound(format!("no rollout has the path {path}; `quorate rollout status` lists the paths")))
        }
        Err(error) => Err(error.into()),
    }
}

/// The verdict of a rollout that has just ended. `None`: the log does not have it, or cannot be read.
pub async fn why_ended(path: &str, candidate_id: u64, client: &Client) -> Option<String> {
    let page = client.log(path).events().await.ok()?;
    page.events.iter().find(|event| event.candidate_id == candidate_id).and_then(verdict_text)
}

#[derive(Default)]
struct ReaderRow<'a> {
    name: &'a str,
    program: &'a str,
    address: &'a str,
    state: &'static str,
    fault: &'a str,
}

/// The readers that the members list, and the chosen ones that they lack, by program and name.
fn reader_rows<'a>(rollout: &'a Rollout, listed: &'a [ListedReader]) -> Vec<ReaderRow<'a>> {
    let chosen: BTreeSet<&str> = rollout.readers.iter().map(String::as_str).collect();
    let (mut unlisted, mut rows) = (chosen.clone(), Vec::new());
    for (reader, report) in listed.iter().filter_map(|reader| Some((reader, reader.state.as_ref()?))) {
        let (name, has_judged) = (report.name.as_str(), report.candidate_id == rollout.candidate_id);
        let fault = if has_judged { report.candidate_fault.as_str() } else { "" };
        let state = match reader.presence() {
            _ if !fault.is_empty() => "refused",
            Presence::Present if has_judged => "accepted",
            Presence::Present if report.passive => "passive",
            Presence::Present if chosen.contains(name) => "offered",
            Presence::Present => "waiting",
            _ if has_judged => "gone",
            _ => continue,
        };
        unlisted.remove(name);
        rows.push(ReaderRow { name, program: &reader.program, address: &reader.address, state, fault });
    }
    rows.extend(unlisted.into_iter().map(|name| ReaderRow { name, state: "unlisted", ..ReaderRow::default() }));
    rows.sort_by_key(|row| (row.program, row.name));
    rows
}

fn print_rollout(
    rollout: &Rollout,
    readers: &[ReaderRow<'_>],
    with_values: bool,
    output: Output,
) -> Result<(), Failure> {
    let author = rollout.author.clone().map(Author::from);
    let (time, by) = (render::time(author.as_ref().map_or(0, |it| it.made_unix_ms)), byline(author.as_ref()));
    let [path, step] = [&rollout.path, &rollout.step].map(|text| printable(text.as_bytes()));
    output.line(&output.paint.paint(Style::Bold, &format!("{path} is at step {step}, begun at {time}{by}")))?;
    let cells = |row: &ReaderRow<'_>| {
        let state = if row.fault.is_empty() { row.state.to_owned() } else { format!("{}: {}", row.state, row.fault) };
        let texts = [row.name, row.program, row.address, state.as_str()];
        Vec::from(texts.map(|text| if text.is_empty() { "-".to_owned() } else { printable(text.as_bytes()) }))
    };
    output.table(&["READER", "PROGRAM", "ADDRESS", "STATE"], &readers.iter().map(cells).collect::<Vec<_>>())?;
    for change in &rollout.changes {
        output.line(&format!("{} {}", sign_and_name(change).0, printable(&change.key)))?;
        if with_values && change.before != change.after {
            output.line(&value_diff(change.before.as_deref(), change.after.as_deref(), output.paint))?;
        }
    }
    if rollout.changes_omitted {
        let (shown, all) = (rollout.changes.len(), rollout.edits);
        output::note(&format!(
            "the answer has room for {shown} of {all} changes; ask for {path} alone to see the most"
        ));
    }
    Ok(())
}

/// The marks of `quorate log`.
fn sign_and_name(change: &RolloutChange) -> (char, &'static str) {
    match (&change.before, &change.after) {
        (_, None) => ('-', "deleted"),
        (None, _) => ('+', "created"),
        _ => ('~', "changed"),
    }
}

fn rollout_json(rollout: &Rollout, readers: &[ReaderRow<'_>], with_values: bool) -> Json {
    let reader = |row: &ReaderRow<'_>| {
        let [program, address, fault] = [row.program, row.address, row.fault].map(|it| (!it.is_empty()).then_some(it));
        json!({"name": row.name, "program": program, "address": address, "state": row.state, "fault": fault})
    };
    let change = |it: &RolloutChange| {
        let values = [("before", it.before.as_deref()), ("after", it.after.as_deref())];
        let shown = values.into_iter().filter(|_| with_values).filter_map(|(name, bytes)| Some((name, bytes?)));
        render::with_bytes(shown.chain([("key", &it.key[..])]), json!({"change": sign_and_name(it).1}))
    };
    json!({
        "path": rollout.path, "candidate_id": rollout.candidate_id, "step": rollout.step, "edits": rollout.edits,
        "lease": render::lease(LeaseId::new(rollout.lease_id)),
        "author": author_json(rollout.author.clone().map(Author::from).as_ref()),
        "readers": readers.iter().map(reader).collect::<Json>(),
        "changes": rollout.changes.iter().map(change).collect::<Json>(), "changes_omitted": rollout.changes_omitted,
    })
}
