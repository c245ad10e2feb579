//! Writes the keys of a subtree as JSON, YAML or TOML.
//!
//! Invariants:
//! - Each value is a string, also for a reader of YAML 1.1, which takes a bare `no` for a boolean.
//! - Names are sorted, so equal keys give equal files.
//! - A document has no control character other than the line feed.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fmt::Write as _;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

use super::{Values, names, split_entry};

/// The segments of a key below this level share one name, with `/` between them. Many parsers refuse deep nesting.
const LEVELS_MAX: usize = 32;
/// YAML needs `?` before a name of more than 1024 characters.
const YAML_NAME_BYTES_MAX: usize = 1000;

pub fn json(values: &Values) -> String {
    let mut text = String::new();
    Tree::of(values).write_json(&mut text, "");
    text + "\n"
}

pub fn yaml(values: &Values) -> String {
    let mut text = String::new();
    Tree::of(values).write_yaml(&mut text, "");
    text
}

pub fn toml(values: &Values) -> String {
    let mut text = String::new();
    Tree::of(values).write_toml(&mut text, "");
    text
}

/// A string in double quotes, with only those escapes that JSON, YAML and TOML share.
pub(super) fn quoted(text: &str) -> String {
    let mut quoted = String::with_capacity(text.len() + 2);
    quoted.push('"');
    for character in text.chars() {
        match character {
            '"' => quoted.push_str("\\\""),
            '\\' => quoted.push_str("\\\\"),
            '\n' => quoted.push_str("\\n"),
            '\r' => quoted.push_str("\\r"),
            '\t' => quoted.push_str("\\t"),
            _ if needs_escape(character) => _ = write!(quoted, "\\u{:04x}", u32::from(character)),
            _ => quoted.push(character),
        }
    }
    quoted + "\""
}

fn needs_escape(character: char) -> bool {
    character.is_control() || matches!(character, '\u{2028}' | '\u{2029}' | '\u{feff}' | '\u{fffe}' | '\u{ffff}')
}

#[derive(Default)]
struct Tree<'a> {
    value: Option<&'a [u8]>,
    attributes: Option<&'a [u8]>,
    children: BTreeMap<Cow<'a, str>, Self>,
}

enum Item<'a> {
    Text(Cow<'a, str>),
    Mapping(&'a Tree<'a>),
}

impl<'a> Tree<'a> {
    fn of(values: &'a Values) -> Self {
        let mut root = Self::default();
        for (entry, content) in values {
            let (key, is_attributes) = split_entry(entry);
            let mut segments = key.split(|byte| *byte == b'/').skip(1).map(names::to_field);
            let mut tree = &mut root;
            for name in segments.by_ref().take(LEVELS_MAX - 1) {
                tree = tree.children.entry(name).or_default();
            }
            let deeper: Vec<_> = segments.collect();
            if !deeper.is_empty() {
                tree = tree.children.entry(deeper.join("/").into()).or_default();
            }
            if is_attributes {
                tree.attributes = Some(content);
            } else {
                tree.value = Some(content);
            }
        }
        root
    }

    /// The fields of this tree as a mapping.
    fn fields(&self) -> impl Iterator<Item = (&str, Item<'_>)> {
        let own = self.value.map(|value| match std::str::from_utf8(value) {
            Ok(text) => (names::VALUE, Item::Text(text.into())),
            Err(_) => (names::BASE64, Item::Text(STANDARD.encode(value).into())),
        });
        let attributes = self.attributes.map(|text| (names::ATTRIBUTES, Item::Text(String::from_utf8_lossy(text))));
        own.into_iter().chain(attributes).chain(self.children.iter().map(|(name, child)| {
            let is_only_value = child.children.is_empty() && child.attributes.is_none();
            let text = child.value.filter(|_| is_only_value).and_then(|value| str::from_utf8(value).ok());
            (name.as_ref(), text.map_or(Item::Mapping(child), |text| Item::Text(text.into())))
        }))
    }

    fn write_json(&self, out: &mut String, indent: &str) {
        let inner = format!("{indent}  ");
        out.push('{');
        for (index, (name, item)) in self.fields().enumerate() {
            let _ = write!(out, "{}\n{inner}{}: ", if index == 0 { "" } else { "," }, quoted(name));
            match item {
                Item::Text(text) => out.push_str(&quoted(&text)),
                Item::Mapping(tree) => tree.write_json(out, &inner),
            }
        }
        let _ = write!(out, "\n{indent}}}");
    }

    fn write_yaml(&self, out: &mut String, indent: &str) {
        let inner = format!("{indent}  ");
        for (name, item) in self.fields() {
            let _ = match yaml_scalar(name) {
                name if name.len() > YAML_NAME_BYTES_MAX => write!(out, "{indent}? {name}\n{indent}:"),
                name => write!(out, "{indent}{name}:"),
            };
            match item {
                Item::Text(text) if fits_yaml_block(&text) => {
                    out.push_str(if text.ends_with('\n') { " |\n" } else { " |-\n" });
                    for line in text.lines() {
                        let _ = writeln!(out, "{}{line}", if line.is_empty() { "" } else { &inner });
                    }
                }
                Item::Text(text) => _ = writeln!(out, " {}", yaml_scalar(&text)),
                Item::Mapping(tree) => {
                    out.push('\n');
                    tree.write_yaml(out, &inner);
                }
            }
        }
    }

    /// `table` is the dotted name of this tree, or empty for the document.
    fn write_toml(&self, out: &mut String, table: &str) {
        let mut needs_header = !table.is_empty();
        let mut tables = Vec::new();
        for (name, item) in self.fields() {
            let is_bare = name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_-".contains(&byte));
            let name = if is_bare { name.to_owned() } else { quoted(name) };
            match item {
                Item::Text(text) => {
                    if std::mem::take(&mut needs_header) {
                        let _ = writeln!(out, "{}[{table}]", if out.is_empty() { "" } else { "\n" });
                    }
                    let _ = writeln!(out, "{name} = {}", quoted(&text));
                }
                Item::Mapping(tree) if table.is_empty() => tables.push((name, tree)),
                Item::Mapping(tree) => tables.push((format!("{table}.{name}"), tree)),
            }
        }
        for (name, tree) in tables {
            tree.write_toml(out, &name);
        }
    }
}

/// Leaves out the quotes only if every version of YAML reads the text as this string.
pub fn yaml_scalar(text: &str) -> String {
    const TYPED: [&str; 9] = ["y", "n", "yes", "no", "on", "off", "true", "false", "null"];
    let is_plain = text.starts_with(|c: char| c.is_alphabetic() || "/$".contains(c))
        && text.chars().all(|c| c.is_alphanumeric() || " _-./:@$=+".contains(c))
        && !text.ends_with([' ', ':'])
        && !text.contains(": ")
        && !TYPED.iter().any(|word| text.eq_ignore_ascii_case(word));
    if is_plain { text.to_owned() } else { quoted(text) }
}

/// Whether the text has several lines, and survives as a literal block, also in an editor that trims lines.
fn fits_yaml_block(text: &str) -> bool {
    text.contains('\n')
        && !text.starts_with([' ', '\n'])
        && !text.ends_with("\n\n")
        && text.split('\n').all(|line| !line.ends_with(' ') && !line.contains(needs_escape))
}
