//! Writes Eureka's one tree of values as JSON or as XML.
//!
//! Invariants:
//! - Any text and any name give a well-formed document. Otherwise one instance would hide all others from a reader.

use std::fmt::{Display, Write as _};

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum TreeFormat {
    Json,
    Xml,
}

/// Writes a part of a document. Only [`Self::entry`] escapes its name.
pub(crate) struct TreeWriter {
    format: TreeFormat,
    text: String,
}

impl TreeFormat {
    pub const fn content_type(self) -> &'static str {
        match self {
            Self::Json => "application/json",
            Self::Xml => "application/xml",
        }
    }
}

impl TreeWriter {
    pub const fn new(format: TreeFormat) -> Self {
        Self { format, text: String::new() }
    }

    pub fn finish(self) -> String {
        self.text
    }

    pub fn is_json(&self) -> bool {
        self.format == TreeFormat::Json
    }

    /// Adds the markup of the format as it is.
    pub fn either(&mut self, json: &[&str], xml: &[&str]) {
        let parts = if self.is_json() { json } else { xml };
        self.text.extend(parts.iter().copied());
    }

    pub fn json(&mut self, markup: &str) {
        self.either(&[markup], &[]);
    }

    /// Begins an object.
    pub fn open(&mut self, name: &str) {
        self.either(&[self.comma(), "\"", name, "\":{"], &["<", name, ">"]);
    }

    pub fn close(&mut self, name: &str) {
        self.either(&["}"], &["</", name, ">"]);
    }

    pub fn text(&mut self, name: &str, value: &str) {
        self.either(&[self.comma(), "\"", name, "\":\""], &["<", name, ">"]);
        escape(self.format, value, &mut self.text);
        self.either(&["\""], &["</", name, ">"]);
    }

    pub fn number(&mut self, name: &str, value: impl Display) {
        self.either(&[self.comma(), "\"", name, "\":"], &["<", name, ">"]);
        // A string takes all that is written to it.
        let _ = write!(self.text, "{value}");
        self.either(&[], &["</", name, ">"]);
    }

    /// A text whose name a client has chosen.
    pub fn entry(&mut self, name: &str, value: &str) {
        // Java reads `@class` as the type of the map.
        if name.is_empty() || name == "@class" {
            return;
        }
        let mut escaped = String::new();
        match self.format {
            TreeFormat::Json => escape(self.format, name, &mut escaped),
            TreeFormat::Xml => escape_element(name, &mut escaped),
        }
        self.text(&escaped, value);
    }

    fn comma(&self) -> &'static str {
        if self.text.ends_with('{') { "" } else { "," }
    }
}

fn escape(format: TreeFormat, text: &str, into: &mut String) {
    for letter in text.chars() {
        match (format, letter) {
            (TreeFormat::Json, '"' | '\\') => into.extend(['\\', letter]),
            (TreeFormat::Json, ..' ') => _ = write!(into, "\\u{:04x}", u32::from(letter)),
            (TreeFormat::Xml, '<') => into.push_str("&lt;"),
            (TreeFormat::Xml, '>') => into.push_str("&gt;"),
            (TreeFormat::Xml, '&') => into.push_str("&amp;"),
            (TreeFormat::Xml, '\r') => into.push_str("&#xd;"),
            (TreeFormat::Xml, ..'\t' | '\u{b}'..' ' | '\u{fffe}' | '\u{ffff}') => {
                into.push(char::REPLACEMENT_CHARACTER);
            }
            _ => into.push(letter),
        }
    }
}

/// Eureka's spelling of a name as an element. It keeps only letters that parsers of all editions of XML accept.
fn escape_element(name: &str, into: &mut String) {
    for (at, letter) in name.char_indices() {
        match letter {
            '_' => into.push_str("__"),
            '$' => into.push_str("_-"),
            'a'..='z' | 'A'..='Z' | 'À'..='Ö' | 'Ø'..='ö' | 'ø'..='ÿ' | 'А'..='я' | '\u{4e00}'..='\u{9fa5}' => {
                into.push(letter);
            }
            '0'..='9' | '-' | '.' if at > 0 => into.push(letter),
            _ => letter.encode_utf16(&mut [0; 2]).iter().for_each(|unit| _ = write!(into, "_.{unit:04x}")),
        }
    }
}

/// The name that an element spells. An underscore that begins no escape stands for itself.
pub(crate) fn unescape_element(mut element: &str) -> String {
    let mut units = Vec::new();
    while let Some((before, after)) = element.split_once('_') {
        let coded = after.strip_prefix('.').and_then(|hex| u16::from_str_radix(hex.get(..4)?, 16).ok());
        let (unit, length) = match coded {
            Some(unit) => (unit, 5),
            None if after.starts_with('-') => (b'$'.into(), 1),
            None => (b'_'.into(), usize::from(after.starts_with('_'))),
        };
        units.extend(before.encode_utf16().chain([unit]));
        element = &after[length..];
    }
    String::from_utf16_lossy(&units) + element
}
