//! Finds the value of each field in the keys and documents of a tree, by the rule in `sdk/conformance/tables/README.md`.
//!
//! Invariants:
//! - Each further pass has a new hint. A hint covers all items of a collection, so many empty keys take few passes.
//! - A sealed value is opened only when its type asks for it.

use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher, Hash};
use std::path::PathBuf;

use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::document::Document;
use super::fault::{Fault, Hint};
use super::sealed::{self, Opener};
use crate::error::Error;
use crate::reflector::Tree;

/// Limits the recursion for types such as `serde_json::Value`, as the parser of JSON does.
const DEPTH_MAX: usize = 128;

impl Tree {
    /// Reads the key or the subtree at `path` as a value of the type `T`.
    ///
    /// A struct or a map takes the JSON object in its key and the keys below it, which win. The names of fields match
    /// without regard to case, `-` and `_`. A string takes the text as it is. For other types, an empty key is `None`, an
    /// empty list, or missing. A `Duration` is written as `1m30s`.
    ///
    /// `#[serde(flatten)]` and untagged enums name no types and no fields. There a text counts as JSON if it is valid JSON,
    /// and names must match exactly.
    ///
    /// A sealed value that the type binds is opened with the identities in `QUORATE_IDENTITY_FILE`. That needs the feature
    /// `sealed`. A [`SealedText`](crate::SealedText) gets the stored text instead.
    pub fn parse<T: DeserializeOwned>(&self, path: &str) -> crate::Result<T> {
        self.parse_with(path, None)
    }

    pub(super) fn parse_with<T: DeserializeOwned>(
        &self,
        path: &str,
        identity_file: Option<PathBuf>,
    ) -> crate::Result<T> {
        let (mut hints, opener) = (HashSet::new(), Opener::new(identity_file));
        loop {
            let root = Field {
                tree: Some(self),
                hints: &hints,
                opener: &opener,
                plain: OnceCell::new(),
                path: path.to_owned(),
                member: None,
                depth: 0,
                place: 0,
                is_only_text: false,
            };
            let Fault { what, key, hint, .. } = match T::deserialize(root) {
                Ok(value) => return Ok(value),
                Err(fault) => fault,
            };
            if !hint.is_some_and(|hint| hints.insert(hint)) {
                let key = key.as_deref().unwrap_or(path);
                return Err(Error::invalid(format!("invalid configuration at {key}: {what}")));
            }
        }
    }
}

/// A path with its value and the keys below it. Both may be missing.
pub(super) struct Field<'a> {
    /// `None` for a part of a document that no key overrides. Then `path` is that of the document.
    tree: Option<&'a Tree>,
    hints: &'a HashSet<(Hint, u64)>,
    opener: &'a Opener,
    /// The opened value, if the stored one is sealed.
    plain: OnceCell<Result<Vec<u8>, String>>,
    path: String,
    /// What the documents above say about this field.
    pub(super) member: Option<Document>,
    depth: usize,
    /// Identifies the field in the caller's type. The items of a collection share it.
    place: u64,
    /// The value must not be read as an empty list or map.
    pub(super) is_only_text: bool,
}

impl<'a> Field<'a> {
    /// Adds this key to a fault that has none yet.
    pub(super) fn read<T>(&self, read: impl FnOnce() -> Result<T, Fault>) -> Result<T, Fault> {
        let read = if self.depth < DEPTH_MAX { read() } else { Err(Fault::new("the keys are nested too deeply")) };
        read.map_err(|mut fault| {
            let missing = self.tree.and(fault.missing);
            fault.key.get_or_insert_with(|| missing.map_or_else(|| self.path.clone(), |name| self.below(name)));
            fault
        })
    }

    /// Reads a single value. A null that the type refuses counts as missing.
    pub(super) fn read_value<T>(&self, read: impl FnOnce() -> Result<T, Fault>) -> Result<T, Fault> {
        self.read(read).map_err(|fault| Fault { hint: fault.hint.or_else(|| self.hint(Hint::Unset)), ..fault })
    }

    pub(super) fn absent(&self) -> Fault {
        Fault { hint: self.hint(Hint::Absent), ..Fault::new("the key does not exist") }
    }

    /// Ties a hint to the fields that have the same type as this one, and are null in the same way.
    pub(super) fn hint(&self, hint: Hint) -> Option<(Hint, u64)> {
        if hint == Hint::ExactNames {
            return Some((hint, hash((self.place, &self.path))));
        }
        self.is_null().then(|| (hint, hash((self.place, self.stored(), self.member.is_some(), self.is_empty()))))
    }

    pub(super) fn has(&self, hint: Hint) -> bool {
        !self.hints.is_empty() && self.hint(hint).is_some_and(|hint| self.hints.contains(&hint))
    }

    pub(super) fn is_inner_key(&self) -> bool {
        self.depth > 0 && self.tree.is_some()
    }

    /// The value of the key. Other APIs store a directory as an empty key, so that hides no object.
    pub(super) fn stored(&self) -> Option<&'a [u8]> {
        let value = &self.tree?.get(&self.path)?.value[..];
        let is_directory = value.is_empty() && matches!(self.member, Some(Document::Object(_)));
        (!is_directory).then_some(value)
    }

    /// The text as it is stored, which may be sealed.
    pub(super) fn stored_text(&self) -> Result<&str, Fault> {
        match (self.stored(), &self.member) {
            (Some(bytes), _) => utf8(bytes),
            (None, Some(Document::Scalar(_, text))) => Ok(text),
            (None, Some(_)) => Err(Fault::new("the JSON does not fit the type")),
            (None, None) => Err(self.absent()),
        }
    }

    /// The plain value; `None` unless the stored one is sealed.
    pub(super) fn opened(&self) -> Result<Option<&[u8]>, Fault> {
        let Some(text) = self.stored_text().ok().and_then(sealed::alone) else { return Ok(None) };
        self.plain.get_or_init(|| self.opener.open(text)).as_deref().map(Some).map_err(Fault::new)
    }

    pub(super) fn text(&self) -> Result<&str, Fault> {
        self.opened()?.map_or_else(|| self.stored_text(), utf8)
    }

    /// Opens each string of a document that a field without a type takes whole.
    pub(super) fn open_strings(&self, json: &mut Value) -> Result<(), Fault> {
        match json {
            Value::String(text) => {
                sealed::refuse_inner(self.child(None, None, Some(Document::text(text))).text()?)?.clone_into(text);
                Ok(())
            }
            Value::Array(items) => items.iter_mut().try_for_each(|item| self.open_strings(item)),
            Value::Object(members) => members.values_mut().try_for_each(|member| self.open_strings(member)),
            _ => Ok(()),
        }
    }

    pub(super) fn is_blank(&self) -> bool {
        self.stored().is_some() && self.stored_text().is_ok_and(|text| text.trim().is_empty())
    }

    pub(super) fn is_null(&self) -> bool {
        match self.stored() {
            Some(_) => self.stored_text().is_ok_and(|text| matches!(text.trim(), "" | "null")),
            None => matches!(self.member, None | Some(Document::Null)),
        }
    }

    /// Whether the field is null, and has only directories below it.
    pub(super) fn is_empty(&self) -> bool {
        let mut seen = BTreeSet::new();
        let is_absent = |name| self.depth < DEPTH_MAX && self.child(Some(name), Some(name), None).has(Hint::Absent);
        self.is_null() && self.names().filter(|name| seen.insert(*name)).all(is_absent)
    }

    /// A missing or empty key is null.
    pub(super) fn json(&self) -> Result<Document, Fault> {
        if self.is_null() {
            return Ok(Document::Null);
        }
        let mut json = self.member.clone().unwrap_or_default();
        if self.stored().is_some() {
            json.merge(Document::parse(self.text()?)?);
        }
        Ok(json)
    }

    /// The JSON for a struct or a collection. A string in a document may hold it.
    pub(super) fn container(&self) -> Result<Document, Fault> {
        match self.json()? {
            _ if self.is_only_text => Err(Fault::new("expected a value")),
            Document::Scalar(..) if self.stored().is_none() && self.text()?.trim_start().starts_with(['[', '{']) => {
                Ok(Document::parse(self.text()?)?)
            }
            json => Ok(json),
        }
    }

    /// The next segment of each key below, without Consul's folders.
    pub(super) fn names(&self) -> impl Iterator<Item = &'a str> + use<'a> {
        let prefix = Bytes::from(self.below(""));
        let (later, length) = (self.tree.map(|tree| tree.kvs.range(prefix.clone()..)), prefix.len());
        later
            .unwrap_or_default()
            .take_while(move |(key, _)| key.starts_with(&prefix))
            .filter(|(key, kv)| !(key.ends_with(b"/") && kv.value.is_empty()))
            .filter_map(move |(key, _)| std::str::from_utf8(&key[length..]).ok()?.split('/').next())
    }

    fn below(&self, name: &str) -> String {
        format!("{}/{name}", self.path.trim_end_matches('/'))
    }

    /// An item of a collection has no `field`, and a part of a document has no `key`.
    fn child(&self, field: Option<&str>, key: Option<&str>, member: Option<Document>) -> Self {
        Self {
            tree: key.and(self.tree),
            hints: self.hints,
            opener: self.opener,
            plain: OnceCell::new(),
            path: key.map_or_else(|| self.path.clone(), |name| self.below(name)),
            member,
            depth: self.depth + 1,
            place: hash((self.place, field)),
            is_only_text: false,
        }
    }

    /// The names and values of the keys below, and of the other members of the object. Only a struct has `fields`.
    pub(super) fn entries(&self, fields: &[&str], is_uniform: bool) -> Result<Vec<(Self, Self)>, Fault> {
        let (order, mut members): (Vec<String>, BTreeMap<String, Document>) = match self.container()? {
            Document::Object(members) => members.into_iter().map(|member| (member.0.clone(), member)).unzip(),
            Document::Null => Default::default(),
            _ => return Err(Fault::new("expected a JSON object")),
        };
        let keys = spellings(fields, self.names());
        let in_document = spellings(fields, order.iter().map(String::as_str));
        let (mut entries, mut seen) = (Vec::new(), BTreeSet::new());
        let names = keys.keys().copied().chain(order.iter().map(|name| declared(fields, name)));
        for name in names.filter(|name| seen.insert(*name)) {
            let member = in_document.get(name).and_then(|spelling| members.remove(*spelling));
            let value = self.child((!is_uniform).then_some(name), keys.get(name).copied(), member);
            if !value.has(Hint::Absent) && !value.has(Hint::Unset) {
                entries.push((self.child(None, None, Some(Document::text(name))), value));
            }
        }
        Ok(entries)
    }

    /// The items of the array, which keys may replace. Without an array, the keys below are the items.
    pub(super) fn items(&self, is_uniform: bool) -> Result<Vec<Self>, Fault> {
        let names: BTreeSet<&str> = self.names().collect();
        let item = |name: &str, member| self.child((!is_uniform).then_some(name), names.get(name).copied(), member);
        match self.container()? {
            Document::Array(items) => {
                Ok(items.into_iter().enumerate().map(|(at, member)| item(&at.to_string(), Some(member))).collect())
            }
            Document::Null => {
                let mut sorted: Vec<&str> = names.iter().copied().collect();
                sorted.sort_by_key(|name| name.parse::<u64>().ok());
                Ok(sorted.into_iter().map(|name| item(name, None)).filter(|item| !item.has(Hint::Absent)).collect())
            }
            _ => Err(Fault::new("expected a JSON array")),
        }
    }
}

fn utf8(bytes: &[u8]) -> Result<&str, Fault> {
    let text = std::str::from_utf8(bytes).map_err(|_| Fault::new("the value is not UTF-8"))?;
    Ok(text.strip_prefix('\u{feff}').unwrap_or(text))
}

fn hash(value: impl Hash) -> u64 {
    BuildHasherDefault::<DefaultHasher>::default().hash_one(value)
}

/// The field that a stored name stands for, or else that name.
fn declared<'a>(fields: &[&'a str], name: &'a str) -> &'a str {
    let letters =
        |name: &'a str| name.chars().filter(|letter| !matches!(letter, '-' | '_')).flat_map(char::to_lowercase);
    if fields.contains(&name) {
        return name;
    }
    fields.iter().copied().find(|field| letters(field).eq(letters(name))).unwrap_or(name)
}

/// The stored name of each field: the declared spelling, or else the first in byte order.
fn spellings<'a, 'b: 'a>(fields: &[&'a str], names: impl Iterator<Item = &'b str>) -> BTreeMap<&'a str, &'b str> {
    let mut chosen = BTreeMap::new();
    for name in names {
        let field = declared(fields, name);
        let best = chosen.entry(field).or_insert(name);
        if (name != field, name) < (*best != field, *best) {
            *best = name;
        }
    }
    chosen
}
