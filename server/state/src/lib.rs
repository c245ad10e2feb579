//! The deterministic state machine of Quorate. It applies log entries to a store.
//!
//! [`apply::Machine`] writes, [`view::View`] reads. A [`command::Command`] goes in, and an [`outcome::Outcome`] comes
//! out.
//!
//! Invariants:
//! - The same entries, applied to an empty store, give the same store on every member. The only exception is how much
//!   compacted history a member has purged, which no read can see.
//! - This crate has no clock, no randomness, no threads and no network. It does not know which API a request used.

pub mod accounts;
pub mod apply;
pub mod change_log;
pub mod codec;
pub mod command;
pub mod compaction;
mod content_hash;
mod copy;
mod dedup;
pub mod digest;
mod draft;
mod fingerprint;
pub mod flaw;
mod hidden;
mod history;
pub mod holds;
pub mod key;
mod key_history;
mod leases;
mod list;
pub mod nodes;
pub mod outcome;
pub mod prefixes;
pub mod range_counts;
pub mod read_cache;
mod refine;
pub mod restore;
pub mod rewind;
pub mod rules;
mod scan;
pub mod scrub;
pub mod stamp;
pub mod store;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
mod tree;
mod txn;
pub mod versions;
pub mod view;
