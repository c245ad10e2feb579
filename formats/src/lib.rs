//! Reads files: from bytes to text, and from text to a tree with the line and the spelling of each value.
//!
//! The importer, schemas, files of rules, settings and sealed fields all read here. So a file means the same in each of them.
//! This crate uses no other crate of the workspace.
//!
//! Invariants:
//! - A value keeps its spelling: `no` is not `false`, and `010` is not `8`.
//! - Each text is parsed in linear time. Input past the limits of [`Options`] is refused before it takes much memory.
//! - A fault names its line, and quotes no value. A file can have passwords, and its faults end in logs.

mod fault;
mod json;
mod lines;
mod node;
pub mod text;
mod toml;
mod yaml;

use std::path::Path;
use std::rc::Rc;

pub use fault::{FaultKind, LineFault};
pub use node::{Content, Field, Node};

/// The values in a file or folder. Mappings and lists count too.
pub const VALUES_MAX: usize = 2_000_000;
/// Levels of nesting. The readers are recursive, so this bounds their stack.
pub const DEPTH_MAX: usize = 64;
/// For the JSON in a key, which may nest as deeply as a schema or a request.
pub const JSON_DEPTH_MAX: usize = 127;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Format {
    Json,
    Yaml,
    Toml,
    Env,
    Properties,
}

/// What JSON may have beyond RFC 8259.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum JsonDialect {
    Strict,
    Comments,
    /// Comments, a comma before a closing bracket, and any blank of Unicode.
    Lenient,
}

/// What a reader accepts.
#[derive(Debug, Clone, Copy)]
pub struct Options {
    pub json: JsonDialect,
    /// An object of JSON may have a name twice. It then has both fields.
    pub repeats_in_json: bool,
    /// YAML may have the tags of other programs, such as `!Ref`. Their scalars are text.
    pub foreign_tags: bool,
    pub values_max: usize,
    pub depth_max: usize,
}

impl Options {
    /// For a file that only Quorate reads. It would drop an unknown tag, and so change the meaning.
    pub const FILE: Self = Self {
        json: JsonDialect::Lenient,
        repeats_in_json: false,
        foreign_tags: false,
        values_max: VALUES_MAX,
        depth_max: DEPTH_MAX,
    };
    /// For the value of a key, which other programs read too. A stray comma would stop most of them.
    pub const VALUE: Self = Self { json: JsonDialect::Comments, foreign_tags: true, ..Self::FILE };

    /// Readers call this for each value, so that they stop early. `depth` counts the mappings and lists around the value.
    fn check_limits(self, line: usize, depth: usize, values: usize) -> Result<(), LineFault> {
        if depth > self.depth_max {
            return Err(self.too_deep(line));
        }
        if values > self.values_max {
            let cause = format!("the document has more than {} values; split it", self.values_max);
            return Err(LineFault::too_large(line, cause));
        }
        Ok(())
    }

    fn too_deep(self, line: usize) -> LineFault {
        LineFault::too_large(line, format!("the document is nested more than {} levels deep", self.depth_max))
    }
}

impl Format {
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

    pub fn name(self) -> &'static str {
        match self {
            Self::Json => "JSON",
            Self::Yaml => "YAML",
            Self::Toml => "TOML",
            Self::Env => ".env",
            Self::Properties => ".properties",
        }
    }

    /// The documents of a file that a user has named. It may be in a fence of Markdown.
    pub fn read(self, bytes: &[u8]) -> Result<Vec<Rc<Node>>, LineFault> {
        let text = if self == Self::Properties { text::decode_properties(bytes)? } else { text::decode(bytes)? };
        self.parse(text::without_fence(&text::with_line_feeds(text)), Options::FILE)
    }

    /// Like [`Self::read`], for a file with one document. An empty file gives null.
    pub fn read_one(self, bytes: &[u8]) -> Result<Rc<Node>, LineFault> {
        only(self.read(bytes)?)
    }

    /// The documents of a text. Empty documents of YAML do not count.
    pub fn parse(self, text: &str, options: Options) -> Result<Vec<Rc<Node>>, LineFault> {
        let text = &text::with_line_feeds(text.trim_start_matches(text::BYTE_ORDER_MARK).into());
        match self {
            Self::Json => Ok(vec![json::read(text, options)?]),
            Self::Yaml => yaml::read(text, options),
            Self::Toml => Ok(vec![toml::read(text, options)?]),
            Self::Env => lines::read_env(text, options),
            Self::Properties => lines::read_properties(text, options),
        }
    }

    /// Like [`Self::parse`], for a text with one document.
    pub fn parse_one(self, text: &str, options: Options) -> Result<Rc<Node>, LineFault> {
        only(self.parse(text, options)?)
    }
}

fn only(mut documents: Vec<Rc<Node>>) -> Result<Rc<Node>, LineFault> {
    if let Some(second) = documents.get(1) {
        return Err(LineFault::new(second.line, "a second document begins here; give it a file of its own"));
    }
    Ok(documents.pop().unwrap_or_else(|| Node::new(1, Content::Null)))
}
