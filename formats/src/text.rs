//! Decodes text files as editors save them: UTF-8, or UTF-16 with a byte order mark.
//!
//! Invariants:
//! - Bytes that the encoding forbids are refused, never replaced.

use std::borrow::Cow;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

use crate::LineFault;

pub(crate) const BYTE_ORDER_MARK: char = '\u{feff}';

/// Decodes a file, and removes its byte order mark. Line ends stay as they are.
pub fn decode(bytes: &[u8]) -> Result<Cow<'_, str>, LineFault> {
    let (text, encoding, is_malformed) = encoding_rs::UTF_8.decode(bytes);
    // UTF-32, and UTF-16 without a mark, give zeros.
    let wrong = text.find('\0').or_else(|| is_malformed.then(|| text.find(char::REPLACEMENT_CHARACTER).unwrap_or(0)));
    let Some(at) = wrong else { return Ok(text) };
    let cause = format!("this is not text in {}; save the file as UTF-8", encoding.name());
    Err(LineFault::new(line_at(text.as_bytes(), at), cause))
}

/// Java reads properties as ISO 8859-1 if they are not UTF-8.
pub(crate) fn decode_properties(bytes: &[u8]) -> Result<Cow<'_, str>, LineFault> {
    // The bytes from 0x80 to 0x9f are no letters in ISO 8859-1. They show another encoding.
    let is_other =
        encoding_rs::Encoding::for_bom(bytes).is_some() || bytes.iter().any(|byte| matches!(byte, 0 | 0x80..=0x9f));
    decode(bytes).or_else(|fault| if is_other { Err(fault) } else { Ok(encoding_rs::mem::decode_latin1(bytes)) })
}

/// Decodes base64, which may be spread over lines.
pub fn base64(text: &str, line: usize) -> Result<Vec<u8>, LineFault> {
    let digits: String = text.split_ascii_whitespace().collect();
    STANDARD.decode(digits).map_err(|_| LineFault::new(line, "the value is not base64"))
}

/// Ends each line with a line feed, instead of CRLF or CR.
pub fn with_line_feeds(text: Cow<'_, str>) -> Cow<'_, str> {
    if text.contains('\r') { text.replace("\r\n", "\n").replace('\r', "\n").into() } else { text }
}

/// Removes the fence of a block that was copied from Markdown. The lines keep their numbers.
pub(crate) fn without_fence(text: &str) -> &str {
    let fenced = text.strip_prefix("```").and_then(|rest| rest.trim_end().strip_suffix("```"));
    fenced.and_then(|fenced| fenced.get(fenced.find('\n')?..)).unwrap_or(text)
}

/// The line of the byte at `offset`, counted from 1.
pub fn line_at(text: &[u8], offset: usize) -> usize {
    text[..offset.min(text.len())].split(|byte| *byte == b'\n').count()
}
