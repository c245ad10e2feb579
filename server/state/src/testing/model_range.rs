//! Reads of ranges in the model.

use std::collections::BTreeMap;

use quorate_proto::{Key, Revision};

use crate::command::{RangeQuery, Refine, SortBy, Span};
use crate::outcome::{KeyValue, RangeDone};

pub(super) fn covers(span: &Span, key: &[u8]) -> bool {
    match span {
        Span::Key(only) => only.as_bytes() == key,
        Span::Range { start, end } => &start[..] <= key && end.as_ref().is_none_or(|end| key < &end[..]),
        Span::Subtree(path) => key.strip_prefix(path.as_bytes()).is_some_and(|rest| rest.is_empty() || rest[0] == b'/'),
    }
}

pub(super) fn range(keys: &BTreeMap<Key, KeyValue>, query: &RangeQuery) -> RangeDone {
    let mut all: Vec<_> = keys.values().filter(|kv| covers(&query.span, kv.key.as_bytes())).cloned().collect();
    let total = all.len() as u64;
    if query.count_only {
        return RangeDone { count: total, ..RangeDone::default() };
    }
    if query.refine != Refine::default() {
        return refined(all, query);
    }
    if query.descending {
        all.reverse();
    }
    let mut done = RangeDone::default();
    let mut bytes = 0;
    for mut kv in all {
        if query.keys_only {
            kv.value.clear();
        }
        bytes += kv.key.as_bytes().len() + kv.value.len();
        let over = query.bytes_max.is_some_and(|max| bytes > max) && !done.kvs.is_empty();
        if over || query.limit == Some(done.kvs.len()) {
            done.more = true;
            break;
        }
        done.kvs.push(kv);
    }
    done.count = if query.count_all { total } else { done.kvs.len() as u64 };
    done
}

/// Like etcd: filters, then sorts, then cuts to the limit.
fn refined(mut all: Vec<KeyValue>, query: &RangeQuery) -> RangeDone {
    let (refine, count) = (query.refine, all.len() as u64);
    let limit = query.limit.unwrap_or(usize::MAX - 1);
    if refine.window_first {
        all.truncate(limit + 1);
    }
    for (of, min, max) in [
        ((|kv| kv.meta.mod_revision) as fn(&KeyValue) -> Revision, refine.mod_min, refine.mod_max),
        (|kv| kv.meta.create_revision, refine.create_min, refine.create_max),
    ] {
        all.retain(|kv| min.is_none_or(|min| of(kv) >= min) && max.is_none_or(|max| of(kv) <= max));
    }
    let place = |kv: &KeyValue| match refine.sort {
        None => (0, kv.key.to_bytes()),
        Some(SortBy::Version) => (kv.meta.version, bytes::Bytes::new()),
        Some(SortBy::CreateRevision) => (kv.meta.create_revision.0, bytes::Bytes::new()),
        Some(SortBy::ModRevision) => (kv.meta.mod_revision.0, bytes::Bytes::new()),
        Some(SortBy::Value) => (0, kv.value.clone()),
    };
    if query.descending {
        all.sort_by_key(|kv| std::cmp::Reverse(place(kv)));
    } else {
        all.sort_by_key(place);
    }
    let more = all.len() > limit;
    all.truncate(limit);
    for kv in &mut all {
        if query.keys_only {
            kv.value.clear();
        }
    }
    RangeDone { kvs: all, more, count }
}
