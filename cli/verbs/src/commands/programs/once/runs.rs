//! Reads the keys `NAME.slot` and `NAME.last-run` of jobs, and lists the jobs.
//!
//! Invariants:
//! - A run that is older than the slot is not shown. An older library, or one without the right, has run the job since.
//! - Nothing is printed before the last key has arrived, so a failure never looks like a short list.

use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;

use futures::{StreamExt as _, TryStreamExt as _};
use quorate::{Client, KeyValue, Reason};
use serde::Deserialize;
use serde_json::{Value as Json, json};

use crate::failure::Failure;
use crate::output::{Output, note, printable};
use crate::render;

pub const SLOT: &[u8] = b".slot";
pub const LAST_RUN: &[u8] = b".last-run";
const READS_AT_ONCE: usize = 32;

pub struct JobRecords {
    pub slot: Option<i64>,
    pub run: Option<LastRun>,
}

#[derive(Deserialize)]
pub struct LastRun {
    slot: String,
    owner: String,
    /// The holder's key of the lock.
    pub key: String,
    pub began_ms: i64,
    ended_ms: Option<i64>,
    result: String,
    error: Option<String>,
}

impl LastRun {
    async fn read(name: &[u8], client: &Client) -> quorate::Result<Option<Self>> {
        let key = [name, LAST_RUN].concat();
        let parse = |kv: Option<KeyValue>| serde_json::from_slice::<Self>(&kv?.value).ok();
        let first = match parse(client.get(key.clone()).await?.kv) {
            Some(run) if run.result == "running" && run.key.as_bytes().starts_with(name) => run,
            ended => return Ok(ended),
        };
        if client.get(first.key.as_str()).await?.kv.is_some() {
            return Ok(Some(first));
        }
        // The run may have ended between the two reads.
        let mut run = parse(client.get(key).await?.kv);
        if let Some(run) = run.as_mut().filter(|run| run.key == first.key && run.result == "running") {
            "lost".clone_into(&mut run.result);
        }
        Ok(run)
    }

    pub fn slot(&self) -> Option<i64> {
        self.slot.parse().ok()
    }

    pub fn has_failed(&self) -> bool {
        matches!(&*self.result, "failed" | "stopped" | "lost")
    }

    fn result_text(&self) -> String {
        let error = self.error.as_ref().map(|error| format!(": {error}")).unwrap_or_default();
        printable(format!("{}{error}", self.result).as_bytes())
    }
}

impl fmt::Display for LastRun {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (owner, began) = (render::short_value(self.owner.as_bytes()), render::time(self.began_ms));
        write!(f, "{owner} began it at {began} ({})", self.result_text())
    }
}

impl JobRecords {
    pub async fn read(name: &[u8], client: &Client) -> quorate::Result<Self> {
        let slot = read_slot(name, client).await?;
        let run = match LastRun::read(name, client).await {
            Err(error) if matches!(error.reason(), Some(Reason::PermissionDenied | Reason::TooLarge)) => None,
            run => run?,
        };
        Ok(Self { slot, run: run.filter(|run| run.slot() >= slot) })
    }

    fn row(&self, name: &[u8]) -> Vec<String> {
        let cells = self.run.as_ref().map_or_else(
            || [&render::id_text(self.slot), "-", "-", "-", "unknown"].map(str::to_owned),
            |run| {
                let took = run.ended_ms.map(|ended| render::age(Duration::from_millis(ended.abs_diff(run.began_ms))));
                let (slot, owner) = (render::id_text(run.slot()), render::short_value(run.owner.as_bytes()));
                [slot, owner, render::time(run.began_ms), render::id_text(took), run.result_text()]
            },
        );
        [printable(name)].into_iter().chain(cells).collect()
    }

    pub fn json(&self, name: &[u8]) -> Json {
        let run = self.run.as_ref().map(|run| {
            json!({
                "slot": run.slot(), "owner": run.owner, "began_unix_ms": run.began_ms, "ended_unix_ms": run.ended_ms,
                "result": run.result, "error": run.error,
            })
        });
        render::with_bytes([("name", name)], json!({"slot": self.slot, "last_run": run}))
    }
}

pub async fn read_slot(name: &[u8], client: &Client) -> quorate::Result<Option<i64>> {
    Ok(client.get([name, SLOT].concat()).await?.kv.and_then(|kv| kv.value_text().trim().parse().ok()))
}

pub async fn list(prefix: &[u8], client: &Client, output: Output) -> Result<(), Failure> {
    let (mut keys, mut names) = (client.prefix(prefix).keys_only().stream(), BTreeSet::new());
    // The member's advice would be a right on all keys.
    let narrower = |error: quorate::Error| match error.reason() {
        Some(Reason::PermissionDenied) if prefix.is_empty() => Failure::Denied(
            "the caller may not read all keys; give the start of your jobs' names, as in `quorate once --list jobs/`"
                .to_owned(),
        ),
        _ => error.into(),
    };
    while let Some(kv) = keys.try_next().await.map_err(narrower)? {
        names.extend([SLOT, LAST_RUN].into_iter().find_map(|end| kv.key.strip_suffix(end)).map(<[u8]>::to_vec));
    }
    let reads = names.iter().map(async |name| match JobRecords::read(name, client).await {
        // The job has moved to another cluster with its subtree.
        Err(error) if error.reason() == Some(Reason::Rule) => Ok((name, JobRecords { slot: None, run: None })),
        read => read.map(|records| (name, records)),
    });
    let mut jobs: Vec<_> = futures::stream::iter(reads).buffered(READS_AT_ONCE).try_collect().await?;
    jobs.retain(|(_, records)| records.slot.is_some() || records.run.is_some());
    if output.is_json() {
        return output.json(&json!({"jobs": jobs.iter().map(|(name, job)| job.json(name)).collect::<Vec<_>>()}));
    }
    if jobs.is_empty() {
        let filter = if prefix.is_empty() { String::new() } else { format!(" that begins with {}", printable(prefix)) };
        note(&format!("no job{filter} has run"));
        return Ok(());
    }
    let rows: Vec<_> = jobs.iter().map(|(name, job)| job.row(name)).collect();
    output.table(&["NAME", "SLOT", "OWNER", "BEGAN", "TOOK", "RESULT"], &rows)
}
