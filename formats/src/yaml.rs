//! Reads YAML from the events of `granit_parser`, with aliases, merge keys (`<<`) and `!!binary`.
//!
//! Like most programs, that parser needs no indentation between brackets. It reads at most 1 024 characters ahead.
//!
//! Invariants:
//! - A scalar keeps its spelling. Only `null` and `~` without quotes mean "no value".
//! - Aliases share nodes, and their expanded size has a limit. So a small file cannot take much memory.

use std::collections::{HashMap, HashSet};
use std::rc::Rc;

use granit_parser::{ErrorKind, Event, Parser, ScalarStyle, StrInput, Tag};

use crate::node::{Content, Field, Node, refuse_repeated};
use crate::{LineFault, Options, text};

/// The tags that begin with `!!`.
const CORE_TAGS: &str = "tag:yaml.org,2002:";
/// The values and bytes that all aliases of a file may add. Files that people write stay far below this.
const ALIAS_VALUES_MAX: usize = 100_000;
const ALIAS_BYTES_MAX: usize = 16 << 20;

/// Reads the documents that are not empty.
pub(crate) fn read(text: &str, options: Options) -> Result<Vec<Rc<Node>>, LineFault> {
    let parser = Parser::new_from_str(text);
    let mut reader =
        YamlReader { text, parser, options, anchors: HashMap::new(), values: 0, alias_values: 0, alias_bytes: 0 };
    let mut documents = Vec::new();
    loop {
        match reader.next()? {
            (Event::StreamEnd { .. }, _) => break,
            (event, line) if event.is_node() => documents.push(reader.node(&event, line, 0)?),
            _ => {}
        }
    }
    documents.retain(|document| !matches!(document.content, Content::Null));
    Ok(documents)
}

struct YamlReader<'a> {
    text: &'a str,
    parser: Parser<'a, StrInput<'a>>,
    options: Options,
    anchors: HashMap<usize, Rc<Node>>,
    values: usize,
    alias_values: usize,
    alias_bytes: usize,
}

impl<'a> YamlReader<'a> {
    fn next(&mut self) -> Result<(Event<'a>, usize), LineFault> {
        let next = self.parser.next_event().ok_or_else(|| LineFault::new(1, "the text ends too early"))?;
        next.map(|(event, span)| (event, span.start.line())).map_err(|error| {
            let cause = match error.kind() {
                ErrorKind::RecursionLimitExceeded => return self.options.too_deep(error.marker().line()),
                // The parser would quote the character, which may begin a password.
                ErrorKind::UnexpectedCharacter { .. } => {
                    "this character needs double quotes around its value".to_owned()
                }
                _ => error.info(),
            };
            LineFault::of_parser(self.text, error.marker().byte_offset().unwrap_or_default(), &cause)
        })
    }

    fn node(&mut self, event: &Event<'a>, line: usize, depth: usize) -> Result<Rc<Node>, LineFault> {
        if let Event::Alias { anchor_id, .. } = event {
            let node = self.anchors.get(anchor_id).cloned();
            let node = node.ok_or_else(|| LineFault::new(line, "an alias is inside its own anchor"))?;
            return self.count_alias(&node, line, depth).map(|()| node);
        }
        self.values += 1;
        self.options.check_limits(line, depth, self.values)?;
        if event.tag().is_some_and(|tag| tag.suffix_in_namespace(CORE_TAGS).is_none()) && !self.options.foreign_tags {
            return Err(LineFault::new(line, "`!` begins an unknown tag; remove the tag, or put the value in quotes"));
        }
        let node = match event {
            Event::Scalar { value, style, .. } => scalar(value, *style, event.tag(), line)?,
            Event::SequenceStart { .. } => Node::new(line, self.list(depth + 1)?),
            Event::MappingStart { .. } => Node::new(line, self.mapping(depth + 1)?),
            _ => return Err(LineFault::new(line, "expected a value")),
        };
        if let Some(anchor) = event.anchor_id() {
            self.anchors.insert(anchor, Rc::clone(&node));
        }
        Ok(node)
    }

    /// Counts a node with all its parts, as if it stood in the place of its alias.
    fn count_alias(&mut self, node: &Node, line: usize, depth: usize) -> Result<(), LineFault> {
        self.values += 1;
        self.alias_values += 1;
        self.options.check_limits(line, depth, self.values)?;
        match &node.content {
            Content::Null => {}
            Content::Text(text) | Content::Literal(text) => self.alias_bytes += text.len(),
            Content::Binary(bytes) => self.alias_bytes += bytes.len(),
            Content::List(items) => items.iter().try_for_each(|item| self.count_alias(item, line, depth + 1))?,
            Content::Mapping(fields) => {
                for field in fields {
                    self.alias_bytes += field.name.len();
                    self.count_alias(&field.value, line, depth + 1)?;
                }
            }
        }
        if self.alias_values > ALIAS_VALUES_MAX || self.alias_bytes > ALIAS_BYTES_MAX {
            let cause = format!("aliases add more than {ALIAS_VALUES_MAX} values or {} MiB", ALIAS_BYTES_MAX >> 20);
            return Err(LineFault::too_large(line, cause));
        }
        Ok(())
    }

    fn list(&mut self, depth: usize) -> Result<Content, LineFault> {
        let mut items = Vec::new();
        loop {
            match self.next()? {
                (Event::SequenceEnd { .. }, _) => return Ok(Content::List(items)),
                (event, line) => items.push(self.node(&event, line, depth)?),
            }
        }
    }

    fn mapping(&mut self, depth: usize) -> Result<Content, LineFault> {
        let (mut fields, mut merged) = (Vec::new(), Vec::new());
        loop {
            let (event, line) = self.next()?;
            if matches!(event, Event::MappingEnd { .. }) {
                break;
            }
            let is_merge = match event.tag() {
                // `yq` writes this tag.
                Some(tag) => tag.suffix_in_namespace(CORE_TAGS).is_some_and(|name| name == "merge"),
                None => matches!(event.scalar(), Some(("<<", ScalarStyle::Plain { .. }))),
            };
            let name = self.name(&event, line, depth)?;
            let (event, value_line) = self.next()?;
            let value = self.node(&event, value_line, depth)?;
            if is_merge { &mut merged } else { &mut fields }.push(Field { name, line, value });
        }
        refuse_repeated(&fields)?;
        refuse_repeated(&merged)?;
        if let Some(merge) = merged.first() {
            add_merged(&mut fields, merge)?;
        }
        Ok(Content::Mapping(fields))
    }

    fn name(&mut self, event: &Event<'a>, line: usize, depth: usize) -> Result<String, LineFault> {
        if let Event::Scalar { value, style, anchor_id: 0, tag: None, .. } = event {
            // Text from a web page is often indented like this. YAML would put the name one level higher.
            if matches!(style, ScalarStyle::Plain { .. }) && value.starts_with('\u{a0}') {
                return Err(LineFault::new(line, "the line is indented with a no-break space (U+00A0); use blanks"));
            }
            return Ok(value.to_string());
        }
        let name = self.node(event, line, depth)?.content.scalar().map(str::to_owned);
        name.ok_or_else(|| {
            LineFault::new(line, "a name must be text; put a value that begins with `{` or `[` in quotes")
        })
    }
}

fn scalar(text: &str, style: ScalarStyle, tag: Option<&Tag>, line: usize) -> Result<Rc<Node>, LineFault> {
    let is_bare = match tag.map(|tag| tag.suffix_in_namespace(CORE_TAGS).unwrap_or_default()).as_deref() {
        Some("binary") => return Ok(Node::new(line, Content::Binary(text::base64(text, line)?))),
        Some(name) => ["int", "float", "bool", "null"].contains(&name),
        None => matches!(style, ScalarStyle::Plain { .. }),
    };
    let content = match text {
        _ if !is_bare => Content::Text(text.to_owned()),
        "" | "~" | "null" | "Null" | "NULL" => Content::Null,
        _ => Content::of_word(text),
    };
    Ok(Rc::new(Node { line, content, is_bare }))
}

/// Adds the fields of the mappings after `<<`. The mapping's own fields win, and then those of earlier mappings.
fn add_merged(fields: &mut Vec<Field>, merge: &Field) -> Result<(), LineFault> {
    let sources = match &merge.value.content {
        Content::List(sources) => sources.as_slice(),
        _ => std::slice::from_ref(&merge.value),
    };
    let mut names: HashSet<String> = fields.iter().map(|field| field.name.clone()).collect();
    for source in sources {
        let Content::Mapping(inherited) = &source.content else {
            return Err(LineFault::new(merge.line, "`<<` needs a mapping, or a list of mappings"));
        };
        fields.extend(inherited.iter().filter(|field| names.insert(field.name.clone())).cloned());
    }
    Ok(())
}
