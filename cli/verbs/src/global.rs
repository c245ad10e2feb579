//! The flags that all verbs have.

use std::time::Duration;

use clap::Args;

use crate::connection::Connection;
use crate::failure::Failure;
use crate::input;
use crate::output::Format;
use crate::shared::fence::Fencing;
use crate::target::TargetArgs;

#[derive(Debug, Clone, Args)]
#[command(next_help_heading = "Global options")]
pub struct Global {
    #[command(flatten)]
    pub target: TargetArgs,

    /// Time limit for one request, including retries
    #[arg(long, global = true, env = "QUORATE_TIMEOUT", default_value = "10s", value_parser = input::duration)]
    #[arg(value_name = "DURATION", hide_env_values = true)]
    pub timeout: Duration,
    /// Whether `timeout` is from the command line. Only then it limits a whole `wait`.
    #[arg(skip)]
    pub has_timeout_flag: bool,

    /// Write keys even if a surrounding lock, elect or once has lost its hold. On these three: let COMMAND do so
    #[arg(long, global = true)]
    pub no_fence: bool,

    /// Format of the results
    #[arg(long, short, global = true, env = "QUORATE_OUTPUT", default_value = "table", value_name = "FORMAT")]
    #[arg(hide_env_values = true)]
    pub output: Format,
}

impl Global {
    /// Reads the named cluster, if one is in use.
    pub fn connection(&self) -> Result<Connection, Failure> {
        let fencing = if self.no_fence { Fencing::Off } else { Fencing::Writes };
        Ok(Connection::new(&self.target, self.timeout)?.with_fencing(fencing))
    }
}
