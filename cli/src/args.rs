//! The definition of the whole command line.
//!
//! Invariants:
//! - The help of every verb shows an example. `quorate --help` lists the exit codes.

use clap::{Args as _, Parser, Subcommand};
use quorate_verbs::Global;
use quorate_verbs::failure::EXIT_CODES;

use crate::commands::{agent, completions, manual, recover, serve, snapshot};

/// Quorate lets you register and discover services, take distributed locks, and watch configuration
#[derive(Debug, Parser)]
#[command(name = "quorate", version, max_term_width = 100, after_help = EXIT_CODES, subcommand_required = true)]
#[command(arg_required_else_help = true)]
pub struct Cli {
    #[command(flatten)]
    pub global: Global,
    #[command(subcommand)]
    pub command: Command,
}

impl Cli {
    /// The part of the definition that the frequent verbs need. Building all of it takes longer than a request.
    pub fn frequent_part() -> clap::Command {
        let root = Global::augment_args(clap::Command::new("quorate"));
        root.subcommand_required(true).subcommands(quorate_verbs::frequent_verbs())
    }
}

#[derive(Debug, Subcommand)]
pub enum Command {
    /// Run a member, alone by default or as part of a cluster
    #[command(after_help = serve::EXAMPLES)]
    Serve(Box<serve::ServeArgs>),
    /// Run the agent of this host: service files, local checks, Consul's API and DNS
    #[command(after_help = agent::EXAMPLES)]
    Agent(Box<agent::AgentArgs>),
    #[command(flatten)]
    Client(quorate_verbs::Command),
    /// Save a snapshot of a running cluster, check one, or start a new cluster from one
    #[command(subcommand, after_help = snapshot::EXAMPLES)]
    Snapshot(snapshot::SnapshotCommand),
    /// Print a token of the user root for an operator who has lost its password
    #[command(after_help = recover::EXAMPLES)]
    Recover(recover::RecoverArgs),
    /// Print a completion script for a shell
    #[command(after_help = completions::EXAMPLES)]
    Completions(completions::CompletionsArgs),
    /// Write the man pages into a directory
    #[command(after_help = manual::EXAMPLES)]
    Manual(manual::ManualArgs),
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;

    #[test]
    fn the_definition_of_the_command_line_is_consistent() {
        Cli::command().debug_assert();
    }

    /// Only the texts and the aliases of the verb itself may differ.
    #[test]
    fn a_frequent_verb_has_the_same_definition_in_both_places() {
        let definition = |root: &clap::Command, name: &str| {
            let verb = root.find_subcommand(name).unwrap().clone();
            format!("{:?}", verb.about("").long_about("").after_help("").visible_alias(None).display_order(0))
        };
        let (part, whole) = (Cli::frequent_part(), Cli::command());
        for name in part.get_subcommands().map(clap::Command::get_name) {
            assert_eq!(definition(&part, name), definition(&whole, name));
        }
        assert!(part.get_arguments().eq(whole.get_arguments()));
    }

    #[test]
    fn every_verb_has_an_example_in_its_help() {
        for verb in Cli::command().get_subcommands() {
            let help = verb.get_after_help().map(ToString::to_string).unwrap_or_default();
            assert!(help.contains("quorate "), "{} has no example", verb.get_name());
        }
    }
}
