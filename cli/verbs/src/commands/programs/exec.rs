//! `quorate exec`: runs a program with its environment taken from keys, and restarts or signals it when they change.
//!
//! Invariants:
//! - The program sees the keys of one revision.
//! - The splay delays a candidate and its end like any change. The first start never waits, and has no candidate.
//! - The keys are read after the end of a candidate. So a candidate that was written causes no second restart.
//!   That also holds if a later change has made the keys unusable meanwhile.
//! - A running program is only disturbed by a valid environment that differs from the last one. Plain values are compared, so
//!   sealing a value again disturbs nothing.
//! - Only the program gets the plain value of a sealed one.
//! - A reader in the program inherits the name of this one. So a rollout gives the candidate to both, and counts them once.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt as _;
use std::process::Command;
use std::rc::Rc;
use std::time::Duration;

use clap::Args;
use quorate::{Candidate, Client, KeyValue, Reader, Revision, Tree};
use rustix::process::Signal;
use serde_json::{Value as Json, json};
use tokio::sync::watch;

use self::executable::executable_of;
use self::variables::{Naming, Variables};
use crate::connection::Connection;
use crate::failure::Failure;
use crate::output::{Output, printable};
use crate::sealing::{IDENTITY_VARIABLE, IdentityArgs, Opener, masked};
use crate::shared::follow::{Pace, Reading, Trouble, candidate_changed, tell};
use crate::shared::hold::Program;
use crate::{candidates, input, render};

mod executable;
mod variables;

/// After a candidate has come or gone, a read of the keys has this long.
const URGENT_READ_WITHIN: Duration = Duration::from_secs(1);

pub const EXAMPLES: &str = "\
Each key below PATH becomes a variable: /config/app/db/max-size below /config/app is DB_MAX_SIZE.
A later PATH overrides an earlier one, and keys override inherited variables. quorate leaves out
keys that give no valid name, and names that choose code to run, a proxy or whom to trust, such as
PATH, LD_PRELOAD and HTTPS_PROXY.

After a change, all processes of the program get SIGTERM, and SIGKILL after --grace. Then the
program starts again. It keeps running unchanged while the cluster is away or the keys are unusable:
none at all, two with the same name, a zero byte, a variable above 128 KiB, or all above 1 MiB.
Sealed values are unusable too, unless --identity opens them. --dry-run never prints their plain values.

The program takes part in `quorate rollout`, unless --signal is given. QUORATE_READER names the
reader, and QUORATE_PROGRAM its program. A library in the program is part of the same reader.
--splay also delays a candidate, and the way back.
A program that ends by itself while it has a candidate has refused it, even with the code 0.
The program must stay in the foreground. quorate forwards signals, and ends when the program ends.
With --output json, each event is a JSON object on its own line of stderr.

Exit code: that of the program (128 + N if signal N ended it, 126 or 127 if it cannot be started).
Before the first start: 1 if the keys are unusable, 3 if there are none, 5 if the cluster is away.

Examples:
  quorate exec /config/orders -- ./orders --port 8080
  quorate exec /config/common /config/orders --splay 30s -- ./orders
  quorate exec /config/orders --identity orders.key -- ./orders
  quorate exec /config/orders --once -- ./migrate        do not follow changes
  quorate exec /config/orders --signal HUP -- ./orders   for a program that reads the keys itself
  quorate exec /config/orders --dry-run                  print the variables";

/// Tells a library in the program that the sealed values of these directories are in variables.
const OPENED_PATHS_VARIABLE: &str = "QUORATE_OPENED_PATHS";

#[derive(Debug, Args)]
pub struct ExecArgs {
    /// Directories whose keys become variables
    #[arg(required = true, value_name = "PATH", value_parser = input::directory, add = candidates::keys())]
    pub paths: Vec<String>,
    #[command(flatten)]
    pub naming: Naming,
    #[command(flatten)]
    pub identity: IdentityArgs,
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
    let (client, opener) = (connection.client()?, args.identity.read()?);
    let reading = Reading::new(&client, connection.timeout, !args.once && !args.dry_run);
    let (within, last, warned) = (connection.timeout, Variables::default(), BTreeSet::new());
    let (usable, readers) = (UsableKeys::default(), Vec::new());
    let opened_paths = opener.has_identity().then(|| (OPENED_PATHS_VARIABLE, args.paths.join("\n")));
    let mut source =
        Source { args: &args, client: client.clone(), opener, within, output, reading, usable, readers, last, warned };
    let mut run = Run { variables: source.read().await?, candidates: Vec::new() };
    let Some((name, arguments)) = args.command.split_first().filter(|_| !args.dry_run) else {
        return print(&run.variables, output);
    };
    source.last = run.variables.clone();
    source.start_readers()?;
    let readers: Vec<_> = source.readers.iter().map(|(reader, _)| Rc::clone(reader)).collect();
    let has_failed = Cell::new(false);
    let refuse = |fault: &str| {
        has_failed.set(true);
        for reader in &readers {
            reader.refuse(fault);
        }
    };
    let on_fault = (!args.once && args.signal.is_none()).then_some(&refuse);
    let changes = futures::stream::unfold(source, async |mut source| Some((source.next().await, source)));
    tokio::pin!(changes);
    let mut program = Program::new(args.grace, args.signal)?;
    loop {
        let mut command = Command::new(name);
        command.envs(connection.environment()).env_remove(IDENTITY_VARIABLE).envs(opened_paths.clone());
        command.envs(readers.first().filter(|_| on_fault.is_some()).map(|reader| ("QUORATE_READER", reader.name())));
        command.args(arguments).envs(run.variables.iter().map(|(name, kv)| (name, OsStr::from_bytes(&kv.value))));
        run.report();
        run = match program.run(command, &mut changes, on_fault).await {
            Ok(Some(next)) => next,
            ended => {
                // Closing waits until the member knows how the program has ended.
                if program.is_ending || has_failed.get() {
                    client.close().await;
                }
                return ended.map(drop);
            }
        };
    }
}

/// The environment of one run of the program, and the candidates that it has.
struct Run {
    variables: Variables,
    candidates: Vec<(Rc<Reader>, Option<Candidate>)>,
}

impl Run {
    fn report(&self) {
        self.candidates.iter().for_each(|(reader, candidate)| reader.report_candidate(candidate.as_ref(), None));
    }
}

/// The last usable keys.
#[derive(Default)]
struct UsableKeys {
    /// The keys below each path.
    trees: Vec<Vec<KeyValue>>,
    revision: Revision,
    /// The last candidate that the program has got for each path, by the number of that path.
    tried: BTreeMap<usize, Candidate>,
}

/// Follows the keys of the environment.
struct Source<'a> {
    args: &'a ExecArgs,
    client: Client,
    opener: Opener,
    within: Duration,
    output: Output,
    reading: Reading,
    usable: UsableKeys,
    /// One for each path.
    readers: Vec<(Rc<Reader>, watch::Receiver<Option<Candidate>>)>,
    last: Variables,
    /// The warnings of the last read, which are not repeated.
    warned: BTreeSet<String>,
}

impl Source<'_> {
    fn start_readers(&mut self) -> Result<(), Failure> {
        // The verdict on a candidate also waits for the end of the old run. A delay also tells a rollout that this reader
        // replaces the others of its name.
        let delay = self.args.pace.splay.saturating_add(self.args.grace).max(Duration::from_millis(1));
        for path in self.args.paths.iter().filter(|_| !self.args.once) {
            let reader = self.client.reader(path).executable(executable_of(&self.args.command)).splay(delay);
            let reader = if self.args.signal.is_some() { reader.passive() } else { reader.inheritable() }.start()?;
            reader.report(Revision(self.reading.revision().unwrap_or_default()), None);
            let candidate = reader.candidate();
            self.readers.push((Rc::new(reader), candidate));
        }
        Ok(())
    }

    /// Waits for a usable environment that differs from the last one.
    async fn next(&mut self) -> Run {
        let mut trouble = Trouble::new(self.output);
        loop {
            let (pace, mut offers) = (self.args.pace, self.offers());
            let is_urgent = next_round(self.reading.settled(pace, &trouble), &mut offers, pace.splay).await;
            self.reading = Reading::new(&self.client, self.within, true);
            // A candidate that comes or goes during the read belongs to the next round, with its own splay.
            let offered = self
                .readers
                .iter_mut()
                .map(|(reader, offered)| (Rc::clone(reader), offered.borrow_and_update().clone()));
            let candidates = offered.collect();
            // A candidate may have ended because it was written. Without a member, the return must not wait for that.
            let mut offers = self.offers();
            let impatient = async {
                if is_urgent {
                    tokio::time::sleep(URGENT_READ_WITHIN).await;
                } else {
                    candidate_changed(&mut offers).await;
                }
            };
            let read = tokio::select! {
                read = self.read() => read,
                () = impatient => if is_urgent {
                    Err(Failure::Unavailable("the cluster does not answer in time".to_owned()))
                } else {
                    continue;
                },
            };
            match read {
                Err(failure) => trouble.failed(&failure, "the program keeps running with its old variables"),
                Ok(_) => trouble.succeeded(),
            }
            let run = self.with_candidates(candidates);
            for (reader, candidate) in &run.candidates {
                let path = self.readers.iter().position(|(each, _)| Rc::ptr_eq(each, reader));
                self.usable.tried.extend(path.zip(candidate.clone()));
            }
            let changed = run.variables.differences(&self.last);
            if !changed.is_empty() {
                self.announce(&changed);
                self.last = run.variables.clone();
                return run;
            }
            run.report();
        }
    }

    fn offers(&self) -> Vec<watch::Receiver<Option<Candidate>>> {
        self.readers.iter().map(|(_, offered)| offered.clone()).collect()
    }

    /// Reads all keys, and keeps them if they are usable.
    async fn read(&mut self) -> Result<Variables, Failure> {
        let trees = self.reading.trees(&self.args.paths).await?;
        let judged = self.variables_of(trees.clone());
        if judged.is_err() {
            for candidate in self.usable.tried.clone().values() {
                // A failure leaves the older keys, and the next round tries again.
                let _ = self.keep_if_written(candidate).await;
            }
        }
        let (revision, fault) =
            (self.reading.revision().unwrap_or_default(), judged.as_ref().err().map(Failure::to_string));
        self.readers.iter().for_each(|(reader, _)| reader.report(Revision(revision), fault.as_deref()));
        let (variables, warnings) = judged?;
        for warning in warnings.difference(&self.warned) {
            tell(self.output, warning, &json!({"event": "warning", "warning": warning}));
        }
        (self.warned, self.usable.trees, self.usable.revision) = (warnings, trees, Revision(revision));
        Ok(variables)
    }

    /// Keeps the keys of the revision that has written a candidate. A round may have skipped that revision.
    async fn keep_if_written(&mut self, candidate: &Candidate) -> Result<(), Failure> {
        let Some((key, value)) = candidate.changes.first() else { return Ok(()) };
        let versions = self.client.history(key).await?.versions;
        let mut newer = versions.iter().filter(|version| version.revision > self.usable.revision);
        if let Some(written) = newer.rfind(|version| version.kv.as_ref().map(|kv| &kv.value) == value.as_ref()) {
            let trees = Reading::at(&self.client, written.revision).trees(&self.args.paths).await?;
            self.variables_of(trees.clone())?;
            self.readers.iter().for_each(|(reader, _)| reader.report(written.revision, None));
            (self.usable.trees, self.usable.revision) = (trees, written.revision);
        }
        Ok(())
    }

    /// The last usable keys with the candidates, unless these make them unusable.
    fn with_candidates(&self, mut candidates: Vec<(Rc<Reader>, Option<Candidate>)>) -> Run {
        let mut trees = self.usable.trees.clone();
        for ((kvs, path), (_, candidate)) in trees.iter_mut().zip(&self.args.paths).zip(&candidates) {
            let Some(candidate) = candidate else { continue };
            let tree = Tree::new(Revision::ZERO, kvs.drain(..).map(|kv| (kv.key, kv.value))).with(candidate);
            kvs.extend(tree.iter().filter(|kv| kv.key != path).cloned());
        }
        let judged = self.variables_of(trees).or_else(|failure| {
            for (reader, candidate) in candidates.extract_if(.., |(_, candidate)| candidate.is_some()) {
                reader.report_candidate(candidate.as_ref(), Some(&failure.to_string()));
            }
            self.variables_of(self.usable.trees.clone())
        });
        Run { variables: judged.map_or_else(|_| self.last.clone(), |(variables, _)| variables), candidates }
    }

    /// Also returns the warnings.
    fn variables_of(&self, trees: Vec<Vec<KeyValue>>) -> Result<(Variables, BTreeSet<String>), Failure> {
        let (mut variables, mut warnings) = (Variables::default(), BTreeSet::new());
        if trees.iter().all(Vec::is_empty) && !self.args.allow_empty {
            let paths = self.args.paths.join(" and ");
            return Err(Failure::NotFound(format!("there are no keys below {paths} (see --allow-empty)")));
        }
        for (path, kvs) in self.args.paths.iter().zip(trees) {
            if kvs.is_empty() && self.args.paths.len() > 1 {
                warnings.insert(format!("there are no keys below {path}"));
            }
            warnings.extend(variables.add(path, kvs, &self.args.naming)?);
        }
        let is_tried = !self.args.dry_run || self.opener.has_identity();
        let opened = if is_tried { variables.opened(&self.opener)? } else { variables.clone() };
        opened.check()?;
        Ok((if self.args.dry_run { variables } else { opened }, warnings))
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

/// Waits for `settled`, or until a candidate has come or gone and the splay has passed. Returns true for the latter.
async fn next_round(
    settled: impl Future<Output = ()>,
    offers: &mut [watch::Receiver<Option<Candidate>>],
    splay: Duration,
) -> bool {
    tokio::select! {
        biased;
        () = candidate_changed(offers) => {}
        () = settled => return false,
    }
    tokio::time::sleep(rand::random_range(Duration::ZERO..=splay)).await;
    true
}

fn print(variables: &Variables, output: Output) -> Result<(), Failure> {
    if output.is_json() {
        let json_of = |(name, kv): (&String, &quorate::KeyValue)| {
            render::with_bytes([("key", &kv.key[..]), ("value", &kv.value[..])], json!({"name": name}))
        };
        return output.json(&json!({"variables": variables.iter().map(json_of).collect::<Vec<Json>>()}));
    }
    variables.iter().try_for_each(|(name, kv)| output.line(&format!("{name}={}", printable(&masked(&kv.value)))))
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

    #[tokio::test(start_paused = true)]
    async fn the_way_back_is_spread_over_the_splay() {
        let (start, (offered, offer)) = (tokio::time::Instant::now(), watch::channel(None));
        offered.send_replace(None);
        let waits = (0..100).map(|_| async {
            assert!(next_round(std::future::pending(), &mut [offer.clone()], Duration::from_secs(20)).await);
            start.elapsed().as_secs()
        });
        let seconds: BTreeSet<_> = futures::future::join_all(waits).await.into_iter().collect();
        assert!(seconds.len() > 10 && seconds.last() <= Some(&20), "{seconds:?}");
    }

    #[test]
    fn a_signal_is_named_as_for_kill() {
        for text in ["HUP", "SIGHUP", "sighup", "1"] {
            assert_eq!(signal(text), Ok(Signal::HUP));
        }
        assert!(signal("RELOAD").is_err() && signal("0").is_err() && signal("").is_err());
    }
}
