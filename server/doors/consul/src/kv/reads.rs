//! Reads entries and names from one view, with the index of the answer.
//!
//! Invariants:
//! - A change of a flags record also puts its key. So the revisions of keys and directories cover the whole answer.
//! - A listing stops at the size limit of an answer.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quorate_member::{StoreView, scan};
use quorate_proto::{Key, Revision};
use quorate_state::command::{RangeQuery, Span};
use quorate_state::holds::{flags_key, flags_span};
use quorate_state::outcome::KeyValue;
use quorate_state::prefixes::folder_of;
use quorate_state::view::ReadError;
use serde::Serialize;

use super::entry::{AnswerSize, KeyEntry};
use super::instances::{INSTANCES, is_of_discovery};
use super::names::{KeyPrefix, KvRoot, span_of};
use crate::{Answered, ConsulError, Indexed};

/// The keys and bytes that are read in one step, together with their flags records.
const STEP_KEYS: usize = 1_024;
const STEP_BYTES: usize = 1 << 20;

/// The JSON of a listing has parts of about this size. One buffer that grows in steps would need twice the memory.
const PART_BYTES: usize = 256 << 10;

/// The parts of the JSON, or `None` for a 404.
type ListingJson = Answered<Option<Vec<Bytes>>>;

pub(super) fn one(view: &StoreView<'_>, root: &KvRoot, key: &Key) -> Result<Indexed<Option<KeyEntry>>, ReadError> {
    let revision = view.revision();
    let Some(kv) = view.get(key, None)? else {
        return Ok(Indexed { value: None, index: view.home_revision(key.as_bytes())?, revision });
    };
    let record = record_at(view, flags_key(key))?;
    let entry = KeyEntry::of(view, root, root.name(key.as_bytes()).unwrap_or_default(), &kv, record.as_ref())?;
    Ok(Indexed { value: Some(entry), index: kv.meta.mod_revision, revision })
}

/// A key that is too long for records has none.
pub(super) fn record_at(view: &StoreView<'_>, record_key: Option<Key>) -> Result<Option<KeyValue>, ReadError> {
    record_key.map_or(Ok(None), |key| view.get(&key, None))
}

pub(super) fn entries(view: &StoreView<'_>, prefix: &KeyPrefix) -> Result<Indexed<ListingJson>, ReadError> {
    let mut index = view.names_revision(prefix.start.as_bytes(), None)?.max(shared_revision(view, prefix)?);
    let mut list = JsonList::default();
    visit_entries(view, prefix, |_, entry| {
        index = index.max(entry.modified);
        list.add(&entry, entry.json_bytes())
    })?;
    Ok(Indexed { value: list.end(), index, revision: view.revision() })
}

/// Each name is cut after the first separator behind the prefix. An empty separator cuts nothing.
pub(super) fn names(
    view: &StoreView<'_>,
    prefix: &KeyPrefix,
    separator: &[u8],
) -> Result<Indexed<ListingJson>, ReadError> {
    let (start, shared) = (prefix.start.as_bytes(), prefix.among_instances());
    let index = if separator == b"/" { view.home_revision(start)? } else { view.names_revision(start, None)? };
    // Only its value tells a key of a client from an instance.
    let mut among_instances = BTreeSet::new();
    if let Some(range) = shared.clone() {
        let mut size = AnswerSize::default();
        visit_entries(view, &KeyPrefix { range, ..prefix.clone() }, |key, _| {
            let name = folder_of(key.as_bytes(), start.len(), separator).unwrap_or(key.as_bytes());
            !among_instances.insert(name.to_vec()) || size.add(name.len() + size_of::<String>())
        })?;
    }
    let (mut list, mut waiting) = (JsonList::default(), among_instances.iter().peekable());
    let mut add =
        |key: &[u8]| prefix.root.name(key).is_none_or(|name| list.add(&name, key.len() + size_of::<String>()));
    view.visit_names(start, separator, shared.map(|_| INSTANCES), |key| {
        std::iter::from_fn(|| waiting.next_if(|name| &name[..] <= key)).all(|name| name == key || add(name)) && add(key)
    })?;
    waiting.all(|name| add(name));
    let value = list.end().map(|json| json.or_else(|| prefix.is_root().then(|| vec![Bytes::from_static(b"[]")])));
    Ok(Indexed { value, index: index.max(shared_revision(view, prefix)?), revision: view.revision() })
}

/// The last change among the instances. A put can turn a key of a client into an instance, which leaves the list, and the reverse.
fn shared_revision(view: &StoreView<'_>, prefix: &KeyPrefix) -> Result<Revision, ReadError> {
    let start = Some(prefix.start.as_bytes()).filter(|start| start.starts_with(INSTANCES)).unwrap_or(INSTANCES);
    prefix.among_instances().map_or(Ok(Revision::ZERO), |_| view.prefix_revision(start, None))
}

/// The JSON is written while a listing is read. That runs on a blocking thread, and keeps no second copy of the values.
#[derive(Default)]
struct JsonList {
    parts: Vec<Bytes>,
    /// The last part. It is empty only before the first item.
    json: Vec<u8>,
    size: AnswerSize,
    failure: Option<serde_json::Error>,
}

impl JsonList {
    /// Returns whether more may follow.
    fn add(&mut self, item: &impl Serialize, bytes: usize) -> bool {
        let before = if self.json.is_empty() { b'[' } else { b',' };
        if before == b',' && self.json.len() + bytes > PART_BYTES {
            self.parts.push(std::mem::replace(&mut self.json, Vec::with_capacity(PART_BYTES.max(bytes))).into());
        }
        self.json.push(before);
        self.failure = serde_json::to_writer(&mut self.json, item).err();
        self.size.add(bytes) && self.failure.is_none()
    }

    fn end(mut self) -> ListingJson {
        self.size.check()?;
        if let Some(error) = self.failure {
            return Err(ConsulError::failed(error.to_string()));
        }
        Ok((!self.json.is_empty()).then(|| {
            self.json.push(b']');
            self.parts.push(self.json.into());
            self.parts
        }))
    }
}

/// Visits the entries with a prefix in order, until `visit` returns false.
pub(super) fn visit_entries(
    view: &StoreView<'_>,
    prefix: &KeyPrefix,
    mut visit: impl FnMut(&Key, KeyEntry) -> bool,
) -> Result<(), ReadError> {
    let (mut start, end) = prefix.range.clone();
    loop {
        let all = RangeQuery::all(span_of((start.clone(), end.clone())));
        let step = view.range(&RangeQuery { limit: Some(STEP_KEYS), bytes_max: Some(STEP_BYTES), ..all })?;
        let Some(last) = step.kvs.last() else { return Ok(()) };
        let next = Bytes::from(Key::after(last.key.as_bytes()));
        let records = records_of(view, &span_of((start, next.clone())))?;
        for kv in &step.kvs {
            let Some(name) = prefix.root.name(kv.key.as_bytes()) else { continue };
            let record = if records.is_empty() { None } else { flags_key(&kv.key) };
            let record = record.and_then(|record| records.get(&record));
            if !is_of_discovery(view, kv)? && !visit(&kv.key, KeyEntry::of(view, &prefix.root, name, kv, record)?) {
                return Ok(());
            }
        }
        if !step.more {
            return Ok(());
        }
        start = next;
    }
}

/// The flags records of the keys of a range, by the keys of the records.
fn records_of(view: &StoreView<'_>, keys: &Span) -> Result<BTreeMap<Key, KeyValue>, ReadError> {
    let mut records = BTreeMap::new();
    for span in flags_span(keys) {
        let Span::Range { start, end: Some(end) } = span else { continue };
        scan(view, (start, end), None, |record| {
            records.insert(record.key.clone(), record);
            true
        })?;
    }
    Ok(records)
}
