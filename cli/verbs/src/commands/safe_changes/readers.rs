//! `quorate readers`: shows which program has which version of a subtree, and why it has refused one.

use std::collections::{BTreeMap, BTreeSet};

use clap::Args;
use quorate::rules::{ListedReader, Presence, Readers, Rollout};
use quorate::{Author, Client};
use serde_json::{Value as Json, json};

use crate::failure::Failure;
use crate::output::{Output, note, printable};
use crate::shared::authors::{author_json, byline};
use crate::shared::writer::subtree::counted;
use crate::{candidates, input};

pub const EXAMPLES: &str = "\
A reader is a typed configuration of a library, `quorate exec` or `quorate render`. QUORATE_READER names it.
PROGRAM comes from QUORATE_PROGRAM, or else from the name or the executable. A rollout tries each program.
REVISION is the one at which it has read its last valid value. Other watchers have no name, and report nothing.

Examples:
  quorate readers /config/orders
  quorate readers / --output json";

#[derive(Debug, Args)]
pub struct ReadersArgs {
    /// Path of the subtree, or /
    #[arg(value_parser = input::directory, default_value = "/", add = candidates::keys())]
    path: String,
}

pub async fn run(ReadersArgs { path }: ReadersArgs, client: &Client, output: Output) -> Result<(), Failure> {
    let Readers { readers, watchers, watcher_count, missing, rollouts, .. } = client.readers(&path).await?;
    if output.is_json() {
        let watchers = watchers.iter().map(|it| json!({"address": it.address, "api": it.api, "revision": it.revision}));
        return output.json(&json!({
            "path": path, "readers": readers.iter().map(reader_json).collect::<Json>(),
            "watchers": watchers.collect::<Json>(), "watcher_count": watcher_count, "missing": missing,
            "rollouts": rollouts.iter().map(rollout_json).collect::<Json>(), "warnings": shared_names(&readers),
        }));
    }
    let unnamed = watchers.iter().map(|it| {
        let (revision, state) = (it.revision.to_string(), format!("sent ({})", it.api));
        ["-", &it.address, "-", &revision, &state, "-"].map(str::to_owned).to_vec()
    });
    let rows: Vec<_> = readers.iter().map(row).chain(unnamed).collect();
    output.table(&["READER", "ADDRESS", "PATH", "REVISION", "STATE", "PROGRAM"], &rows)?;
    for warning in shared_names(&readers) {
        note(&warning);
    }
    for Rollout { path, author, step, readers, .. } in rollouts {
        let (by, readers) = (byline(author.map(Author::from).as_ref()), counted(readers.len(), "reader"));
        note(&printable(format!("a rollout of {path} is at step {step}, with {readers}, begun{by}").as_bytes()));
    }
    if let Some(more @ 1..) = usize::try_from(watcher_count).ok().map(|all| all.saturating_sub(watchers.len())) {
        note(&format!("not listed: {}, such as those of ZooKeeper's clients", counted(more, "other watcher")));
    }
    for member in missing {
        note(&format!("the readers of a member are missing: {member}"));
    }
    Ok(())
}

/// One warning for each name under which several processes take candidates.
pub fn shared_names(readers: &[ListedReader]) -> Vec<String> {
    // One process may read several paths, with a session for each. So only the sessions of one path are compared.
    let mut by_name = BTreeMap::<&str, (BTreeSet<_>, BTreeMap<&str, BTreeSet<u64>>)>::new();
    let present = || readers.iter().filter(|reader| reader.presence() == Presence::Present);
    // Only `exec` has a splay. The processes of its program share its name on purpose.
    let states = present().filter_map(|reader| reader.state.as_ref());
    let of_exec: BTreeSet<_> = states.filter(|state| state.splay_ms > 0).map(|state| &state.name).collect();
    for reader in present() {
        let Some(state) = reader.state.as_ref().filter(|state| !state.passive) else { continue };
        if state.splay_ms == 0 && of_exec.contains(&state.name) {
            continue;
        }
        let (origins, sessions) = by_name.entry(&state.name).or_default();
        origins.insert((&reader.address, &state.executable));
        // A default name has the id of its process.
        if !state.has_default_name {
            sessions.entry(&state.path).or_default().insert(state.session);
        }
    }
    let warnings = by_name.into_iter().filter_map(|(name, (origins, sessions))| {
        let count = sessions.values().map(BTreeSet::len).fold(origins.len(), usize::max);
        let effect = "so they count as one reader and get a candidate together; give each its own QUORATE_READER";
        (count > 1).then(|| format!("{count} processes have the name {}, {effect}", printable(name.as_bytes())))
    });
    warnings.collect()
}

fn row(reader: &ListedReader) -> Vec<String> {
    let state = reader.state.clone().unwrap_or_default();
    let verdict = match reader.presence() {
        Presence::Broken | Presence::Left if !state.candidate_fault.is_empty() => {
            format!("refused the candidate, and has gone: {}", state.candidate_fault)
        }
        Presence::Broken => "lost its connection while it had the candidate".to_owned(),
        Presence::Left => "has left while it had the candidate".to_owned(),
        Presence::Present if !state.candidate_fault.is_empty() => {
            format!("refused the candidate: {}", state.candidate_fault)
        }
        Presence::Present if state.candidate_id != 0 => "has the candidate".to_owned(),
        Presence::Present if state.refused_revision != 0 => {
            format!("refused {}: {}", state.refused_revision, state.fault)
        }
        Presence::Present if state.revision == 0 => "has no value".to_owned(),
        Presence::Present => "accepted".to_owned(),
    };
    let program = if reader.program.is_empty() { "-" } else { &reader.program }.to_owned();
    let cells = [state.name, reader.address.clone(), state.path, state.revision.to_string(), verdict, program];
    cells.iter().map(|cell| printable(cell.as_bytes())).collect()
}

fn reader_json(reader: &ListedReader) -> Json {
    let state = reader.state.clone().unwrap_or_default();
    let refused =
        (state.refused_revision != 0).then(|| json!({"revision": state.refused_revision, "fault": state.fault}));
    let fault = Some(&state.candidate_fault).filter(|fault| !fault.is_empty());
    json!({
        "name": state.name, "address": reader.address, "path": state.path, "revision": state.revision, "refused": refused,
        "candidate": (state.candidate_id != 0).then(|| json!({"id": state.candidate_id, "fault": fault})),
        "takes_candidates": !state.passive, "presence": reader.presence().as_str_name().to_lowercase(),
        "program": reader.program,
    })
}

fn rollout_json(rollout: &Rollout) -> Json {
    json!({
        "path": rollout.path, "candidate_id": rollout.candidate_id, "step": rollout.step, "readers": rollout.readers,
        "lease": crate::render::lease(quorate::LeaseId::new(rollout.lease_id)), "edits": rollout.edits,
        "author": author_json(rollout.author.clone().map(Author::from).as_ref()),
    })
}

#[cfg(test)]
mod tests {
    use quorate::rules::ReaderState;

    use super::*;

    #[test]
    fn only_another_process_shares_a_name() {
        let reader = |session, path: &str, address: &str, presence: Presence| ListedReader {
            state: Some(ReaderState { name: "orders".into(), path: path.into(), session, ..Default::default() }),
            address: address.into(),
            presence: presence.into(),
            ..Default::default()
        };
        for (second, count) in [
            (reader(2, "/a", "here", Presence::Present), 1),
            (reader(2, "/b", "there", Presence::Present), 1),
            (reader(2, "/b", "here", Presence::Present), 0),
            (reader(1, "/a", "here", Presence::Present), 0),
            (reader(2, "/a", "there", Presence::Left), 0),
        ] {
            let warnings = shared_names(&[reader(1, "/a", "here", Presence::Present), second.clone()]);
            assert_eq!(warnings.len(), count, "{second:?}");
            assert!(warnings.iter().all(|it| it.starts_with("2 processes have the name orders,")));
        }
    }
}
