//! Decodes text files as editors save them: UTF-8, UTF-16 or UTF-32, with or without a byte order mark.
//!
//! Invariants:
//! - Bytes that the encoding forbids are refused, never replaced.

pub use quorate_base::text::{line_at, with_line_feeds};

use super::Fault;

/// Decodes a file, and removes its byte order mark. Line ends stay as they are.
pub fn decode(bytes: &[u8]) -> Result<String, Fault> {
    quorate_base::text::decode(bytes).map_err(|fault| Fault::new(fault.line, fault.cause))
}

/// Reads a file that is not Unicode as ISO 8859-1, as Java does with properties.
pub(super) fn decode_or_latin1(bytes: &[u8]) -> Result<String, Fault> {
    // The bytes from 0x80 to 0x9f are no letters in ISO 8859-1. They show another encoding.
    let is_latin1 = || !bytes.starts_with(b"\xef\xbb\xbf") && !bytes.iter().any(|byte| matches!(byte, 0 | 0x80..=0x9f));
    decode(bytes)
        .or_else(|fault| if is_latin1() { Ok(bytes.iter().copied().map(char::from).collect()) } else { Err(fault) })
}

/// Removes the fence of a block that was copied from Markdown. The lines keep their numbers.
pub(super) fn without_fence(text: String) -> String {
    let fenced = text.strip_prefix("```").and_then(|rest| rest.trim_end().strip_suffix("\n```"));
    let inner = fenced.and_then(|fenced| fenced.split_once('\n')).map(|(_, inner)| format!("\n{inner}\n"));
    inner.unwrap_or(text)
}
