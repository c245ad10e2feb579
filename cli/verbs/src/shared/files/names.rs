//! The spelling of a key's segments in documents and in folders.
//!
//! Invariants:
//! - Each segment has a spelling, also an empty one and one that is not UTF-8.
//! - No spelling is a reserved name. No file name is hidden, `.` or `..`, so an export never leaves its folder.

use std::borrow::Cow;
use std::fmt::Write as _;

/// The field with the value of a path that is also a directory.
pub const VALUE: &str = "$value";
/// The field with a value that is not UTF-8.
pub const BASE64: &str = "$base64";
/// The field with the attributes of a key, beside one of the two above.
pub const ATTRIBUTES: &str = "$attributes";
/// Begins a name in a document whose rest is percent-encoded.
pub const ENCODED: &str = "$name:";
/// The file with the value of a path that is also a directory.
pub const VALUE_FILE: &str = "%value";
/// The file with the attributes of a key, beside that of its value.
pub const ATTRIBUTES_FILE: &str = "%attributes";
const EMPTY_FILE: &str = "%empty";

pub fn to_field(segment: &[u8]) -> Cow<'_, str> {
    match std::str::from_utf8(segment) {
        Ok(name) if !["", VALUE, BASE64, ATTRIBUTES].contains(&name) && !name.starts_with(ENCODED) => name.into(),
        _ => format!("{ENCODED}{}", encode(segment)).into(),
    }
}

pub fn from_field(name: &str) -> Cow<'_, [u8]> {
    name.strip_prefix(ENCODED).map_or(name.as_bytes().into(), |encoded| decode(encoded.as_bytes()).into())
}

pub fn to_file(segment: &[u8]) -> String {
    if segment.is_empty() { EMPTY_FILE.to_owned() } else { encode(segment) }
}

pub fn from_file(name: &[u8]) -> Vec<u8> {
    if name == EMPTY_FILE.as_bytes() { Vec::new() } else { decode(name) }
}

/// Percent-encodes a leading dot, and the characters that common file systems refuse.
fn encode(segment: &[u8]) -> String {
    let mut name = String::new();
    let escape = |name: &mut String, bytes: &[u8]| {
        for byte in bytes {
            let _ = write!(name, "%{byte:02X}");
        }
    };
    for chunk in segment.utf8_chunks() {
        for character in chunk.valid().chars() {
            if character.is_control() || "%\\:*?\"<>|".contains(character) || (character == '.' && name.is_empty()) {
                escape(&mut name, character.encode_utf8(&mut [0; 4]).as_bytes());
            } else {
                name.push(character);
            }
        }
        escape(&mut name, chunk.invalid());
    }
    name
}

/// A `%` without two hexadecimal digits stays, as in `100%.txt`.
fn decode(mut name: &[u8]) -> Vec<u8> {
    let digit = |at: Option<&u8>| u8::try_from(char::from(*at?).to_digit(16)?).ok();
    let mut segment = Vec::with_capacity(name.len());
    while let [first, rest @ ..] = name {
        if let (b'%', Some(high), Some(low)) = (first, digit(rest.first()), digit(rest.get(1))) {
            segment.push(high * 16 + low);
            name = &rest[2..];
        } else {
            segment.push(*first);
            name = rest;
        }
    }
    segment
}
