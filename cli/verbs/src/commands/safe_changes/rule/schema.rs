//! Reads the file of a schema, and gives the JSON that a member gets.
//!
//! Invariants:
//! - Small, plain JSON stays as it is, so `rule show` prints what its author wrote. All other text becomes compact JSON.
//! - Two schemas are the same if they are the same JSON value.

use std::path::Path;

use quorate_formats::{Format, LineFault, text};
use quorate_state::rules::Limits;
use serde::de::IgnoredAny;
use serde_json::Value as Json;

use crate::failure::Failure;
use crate::output::{byte_count, printable};
use crate::shared::files::document;
use crate::shared::files::folder::read_at_most;

/// Indentation and comments can make a file eight times as large as its schema, and UTF-16 doubles that.
const FILE_BYTES_MAX: usize = 16 * Limits::SCHEMA_BYTES_MAX;
/// A larger schema loses its blanks, so that they do not count for its limit.
const VERBATIM_BYTES_MAX: usize = 64 << 10;

pub fn read(file: &Path) -> Result<String, Failure> {
    let name = printable(file.as_os_str().as_encoded_bytes());
    let too_large = || Failure::Usage(format!("{name} {}", too_large()));
    let bytes =
        read_at_most(file, FILE_BYTES_MAX).map_err(|error| Failure::io(&format!("cannot read {name}"), &error))?;
    let in_file = |fault: LineFault| Failure::Usage(format!("{name}, {fault}"));
    let text = text::decode(&bytes.ok_or_else(too_large)?).map_err(in_file)?.into_owned();
    if text.trim().is_empty() {
        return Err(Failure::Usage(format!("{name} is empty; --schema none removes a schema")));
    }
    let schema = as_json(text, Format::of_name(file) != Some(Format::Yaml)).map_err(in_file)?;
    if schema.len() > Limits::SCHEMA_BYTES_MAX { Err(too_large()) } else { Ok(schema) }
}

/// Continues a sentence that begins with the name of a schema.
pub fn too_large() -> String {
    let limit = byte_count(Limits::SCHEMA_BYTES_MAX as u64);
    format!(
        "is too large for a schema, which has at most {limit} as compact JSON; remove its descriptions, or split it"
    )
}

pub fn as_json(text: String, is_json: bool) -> Result<String, LineFault> {
    // The importer's reader refuses deep nesting, which a member accepts in a schema. The member refuses repeated names.
    if serde_json::from_str::<IgnoredAny>(&text).is_err() {
        return document::compact_json(&*document::read(text.as_bytes(), is_json)?);
    }
    Ok(if text.len() > VERBATIM_BYTES_MAX { without_blanks(&text) } else { text })
}

fn without_blanks(json: &str) -> String {
    let (mut compact, mut in_string, mut is_escaped) = (String::new(), false, false);
    for character in json.chars() {
        in_string ^= character == '"' && !is_escaped;
        is_escaped = character == '\\' && !is_escaped;
        if in_string || !character.is_ascii_whitespace() {
            compact.push(character);
        }
    }
    compact
}

/// The empty text means no schema.
pub fn same(one: &str, other: &str) -> bool {
    let value = |text: &str| serde_json::from_str::<Json>(text).ok();
    one == other || value(one).is_some_and(|one| Some(one) == value(other))
}

/// One field on each line, in the order of their names. So a diff shows only real changes.
pub fn indented(schema: &str) -> String {
    serde_json::from_str::<Json>(schema).map_or_else(|_| schema.to_owned(), |value| format!("{value:#}\n"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_small_and_plain_json_stays_as_it_is() {
        let sent = |text: &str, is_json| as_json(text.to_owned(), is_json).unwrap();
        assert_eq!(sent("{ \"a\": 1.0 }\r\n", true), "{ \"a\": 1.0 }\r\n");
        assert_eq!(sent("// why\r\n{ \"b\": \"//\", /* c */ \"a\": 1.0, }", true), r#"{"b":"//","a":1.0}"#);
        assert_eq!(sent("type: object\nrequired: [a]\n", false), r#"{"type":"object","required":["a"]}"#);
        let wide = format!(r#"{{"a": "x \" y\\",{}"a": [1, " "]}}"#, " ".repeat(VERBATIM_BYTES_MAX));
        assert_eq!(sent(&wide, true), r#"{"a":"x \" y\\","a":[1," "]}"#);
        assert!(as_json("{\n\"a\" 1}".to_owned(), true).unwrap_err().to_string().starts_with("line 2: "));
    }

    #[test]
    fn an_endless_file_is_refused() {
        assert!(read(Path::new("/dev/zero")).unwrap_err().to_string().contains("too large for a schema"));
    }
}
