//! Small histories whose revisions are all wrong. Random ones are in `random.rs`.

use super::*;
use crate::history::HoldMode;

fn operation(moments: (u64, u64), input: Input, outcome: Outcome) -> Operation {
    let (invoked, completed) = moments;
    Operation { client: 0, request: None, invoked, completed, input, outcome }
}

fn done(result: ActionResult) -> Outcome {
    Outcome::Done { revision: 1, response: Response::of(vec![result]) }
}

fn put(moments: (u64, u64), value: &str) -> Operation {
    operation(moments, Input::put("k", value), done(ActionResult::Put { key: "k".into(), previous: None }))
}

fn get(moments: (u64, u64), value: &str, version: i64) -> Operation {
    let kv = Kv { key: "k".into(), value: value.into(), version, ..Kv::default() };
    operation(moments, Input::get("k"), done(ActionResult::Read(vec![kv])))
}

fn broken_rule(operations: &[Operation]) -> Option<&'static str> {
    let history = History { operations: operations.to_vec(), ..History::default() };
    check(&history).err().map(|violation| violation.rule)
}

#[test]
fn overlapping_writes_have_any_order_but_only_one() {
    let writes = [put((1, 9), "a"), put((1, 9), "b")];
    assert_eq!(broken_rule(&[&writes[..], &[get((10, 11), "a", 2)]].concat()), None);
    assert_eq!(broken_rule(&[&writes[..], &[get((10, 11), "b", 2)]].concat()), None);
    let both = [get((10, 11), "a", 2), get((12, 13), "b", 2)];
    assert_eq!(broken_rule(&[&writes[..], &both].concat()), Some(RULE), "both are last");
    let seen = [get((2, 3), "a", 1), get((4, 5), "b", 2), get((10, 11), "a", 2)];
    assert_eq!(broken_rule(&[&writes[..], &seen].concat()), Some(RULE), "the value goes back");
}

#[test]
fn an_unknown_write_may_happen_at_any_time_after_it_started() {
    let lost = operation((1, 2), Input::put("k", "a"), Outcome::Unknown("lost".into()));
    assert_eq!(broken_rule(&[lost.clone(), put((3, 4), "b"), get((5, 6), "b", 1), get((7, 8), "a", 2)]), None);
    let twice = [lost, put((3, 4), "b"), get((5, 6), "a", 2), get((7, 8), "b", 3)];
    assert_eq!(broken_rule(&twice), Some(RULE));
}

#[test]
fn skipped_keys_are_counted() {
    let revoke = operation((1, 2), Input::Revoke { lease: 3 }, Outcome::Unknown("lost".into()));
    let operations = vec![put((1, 2), "a"), revoke];
    let searched = check(&History { operations, ..History::default() }).unwrap();
    assert_eq!(searched, Searched { explained: 0, skipped: 1 });
}

/// No operation puts contender keys, but a client may read them.
#[test]
fn contender_keys_are_skipped() {
    let read = get((3, 4), "", 1);
    assert_eq!(broken_rule(&[read.clone()]), Some(RULE));
    let hold =
        crate::history::Hold { key: "k".into(), ..crate::history::Hold::attempt("l", 1, HoldMode::Exclusive, 1, 2) };
    let history = History { holds: vec![hold], operations: vec![read], ..History::default() };
    assert_eq!(check(&history).unwrap(), Searched { explained: 0, skipped: 1 });
}
