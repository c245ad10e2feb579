//! Reads entries and names from one view, with the index of the answer.
//!
//! Invariants:
//! - A change of a flags record also puts its key. So the revisions of keys and directories cover the whole answer.
//! - A listing stops at the size limit of an answer.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_member::{StoreView, scan};
use quorate_proto::{Key, Revision};
use quorate_state::command::{RangeQuery, Span};
use quorate_state::holds::{flags_key, flags_span};
use quorate_state::outcome::KeyValue;
use quorate_state::view::ReadError;
use serde::Serialize;

use super::entry::{AnswerSize, KeyEntry};
use super::names::{KeyPrefix, KvRoot, span_of};
use crate::{Answered, ConsulError, Indexed};

/// The keys and bytes that are read in one step, together with their flags records.
const STEP_KEYS: usize = 1_024;
const STEP_BYTES: usize = 4 << 20;

/// JSON, or `None` for a 404.
type ListingJson = Answered<Option<Vec<u8>>>;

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
    let mut index = view.names_revision(prefix.start.as_bytes(), prefix.except())?;
    let (mut entries, mut size) = (Vec::new(), AnswerSize::default());
    visit_entries(view, prefix, |_, entry| {
        index = index.max(entry.modified);
        let fits = size.add(entry.json_bytes());
        entries.push(entry);
        fits
    })?;
    Ok(listing(view, index, &size, Some(entries).filter(|entries| !entries.is_empty())))
}

/// Each name is cut after the first separator behind the prefix. An empty separator cuts nothing.
pub(super) fn names(
    view: &StoreView<'_>,
    prefix: &KeyPrefix,
    separator: &[u8],
) -> Result<Indexed<ListingJson>, ReadError> {
    let (start, except) = (prefix.start.as_bytes(), prefix.except());
    let index = if separator == b"/" { view.home_revision(start)? } else { view.names_revision(start, except)? };
    let (mut names, mut size) = (Vec::new(), AnswerSize::default());
    view.visit_names(start, separator, except, |key| {
        names.extend(prefix.root.name(key).map(str::to_owned));
        size.add(key.len() + size_of::<String>())
    })?;
    Ok(listing(view, index, &size, Some(names).filter(|names| !names.is_empty() || prefix.is_root())))
}

/// The JSON is made here, because a listing is read on a blocking thread.
fn listing(
    view: &StoreView<'_>,
    index: Revision,
    size: &AnswerSize,
    list: Option<impl Serialize>,
) -> Indexed<ListingJson> {
    let json = |list| serde_json::to_vec(&list).map_err(|error| ConsulError::failed(error.to_string()));
    Indexed { value: size.check().and_then(|()| list.map(json).transpose()), index, revision: view.revision() }
}

/// Visits the entries with a prefix in order, until `visit` returns false.
pub(super) fn visit_entries(
    view: &StoreView<'_>,
    prefix: &KeyPrefix,
    mut visit: impl FnMut(&Key, KeyEntry) -> bool,
) -> Result<(), ReadError> {
    for (mut start, end) in prefix.ranges.iter().cloned() {
        loop {
            let all = RangeQuery::all(span_of((start.clone(), end.clone())));
            let step = view.range(&RangeQuery { limit: Some(STEP_KEYS), bytes_max: Some(STEP_BYTES), ..all })?;
            let Some(last) = step.kvs.last() else { break };
            let next = Bytes::from(Key::after(last.key.as_bytes()));
            let records = records_of(view, &span_of((start, next.clone())))?;
            for kv in &step.kvs {
                let Some(name) = prefix.root.name(kv.key.as_bytes()) else { continue };
                let record = if records.is_empty() { None } else { flags_key(&kv.key) };
                if !visit(
                    &kv.key,
                    KeyEntry::of(view, &prefix.root, name, kv, record.and_then(|record| records.get(&record)))?,
                ) {
                    return Ok(());
                }
            }
            if !step.more {
                break;
            }
            start = next;
        }
    }
    Ok(())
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
