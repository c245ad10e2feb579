//! Printing: tables for people, JSON for programs, and colours in terminals.
//!
//! Invariants:
//! - Without a terminal, or with `NO_COLOR`, the output has no escape sequences.
//! - JSON never loses a byte: bytes that are not UTF-8 appear as base64 in a field named `…_base64`.

use std::fmt::Write as _;
use std::io::{self, IsTerminal, Write};

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use quorate_base::net::addresses::is_usable;
use serde_json::{Map, Value as Json};

use crate::failure::Failure;
use crate::stderr;

/// Prints a message for people on stderr. If stderr cannot be written, the message is lost.
pub fn note(text: &str) {
    // A message may quote a member, and so the keys and notes of other callers.
    let lines: Vec<String> = text.split('\n').map(without_controls).collect();
    stderr::print(format_args!("quorate: {}\n", lines.join("\n")));
}

/// Warns of `0.0.0.0`, `::` and their other spellings, at which a server listens on all its addresses.
pub fn note_if_unspecified(host: &str) {
    if !is_usable(&format!("{host}:1")) {
        note(&format!(
            "other hosts cannot connect to {host}, which is only for listening; give the machine's own address"
        ));
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum Format {
    /// Text for people
    Table,
    /// One JSON document, or one on each line of a stream
    Json,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Style {
    Bold,
    Dim,
    Green,
    Red,
}

/// Adds colours to text, or returns it unchanged.
#[derive(Debug, Clone, Copy)]
pub struct Paint {
    enabled: bool,
}

impl Paint {
    /// Enables colours if `stream` is a terminal and `NO_COLOR` is not set (<https://no-color.org>).
    pub fn for_stream(stream: &impl IsTerminal) -> Self {
        let no_color = std::env::var_os("NO_COLOR").is_some_and(|value| !value.is_empty());
        let dumb = std::env::var_os("TERM").is_some_and(|value| value == "dumb");
        Self { enabled: stream.is_terminal() && !no_color && !dumb }
    }

    pub fn paint(self, style: Style, text: &str) -> String {
        if !self.enabled || text.is_empty() {
            return text.to_owned();
        }
        let code = match style {
            Style::Bold => "1",
            Style::Dim => "2",
            Style::Green => "32",
            Style::Red => "31",
        };
        format!("\x1b[{code}m{text}\x1b[0m")
    }
}

/// Prints results in the format of `--output`.
#[derive(Debug, Clone, Copy)]
pub struct Output {
    format: Format,
    pub paint: Paint,
    to_stderr: bool,
}

impl Output {
    pub fn new(format: Format) -> Self {
        Self { format, paint: Paint::for_stream(&io::stdout()), to_stderr: false }
    }

    /// Prints to stderr instead, for commands that write data to stdout.
    #[must_use]
    pub fn to_stderr(self) -> Self {
        Self { paint: Paint::for_stream(&io::stderr()), to_stderr: true, ..self }
    }

    pub fn is_json(self) -> bool {
        self.format == Format::Json
    }

    pub fn is_terminal(self) -> bool {
        if self.to_stderr { io::stderr().is_terminal() } else { io::stdout().is_terminal() }
    }

    pub fn line(self, text: &str) -> Result<(), Failure> {
        if self.to_stderr {
            return Ok(writeln!(io::stderr(), "{text}")?);
        }
        let mut stdout = io::stdout().lock();
        writeln!(stdout, "{text}")?;
        Ok(stdout.flush()?)
    }

    /// Prints bytes unchanged. A terminal also gets a newline, so that the prompt begins on a new line.
    pub fn raw(self, bytes: &[u8]) -> Result<(), Failure> {
        let mut stdout = io::stdout().lock();
        stdout.write_all(bytes)?;
        if stdout.is_terminal() && !bytes.ends_with(b"\n") {
            stdout.write_all(b"\n")?;
        }
        Ok(stdout.flush()?)
    }

    /// Prints an indented JSON document.
    pub fn json(self, document: &Json) -> Result<(), Failure> {
        self.line(&format!("{document:#}"))
    }

    /// Prints a JSON document on one line, for streams.
    pub fn json_line(self, document: &Json) -> Result<(), Failure> {
        self.line(&document.to_string())
    }

    /// Prints the text or the JSON document, depending on the format.
    pub fn either(self, text: impl FnOnce() -> String, document: impl FnOnce() -> Json) -> Result<(), Failure> {
        match self.format {
            Format::Table => self.line(&text()),
            Format::Json => self.json(&document()),
        }
    }

    pub fn table(self, headers: &[&str], rows: &[Vec<String>]) -> Result<(), Failure> {
        let text = render_table(headers, rows);
        let (head, body) = text.split_once('\n').unwrap_or((&text, ""));
        self.line(&self.paint.paint(Style::Bold, head))?;
        if body.is_empty() { Ok(()) } else { self.line(body) }
    }
}

/// Makes each column as wide as its widest cell. Columns of numbers are aligned to the right.
fn render_table(headers: &[&str], rows: &[Vec<String>]) -> String {
    let cell = |row: &[String], column: usize| row.get(column).cloned().unwrap_or_default();
    let is_number = |column: usize| {
        let numeric = |text: &str| text.chars().all(|c| c.is_ascii_digit() || c == '-') && text.len() < 16;
        !rows.is_empty() && rows.iter().all(|row| numeric(&cell(row, column)))
    };
    let shape: Vec<(usize, bool)> = (0..headers.len())
        .map(|column| {
            let cells = rows.iter().map(|row| cell(row, column).chars().count());
            (cells.max().unwrap_or(0).max(headers[column].chars().count()), is_number(column))
        })
        .collect();
    let headers: Vec<String> = headers.iter().map(|header| (*header).to_owned()).collect();
    let mut lines = Vec::with_capacity(rows.len() + 1);
    for row in std::iter::once(&headers).chain(rows) {
        let mut line = String::new();
        for (column, (width, right)) in shape.iter().enumerate() {
            let text = cell(row, column);
            let gap = if column == 0 { "" } else { "  " };
            let _ = if *right { write!(line, "{gap}{text:>width$}") } else { write!(line, "{gap}{text:<width$}") };
        }
        lines.push(line.trim_end().to_owned());
    }
    lines.join("\n")
}

/// Adds `bytes` as the field `name`, or as base64 in `<name>_base64` if they are not UTF-8.
pub fn json_bytes(object: &mut Map<String, Json>, name: &str, bytes: &[u8]) {
    match std::str::from_utf8(bytes) {
        Ok(text) => object.insert(name.to_owned(), text.into()),
        Err(_) => object.insert(format!("{name}_base64"), BASE64.encode(bytes).into()),
    };
}

/// Makes bytes safe for one line on a terminal. Text with control characters and bytes that are not UTF-8 are escaped.
pub fn printable(bytes: &[u8]) -> String {
    match std::str::from_utf8(bytes) {
        Ok(text) if !text.chars().any(is_control) => text.to_owned(),
        Ok(text) => text.escape_debug().to_string(),
        Err(_) => bytes.escape_ascii().to_string(),
    }
}

/// Quotes a word for a command that the user may paste.
pub fn shell_word(bytes: &[u8]) -> String {
    let word = printable(bytes);
    if word.as_bytes() != bytes {
        // The shell would take the escapes of `printable` as part of another key.
        let octal: Vec<String> = bytes.iter().map(|byte| format!("\\{byte:03o}")).collect();
        return format!("\"$(printf '{}')\"", octal.concat());
    }
    let is_plain = word.chars().all(|c| c.is_ascii_alphanumeric() || "/@._-".contains(c));
    if is_plain { word } else { format!("'{}'", word.replace('\'', "'\\''")) }
}

/// Escapes the control characters of a sentence, except tabs. Unlike [`printable`], it leaves quotes and backslashes alone.
pub fn without_controls(text: &str) -> String {
    let mut shown = String::with_capacity(text.len());
    for character in text.chars() {
        if is_control(character) && character != '\t' {
            shown.extend(character.escape_default());
        } else {
            shown.push(character);
        }
    }
    shown
}

/// A bidirectional control counts too: in a name, it would reverse the columns behind it.
fn is_control(character: char) -> bool {
    character.is_control()
        || matches!(character, '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// Formats a size, as in `1.5 MiB`.
pub fn byte_count(bytes: u64) -> String {
    const UNITS: [&str; 4] = ["KiB", "MiB", "GiB", "TiB"];
    if bytes < 1024 {
        return format!("{bytes} B");
    }
    let step = (bytes.ilog2() / 10).clamp(1, 4);
    let tenths = (u128::from(bytes) * 10) >> (10 * step);
    format!("{}.{} {}", tenths / 10, tenths % 10, UNITS[step as usize - 1])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_are_as_wide_as_their_widest_cell_and_numbers_stand_right() {
        let rows = vec![vec!["n1".to_owned(), "5".to_owned()], vec!["node-2".to_owned(), "1234".to_owned()]];
        let expected = "NAME     REV\nn1         5\nnode-2  1234";
        assert_eq!(render_table(&["NAME", "REV"], &rows), expected);
    }

    #[test]
    fn a_table_without_rows_is_its_header() {
        assert_eq!(render_table(&["A", "B"], &[]), "A  B");
    }

    #[test]
    fn json_keeps_bytes_that_are_not_text() {
        let mut object = Map::new();
        json_bytes(&mut object, "value", "ä".as_bytes());
        json_bytes(&mut object, "other", &[0xff, 0x00]);
        assert_eq!(Json::Object(object), serde_json::json!({"value": "ä", "other_base64": "/wA="}));
    }

    #[test]
    fn nothing_breaks_the_line_or_the_terminal() {
        assert_eq!(printable("ä b".as_bytes()), "ä b");
        assert_eq!(printable(b"a\nb\x1b[2J"), "a\\nb\\u{1b}[2J");
        assert_eq!(printable(&[0xff]), "\\xff");
        assert_eq!(without_controls("\"ä\" \x1b[2J\r\u{9b}\u{202e}"), "\"ä\" \\u{1b}[2J\\r\\u{9b}\\u{202e}");
    }

    #[test]
    fn counts_of_bytes_have_one_digit_and_a_unit() {
        assert_eq!(byte_count(0), "0 B");
        assert_eq!(byte_count(1023), "1023 B");
        assert_eq!(byte_count(1536), "1.5 KiB");
        assert_eq!(byte_count(5 << 20), "5.0 MiB");
        assert_eq!(byte_count(u64::MAX), "16777215.9 TiB");
    }

    #[test]
    fn no_colours_without_a_terminal() {
        assert_eq!(Paint { enabled: false }.paint(Style::Red, "x"), "x");
        assert_eq!(Paint { enabled: true }.paint(Style::Red, "x"), "\x1b[31mx\x1b[0m");
    }
}
