//! The `quorate` command: the server, the demo, and all client verbs.
//!
//! Only the verbs that need the server are here. The crate `quorate-verbs` has the others.
#![deny(clippy::disallowed_macros)]

mod args;
mod commands;
mod help;
mod hints;

use std::process::ExitCode;

use clap::parser::ValueSource;
use clap::{CommandFactory as _, FromArgMatches as _};
use quorate_verbs::{exit, input, output};

use crate::args::Cli;

/// On other systems, jemalloc has no background threads, so an idle member would keep its freed pages.
#[cfg(target_os = "linux")]
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

fn main() -> ExitCode {
    commands::completions::answer_shell();
    let cli = parse_arguments();
    let format = cli.global.output;
    exit::with_result(commands::run(cli), format)
}

/// Frees the parser and its help texts before the verb runs, because an agent would keep them for ever.
fn parse_arguments() -> Cli {
    let whole = || help::with_layout(input::with_home_in_files(Cli::command()));
    let arguments: Vec<_> = std::env::args_os().collect();
    // Each help and each error comes from the whole definition.
    let matches =
        input::with_home_in_files(Cli::frequent_part()).try_get_matches_from(&arguments).unwrap_or_else(|_| {
            let mut command = whole();
            command.try_get_matches_from_mut(&arguments).unwrap_or_else(|error| {
                exit::with_usage_error(&hints::add_to(error, &mut command, arguments.get(1..).unwrap_or_default()))
            })
        });
    let mut cli = Cli::from_arg_matches(&matches).unwrap_or_else(|error| error.format(&mut whole()).exit());
    cli.global.has_timeout_flag = matches.value_source("timeout") == Some(ValueSource::CommandLine);
    if let Some(hint) = hints::for_name(&matches).filter(|_| cli.global.output == output::Format::Table) {
        output::note(&hint);
    }
    cli
}
