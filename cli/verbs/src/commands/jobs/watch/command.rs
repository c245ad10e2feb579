//! `quorate watch … -- COMMAND`: runs a command for each revision.
//!
//! Invariants:
//! - The runs follow each other in the order of the revisions. A slow command delays changes, but misses none.
//! - Keys and values reach the command only in variables and on stdin. A variable is complete or not set.

use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io::{self, BufWriter, Seek as _, Write as _};
use std::os::unix::ffi::OsStrExt as _;
use std::process::Command;

use futures::StreamExt as _;
use quorate::{Event, EventKind};
use serde_json::json;

use super::{WatchArgs, json_of, start};
use crate::connection::Connection;
use crate::failure::Failure;
use crate::output::Output;
use crate::platform::platform;
use crate::shared::follow::tell;
use crate::shared::hold::Hooks;
use crate::signals;

/// A longer value is only on stdin. Linux refuses to start a program with a variable above 128 KiB.
const VARIABLE_BYTES_MAX: usize = 64 << 10;

pub async fn run(args: WatchArgs, connection: &Connection, output: Output) -> Result<(), Failure> {
    let client = connection.client()?;
    let mut hooks = Hooks::new(&signals::ending(), args.command_timeout)?;
    let mut stream = hooks.between(start(&args, &client, output)).await??;
    let (mut left, mut result) = (args.count, Ok(()));
    while let Some(changes) = hooks.between(stream.next()).await? {
        let changes = changes?;
        let Some(first) = changes.events.first() else { continue };
        let revision = first.kv.mod_revision.get();
        let mut command = command(&args.command, first, changes.events.len());
        let stdin =
            stdin(&changes.events).map_err(|error| Failure::io("cannot prepare the command's stdin", &error))?;
        command.envs(connection.environment()).stdin(stdin);
        let interrupted = |_: &Failure| {
            let text =
                format!("the command for revision {revision} was interrupted; --from {revision} continues there");
            tell(output, &text, &json!({"event": "interrupted", "revision": revision}));
        };
        let failure = hooks.run(command).await.inspect_err(interrupted)?.err();
        let code = failure.as_ref().map_or(0, |failure| failure.code);
        let event = json!({"event": "ran", "revision": revision, "events": changes.events.len(), "exit_code": code});
        if let Some(failure) = failure {
            let next = if args.keep_going { String::new() } else { format!("; --from {revision} continues there") };
            tell(output, &format!("the command for revision {revision} {}{next}", failure.text), &event);
            result = Err(Failure::Command(code));
        } else if output.is_json() {
            tell(output, "", &event);
        }
        left = left.map(|left| left.saturating_sub(changes.events.len() as u64));
        if left == Some(0) || (result.is_err() && !args.keep_going) {
            return result;
        }
    }
    Err(Failure::Failed("the watch ended by itself".to_owned()))
}

fn command(words: &[OsString], first: &Event, count: usize) -> Command {
    let mut words = words.iter();
    let mut command = Command::new(words.next().map_or(OsStr::new(""), OsString::as_os_str));
    let is_put = first.kind == EventKind::Put;
    command
        .args(words)
        .env("QUORATE_WATCH_REVISION", first.kv.mod_revision.get().to_string())
        .env("QUORATE_WATCH_COUNT", count.to_string())
        .env("QUORATE_WATCH_EVENT", if is_put { "put" } else { "delete" });
    let data = [
        ("QUORATE_WATCH_KEY", Some(&first.kv.key)),
        ("QUORATE_WATCH_VALUE", is_put.then_some(&first.kv.value)),
        ("QUORATE_WATCH_PREVIOUS", first.previous.as_ref().map(|kv| &kv.value)),
    ];
    for (name, bytes) in data {
        match bytes.filter(|bytes| bytes.len() <= VARIABLE_BYTES_MAX && !bytes.contains(&0)) {
            Some(bytes) => command.env(name, OsStr::from_bytes(bytes)),
            None => command.env_remove(name),
        };
    }
    command
}

/// The events as a file. Unlike a pipe, it does not block if the command never reads it.
fn stdin(events: &[Event]) -> io::Result<File> {
    let mut lines = BufWriter::new(platform().nameless_file()?);
    events.iter().try_for_each(|event| writeln!(lines, "{}", json_of(event)))?;
    let mut file = lines.into_inner()?;
    file.rewind()?;
    Ok(file)
}
