//! Parses the JSON of a request. A text with too many values is refused before they take memory.

use serde_json::Value as Json;

use crate::error::LimitReached;

/// Windows programs begin UTF-8 with these bytes.
const BYTE_ORDER_MARK: &[u8] = b"\xef\xbb\xbf";

/// Enough for a transaction of 10 000 operations. An object with one small field takes about 600 bytes of memory.
pub const VALUES_MAX: usize = 100_000;

/// Why a body is refused. Nothing has happened.
#[derive(Debug, thiserror::Error)]
pub enum BodyError {
    #[error("{0}")]
    Invalid(String),
    #[error("{0}")]
    TooLarge(String),
    #[error(transparent)]
    Limited(#[from] LimitReached),
}

/// An empty text is `null`. The parser refuses more than 128 levels of nesting.
pub fn parse_json(bytes: &[u8]) -> Result<Json, BodyError> {
    let bytes = bytes.strip_prefix(BYTE_ORDER_MARK).unwrap_or(bytes).trim_ascii();
    if bytes.is_empty() {
        return Ok(Json::Null);
    }
    let mut scanner = Scanner::default();
    while scanner.end_of_object(bytes).is_some() {}
    if scanner.values > VALUES_MAX {
        return Err(BodyError::TooLarge(format!("the request has more than {VALUES_MAX} JSON values; split it")));
    }
    // The error names a position, and quotes nothing of the text.
    serde_json::from_slice(bytes).map_err(|error| BodyError::Invalid(format!("the body is not JSON in UTF-8: {error}")))
}

/// Finds the brace that closes the first object of a text that grows.
#[derive(Default)]
pub struct Scanner {
    seen: usize,
    pub depth: usize,
    /// About the number of values so far.
    values: usize,
    in_string: bool,
    after_backslash: bool,
}

impl Scanner {
    pub fn end_of_object(&mut self, text: &[u8]) -> Option<usize> {
        while let Some(byte) = text.get(self.seen) {
            self.seen += 1;
            match byte {
                _ if std::mem::take(&mut self.after_backslash) => {}
                b'"' => self.in_string = !self.in_string,
                _ if self.in_string => self.after_backslash = *byte == b'\\',
                b',' | b'[' => self.values += 1,
                b'{' => (self.depth, self.values) = (self.depth + 1, self.values + 1),
                b'}' if self.depth <= 1 => return Some(self.seen),
                b'}' => self.depth -= 1,
                _ => {}
            }
        }
        None
    }
}
