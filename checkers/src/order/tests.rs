//! Sources that contradict each other.

use super::super::history::{ActionResult, ChangeLog, Input, Outcome, RequestId, Response};
use super::*;

fn put(revision: i64) -> Change {
    let kv = Kv { key: "k".into(), mod_revision: revision, create_revision: revision, version: 1, ..Kv::default() };
    Change::Put(kv)
}

fn with_log(from: i64, to: i64, revisions: &[i64]) -> Result<Order, Violation> {
    let changes = revisions.iter().map(|revision| put(*revision)).collect();
    Order::of(&History { log: Some(ChangeLog { from, to, changes }), ..History::default() })
}

#[test]
fn a_log_has_every_revision_in_order_and_each_key_once() {
    assert!(with_log(2, 4, &[2, 3, 4]).unwrap().is_complete());
    for (from, to, revisions, reason) in [
        (2, 4, &[2, 4][..], "the log has no change of revision 3"),
        (2, 4, &[2, 3], "the log goes to 4 but ends with 3"),
        (2, 3, &[3, 2], "the log has no change of revision 2"),
        (2, 2, &[2, 2], "the log has two changes of one key"),
        (3, 3, &[2, 3], "after revision 2"),
    ] {
        let violation = with_log(from, to, revisions).unwrap_err();
        assert_eq!(violation.rule, RULE);
        assert!(violation.text.contains(reason), "{revisions:?}: {violation}");
    }
    assert_eq!(with_log(4, 5, &[4, 5]).unwrap().first_incomplete(), Some(2), "the log starts later");
}

fn written(revision: i64, sequence: u64) -> Operation {
    let put = ActionResult::Put { key: "k".into(), previous: None };
    Operation {
        client: 1,
        request: Some(RequestId { client: 1, sequence }),
        invoked: 0,
        completed: 1,
        input: Input::put("k", "v"),
        outcome: Outcome::Done { revision, response: Response::of(vec![put]) },
    }
}

#[test]
fn only_attempts_of_one_request_share_a_revision() {
    let of = |operations| acknowledged_writes(&History { operations, ..History::default() });
    assert!(of(vec![written(2, 1), written(2, 1)]).is_ok());
    let violation = of(vec![written(2, 1), written(2, 2)]).unwrap_err();
    assert!(violation.text.contains("two writes were acknowledged with one revision"), "{violation}");
}
