//! Revisions that fall, and impossible metadata.

use super::super::history::{ActionResult, Operation, Outcome, Response, Snapshot, Span};
use super::*;

fn broken_rule(history: &History) -> Option<&'static str> {
    check(history).err().map(|violation| violation.rule)
}

fn read(kv: Kv) -> Operation {
    Operation {
        client: 1,
        request: None,
        invoked: 1,
        completed: 1,
        input: Input::get("k"),
        outcome: Outcome::Done { revision: 9, response: Response::of(vec![ActionResult::Read(vec![kv])]) },
    }
}

#[test]
fn the_states_of_a_key_are_consistent() {
    /// Create revision, mod revision and version of each state.
    fn of(states: &[(i64, i64, i64)]) -> Option<&'static str> {
        let reads = states.iter().map(|(create_revision, mod_revision, version)| {
            let (create_revision, mod_revision, version) = (*create_revision, *mod_revision, *version);
            read(Kv { key: "k".into(), create_revision, mod_revision, version, ..Kv::default() })
        });
        broken_rule(&History { operations: reads.collect(), ..History::default() })
    }
    assert_eq!(of(&[(2, 2, 1), (2, 5, 3), (7, 7, 1)]), None);
    assert_eq!(of(&[(2, 2, 2)]), Some(METADATA), "created with version 2");
    assert_eq!(of(&[(3, 2, 2)]), Some(METADATA), "changed before it was created");
    assert_eq!(of(&[(2, 10, 2)]), Some(METADATA), "newer than the store");
    assert_eq!(of(&[(2, 4, 3), (2, 5, 3)]), Some(METADATA), "a change without a new version");
    assert_eq!(of(&[(2, 4, 2), (2, 5, 4)]), Some(METADATA), "two versions in one revision");
    assert_eq!(of(&[(2, 5, 3), (4, 6, 2)]), Some(METADATA), "created again without a delete");
}

#[test]
fn all_responses_show_a_change_alike() {
    let snapshot = |value: &str| {
        let (key, value) = ("k".into(), value.into());
        let kv = Kv { key, value, create_revision: 2, mod_revision: 2, version: 1, lease: 0 };
        Some(Snapshot { revision: 2, keys: vec![kv] })
    };
    let of = |end| broken_rule(&History { start: snapshot("a"), end: snapshot(end), ..History::default() });
    assert_eq!(of("a"), None);
    assert_eq!(of("b"), Some(METADATA));
}

#[test]
fn the_revisions_of_a_watch_never_fall() {
    let of = |messages| {
        let watch = Watch { messages, ..Watch::new("w".into(), Span::Key("k".into()), 0) };
        broken_rule(&History { watches: vec![watch], ..History::default() })
    };
    assert_eq!(of(vec![WatchMessage::Created(3), WatchMessage::Progress(4)]), None);
    assert_eq!(of(vec![WatchMessage::Created(3), WatchMessage::Progress(2)]), Some(FALL));
}
