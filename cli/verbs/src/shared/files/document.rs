//! Reads and writes a whole document, for files that do not become keys: rules and schemas.
//!
//! Invariants:
//! - Fields keep their order, and numbers their spelling.

use std::fmt::Write as _;
use std::rc::Rc;

use quorate_formats::{Content, Field, Format, LineFault, Node};

use super::write::{quoted, yaml_scalar};

/// Reads JSON, or else one document of YAML. JSON comes first, because its comments would be text in YAML.
pub fn read(bytes: &[u8], is_json: bool) -> Result<Rc<Node>, LineFault> {
    Format::Json.read_one(bytes).or_else(|fault| if is_json { Err(fault) } else { Format::Yaml.read_one(bytes) })
}

/// JSON without blanks.
pub fn compact_json(node: &Node) -> Result<String, LineFault> {
    Ok(match &node.content {
        Content::Null => "null".to_owned(),
        Content::Text(text) => quoted(text),
        Content::Literal(text) => text.clone(),
        Content::Binary(_) => return Err(LineFault::new(node.line, "a list becomes JSON, which has no binary values")),
        Content::List(items) => {
            format!("[{}]", items.iter().map(|item| compact_json(item)).collect::<Result<Vec<_>, _>>()?.join(","))
        }
        Content::Mapping(fields) => {
            let member = |field: &Field| Ok(format!("{}:{}", quoted(&field.name), compact_json(&field.value)?));
            format!("{{{}}}", fields.iter().map(member).collect::<Result<Vec<_>, LineFault>>()?.join(","))
        }
    })
}

/// YAML that follows a name and its colon, up to the end of its last line. Nested lines begin with `indent`.
pub fn yaml_value(node: &Node, indent: &str) -> Result<String, LineFault> {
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
