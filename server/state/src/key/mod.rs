//! A whole key: its value, its [`Attributes`], and perhaps a [`KeyOwner`]. Copy, move, restore and all tools take the
//! last two from here.
//!
//! | file | content |
//! |---|---|
//! | `attributes.rs` | what travels with a key, and how it is read and written |
//! | `owner.rs` | what uses a key. It never travels |
//! | `edit.rs` | the command that writes whole keys |
//! | `past.rs` | the history of the attributes of nodes |
//! | `flags.rs` | the record with Consul's flags and holder |
//! | `sequence.rs` | keeps the counter of a node above its numbered children |
//!
//! Invariants:
//! - A get, a put, and the delete of a plain key read and write no record for any of this.
//! - Apply uses this module only from state version 7 on. Views use it at every version.

mod attributes;
mod edit;
pub(crate) mod flags;
pub(crate) mod owner;
pub(crate) mod past;
pub mod sequence;

pub use attributes::{Attributes, FLAGS_LABEL};
pub use edit::{EDITS_MAX, KeyEdit};
pub use owner::{KeyOwner, is_contender, is_of_cluster};
