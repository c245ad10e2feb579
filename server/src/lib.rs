//! A Quorate member as a library: start one with [`config::Config`], stop it, or embed one in a test.
//!
//! Other programs may use [`Server`], [`StartError`], [`Reloaded`], [`config`] and [`ephemeral`]. The other modules are
//! public only for this workspace, and change without notice.
#![deny(clippy::disallowed_macros)]

pub mod addresses;
pub mod api;
pub mod archive;
mod authority;
mod backups;
pub mod chance;
pub mod client_port;
#[warn(missing_docs)]
pub mod config;
pub mod connection;
pub mod consensus;
pub mod data_dir;
mod descriptors;
pub mod discovery;
mod due;
#[warn(missing_docs)]
mod ephemeral;
pub mod error;
#[cfg(test)]
mod fuzzing;
mod goodbye;
mod inbound;
pub mod leader;
pub mod locks;
pub mod log_queue;
pub mod member;
pub mod open_files;
mod overflow;
pub mod restore;
pub mod security;
#[warn(missing_docs)]
mod server;
mod shorten;
mod socket;
pub mod sync;
pub mod tasks;
pub mod telemetry;
mod wake_batcher;
pub mod watch;

pub use ephemeral::{Ephemeral, ephemeral};
pub use member::Reloaded;
pub use server::{Server, StartError};
