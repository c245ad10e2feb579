//! Watches with a history in memory: the change from history to live, slow readers, marks, and ends.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use quorate_base::error::{ConsensusError, Happened, RequestError};
use quorate_base::runtime::tasks::Tasks;
use quorate_consensus::shares::Party;
use quorate_proto::{Key, Revision};
use quorate_state::accounts::AuthStatus;
use quorate_state::outcome::{AccessError, Change, ChangeKind, Changes, KeyValue, Meta, Rejection, RevisionChanges};
use quorate_state::view::ReadError;
use tokio::time::{Instant, timeout};

use super::catch_up::{Chunk, History, PreviousSink};
use super::hub::Hub;
use super::interest::{Interest, Scope};
use super::notice::{MatchedRevision, OnContactLoss, WatchNotice, WatchOver, WatchSpec};
use super::room::StreamRoom;
use super::session::WatchSession;
use super::watcher::{Mailbox, PENDING_MAX, Watcher};
use crate::access::budget::{Budget, SMALL_BYTES};

fn meta(revision: i64) -> Meta {
    let revision = Revision(revision);
    Meta { create_revision: revision, mod_revision: revision, version: 1, lease: None, created_ms: 0, modified_ms: 0 }
}

fn change(revision: i64, key: &str, value: &str, previous: i64) -> Change {
    let create_revision = Revision(if previous > 0 { previous } else { revision });
    Change {
        kind: ChangeKind::Put {
            meta: Meta { create_revision, ..meta(revision) },
            value: Bytes::from(value.to_owned()),
        },
        key: Key::new(key.to_owned()).unwrap(),
        previous: Revision(previous),
    }
}

pub fn put(revision: i64, key: &str, value: &str, previous: i64) -> RevisionChanges {
    RevisionChanges { revision: Revision(revision), changes: vec![change(revision, key, value, previous)] }
}

/// Many puts in one transaction: `/k/0`, `/k/1`, …
pub fn puts(revision: i64, count: u32, value: &str) -> RevisionChanges {
    let changes = (0..count).map(|at| change(revision, &format!("/k/{at}"), value, 0)).collect();
    RevisionChanges { revision: Revision(revision), changes }
}

pub fn watcher_of(id: u64, scope: Scope) -> Arc<Watcher> {
    let interest = Interest { scope, puts: true, deletes: true };
    Arc::new(Watcher::new(id, id, interest, Arc::new(Mailbox::default())))
}

pub fn watcher_of_range(id: u64, start: Bytes, end: Option<Bytes>) -> Arc<Watcher> {
    watcher_of(id, Scope::Range { start, end })
}

/// Keeps all published revisions. A chunk covers at most `step` of them.
struct MemoryHistory {
    revisions: Mutex<Vec<RevisionChanges>>,
    compacted: AtomicI64,
    step: usize,
    first: i64,
    /// The state of access control, and a key that the client may not read.
    rights: Mutex<(AuthStatus, Option<Key>)>,
}

impl MemoryHistory {
    fn newest(&self) -> i64 {
        self.first + i64::try_from(self.revisions.lock().len()).unwrap() - 1
    }
}

impl History for MemoryHistory {
    fn may_watch(&self, scope: &Scope) -> Result<AuthStatus, RequestError> {
        let (auth, hidden) = self.rights.lock().clone();
        if hidden.is_some_and(|key| scope.holds(&key)) { Err(Rejection::from(denied()).into()) } else { Ok(auth) }
    }

    fn chunk(&self, from: Revision, interest: &Interest, _bytes_max: usize) -> Result<Chunk, RequestError> {
        self.may_watch(&interest.scope)?;
        let compacted = Revision(self.compacted.load(Ordering::SeqCst));
        if from < compacted {
            return Err(ReadError::Compacted { asked: from, compacted }.into());
        }
        let revisions = self.revisions.lock();
        let skip = usize::try_from(from.get() - self.first).unwrap();
        let read: Vec<RevisionChanges> = revisions.iter().skip(skip).take(self.step).cloned().collect();
        let next = read.last().map_or(from, |last| last.revision.next());
        let wanted = read.into_iter().filter_map(|mut revision| {
            revision.changes.retain(|change| interest.scope.holds(&change.key));
            (!revision.changes.is_empty()).then_some(revision)
        });
        Ok(Chunk { revisions: wanted.collect(), next })
    }

    /// The previous values below `/large` have 1 MiB.
    fn previous(
        &self,
        wanted: &[(Key, Revision)],
        _changed: Revision,
        found: PreviousSink<'_>,
    ) -> Result<(), ReadError> {
        for (key, revision) in wanted {
            let is_large = key.as_bytes().starts_with(b"/large");
            let value = if is_large { "v".repeat(1 << 20) } else { format!("before {revision}") }.into();
            found((revision.get() > 0).then(|| KeyValue { key: key.clone(), value, meta: meta(revision.get()) }));
        }
        Ok(())
    }

    fn is_configuration(&self, _: &quorate_state::outcome::Change, _: Revision) -> Result<bool, ReadError> {
        Ok(false)
    }

    fn reached(&self, revision: Revision, _deadline: Instant) -> BoxFuture<'static, Result<(), ConsensusError>> {
        let reached = self.newest() >= revision.get();
        Box::pin(async move {
            if reached {
                Ok(())
            } else {
                Err(ConsensusError::Deadline { waiting_for: "a revision", happened: Happened::No })
            }
        })
    }
}

fn denied() -> AccessError {
    AccessError::Denied("the client may not read the key".into())
}

struct World {
    hub: Arc<Hub>,
    history: Arc<MemoryHistory>,
}

impl World {
    /// The store is at revision 10.
    fn new(window_bytes_max: usize, step: usize) -> Self {
        let hub = Arc::new(Hub::new(window_bytes_max));
        hub.begin(Revision(10));
        let (revisions, rights) = Default::default();
        let history = MemoryHistory { revisions, compacted: AtomicI64::new(1), step, first: 11, rights };
        Self { hub, history: Arc::new(history) }
    }

    fn publish(&self, revision: RevisionChanges) {
        self.history.revisions.lock().push(revision.clone());
        self.hub.publish(Changes { log_index: 0, revisions: vec![revision] });
    }

    fn put(&self, key: &str, previous: i64) {
        self.publish(put(self.history.newest() + 1, key, "v", previous));
    }

    /// Takes the right to read a key in the store. Returns what the hub learns next.
    fn hide(&self, key: &str) -> AuthStatus {
        let mut rights = self.history.rights.lock();
        rights.0.revision += 1;
        rights.1 = Some(Key::new(key.to_owned()).unwrap());
        rights.0
    }

    fn session(&self) -> WatchSession {
        let history = Arc::clone(&self.history) as Arc<dyn History>;
        WatchSession::new(Arc::clone(&self.hub), history, OnContactLoss::End, Tasks::default())
    }
}

fn spec(scope: Scope, start: i64) -> WatchSpec {
    WatchSpec::new(scope, (start > 0).then_some(Revision(start)))
}

fn all() -> Scope {
    Scope::Range { start: Bytes::new(), end: None }
}

async fn next(session: &mut WatchSession) -> WatchNotice {
    timeout(Duration::from_secs(20), session.next()).await.expect("a notice comes")
}

fn quiet(session: &mut WatchSession) {
    assert!(session.next().now_or_never().is_none(), "nothing is to come");
}

async fn created(session: &mut WatchSession) -> i64 {
    match next(session).await {
        WatchNotice::Created { revision, .. } => revision.get(),
        other => panic!("{other:?}"),
    }
}

/// Revisions of the next events.
async fn events(session: &mut WatchSession) -> Vec<i64> {
    match next(session).await {
        WatchNotice::Events { items, .. } => items.iter().map(|picked| picked.item.revision.get()).collect(),
        other => panic!("{other:?}"),
    }
}

fn refused() -> WatchOver {
    WatchOver::Refused(denied())
}

async fn ended(session: &mut WatchSession) -> WatchOver {
    match next(session).await {
        WatchNotice::Ended { over, .. } => over,
        other => panic!("{other:?}"),
    }
}

#[tokio::test]
async fn a_live_watch_gets_only_matching_changes() {
    let world = World::new(1 << 20, 100);
    let mut session = world.session();
    session.create(1, spec(Scope::Key(Key::new("/a").unwrap()), 0));
    session.create(2, spec(Scope::Children("/d".into()), 0));
    assert_eq!((created(&mut session).await, created(&mut session).await), (10, 10));
    world.put("/a", 0);
    world.put("/b", 0);
    world.put("/d/x", 0);
    world.put("/d/x/y", 0);
    world.put("/a", 11);
    assert_eq!(events(&mut session).await, [11, 15]);
    assert_eq!(events(&mut session).await, [13]);
    quiet(&mut session);
    assert!(session.cancel(1) && !session.cancel(7));
    assert_eq!(ended(&mut session).await, WatchOver::Cancelled);
    world.put("/a", 15);
    quiet(&mut session);
    assert_eq!(world.hub.watches(), 1);
    drop(session);
    assert_eq!(world.hub.watches(), 0);
}

#[tokio::test]
async fn a_live_watch_gets_no_change_from_after_the_end_of_the_right() {
    let world = World::new(1 << 20, 100);
    let mut session = world.session();
    session.create(1, spec(Scope::Key(Key::new("/a").unwrap()), 0));
    session.create(2, spec(all(), 0));
    session.create(3, spec(Scope::Key(Key::new("/b").unwrap()), 0));
    for _ in 0..3 {
        created(&mut session).await;
    }
    world.put("/b", 0);
    assert_eq!((events(&mut session).await, events(&mut session).await), (vec![11], vec![11]));
    world.hub.accounts_changed(world.hide("/a"));
    world.put("/a", 0);
    world.put("/b", 11);
    assert_eq!((ended(&mut session).await, ended(&mut session).await), (refused(), refused()));
    assert_eq!(events(&mut session).await, [13]);
    world.put("/a", 12);
    quiet(&mut session);
    assert_eq!(world.hub.watches(), 1);
}

#[tokio::test(start_paused = true)]
async fn watches_end_with_the_credentials_of_their_client() {
    let world = World::new(1 << 20, 100);
    let mut session = world.session().until(Some(Instant::now() + Duration::from_secs(5)));
    session.create(1, spec(all(), 0));
    created(&mut session).await;
    quiet(&mut session);
    assert_eq!(ended(&mut session).await, WatchOver::Refused(AccessError::TokenEnded));
    session.create(1, spec(all(), 0));
    assert_eq!(ended(&mut session).await, WatchOver::Refused(AccessError::TokenEnded), "it is not created");
}

#[tokio::test]
async fn a_watch_without_the_right_ends_at_once_even_if_nothing_matches_it() {
    let world = World::new(1 << 20, 100);
    let mut session = world.session();
    let watch = || spec(Scope::Subtree("/a".into()), 0);
    session.create(1, watch());
    created(&mut session).await;
    quiet(&mut session);
    world.hub.accounts_changed(world.hide("/a/b"));
    assert_eq!(ended(&mut session).await, refused());
    session.create(1, watch());
    assert_eq!(ended(&mut session).await, refused(), "it is not created");
}

/// The store is ahead of the hub, which does not know yet that the right has ended.
#[tokio::test]
async fn a_watch_that_reads_history_is_checked_with_each_chunk() {
    let world = World::new(2000, 7);
    (0..100).for_each(|_| world.put("/a", 0));
    let mut session = world.session();
    session.create(1, spec(all(), 11));
    created(&mut session).await;
    assert_eq!(events(&mut session).await, (11..=17).collect::<Vec<i64>>());
    world.hide("/a");
    assert_eq!(ended(&mut session).await, refused());
}

#[tokio::test]
async fn watch_joint_history_in_chunks_then_live_without_gap_or_repeat() {
    let world = World::new(4000, 7);
    (0..100).for_each(|_| world.put("/a", 0));
    let mut session = world.session();
    session.create(1, spec(all(), 20));
    assert_eq!(created(&mut session).await, 110);
    let mut seen = Vec::new();
    while seen.len() < 91 {
        seen.extend(events(&mut session).await);
        if seen.len() == 28 {
            world.put("/a", 0);
        }
    }
    world.put("/a", 0);
    while seen.len() < 93 {
        seen.extend(events(&mut session).await);
    }
    assert_eq!(seen, (20..=112).collect::<Vec<i64>>());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn watch_joint_under_a_publisher_that_does_not_wait() {
    const LAST: i64 = 30_010;
    let world = Arc::new(World::new(200 * 200, 500));
    let publisher = Arc::clone(&world);
    let thread = std::thread::spawn(move || {
        while publisher.history.newest() < LAST {
            publisher.put(if publisher.history.newest() % 3 == 0 { "/a" } else { "/b" }, 0);
        }
    });
    let mut readers = tokio::task::JoinSet::new();
    for reader in 0..4 {
        let world = Arc::clone(&world);
        readers.spawn(async move {
            let mut session = world.session();
            session.create(1, spec(all(), 11));
            session.create(2, spec(Scope::Key(Key::new("/a").unwrap()), 11 + reader));
            let mut seen = [Vec::new(), Vec::new()];
            while seen[0].last() != Some(&LAST) {
                match next(&mut session).await {
                    WatchNotice::Events { tag, items } => {
                        let revisions = items.iter().map(|picked| picked.item.revision.get());
                        seen[usize::try_from(tag).unwrap() - 1].extend(revisions);
                    }
                    WatchNotice::Created { .. } => {}
                    other => panic!("{other:?}"),
                }
                if reader == 0 {
                    // This reader is slow, so the window moves past it again and again.
                    tokio::time::sleep(Duration::from_millis(1)).await;
                }
            }
            assert!(seen[0].iter().copied().eq(11..=LAST), "every revision once, in order");
            let wanted: Vec<i64> = (11 + reader..=LAST).filter(|revision| (revision - 1) % 3 == 0).collect();
            assert!(wanted.starts_with(&seen[1]), "every match once, in order");
        });
    }
    while let Some(done) = readers.join_next().await {
        done.unwrap();
    }
    thread.join().unwrap();
}

#[tokio::test]
async fn a_slow_watch_falls_out_of_the_window_and_reads_history() {
    let world = World::new(2000, 1000);
    let mut session = world.session();
    session.create(1, spec(all(), 0));
    created(&mut session).await;
    (0..200).for_each(|_| world.put("/a", 0));
    let mut seen = Vec::new();
    while seen.len() < 200 {
        seen.extend(events(&mut session).await);
    }
    assert_eq!(seen, (11..=210).collect::<Vec<i64>>());
    world.put("/a", 0);
    assert_eq!(events(&mut session).await, [211]);
}

#[tokio::test]
async fn a_slow_watch_has_a_bounded_number_of_pending_changes() {
    let world = World::new(64 << 20, 100_000);
    let mut session = world.session();
    session.create(1, spec(all(), 0));
    created(&mut session).await;
    let count = PENDING_MAX + 100;
    (0..count).for_each(|_| world.put("/a", 0));
    let mut seen = Vec::new();
    while seen.len() < count {
        seen.extend(events(&mut session).await);
    }
    assert!(seen.iter().copied().eq(11..11 + i64::try_from(count).unwrap()));
}

#[tokio::test]
async fn a_transaction_with_more_changes_than_may_be_pending_is_delivered_whole() {
    let world = World::new(64 << 20, 10);
    let mut session = world.session();
    session.create(1, spec(all(), 0));
    created(&mut session).await;
    world.publish(puts(11, 10_000, "v"));
    match next(&mut session).await {
        WatchNotice::Events { items, .. } => {
            assert_eq!(items.iter().map(|picked| picked.changes.len()).collect::<Vec<_>>(), [10_000]);
        }
        other => panic!("{other:?}"),
    }
    world.put("/a", 0);
    assert_eq!(events(&mut session).await, [12]);
}

#[tokio::test]
async fn a_start_below_the_compact_revision_is_refused_and_at_it_is_allowed() {
    let world = World::new(1 << 20, 100);
    (0..10).for_each(|_| world.put("/a", 0));
    world.history.compacted.store(15, Ordering::SeqCst);
    let mut session = world.session();
    session.create(1, spec(all(), 14));
    created(&mut session).await;
    assert_eq!(ended(&mut session).await, WatchOver::Compacted { compacted: Revision(15) });
    session.create(1, spec(all(), 15));
    created(&mut session).await;
    assert_eq!(events(&mut session).await, (15..=20).collect::<Vec<i64>>());
}

#[tokio::test]
async fn a_watch_with_a_future_start_gets_nothing_older() {
    let world = World::new(1 << 20, 100);
    let mut session = world.session();
    session.create(1, spec(all(), 13));
    assert_eq!(created(&mut session).await, 10);
    world.put("/a", 0);
    world.put("/a", 0);
    quiet(&mut session);
    world.put("/a", 0);
    assert_eq!(events(&mut session).await, [13]);
}

#[tokio::test]
async fn a_mark_never_overtakes_an_event() {
    let world = World::new(1 << 20, 3);
    let mut session = world.session();
    (0..9).for_each(|_| world.put("/a", 0));
    session.create(1, spec(all(), 11));
    created(&mut session).await;
    session.ask_marks();
    let mut covered = 10;
    loop {
        match next(&mut session).await {
            WatchNotice::Events { items, .. } => covered = items.last().unwrap().item.revision.get(),
            WatchNotice::Mark { revision, .. } => {
                assert_eq!((revision.get(), covered), (19, 19));
                break;
            }
            other => panic!("{other:?}"),
        }
    }
    session.create(2, spec(Scope::Key(Key::new("/z").unwrap()), 0));
    created(&mut session).await;
    world.put("/b", 0);
    session.ask_marks();
    assert_eq!(events(&mut session).await, [20]);
    for _ in 0..2 {
        assert!(matches!(next(&mut session).await, WatchNotice::Mark { revision: Revision(20), .. }));
    }
}

#[tokio::test(start_paused = true)]
async fn marks_come_by_time_while_nothing_matches() {
    let world = World::new(1 << 20, 100);
    let mut session = world.session();
    let interval = Some(Duration::from_millis(500));
    session.create(1, WatchSpec { progress_interval: interval, ..spec(Scope::Subtree("/x".into()), 0) });
    created(&mut session).await;
    world.put("/a", 0);
    let began = Instant::now();
    assert!(matches!(next(&mut session).await, WatchNotice::Mark { revision: Revision(11), .. }));
    assert_eq!(began.elapsed(), Duration::from_millis(500));
}

#[tokio::test]
async fn previous_values_are_delivered_and_filters_apply() {
    let world = World::new(1 << 20, 100);
    let mut session = world.session();
    session.create(1, WatchSpec { previous_values: true, ..spec(all(), 0) });
    created(&mut session).await;
    world.put("/a", 0);
    world.put("/a", 11);
    match next(&mut session).await {
        WatchNotice::Events { items, .. } => {
            let previous: Vec<_> = items.iter().flat_map(|picked| &picked.previous).collect();
            assert!(previous[0].is_none());
            assert_eq!(previous[1].as_ref().unwrap().value, "before 11");
        }
        other => panic!("{other:?}"),
    }
    let mut deletes = spec(all(), 11);
    deletes.interest.puts = false;
    session.create(2, deletes);
    created(&mut session).await;
    session.ask_marks();
    for _ in 0..2 {
        assert!(matches!(next(&mut session).await, WatchNotice::Mark { .. }), "puts are not wanted");
    }
}

#[tokio::test]
async fn snapshots_a_watch_goes_on_from_history_after_an_install() {
    let world = World::new(1 << 20, 100);
    let mut session = world.session();
    session.create(1, spec(all(), 0));
    session.create(2, spec(Scope::Key(Key::new("/never").unwrap()), 0));
    created(&mut session).await;
    created(&mut session).await;
    world.put("/a", 0);
    assert_eq!(events(&mut session).await, [11]);
    world.history.revisions.lock().extend((12..=30).map(|revision| put(revision, "/a", "v", 0)));
    world.hub.replace(Revision(30));
    assert_eq!(events(&mut session).await, (12..=30).collect::<Vec<i64>>());
    world.put("/a", 0);
    assert_eq!(events(&mut session).await, [31]);
}

#[tokio::test]
async fn snapshots_a_watch_behind_the_new_mark_is_ended_as_compacted() {
    let world = World::new(1 << 20, 100);
    let mut session = world.session();
    session.create(1, spec(all(), 0));
    created(&mut session).await;
    world.history.revisions.lock().extend((11..=30).map(|revision| put(revision, "/a", "v", 0)));
    world.history.compacted.store(20, Ordering::SeqCst);
    world.hub.replace(Revision(30));
    assert_eq!(ended(&mut session).await, WatchOver::Compacted { compacted: Revision(20) });
}

#[tokio::test]
async fn watches_end_when_contact_with_the_leader_is_lost() {
    let world = World::new(1 << 20, 100);
    let mut session = world.session();
    session.create(1, spec(all(), 0));
    created(&mut session).await;
    world.hub.set_contact_lost(true);
    assert!(matches!(ended(&mut session).await, WatchOver::Unavailable(_)));
    session.create(2, spec(all(), 0));
    assert!(matches!(ended(&mut session).await, WatchOver::Unavailable(_)));
    world.hub.set_contact_lost(false);
    session.create(3, spec(all(), 0));
    created(&mut session).await;
}

#[tokio::test]
async fn a_watch_waits_for_its_min_revision() {
    let world = World::new(1 << 20, 100);
    let mut session = world.session();
    let min_revision = Some((Revision(12), Instant::now()));
    session.create(1, WatchSpec { min_revision, ..spec(all(), 0) });
    assert!(matches!(ended(&mut session).await, WatchOver::Unavailable(_)));
    world.put("/a", 0);
    world.put("/a", 0);
    session.create(1, WatchSpec { min_revision, ..spec(all(), 0) });
    assert_eq!(created(&mut session).await, 12);
}

#[tokio::test]
async fn revisions_that_the_store_had_when_the_hub_began_are_skipped() {
    let hub = Hub::new(1 << 20);
    hub.begin(Revision(10));
    hub.publish(Changes { log_index: 5, revisions: vec![put(10, "/a", "v", 0)] });
    hub.publish(Changes { log_index: 6, revisions: vec![put(11, "/a", "v", 0)] });
    assert_eq!(hub.revision(), Revision(11));
    let late = Hub::new(1 << 20);
    late.publish(Changes { log_index: 5, revisions: vec![put(8, "/a", "v", 0)] });
    late.begin(Revision(9));
    assert_eq!(late.revision(), Revision(8), "the hub has begun by itself");
}

async fn session_mark(session: &mut WatchSession) -> i64 {
    match next(session).await {
        WatchNotice::SessionMark { revision } => revision.get(),
        other => panic!("{other:?}"),
    }
}

#[tokio::test]
async fn a_session_mark_comes_when_all_watches_have_delivered_everything() {
    let world = World::new(1 << 20, 100);
    let mut session = world.session();
    session.ask_session_mark();
    quiet(&mut session);
    session.create(1, spec(all(), 0));
    session.create(2, WatchSpec { previous_values: true, ..spec(Scope::Key(Key::new("/a").unwrap()), 0) });
    assert_eq!((created(&mut session).await, created(&mut session).await), (10, 10));
    session.ask_session_mark();
    assert_eq!(session_mark(&mut session).await, 10);
    world.put("/a", 5);
    world.put("/b", 0);
    session.ask_session_mark();
    session.ask_session_mark();
    // Both watches deliver their pending changes first, with previous values. Then each request gets its mark.
    assert_eq!(events(&mut session).await, [11, 12]);
    assert_eq!(events(&mut session).await, [11]);
    assert_eq!((session_mark(&mut session).await, session_mark(&mut session).await), (12, 12));
    quiet(&mut session);
}

#[tokio::test]
async fn no_session_mark_comes_while_a_watch_reads_history() {
    let world = World::new(1 << 20, 1);
    world.put("/a", 0);
    world.put("/a", 11);
    let mut session = world.session();
    session.create(1, spec(all(), 0));
    assert_eq!(created(&mut session).await, 12);
    session.create(2, spec(all(), 11));
    session.ask_session_mark();
    assert_eq!(created(&mut session).await, 12);
    assert_eq!(events(&mut session).await, [11]);
    assert_eq!(events(&mut session).await, [12]);
    quiet(&mut session);
    session.ask_session_mark();
    assert_eq!(session_mark(&mut session).await, 12);
}

#[tokio::test]
async fn a_watch_can_outlive_the_loss_of_contact() {
    let world = World::new(1 << 20, 100);
    let history = Arc::clone(&world.history) as Arc<dyn History>;
    let mut session = WatchSession::new(Arc::clone(&world.hub), history, OnContactLoss::Wait, Tasks::default());
    session.create(1, spec(all(), 0));
    assert_eq!(created(&mut session).await, 10);
    world.hub.set_contact_lost(true);
    quiet(&mut session);
    world.put("/a", 0);
    assert_eq!(events(&mut session).await, [11]);
}

#[tokio::test]
async fn no_mark_is_before_the_first_revision_to_deliver() {
    let world = World::new(1 << 20, 100);
    let mut session = world.session();
    session.create(1, spec(all(), 13));
    assert_eq!(created(&mut session).await, 10);
    session.ask_marks();
    session.ask_session_mark();
    world.put("/a", 0);
    quiet(&mut session);
    world.put("/a", 11);
    // The next revision is the first one to deliver.
    session.ask_session_mark();
    assert_eq!(session_mark(&mut session).await, 12);
    world.put("/a", 12);
    assert_eq!(events(&mut session).await, [13]);
    match next(&mut session).await {
        WatchNotice::Mark { tag: 1, revision } => assert_eq!(revision, Revision(13)),
        other => panic!("{other:?}"),
    }
    quiet(&mut session);
}

/// The holder of a lock watches its contender without puts. A put with a new create revision ends its hold.
#[tokio::test]
async fn a_watch_without_puts_gets_a_key_that_was_created_again_as_a_delete() {
    // With the small window, the watch reads history.
    for window_bytes_max in [1 << 20, 1] {
        let world = World::new(window_bytes_max, 100);
        world.put("/a", 0);
        world.put("/a", 11);
        let mut again = puts(13, 2, "new");
        again.changes[1].previous = Revision(12);
        world.publish(again);
        world.put("/a", 12);
        let (mut session, mut deletes) = (world.session(), spec(all(), 11));
        deletes.interest.puts = false;
        session.create(1, deletes);
        created(&mut session).await;
        let WatchNotice::Events { items, .. } = next(&mut session).await else { panic!("no events") };
        let seen: Vec<_> = items.iter().flat_map(MatchedRevision::matching).cloned().collect();
        let (kind, key) = (ChangeKind::Delete { lease_ended: false }, Key::new("/k/1").unwrap());
        assert_eq!((items[0].item.revision.get(), seen), (13, vec![Change { kind, key, previous: Revision(12) }]));
    }
}

/// Each slow watcher kept its values, so a hundred of them tripled the memory of a member.
#[tokio::test]
async fn a_watch_without_room_keeps_only_its_position_and_misses_nothing() {
    for case in 0..16 {
        let [has_window, is_late, previous_values, is_txn] = [1, 2, 4, 8].map(|bit| case & bit != 0);
        let (world, budget) = (World::new(if has_window { 1 << 20 } else { 1 }, 2), Budget::new(1));
        let taken = budget.try_take(Party(2), 2).unwrap();
        let mut session = world.session().within(StreamRoom::new(budget.clone(), Party(1), None));
        let publish = || {
            for revision in 11..=15 {
                world.publish(puts(revision, 1 + u32::from(is_txn), &"v".repeat(SMALL_BYTES)));
            }
        };
        is_late.then(publish);
        session.create(1, WatchSpec { previous_values, ..spec(all(), 11) });
        created(&mut session).await;
        (!is_late).then(publish);
        while !budget.is_wanted() {
            quiet(&mut session);
            tokio::task::yield_now().await;
        }
        session.ask_marks();
        quiet(&mut session);
        drop(taken);
        let mut seen = Vec::new();
        while seen.len() < 5 {
            seen.extend(events(&mut session).await);
            assert!(budget.try_take(Party(1), 1).is_none(), "{case}: events have room until they are sent");
        }
        assert_eq!(seen, [11, 12, 13, 14, 15], "{case}");
        assert!(matches!(next(&mut session).await, WatchNotice::Mark { revision: Revision(15), .. }), "{case}");
        assert!(budget.try_take(Party(1), 1).is_some(), "{case}");
    }
}

#[tokio::test]
async fn a_new_large_value_counts_once_and_small_ones_never_wait() {
    let (world, budget) = (World::new(1 << 20, 100), Budget::new(1));
    let mut sessions =
        [1, 1, 2].map(|party| world.session().within(StreamRoom::new(budget.clone(), Party(party), None)));
    for (session, key) in sessions.iter_mut().zip(["/large", "/large", "/small"]) {
        session.create(1, spec(Scope::Key(Key::new(key).unwrap()), 0));
        created(session).await;
    }
    world.publish(put(11, "/large", &"v".repeat(SMALL_BYTES), 0));
    world.put("/small", 0);
    for (session, revision) in sessions.iter_mut().zip([11, 11, 12]) {
        assert_eq!(events(session).await, [revision]);
        assert!(budget.try_take(Party(3), 1).is_none());
    }
}

/// Each watch read all previous values of a large delete, and asked for room only then.
#[tokio::test]
async fn many_previous_values_are_only_counted_until_they_have_room() {
    let world = World::new(1 << 20, 100);
    let changes = (0..5).map(|n| change(11, &format!("/large/{n}"), "", 10)).collect();
    let revision = RevisionChanges { revision: Revision(11), changes };
    let item = Arc::new(super::Published::new(revision.clone()));
    let mut items = [MatchedRevision { item, changes: (0..5).collect(), previous: Vec::new() }];
    let bytes = super::catch_up::fill_previous(&*world.history, &mut items, 2 << 20).unwrap();
    assert_eq!((bytes, items[0].previous.len()), (5 << 20, 2));

    world.publish(revision);
    let mut session = world.session();
    session.create(1, WatchSpec { previous_values: true, ..spec(all(), 11) });
    created(&mut session).await;
    let WatchNotice::Events { items, .. } = next(&mut session).await else { panic!("these are no events") };
    assert_eq!(items[0].previous.iter().flatten().count(), 5);
}
