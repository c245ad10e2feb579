//! The verbs of `quorate` that are clients of a cluster, and what all verbs share: input, output and failures.
//!
//! Invariants:
//! - This crate uses no crate of a member above `quorate-services`. So a change of the server does not compile it again.
//! - Scripts can rely on the exit code: see [`failure`].
//! - Results go to stdout, everything else (errors, progress, logs) to stderr.
#![deny(clippy::disallowed_macros)]

mod args;
mod candidates;
mod clusters;
mod commands;
pub mod connection;
mod drawing;
pub mod exit;
pub mod failure;
mod floor;
mod global;
pub mod input;
pub mod output;
pub mod output_file;
mod platform;
pub mod progress;
pub mod prompt;
pub mod provenance;
mod render;
pub mod sealing;
mod shared;
pub mod signals;
pub mod stderr;
mod target;
mod typed_secrets;

pub use args::{Command, frequent_verbs};
pub use commands::run;
pub use commands::shell::at::records::of_named_clusters as moves_of_named_clusters;
pub use global::Global;
pub use shared::files::folder::read_at_most;
pub use shared::hold::ended_by;
pub use shared::running::{block_on, request, run_to_end};

/// The parts of the demo and of `delete` that `quorate-chaos` uses too.
pub mod for_chaos {
    pub use crate::commands::security::auth::ROOT;
    pub use crate::commands::start::demo::interrupted;
    pub use crate::commands::start::demo::members::Members;
    pub use crate::commands::start::demo::narrator::Narrator;
    pub use crate::commands::start::demo::observer::common_leader;
    pub use crate::shared::authors::NoteArgs;
    pub use crate::shared::writer::held::KeySpan;
    pub use crate::shared::writer::paged::Deletion;
}
