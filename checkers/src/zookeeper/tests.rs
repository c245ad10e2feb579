//! One session with a timeout of a second, against this log:
//!
//! | revision | 2 | 3 | 4 | 5 | 6 | 7 |
//! |---|---|---|---|---|---|---|
//! | change | `/p` = p | `/p/a` = one | `/p/a` = two | `/p/a` = three | `/p/b` = four | `/p/a` deleted |

use super::*;
use crate::history::{Change, ChangeLog, Input, Kv, Operation, Outcome, Response};

const ID: i64 = 9;
const NONE: [&str; 0] = [];

fn put(path: &str, value: &str, create_revision: i64, mod_revision: i64) -> Kv {
    let version = mod_revision - create_revision + 1;
    Kv { key: path.into(), value: value.into(), create_revision, mod_revision, version, lease: 0 }
}

/// The log of the table, and further puts.
fn history(more: &[Kv]) -> History {
    let a = |value, revision| put("/p/a", value, 3, revision);
    let puts = [put("/p", "p", 2, 2), a("one", 3), a("two", 4), a("three", 5), put("/p/b", "four", 6, 6)];
    let mut changes = Vec::from(puts.map(Change::Put));
    changes.push(Change::Delete { key: "/p/a".into(), revision: 7 });
    changes.extend(more.iter().cloned().map(Change::Put));
    History { log: Some(ChangeLog { from: 2, to: 7 + more.len() as i64, changes }), ..History::default() }
}

fn set(value: &str) -> Call {
    Call::Write(vec![Step::Set { path: "/p/a".into(), value: value.into(), version: None }])
}

fn read(read: Read, path: &str, watch: bool) -> Call {
    Call::Read { read, path: path.into(), watch }
}

fn get(watch: bool) -> Call {
    read(Read::Data, "/p/a", watch)
}

fn watch(kind: WatchKind, path: &str) -> Watch {
    Watch { kind, path: path.into() }
}

fn reply(request: usize, zxid: i64, shown: Shown) -> Message {
    Message::Reply(Reply { request, arrived: 200, zxid, shown })
}

fn done(request: usize, zxid: i64) -> Message {
    reply(request, zxid, Shown::Done)
}

fn data(request: usize, zxid: i64, value: &str) -> Message {
    reply(request, zxid, Shown::Node { value: Some(value.into()), modified: zxid })
}

fn event(zxid: i64, kind: EventKind, path: &str) -> Message {
    Message::Event(Event { zxid, kind, path: path.into() })
}

fn changed(zxid: i64) -> Message {
    event(zxid, EventKind::Changed, "/p/a")
}

fn connection(calls: &[Call], received: &[Message]) -> Connection {
    let requests = calls.iter().map(|call| Request { sent: 100, call: call.clone() }).collect();
    Connection { opened: 0, requests, received: received.to_vec() }
}

fn session(connections: &[Connection]) -> Session {
    Session { id: ID, timeout_ms: 1_000, connections: connections.to_vec(), expired: None, ended: Some(2_000_000) }
}

fn judge(session: Session, history: &History) -> Vec<&'static str> {
    check(&[session], history).into_iter().map(|violation| violation.rule).collect()
}

fn broken(calls: &[Call], received: &[Message]) -> Vec<&'static str> {
    judge(session(&[connection(calls, received)]), &history(&[]))
}

#[test]
fn replies_and_effects_come_in_the_order_of_the_requests() {
    assert_eq!(broken(&[set("two"), set("three")], &[done(0, 4), done(1, 5)]), NONE);
    assert_eq!(broken(&[Call::Sync, Call::Sync], &[done(1, 4), done(0, 4)]), [IN_ORDER]);
    assert_eq!(broken(&[set("three"), set("two")], &[]), [IN_ORDER], "the log shows it without replies");
    assert_eq!(broken(&[get(false), set("two")], &[data(0, 4, "two")]), [IN_ORDER], "a read sees a later write");
    assert!(broken(&[set("two"), get(false)], &[done(0, 4), data(1, 3, "one")]).contains(&IN_ORDER));
}

#[test]
fn a_write_is_skipped_only_if_it_can_fail() {
    assert_eq!(broken(&[set("two"), set("lost")], &[]), NONE);
    assert_eq!(broken(&[set("two"), set("lost"), set("three")], &[]), [IN_ORDER]);
    let stale = Call::Write(vec![Step::Set { path: "/p/a".into(), value: "lost".into(), version: Some(0) }]);
    assert_eq!(broken(&[set("two"), stale, set("three")], &[]), NONE);
}

#[test]
fn an_event_comes_before_the_reply_that_shows_its_change() {
    let calls = [get(true), set("two")];
    assert_eq!(broken(&calls, &[data(0, 3, "one"), changed(4), done(1, 4)]), NONE);
    assert_eq!(broken(&calls, &[data(0, 3, "one"), done(1, 4), changed(4)]), [EVENT_FIRST]);
    assert_eq!(broken(&[get(true), Call::Ping], &[data(0, 3, "one"), done(1, 4), changed(4)]), NONE);
}

#[test]
fn the_reply_that_sets_a_watch_comes_before_its_event() {
    assert_eq!(broken(&[get(true)], &[data(0, 3, "one"), changed(4)]), NONE);
    assert!(broken(&[get(true)], &[changed(4), data(0, 3, "one")]).contains(&REPLY_FIRST));
    assert_eq!(broken(&[get(false)], &[changed(4)]), [EVENTS], "no request sets this watch");
}

#[test]
fn an_older_connection_writes_nothing_after_a_resume() {
    let resumed = |zxid, value| {
        let newer = connection(&[get(false)], &[data(0, zxid, value)]);
        judge(session(&[connection(&[set("two")], &[]), Connection::default(), newer]), &history(&[]))
    };
    assert_eq!(resumed(4, "two"), NONE);
    assert_eq!(resumed(3, "one"), [FENCED]);
}

#[test]
fn a_session_never_reads_an_older_state() {
    let newer = connection(&[get(false)], &[data(0, 3, "one")]);
    let after = |older: Connection| judge(session(&[older, newer.clone()]), &history(&[]));
    assert_eq!(after(connection(&[get(true)], &[data(0, 3, "one")])), NONE);
    assert_eq!(after(connection(&[get(false)], &[data(0, 4, "two")])), [FORWARD]);
    assert_eq!(after(connection(&[get(true)], &[data(0, 3, "one"), changed(4)])), [FORWARD]);
}

#[test]
fn a_write_is_applied_once_and_whole_and_as_its_reply_says() {
    let twice = history(&[put("/p/a", "two", 8, 8)]);
    assert_eq!(judge(session(&[connection(&[set("two")], &[])]), &twice), [ONCE]);
    assert_eq!(broken(&[set("lost")], &[done(0, 4)]), [ONCE]);
    assert_eq!(broken(&[set("two")], &[reply(0, 4, Shown::Failed)]), [ONCE]);
    assert_eq!(broken(&[set("lost")], &[reply(0, 4, Shown::Failed)]), [ONCE], "it had no reason to fail");
    assert_eq!(broken(&[set("lost")], &[reply(0, 7, Shown::Failed)]), NONE);
    let delete = Step::Delete { path: "/p/a".into() };
    assert_eq!(broken(&[Call::Write(vec![delete.clone()])], &[done(0, 7)]), NONE);
    assert_eq!(broken(&[Call::Write(vec![delete.clone()])], &[done(0, 6)]), [ONCE]);
    let create = |ephemeral| Step::Create { path: "/p/b".into(), value: "four".into(), ephemeral };
    assert_eq!(broken(&[Call::Write(vec![create(false)])], &[done(0, 6)]), NONE);
    assert_eq!(broken(&[Call::Write(vec![create(true)])], &[done(0, 6)]), [ONCE], "the node has no owner");
    assert_eq!(broken(&[Call::Write(vec![create(false), delete])], &[]), [ONCE], "half of a multi");
}

#[test]
fn a_read_shows_the_state_of_its_zxid() {
    assert_eq!(broken(&[get(false)], &[data(0, 4, "one")]), [TRUE_READS]);
    assert_eq!(broken(&[get(false)], &[reply(0, 6, Shown::Failed)]), [TRUE_READS]);
    let both = || Shown::Children(["a".into(), "b".into()].into());
    assert_eq!(broken(&[read(Read::Children, "/p", false)], &[reply(0, 6, both())]), NONE);
    assert_eq!(broken(&[read(Read::Children, "/p", false)], &[reply(0, 7, both())]), [TRUE_READS]);
}

#[test]
fn a_sync_sees_what_another_client_had_seen() {
    let after_write = |completed, call: Call, reply: Message| {
        let outcome = Outcome::Done { revision: 5, response: Response::of(Vec::new()) };
        let input = Input::put("/p/a", "three");
        let write = Operation { client: 1, request: None, invoked: 0, completed, input, outcome };
        judge(session(&[connection(&[call], &[reply])]), &History { operations: vec![write], ..history(&[]) })
    };
    assert_eq!(after_write(50, Call::Sync, done(0, 5)), NONE);
    assert_eq!(after_write(50, Call::Sync, done(0, 4)), [FRESH]);
    assert_eq!(after_write(50, set("two"), done(0, 4)), [FRESH]);
    assert_eq!(after_write(150, Call::Sync, done(0, 4)), NONE, "the two overlap");
    assert_eq!(after_write(50, get(false), data(0, 4, "two")), NONE, "a read alone may be old");
}

#[test]
fn each_change_gives_one_event_and_uses_up_a_one_shot_watch() {
    let once = [get(true), Call::Sync];
    assert_eq!(broken(&once, &[data(0, 3, "one"), changed(4), done(1, 5)]), NONE);
    assert_eq!(broken(&once, &[data(0, 3, "one"), done(1, 5)]), [EVENTS]);
    assert_eq!(broken(&once, &[data(0, 3, "one"), changed(4), changed(5)]), [EVENTS]);
    let both = [Call::AddWatch(watch(WatchKind::Recursive, "/p")), get(true)];
    let after = |events: &[Message]| broken(&both, &[&[done(0, 3), data(1, 3, "one")], events].concat());
    assert_eq!(after(&[changed(4), changed(5), event(6, EventKind::Created, "/p/b")]), NONE);
    assert_eq!(after(&[changed(4), changed(4)]), [EVENTS]);
    assert_eq!(after(&[changed(5)]), [EVENTS]);
    let parent = [Call::AddWatch(watch(WatchKind::Persistent, "/p")), Call::Sync];
    let children = |zxid| event(zxid, EventKind::Children, "/p");
    assert_eq!(broken(&parent, &[done(0, 3), children(6), children(7), done(1, 7)]), NONE);
    assert_eq!(broken(&parent, &[done(0, 3), children(6), done(1, 7)]), [EVENTS]);
}

#[test]
fn set_watches_fires_the_watches_that_missed_a_change_and_sets_the_others() {
    let watches = [watch(WatchKind::Data, "/p/a"), watch(WatchKind::Exist, "/p/b"), watch(WatchKind::Child, "/p")];
    let calls = [Call::SetWatches { since: 3, watches: watches.into() }, Call::Sync];
    let (created, children) = (|z| event(z, EventKind::Created, "/p/b"), |z| event(z, EventKind::Children, "/p"));
    assert_eq!(broken(&calls, &[changed(NO_ZXID), done(0, 5), created(6), children(6), done(1, 7)]), NONE);
    assert_eq!(broken(&calls, &[changed(NO_ZXID), done(0, 5), done(1, 7)]), [EVENTS]);
    assert_eq!(broken(&calls, &[done(0, 5)]), [EVENTS]);
    assert_eq!(broken(&calls, &[changed(NO_ZXID), done(0, 3)]), [EVENTS]);
    let deleted = event(NO_ZXID, EventKind::Deleted, "/p/a");
    assert_eq!(broken(&calls, &[deleted, created(NO_ZXID), children(NO_ZXID), done(0, 7)]), NONE);
}

#[test]
fn a_session_lives_its_timeout_after_each_answered_request() {
    let ends = |call: Call, expired, ended| {
        judge(Session { expired, ended, ..session(&[connection(&[call], &[done(0, 3)])]) }, &history(&[]))
    };
    assert_eq!(ends(Call::Ping, Some(1_000_200), Some(1_000_100)), NONE);
    assert_eq!(ends(Call::Ping, None, Some(1_000_099)), [EXPIRY]);
    assert_eq!(ends(Call::Close, None, Some(150)), NONE);
    assert_eq!(ends(Call::Ping, Some(1_500_000), Some(2_000_000)), [EXPIRY], "the lease still lived");
    assert_eq!(ends(Call::Ping, None, None), [EXPIRY]);
    let left = history(&[Kv { lease: ID, ..put("/p/e", "mine", 8, 8) }]);
    assert_eq!(judge(session(&[]), &left), [EXPIRY]);
}
