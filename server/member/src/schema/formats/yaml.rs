//! Reads a file in YAML 1.2, with aliases and merge keys (`<<`). It refuses and forgives what `quorate import file` does.
//!
//! Invariants:
//! - An alias shares the value of its anchor, but counts with all its parts.
//! - A scalar without quotes that JSON would not read, such as `True` or `010`, also has the readings of the libraries.

use std::borrow::Cow;
use std::collections::{BTreeMap, HashMap};
use std::rc::Rc;

use saphyr_parser::{Event, Parser, ScalarStyle, StrInput, Tag};

use super::{DEPTH_MAX, PARSER_STEPS, ValueReader, object};
use crate::schema::number::Number;
use crate::schema::value::{Value, ValueContent};

impl ValueReader<'_> {
    /// YAML 1.2 wants the lines between brackets indented. Most programs do not, so such a line gets its blanks.
    pub(super) fn yaml(&mut self, text: &str) -> Result<Value, String> {
        let mut text = Cow::from(text);
        loop {
            self.steps.take(PARSER_STEPS * text.len())?;
            self.values = 0;
            let parser = Parser::new_from_str(&text);
            let mut builder =
                YamlBuilder { reader: self, parser, anchors: HashMap::new(), line: 1, lacks_blanks: false };
            let read = builder.document();
            let (line, lacks_blanks) = (builder.line, builder.lacks_blanks);
            drop(builder);
            if !lacks_blanks {
                return read;
            }
            let start = text.split_inclusive('\n').take(line.saturating_sub(1)).map(str::len).sum();
            if text[start..].starts_with(&" ".repeat(4 * DEPTH_MAX)) {
                return read;
            }
            text.to_mut().insert_str(start, &" ".repeat(DEPTH_MAX));
        }
    }
}

struct YamlBuilder<'b, 'r, 't> {
    reader: &'b mut ValueReader<'r>,
    parser: Parser<'t, StrInput<'t>>,
    anchors: HashMap<usize, Value>,
    /// The line of the last event or error.
    line: usize,
    lacks_blanks: bool,
}

impl<'t> YamlBuilder<'_, '_, 't> {
    /// Empty documents do not count.
    fn document(&mut self) -> Result<Value, String> {
        let mut document = Value::exact(ValueContent::Null, self.reader.key);
        loop {
            let next = match self.next()? {
                Event::StreamEnd => return Ok(document),
                Event::StreamStart | Event::DocumentStart(_) | Event::DocumentEnd => continue,
                event => self.value(event, 0)?,
            };
            match (&document.content, &next.content) {
                (_, ValueContent::Null) => {}
                (ValueContent::Null, _) => document = next,
                _ => return Err("the value has several documents of YAML".to_owned()),
            }
        }
    }

    fn next(&mut self) -> Result<Event<'t>, String> {
        match self.parser.next_event() {
            None => Ok(Event::StreamEnd),
            Some(Ok((event, span))) => {
                self.line = span.start.line();
                Ok(event)
            }
            Some(Err(error)) => {
                self.line = error.marker().line();
                self.lacks_blanks =
                    error.info() == "invalid indentation" || error.info().starts_with("invalid indentation in flow");
                Err(format!("the value is not YAML in line {}", self.line))
            }
        }
    }

    fn value(&mut self, event: Event<'t>, depth: usize) -> Result<Value, String> {
        self.reader.count(1, depth)?;
        let key = self.reader.key;
        let (value, anchor) = match event {
            Event::Scalar(text, style, anchor, tag) => (scalar(&text, style, tag.as_deref(), key), anchor),
            Event::SequenceStart(anchor, _) => (Value::exact(self.list(depth + 1)?, key), anchor),
            Event::MappingStart(anchor, _) => (Value::exact(self.mapping(depth + 1)?, key), anchor),
            Event::Alias(anchor) => {
                let value = self.anchors.get(&anchor).cloned().ok_or("the value has an alias of itself")?;
                return self.count_parts(&value, depth + 1).map(|()| value);
            }
            _ => return Err("the value is not YAML".to_owned()),
        };
        // 0 means that the value has no anchor.
        if anchor != 0 {
            self.anchors.insert(anchor, value.clone());
        }
        Ok(value)
    }

    fn list(&mut self, depth: usize) -> Result<ValueContent, String> {
        let mut items = Vec::new();
        loop {
            match self.next()? {
                Event::SequenceEnd => return Ok(ValueContent::List(items.into())),
                event => items.push(self.value(event, depth)?),
            }
        }
    }

    /// The fields of merged mappings replace none.
    fn mapping(&mut self, depth: usize) -> Result<ValueContent, String> {
        let (mut fields, mut merged) = (BTreeMap::new(), None);
        loop {
            let name = match self.next()? {
                Event::MappingEnd => break,
                Event::Scalar(name, ScalarStyle::Plain, _, None) if name == "<<" => None,
                Event::Scalar(name, _, 0, _) => Some(Rc::from(name)),
                event => Some(self.name(event, depth)?),
            };
            let (line, event) = (self.line, self.next()?);
            let value = self.value(event, depth)?;
            let earlier = match name {
                Some(name) => fields.insert(name, value),
                None => merged.replace(value),
            };
            if earlier.is_some() {
                return Err(format!("the value repeats a name in line {line}; remove one"));
            }
        }
        let sources = match &merged {
            Some(Value { content: ValueContent::List(sources), .. }) => sources,
            _ => merged.as_slice(),
        };
        for source in sources {
            for (name, value) in source.members().ok_or("the value has a `<<` without a mapping")? {
                self.reader.steps.take_bytes(name.len())?;
                fields.entry(Rc::clone(name)).or_insert_with(|| value.clone());
            }
        }
        Ok(object(fields))
    }

    fn name(&mut self, event: Event<'t>, depth: usize) -> Result<Rc<str>, String> {
        let name = self.value(event, depth)?;
        let name = match (name.spelling, name.content) {
            (Some(text), _) | (_, ValueContent::Text(text)) => text,
            (_, ValueContent::Number(number)) => number.to_string().into(),
            (_, ValueContent::Boolean(truth)) => truth.to_string().into(),
            _ => return Err(format!("the value has a name that is not text in line {}", self.line)),
        };
        self.reader.steps.take(name.len())?;
        Ok(name)
    }

    fn count_parts(&mut self, value: &Value, depth: usize) -> Result<(), String> {
        let items = if let ValueContent::List(items) = &value.content { &items[..] } else { &[] };
        for part in items.iter().chain(value.members().into_iter().flatten().map(|(_, member)| member)) {
            self.reader.count(1, depth)?;
            self.count_parts(part, depth + 1)?;
        }
        Ok(())
    }
}

/// A scalar with the tag of another program, such as `!Ref`, is text.
fn scalar(text: &str, style: ScalarStyle, tag: Option<&Tag>, key: &Rc<[u8]>) -> Value {
    let is_typed = |tag: &Tag| tag.is_yaml_core_schema() && ["int", "float", "bool", "null"].contains(&&*tag.suffix);
    if !tag.map_or(style == ScalarStyle::Plain, is_typed) {
        return Value::exact(ValueContent::Text(text.into()), key);
    }
    let content = match text {
        "" | "~" | "null" | "Null" | "NULL" => return Value::exact(ValueContent::Null, key),
        "true" | "True" | "TRUE" => ValueContent::Boolean(true),
        "false" | "False" | "FALSE" => ValueContent::Boolean(false),
        _ => number(text).map_or_else(|| ValueContent::Text(text.into()), ValueContent::Number),
    };
    let spelling = match &content {
        ValueContent::Text(text) => Some(Rc::clone(text)),
        _ if matches!(text, "true" | "false") || text.parse::<serde_json::Number>().is_ok() => None,
        _ => Some(text.into()),
    };
    Value { spelling, ..Value::exact(content, key) }
}

fn number(text: &str) -> Option<Number> {
    let in_radix = |prefix, radix| {
        let digits = text.strip_prefix(prefix).filter(|digits| !digits.starts_with('+'))?;
        Number::parse(&u128::from_str_radix(digits, radix).ok()?.to_string())
    };
    let decimal = || Number::parse(text).filter(|_| !text.contains('_'));
    in_radix("0x", 16).or_else(|| in_radix("0o", 8)).or_else(decimal)
}
