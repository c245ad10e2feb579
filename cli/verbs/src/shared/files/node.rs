//! A parsed document of any format.
//!
//! Invariants:
//! - A mapping has no name twice.
//! - A node is nested at most `DEPTH_MAX` levels deep, also through the aliases of YAML, which share nodes.

use std::collections::HashMap;
use std::rc::Rc;

use super::{DEPTH_MAX, Fault, VALUES_MAX};
use crate::render::short_value;

#[derive(Debug)]
pub struct Node {
    pub line: usize,
    pub content: Content,
    pub size: Size,
}

#[derive(Debug)]
pub enum Content {
    Null,
    Text(String),
    /// A number or a boolean, spelled as JSON allows.
    Literal(String),
    Binary(Vec<u8>),
    List(Vec<Rc<Node>>),
    Mapping(Vec<Field>),
}

#[derive(Debug, Clone)]
pub struct Field {
    pub name: String,
    pub line: usize,
    pub value: Rc<Node>,
}

/// The size of a node, with each alias expanded.
#[derive(Debug, Clone, Copy)]
pub struct Size {
    pub values: usize,
    pub bytes: usize,
    depth: usize,
}

impl Node {
    pub fn new(line: usize, content: Content) -> Result<Rc<Self>, Fault> {
        let mut size = Size { values: 1, bytes: 0, depth: 0 };
        let mut add = |name: &str, child: &Self| {
            size.values += child.size.values;
            size.bytes += name.len() + child.size.bytes;
            size.depth = size.depth.max(child.size.depth + 1);
        };
        match &content {
            Content::Null => {}
            Content::Text(text) | Content::Literal(text) => size.bytes = text.len(),
            Content::Binary(bytes) => size.bytes = bytes.len(),
            Content::List(items) => items.iter().for_each(|item| add("", item)),
            Content::Mapping(fields) => {
                refuse_repeated(fields)?;
                for field in fields {
                    add(&field.name, &field.value);
                }
            }
        }
        check_limits(line, size.depth, size.values)?;
        Ok(Rc::new(Self { line, content, size }))
    }
}

/// Readers call this for each value, so that they stop early. `depth` counts the mappings and lists around the value.
pub fn check_limits(line: usize, depth: usize, values: usize) -> Result<(), Fault> {
    if depth > DEPTH_MAX {
        return Err(Fault::new(line, format!("the document is nested more than {DEPTH_MAX} levels deep")));
    }
    if values > VALUES_MAX {
        return Err(Fault::new(line, format!("the document has more than {VALUES_MAX} values; split it")));
    }
    Ok(())
}

pub fn refuse_repeated(fields: &[Field]) -> Result<(), Fault> {
    let mut lines = HashMap::with_capacity(fields.len());
    for field in fields {
        if let Some(first) = lines.insert(&field.name, field.line) {
            return Err(repeated(field.name.as_bytes(), first, field.line));
        }
    }
    Ok(())
}

pub fn repeated(name: &[u8], first_line: usize, line: usize) -> Fault {
    Fault::new(line, format!("`{}` is repeated, line {first_line} has it too; remove one", short_value(name)))
}
