//! Turns the blocks of a file into bodies of the HTTP API. HCL does not tell a block from a list of blocks, and
//! templates put numbers in quotes. So the name of a field decides its type.
//!
//! Invariants:
//! - A value that is given twice replaces the first. Blocks are merged, and checks are added.
//! - A field that asks for something which Quorate lacks stays in the body, so that the registration refuses it.
//! - An unknown key in a definition is refused, as in Consul. A misspelled `check` would leave an instance always healthy.

use quorate_consul_wire::GoDuration;
use quorate_formats::LineFault;
use serde_json::{Map, Value};

use super::syntax::{FileNode, FileValue, whole_number};
use FieldShape::{Block, Blocks, Duration, Flag, Named, Number, Text, Texts, Unsupported, Unused};

/// The longest part of a key that a message shows.
const SHOWN_LETTERS_MAX: usize = 64;

pub(super) enum FieldShape {
    Text,
    Texts,
    /// With its largest value.
    Number(u64),
    Flag,
    Duration,
    Block(&'static FileFields),
    /// A block with any keys.
    Named(&'static FieldShape),
    /// A list of blocks.
    Blocks(&'static FileFields),
    Unsupported,
    /// Consul knows the field, and nothing breaks without it.
    Unused,
}

/// The names that have each shape, separated by blanks.
pub(super) type FileFields = [(&'static str, FieldShape)];

const SHORT: FieldShape = Number(u16::MAX as u64);

pub(super) const SERVICE: &FileFields = &[
    ("id name address socket_path token kind namespace partition", Text),
    ("port", SHORT),
    ("tags", Texts),
    ("meta", Named(&Text)),
    ("weights", Block(&[("passing warning", SHORT)])),
    ("tagged_addresses", Named(&Block(&[("address", Text), ("port", SHORT)]))),
    ("enable_tag_override", Flag),
    ("check checks", Blocks(CHECK)),
    ("ports", Blocks(&[("name", Text), ("port", SHORT), ("default", Flag)])),
    ("connect proxy", Unsupported),
    ("locality", Unused),
];

pub(super) const CHECK: &FileFields = &[
    ("id check_id name notes service_id status token namespace partition", Text),
    ("http tcp grpc method body tls_server_name", Text),
    ("args script_args", Texts),
    ("header", Named(&Texts)),
    ("ttl interval timeout deregister_critical_service_after", Duration),
    ("success_before_passing failures_before_warning failures_before_critical", Number(u32::MAX as u64)),
    ("tls_skip_verify grpc_use_tls tcp_use_tls disable_redirects", Flag),
    ("script docker_container_id os_service alias_node alias_service udp h2ping", Unsupported),
    ("output_max_size shell h2ping_use_tls", Unused),
];

#[derive(Default)]
pub(super) struct FileShaper {
    /// The line and the name of each key that is not used.
    pub ignored: Vec<(usize, String)>,
    pub faults: Vec<LineFault>,
}

/// Names ignore case and underscores, as in the API.
pub(super) fn is_name(written: &str, name: &str) -> bool {
    let letters = |name| str::bytes(name).filter(|byte| *byte != b'_').map(|byte| byte.to_ascii_lowercase());
    letters(written).eq(letters(name))
}

fn shown(key: &str) -> String {
    key.escape_debug().take(SHOWN_LETTERS_MAX).collect()
}

fn must_be(key: &str, node: &FileNode, wanted: &str) -> LineFault {
    LineFault::new(node.line, format!("{} must be {wanted}", shown(key)))
}

pub(super) fn text<'a>(key: &str, node: &'a FileNode) -> Result<&'a str, LineFault> {
    match &node.value {
        FileValue::Null => Ok(""),
        FileValue::Word(text) | FileValue::Text(text) => Ok(text),
        FileValue::List(_) | FileValue::Block(_) => Err(must_be(key, node, "a single value, not a list or a block")),
    }
}

/// The fields of a block, or of a list of blocks.
pub(super) fn merged<'a>(key: &str, node: &'a FileNode) -> Result<Vec<&'a (String, FileNode)>, LineFault> {
    let mut all = Vec::new();
    for item in node.items() {
        all.extend(fields_of(key, item)?);
    }
    Ok(all)
}

fn fields_of<'a>(key: &str, node: &'a FileNode) -> Result<&'a [(String, FileNode)], LineFault> {
    if let FileValue::Block(fields) = &node.value { Ok(fields) } else { Err(must_be(key, node, "a block in braces")) }
}

pub(super) fn as_written(node: &FileNode) -> Value {
    match &node.value {
        FileValue::Null => Value::Null,
        FileValue::Word(word) => word.parse().unwrap_or_else(|_| word.as_str().into()),
        FileValue::Text(text) => text.as_str().into(),
        FileValue::List(items) if items.len() == 1 => as_written(&items[0]),
        FileValue::List(items) => items.iter().map(as_written).collect(),
        FileValue::Block(fields) => fields.iter().map(|(key, node)| (key.clone(), as_written(node))).collect(),
    }
}

fn into_list(value: Option<Value>) -> Vec<Value> {
    if let Some(Value::Array(items)) = value { items } else { Vec::new() }
}

impl FileShaper {
    pub fn ignore(&mut self, key: &str, node: &FileNode) {
        self.ignored.push((node.line, shown(key)));
    }

    /// The body for one service or check.
    pub fn definition(&mut self, key: &str, node: &FileNode, known: &FileFields) -> Result<Value, LineFault> {
        let mut body = Map::new();
        for field in fields_of(key, node)? {
            let added = self.add_known(&mut body, field, known);
            self.faults.extend(added.err());
        }
        // In a file, Consul numbers `check` after `checks`. The numbers are part of the checks' ids.
        let checks = ["checks", "check"].map(|name| into_list(body.remove(name))).concat();
        if !checks.is_empty() {
            body.insert("checks".to_owned(), checks.into());
        }
        Ok(body.into())
    }

    fn add_known(
        &mut self,
        object: &mut Map<String, Value>,
        (key, node): &(String, FileNode),
        known: &FileFields,
    ) -> Result<(), LineFault> {
        let mut names = known.iter().flat_map(|(names, shape)| names.split(' ').map(move |name| (name, shape)));
        match names.find(|(name, _)| is_name(key, name)) {
            _ if node.is_null() => {}
            Some((name, shape)) => self.add(object, name, node, shape)?,
            None => {
                return Err(LineFault::new(
                    node.line,
                    format!("the key {} is unknown; correct or remove it", shown(key)),
                ));
            }
        }
        Ok(())
    }

    fn add(
        &mut self,
        object: &mut Map<String, Value>,
        key: &str,
        node: &FileNode,
        shape: &FieldShape,
    ) -> Result<(), LineFault> {
        let earlier = object.remove(key);
        let into_object = |value| if let Some(Value::Object(inner)) = value { inner } else { Map::new() };
        let value: Value = match shape {
            Text => text(key, node)?.into(),
            Texts => node.items().iter().map(|item| text(key, item)).collect::<Result<_, _>>()?,
            Number(most) => {
                let number = whole_number(text(key, node)?.trim()).filter(|number| number <= most);
                number.ok_or_else(|| must_be(key, node, &format!("a whole number from 0 to {most}")))?.into()
            }
            Flag => match text(key, node)?.to_ascii_lowercase().as_str() {
                "true" | "1" => true.into(),
                "false" | "0" | "" => false.into(),
                _ => return Err(must_be(key, node, "true or false")),
            },
            Duration => match text(key, node)?.trim() {
                "" => return Ok(()),
                written if GoDuration::parse(written).is_ok() => written.into(),
                _ => return Err(must_be(key, node, "a duration with its unit, such as \"10s\" or \"1m30s\"")),
            },
            Block(known) => {
                let mut inner = into_object(earlier);
                merged(key, node)?.into_iter().try_for_each(|field| self.add_known(&mut inner, field, known))?;
                inner.into()
            }
            Named(shape) => {
                let mut inner = into_object(earlier);
                merged(key, node)?.into_iter().try_for_each(|(name, node)| self.add(&mut inner, name, node, shape))?;
                inner.into()
            }
            Blocks(known) => {
                let mut blocks = into_list(earlier);
                for item in node.items() {
                    if !fields_of(key, item)?.is_empty() {
                        blocks.push(self.definition(key, item, known)?);
                    }
                }
                blocks.into()
            }
            Unsupported => as_written(node),
            Unused => {
                self.ignore(key, node);
                return Ok(());
            }
        };
        object.insert(key.to_owned(), value);
        Ok(())
    }
}
