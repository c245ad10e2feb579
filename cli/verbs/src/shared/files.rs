//! The mapping between the documents of a file and the keys of a subtree.
//!
//! [`keys`] turns a parsed document into keys, and [`write`] goes the other way.
//!
//! | key below `/app` | value | in JSON |
//! |---|---|---|
//! | `/app/db` | `main` | `{"db": {"$value": "main",` |
//! | `/app/db/port` | `5432` | `"port": "5432"},` |
//! | `/app/logo` | the byte 0xff | `"logo": {"$base64": "/w=="}}` |
//!
//! Invariants:
//! - Reading a written document gives the same keys, values and attributes, byte for byte.
//! - A fault quotes no value, and no text that could be one. A file can have passwords, and its faults end in logs.

pub mod document;
pub mod folder;
#[cfg(test)]
mod fuzz;
mod keys;
mod names;
mod profiles;
#[cfg(test)]
mod tests;
pub mod write;

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_formats::{Format, LineFault};

/// The size of a file, and of all keys and values that it gives. An import holds them in memory.
pub const BYTES_MAX: usize = 256 << 20;

/// The values of a subtree, by the part of the key after the subtree's path: `/db/port`, or empty for the path itself.
/// The attributes of a key are a second entry, whose name [`attributes_entry`] gives.
pub type Values = BTreeMap<Bytes, Bytes>;

/// No part of a key begins with this byte, and it sorts after `/`. So all attributes follow all values.
const ATTRIBUTES_MARK: &[u8] = b"@";

pub fn attributes_entry(part: &[u8]) -> Vec<u8> {
    [ATTRIBUTES_MARK, part].concat()
}

/// The part of the key that an entry of [`Values`] belongs to, and whether the entry has its attributes.
pub fn split_entry(entry: &[u8]) -> (&[u8], bool) {
    entry.strip_prefix(ATTRIBUTES_MARK).map_or((entry, false), |part| (part, true))
}

/// Reads the content of a file. A `separator` in a name separates directories, as `/` does.
pub fn read(format: Format, bytes: &[u8], separator: Option<&str>, profiles: &[String]) -> Result<Values, LineFault> {
    profiles::merge(&format.read(bytes)?, separator, profiles, format == Format::Properties)
}
