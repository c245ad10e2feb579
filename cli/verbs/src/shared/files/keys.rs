//! Turns a parsed document into keys and values.
//!
//! Invariants:
//! - A mapping is a directory. A list is one value, as JSON, so that readers never see a part of it.
//! - Two fields never give the same key.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate::Key;
use quorate_formats::text::base64;
use quorate_formats::{Content, Field, LineFault, Node};

use super::document::compact_json;
use super::{BYTES_MAX, Values, attributes_entry, names};
use crate::output::byte_count;

pub fn of(document: &Node, separator: Option<&str>) -> Result<Values, LineFault> {
    let mut collected = Collected { separator, values: BTreeMap::new(), bytes: 0 };
    match &document.content {
        Content::Null => {}
        Content::Mapping(fields) => collected.add_fields(&[], fields)?,
        _ => {
            let cause = "the document is a list or a single value, but keys need names; \
                         `quorate put KEY @FILE` stores a whole file in one key";
            return Err(LineFault::new(document.line, cause));
        }
    }
    Ok(collected.values.into_iter().map(|(key, (value, _))| (key, value)).collect())
}

struct Collected<'a> {
    separator: Option<&'a str>,
    /// Each value with its line.
    values: BTreeMap<Bytes, (Bytes, usize)>,
    bytes: usize,
}

impl Collected<'_> {
    fn add_fields(&mut self, directory: &[u8], fields: &[Field]) -> Result<(), LineFault> {
        // Other programs use the name `$attributes` too. Without a value beside it, it is an ordinary name.
        let has_value = fields.iter().any(|field| [names::VALUE, names::BASE64].contains(&field.name.as_str()));
        for field in fields {
            match (field.name.as_str(), &field.value.content) {
                (names::BASE64, Content::Text(text) | Content::Literal(text)) => {
                    self.add(directory.to_vec(), base64(text, field.line)?, field.line)?;
                }
                (names::BASE64, _) => return Err(LineFault::new(field.line, "the value of $base64 must be text")),
                (names::ATTRIBUTES, Content::Text(text) | Content::Literal(text)) if has_value => {
                    self.add(attributes_entry(directory), text.clone().into_bytes(), field.line)?;
                }
                (names::VALUE, _) => self.add(directory.to_vec(), value(&field.value)?, field.line)?,
                (_, Content::Mapping(children)) => self.add_fields(&self.key(directory, field)?, children)?,
                _ => self.add(self.key(directory, field)?, value(&field.value)?, field.line)?,
            }
        }
        Ok(())
    }

    fn key(&self, directory: &[u8], field: &Field) -> Result<Vec<u8>, LineFault> {
        let name = self.separator.map_or_else(|| field.name.clone(), |separator| field.name.replace(separator, "/"));
        let mut key = directory.to_vec();
        for segment in name.strip_prefix('/').unwrap_or(&name).split('/') {
            if segment.is_empty() {
                return Err(LineFault::new(field.line, "the name gives a path with an empty segment; rename it"));
            }
            key.push(b'/');
            key.extend_from_slice(&names::from_field(segment));
            if key.len() > Key::BYTES_MAX {
                return Err(LineFault::new(field.line, format!("the key has more than {} bytes", Key::BYTES_MAX)));
            }
        }
        Ok(key)
    }

    fn add(&mut self, key: Vec<u8>, value: Vec<u8>, line: usize) -> Result<(), LineFault> {
        self.bytes += key.len() + value.len();
        if self.bytes > BYTES_MAX {
            let limit = byte_count(BYTES_MAX as u64);
            return Err(LineFault::new(line, format!("the keys and values have more than {limit}; split the file")));
        }
        let key = Bytes::from(key);
        match self.values.insert(key.clone(), (value.into(), line)) {
            Some((_, other)) => {
                let name = key.strip_prefix(b"/").unwrap_or(names::VALUE.as_bytes());
                Err(LineFault::repeated(&String::from_utf8_lossy(name), other.min(line), other.max(line)))
            }
            None => Ok(()),
        }
    }
}

fn value(node: &Node) -> Result<Vec<u8>, LineFault> {
    Ok(match &node.content {
        Content::Null => Vec::new(),
        Content::Text(text) | Content::Literal(text) => text.clone().into_bytes(),
        Content::Binary(bytes) => bytes.clone(),
        Content::List(_) | Content::Mapping(_) => compact_json(node)?.into_bytes(),
    })
}
