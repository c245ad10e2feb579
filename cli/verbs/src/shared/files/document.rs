//! Reads and writes a whole document, for files that do not become keys: rules and schemas.
//!
//! Invariants:
//! - The readers and their limits are those of `import file`.
//! - Fields keep their order, and numbers their spelling.

use std::fmt::Write as _;
use std::rc::Rc;

pub use super::node::{Content, Field, Node};
use super::write::yaml_scalar;
use super::{Fault, json, keys, text, yaml};

/// Reads JSON, which may have comments, or else one document of YAML.
pub fn read(text: &str, is_json: bool) -> Result<Rc<Node>, Fault> {
    let text = text::without_fence(text::with_line_feeds(text.to_owned()));
    match json::read(&text) {
        Err(_) if !is_json => {}
        read => return read,
    }
    match &yaml::read(&text)?[..] {
        [] => Node::new(1, Content::Null),
        [only] => Ok(Rc::clone(only)),
        [_, second, ..] => Err(Fault::new(second.line, "a second document begins here; give it a file of its own")),
    }
}

/// JSON without blanks.
pub fn compact_json(node: &Node) -> Result<String, Fault> {
    keys::as_json(node)
}

/// YAML that follows a name and its colon, up to the end of its last line. Nested lines begin with `indent`.
pub fn yaml_value(node: &Node, indent: &str) -> Result<String, Fault> {
    let (mut text, deeper) = ("\n".to_owned(), format!("{indent}  "));
    match &node.content {
        Content::Mapping(fields) if !fields.is_empty() => {
            for field in fields {
                _ = write!(text, "{indent}{}:{}", yaml_scalar(&field.name), yaml_value(&field.value, &deeper)?);
            }
        }
        Content::List(items) if items.iter().any(|item| matches!(item.content, Content::Mapping(_))) => {
            for item in items {
                _ = write!(text, "{indent}- {}", yaml_value(item, &deeper)?.trim_start());
            }
        }
        Content::Text(value) => return Ok(format!(" {}\n", yaml_scalar(value))),
        _ => return Ok(format!(" {}\n", compact_json(node)?)),
    }
    Ok(text)
}
