//! Property tests of the machine on any store: random logs, a simple model of their effects, and checks that compare
//! both.
//!
//! The model uses the commands and outcomes of the machine, but none of its logic.

#![allow(clippy::expect_used, clippy::unwrap_used, clippy::panic, clippy::missing_panics_doc, reason = "test support")]

mod audit;
mod check;
mod check_nodes;
mod check_prefixes;
mod crash;
pub mod fuzz;
mod generate;
mod generate_nodes;
mod model;
mod model_accounts;
mod model_nodes;
mod model_range;
mod model_work;

pub use check::{check_history, dump};
pub use crash::CrashStore;
pub use generate::{History, guarded_histories, histories, hold_histories, node_histories};

use crate::apply::Machine;
use crate::outcome::Fault;
use crate::store::Store;

/// Opens a machine with a small cache and window of request ids, so that short logs reach their bounds.
pub fn open_with_window<S: Store>(store: S, window_indexes: u64, window_bytes: usize) -> Result<Machine<S>, Fault> {
    let mut machine = Machine::with_cache(store, 32 << 10)?;
    machine.set_window(window_indexes, window_bytes);
    Ok(machine)
}
