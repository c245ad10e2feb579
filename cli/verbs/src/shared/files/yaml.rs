//! Reads YAML from the events of `saphyr_parser`, with aliases, merge keys (`<<`) and `!!binary`.
//!
//! Invariants:
//! - A scalar keeps its spelling. Only `null` and `~` without quotes mean "no value".
//! - Aliases share nodes, and their expanded size has a limit. So a small file cannot take much memory.
//! - The parser may read to a closing bracket before it gives the next event, so its look-ahead has a limit too.

use std::borrow::Cow;
use std::cell::Cell;
use std::collections::{HashMap, HashSet};
use std::rc::Rc;
use std::str::Chars;

use saphyr_parser::{BufferedInput, Event, Parser, ScalarStyle, Tag};

use super::node::{Content, Field, Node, check_limits, refuse_repeated};
use super::{DEPTH_MAX, Fault, json, keys};

/// The values and bytes that all aliases of a file may add. Files that people write stay far below this.
const ALIAS_VALUES_MAX: usize = 100_000;
const ALIAS_BYTES_MAX: usize = 16 << 20;
/// The punctuation marks that the parser may read for one event. It needs up to 560 bytes of memory for each.
const MARKS_AHEAD_MAX: usize = 2_000_000;
/// The bytes that are parsed again for lines between brackets that lack their indentation.
const REPEATED_BYTES_MAX: usize = 16 << 20;

/// Reads the documents that are not empty.
pub fn read(text: &str) -> Result<Vec<Rc<Node>>, Fault> {
    read_within(text, MARKS_AHEAD_MAX)
}

pub(super) fn read_within(text: &str, marks_max: usize) -> Result<Vec<Rc<Node>>, Fault> {
    documents(text, false, marks_max)
}

/// Checks the syntax. The tags of other programs are allowed.
pub fn check(text: &str) -> Result<(), Fault> {
    read_with_any_tag(text).map(drop)
}

pub fn read_with_any_tag(text: &str) -> Result<Vec<Rc<Node>>, Fault> {
    documents(text, true, MARKS_AHEAD_MAX)
}

/// YAML 1.2 wants the lines between brackets indented, and the closing bracket too. Most programs do not, and blanks
/// mean nothing there. So a line that the parser refuses for this reason gets them.
fn documents(text: &str, allows_any_tag: bool, marks_max: usize) -> Result<Vec<Rc<Node>>, Fault> {
    let lacks_blanks = |fault: &Fault| {
        ["invalid indentation,", "invalid indentation in flow"].iter().any(|cause| fault.cause.starts_with(cause))
    };
    let (mut text, mut repeated_bytes) = (Cow::from(text), 0);
    loop {
        let read = Reader::new(&text, allows_any_tag, marks_max).documents();
        repeated_bytes += text.len();
        let line = match read {
            Err(fault) if lacks_blanks(&fault) && repeated_bytes <= REPEATED_BYTES_MAX => fault.line,
            read => return read,
        };
        let start = text.split_inclusive('\n').take(line.saturating_sub(1)).map(str::len).sum();
        text.to_mut().insert_str(start, &" ".repeat(DEPTH_MAX));
    }
}

/// The text for the parser. It ends early if the parser reads too far ahead.
struct Source<'a> {
    rest: Chars<'a>,
    /// The punctuation marks since the last event. Almost every token between brackets needs one.
    marks: Rc<Cell<usize>>,
    marks_max: usize,
}

impl Iterator for Source<'_> {
    type Item = char;

    fn next(&mut self) -> Option<char> {
        let character = self.rest.next()?;
        // An escape counts once, so that a value of the default maximum size always fits.
        if character.is_ascii_punctuation() && character != '\\' {
            self.marks.set(self.marks.get() + 1);
        }
        (self.marks.get() <= self.marks_max).then_some(character)
    }
}

struct Reader<'a> {
    text: &'a str,
    parser: Parser<'a, BufferedInput<Source<'a>>>,
    marks: Rc<Cell<usize>>,
    marks_max: usize,
    allows_any_tag: bool,
    anchors: HashMap<usize, Rc<Node>>,
    values: usize,
    alias_values: usize,
    alias_bytes: usize,
}

impl<'a> Reader<'a> {
    fn new(text: &'a str, allows_any_tag: bool, marks_max: usize) -> Self {
        let (marks, anchors) = (Rc::new(Cell::new(0)), HashMap::new());
        let parser = Parser::new_from_iter(Source { rest: text.chars(), marks: Rc::clone(&marks), marks_max });
        Self { text, parser, marks, marks_max, allows_any_tag, anchors, values: 0, alias_values: 0, alias_bytes: 0 }
    }

    /// The documents that are not empty.
    fn documents(mut self) -> Result<Vec<Rc<Node>>, Fault> {
        let mut documents = Vec::new();
        loop {
            match self.next()? {
                (Event::StreamEnd, _) => break,
                (Event::StreamStart | Event::DocumentStart(_) | Event::DocumentEnd, _) => {}
                (event, line) => documents.push(self.node(event, line, 0)?),
            }
        }
        documents.retain(|document| !matches!(document.content, Content::Null));
        Ok(documents)
    }

    fn next(&mut self) -> Result<(Event<'a>, usize), Fault> {
        let next = match self.parser.next_event() {
            Some(Ok((event, span))) => Ok((event, span.start.line())),
            Some(Err(error)) => {
                Err(Fault::of_parser(self.text, error.marker().line(), error.marker().col() + 1, error.info()))
            }
            None => Ok((Event::StreamEnd, 1)),
        };
        if self.marks.take() <= self.marks_max {
            return next;
        }
        let cause =
            format!("a value or a pair of brackets has more than {} punctuation marks; use JSON", self.marks_max);
        Err(Fault::new(next.map_or_else(|fault| fault.line, |(_, line)| line), cause))
    }

    fn node(&mut self, event: Event<'a>, line: usize, depth: usize) -> Result<Rc<Node>, Fault> {
        self.values += 1;
        check_limits(line, depth, self.values)?;
        let (content, anchor, tag) = match event {
            Event::Alias(anchor) => return self.alias(anchor, line),
            Event::Scalar(text, style, anchor, tag) => (scalar(&text, style, tag.as_deref(), line)?, anchor, tag),
            Event::SequenceStart(anchor, tag) => (self.list(depth + 1)?, anchor, tag),
            Event::MappingStart(anchor, tag) => (self.mapping(depth + 1)?, anchor, tag),
            _ => return Err(Fault::new(line, "expected a value")),
        };
        if tag.is_some_and(|tag| !tag.is_yaml_core_schema() && !self.allows_any_tag) {
            return Err(Fault::new(line, "`!` begins an unknown tag; remove the tag, or put the value in quotes"));
        }
        let node = Node::new(line, content)?;
        // 0 means that the node has no anchor.
        if anchor != 0 {
            self.anchors.insert(anchor, Rc::clone(&node));
        }
        Ok(node)
    }

    fn alias(&mut self, anchor: usize, line: usize) -> Result<Rc<Node>, Fault> {
        let node = self.anchors.get(&anchor).ok_or_else(|| Fault::new(line, "an alias is inside its own anchor"))?;
        self.alias_values += node.size.values;
        self.alias_bytes += node.size.bytes;
        if self.alias_values > ALIAS_VALUES_MAX || self.alias_bytes > ALIAS_BYTES_MAX {
            let mebibytes = ALIAS_BYTES_MAX >> 20;
            return Err(Fault::new(
                line,
                format!("aliases add more than {ALIAS_VALUES_MAX} values or {mebibytes} MiB"),
            ));
        }
        Ok(Rc::clone(node))
    }

    fn list(&mut self, depth: usize) -> Result<Content, Fault> {
        let mut items = Vec::new();
        loop {
            match self.next()? {
                (Event::SequenceEnd, _) => return Ok(Content::List(items)),
                (event, line) => items.push(self.node(event, line, depth)?),
            }
        }
    }

    fn mapping(&mut self, depth: usize) -> Result<Content, Fault> {
        let (mut fields, mut merged) = (Vec::new(), Vec::new());
        loop {
            let (event, line) = self.next()?;
            if event == Event::MappingEnd {
                break;
            }
            let is_merge = matches!(&event, Event::Scalar(name, ScalarStyle::Plain, _, None) if name == "<<");
            let name = self.name(event, line, depth)?;
            let (event, value_line) = self.next()?;
            let value = self.node(event, value_line, depth)?;
            if is_merge { &mut merged } else { &mut fields }.push(Field { name, line, value });
        }
        refuse_repeated(&merged)?;
        if let Some(merge) = merged.first() {
            add_merged(&mut fields, merge)?;
        }
        Ok(Content::Mapping(fields))
    }

    fn name(&mut self, event: Event<'a>, line: usize, depth: usize) -> Result<String, Fault> {
        if let Event::Scalar(name, style, 0, None) = event {
            // Text from a web page is often indented like this. YAML would put the name one level higher.
            if style == ScalarStyle::Plain && name.starts_with('\u{a0}') {
                return Err(Fault::new(line, "the line is indented with a no-break space (U+00A0); use blanks"));
            }
            return Ok(name.into_owned());
        }
        match &self.node(event, line, depth)?.content {
            Content::Text(name) | Content::Literal(name) => Ok(name.clone()),
            _ => Err(Fault::new(line, "a name must be text; put a value that begins with `{` or `[` in quotes")),
        }
    }
}

fn scalar(text: &str, style: ScalarStyle, tag: Option<&Tag>, line: usize) -> Result<Content, Fault> {
    let tag = tag.filter(|tag| tag.is_yaml_core_schema()).map(|tag| tag.suffix.as_str());
    Ok(match text {
        _ if tag == Some("binary") => Content::Binary(keys::base64(text, line)?),
        _ if tag == Some("str") || style != ScalarStyle::Plain => Content::Text(text.to_owned()),
        "" | "~" | "null" | "Null" | "NULL" => Content::Null,
        _ if json::is_literal(text) => Content::Literal(text.to_owned()),
        _ => Content::Text(text.to_owned()),
    })
}

/// Adds the fields of the mappings after `<<`. The mapping's own fields win, and then those of earlier mappings.
fn add_merged(fields: &mut Vec<Field>, merge: &Field) -> Result<(), Fault> {
    let sources = match &merge.value.content {
        Content::List(sources) => sources.as_slice(),
        _ => std::slice::from_ref(&merge.value),
    };
    let mut names: HashSet<String> = fields.iter().map(|field| field.name.clone()).collect();
    for source in sources {
        let Content::Mapping(inherited) = &source.content else {
            return Err(Fault::new(merge.line, "`<<` needs a mapping, or a list of mappings"));
        };
        fields.extend(inherited.iter().filter(|field| names.insert(field.name.clone())).cloned());
    }
    Ok(())
}
