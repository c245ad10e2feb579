//! How the read cache learns, follows, splits and evicts ranges.

use quorate_proto::Revision;

use super::*;
use crate::outcome::{Changes, RevisionChanges};
use crate::store::MemoryStore;

const META: Meta = Meta {
    create_revision: Revision(1),
    mod_revision: Revision(2),
    version: 1,
    lease: None,
    created_ms: 0,
    modified_ms: 0,
};

fn kv(key: &str) -> KeyValue {
    KeyValue { key: Key::new(key.to_owned()).unwrap(), value: Bytes::from_static(b"v"), meta: META }
}

fn read_cache(bytes_max: usize) -> (Machine<MemoryStore>, ReadCache) {
    let machine = Machine::open(MemoryStore::new()).unwrap();
    let read_cache = ReadCache::new(&machine, bytes_max);
    (machine, read_cache)
}

fn learn(read_cache: &mut ReadCache, start: &str, end: &str, keys: &[&str]) {
    let bounds = (Bytes::from(start.to_owned()), Some(Bytes::from(end.to_owned())));
    read_cache.learn([StoreAnswer { head: read_cache.head, bounds, kvs: keys.iter().map(|key| kv(key)).collect() }]);
    read_cache.audit();
}

fn range(read_cache: &ReadCache, start: &str, end: &str) -> Option<Vec<String>> {
    let span = Span::Range { start: start.to_owned().into(), end: Some(end.to_owned().into()) };
    let done = read_cache.range(&RangeQuery::all(span)).ok()?;
    Some(done.kvs.iter().map(|kv| kv.key.to_string()).collect())
}

fn changed(kind: ChangeKind, key: &str) -> Applied {
    let changes = vec![Change { kind, key: kv(key).key, previous: Revision(1) }];
    let revisions = vec![RevisionChanges { revision: Revision(3), changes }];
    Applied { changes: Changes { revisions, ..Changes::default() }, ..Applied::default() }
}

#[test]
fn neighbouring_ranges_answer_together_and_a_hole_does_not() {
    let (_, mut read_cache) = read_cache(usize::MAX);
    learn(&mut read_cache, "b", "d", &["b", "c"]);
    learn(&mut read_cache, "d", "f", &["e"]);
    learn(&mut read_cache, "g", "h", &[]);
    assert_eq!(range(&read_cache, "b", "f").unwrap(), ["b", "c", "e"]);
    assert_eq!(range(&read_cache, "bb", "e").unwrap(), ["c"]);
    assert_eq!(range(&read_cache, "g", "h").unwrap(), [""; 0]);
    assert!(range(&read_cache, "a", "c").is_none() && range(&read_cache, "b", "g").is_none());
    assert!(range(&read_cache, "f", "g").is_none() && range(&read_cache, "g", "hh").is_none());
    learn(&mut read_cache, "c", "gg", &["c", "e", "f"]);
    assert_eq!(range(&read_cache, "b", "h").unwrap(), ["b", "c", "e", "f"]);
}

#[test]
fn changes_are_applied_and_clones_stay_the_same() {
    let (machine, mut read_cache) = read_cache(usize::MAX);
    learn(&mut read_cache, "b", "d", &["b", "c"]);
    let before = read_cache.clone();
    let put = ChangeKind::Put { meta: META, value: Bytes::from_static(b"new") };
    read_cache.follow(&machine, &[changed(put.clone(), "bb"), changed(put, "x")]);
    read_cache.follow(&machine, &[changed(ChangeKind::Delete { lease_ended: false }, "c")]);
    read_cache.audit();
    assert_eq!(range(&read_cache, "b", "d").unwrap(), ["b", "bb"]);
    assert_eq!(read_cache.get(b"x"), Err(Miss), "no client has read it");
    assert_eq!((read_cache.get(b"c"), read_cache.get(b"bb").unwrap().unwrap().value.as_ref()), (Ok(None), &b"new"[..]));
    assert_eq!(range(&before, "b", "d").unwrap(), ["b", "c"]);
}

#[test]
fn a_long_range_is_split_and_an_unread_one_is_removed() {
    let (machine, mut read_cache) = read_cache(40_000);
    learn(&mut read_cache, "a", "b", &[]);
    let put = |n: usize| changed(ChangeKind::Put { meta: META, value: Bytes::new() }, &format!("a{n:05}"));
    assert!(range(&read_cache, "a", "b").is_some());
    for n in 0..=9 * RANGE_KEYS {
        read_cache.follow(&machine, &[put(n)]);
        read_cache.audit();
    }
    assert_eq!(read_cache.ranges.len(), 2, "it was not read after the first split");
    learn(&mut read_cache, "x", "y", &["x1", "x2"]);
    for n in 0..1_000 {
        assert!(range(&read_cache, "x", "y").is_some(), "it is read each time");
        learn(&mut read_cache, &format!("m{n:05}"), &format!("m{n:05}z"), &[]);
    }
    assert!(range(&read_cache, "a", "a00001").is_none(), "no client reads it");
}

#[test]
fn a_large_answer_is_not_cached() {
    let (_, mut read_cache) = read_cache(1_000);
    learn(&mut read_cache, "a", "b", &["a1", "a2"]);
    assert_eq!(read_cache.bytes(), 0);
    learn(&mut read_cache, "a", "b", &["a1"]);
    assert!(read_cache.bytes() > 0);
}

/// Each new lock asks whether a key begins with another spelling of its name.
#[test]
fn an_answer_without_values_is_cached_only_if_it_is_empty() {
    let (_, read_cache) = read_cache(usize::MAX);
    let span = Span::Range { start: "a".into(), end: Some("b".into()) };
    let query = RangeQuery { limit: Some(1), keys_only: true, ..RangeQuery::all(span) };
    let cached = |kvs| StoreAnswer::in_answer(read_cache.head, &query, &RangeDone { kvs, ..RangeDone::default() });
    assert_eq!([cached(Vec::new()).len(), cached(vec![kv("a1")]).len()], [1, 0]);
}
