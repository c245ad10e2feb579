//! Decodes text files as editors save them: UTF-8, UTF-16 or UTF-32, with or without a byte order mark.
//!
//! Invariants:
//! - Bytes that the encoding forbids are refused, never replaced.

/// Why a text cannot be read.
#[derive(Debug)]
pub struct LineFault {
    /// Counted from 1.
    pub line: usize,
    pub cause: String,
}

impl LineFault {
    pub fn new(line: usize, cause: impl Into<String>) -> Self {
        Self { line, cause: cause.into() }
    }
}

/// Decodes a file, and removes its byte order mark. Line ends stay as they are.
pub fn decode(bytes: &[u8]) -> Result<String, LineFault> {
    let mut text = match bytes {
        [0xff, 0xfe, 0, 0, ..] => utf32(bytes, u32::from_le_bytes),
        [0, 0, 0xfe, 0xff, ..] => utf32(bytes, u32::from_be_bytes),
        // Without a mark, the zero byte of the first character shows UTF-16.
        [0xff, 0xfe, ..] | [1..=0x7f, 0, ..] => utf16(bytes, u16::from_le_bytes),
        [0xfe, 0xff, ..] | [0, 1..=0x7f, ..] => utf16(bytes, u16::from_be_bytes),
        _ => std::str::from_utf8(bytes).map(str::to_owned).map_err(|error| {
            let at = error.valid_up_to();
            let cause = format!("the byte {:#04x} is not UTF-8; save the file as UTF-8", bytes[at]);
            LineFault::new(line_at(bytes, at), cause)
        }),
    }?;
    text.drain(..text.len() - text.trim_start_matches('\u{feff}').len());
    match text.find('\0') {
        Some(at) => Err(LineFault::new(line_at(text.as_bytes(), at), "a text file has no zero byte; save it as UTF-8")),
        None => Ok(text),
    }
}

/// Ends each line with a line feed, instead of CRLF or CR.
pub fn with_line_feeds(text: String) -> String {
    if text.contains('\r') { text.replace("\r\n", "\n").replace('\r', "\n") } else { text }
}

/// A syntax error without its line, which may have a password.
pub fn toml_fault(text: &str, error: &toml::de::Error) -> String {
    format!("line {}: {}", line_at(text.as_bytes(), error.span().map_or(0, |span| span.start)), error.message())
}

/// The line of the byte at `offset`, counted from 1.
pub fn line_at(text: &[u8], offset: usize) -> usize {
    text[..offset.min(text.len())].split(|byte| *byte == b'\n').count()
}

fn utf16(bytes: &[u8], unit: fn([u8; 2]) -> u16) -> Result<String, LineFault> {
    let (units, rest) = bytes.as_chunks();
    collect(char::decode_utf16(units.iter().copied().map(unit)).map(Result::ok), rest, "UTF-16")
}

fn utf32(bytes: &[u8], unit: fn([u8; 4]) -> u32) -> Result<String, LineFault> {
    let (units, rest) = bytes.as_chunks();
    collect(units.iter().copied().map(unit).map(char::from_u32), rest, "UTF-32")
}

/// `rest` has the bytes after the last whole unit.
fn collect(characters: impl Iterator<Item = Option<char>>, rest: &[u8], encoding: &str) -> Result<String, LineFault> {
    let mut text = String::new();
    for character in characters.chain(rest.first().map(|_| None)) {
        let Some(character) = character else {
            let cause = format!("the file begins as {encoding}, but this line is not; save the file as UTF-8");
            return Err(LineFault::new(line_at(text.as_bytes(), text.len()), cause));
        };
        text.push(character);
    }
    Ok(text)
}
