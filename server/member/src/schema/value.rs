//! A part of the document that a schema checks, and the other ways in which the libraries may read it.
//!
//! Keys store text, so the type that the schema names decides: `1` is a number, a string or `true`. A file has its own types.
//!
//! Invariants:
//! - The members of an object are sorted by name.
//! - The readings are those of `sdk/conformance/tables/README.md`.

use std::fmt::Write as _;
use std::ops::BitOr;
use std::rc::Rc;

use super::allowance::{Excess, Steps};
use super::formats::ValueReader;
use super::number::Number;

/// A set of the types of JSON.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct JsonTypes(u8);

impl JsonTypes {
    pub(super) const NONE: Self = Self(0);
    pub(super) const NULL: Self = Self(1);
    pub(super) const BOOLEAN: Self = Self(2);
    pub(super) const INTEGER: Self = Self(4);
    /// Such as `1.0`, which is no integer in draft 4.
    pub(super) const WHOLE_FLOAT: Self = Self(8);
    pub(super) const FRACTION: Self = Self(16);
    pub(super) const NUMBER: Self = Self(4 | 8 | 16);
    pub(super) const TEXT: Self = Self(32);
    pub(super) const LIST: Self = Self(64);
    pub(super) const OBJECT: Self = Self(128);

    /// The type that the keyword `type` means by this name.
    pub(super) fn named(name: &str) -> Option<Self> {
        Some(match name {
            "null" => Self::NULL,
            "boolean" => Self::BOOLEAN,
            "integer" => Self::INTEGER,
            "number" => Self::NUMBER,
            "string" => Self::TEXT,
            "array" => Self::LIST,
            "object" => Self::OBJECT,
            _ => return None,
        })
    }

    pub(super) fn meets(self, other: Self) -> bool {
        self.0 & other.0 != 0
    }
}

impl BitOr for JsonTypes {
    type Output = Self;

    fn bitor(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }
}

pub(super) type NamedValue = (Rc<str>, Value);

#[derive(Debug, Clone)]
#[expect(clippy::struct_excessive_bools, reason = "the four facts are independent")]
pub(super) struct Value {
    pub content: ValueContent,
    /// The text from which other types may be read.
    pub spelling: Option<Rc<str>>,
    /// The key that stores this value, or the path of a directory.
    pub key: Rc<[u8]>,
    /// It is the whole key or directory, not a part of a value.
    pub is_key: bool,
    /// It is no part of a file, so programs read it by the rules of the libraries.
    pub is_loose: bool,
    /// The libraries take it for null. The importer writes null as an empty key.
    pub is_unset: bool,
    /// It may have keys below it that the check does not see.
    pub is_partial: bool,
}

#[derive(Debug, Clone)]
pub(super) enum ValueContent {
    Null,
    Boolean(bool),
    Number(Number),
    Text(Rc<str>),
    List(Rc<[Value]>),
    Object(Rc<[NamedValue]>),
    /// `own` is the value of the directory's key, if that is neither null nor an object.
    Directory {
        members: Rc<[NamedValue]>,
        own: Option<Rc<Value>>,
    },
    /// Its fault is already known, so it fits each schema.
    Unreadable,
}

impl Value {
    /// A part of a file.
    pub(super) fn exact(content: ValueContent, key: &Rc<[u8]>) -> Self {
        let key = Rc::clone(key);
        Self { content, spelling: None, key, is_key: false, is_loose: false, is_unset: false, is_partial: false }
    }

    pub(super) fn directory(key: Rc<[u8]>, members: Rc<[NamedValue]>, own: Option<Rc<Self>>) -> Self {
        let content = ValueContent::Directory { members, own };
        Self { content, spelling: None, key, is_key: true, is_loose: true, is_unset: false, is_partial: false }
    }

    pub(super) fn kind(&self) -> JsonTypes {
        match &self.content {
            ValueContent::Null => JsonTypes::NULL,
            ValueContent::Boolean(_) => JsonTypes::BOOLEAN,
            ValueContent::Number(number) => number.kind,
            ValueContent::Text(_) => JsonTypes::TEXT,
            ValueContent::List(_) => JsonTypes::LIST,
            ValueContent::Object(_) | ValueContent::Directory { .. } => JsonTypes::OBJECT,
            ValueContent::Unreadable => JsonTypes::NONE,
        }
    }

    pub(super) fn members(&self) -> Option<&[NamedValue]> {
        match &self.content {
            ValueContent::Object(members) | ValueContent::Directory { members, .. } => Some(members),
            _ => None,
        }
    }

    /// The position of a member, and its value.
    pub(super) fn member(&self, name: &str) -> Option<(usize, &Self)> {
        let members = self.members()?;
        members.binary_search_by(|(other, _)| (**other).cmp(name)).ok().map(|at| (at, &members[at].1))
    }

    /// The members of a directory that has no value of its own.
    pub(super) fn keys_below(&self) -> Option<&[NamedValue]> {
        match &self.content {
            ValueContent::Directory { members, own: None } => Some(members),
            _ => None,
        }
    }

    /// The value as one of another `kind`, if programs can read it so.
    pub(super) fn read_as(&self, kind: JsonTypes, steps: &mut Steps) -> Result<Option<Self>, Excess> {
        if let ValueContent::Directory { members, own } = &self.content {
            return match own {
                Some(own) if own.kind().meets(kind) => Ok(Some(Self::clone(own))),
                Some(own) => own.read_as(kind, steps),
                None if kind == JsonTypes::LIST => self.keys_as_list(members, steps).map(Some),
                None => Ok(None),
            };
        }
        steps.take(5 + self.spelling.as_ref().map_or(0, |text| text.len() / 2))?;
        let content = match (kind, &self.spelling) {
            (JsonTypes::NULL, _) if self.is_unset => Some(ValueContent::Null),
            (JsonTypes::LIST, _) if self.is_unset => Some(ValueContent::List(Rc::new([]))),
            (JsonTypes::OBJECT, _) if self.is_unset => {
                Some(ValueContent::Directory { members: Rc::new([]), own: None })
            }
            (JsonTypes::TEXT, Some(text)) => Some(ValueContent::Text(Rc::clone(text))),
            (JsonTypes::NUMBER, Some(text)) => Number::parse_as_libraries(text).map(ValueContent::Number),
            (JsonTypes::BOOLEAN, Some(text)) => boolean(text).map(ValueContent::Boolean),
            (JsonTypes::LIST | JsonTypes::OBJECT, Some(text)) if self.is_loose && !self.is_key => {
                let json = ValueReader::new(&self.key, steps).json(text, true).ok();
                steps.take(1)?;
                json.filter(|json| json.kind() == kind).map(|json| json.content)
            }
            _ => None,
        };
        Ok(content.map(|content| Self { content, ..self.clone() }))
    }

    /// Names come first, in byte order, and then numbers by value.
    fn keys_as_list(&self, members: &[NamedValue], steps: &mut Steps) -> Result<Self, Excess> {
        members.iter().try_for_each(|(name, _)| steps.take(50 + name.len()))?;
        let mut sorted: Vec<_> = members.iter().collect();
        sorted.sort_by_cached_key(|(name, _)| name.parse::<u64>().ok());
        let items = sorted.into_iter().map(|(_, item)| item.clone()).collect();
        Ok(Self { content: ValueContent::List(items), ..self.clone() })
    }

    /// A text that only equal values share.
    pub(super) fn identity(&self, steps: &mut Steps) -> Result<String, Excess> {
        let mut identity = String::new();
        self.write_identity(&mut identity, steps)?;
        Ok(identity)
    }

    fn write_identity(&self, identity: &mut String, steps: &mut Steps) -> Result<(), Excess> {
        let before = identity.len();
        let _ = match &self.content {
            ValueContent::Null => write!(identity, "n"),
            ValueContent::Boolean(truth) => write!(identity, "{truth}"),
            ValueContent::Number(number) => write!(identity, "#{number};"),
            ValueContent::Text(text) => write!(identity, "\"{}:{text}", text.len()),
            ValueContent::List(items) => write!(identity, "[{}:", items.len()),
            ValueContent::Object(members) | ValueContent::Directory { members, .. } => {
                write!(identity, "{{{}:", members.len())
            }
            ValueContent::Unreadable => write!(identity, "?{}", self.key.escape_ascii()),
        };
        steps.take(10 + identity.len() - before)?;
        if let ValueContent::List(items) = &self.content {
            items.iter().try_for_each(|item| item.write_identity(identity, steps))?;
        }
        self.members().into_iter().flatten().try_for_each(|(name, member)| {
            steps.take(5 + name.len())?;
            let _ = write!(identity, "{}:{name}", name.len());
            member.write_identity(identity, steps)
        })
    }
}

fn boolean(text: &str) -> Option<bool> {
    let is_among = |words: [&str; 4]| words.iter().any(|word| word.eq_ignore_ascii_case(text.trim()));
    let is_true = is_among(["true", "yes", "on", "1"]);
    (is_true || is_among(["false", "no", "off", "0"])).then_some(is_true)
}

/// The libraries match the names of fields without regard to case, `-` and `_`.
pub(super) fn folded(name: &str) -> String {
    name.chars().filter(|letter| !matches!(letter, '-' | '_')).flat_map(char::to_lowercase).collect()
}
