//! Small histories. Random ones are in `random.rs`.

use super::super::history::{ChangeLog, Compare, Relation, Snapshot, Target};
use super::*;

fn operation(invoked: u64, completed: u64, input: Input, outcome: Outcome) -> Operation {
    Operation { client: invoked, request: None, invoked, completed, input, outcome }
}

fn put(moments: (u64, u64), value: &str, revision: i64) -> Operation {
    let response = Response::of(vec![ActionResult::Put { key: "k".into(), previous: None }]);
    operation(moments.0, moments.1, Input::put("k", value), Outcome::Done { revision, response })
}

fn unknown(moments: (u64, u64), value: &str) -> Operation {
    operation(moments.0, moments.1, Input::put("k", value), Outcome::Unknown("lost".into()))
}

fn kv(value: &str, create_revision: i64, mod_revision: i64, version: i64) -> Kv {
    Kv { key: "k".into(), value: value.into(), create_revision, mod_revision, version, lease: 0 }
}

fn get(moments: (u64, u64), revision: i64, kvs: &[Kv]) -> Operation {
    let response = Response::of(vec![ActionResult::Read(kvs.to_vec())]);
    operation(moments.0, moments.1, Input::get("k"), Outcome::Done { revision, response })
}

fn judge(history: &History) -> Option<&'static str> {
    check(history).err().map(|violation| violation.rule)
}

fn broken_rule(operations: &[Operation]) -> Option<&'static str> {
    judge(&History { operations: operations.to_vec(), ..History::default() })
}

fn txn(operation: &mut Operation) -> &mut Txn {
    let Input::Txn(txn) = &mut operation.input else { unreachable!() };
    txn
}

#[test]
fn a_read_sees_writes_that_were_acknowledged_before_it_started() {
    let write = put((1, 2), "a", 2);
    assert_eq!(broken_rule(&[write.clone(), get((3, 4), 2, &[kv("a", 2, 2, 1)])]), None);
    assert_eq!(broken_rule(&[write.clone(), get((3, 4), 1, &[])]), Some(RULE), "stale");
    assert_eq!(broken_rule(&[write.clone(), get((1, 4), 1, &[])]), None, "it started during the write");
    assert_eq!(broken_rule(&[write, get((3, 4), 2, &[])]), Some(RULE), "the key exists at revision 2");
}

#[test]
fn the_revisions_of_a_client_never_fall() {
    assert_eq!(broken_rule(&[get((1, 2), 5, &[]), get((3, 4), 5, &[])]), None);
    assert_eq!(broken_rule(&[get((1, 2), 5, &[]), get((3, 4), 4, &[])]), Some(RULE));
    assert_eq!(broken_rule(&[get((1, 4), 5, &[]), get((3, 6), 4, &[])]), None, "they overlap");
}

#[test]
fn a_serializable_read_may_be_old_but_not_wrong() {
    let write = put((1, 2), "a", 2);
    let mut read = get((3, 4), 1, &[]);
    txn(&mut read).serializable = true;
    assert_eq!(broken_rule(&[write.clone(), read.clone()]), None);
    txn(&mut read).min_revision = 2;
    assert_eq!(broken_rule(&[write.clone(), read.clone()]), Some(RULE), "older than the client asked for");
    read.outcome = get((3, 4), 2, &[kv("b", 2, 2, 1)]).outcome;
    assert_eq!(broken_rule(&[write, read]), Some(RULE), "no client wrote this value");
}

#[test]
fn an_unknown_write_happens_once_or_never_after_it_started() {
    let lost = unknown((1, 2), "a");
    assert_eq!(broken_rule(&[lost.clone()]), None);
    let late = [put((3, 4), "b", 2), get((5, 6), 3, &[kv("a", 2, 3, 2)])];
    assert_eq!(broken_rule(&[&[lost.clone()][..], &late[..]].concat()), None, "it happened after the client gave up");
    assert_eq!(broken_rule(&late), Some(RULE), "no client wrote this value");
    let twice = [put((3, 4), "b", 3), get((5, 6), 4, &[kv("a", 2, 4, 3)]), get((2, 6), 2, &[kv("a", 2, 2, 1)])];
    assert_eq!(broken_rule(&[&[lost][..], &twice[..]].concat()), Some(RULE), "it happened twice");
    let early = [get((0, 0), 2, &[kv("a", 2, 2, 1)]), unknown((1, 2), "a")];
    assert_eq!(broken_rule(&early), Some(RULE), "a client saw it before it started");
}

#[test]
fn each_unknown_write_explains_at_most_one_revision() {
    // The conditional write fits revision 3 only, and the other one fits 3 and 5. So the other one must take 5.
    let mut conditional = unknown((1, 2), "x");
    txn(&mut conditional).compares =
        vec![Compare { key: "k".into(), relation: Relation::Equal, target: Target::Value("a".into()) }];
    let operations = vec![unknown((1, 2), "x"), conditional, put((3, 4), "a", 2), put((3, 9), "b", 4)];
    let with_log = |values: &[&str]| {
        let changes = values.iter().zip(1..).map(|(value, at)| Change::Put(kv(value, 2, at + 1, at))).collect();
        let log = Some(ChangeLog { from: 2, to: values.len() as i64 + 1, changes });
        judge(&History { operations: operations.clone(), log, ..History::default() })
    };
    assert_eq!(with_log(&["a", "x", "b", "x"]), None);
    assert_eq!(with_log(&["a", "x", "b", "x", "x"]), Some(RULE), "two writes made three changes");
}

#[test]
fn the_end_of_a_lease_deletes_exactly_its_keys() {
    let leased = |key: &str| Kv { key: key.into(), lease: 9, ..kv("v", 1, 1, 1) };
    let deleting = |keys: &[&str]| {
        let changes = keys.iter().map(|key| Change::Delete { key: (*key).into(), revision: 2 }).collect();
        let start = Some(Snapshot { revision: 1, keys: vec![leased("a"), leased("b"), kv("v", 1, 1, 1)] });
        judge(&History { start, log: Some(ChangeLog { from: 2, to: 2, changes }), ..History::default() })
    };
    assert_eq!(deleting(&["a", "b"]), None);
    assert_eq!(deleting(&["a"]), Some(RULE), "b is left");
    assert_eq!(deleting(&["a", "b", "k"]), Some(RULE), "k had no lease");
}

/// Random histories found this: an unknown write may have deleted the key before the put.
#[test]
fn a_put_after_an_unknown_revision_may_have_created_its_key() {
    let puts = [put((1, 2), "a", 2), put((3, 4), "b", 6)];
    let then = |kv| [&puts[..], &[get((5, 6), 6, &[kv])]].concat();
    assert_eq!(broken_rule(&then(kv("b", 2, 6, 2))), None);
    assert_eq!(broken_rule(&then(kv("b", 6, 6, 1))), None, "it was deleted before");
    assert_eq!(broken_rule(&then(kv("c", 6, 6, 1))), Some(RULE), "another value");
}

#[test]
fn unrecorded_keys_change_without_an_operation() {
    let log = Some(ChangeLog { from: 2, to: 2, changes: vec![Change::Put(kv("x", 2, 2, 1))] });
    let mut history = History { log, ..History::default() };
    assert_eq!(judge(&history), Some(RULE));
    history.unrecorded.push(Span::Key("k".into()));
    assert_eq!(judge(&history), None);
}
