//! A Quorate member as a library: start one with [`config::Config`], stop it, or embed one in a test.
//!
//! This crate starts the parts of a member and opens its doors, so it may use all crates in the folder `server`. Those
//! are public only for this workspace, and change without notice. So do [`consensus`] and [`restore`].
//!
//! Other programs may use [`Server`], [`StartError`], [`Reloaded`], [`config`] and [`ephemeral`].
#![deny(clippy::disallowed_macros)]

mod doors;
#[warn(missing_docs)]
mod ephemeral;
mod first_access;
mod floor;
mod lost_cluster;
pub mod restore;
#[warn(missing_docs)]
mod server;
#[warn(missing_docs)]
mod start_error;

pub use ephemeral::{Ephemeral, ephemeral};
pub use quorate_base::config;
pub use quorate_consensus as consensus;
pub use quorate_member::Reloaded;
pub use server::Server;
pub use start_error::StartError;
