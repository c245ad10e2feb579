//! Holds of locks and permits.

use super::super::history::{ChangeLog, Kv, LockDelay};
use super::*;

fn hold(mode: HoldMode, token: i64, moments: (u64, u64), ended: u64) -> Hold {
    let attempt = Hold::attempt("l", token.unsigned_abs(), mode, moments.0, moments.1);
    Hold { key: format!("l/{token}").into(), token: Some(token), ended: Some(ended), ..attempt }
}

fn broken_rule(holds: &[Hold]) -> Option<&'static str> {
    check(&History { holds: holds.to_vec(), ..History::default() }).err().map(|violation| violation.rule)
}

#[test]
fn a_lock_is_granted_only_to_an_existing_contender() {
    let kv = |token: i64| Kv {
        key: format!("l/{token}").into(),
        create_revision: token,
        mod_revision: token,
        ..Kv::default()
    };
    let changes = vec![Change::Put(kv(5)), Change::Put(kv(6)), Change::Delete { key: "l/5".into(), revision: 7 }];
    let log = Some(ChangeLog { from: 2, to: 7, changes });
    let granted = |token, revision| {
        let hold = Hold { revision: Some(revision), ..hold(HoldMode::Exclusive, token, (0, 10), 20) };
        let history = History { holds: vec![hold], log: log.clone(), ..History::default() };
        check(&history).err().map(|violation| violation.rule)
    };
    assert_eq!(granted(5, 5), None);
    assert_eq!(granted(5, 6), None);
    assert_eq!(granted(5, 7), Some(CONTENDER), "revision 7 deleted its key");
    assert_eq!(granted(6, 7), None);
    assert_eq!(granted(6, 8), None, "the log ends earlier");
    assert_eq!(granted(4, 6), Some(CONTENDER), "its key never existed");
}

#[test]
fn a_lock_has_one_exclusive_holder() {
    let first = hold(HoldMode::Exclusive, 5, (0, 10), 20);
    assert_eq!(broken_rule(&[first.clone(), hold(HoldMode::Exclusive, 6, (1, 21), 30)]), None);
    assert_eq!(broken_rule(&[first.clone(), hold(HoldMode::Exclusive, 6, (1, 19), 30)]), Some(EXCLUSIVE));
    let forever = Hold { ended: None, ..first };
    assert_eq!(broken_rule(&[forever, hold(HoldMode::Exclusive, 6, (1, 99), 100)]), Some(EXCLUSIVE));
}

#[test]
fn a_lock_delay_counts_from_the_end_of_the_session() {
    use HoldMode::{Exclusive, Shared};
    let delay = Some(LockDelay { renewed: 500, ttl_ms: 3, delay_ms: 2 });
    // The modes of the lost hold and of the next one, the gain of the members' clocks, and the moment of the grant.
    let cases = [
        (Exclusive, Exclusive, 0, 5_499, Some(DELAY)),
        (Exclusive, Exclusive, 0, 5_500, None),
        (Exclusive, Exclusive, 250_000, 4_499, Some(DELAY)),
        (Exclusive, Exclusive, 250_000, 4_500, None),
        (Exclusive, Shared, 0, 5_499, Some(DELAY)),
        (Shared, Exclusive, 0, 5_499, Some(DELAY)),
        (Shared, Shared, 0, 600, None),
    ];
    for (lost, next, clock_gain_ppm, granted, expected) in cases {
        let holds = vec![Hold { delay, ..hold(lost, 5, (0, 10), 3_000) }, hold(next, 6, (1, granted), 9_000)];
        let verdict = check(&History { holds, clock_gain_ppm, ..History::default() });
        assert_eq!(verdict.err().map(|violation| violation.rule), expected, "{lost:?} {next:?} {granted}");
    }
}

#[test]
fn a_lock_is_granted_in_queue_order() {
    let second = hold(HoldMode::Exclusive, 6, (1, 19), 20);
    let first = hold(HoldMode::Exclusive, 5, (0, 30), 40);
    assert_eq!(broken_rule(&[first.clone(), second.clone()]), Some(EXCLUSIVE), "the larger token held first");
    assert_eq!(broken_rule(&[Hold { token: None, ..first }, second]), None, "the first one gave up");
}

#[test]
fn tokens_are_unique_and_increase() {
    let first = hold(HoldMode::Exclusive, 5, (0, 10), 20);
    let other = Hold { key: "l/other".into(), ..hold(HoldMode::Exclusive, 5, (1, 30), 40) };
    assert_eq!(broken_rule(&[first.clone(), other]), Some(UNIQUE_TOKEN));
    let smaller = hold(HoldMode::Exclusive, 4, (21, 30), 40);
    assert_eq!(broken_rule(&[first.clone(), smaller]), Some(GROWING_TOKEN));
    assert_eq!(broken_rule(&[first.clone(), hold(HoldMode::Exclusive, 5, (12, 13), 20)]), None, "it joined its hold");
    let elsewhere = Hold { lock: "m".into(), ..hold(HoldMode::Exclusive, 4, (12, 13), 20) };
    assert_eq!(broken_rule(&[first, elsewhere]), None, "another lock");
}

#[test]
fn shared_holds_overlap_but_do_not_overtake_an_exclusive_waiter() {
    let readers = [hold(HoldMode::Shared, 5, (0, 10), 30), hold(HoldMode::Shared, 6, (1, 11), 30)];
    assert_eq!(broken_rule(&readers), None);
    let writer = hold(HoldMode::Exclusive, 7, (2, 20), 40);
    assert_eq!(broken_rule(&[&readers[..], &[writer]].concat()), Some(EXCLUSIVE));
    let overtaken = [hold(HoldMode::Exclusive, 6, (1, 31), 40), hold(HoldMode::Shared, 7, (2, 12), 13)];
    assert_eq!(broken_rule(&[&readers[..1], &overtaken[..]].concat()), Some(EXCLUSIVE));
}

#[test]
fn a_downgraded_hold_is_shared() {
    let first = Hold { downgraded: Some(15), ..hold(HoldMode::Exclusive, 5, (0, 10), 30) };
    assert_eq!(broken_rule(&[first.clone(), hold(HoldMode::Shared, 6, (1, 16), 20)]), None);
    assert_eq!(broken_rule(&[first.clone(), hold(HoldMode::Shared, 6, (1, 14), 20)]), Some(EXCLUSIVE), "too early");
    assert_eq!(broken_rule(&[first, hold(HoldMode::Exclusive, 6, (1, 16), 20)]), Some(EXCLUSIVE), "not shared");
}

#[test]
fn permits_are_limited() {
    let of_two = |token, moments, ended| hold(HoldMode::Permit(2), token, moments, ended);
    let held = [of_two(5, (0, 10), 30), of_two(6, (0, 11), 20)];
    assert_eq!(broken_rule(&[&held[..], &[of_two(7, (1, 21), 40)]].concat()), None);
    assert_eq!(broken_rule(&[&held[..], &[of_two(7, (1, 15), 40)]].concat()), Some(PERMITS));
}
