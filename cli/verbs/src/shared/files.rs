//! The formats of files, and the mapping between a document and the keys of a subtree.
//!
//! A reader turns text into a [`node::Node`], and [`keys`] turns that into keys. [`write`] goes the other way.
//!
//! | key below `/app` | value | in JSON |
//! |---|---|---|
//! | `/app/db` | `main` | `{"db": {"$value": "main",` |
//! | `/app/db/port` | `5432` | `"port": "5432"},` |
//! | `/app/logo` | the byte 0xff | `"logo": {"$base64": "/w=="}}` |
//!
//! Invariants:
//! - Reading a written document gives the same keys, values and attributes, byte for byte.
//! - A value keeps its spelling: `no` is not `false`, and `010` is not `8`.
//! - A reader refuses input past the limits below, and each fault names its line.
//! - A fault quotes no value, and no text that could be one. A file can have passwords, and its faults end in logs.

pub mod document;
pub mod folder;
#[cfg(test)]
mod fuzz;
mod json;
mod keys;
mod lines;
mod names;
mod node;
mod profiles;
#[cfg(test)]
mod tests;
pub mod text;
mod texts;
mod toml;
pub mod write;
mod yaml;

use std::collections::BTreeMap;
use std::path::Path;

use bytes::Bytes;

use crate::output::printable;

/// The size of a file, and of all keys and values that it gives. An import holds them in memory.
pub const BYTES_MAX: usize = 256 << 20;
/// The values in a file or folder. Mappings and lists count too.
pub const VALUES_MAX: usize = 2_000_000;
/// Levels of nesting. The readers are recursive, so this bounds their stack.
const DEPTH_MAX: usize = 64;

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

/// Why a text cannot be read.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("line {line}: {cause}")]
pub struct Fault {
    line: usize,
    cause: String,
}

impl Fault {
    pub fn new(line: usize, cause: impl Into<String>) -> Self {
        Self { line, cause: cause.into() }
    }

    /// The message of a parser. Columns count characters from 1. A no-break space looks like a blank, so it is named.
    fn of_parser(text: &str, line: usize, column: usize, message: &str) -> Self {
        let hint =
            if text.contains('\u{a0}') { "; the file has a no-break space (U+00A0), which is no blank" } else { "" };
        Self::new(line, format!("{}, at column {column}{hint}", printable(message.as_bytes())))
    }
}

/// The column that follows this beginning of a text.
fn column_after(before: &str) -> usize {
    before.chars().rev().take_while(|character| *character != '\n').count() + 1
}

/// A format that `import file` reads.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum FileFormat {
    Json,
    #[value(alias = "yml")]
    Yaml,
    Toml,
    Env,
    Properties,
    Folder,
}

impl FileFormat {
    /// The format that the name of a file or a key suggests.
    pub fn of_name(path: &Path) -> Option<Self> {
        let name = path.file_name()?.to_string_lossy().to_lowercase();
        match name.rsplit_once('.')?.1 {
            "json" => Some(Self::Json),
            "yaml" | "yml" => Some(Self::Yaml),
            "toml" => Some(Self::Toml),
            "properties" => Some(Self::Properties),
            "env" => Some(Self::Env),
            _ => name.starts_with(".env.").then_some(Self::Env),
        }
    }

    /// Reads the content of a file. A `separator` in a name separates directories, as `/` does.
    pub fn read(self, bytes: &[u8], separator: Option<&str>, profiles: &[String]) -> Result<Values, Fault> {
        let text = if self == Self::Properties { text::decode_or_latin1(bytes)? } else { text::decode(bytes)? };
        let text = text::without_fence(text::with_line_feeds(text));
        let documents = match self {
            Self::Json => vec![json::read(&text)?],
            Self::Yaml => yaml::read(&text)?,
            Self::Toml => vec![toml::read(&text)?],
            Self::Env => lines::read_env(&text)?,
            Self::Properties => lines::read_properties(&text)?,
            Self::Folder => return Err(Fault::new(1, "this is a file, not a folder")),
        };
        profiles::merge(&documents, separator, profiles, self == Self::Properties)
    }

    /// Checks only the syntax of a value. Formats without nesting accept every text.
    pub fn check(self, text: &str) -> Result<(), Fault> {
        let text = text::with_line_feeds(text.trim_start_matches('\u{feff}').to_owned());
        match self {
            Self::Json => json::check(&text),
            Self::Yaml => yaml::check(&text),
            Self::Toml => toml::read(&text).map(drop),
            Self::Env | Self::Properties | Self::Folder => Ok(()),
        }
    }
}
