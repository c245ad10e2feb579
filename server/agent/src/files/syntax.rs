//! Parses HCL 1 and JSON into one kind of tree, whose values know their lines. Both may have comments, and a comma
//! after the last item.
//!
//! Readers of HCL 2 refuse forms that Consul accepts, such as `service { name = "a" port = 81, meta { "x-y" = "1" } }`.
//!
//! Invariants:
//! - A key that is given twice stays twice, and a number keeps its spelling.
//! - The depth of the tree is bounded. Time and memory grow linearly with the text.

use quorate_formats::LineFault;

const DEPTH_MAX: usize = 32;

pub(super) struct FileNode {
    pub line: usize,
    pub value: FileValue,
}

pub(super) enum FileValue {
    Null,
    /// A number, `true` or `false`.
    Word(String),
    Text(String),
    List(Vec<FileNode>),
    Block(Vec<(String, FileNode)>),
}

struct FileParser<'a> {
    rest: &'a str,
    line: usize,
    is_json: bool,
}

impl FileNode {
    pub fn is_null(&self) -> bool {
        matches!(self.value, FileValue::Null)
    }

    /// The items of a list. A single value counts as a list of one.
    pub fn items(&self) -> &[Self] {
        match &self.value {
            FileValue::Null => &[],
            FileValue::List(items) => items,
            _ => std::slice::from_ref(self),
        }
    }
}

/// The fields of a file, whose lines end with line feeds. A file that begins with a brace is JSON, whatever its name is.
pub(super) fn parse(text: &str, is_named_json: bool) -> Result<Vec<(String, FileNode)>, LineFault> {
    let mut parser = FileParser { rest: text, line: 1, is_json: false };
    parser.is_json = parser.eat('{')?;
    // An empty file may be half written. Accepting it would remove its services.
    if is_named_json && !parser.is_json {
        return Err(parser.expected("`{` at the beginning of a JSON file, which has at least `{}`"));
    }
    let fields = parser.fields(parser.is_json.then_some(parser.line), 0)?;
    if parser.peek()?.is_some() {
        return Err(parser.expected("nothing after the last `}`"));
    }
    Ok(fields)
}

fn is_in_word(letter: char) -> bool {
    letter.is_alphanumeric() || "_-.+".contains(letter)
}

impl<'a> FileParser<'a> {
    fn take(&mut self, bytes: usize) -> &'a str {
        let (taken, rest) = self.rest.split_at(bytes);
        self.line += taken.matches('\n').count();
        self.rest = rest;
        taken
    }

    fn take_while(&mut self, wanted: impl Fn(char) -> bool) -> &'a str {
        self.take(self.rest.find(|letter| !wanted(letter)).unwrap_or(self.rest.len()))
    }

    fn take_letter(&mut self) -> Option<char> {
        let letter = self.rest.chars().next()?;
        self.take(letter.len_utf8());
        Some(letter)
    }

    fn fault(&self, cause: impl Into<String>) -> LineFault {
        LineFault::new(self.line, cause)
    }

    fn expected(&self, wanted: &str) -> LineFault {
        let found = match self.rest.chars().next() {
            None => "the end of the file".to_owned(),
            Some(quote @ ('\'' | '`' | '\u{2018}'..='\u{201f}')) => format!("{quote}; use plain double quotes"),
            Some(letter) if letter.is_ascii_graphic() => format!("`{letter}`"),
            Some(letter) => format!("the character U+{:04X}", u32::from(letter)),
        };
        self.fault(format!("expected {wanted}, but found {found}"))
    }

    /// Skips blanks and comments, and returns the next letter.
    fn peek(&mut self) -> Result<Option<char>, LineFault> {
        loop {
            // Files that were joined have byte order marks in their middle.
            self.take_while(|letter| letter.is_whitespace() || letter == '\u{feff}');
            if self.rest.starts_with('#') || self.rest.starts_with("//") {
                self.take_while(|letter| letter != '\n');
            } else if let Some(comment) = self.rest.strip_prefix("/*") {
                let end = comment.find("*/").ok_or_else(|| self.fault("this comment has no closing `*/`"))?;
                self.take(end + "/**/".len());
            } else {
                return Ok(self.rest.chars().next());
            }
        }
    }

    fn eat(&mut self, wanted: char) -> Result<bool, LineFault> {
        Ok(self.peek()? == Some(wanted) && self.take_letter().is_some())
    }

    fn deeper(&self, depth: usize) -> Result<usize, LineFault> {
        if depth == DEPTH_MAX {
            return Err(self.fault(format!("blocks and lists are nested more than {DEPTH_MAX} deep")));
        }
        Ok(depth + 1)
    }

    /// `opened` is the line of the opening brace. Without one, the fields end with the file.
    fn fields(&mut self, opened: Option<usize>, depth: usize) -> Result<Vec<(String, FileNode)>, LineFault> {
        let mut fields = Vec::new();
        loop {
            match (self.peek()?, opened) {
                (None, Some(line)) => return Err(LineFault::new(line, "this `{` has no closing `}`")),
                (None, None) | (Some('}'), Some(_)) => {
                    self.take_letter();
                    return Ok(fields);
                }
                _ => fields.push(self.field(depth, false)?),
            }
            if !self.eat(',')? && self.is_json && !matches!(self.peek()?, None | Some('}')) {
                return Err(self.expected("`,` or `}`"));
            }
        }
    }

    /// Reads `key = value`, or a block. Labels are nested blocks: `a "b" { }` means `a { b { } }`.
    fn field(&mut self, depth: usize, is_label: bool) -> Result<(String, FileNode), LineFault> {
        let line = self.line;
        let key = match self.peek()? {
            Some('"') => self.quoted()?,
            Some(letter) if is_in_word(letter) && !self.is_json => self.take_while(is_in_word).to_owned(),
            _ => return Err(self.expected(if self.is_json { "a key in double quotes" } else { "a key" })),
        };
        if !is_label && self.eat(if self.is_json { ':' } else { '=' })? {
            return Ok((key, self.value(depth)?));
        }
        let node = match self.peek()? {
            _ if self.is_json => return Err(self.expected("`:`")),
            Some('{') => self.value(depth)?,
            Some(letter) if (letter == '"' || is_in_word(letter)) && self.line == line => {
                FileNode { line, value: FileValue::Block(vec![self.field(self.deeper(depth)?, true)?]) }
            }
            _ => return Err(LineFault::new(line, "expected `key = value` or `key { … }`")),
        };
        Ok((key, node))
    }

    fn value(&mut self, depth: usize) -> Result<FileNode, LineFault> {
        let (next, line) = (self.peek()?, self.line);
        let value = if self.eat('{')? {
            FileValue::Block(self.fields(Some(line), self.deeper(depth)?)?)
        } else if self.eat('[')? {
            FileValue::List(self.list(self.deeper(depth)?)?)
        } else if next == Some('"') {
            FileValue::Text(self.quoted()?)
        } else if self.rest.starts_with("<<") && !self.is_json {
            FileValue::Text(self.heredoc()?)
        } else {
            self.word()?
        };
        Ok(FileNode { line, value })
    }

    fn word(&mut self) -> Result<FileValue, LineFault> {
        let word = self.take_while(is_in_word);
        let is_number = word.parse::<f64>().is_ok_and(f64::is_finite) || whole_number(word).is_some();
        match word {
            "" => Err(self.expected("a value")),
            "null" => Ok(FileValue::Null),
            _ if is_number || word.parse::<bool>().is_ok() => Ok(FileValue::Word(word.to_owned())),
            _ => Err(self.fault("this value is no number, true or false; put it in double quotes")),
        }
    }

    fn list(&mut self, depth: usize) -> Result<Vec<FileNode>, LineFault> {
        let mut items = Vec::new();
        while !self.eat(']')? {
            items.push(self.value(depth)?);
            if !self.eat(',')? && self.peek()? != Some(']') {
                return Err(self.expected("`,` or `]`"));
            }
        }
        Ok(items)
    }

    fn quoted(&mut self) -> Result<String, LineFault> {
        let (line, mut bytes) = (self.line, Vec::new());
        self.take_letter();
        loop {
            if self.rest.starts_with("${") && !self.is_json {
                bytes.extend(self.placeholder()?.bytes());
                continue;
            }
            match self.take_letter() {
                None | Some('\n') => return Err(LineFault::new(line, "this text has no closing `\"` in its line")),
                Some('"') => break,
                Some('\\') => self
                    .escape(&mut bytes)
                    .ok_or_else(|| LineFault::new(line, "this text has a wrong escape; write a backslash as `\\\\`"))?,
                Some(letter) => bytes.extend(letter.encode_utf8(&mut [0; 4]).bytes()),
            }
        }
        String::from_utf8(bytes).map_err(|_| LineFault::new(line, "the escapes of this text are not UTF-8"))
    }

    /// HCL 1 keeps `${…}` as it is written, also the quotes and backslashes in it.
    fn placeholder(&mut self) -> Result<&'a str, LineFault> {
        let mut open = 0;
        let end = self.rest.bytes().position(|byte| {
            open += i32::from(byte == b'{') - i32::from(byte == b'}');
            byte == b'}' && open == 0
        });
        let end = end.ok_or_else(|| self.fault("this `${` has no closing `}`"))?;
        Ok(self.take(end + 1))
    }

    /// Reads what follows a backslash.
    fn escape(&mut self, bytes: &mut Vec<u8>) -> Option<()> {
        if self.rest.starts_with(|letter: char| letter.is_digit(8)) && !self.is_json {
            bytes.push(u8::try_from(self.digits(3, 8)?).ok()?);
            return Some(());
        }
        let letter = match self.take_letter()? {
            letter @ ('"' | '\\' | '/') => letter,
            'b' => '\x08',
            'f' => '\x0c',
            'n' => '\n',
            'r' => '\r',
            't' => '\t',
            'u' => self.utf16()?,
            _ if self.is_json => return None,
            'a' => '\x07',
            'v' => '\x0b',
            'U' => char::from_u32(self.digits(8, 16)?)?,
            'x' => {
                bytes.push(u8::try_from(self.digits(2, 16)?).ok()?);
                return Some(());
            }
            _ => return None,
        };
        bytes.extend(letter.encode_utf8(&mut [0; 4]).bytes());
        Some(())
    }

    /// Reads what follows `\u`. A letter beyond U+FFFF has a second escape.
    fn utf16(&mut self) -> Option<char> {
        let first = self.digits(4, 16)?;
        char::from_u32(first).or_else(|| {
            self.rest = self.rest.strip_prefix("\\u")?;
            char::decode_utf16([u16::try_from(first).ok()?, u16::try_from(self.digits(4, 16)?).ok()?]).next()?.ok()
        })
    }

    fn digits(&mut self, count: usize, radix: u32) -> Option<u32> {
        (0..count).try_fold(0, |number, _| Some(number * radix + self.take_letter()?.to_digit(radix)?))
    }

    /// Reads the lines from `<<WORD` to `WORD`. With `<<-`, they lose the indentation of the last line if all have it.
    fn heredoc(&mut self) -> Result<String, LineFault> {
        let (line, is_indented) = (self.line, self.rest.starts_with("<<-"));
        self.take(if is_indented { "<<-".len() } else { "<<".len() });
        let marker = self.take_while(|letter| letter != '\n').trim_end();
        if marker.is_empty() || !marker.chars().all(is_in_word) {
            return Err(self.fault("expected only one word after `<<`, such as `<<EOF`"));
        }
        let mut lines: Vec<&str> = Vec::new();
        while self.take_letter().is_some() {
            let next = self.take_while(|letter| letter != '\n');
            if next.trim() == marker {
                let indent = &next[..next.len() - next.trim_start().len()];
                let cut = if is_indented && lines.iter().all(|one| one.starts_with(indent)) { indent.len() } else { 0 };
                return Ok(lines.iter().flat_map(|one| [&one[cut..], "\n"]).collect());
            }
            lines.push(next);
        }
        Err(LineFault::new(line, "this text has no last line with only the word after `<<`"))
    }
}

/// A number as Consul reads it: `0x` begins a hexadecimal one, and `0` an octal one.
pub(super) fn whole_number(written: &str) -> Option<u64> {
    let written = written.strip_suffix(".0").unwrap_or(written);
    match written.as_bytes() {
        [b'0', b'x' | b'X', ..] => u64::from_str_radix(&written[2..], 16).ok(),
        [b'0', ..] => u64::from_str_radix(written, 8).ok(),
        _ => written.parse().ok(),
    }
}
