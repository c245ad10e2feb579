//! A store reads the same through its cache as without it.

use proptest::prelude::*;

use super::*;
use crate::store::{MemoryStore, Store};

/// A record of this size does not fit into the small cache.
const BYTES_MAX: usize = 256;
const SMALL_CACHE_BYTES: usize = 32 << 10;

type Writes = Vec<(Vec<u8>, Option<Vec<u8>>)>;

struct Cached {
    store: MemoryStore,
    cache: RefCell<StoreCache>,
}

impl Cached {
    fn new() -> Self {
        let store = MemoryStore::new();
        Self { cache: RefCell::new(StoreCache::open(&store, SMALL_CACHE_BYTES).unwrap()), store }
    }

    fn read(&self) -> CachedStore<'_, MemoryStore> {
        CachedStore { store: &self.store, cache: &self.cache }
    }

    fn write(&self, writes: impl IntoIterator<Item = (Vec<u8>, Option<Vec<u8>>)>) {
        let mut batch = WriteBatch::default();
        for (key, value) in writes {
            match value {
                Some(value) => batch.put(key, value),
                None => batch.delete(key),
            }
        }
        self.cache.borrow_mut().note(&batch);
        self.store.write(batch).unwrap();
        self.check_ranges();
    }

    /// No key lies in an empty range, and no range touches the next one.
    fn check_ranges(&self) {
        let mut last: Option<Vec<u8>> = None;
        for (start, end) in &self.cache.borrow().empty_ranges {
            assert!(start < end && last.is_none_or(|last| last < *start), "{start:?} to {end:?}");
            let mut cursor = self.store.cursor(KeyRange::prefix(b""), true);
            cursor.seek(start);
            assert!(cursor.entry().is_none_or(|(key, _)| key >= &end[..]), "{start:?} to {end:?} is not empty");
            last = Some(end.clone());
        }
    }

    fn ranges(&self) -> usize {
        self.cache.borrow().empty_ranges.len()
    }
}

/// Moves a cursor about. It stops at the end of a table: what comes after is not compared.
fn walk<C: Cursor>(mut cursor: C, moves: &[(u8, Vec<u8>)]) -> Vec<Option<(Vec<u8>, Vec<u8>)>> {
    let mut seen: Vec<Option<(Vec<u8>, Vec<u8>)>> = Vec::new();
    for (kind, key) in moves {
        let mut table = key[0];
        match (kind % 5, seen.last()) {
            (0 | 1, _) => cursor.seek(key),
            (2, _) => cursor.seek_for_prev(key),
            (kind, Some(Some((here, _)))) => {
                table = here[0];
                if kind == 3 { cursor.next() } else { cursor.prev() }
            }
            _ => {
                seen.push(None);
                continue;
            }
        }
        let here = cursor.entry().filter(|(key, _)| key[0] == table);
        seen.push(here.map(|(key, value)| (key.to_vec(), value.to_vec())));
    }
    seen
}

/// Keys of cached tables and of those around them. Some begin others, some are too long to be kept.
fn any_key() -> impl Strategy<Value = Vec<u8>> {
    let rest = prop_oneof![
        8 => prop::collection::vec(0u8..3, 0..3),
        1 => (0u8..3).prop_map(|byte| vec![byte; BYTES_MAX]),
    ];
    let lease = (1i64..4).prop_map(|id| keys::lease(LeaseId::new(id).unwrap()));
    let key = (prop::sample::select(b"abcdh".to_vec()), rest).prop_map(|(table, rest)| [vec![table], rest].concat());
    let attached = (1i64..4, prop::collection::vec(0u8..3, 0..2))
        .prop_map(|(id, key)| keys::attached(LeaseId::new(id).unwrap(), &key));
    prop_oneof![4 => key, 1 => lease, 1 => attached]
}

/// Adds to the writes what the machine would: a lease that has keys stays, or is granted.
fn with_leases(store: &MemoryStore, writes: Writes) -> Writes {
    let mut writes: BTreeMap<_, _> = writes.into_iter().collect();
    let mut attached = BTreeMap::new();
    let keep = |key: &[u8], _: &[u8]| Ok(attached.insert(key.to_vec(), true).is_none());
    visit_prefix(store, &[table::ATTACHED], &[table::ATTACHED], keep).unwrap();
    attached.extend(writes.iter().map(|(key, value)| (key.clone(), value.is_some())));
    for (key, exists) in attached {
        if let (table::ATTACHED, true, Ok(lease)) = (key[0], exists, keys::split_lease(&key)) {
            writes.insert(keys::lease(lease), Some(Vec::new()));
        }
    }
    writes.into_iter().collect()
}

fn any_value() -> impl Strategy<Value = Option<Vec<u8>>> {
    let length = prop::sample::select(vec![0, 1, 30, BYTES_MAX]);
    prop::option::of((any::<u8>(), length).prop_map(|(byte, length)| vec![byte; length]))
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, cases: 3000, ..ProptestConfig::default() })]

    #[test]
    fn reads_as_without(
        rounds in prop::collection::vec(
            (
                prop::collection::vec((any_key(), any_value()), 0..8),
                prop::collection::vec((any::<u8>(), any_key()), 0..8),
                prop::option::of((any_key(), any_key())),
            ),
            0..12,
        ),
    ) {
        let cached = Cached::new();
        for (writes, moves, bounds) in rounds {
            cached.write(with_leases(&cached.store, writes));
            let read = cached.read();
            let range = bounds.map_or_else(|| KeyRange::prefix(b""), |(start, end)| KeyRange::new(start, end));
            let without = walk(cached.store.cursor(range.clone(), true), &moves);
            prop_assert_eq!(walk(read.cursor(range, true), &moves), without);
            for (_, key) in &moves {
                prop_assert_eq!(read.get(key).unwrap(), cached.store.get(key).unwrap(), "{:?}", key);
            }
            cached.check_ranges();
            let reopened = StoreCache::open(&cached.store, 0).unwrap();
            prop_assert_eq!(&reopened.lease_ids, &cached.cache.borrow().lease_ids);
        }
    }
}

fn contender(n: u32) -> Vec<u8> {
    [b"clock/", &n.to_be_bytes()[..]].concat()
}

/// Ranges had the size limit of records, so each lock with a long name passed over all its deleted contenders.
#[test]
fn a_deleted_key_of_any_length_leaves_a_range() {
    let cached = Cached::new();
    let key = [b"c".as_slice(), &[b'x'; Key::BYTES_MAX]].concat();
    cached.write([(key.clone(), Some(Vec::new()))]);
    cached.write([(key, None)]);
    assert_eq!(cached.ranges(), 1);
}

#[test]
fn one_range_is_left_where_keys_come_and_go() {
    let cached = Cached::new();
    cached.write([b"cabove", b"czzzzz"].map(|key| (key.to_vec(), Some(Vec::new()))));
    let first = || {
        let read = cached.read();
        let mut cursor = read.cursor(KeyRange::prefix(b"clock/"), true);
        cursor.seek(b"clock/");
        cursor.entry().map(|(key, _)| key.to_vec())
    };
    for n in 0..1000 {
        assert_eq!(first(), None, "the queue is empty");
        // In no order.
        let key = contender((n * 7919) % 1000);
        cached.write([(key.clone(), Some(Vec::new()))]);
        assert_eq!(first(), Some(key.clone()));
        cached.write([(key, None)]);
        assert!(cached.ranges() <= 2, "{:?}", cached.cache.borrow().empty_ranges);
    }
}

/// The store behind the cache is empty, so the keys that are found come from the cache.
#[test]
fn a_new_lease_knows_its_keys_and_leaves_no_range() {
    let (store, cached) = (MemoryStore::new(), Cached::new());
    for id in (1..100).map(|n| LeaseId::new(n * 7919).unwrap()) {
        let attached = [b"x", b"y"].map(|key| keys::attached(id, key));
        let all = || attached.iter().cloned().chain([keys::lease(id)]);
        cached.write(all().map(|key| (key, Some(Vec::new()))));
        let read = CachedStore { store: &store, cache: &cached.cache };
        let found = crate::leases::keys_of(&read, id, None, usize::MAX).unwrap();
        assert_eq!(found.iter().map(Key::as_bytes).collect::<Vec<_>>(), [b"x", b"y"]);
        cached.write(all().map(|key| (key, None)));
        assert_eq!(cached.ranges(), 0);
    }
}

#[test]
fn ranges_are_bounded() {
    let cache = &mut Cached::new().cache.into_inner();
    let mut most = 0;
    for n in 0..10_000 {
        // Each deleted key is followed by one that stays.
        let mut batch = WriteBatch::default();
        batch.delete(contender(2 * n));
        batch.put(contender(2 * n + 1), "");
        cache.note(&batch);
        most = most.max(cache.empty_ranges.len());
    }
    assert_eq!(most, RANGES_MAX);
}

/// The store behind the cache is empty, so records that are found come from the cache.
#[test]
fn records_written_lately_are_kept() {
    let store = MemoryStore::new();
    let cache = RefCell::new(StoreCache::open(&store, 4 << 20).unwrap());
    let key = |n: u32| format!("c/config/{n}").into_bytes();
    let mut batch = WriteBatch::default();
    (0..10_000).for_each(|n| batch.put(key(n), key(n)));
    cache.borrow_mut().note(&batch);
    let read = CachedStore { store: &store, cache: &cache };
    let kept = (0..10_000).filter(|n| read.get(&key(*n)).unwrap().is_some()).count();
    assert_eq!(kept, 10_000);
}
