//! Why a text cannot be read.

/// A fault shows this many characters of a name.
const NAME_CHARS_MAX: usize = 60;

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("line {line}: {cause}")]
pub struct LineFault {
    /// Counted from 1.
    pub line: usize,
    pub cause: String,
    pub kind: FaultKind,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FaultKind {
    Invalid,
    /// The cause quotes the name.
    RepeatedName,
    /// The text is past a limit. Its syntax may be right.
    TooLarge,
}

impl LineFault {
    pub fn new(line: usize, cause: impl Into<String>) -> Self {
        Self { line, cause: cause.into(), kind: FaultKind::Invalid }
    }

    pub fn repeated(name: &str, first_line: usize, line: usize) -> Self {
        let name: String = name.chars().take(NAME_CHARS_MAX).flat_map(char::escape_debug).collect();
        let cause = format!("`{name}` is repeated, line {first_line} has it too; remove one");
        Self { line, cause, kind: FaultKind::RepeatedName }
    }

    pub(crate) fn too_large(line: usize, cause: String) -> Self {
        Self { line, cause, kind: FaultKind::TooLarge }
    }

    /// The message of a parser about the byte at `offset`. A no-break space looks like a blank, so it is named.
    pub(crate) fn of_parser(text: &str, offset: usize, message: &str) -> Self {
        let before = &text[..text.floor_char_boundary(offset)];
        let column = before.chars().rev().take_while(|character| *character != '\n').count() + 1;
        let hint =
            if text.contains('\u{a0}') { "; the file has a no-break space (U+00A0), which is no blank" } else { "" };
        Self::new(crate::text::line_at(text.as_bytes(), offset), format!("{message}, at column {column}{hint}"))
    }
}
