//! Decides whether a diff shows values. Output that no terminal gets often ends in the log of a pipeline.
//!
//! Invariants:
//! - A diff shows both sides of a change, or neither. A new value can contain most of the stored one.

use crate::output::{Output, note};

#[derive(Debug, Clone, Copy, clap::Args)]
pub struct ValuesArgs {
    /// Show the values of the changed keys also without a terminal, for example in the log of a pipeline
    #[arg(long)]
    show_values: bool,
}

impl ValuesArgs {
    /// Some services give their jobs a terminal, and record it. They set the variable `CI`.
    pub fn are_shown(self, output: Output) -> bool {
        let is_pipeline = std::env::var("CI").is_ok_and(|value| !["", "0", "false"].contains(&value.as_str()));
        self.show_values || (output.is_terminal() && !is_pipeline)
    }
}

/// Follows a diff in text whose values are hidden.
pub fn note_hidden_values() {
    note("values are hidden in a pipeline and without a terminal; --show-values shows them");
}
