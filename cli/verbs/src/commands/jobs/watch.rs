//! `quorate watch`: prints changes as they happen, or runs a command for them.
//!
//! Invariants:
//! - Each event is one line, which is flushed at once.
//! - Each change is printed exactly once, even if connections break or members fail.

use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt as _;
use std::time::Duration;

use bytes::Bytes;
use clap::Args;
use futures::StreamExt;
use quorate::{Client, Event, EventKind, Revision, Watch, WatchStream};
use serde_json::{Value as Json, json};

use crate::candidates;
use crate::failure::Failure;
use crate::input;
use crate::output::{Output, Style, note, printable};
use crate::render::{self, short_value};
use crate::shared::running::SOON;

mod command;

pub use command::run as run_command;

pub const EXAMPLES: &str = "\
Runs until Ctrl-C (exit code 130). If a member fails, the watch continues at another one and misses no change.
If the cluster is emptied or restored from a snapshot, the watch ends with a message (exit code 1).
With --output json, each event is a JSON object on its own line.

COMMAND runs once for each revision, one run after the other. Its stdin has all events of the revision
as lines of JSON. QUORATE_WATCH_REVISION and QUORATE_WATCH_COUNT have the revision and the number of its
events. QUORATE_WATCH_EVENT (put or delete), QUORATE_WATCH_KEY, QUORATE_WATCH_VALUE and, with --previous,
QUORATE_WATCH_PREVIOUS describe the first event. A value with a zero byte or above 64 KiB is only on stdin.
If COMMAND fails, the watch ends with its exit code (124 after --command-timeout). With --output json,
each run adds a JSON object to stderr.

Examples:
  quorate watch /config/db/url
  quorate watch --subtree /config
  quorate watch --subtree / --from 1                  all changes since the beginning, and new ones
  quorate watch --children /services/web --count 1    wait for one change
  quorate watch --prefix user: --previous             keys that start with user:, with previous values
  quorate watch --prefix ''                           all keys, including those that are not paths
  quorate watch --subtree /config -- ./changed.sh     run a command for each revision";

#[derive(Debug, Args)]
#[expect(clippy::struct_excessive_bools, reason = "each is a flag of the command line")]
pub struct WatchArgs {
    /// Key to watch, or a path with --children or --subtree
    #[arg(value_parser = input::prefix_parser(), add = candidates::keys(), required_unless_present = "command")]
    key: Option<Bytes>,
    /// Watch the direct children of the path
    #[arg(long, group = "scope")]
    pub children: bool,
    /// Watch the path and everything below it; / for all paths
    #[arg(long, group = "scope")]
    pub subtree: bool,
    /// Watch all keys that start with KEY
    #[arg(long, group = "scope")]
    pub prefix: bool,
    /// Begin with the changes of this revision
    #[arg(long, value_name = "REVISION", value_parser = clap::value_parser!(i64).range(1..))]
    pub from: Option<i64>,
    /// Also print previous values
    #[arg(long, visible_alias = "prev")]
    pub previous: bool,
    /// Leave out puts
    #[arg(long, conflicts_with = "no_deletes")]
    pub no_puts: bool,
    /// Leave out deletes
    #[arg(long)]
    pub no_deletes: bool,
    /// End after this many events, and the other events of the last revision
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u64).range(1..))]
    pub count: Option<u64>,
    /// Go on with the next revision if COMMAND fails
    #[arg(long, requires_all = ["key", "command"])]
    pub keep_going: bool,
    /// End COMMAND after this time, and count it as failed
    #[arg(long, value_name = "DURATION", value_parser = input::duration, requires_all = ["key", "command"])]
    pub command_timeout: Option<Duration>,
    /// Command to run for each revision, instead of printing its events
    #[arg(last = true, value_name = "COMMAND")]
    command: Vec<OsString>,
}

impl WatchArgs {
    pub fn has_command(&self) -> bool {
        self.key.is_some() && !self.command.is_empty()
    }

    /// In `watch -- KEY`, the two dashes only end the flags, as they do for other verbs.
    fn key(&self) -> Result<Bytes, Failure> {
        match (&self.key, &self.command[..]) {
            (Some(key), _) => Ok(key.clone()),
            (None, [key]) => Ok(Bytes::copy_from_slice(key.as_bytes())),
            (None, _) => Err(Failure::Usage("the key is missing; write `quorate watch KEY -- COMMAND`".to_owned())),
        }
    }
}

pub async fn run(args: WatchArgs, client: &Client, output: Output) -> Result<(), Failure> {
    let mut left = args.count;
    let mut stream = start(&args, client, output).await?;
    while let Some(changes) = stream.next().await {
        // A script continues with `--from` and the next revision, so it must get the whole last one.
        for events in changes?.events.chunk_by(|one, next| one.kv.mod_revision == next.kv.mod_revision) {
            events.iter().try_for_each(|event| print(event, output))?;
            left = left.map(|left| left.saturating_sub(events.len() as u64));
            if left == Some(0) {
                return Ok(());
            }
        }
    }
    Err(Failure::Failed("the watch ended by itself".to_owned()))
}

async fn start(args: &WatchArgs, client: &Client, output: Output) -> Result<WatchStream, Failure> {
    let stream = builder(args, client)?.start().await?;
    if let (Some(from), false) = (args.from, output.is_json()) {
        note_if_future(from, client).await?;
    }
    if !(args.prefix || args.children || args.subtree || output.is_json()) {
        let key = args.key()?;
        // The note is not worth a wait for a quorum.
        if tokio::time::timeout(SOON, is_only_directory(&key, client)).await == Ok(true) {
            note(&format!("{} has no value, it is a directory; --subtree watches the keys below it", printable(&key)));
        }
    }
    Ok(stream)
}

async fn is_only_directory(key: &[u8], client: &Client) -> bool {
    let Some(path) = std::str::from_utf8(key).ok().filter(|text| text.starts_with('/')) else { return false };
    // `stat` may need more rights than the watch, and a refusal is audited. So it comes last.
    client.get(path).await.is_ok_and(|found| found.kv.is_none())
        && client
            .stat(input::without_slash(path))
            .await
            .is_ok_and(|stat| stat.directory.is_some_and(|directory| directory.children > 0))
}

/// Warns about a revision that is still far away, for example one from before the cluster was emptied.
async fn note_if_future(from: i64, client: &Client) -> Result<(), Failure> {
    // This call needs no right to any key.
    let newest = client.members().await?.header.revision.get();
    if from > newest + 1 {
        note(&format!("changes are shown from revision {from} on; the newest revision is {newest}"));
    }
    Ok(())
}

fn builder(args: &WatchArgs, client: &Client) -> Result<Watch, Failure> {
    let key = &args.key()?;
    let mut watch = if args.prefix {
        client.watch(key).prefix()
    } else if args.children {
        client.watch(directory(key)?).children()
    } else if args.subtree {
        client.watch(directory(key)?).subtree()
    } else {
        client.watch(input::key(key)?)
    };
    if let Some(revision) = args.from {
        watch = watch.from(Revision(revision));
    }
    if args.previous {
        watch = watch.previous();
    }
    if args.no_puts {
        watch = watch.no_puts();
    }
    if args.no_deletes {
        watch = watch.no_deletes();
    }
    Ok(watch)
}

fn directory(name: &[u8]) -> Result<String, Failure> {
    let not_a_path = |_| Failure::Usage(format!("{} is not a path", printable(name)));
    input::directory(std::str::from_utf8(name).map_err(not_a_path)?).map_err(Failure::Usage)
}

fn print(event: &Event, output: Output) -> Result<(), Failure> {
    if output.is_json() { output.json_line(&json_of(event)) } else { output.line(&line_of(event, output)) }
}

pub fn line_of(event: &Event, output: Output) -> String {
    let key = printable(&event.kv.key);
    let before = match &event.previous {
        Some(previous) => format!(" (before: {})", short_value(&previous.value)),
        None => String::new(),
    };
    let revision = output.paint.paint(Style::Dim, &format!("{:>6}", event.kv.mod_revision.get()));
    match event.kind {
        EventKind::Put => {
            let put = output.paint.paint(Style::Green, "put   ");
            format!("{revision}  {put}  {key} = {}{before}", short_value(&event.kv.value))
        }
        EventKind::Delete => {
            let delete = output.paint.paint(Style::Red, "delete");
            let why = if event.lease_ended { " (its lease ended)" } else { "" };
            format!("{revision}  {delete}  {key}{why}{before}")
        }
    }
}

fn json_of(event: &Event) -> Json {
    let previous = event.previous.as_ref().map(|kv| render::key_value(kv, true));
    match event.kind {
        EventKind::Put => json!({"event": "put", "kv": render::key_value(&event.kv, true), "previous": previous}),
        EventKind::Delete => {
            let revision = event.kv.mod_revision.get();
            let kv = render::with_bytes([("key", &event.kv.key[..])], json!({"mod_revision": revision}));
            json!({"event": "delete", "kv": kv, "lease_ended": event.lease_ended, "previous": previous})
        }
    }
}
