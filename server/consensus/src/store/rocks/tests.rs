//! The store on real files.

use super::*;

fn cache() -> Cache {
    Cache::new_lru_cache(8 << 20)
}

fn put(store: &RocksStore, key: &str, value: &str) {
    let mut batch = WriteBatch::default();
    batch.put(key.as_bytes(), value.as_bytes().to_vec());
    store.write(batch).unwrap();
}

fn get(read: &impl Read, key: &str) -> Option<String> {
    read.get(key.as_bytes()).unwrap().map(|value| String::from_utf8(value.into()).unwrap())
}

#[test]
fn reads_writes_cursors_and_snapshots() {
    let dir = tempfile::tempdir().unwrap();
    let store = RocksStore::open(&dir.path().join("s"), &cache()).unwrap();
    for key in ["a", "b", "c", "d"] {
        put(&store, key, "1");
    }
    let snapshot = store.snapshot();
    let mut batch = WriteBatch::default();
    batch.put(*b"a", &b"2"[..]);
    batch.delete(*b"b");
    batch.delete_range(*b"c", *b"d");
    batch.put(*b"a", &b"3"[..]);
    store.write(batch).unwrap();

    assert_eq!(get(&store, "a").as_deref(), Some("3"));
    assert_eq!((get(&store, "b"), get(&store, "c")), (None, None));
    assert_eq!(get(&snapshot, "c").as_deref(), Some("1"));
    let many = snapshot.multi_get(&[b"b".to_vec(), b"x".to_vec()]).unwrap();
    assert_eq!(many, [Some(Bytes::from_static(b"1")), None]);

    let mut cursor = store.cursor(KeyRange::prefix(b""), true);
    assert!(cursor.entry().is_none());
    cursor.seek(b"b");
    assert_eq!(cursor.entry(), Some((&b"d"[..], &b"1"[..])));
    cursor.next();
    assert!(cursor.entry().is_none());
    cursor.status().unwrap();
    let mut cursor = snapshot.cursor(KeyRange::prefix(b""), false);
    cursor.seek_for_prev(b"bb");
    assert_eq!(cursor.entry(), Some((&b"b"[..], &b"1"[..])));
    cursor.prev();
    assert_eq!(cursor.entry(), Some((&b"a"[..], &b"1"[..])));
}

#[test]
fn a_single_record_takes_no_room_in_the_cache_of_blocks() {
    let (dir, cache) = (tempfile::tempdir().unwrap(), cache());
    let store = RocksStore::open(&dir.path().join("s"), &cache).unwrap();
    put(&store, "a", &"x".repeat(100_000));
    store.flush(true).unwrap();
    assert!(get(&store, "a").is_some());
    assert!(cache.get_usage() < 100_000);
    store.cursor(KeyRange::prefix(b""), true).seek(b"a");
    assert!(cache.get_usage() >= 100_000);
}

#[test]
fn a_checkpoint_has_all_earlier_writes_and_can_be_read() {
    let dir = tempfile::tempdir().unwrap();
    let copy = dir.path().join("copy");
    let store = RocksStore::open(&dir.path().join("s"), &cache()).unwrap();
    put(&store, "a", "1");
    store.checkpoint(&copy).unwrap();
    put(&store, "a", "2");
    let seen = RocksStore::open_read_only(&copy, &cache()).unwrap();
    assert_eq!(get(&seen, "a").as_deref(), Some("1"));
    let files = || std::fs::read_dir(&copy).unwrap().count();
    let before = files();
    drop(seen);
    assert_eq!(files(), before, "looking leaves no trace");
}

#[test]
fn rewriting_frees_the_disk_of_deleted_data() {
    let dir = tempfile::tempdir().unwrap();
    let store = RocksStore::open(&dir.path().join("s"), &cache()).unwrap();
    let noise = |n: u64| -> Vec<u8> {
        (0..128).flat_map(|i| xxhash_rust::xxh3::xxh3_64(&(n << 8 | i).to_be_bytes()).to_be_bytes()).collect()
    };
    for n in 0..8_000_u64 {
        let mut batch = WriteBatch::default();
        batch.put(n.to_be_bytes(), noise(n));
        store.write(batch).unwrap();
    }
    store.flush(true).unwrap();
    assert_eq!(store.slices_with_deletions().unwrap(), [], "nothing was deleted");
    let before = store.bytes();
    assert!(before > 8 << 20, "{before}");
    for n in (0..8_000_u64).filter(|n| n % 10 > 0) {
        let mut batch = WriteBatch::default();
        batch.delete(n.to_be_bytes());
        store.write(batch).unwrap();
    }
    assert!(store.unflushed_bytes() > 0);
    store.flush(true).unwrap();
    for slice in store.slices_with_deletions().unwrap() {
        assert!(slice.bytes > before / 2, "{} of {before}", slice.bytes);
        assert!(store.fits(&slice, before / 5).unwrap(), "little of it is alive");
        assert!(!store.fits(&slice, before / 20).unwrap());
        assert!(store.still_has(&slice).unwrap());
        store.rewrite(&slice);
        assert!(!store.still_has(&slice).unwrap());
    }
    assert!(store.bytes() < before / 4, "{} of {before}", store.bytes());
    assert_eq!(store.slices_with_deletions().unwrap(), [], "none is left");
    assert_eq!(store.get(&7_990_u64.to_be_bytes()).unwrap().unwrap(), noise(7_990));
    assert_eq!(store.get(&7_991_u64.to_be_bytes()).unwrap(), None);
}

/// By the number of deletions alone, it seemed that half of the store would go.
#[test]
fn deletions_of_small_entries_beside_large_ones_promise_little() {
    let dir = tempfile::tempdir().unwrap();
    let store = RocksStore::open(&dir.path().join("s"), &cache()).unwrap();
    for n in 0..500_u64 {
        let mut batch = WriteBatch::default();
        batch.put([b"large".as_slice(), &n.to_be_bytes()].concat(), vec![7; 8 << 10]);
        batch.put([b"small".as_slice(), &n.to_be_bytes()].concat(), vec![7; 8]);
        store.write(batch).unwrap();
    }
    store.flush(true).unwrap();
    let mut batch = WriteBatch::default();
    (0..500_u64).for_each(|n| batch.delete([b"small".as_slice(), &n.to_be_bytes()].concat()));
    store.write(batch).unwrap();
    store.flush(true).unwrap();
    let slices = store.slices_with_deletions().unwrap();
    assert_eq!(slices.len(), 1);
    assert!(!store.fits(&slices[0], 500 * (8 << 10)).unwrap());
    assert!(store.fits(&slices[0], 500 * (8 << 10) + (64 << 10)).unwrap());
}

#[test]
fn flushed_writes_survive_and_a_retired_store_removes_its_files() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("s");
    {
        let store = RocksStore::open(&path, &cache()).unwrap();
        put(&store, "a", "1");
        store.flush(true).unwrap();
    }
    let store = RocksStore::open(&path, &cache()).unwrap();
    assert_eq!(get(&store, "a").as_deref(), Some("1"));
    store.retire();
    assert!(path.exists());
    drop(store);
    assert!(!path.exists());
}

#[test]
fn each_kind_of_read_notes_a_damaged_block() {
    let reads: [fn(&RocksStore) -> bool; 5] = [
        |store| store.get(b"a").is_err(),
        |store| store.multi_get(&[b"a".to_vec()]).is_err(),
        |store| store.snapshot().get(b"a").is_err(),
        |store| store.snapshot().multi_get(&[b"a".to_vec()]).is_err(),
        |store| {
            let mut cursor = store.cursor(KeyRange::prefix(b"a"), false);
            cursor.seek(b"a");
            cursor.status().is_err()
        },
    ];
    for fails in reads {
        let dir = tempfile::tempdir().unwrap();
        let store = RocksStore::open(dir.path(), &cache()).unwrap();
        put(&store, "a", "a value");
        store.flush(true).unwrap();
        let table = dir.path().join(store.db.live_files().unwrap()[0].name.trim_start_matches('/'));
        let mut bytes = std::fs::read(&table).unwrap();
        bytes[15] ^= 1;
        std::fs::write(&table, bytes).unwrap();
        assert_eq!(store.damage(), None);
        assert!(fails(&store) && store.damage().unwrap().contains("checksum mismatch"));
    }
}
