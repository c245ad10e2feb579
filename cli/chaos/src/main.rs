//! `quorate-chaos`: runs clients of both APIs on a test cluster, injects faults, and checks everything that the clients saw.
//!
//! Invariants:
//! - In any case (violations, errors, Ctrl-C), the faults end, and the members of a local cluster stop.
//! - On a user's cluster, clients write only below the prefix, which must be empty before.
//! - The exit code is 0 only if every checked promise was kept.
#![deny(clippy::disallowed_macros)]

mod local_cluster;
mod nemesis;
mod user_cluster;

use std::io::{BufReader, BufWriter, Write as _};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use clap::{CommandFactory as _, FromArgMatches as _, Parser};
use quorate_chaos::{FinishError, Load, Plan, Recorder, Report, ReportHeader, Rng, RunResult};
use quorate_checkers::history::History;
use quorate_checkers::{Tolerance, Violation, check};
use quorate_verbs::connection::Connection;
use quorate_verbs::failure::Failure;
use quorate_verbs::for_chaos::{Narrator, interrupted};
use quorate_verbs::output::Output;
use quorate_verbs::output_file::{self, OutputFile};
use quorate_verbs::{Global, block_on, exit, input};
use tokio::time::Instant;

use self::local_cluster::LocalCluster;
use self::nemesis::Nemesis;
use self::user_cluster::{FaultCommands, UserCluster};

const EXAMPLES: &str = "\
Clients of both APIs (Quorate's and etcd's) read, write, watch, take leases and locks, and lead elections during faults.
Then quorate-chaos checks what they saw: linearizability, exactly-once writes, revisions, watches, leases, locks, elections,
directories, rights, and equal digests of all members. Exit code 9 if a promise was broken.
With --local, the faults kill and pause three members on this machine, disturb their links, and add noisy neighbours.
The members run the program quorate that lies beside this one, or else that of the PATH.
On your own cluster, the faults are transfers of leadership and the commands of --fault-command.

Examples:
  quorate-chaos --local --seconds 60 --report report.html
  quorate-chaos --endpoints a:2379,b:2379,c:2379 --yes-this-is-a-test-cluster \\
      --fault-command 'net=ssh b ./cut-network=ssh b ./mend-network'
  quorate-chaos --check history.jsonl     check a history from --history";

/// Inject faults into a test cluster of Quorate, and check that it keeps every promise
#[derive(Debug, Parser)]
#[command(name = "quorate-chaos", version, after_help = EXAMPLES)]
pub struct ChaosArgs {
    /// Start a new cluster of three members in a temporary directory, and test it
    #[arg(long, conflicts_with = "fault_commands")]
    pub local: bool,
    /// Time during which faults happen
    #[arg(long, value_name = "SECONDS", default_value_t = 60, value_parser = clap::value_parser!(u64).range(1..=86_400))]
    pub seconds: u64,
    /// Write a report as an HTML page; - for stdout
    #[arg(long, value_name = "FILE")]
    pub report: Option<PathBuf>,
    /// Write the history of all requests as lines of JSON; - for stdout
    #[arg(long, value_name = "FILE")]
    pub history: Option<PathBuf>,
    /// Only check a history from an earlier run; - for stdin
    #[arg(long, value_name = "FILE", conflicts_with_all = ["local", "report", "history", "fault_commands"])]
    pub check: Option<PathBuf>,
    /// Write below this path, which must be empty
    #[arg(long, value_name = "PATH", default_value = "/quorate-chaos", value_parser = prefix)]
    pub prefix: String,
    /// Repeat the faults of the run with this seed
    #[arg(long)]
    pub seed: Option<u64>,
    /// Your own fault: its name, a command that starts it, and a command that ends it; may be given more than once
    #[arg(long = "fault-command", value_name = "NAME=BREAK=MEND", value_parser = user_cluster::fault_commands)]
    pub fault_commands: Vec<FaultCommands>,
    /// Allow faults in the cluster of --endpoints
    #[arg(long)]
    pub yes_this_is_a_test_cluster: bool,
    #[command(flatten)]
    pub global: Global,
}

/// Parses a path other than the root.
fn prefix(text: &str) -> Result<String, String> {
    match quorate::Path::new(text.to_owned()) {
        Ok(_) if text != "/" => Ok(text.to_owned()),
        Ok(_) => Err("the root cannot be the prefix; use a path such as /quorate-chaos".to_owned()),
        Err(error) => Err(error.to_string()),
    }
}

fn main() -> ExitCode {
    let matches = input::with_home_in_files(ChaosArgs::command()).try_get_matches();
    let args = matches.and_then(|matches| ChaosArgs::from_arg_matches(&matches));
    let args = args.unwrap_or_else(|error| exit::with_usage_error(&error));
    let (connection, format) = (args.global.connection(), args.global.output);
    let result = connection.and_then(|connection| block_on(run(args, &connection, Output::new(format))));
    exit::with_result(result, format)
}

async fn run(args: ChaosArgs, connection: &Connection, output: Output) -> Result<(), Failure> {
    let takes_stdout = args.report.iter().chain(&args.history).any(|path| output_file::is_stdout(path));
    let narrator = Narrator::new(if takes_stdout { output.to_stderr() } else { output });
    if let Some(path) = &args.check {
        return check_file(path, narrator);
    }
    let rng = Rng::new(args.seed.unwrap_or_else(|| u64::from(rand::random::<u32>())));
    let mut nemesis = if args.local {
        Nemesis::Local(Box::new(LocalCluster::start().await?))
    } else {
        Nemesis::User(Box::new(UserCluster::new(&args, connection).await?))
    };
    let result = tokio::select! {
        biased;
        failure = interrupted() => Err(failure),
        result = test(&args, connection, &mut nemesis, &rng, narrator.losing_lines()) => result,
    };
    let ended = nemesis.end(narrator).await;
    result.and(ended)
}

async fn test(
    args: &ChaosArgs,
    connection: &Connection,
    nemesis: &mut Nemesis,
    rng: &Rng,
    narrator: Narrator,
) -> Result<(), Failure> {
    let (endpoints, user) = nemesis.ready().await?;
    narrator.chapter(&format!("clients of both APIs use {}; seed {}", endpoints.join(", "), rng.seed()))?;
    // Each run needs a new directory, because a directory keeps its sequence numbers after its keys are deleted.
    let prefix = format!("{}/{:08x}", args.prefix, rand::random::<u32>());
    // The members of a local cluster speak plain text.
    let tls = connection.tls.clone().filter(|_| !args.local);
    let plan = Plan { endpoints: endpoints.clone(), tls, user, prefix, patience: Duration::from_secs(3) };
    let load = Load::start(plan, Recorder::default(), rng).await?;
    let until = Instant::now() + Duration::from_secs(args.seconds);
    nemesis.strike_until(until, &mut rng.named("faults"), load.recorder(), narrator).await?;
    narrator.chapter("all faults have ended; the clients stop, and the final state is read")?;
    let finished = load.finish().await.map_err(unfinished)?;
    if let Some(path) = &args.history {
        write(path, |file| finished.history.write(file))?;
        narrator.say(&format!("history: {}", path.display()))?;
    }
    let report = Report::of(subject(args, rng, &endpoints, &finished), &finished);
    narrator.say(&report.summary())?;
    if let Some(path) = &args.report {
        write(path, |mut file| file.write_all(report.html().as_bytes()))?;
        narrator.say(&format!("report: {}", path.display()))?;
    }
    for (name, verdict) in report.verdicts() {
        if verdict.is_ok() {
            narrator.proved(name)?;
        }
    }
    judge(&report.violations())?;
    if args.local { Ok(()) } else { user_cluster::clean_up(&args.prefix, connection).await }
}

fn subject(args: &ChaosArgs, rng: &Rng, endpoints: &[String], finished: &RunResult) -> ReportHeader {
    let setting = |name: &str, value: String| (name.to_owned(), value);
    let settings = vec![
        setting("quorate", env!("CARGO_PKG_VERSION").to_owned()),
        setting("seconds", args.seconds.to_string()),
        setting("seed of the schedule", rng.seed().to_string()),
        setting("members", endpoints.join(", ")),
        setting("own cluster", args.local.to_string()),
        setting("prefix", args.prefix.clone()),
        setting("leases may end later by", format!("{} ms", finished.tolerance.lease_late_ms)),
    ];
    ReportHeader { title: "quorate-chaos".to_owned(), settings }
}

fn unfinished(error: FinishError) -> Failure {
    match error {
        FinishError::NoAnswer(error) => error.into(),
        error => Failure::Failed(error.to_string()),
    }
}

fn judge(violations: &[&Violation]) -> Result<(), Failure> {
    if violations.is_empty() {
        return Ok(());
    }
    let texts: Vec<String> = violations.iter().map(|violation| format!("broken: {violation}")).collect();
    Err(Failure::Violated(texts.join("\n")))
}

fn write(path: &Path, content: impl FnOnce(BufWriter<&mut OutputFile>) -> std::io::Result<()>) -> Result<(), Failure> {
    let mut file = OutputFile::open(path, true)?;
    let written = content(BufWriter::new(&mut file));
    written.map_err(|error| output_file::write_failure(path, &error))?;
    file.finish()
}

fn check_file(path: &Path, narrator: Narrator) -> Result<(), Failure> {
    let read = output_file::read(path).and_then(|file| History::read(BufReader::new(file)));
    let history = read.map_err(|error| Failure::io(&format!("cannot read {}", path.display()), &error))?;
    let violations = check(&history, Tolerance::default());
    judge(&violations.iter().collect::<Vec<_>>())?;
    narrator.proved(&format!("{} operations, every promise that was checked was kept", history.operations.len()))
}

#[cfg(test)]
mod tests {
    use quorate_checkers::history::{ActionResult, Input, Operation, Outcome, Response};
    use quorate_verbs::output::Format;

    use super::*;

    fn acknowledged(revision: i64) -> Operation {
        let put = ActionResult::Put { key: "/a".into(), previous: None };
        let outcome = Outcome::Done { revision, response: Response::of(vec![put]) };
        let (invoked, completed) = (revision.unsigned_abs() * 10, revision.unsigned_abs() * 10 + 5);
        Operation { client: 1, request: None, invoked, completed, input: Input::put("/a", "1"), outcome }
    }

    fn checked(history: &History) -> Result<(), Failure> {
        let file = tempfile::NamedTempFile::new().unwrap();
        history.write(&file).unwrap();
        check_file(file.path(), Narrator::new(Output::new(Format::Table)))
    }

    #[test]
    fn a_history_that_was_tampered_with_gives_its_own_exit_code() {
        let history = History { operations: vec![acknowledged(2), acknowledged(3)], ..History::default() };
        checked(&history).unwrap();
        let mut tampered = history;
        tampered.operations[1] = Operation { invoked: 30, completed: 35, ..acknowledged(2) };
        let failure = checked(&tampered).unwrap_err();
        assert_eq!(failure.exit_code(), 9);
        assert!(failure.to_string().contains("two writes were acknowledged with one revision"), "{failure}");
    }

    #[test]
    fn a_file_without_a_history_is_not_a_violation() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), "nothing\n").unwrap();
        let failure = check_file(file.path(), Narrator::new(Output::new(Format::Table))).unwrap_err();
        assert_eq!(failure.exit_code(), 1);
        assert!(failure.to_string().contains("line 1"), "{failure}");
    }

    #[test]
    fn the_definition_of_the_command_line_is_consistent() {
        ChaosArgs::command().debug_assert();
    }

    #[test]
    fn the_root_cannot_be_the_prefix() {
        assert!(prefix("/").is_err() && prefix("a").is_err());
        assert_eq!(prefix("/a/b"), Ok("/a/b".to_owned()));
    }
}
