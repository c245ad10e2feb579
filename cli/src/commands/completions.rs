//! `quorate completions`: prints scripts with which shells ask this program for completions.
//!
//! Invariants:
//! - Completions come from the definition of the command line and from the cluster, so they are never out of date.

use clap::{Args, CommandFactory, ValueEnum};
use clap_complete::env::{CompleteEnv, Shells};
use quorate_verbs::failure::Failure;

use crate::args::Cli;

/// A shell sets this variable to ask for completions.
const VARIABLE: &str = "QUORATE_COMPLETE";

pub const EXAMPLES: &str = "\
TAB then completes verbs and flags, and asks the cluster for keys, members, services, leases, users and roles.

Examples:
  quorate completions bash > /etc/bash_completion.d/quorate
  quorate completions zsh > ~/.zfunc/_quorate
  quorate completions fish > ~/.config/fish/completions/quorate.fish";

#[derive(Debug, Args)]
pub struct CompletionsArgs {
    /// Shell for which to print the script
    pub shell: clap_complete::Shell,
}

pub fn run(args: &CompletionsArgs) -> Result<(), Failure> {
    let shell = args.shell.to_possible_value().map(|value| value.get_name().to_owned()).unwrap_or_default();
    let shells = Shells::builtins();
    let completer = shells.completer(&shell).ok_or_else(|| Failure::Usage(format!("{shell} is not supported")))?;
    Ok(completer.write_registration(VARIABLE, "quorate", "quorate", "quorate", &mut std::io::stdout().lock())?)
}

/// If a shell asks for completions, prints them and exits.
pub fn answer_shell() {
    CompleteEnv::with_factory(Cli::command).var(VARIABLE).complete();
}
