//! Reads the formats with a name and a value on each line: `.env` and Java's `.properties`.
//!
//! The crate `java-properties` refuses a path of Windows in a comment, and the two escapes of an emoji. So the rules are here.
//!
//! Invariants:
//! - Nothing is expanded or run: `$HOME` and `$(date)` stay text.

use std::rc::Rc;

use crate::node::{Content, Field, Node, refuse_repeated};
use crate::text::BYTE_ORDER_MARK;
use crate::{LineFault, Options};

const BLANKS: [char; 3] = [' ', '\t', '\x0c'];

/// The lines that follow, each with its number.
type Lines<'a, 'text> = &'a mut dyn Iterator<Item = (usize, &'text str)>;
/// Reads a name and a value that begin in this line, or says why it cannot.
type ReadPair = for<'text> fn(&'text str, Lines<'_, 'text>) -> Result<(String, String), String>;

pub(crate) fn read_env(text: &str, options: Options) -> Result<Vec<Rc<Node>>, LineFault> {
    read(text, options, &['#'], &[], variable)
}

pub(crate) fn read_properties(text: &str, options: Options) -> Result<Vec<Rc<Node>>, LineFault> {
    // Spring divides a file into documents at these lines.
    read(text, options, &['#', '!'], &["#---", "!---"], property)
}

fn read(
    text: &str,
    options: Options,
    comments: &[char],
    dividers: &[&str],
    pair: ReadPair,
) -> Result<Vec<Rc<Node>>, LineFault> {
    let mut lines = (1..).zip(text.lines());
    let (mut documents, mut fields, mut values) = (Vec::new(), Vec::new(), 0);
    let document = |fields: Vec<Field>| {
        refuse_repeated(&fields)?;
        Ok(Node::new(fields.first().map_or(1, |first| first.line), Content::Mapping(fields)))
    };
    while let Some((line, content)) = lines.next() {
        if dividers.contains(&content.trim_end()) && !fields.is_empty() {
            documents.push(document(std::mem::take(&mut fields))?);
        }
        // Files that were joined with `cat` have a byte order mark in the middle.
        let content = content.trim_start_matches(|c: char| c.is_whitespace() || c == BYTE_ORDER_MARK);
        if content.is_empty() || content.starts_with(comments) {
            continue;
        }
        values += 1;
        options.check_limits(line, 1, values + documents.len())?;
        let (name, value) = pair(content, &mut lines).map_err(|cause| LineFault::new(line, cause))?;
        fields.push(Field { name, line, value: Node::new(line, Content::Text(value)) });
    }
    documents.push(document(fields)?);
    Ok(documents)
}

fn variable<'text>(line: &'text str, lines: Lines<'_, 'text>) -> Result<(String, String), String> {
    let Some((name, value)) = line.split_once('=') else {
        return Err("expected NAME=value, but the line has no `=`".to_owned());
    };
    let name = name.trim_end();
    let name = name.strip_prefix("export").filter(|rest| rest.starts_with(BLANKS)).unwrap_or(name).trim_start();
    if name.is_empty() || !name.chars().all(|c| c.is_alphanumeric() || "_.-/:".contains(c)) {
        return Err(
            "the text before `=` is not the name of a variable; a value of several lines needs quotes".to_owned()
        );
    }
    let trimmed = value.trim_start_matches(BLANKS);
    let value = if let Some(quote @ ('"' | '\'')) = trimmed.chars().next() {
        in_quotes(quote, &trimmed[1..], lines)?
    } else {
        // A `#` begins a comment only after a blank, as in a shell.
        let comment = value.match_indices('#').map(|(at, _)| at).find(|at| value[..*at].ends_with(BLANKS));
        value[..comment.unwrap_or(value.len())].trim_matches(BLANKS).to_owned()
    };
    Ok((name.to_owned(), value))
}

/// Reads to the closing quote, which may be in a later line. Only double quotes have escapes.
fn in_quotes<'text>(quote: char, first: &'text str, lines: Lines<'_, 'text>) -> Result<String, String> {
    let mut value = String::new();
    let mut rest = first.chars();
    loop {
        match rest.next() {
            Some(character) if character == quote => break,
            Some('\\') if quote == '"' => {
                let escaped = match rest.clone().next() {
                    Some('n') => Some('\n'),
                    Some('r') => Some('\r'),
                    Some('t') => Some('\t'),
                    other => other.filter(|character| "\"\\$`".contains(*character)),
                };
                value.push(escaped.inspect(|_| _ = rest.next()).unwrap_or('\\'));
            }
            Some(character) => value.push(character),
            None => {
                rest = lines.next().ok_or_else(|| format!("the value lacks its closing {quote}"))?.1.chars();
                value.push('\n');
            }
        }
    }
    let after = rest.as_str().trim_start();
    if after.is_empty() || after.starts_with('#') {
        return Ok(value);
    }
    Err(format!("text follows the closing {quote} of the value; check the quotes"))
}

/// Follows the rules of `java.util.Properties`.
fn property<'text>(first: &'text str, lines: Lines<'_, 'text>) -> Result<(String, String), String> {
    let mut joined = String::new();
    let mut part = first;
    // An odd number of backslashes at its end continues a line.
    while (part.len() - part.trim_end_matches('\\').len()) % 2 == 1 {
        joined.push_str(&part[..part.len() - 1]);
        part = lines.next().map_or("", |(_, line)| line.trim_start_matches(BLANKS));
    }
    joined.push_str(part);
    let mut is_escaped = false;
    let end = joined.find(|character| {
        let ends_name = !is_escaped && (character == '=' || character == ':' || BLANKS.contains(&character));
        is_escaped = !is_escaped && character == '\\';
        ends_name
    });
    let (name, rest) = joined.split_at(end.unwrap_or(joined.len()));
    let rest = rest.trim_start_matches(BLANKS);
    Ok((unescape(name)?, unescape(rest.strip_prefix(['=', ':']).unwrap_or(rest).trim_start_matches(BLANKS))?))
}

fn unescape(text: &str) -> Result<String, String> {
    // Java writes a character above U+FFFF as two escapes.
    let mut units = Vec::new();
    let mut rest = text.chars();
    while let Some(character) = rest.next() {
        let character = match (character == '\\').then(|| rest.next()).flatten() {
            Some('n') => '\n',
            Some('r') => '\r',
            Some('t') => '\t',
            Some('f') => '\x0c',
            Some('u') => {
                let digits: String = rest.by_ref().take(4).filter(char::is_ascii_hexdigit).collect();
                let unit = u16::from_str_radix(&digits, 16).ok().filter(|_| digits.len() == 4);
                units.push(unit.ok_or("\\u needs four hexadecimal digits; write a backslash as \\\\")?);
                continue;
            }
            other => other.unwrap_or(character),
        };
        units.extend_from_slice(character.encode_utf16(&mut [0; 2]));
    }
    String::from_utf16(&units).map_err(|_| "a \\u escape is only half of a character".to_owned())
}
