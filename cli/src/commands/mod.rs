//! The verbs that need the server, or the whole command line. The crate `quorate-verbs` has all others.
//!
//! Invariants:
//! - `serve` and `agent` handle signals themselves, because they must clean up.

use quorate_verbs::failure::Failure;
use quorate_verbs::output::Output;
use quorate_verbs::{Global, request};
pub mod agent;
pub mod completions;
pub mod manual;
pub mod recover;
pub mod serve;
pub mod snapshot;

use self::snapshot::SnapshotCommand;
use crate::args::{Cli, Command};

pub fn run(cli: Cli) -> Result<(), Failure> {
    let (output, global) = (Output::new(cli.global.output), &cli.global);
    match cli.command {
        Command::Serve(args) => serve::run(*args, output),
        Command::Agent(args) => agent::run(*args, global, output),
        Command::Snapshot(verb) => run_snapshot(verb, global, output),
        Command::Recover(args) => recover::run(&args, output),
        Command::Completions(args) => completions::run(&args),
        Command::Manual(args) => manual::run(&args),
        Command::Client(verb) => quorate_verbs::run(verb, global),
    }
}

fn run_snapshot(verb: SnapshotCommand, global: &Global, output: Output) -> Result<(), Failure> {
    match verb {
        SnapshotCommand::Save(args) => {
            request(global, output, async |client| snapshot::save(args, client, output).await)
        }
        SnapshotCommand::List(args) => snapshot::list(&args, output),
        SnapshotCommand::Verify(args) => snapshot::verify(&args, output),
        SnapshotCommand::Restore(args) => snapshot::restore(&args, output),
    }
}
