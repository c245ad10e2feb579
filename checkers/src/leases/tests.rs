//! A lease with a time to live of one second. Moments are in ms here.

use super::super::history::{Change, ChangeLog, Kv};
use super::*;

const ALIVE: LeaseEvent = LeaseEvent::Alive { ttl_ms: 1_000 };
const MAYBE: LeaseEvent = LeaseEvent::MaybeRenewed { ttl_ms: 1_000 };
const SEEN: LeaseEvent = LeaseEvent::Seen;
const GONE: LeaseEvent = LeaseEvent::Gone;

fn history(facts: &[(u64, u64, LeaseEvent)]) -> History {
    let fact = |(invoked_ms, completed_ms, what): &(u64, u64, LeaseEvent)| LeaseFact {
        lease: 7,
        invoked: micros(*invoked_ms),
        completed: micros(*completed_ms),
        what: *what,
    };
    History { leases: facts.iter().map(fact).collect(), ..History::default() }
}

/// The verdict if leases may end half a second late.
fn judge(history: &History) -> Option<&'static str> {
    check(history, 500).err().map(|violation| violation.rule)
}

fn broken_rule(facts: &[(u64, u64, LeaseEvent)]) -> Option<&'static str> {
    judge(&history(facts))
}

#[test]
fn a_lease_lives_its_time_from_when_the_renewal_was_sent() {
    assert_eq!(broken_rule(&[(0, 50, ALIVE), (1_000, 1_010, GONE)]), None);
    assert_eq!(broken_rule(&[(0, 50, ALIVE), (900, 990, GONE)]), Some(EARLY));
    assert_eq!(broken_rule(&[(0, 50, ALIVE), (600, 650, ALIVE), (1_500, 1_590, GONE)]), Some(EARLY));
    assert_eq!(broken_rule(&[(0, 50, ALIVE), (600, 650, MAYBE), (1_000, 1_010, GONE)]), None, "it was not renewed");
    assert_eq!(broken_rule(&[(0, 50, ALIVE), (100, 300, LeaseEvent::Revoked), (200, 250, GONE)]), None);
}

#[test]
fn a_fast_clock_shortens_a_lease_only_by_its_gain() {
    let gone_at = |ms| judge(&History { clock_gain_ppm: 250_000, ..history(&[(0, 50, ALIVE), (700, ms, GONE)]) });
    assert_eq!([799, 800].map(gone_at), [Some(EARLY), None]);
}

#[test]
fn an_ended_lease_does_not_come_back() {
    assert_eq!(broken_rule(&[(0, 50, ALIVE), (1_000, 1_010, GONE), (1_020, 1_030, ALIVE)]), Some(EARLY));
    assert_eq!(broken_rule(&[(0, 50, ALIVE), (1_000, 1_010, GONE), (1_020, 1_030, SEEN)]), Some(EARLY));
}

#[test]
fn a_lease_without_renewal_ends() {
    assert_eq!(broken_rule(&[(0, 50, ALIVE), (1_549, 1_600, SEEN)]), None);
    assert_eq!(broken_rule(&[(0, 50, ALIVE), (1_600, 1_700, SEEN)]), Some(IMMORTAL));
    assert_eq!(broken_rule(&[(0, 50, ALIVE), (1_600, 1_700, ALIVE)]), Some(IMMORTAL), "renewed after its end");
    assert_eq!(broken_rule(&[(0, 50, ALIVE), (600, 650, MAYBE), (2_100, 2_110, SEEN)]), None);
    assert_eq!(broken_rule(&[(0, 50, ALIVE), (600, 650, MAYBE), (2_200, 2_210, SEEN)]), Some(IMMORTAL));
}

#[test]
fn a_new_leader_may_restart_the_time_of_a_living_lease() {
    let mut history = history(&[(0, 50, ALIVE), (2_300, 2_310, SEEN)]);
    assert_eq!(judge(&history), Some(IMMORTAL));
    for (leader_ms, rule) in [(900, None), (700, Some(IMMORTAL)), (1_700, Some(IMMORTAL))] {
        history.leaders = vec![micros(leader_ms)];
        assert_eq!(judge(&history), rule, "a leader that started at {leader_ms} ms");
    }
}

#[test]
fn all_keys_of_an_ended_lease_are_deleted() {
    let mut history = history(&[(0, 50, ALIVE), (1_000, 1_010, GONE)]);
    let put = |key: &str, revision| {
        let (create_revision, mod_revision) = (revision, revision);
        Change::Put(Kv { key: key.into(), value: "v".into(), create_revision, mod_revision, version: 1, lease: 7 })
    };
    let delete = |key: &str| Change::Delete { key: key.into(), revision: 4 };
    let mut deleting = |deleted: &[&str]| {
        let changes = [put("a", 2), put("b", 3)].into_iter().chain(deleted.iter().map(|key| delete(key))).collect();
        history.log = Some(ChangeLog { from: 2, to: 4, changes });
        judge(&history)
    };
    assert_eq!(deleting(&["a", "b"]), None);
    assert_eq!(deleting(&["a"]), Some(IMMORTAL));
}
