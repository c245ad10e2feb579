//! Opens the sealed fields of a document by the rules of its format.
//!
//! A parser decides what a field is. It first reads the document with a numbered placeholder for each sealed text. It then
//! reads the result, which must have the same texts, except for the plain values. The password `<$5>` becomes:
//!
//! | key | stored | opened |
//! |---|---|---|
//! | `/app.yaml` | `password: sealed:…` | `password: "<$5>"` |
//! | `/app.env` | `PASSWORD=sealed:…` | `PASSWORD='<$5>'` |
//! | `/app.properties` | `password="sealed:…"` | `password=<$5>` |
//! | `/app.xml` | `<password>sealed:…</password>` | `<password>&#60;$5&#62;</password>` |
//!
//! Invariants:
//! - A field is a whole string of the document. A sealed text in a comment stays sealed.
//! - In any other place, a sealed text opens only between double quotes, and only if its plain value needs no escape.
//! - If the name of the key tells no format, a shell that reads the result runs no part of a plain value.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fmt::Write as _;
use std::ops::Range;
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;

use quorate_base::sealed::{self, MARK};
use quorate_formats::{Content, Format as FileFormat, Node, Options};

use super::refusal;
use crate::failure::Failure;

/// The parser of XML compares the attributes of an element in pairs.
const XML_ATTRIBUTES_MAX: usize = 20_000;
/// These signs need neither quotes nor escapes in a shell.
const BARE_SIGNS: &str = "_-.+/=:@,";
/// These further signs mean nothing between the double quotes of common formats.
const QUOTED_SIGNS: &str = "!?*^~#";
const NAME_THE_FORMAT: &str = "end the name of the key with its format (.json, .yaml, .toml, .env, .properties, .xml)";
/// Continues "a value that".
pub(crate) const NO_ENV_STRING: &str = "shells and dotenv libraries would read differently, because of its quotes, \
    backslashes, `${` or control characters; give it a key of its own, and pass it on with quorate exec";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Format {
    File(FileFormat),
    Xml,
}

/// Returns the value with its plain fields. `open` opens one sealed text.
pub(super) fn opened(
    key: &[u8],
    value: &str,
    open: impl FnMut(&str) -> Result<String, Failure>,
) -> Result<String, Failure> {
    let document = Document { key, value, spans: sealed::spans(value).collect() };
    let Some(format) = Format::of_key(key) else {
        return match document.guess() {
            Some(layout) => document.open(&layout, open),
            None => document.open_in_quotes(NAME_THE_FORMAT, open),
        };
    };
    match (document.layout(format, false), format) {
        (Ok(layout), _) => document.open(&layout, open),
        // In these formats, quotes would stay in the password.
        (Err(Misfit::InsideText), Format::File(FileFormat::Properties) | Format::Xml) => {
            Err(refusal(key, "has a sealed text inside other text; make it a whole field, or seal the whole value"))
        }
        (Err(Misfit::Syntax { line }), Format::File(FileFormat::Properties)) => {
            Err(refusal(key, &format!("has a sealed text, and a repeated name or a wrong escape; correct line {line}")))
        }
        (Err(Misfit::InsideText), _) => document.open_in_quotes("make it a whole field", open),
        (Err(Misfit::Syntax { line }), _) => {
            document.open_in_quotes(&format!("correct line {line}, which is not valid {}", format.name()), open)
        }
    }
}

struct Document<'a> {
    key: &'a [u8],
    value: &'a str,
    spans: Vec<Range<usize>>,
}

/// A document as the parser of one format reads it.
struct Layout {
    format: Format,
    /// The format comes from the content, so the program may read another one.
    is_guess: bool,
    /// All texts of the document, with placeholders.
    texts: Vec<String>,
    /// The numbers of the sealed texts outside comments, by their placeholders.
    fields: BTreeMap<String, usize>,
}

/// Why a document does not fit a format.
enum Misfit {
    Syntax { line: usize },
    InsideText,
}

impl Document<'_> {
    /// Recognises a format by the content. Lines such as `a="…"` fit TOML, `.env` and `.properties`, so they tell nothing.
    fn guess(&self) -> Option<Layout> {
        let is_quoted = self.spans.iter().all(|span| self.quote_around(span) == Some('"'));
        let has_blanks = !self.spans.iter().any(|span| self.value[..span.start].ends_with("=\""));
        let candidates = [
            (Format::File(FileFormat::Json), is_quoted),
            (Format::Xml, true),
            (Format::File(FileFormat::Toml), is_quoted && has_blanks),
            (Format::File(FileFormat::Yaml), is_quoted),
        ];
        let possible = candidates.into_iter().filter(|(_, is_possible)| *is_possible);
        let mut layouts = possible.filter_map(|(format, _)| self.layout(format, true).ok());
        layouts.find(|layout| layout.fields.len() == self.spans.len())
    }

    fn layout(&self, format: Format, is_guess: bool) -> Result<Layout, Misfit> {
        let placeholders: BTreeMap<usize, String> =
            (0..self.spans.len()).map(|number| (number, format!("{MARK}{number}"))).collect();
        let texts =
            format.texts(&self.written(format, false, &placeholders)).map_err(|line| Misfit::Syntax { line })?;
        let numbers: BTreeMap<&String, usize> = placeholders.iter().map(|(number, text)| (text, *number)).collect();
        let field = |text: &String| numbers.get(text).map(|number| (text.clone(), *number)).ok_or(Misfit::InsideText);
        // A parser may divide a placeholder at its colon.
        let is_sealed = |text: &&String| text.contains(MARK) || numbers.contains_key(&format!("sealed:{text}"));
        let fields = texts.iter().filter(is_sealed).map(field).collect::<Result<_, _>>()?;
        Ok(Layout { format, is_guess, texts, fields })
    }

    fn open(&self, layout: &Layout, mut open: impl FnMut(&str) -> Result<String, Failure>) -> Result<String, Failure> {
        let mut plain = BTreeMap::new();
        for number in layout.fields.values() {
            plain.insert(*number, open(&self.value[self.spans[*number].clone()])?);
        }
        if layout.format == Format::File(FileFormat::Env) && plain.values().any(|text| env_string(text).is_none()) {
            return Err(refusal(self.key, &format!("has a sealed field that {NO_ENV_STRING}")));
        }
        let result = self.written(layout.format, layout.is_guess, &plain);
        let expected = layout.texts.iter().map(|text| layout.fields.get(text).map_or(text, |number| &plain[number]));
        let mut expected: Vec<&String> = expected.collect();
        let mut found = layout.format.texts(&result).unwrap_or_default();
        // The parser of TOML sorts the names, and a name may be sealed.
        expected.sort();
        found.sort();
        // A shell drops zero bytes.
        if found.iter().eq(expected) && !result.contains('\0') {
            return Ok(result);
        }
        let name = layout.format.name();
        Err(refusal(self.key, &format!("has a sealed field that {name} cannot hold there; give it a key of its own")))
    }

    /// For places with unknown rules: each sealed text must be in double quotes, and must need no escape.
    fn open_in_quotes(
        &self,
        advice: &str,
        mut open: impl FnMut(&str) -> Result<String, Failure>,
    ) -> Result<String, Failure> {
        let refuse = |cause: &str| refusal(self.key, &format!("{cause}; {advice}, or seal the whole value"));
        sealed::replace_each(self.value, |span| {
            if self.quote_around(&span) != Some('"') {
                return Err(refuse("has a sealed text inside other text"));
            } else if ends_with_property_name(&self.value[..span.start - 1]) {
                return Err(refuse("has a sealed field whose quotes may belong to its value"));
            }
            let plain = open(&self.value[span])?;
            let is_safe = |c: char| is_bare(c) || QUOTED_SIGNS.contains(c);
            if plain.chars().all(is_safe) { Ok(plain) } else { Err(refuse("has a sealed field that needs escapes")) }
        })
    }

    /// The value, in which each text of `fields` replaces the sealed text with its number, and the quotes around that.
    fn written(&self, format: Format, is_guess: bool, fields: &BTreeMap<usize, String>) -> String {
        let (mut written, mut end) = (String::new(), 0);
        for (number, text) in fields {
            let span = &self.spans[*number];
            // One quote may be the end of one field, and the start of the next.
            let quote = self.quote_around(span).filter(|_| span.start > end);
            let width = usize::from(quote.is_some());
            written.push_str(&self.value[end..span.start - width]);
            end = span.end + width;
            let quote = quote.map(String::from).unwrap_or_default();
            let field = match format {
                // In the text of an element, quotes would belong to the value.
                Format::Xml if written.ends_with('>') => xml_text(text),
                Format::Xml => format!("{quote}{}{quote}", xml_text(text)),
                Format::File(FileFormat::Properties) => property_value(text),
                Format::File(FileFormat::Env) if text.chars().all(is_bare) => format!("{quote}{text}{quote}"),
                Format::File(FileFormat::Env) => env_string(text).unwrap_or_default(),
                Format::File(format) => json_string(text, is_guess && format != FileFormat::Json),
            };
            written.push_str(&field);
        }
        written + &self.value[end..]
    }

    fn quote_around(&self, span: &Range<usize>) -> Option<char> {
        let (before, after) = (&self.value[..span.start], &self.value[span.end..]);
        ['"', '\''].into_iter().find(|quote| before.ends_with(*quote) && after.starts_with(*quote))
    }
}

impl Format {
    pub(super) fn of_key(key: &[u8]) -> Option<Self> {
        let name = Path::new(OsStr::from_bytes(key));
        let is_xml = name.extension().is_some_and(|ending| ending.eq_ignore_ascii_case("xml"));
        if is_xml { Some(Self::Xml) } else { FileFormat::of_name(name).map(Self::File) }
    }

    fn name(self) -> &'static str {
        match self {
            Self::File(format) => format.name(),
            Self::Xml => "XML",
        }
    }

    /// All names and strings of a value. The error is only the line of a fault, because its cause may quote a secret.
    fn texts(self, value: &str) -> Result<Vec<String>, usize> {
        let Self::File(format) = self else { return xml_texts(value) };
        let documents = format.parse(value, Options { foreign_tags: true, ..Options::FILE });
        let mut texts = Vec::new();
        for document in documents.map_err(|fault| fault.line)? {
            add_texts(&document, &mut texts);
        }
        Ok(texts)
    }
}

fn add_texts(node: &Node, texts: &mut Vec<String>) {
    match &node.content {
        Content::Null | Content::Literal(_) | Content::Binary(_) => {}
        Content::Text(text) => texts.push(text.clone()),
        Content::List(items) => items.iter().for_each(|item| add_texts(item, texts)),
        Content::Mapping(fields) => {
            for field in fields {
                texts.push(field.name.clone());
                add_texts(&field.value, texts);
            }
        }
    }
}

fn xml_texts(value: &str) -> Result<Vec<String>, usize> {
    if let Some((at, _)) = value.match_indices('=').nth(XML_ATTRIBUTES_MAX) {
        return Err(quorate_formats::text::line_at(value.as_bytes(), at));
    }
    // Java's properties in XML have a DOCTYPE. The parser reads no other file.
    let options = roxmltree::ParsingOptions { allow_dtd: true, ..Default::default() };
    let document = roxmltree::Document::parse_with_options(value, options).map_err(|error| error.pos().row as usize)?;
    let mut texts = Vec::new();
    for node in document.descendants().filter(roxmltree::Node::is_element) {
        texts.push(node.tag_name().name().to_owned());
        texts.extend(node.attributes().map(|attribute| attribute.value().to_owned()));
        texts.push(node.children().filter(roxmltree::Node::is_text).filter_map(|child| child.text()).collect());
    }
    Ok(texts)
}

/// Whether a text ends like `db.password=`. No shell has such a name, so the text may be of `.properties`.
fn ends_with_property_name(before: &str) -> bool {
    let name = before.rsplit('\n').next().and_then(|line| line.trim_end().strip_suffix(['=', ':']));
    name.map(str::trim).is_some_and(|name| name.contains(['.', '-']) && name.chars().all(is_bare))
}

fn is_bare(character: char) -> bool {
    character.is_ascii_alphanumeric() || BARE_SIGNS.contains(character)
}

/// A string that JSON, YAML and TOML read alike. With `hides_commands`, a shell finds no command in it.
fn json_string(text: &str, hides_commands: bool) -> String {
    let mut string = String::new();
    for character in serde_json::Value::from(text).to_string().chars() {
        // JSON needs no escape for these, but YAML or TOML forbids them, or takes them for a line end.
        let is_special =
            matches!(character, '\x7f'..='\u{9f}' | '\u{2028}' | '\u{2029}' | '\u{feff}' | '\u{fffe}' | '\u{ffff}');
        if is_special || hides_commands && matches!(character, '$' | '`') {
            push_unicode_escape(&mut string, character);
        } else {
            string.push(character);
        }
    }
    string
}

/// A string that shells and dotenv libraries read alike. They agree on no escape, so some texts have none.
pub(crate) fn env_string(text: &str) -> Option<String> {
    if text.contains(['\0', '\r']) {
        return None;
    }
    // Between single quotes, python-dotenv still expands variables, and reads `\\` and `\'` as escapes.
    if !text.ends_with('\\') && !["'", "\\\\", "${"].iter().any(|piece| text.contains(piece)) {
        return Some(format!("'{text}'"));
    }
    (!text.contains(['"', '\\', '$', '`'])).then(|| format!("\"{text}\""))
}

/// The result is ASCII, because Java may read the file as ISO 8859-1.
fn property_value(text: &str) -> String {
    let mut value = String::new();
    for character in text.chars() {
        match character {
            '\\' => value.push_str("\\\\"),
            // At the start, these would belong to the separator.
            ' ' | '=' | ':' if value.is_empty() => value.extend(['\\', character]),
            ' '..='~' => value.push(character),
            _ => push_unicode_escape(&mut value, character),
        }
    }
    value
}

fn push_unicode_escape(text: &mut String, character: char) {
    for unit in character.encode_utf16(&mut [0; 2]) {
        // Writing to a string cannot fail.
        let _ = write!(text, "\\u{unit:04x}");
    }
}

/// The result is ASCII, so it fits the encoding that the document declares.
fn xml_text(text: &str) -> String {
    let escaped = |character: char| match character {
        ' '..='~' if !"&<>\"'".contains(character) => character.to_string(),
        _ => format!("&#{};", u32::from(character)),
    };
    text.chars().map(escaped).collect()
}

#[cfg(test)]
mod tests;
