//! Candidates, leaders and the clients that observe them.

use super::super::history::{ChangeLog, Kv, Snapshot};
use super::*;

fn fact(client: u64, moments: (u64, u64), what: ElectionEvent) -> ElectionFact {
    ElectionFact { election: "/e".into(), client, invoked: moments.0, completed: moments.1, what }
}

fn campaign(client: u64, moments: (u64, u64), term: i64) -> ElectionFact {
    let won = (term > 0).then(|| (format!("/e/{client}").into(), term));
    fact(client, moments, ElectionEvent::Campaigned { value: format!("c{client}").into(), won })
}

fn proclaim(client: u64, moments: (u64, u64), term: i64, value: &str, outcome: LeaderOutcome) -> ElectionFact {
    fact(client, moments, ElectionEvent::Proclaimed { term, value: value.into(), outcome })
}

#[expect(clippy::unnecessary_wraps, reason = "facts have an option")]
fn leader(client: u64, term: i64, value: &str) -> Option<Leader> {
    Some(Leader { key: format!("/e/{client}").into(), term, value: value.into() })
}

fn read(moments: (u64, u64), leader: Option<Leader>) -> ElectionFact {
    fact(90, moments, ElectionEvent::Read(leader))
}

fn observed(at: u64, leader: Option<Leader>) -> ElectionFact {
    fact(91, (at, at), ElectionEvent::Observed(leader))
}

fn broken_rule(facts: &[ElectionFact]) -> Option<&'static str> {
    check(&History { elections: facts.to_vec(), ..History::default() }).err().map(|violation| violation.rule)
}

/// Client 1 leads in term 5, proclaims and resigns. Client 2 leads in term 7 and proclaims.
fn two_terms() -> Vec<ElectionFact> {
    vec![
        campaign(1, (1, 10), 5),
        proclaim(1, (11, 12), 5, "p1", LeaderOutcome::Done),
        fact(1, (20, 22), ElectionEvent::Resigned { term: 5, outcome: LeaderOutcome::Done }),
        campaign(2, (2, 30), 7),
        proclaim(2, (31, 33), 7, "p2", LeaderOutcome::Done),
    ]
}

fn with(more: &[ElectionFact]) -> Vec<ElectionFact> {
    [two_terms(), more.to_vec()].concat()
}

#[test]
fn reads_and_observations_of_the_current_leader_pass() {
    let reads = [
        read((13, 14), leader(1, 5, "p1")),
        read((11, 14), leader(1, 5, "c1")),
        read((23, 25), None),
        read((21, 29), leader(2, 7, "c2")),
        read((40, 41), leader(2, 7, "p2")),
    ];
    let observations = [
        observed(15, leader(1, 5, "c1")),
        observed(16, leader(1, 5, "p1")),
        observed(26, None),
        observed(40, leader(2, 7, "c2")),
        observed(41, leader(2, 7, "p2")),
    ];
    assert_eq!(broken_rule(&with(&reads)), None);
    assert_eq!(broken_rule(&with(&observations)), None, "observers may be late");
}

#[test]
fn a_term_has_one_leader() {
    let rule = Some(ONE_LEADER);
    assert_eq!(broken_rule(&with(&[campaign(3, (3, 40), 7)])), rule);
    assert_eq!(broken_rule(&with(&[observed(40, leader(3, 7, "c2"))])), rule);
}

#[test]
fn a_deposed_leader_does_not_lead() {
    let rule = Some(DEPOSED);
    assert_eq!(broken_rule(&with(&[proclaim(1, (35, 36), 5, "late", LeaderOutcome::Done)])), rule, "client 2 leads");
    assert_eq!(
        broken_rule(&with(&[proclaim(1, (23, 24), 5, "late", LeaderOutcome::Done)])),
        rule,
        "client 1 has resigned"
    );
    assert_eq!(broken_rule(&with(&[proclaim(1, (35, 36), 5, "late", LeaderOutcome::Lost)])), None);
    assert_eq!(broken_rule(&with(&[proclaim(1, (35, 36), 5, "late", LeaderOutcome::Unknown)])), None);
    assert_eq!(broken_rule(&with(&[campaign(3, (34, 50), 6)])), rule, "terms increase");
    // An observer saw a later term.
    let other = [campaign(3, (3, 60), 0), observed(40, leader(3, 9, "c3"))];
    assert_eq!(
        broken_rule(&with(&[&other[..], &[proclaim(2, (41, 42), 7, "late", LeaderOutcome::Done)]].concat())),
        rule
    );
    assert_eq!(
        broken_rule(&with(&[&other[..], &[proclaim(2, (39, 42), 7, "both", LeaderOutcome::Done)]].concat())),
        None
    );
}

#[test]
fn a_read_sees_earlier_proclamations_and_terms() {
    let rule = Some(DEPOSED);
    assert_eq!(broken_rule(&with(&[read((34, 35), leader(1, 5, "p1"))])), rule, "client 2 leads");
    assert_eq!(broken_rule(&with(&[read((13, 14), leader(1, 5, "c1"))])), rule, "it had proclaimed p1");
    assert_eq!(broken_rule(&with(&[read((34, 35), leader(2, 7, "c2"))])), rule, "it had proclaimed p2");
    let none = [read((15, 16), None), read((17, 18), leader(1, 5, "p1"))];
    assert_eq!(broken_rule(&with(&none)), rule, "the term was over");
}

#[test]
fn observers_see_terms_and_values_in_order() {
    let rule = Some(OBSERVED);
    for (first, second) in [
        (leader(2, 7, "c2"), leader(1, 5, "p1")),
        (leader(1, 5, "p1"), leader(1, 5, "c1")),
        (leader(2, 7, "p2"), leader(2, 7, "c2")),
    ] {
        assert_eq!(broken_rule(&with(&[observed(50, first.clone()), observed(51, second.clone())])), rule);
        assert_eq!(broken_rule(&with(&[observed(50, second), observed(51, first)])), None);
    }
    let again = [observed(50, leader(2, 7, "p2")), observed(51, None), observed(52, leader(2, 7, "p2"))];
    assert_eq!(broken_rule(&with(&again)), rule, "its term was over");
}

#[test]
fn a_seen_value_was_set_by_a_candidate_or_leader() {
    let rule = Some(PROCLAIMED);
    assert_eq!(broken_rule(&with(&[observed(50, leader(2, 7, "made up"))])), rule);
    assert_eq!(broken_rule(&with(&[observed(50, leader(2, 7, "p1"))])), rule, "it is from another term");
    assert_eq!(
        broken_rule(&with(&[observed(32, leader(2, 7, "p2")), observed(33, None)])),
        None,
        "the request was in flight"
    );
    assert_eq!(broken_rule(&with(&[observed(30, leader(2, 7, "p2"))])), rule, "it was sent later");
    assert_eq!(
        broken_rule(&[campaign(3, (1, 60), 0), read((5, 9), leader(3, 8, "c3"))]),
        None,
        "the candidate did not learn that it leads"
    );
}

/// The verdict on the facts together with a log of the store.
fn broken_rule_with_log(facts: Vec<ElectionFact>, changes: Vec<Change>) -> Option<&'static str> {
    let log = ChangeLog { from: 2, to: 20, changes };
    let start = Snapshot { revision: 1, keys: Vec::new() };
    let history = History { elections: facts, log: Some(log), start: Some(start), ..History::default() };
    check(&history).err().map(|violation| violation.rule)
}

fn written(client: u64, term: i64, mod_revision: i64, value: &str) -> Change {
    let key = format!("/e/{client}").into();
    Change::Put(Kv { key, value: value.into(), create_revision: term, mod_revision, ..Kv::default() })
}

fn log() -> Vec<Change> {
    vec![
        written(1, 5, 5, "c1"),
        written(2, 7, 7, "c2"),
        written(1, 5, 8, "p1"),
        Change::Delete { key: "/e/1".into(), revision: 10 },
        written(2, 7, 12, "p2"),
    ]
}

#[test]
fn the_log_has_every_seen_leader() {
    let rule = Some(FIRST_LEADS);
    assert_eq!(broken_rule_with_log(with(&[read((11, 14), leader(1, 5, "c1"))]), log()), None);
    // Client 3 waits until client 2 is gone.
    let early = [campaign(3, (1, 60), 0), observed(50, leader(3, 9, "c3"))];
    let mut changes = log();
    changes.push(written(3, 9, 13, "c3"));
    assert_eq!(broken_rule_with_log(with(&early), changes.clone()), rule);
    changes.push(Change::Delete { key: "/e/2".into(), revision: 14 });
    assert_eq!(broken_rule_with_log(with(&early), changes), None);
}

#[test]
fn a_proclamation_is_in_the_log_once_or_not_at_all() {
    let rule = Some(WRITTEN_ONCE);
    let without = |revision| log().into_iter().filter(|change| change.revision() != revision).collect::<Vec<_>>();
    assert_eq!(broken_rule_with_log(two_terms(), without(8)), rule, "the acknowledged one is missing");
    let unknown = proclaim(2, (35, 36), 7, "p3", LeaderOutcome::Unknown);
    assert_eq!(broken_rule_with_log(with(&[unknown.clone()]), log()), None);
    let once = [log(), vec![written(2, 7, 13, "p3")]].concat();
    assert_eq!(broken_rule_with_log(with(&[unknown.clone()]), once.clone()), None);
    let twice = [once.clone(), vec![written(2, 7, 14, "p3")]].concat();
    assert_eq!(broken_rule_with_log(with(&[unknown]), twice), rule);
    assert_eq!(
        broken_rule_with_log(with(&[proclaim(2, (35, 36), 7, "p3", LeaderOutcome::Lost)]), once),
        rule,
        "it was refused"
    );
    let waits = [log(), vec![written(4, 13, 13, "c4"), written(4, 13, 14, "p4")]].concat();
    assert_eq!(
        broken_rule_with_log(with(&[proclaim(4, (35, 36), 13, "p4", LeaderOutcome::Unknown)]), waits),
        rule,
        "client 2 leads"
    );
}

#[test]
fn a_repeated_campaign_may_write_its_contender_key_again_unchanged() {
    let rule = Some(WRITTEN_ONCE);
    let again = [log(), vec![written(2, 7, 13, "p2")]].concat();
    assert_eq!(broken_rule_with_log(two_terms(), again.clone()), rule, "the campaign had one attempt");
    let repeated = with(&[campaign(2, (2, 30), 0)]);
    assert_eq!(broken_rule_with_log(repeated.clone(), again.clone()), None);
    let replaced = [log(), vec![written(2, 7, 13, "c2"), written(2, 7, 14, "p2")]].concat();
    assert_eq!(broken_rule_with_log(repeated, replaced), rule, "c2 replaced p2, which came again");
    assert_eq!(
        broken_rule_with_log(with(&[campaign(2, (3, 30), 0)]), again.clone()),
        rule,
        "another campaign was repeated"
    );
    assert_eq!(
        broken_rule_with_log(with(&[campaign(1, (1, 10), 0)]), again),
        rule,
        "another client's campaign was repeated"
    );
}
