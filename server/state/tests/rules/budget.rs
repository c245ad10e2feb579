//! Counts how often commands read and write the store, because every member does so for every write.

use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use quorate_proto::{Key, LeaseId, Path, Revision};
use quorate_state::accounts::{Access, AccountChange, ROOT, Right};
use quorate_state::apply::{Entry, LogPosition, Machine, Payload};
use quorate_state::command::*;
use quorate_state::nodes::{CallerIdentities, Claim, Create, LeaseClaim, LeaseSecret, Nodes, Step};
use quorate_state::range_counts::RangeCounts;
use quorate_state::read_cache::ReadCache;
use quorate_state::store::{Cursor, KeyRange, MemoryCursor, MemoryStore, Pinned, Read, Store, StoreError, WriteBatch};
use quorate_state::view::View;

#[derive(Default)]
struct Counting {
    store: MemoryStore,
    gets: AtomicUsize,
    cursors: AtomicUsize,
    batches: AtomicUsize,
    writes: AtomicUsize,
}

impl Read for Counting {
    type Cursor<'a> = MemoryCursor;

    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        self.gets.fetch_add(1, Ordering::Relaxed);
        self.store.get(key)
    }

    fn cursor(&self, range: KeyRange, fill_cache: bool) -> MemoryCursor {
        self.cursors.fetch_add(1, Ordering::Relaxed);
        self.store.cursor(range, fill_cache)
    }
}

impl Store for Counting {
    type Snapshot<'a> = MemoryStore;

    fn snapshot(&self) -> MemoryStore {
        self.store.snapshot()
    }

    fn write(&self, batch: WriteBatch) -> Result<(), StoreError> {
        self.batches.fetch_add(1, Ordering::Relaxed);
        self.writes.fetch_add(batch.writes.len(), Ordering::Relaxed);
        self.store.write(batch)
    }
}

impl Counting {
    /// The number of gets, cursors, batches and writes since the last call.
    fn counted(&self) -> [usize; 4] {
        [&self.gets, &self.cursors, &self.batches, &self.writes].map(|count| count.swap(0, Ordering::Relaxed))
    }
}

fn put(key: &str) -> Put {
    Put {
        key: Key::new(key.to_owned()).unwrap(),
        value: Some(Bytes::from("value")),
        owner: Owner::None,
        expect: Expect::Anything,
        return_previous: false,
        must_have_parent: false,
        sequential: false,
    }
}

fn entry(index: u64, request: Option<RequestId>, commands: impl Iterator<Item = Command>) -> Entry {
    let envelope = |command| Envelope::new(request, Principal::default(), command);
    let batch = Batch { stamp_ms: 1, commands: commands.map(envelope).collect() };
    Entry { position: LogPosition { term: 1, index }, payload: Payload::Batch(batch) }
}

fn puts(index: u64, keys: &[&str], request: Option<RequestId>) -> Entry {
    entry(index, request, keys.iter().map(|key| Command::Put(put(key))))
}

/// A machine with an empty cache. Resets the counters.
fn opened(store: &Counting) -> Machine<&Counting> {
    let machine = Machine::open(store).unwrap();
    store.counted();
    machine
}

#[test]
fn an_overwrite_is_one_read_at_most_and_two_small_writes_and_touches_no_directory() {
    let store = Counting::default();
    Machine::open(&store).unwrap().apply(&[puts(1, &["/a/b/c", "/a/b/d", "plain"], None)]).unwrap();
    let mut machine = opened(&store);
    machine.apply(&[puts(2, &["/a/b/c"], None)]).unwrap();
    // One read; two writes for the key, one record for the batch, one head.
    assert_eq!(store.counted(), [1, 0, 1, 4]);
    // The cache has the record of the first key.
    machine.apply(&[puts(3, &["/a/b/c", "/a/b/d", "plain"], None)]).unwrap();
    assert_eq!(store.counted(), [2, 0, 1, 3 * 2 + 2]);
    // Two entries in one write have a change record each, and one head.
    machine.apply(&[puts(4, &["/a/b/c"], None), puts(5, &["/a/b/d"], None)]).unwrap();
    assert_eq!(store.counted(), [0, 0, 1, 2 * 2 + 2 + 1]);
}

#[test]
fn remembering_a_request_costs_no_read_and_no_write_of_its_own() {
    let store = Counting::default();
    Machine::open(&store).unwrap().apply(&[puts(1, &["/a"], None)]).unwrap();
    let client = quorate_proto::ClientId::new(1).unwrap();
    let request = RequestId { client, sequence: 1, lowest_unacknowledged: 1, seen_index: 1 };
    opened(&store).apply(&[puts(2, &["/a"], Some(request))]).unwrap();
    assert_eq!(store.counted(), [1, 0, 1, 4]);
}

#[test]
fn a_new_child_of_a_directory_touches_that_directory_alone() {
    let store = Counting::default();
    Machine::open(&store).unwrap().apply(&[puts(1, &["/a/b/c"], None)]).unwrap();
    let mut machine = opened(&store);
    machine.apply(&[puts(2, &["/a/b/d"], None)]).unwrap();
    // Reads: metadata, child entry, directory. Writes: those of an overwrite, child entry, directory.
    assert_eq!(store.counted(), [3, 0, 1, 4 + 2]);
    machine.apply(&[puts(3, &["/a/b/e"], None)]).unwrap();
    assert_eq!(store.counted(), [2, 0, 1, 4 + 2], "the cache has the directory");
}

#[test]
fn plain_keys_cost_the_same_with_nodes() {
    let counted = |version| {
        let store = Counting::default();
        let delete = |key: &str| Command::Delete(Delete::new(Span::Key(put(key).key)));
        let entries = [
            entry(1, None, [Command::SetStateVersion(version)].into_iter()),
            puts(2, &["/keep", "/a/b/c", "/a/b/d", "plain"], None),
            puts(3, &["/a/b/c", "/a/b/e"], None),
            entry(4, None, ["/a/b/c", "/a/b/d", "/a/b/e", "plain"].map(delete).into_iter()),
        ];
        entries.map(|entry| {
            opened(&store).apply(&[entry]).unwrap();
            store.counted()
        })
    };
    assert_eq!(counted(5), counted(4));
}

#[test]
fn a_session_reads_its_lease_and_a_parent_once_and_a_cached_node_needs_no_store() {
    let store = Counting::default();
    let (lease, key) = (LeaseId::new(1).unwrap(), |path: &str| put(path).key);
    let nodes = |index, step| {
        let session = Some(Claim { lease, holder: Claim::FIRST_HOLDER });
        let nodes = Nodes { root: key("/"), session, identities: CallerIdentities::default(), steps: vec![step] };
        entry(index, None, [Command::Nodes(nodes)].into_iter())
    };
    let create = |index, path| nodes(index, Step::Create(Create::new(key(path), Some(Bytes::new()))));
    let grant = Command::LeaseClaim(LeaseClaim::Grant { lease, ttl_ms: 5000, secret: LeaseSecret([0; 32]) });
    let first = entry(1, None, [Command::SetStateVersion(5), grant].into_iter());
    Machine::open(&store).unwrap().apply(&[first, create(2, "/a"), create(3, "/a/b")]).unwrap();
    let mut machine = opened(&store);
    machine.apply(&[create(4, "/a/c")]).unwrap();
    store.counted();
    machine.apply(&[create(5, "/a/d")]).unwrap();
    assert_eq!(store.counted(), [2, 0, 1, 4 + 2], "as much as a put of a new key");

    let mut read_cache = ReadCache::new(&machine, 1 << 20);
    let read = |cache: &ReadCache, path| {
        View::of_read_cache(cache.clone(), Pinned::cached(&store, cache)).node(&key(path)).unwrap()
    };
    // A new node costs one lookup, for its value. An older one costs three after a restart, and a missing one costs one.
    for (path, gets) in [("/a/d", 1), ("/a/d", 0), ("/a/b", 3), ("/a/b", 0), ("/none", 1), ("/none", 0)] {
        assert_eq!((read(&read_cache, path).is_none(), store.counted()), (path == "/none", [gets, 0, 0, 0]), "{path}");
    }
    let set = Step::Set { path: key("/a/d"), data: Some(Bytes::from("new")), version: None };
    let applied = machine.apply(&[nodes(6, set)]).unwrap();
    assert_eq!(store.counted(), [0, 0, 1, 4], "as much as an overwrite");
    read_cache.follow(&machine, &applied);
    let node = read(&read_cache, "/a/d").unwrap();
    assert_eq!((node.data.unwrap(), store.counted()), (Bytes::from("new"), [0; 4]));
}

#[test]
fn rights_are_checked_in_memory() {
    let store = Counting::default();
    let (user, role) = (|| "a".to_owned(), || "r".to_owned());
    let right = Right::Keys { span: Span::Subtree(Path::new("/a").unwrap()), access: Access::ReadWrite };
    let root = || ROOT.to_owned();
    let changes = [
        AccountChange::RoleAdd { name: role() },
        AccountChange::RoleGrant { name: role(), right },
        AccountChange::UserAdd { name: user(), password: None },
        AccountChange::UserGrantRole { name: user(), role: role() },
        AccountChange::UserAdd { name: root(), password: None },
        AccountChange::UserGrantRole { name: root(), role: root() },
        AccountChange::Enable,
    ];
    let commands = std::iter::once(Command::SetStateVersion(3)).chain(changes.map(Command::Accounts));
    let mut machine = Machine::open(&store).unwrap();
    machine.apply(&[puts(1, &["/a/b"], None), entry(2, None, commands)]).unwrap();
    let mut machine = opened(&store);
    let mut sent_by_user = puts(3, &["/a/b"], None);
    let Payload::Batch(batch) = &mut sent_by_user.payload else { unreachable!() };
    batch.commands[0].principal = Principal::user(user(), u64::MAX);
    let applied = machine.apply(&[sent_by_user]).unwrap();
    assert!(applied[0].outcomes[0].result.is_ok(), "{applied:?}");
    assert_eq!(store.counted(), [1, 0, 1, 4], "as without access control");
}

/// Puts a contender key below `lock/` if there is none, like a lock.
fn acquire(key: &str) -> Command {
    let span = Span::Range { start: Bytes::from("lock/"), end: Some(Bytes::from("lock0")) };
    let target = Target::Exists(true);
    let nobody = Compare { span, empty_as_missing: false, relation: Relation::NotEqual, target };
    Command::Txn(Txn { compares: vec![nobody], then: vec![TxnOp::Put(put(key))], otherwise: Vec::new() })
}

fn release(key: &str) -> Command {
    Command::Delete(Delete { expect: Expect::Present, ..Delete::new(Span::Key(Key::new(key.to_owned()).unwrap())) })
}

#[test]
fn an_empty_queue_of_a_lock_is_found_in_the_cache() {
    let store = Counting::default();
    let mut machine = Machine::open(&store).unwrap();
    machine.apply(&[puts(1, &["a", "z"], None)]).unwrap();
    store.counted();
    let mut cursors = Vec::new();
    for index in 2..12 {
        let key = format!("lock/{}", index / 2);
        let command = if index % 2 == 0 { acquire(&key) } else { release(&key) };
        let applied = machine.apply(&[entry(index, None, std::iter::once(command))]).unwrap();
        assert!(applied[0].outcomes[0].result.is_ok() && applied[0].changes.revisions.len() == 1, "{applied:?}");
        cursors.push(store.counted()[1]);
    }
    assert_eq!(cursors, [1, 0, 1, 0, 0, 0, 0, 0, 0, 0]);
}

#[test]
fn a_missing_lease_id_is_found_in_the_cache() {
    let store = Counting::default();
    let grant = |lease| Command::LeaseGrant { lease: LeaseId::new(lease).unwrap(), ttl_ms: 5000 };
    let grants = |index, leases: std::ops::Range<i64>| entry(index, None, leases.map(grant));
    Machine::open(&store).unwrap().apply(&[grants(1, 1..3)]).unwrap();
    let mut machine = opened(&store);
    let applied = machine.apply(&[grants(2, 2..5)]).unwrap();
    let granted: Vec<_> = applied[0].outcomes.iter().map(|outcome| outcome.result.is_ok()).collect();
    assert_eq!(granted, [false, true, true]);
    // One read for the lease that exists. Writes: two leases and the head.
    assert_eq!(store.counted(), [1, 0, 1, 2 + 1]);
}

#[test]
fn a_get_is_two_reads_and_a_view_one() {
    let store = Counting::default();
    Machine::open(&store).unwrap().apply(&[puts(1, &["/a"], None)]).unwrap();
    store.counted();
    let view = View::new(&store).unwrap();
    assert_eq!(store.counted(), [1, 0, 0, 0]);
    view.get(&Key::new("/a").unwrap(), None).unwrap().unwrap();
    assert_eq!(store.counted(), [2, 0, 0, 0]);
}

/// A store whose cursors count their steps.
#[derive(Default)]
struct Stepping {
    store: MemoryStore,
    steps: AtomicUsize,
    counts: RangeCounts,
}

struct SteppingCursor<'s>(MemoryCursor, &'s AtomicUsize);

impl Read for Stepping {
    type Cursor<'a> = SteppingCursor<'a>;

    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        self.store.get(key)
    }

    fn cursor(&self, range: KeyRange, fill_cache: bool) -> SteppingCursor<'_> {
        SteppingCursor(self.store.cursor(range, fill_cache), &self.steps)
    }

    fn counts(&self) -> Option<&RangeCounts> {
        Some(&self.counts)
    }
}

impl Cursor for SteppingCursor<'_> {
    fn seek(&mut self, key: &[u8]) {
        self.1.fetch_add(1, Ordering::Relaxed);
        self.0.seek(key);
    }

    fn seek_for_prev(&mut self, key: &[u8]) {
        self.1.fetch_add(1, Ordering::Relaxed);
        self.0.seek_for_prev(key);
    }

    fn next(&mut self) {
        self.1.fetch_add(1, Ordering::Relaxed);
        self.0.next();
    }

    fn prev(&mut self) {
        self.1.fetch_add(1, Ordering::Relaxed);
        self.0.prev();
    }

    fn entry(&self) -> Option<(&[u8], &[u8])> {
        self.0.entry()
    }

    fn status(&self) -> Result<(), StoreError> {
        self.0.status()
    }
}

impl Stepping {
    /// Reads a page of 100 keys. Returns the number of keys from its start on, and whether the cursor made few steps.
    fn page(&self, from: u64, revision: Option<Revision>, descending: bool) -> (u64, bool) {
        let span = Span::Range { start: Bytes::from(format!("k{from:05}")), end: None };
        let query = RangeQuery { limit: Some(100), count_all: true, revision, descending, ..RangeQuery::all(span) };
        self.steps.store(0, Ordering::Relaxed);
        let page = View::new(self).unwrap().range(&query).unwrap();
        assert_eq!(page.kvs.len(), 100);
        (page.count, self.steps.load(Ordering::Relaxed) < 500)
    }
}

/// The etcd API reports with each page how many keys the range has. When each page counted them all, the first 100 of
/// 10 000 overwritten keys took 12 ms, and the first 100 of 5 million keys took a second.
#[test]
fn a_page_costs_what_it_holds_whatever_the_size_and_history_of_its_range() {
    let store = Stepping::default();
    let mut machine = Machine::open(&store.store).unwrap();
    let mut index = 0;
    let mut apply = |commands: Vec<Command>| {
        index += 1;
        machine.apply(&[entry(index, None, commands.into_iter())]).unwrap();
        machine.revision()
    };
    let mut listed = Revision::ZERO;
    for _ in 0..=20 {
        listed = apply((0..2_000).map(|n| Command::Put(put(&format!("k{n:05}")))).collect());
    }
    assert_eq!(store.page(0, None, false), (2_000, false), "they are counted once");
    assert_eq!(store.page(0, None, false), (2_000, true));
    assert_eq!(store.page(100, Some(listed), false), (1_900, true), "the next page");
    for n in 0..10 {
        apply(vec![Command::Put(put(&format!("l{n}"))), release(&format!("k{:05}", 250 + n))]);
    }
    assert_eq!(store.page(200, Some(listed), false), (1_800, true), "a list stays at its revision");
    assert_eq!(store.page(300, None, false), (1_710, true), "a list that does not");
    assert_eq!(store.page(0, None, false), (2_000, true));
    assert_eq!(store.page(0, None, true), (2_000, true), "from the last key on");
}
