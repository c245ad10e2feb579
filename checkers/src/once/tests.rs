//! Writes that happened twice or never.

use super::super::history::{ChangeLog, Kv, Response, Snapshot};
use super::*;

fn put(sequence: u64, value: &str, revision: Option<i64>) -> Operation {
    let response = Response::of(vec![ActionResult::Put { key: "k".into(), previous: None }]);
    Operation {
        client: 1,
        request: Some(RequestId { client: 1, sequence }),
        invoked: sequence,
        completed: sequence,
        input: Input::put("k", value),
        outcome: match revision {
            Some(revision) => Outcome::Done { revision, response },
            None => Outcome::Unknown("lost".into()),
        },
    }
}

fn kv(value: &str, revision: i64) -> Kv {
    let (create_revision, mod_revision) = (2, revision);
    Kv { key: "k".into(), value: value.into(), create_revision, mod_revision, version: revision - 1, lease: 0 }
}

/// The operations, and a log that puts these values from revision 2.
fn history(operations: &[Operation], values: &[&str]) -> History {
    let changes = values.iter().zip(2..).map(|(value, revision)| Change::Put(kv(value, revision))).collect();
    let log = ChangeLog { from: 2, to: values.len() as i64 + 1, changes };
    History { operations: operations.to_vec(), log: Some(log), ..History::default() }
}

fn broken_rule(history: &History) -> Option<&'static str> {
    check(history).err().map(|violation| violation.rule)
}

#[test]
fn all_attempts_of_a_request_make_one_change() {
    let attempts = [put(1, "a", None), put(1, "a", Some(2))];
    assert_eq!(broken_rule(&history(&attempts, &["a"])), None);
    assert_eq!(broken_rule(&history(&attempts, &["a", "a"])), Some(TWICE));
    let requests = [put(1, "a", None), put(2, "a", Some(2))];
    assert_eq!(broken_rule(&history(&requests, &["a", "a"])), None, "two requests with one value");
}

#[test]
fn all_attempts_of_a_request_have_one_revision() {
    let attempts = [put(1, "a", Some(2)), put(1, "a", Some(3))];
    let history = History { operations: attempts.to_vec(), ..History::default() };
    assert_eq!(broken_rule(&history), Some(TWICE));
}

#[test]
fn the_key_of_an_acknowledged_put_exists_at_the_end_unless_it_was_deleted() {
    let mut history = history(&[put(1, "a", Some(2))], &["a"]);
    let end = |keys: &[Kv], revision| Some(Snapshot { revision, keys: keys.to_vec() });
    history.end = end(&[kv("a", 2)], 2);
    assert_eq!(broken_rule(&history), None);
    history.end = end(&[], 2);
    assert_eq!(broken_rule(&history), Some(LOST), "the log has no delete");
    history.end = end(&[kv("a", 2)], 1);
    assert_eq!(broken_rule(&history), Some(LOST), "the store ends before the put");
    history.log = None;
    history.end = end(&[], 3);
    assert_eq!(broken_rule(&history), Some(LOST), "no operation deletes the key");
    let outcome = Outcome::Unknown("lost".into());
    history.operations.push(Operation { input: Input::delete("k"), outcome, ..put(2, "", None) });
    assert_eq!(broken_rule(&history), None, "the unknown delete may have happened");
}
