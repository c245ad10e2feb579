//! A log of three revisions, and watches that received it correctly or not.

use super::super::history::{ChangeLog, Span};
use super::*;

fn kv(key: &str, create_revision: i64, mod_revision: i64, version: i64) -> Kv {
    Kv { key: key.into(), value: "v".into(), create_revision, mod_revision, version, lease: 0 }
}

/// Revision 2 puts a and b, 3 puts a again, 4 deletes b.
fn log() -> [Change; 4] {
    let deleted = Change::Delete { key: "b".into(), revision: 4 };
    [Change::Put(kv("a", 2, 2, 1)), Change::Put(kv("b", 2, 2, 1)), Change::Put(kv("a", 2, 3, 2)), deleted]
}

/// A message with these changes of the log.
fn events(indexes: &[usize]) -> WatchMessage {
    let log = log();
    let before = [None, None, Some(kv("a", 2, 2, 1)), Some(kv("b", 2, 2, 1))];
    let events = indexes.iter().map(|at| Event { change: log[*at].clone(), previous: before[*at].clone() }).collect();
    WatchMessage::Events { revision: 4, events, fragment: false }
}

fn fragment(indexes: &[usize]) -> WatchMessage {
    let WatchMessage::Events { revision, events, .. } = events(indexes) else { unreachable!() };
    WatchMessage::Events { revision, events, fragment: true }
}

fn watch(start: i64, messages: &[WatchMessage]) -> Watch {
    let span = Span::Range(Octets::EMPTY, None);
    Watch { previous: true, messages: messages.to_vec(), ..Watch::new("w".into(), span, start) }
}

fn judge(watch: Watch, compacted: i64) -> Option<&'static str> {
    let log = Some(ChangeLog { from: 2, to: 4, changes: log().to_vec() });
    let history = History { watches: vec![watch], log, compacted, ..History::default() };
    check(&history).err().map(|violation| violation.rule)
}

fn broken_rule(start: i64, messages: &[WatchMessage]) -> Option<&'static str> {
    judge(watch(start, messages), 0)
}

#[test]
fn a_watch_receives_every_revision_from_its_start_once_and_in_order() {
    assert_eq!(broken_rule(2, &[events(&[0, 1]), events(&[2]), events(&[3])]), None);
    assert_eq!(broken_rule(2, &[events(&[0, 1, 2, 3])]), None, "several revisions in a message");
    assert_eq!(broken_rule(3, &[events(&[2, 3])]), None);
    assert_eq!(broken_rule(3, &[events(&[0, 1]), events(&[2, 3])]), Some(RESUMABLE), "before the start");
    assert_eq!(broken_rule(2, &[events(&[2, 3])]), Some(RELIABLE), "revision 2 is missing");
    assert_eq!(broken_rule(2, &[events(&[0, 1]), events(&[3])]), Some(RELIABLE), "revision 3 is missing");
    assert_eq!(broken_rule(2, &[events(&[0, 1]), events(&[2]), events(&[2])]), Some(ORDERED), "repeated");
    assert_eq!(broken_rule(2, &[events(&[0, 0, 1])]), Some(ORDERED), "repeated in a message");
    let out_of_order = [events(&[0, 1]), events(&[2]), events(&[3]), events(&[2])];
    assert_eq!(broken_rule(2, &out_of_order), Some(ORDERED));
}

#[test]
fn a_transaction_is_split_only_into_fragments() {
    assert_eq!(broken_rule(2, &[fragment(&[0]), events(&[1]), events(&[2])]), None);
    assert_eq!(broken_rule(2, &[events(&[0]), events(&[1]), events(&[2])]), Some(ORDERED), "not marked as fragments");
    assert_eq!(broken_rule(2, &[events(&[0]), events(&[2])]), Some(ORDERED), "half is missing");
    let progress = WatchMessage::Progress(2);
    assert_eq!(broken_rule(2, &[fragment(&[0]), progress, events(&[1])]), Some(PROGRESS), "inside a transaction");
    let resumed = |next| [fragment(&[0]), WatchMessage::Resumed, next];
    assert_eq!(broken_rule(2, &resumed(events(&[0, 1]))), None, "a resumed watch receives the transaction again");
    assert_eq!(broken_rule(2, &resumed(events(&[2]))), Some(RELIABLE), "half is missing");
}

#[test]
fn progress_means_that_everything_before_was_received() {
    let progress = WatchMessage::Progress;
    assert_eq!(broken_rule(2, &[events(&[0, 1]), progress(2), events(&[2]), progress(3)]), None);
    assert_eq!(broken_rule(2, &[events(&[0, 1]), progress(3)]), Some(PROGRESS), "revision 3 is missing");
    assert_eq!(broken_rule(2, &[progress(2)]), Some(PROGRESS), "everything is missing");
    assert_eq!(broken_rule(2, &[events(&[0, 1]), events(&[2]), progress(2)]), Some(PROGRESS), "it went back");
    assert_eq!(broken_rule(4, &[progress(2)]), Some(PROGRESS), "before the start");
}

#[test]
fn a_watch_without_a_start_begins_after_its_creation() {
    let created = WatchMessage::Created(2);
    assert_eq!(broken_rule(0, &[created.clone(), events(&[2, 3])]), None);
    assert_eq!(broken_rule(0, &[created.clone(), events(&[0, 1])]), Some(ORDERED), "older than its creation");
    assert_eq!(broken_rule(0, &[created, events(&[3])]), Some(RELIABLE), "revision 3 is missing");
    assert_eq!(broken_rule(0, &[events(&[3])]), Some(RESUMABLE), "it was never created");
}

#[test]
fn a_resumed_watch_repeats_and_misses_nothing() {
    let resumed = |next| [events(&[0, 1]), WatchMessage::Resumed, next];
    assert_eq!(broken_rule(2, &resumed(events(&[2, 3]))), None);
    assert_eq!(broken_rule(2, &resumed(events(&[0, 1]))), Some(ORDERED));
    assert_eq!(broken_rule(2, &resumed(events(&[3]))), Some(RELIABLE));
    assert_eq!(broken_rule(2, &[WatchMessage::Compacted(3)]), None);
    assert_eq!(broken_rule(3, &[WatchMessage::Compacted(3)]), Some(RESUMABLE), "revision 3 can still be read");
}

#[test]
fn previous_values_are_correct_unless_compacted() {
    let put_a = |previous: Option<Kv>, compacted| {
        let events = vec![Event { change: log()[2].clone(), previous }];
        judge(watch(3, &[WatchMessage::Events { revision: 4, events, fragment: false }]), compacted)
    };
    assert_eq!(put_a(Some(kv("a", 2, 2, 7)), 0), Some(PREVIOUS));
    assert_eq!(put_a(None, 0), Some(PREVIOUS), "the key existed");
    assert_eq!(put_a(None, 3), None, "it is compacted");
    assert_eq!(put_a(None, 2), Some(PREVIOUS), "revision 2 can still be read");
}

#[test]
fn a_watch_receives_only_what_it_asked_for() {
    let of_a = |messages: &[WatchMessage]| Watch { span: Span::Key("a".into()), ..watch(2, messages) };
    assert_eq!(judge(of_a(&[events(&[0]), events(&[2])]), 0), None);
    assert_eq!(judge(of_a(&[events(&[0, 1])]), 0), Some(FILTERED), "another key");
    let no_puts = |messages: &[WatchMessage]| Watch { no_puts: true, ..watch(2, messages) };
    assert_eq!(judge(no_puts(&[events(&[3])]), 0), None);
    assert_eq!(judge(no_puts(&[events(&[0, 1])]), 0), Some(FILTERED), "puts");
}
