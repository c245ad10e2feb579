//! `quorate exec`: runs a program with its environment taken from keys, and restarts or signals it when they change.
//!
//! Invariants:
//! - The program sees the keys of one revision.
//! - A running program is only disturbed by a valid environment that differs from the last one.

use std::collections::BTreeSet;
use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt as _;
use std::process::Command;
use std::time::Duration;

use clap::Args;
use quorate::Client;
use rustix::process::Signal;
use serde_json::{Value as Json, json};

use self::variables::{Naming, Variables};
use super::follow::{Pace, Reading, Trouble, tell};
use super::hold::Program;
use crate::connection::Connection;
use crate::failure::Failure;
use crate::output::{Output, printable};
use crate::{candidates, input, render};

mod variables;

pub const EXAMPLES: &str = "\
Each key below PATH becomes a variable: /config/app/db/max-size below /config/app is DB_MAX_SIZE.
A later PATH overrides an earlier one, and keys override inherited variables. quorate leaves out
keys that give no valid name, and names that choose code to run, such as PATH and LD_PRELOAD.

After a change, all processes of the program get SIGTERM, and SIGKILL after --grace. Then the
program starts again. It keeps running unchanged while the cluster is away or the keys are unusable:
none at all, two with the same name, a zero byte, a variable above 128 KiB, or all above 1 MiB.

The program must stay in the foreground. quorate forwards signals, and ends when the program ends.
With --output json, each event is a JSON object on its own line of stderr.

Exit code: that of the program (128 + N if signal N ended it, 126 or 127 if it cannot be started).
Before the first start: 1 if the keys are unusable, 3 if there are none, 5 if the cluster is away.

Examples:
  quorate exec /config/orders -- ./orders --port 8080
  quorate exec /config/common /config/orders --splay 30s -- ./orders
  quorate exec /config/orders --once -- ./migrate        do not follow changes
  quorate exec /config/orders --signal HUP -- ./orders   for a program that reads the keys itself
  quorate exec /config/orders --dry-run                  print the variables";

#[derive(Debug, Args)]
pub struct ExecArgs {
    /// Directories whose keys become variables
    #[arg(required = true, value_name = "PATH", value_parser = input::directory, add = candidates::keys())]
    pub paths: Vec<String>,
    #[command(flatten)]
    pub naming: Naming,
    /// Also run the program if there are no keys
    #[arg(long)]
    pub allow_empty: bool,
    /// After a change, send this signal instead of restarting; the program keeps its old variables
    #[arg(long, value_parser = signal, conflicts_with = "once")]
    pub signal: Option<Signal>,
    /// Read the keys once, and do not follow changes
    #[arg(long)]
    pub once: bool,
    /// Print the variables, and run nothing
    #[arg(long)]
    pub dry_run: bool,
    /// How long the program may take to end before it is killed
    #[arg(long, value_name = "DURATION", value_parser = input::duration, default_value = "10s")]
    pub grace: Duration,
    #[command(flatten)]
    pub pace: Pace,
    /// Program to run, with its arguments
    #[arg(last = true, value_name = "COMMAND", required_unless_present = "dry_run")]
    pub command: Vec<OsString>,
}

pub async fn run(args: ExecArgs, connection: &Connection, output: Output) -> Result<(), Failure> {
    let client = connection.client()?;
    let reading = Reading::new(&client, connection.timeout, !args.once && !args.dry_run);
    let (within, last, warned) = (connection.timeout, Variables::default(), BTreeSet::new());
    let mut source = Source { args: &args, client, within, output, reading, last, warned };
    let mut variables = source.read().await?;
    let Some((name, arguments)) = args.command.split_first().filter(|_| !args.dry_run) else {
        return print(&variables, output);
    };
    source.last = variables.clone();
    let changes = futures::stream::unfold(source, async |mut source| Some((source.next().await, source)));
    tokio::pin!(changes);
    let mut program = Program::new(args.grace, args.signal)?;
    loop {
        let mut command = Command::new(name);
        command.args(arguments).envs(variables.iter().map(|(name, kv)| (name, OsStr::from_bytes(&kv.value))));
        match program.run(command, &mut changes).await? {
            Some(next) => variables = next,
            None => return Ok(()),
        }
    }
}

/// Follows the keys of the environment.
struct Source<'a> {
    args: &'a ExecArgs,
    client: Client,
    within: Duration,
    output: Output,
    reading: Reading,
    last: Variables,
    /// The warnings of the last read, which are not repeated.
    warned: BTreeSet<String>,
}

impl Source<'_> {
    /// Waits for a usable environment that differs from the last one.
    async fn next(&mut self) -> Variables {
        let mut trouble = Trouble::new(self.output);
        loop {
            self.reading.settled(self.args.pace, &trouble).await;
            self.reading = Reading::new(&self.client, self.within, true);
            match self.read().await {
                Err(failure) => trouble.failed(&failure, "the program keeps running with its old variables"),
                Ok(variables) => {
                    trouble.succeeded();
                    let changed = variables.differences(&self.last);
                    if !changed.is_empty() {
                        self.announce(&changed);
                        self.last = variables.clone();
                        return variables;
                    }
                }
            }
        }
    }

    async fn read(&mut self) -> Result<Variables, Failure> {
        let (mut variables, mut warnings, mut has_keys) = (Variables::default(), BTreeSet::new(), false);
        for path in &self.args.paths {
            let kvs = self.reading.tree(path).await?;
            has_keys |= !kvs.is_empty();
            if kvs.is_empty() && self.args.paths.len() > 1 {
                warnings.insert(format!("there are no keys below {path}"));
            }
            warnings.extend(variables.add(path, kvs, &self.args.naming)?);
        }
        if !has_keys && !self.args.allow_empty {
            let paths = self.args.paths.join(" and ");
            return Err(Failure::NotFound(format!("there are no keys below {paths} (see --allow-empty)")));
        }
        for warning in warnings.difference(&self.warned) {
            tell(self.output, warning, &json!({"event": "warning", "warning": warning}));
        }
        self.warned = warnings;
        variables.check()?;
        Ok(variables)
    }

    /// The message has no values, because they may be secrets.
    fn announce(&self, changed: &[String]) {
        const NAMES_SHOWN: usize = 8;
        let (event, action) =
            if self.args.signal.is_some() { ("signal", "signalling") } else { ("restart", "restarting") };
        let shown = changed[..changed.len().min(NAMES_SHOWN)].join(", ");
        let more = if changed.len() > NAMES_SHOWN { " and others" } else { "" };
        let event = json!({"event": event, "changed": changed, "revision": self.reading.revision()});
        tell(self.output, &format!("{shown}{more} changed; {action} the program"), &event);
    }
}

fn print(variables: &Variables, output: Output) -> Result<(), Failure> {
    if output.is_json() {
        let json_of = |(name, kv): (&String, &quorate::KeyValue)| {
            render::with_bytes([("key", &kv.key[..]), ("value", &kv.value[..])], json!({"name": name}))
        };
        return output.json(&json!({"variables": variables.iter().map(json_of).collect::<Vec<Json>>()}));
    }
    variables.iter().try_for_each(|(name, kv)| output.line(&format!("{name}={}", printable(&kv.value))))
}

/// Parses `HUP`, `sighup` or `1`.
fn signal(text: &str) -> Result<Signal, String> {
    let name = text.to_ascii_uppercase();
    let name = format!("SIG{}", name.strip_prefix("SIG").unwrap_or(&name));
    let number = text.parse().ok().or_else(|| name.parse::<nix::sys::signal::Signal>().ok().map(|known| known as i32));
    number.and_then(Signal::from_named_raw).ok_or_else(|| "name a signal, such as HUP or USR1".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_signal_is_named_as_for_kill() {
        for text in ["HUP", "SIGHUP", "sighup", "1"] {
            assert_eq!(signal(text), Ok(Signal::HUP));
        }
        assert!(signal("RELOAD").is_err() && signal("0").is_err() && signal("").is_err());
    }
}
