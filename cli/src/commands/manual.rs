//! `quorate manual`: writes a man page for each verb, from the definition of the command line.

use std::path::PathBuf;

use clap::{Args, CommandFactory as _};
use quorate_verbs::failure::Failure;

use crate::args::Cli;

pub const EXAMPLES: &str = "\
Examples:
  quorate manual ~/.local/share/man/man1";

#[derive(Debug, Args)]
pub struct ManualArgs {
    /// Directory for the pages; it is created if it is missing
    pub dir: PathBuf,
}

pub fn run(args: &ManualArgs) -> Result<(), Failure> {
    let written = std::fs::create_dir_all(&args.dir).and_then(|()| clap_mangen::generate_to(Cli::command(), &args.dir));
    written.map_err(|error| Failure::io(&format!("cannot write to {}", args.dir.display()), &error))
}
