//! A real history passes all checks, and fails after any single change. So the checkers detect errors in real
//! histories.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::time::Duration;

use quorate_tests::checkers::history::{
    Action, ActionResult, Change, ElectionEvent, ElectionFact, History, Hold, HoldMode, Input, Kv, LeaderOutcome,
    LeaseEvent, LeaseFact, Outcome, Response, Span, WatchMessage,
};
use quorate_tests::checkers::{Tolerance, check};
use quorate_tests::cluster::Cluster;
use quorate_tests::turn;
use quorate_tests::wait::until;

use crate::histories::start;

/// The lock that clients of both APIs use.
const LOCK: &str = "/chaos/locks/one";
const PERMITS: &str = "/chaos/locks/permits";
const ELECTION: &str = "/chaos/elections/one";
/// Clients of the lock through etcd's API.
const ETCD_LOCKERS: RangeInclusive<u64> = 1441..=1460;

#[track_caller]
fn rejected(history: &History, what: &str) {
    let violations = check(history, Tolerance::default());
    assert!(!violations.is_empty(), "{what}: not rejected");
    println!("{what}: {}", violations[0].rule);
}

/// Index and revision of an acknowledged sequential put. No client changes its key later.
fn lasting_put(history: &History) -> Option<(usize, i64)> {
    history.operations.iter().enumerate().find_map(|(place, operation)| {
        let Outcome::Done { revision, .. } = operation.outcome else { return None };
        let Input::Txn(txn) = &operation.input else { return None };
        matches!(txn.then.as_slice(), [Action::PutSequential { .. }]).then_some((place, revision))
    })
}

/// Removes the changes of a revision from everything that was read after the run.
fn forget(history: &mut History, revision: i64) {
    for change in &mut history.log.as_mut().unwrap().changes {
        if change.revision() == revision {
            *change = Change::Delete { key: change.key().clone(), revision };
        }
    }
    history.end.as_mut().unwrap().keys.retain(|kv| kv.mod_revision != revision);
    for message in history.watches.iter_mut().flat_map(|watch| &mut watch.messages) {
        if let WatchMessage::Events { events, .. } = message {
            events.retain(|event| event.change.revision() != revision);
        }
    }
}

/// The keys that a linearizable read of one key returned.
fn a_read(history: &mut History) -> &mut Vec<Kv> {
    let found = history.operations.iter_mut().rev().find_map(|operation| {
        let whole = matches!(&operation.input, Input::Txn(txn) if !txn.serializable
            && matches!(txn.then.as_slice(), [Action::Read { span: Span::Key(_), .. }]));
        match &mut operation.outcome {
            Outcome::Done { response: Response { results, .. }, .. } if whole => match results.as_mut_slice() {
                [ActionResult::Read(kvs)] if !kvs.is_empty() => Some(kvs),
                _ => None,
            },
            _ => None,
        }
    });
    found.expect("the history has no read of an existing key")
}

/// The messages of a watch, and the indexes of the first two with events.
fn a_watch(history: &mut History, etcd: bool) -> (&mut Vec<WatchMessage>, usize, usize) {
    let mut watches = history.watches.iter_mut().filter(|watch| watch.name.contains("etcd") == etcd);
    let found = watches.find_map(|watch| {
        let is_events = |at: &usize| matches!(watch.messages[*at], WatchMessage::Events { .. });
        let events: Vec<usize> = (0..watch.messages.len()).filter(is_events).collect();
        (events.len() > 1).then(|| (&mut watch.messages, events[0], events[1]))
    });
    found.expect("no watch has two messages with events")
}

/// Changes a lease so that it ended right after it was granted for an hour.
fn end_early(history: &mut History) {
    let fact = history.leases.iter_mut().find(|fact| matches!(fact.what, LeaseEvent::Alive { .. }));
    let fact = fact.expect("no lease was granted");
    fact.what = LeaseEvent::Alive { ttl_ms: 3_600_000 };
    let (lease, until) = (fact.lease, fact.completed);
    history.leases.retain(|fact| fact.lease != lease || fact.completed <= until);
    history.leases.push(LeaseFact { lease, invoked: until + 1, completed: until + 2, what: LeaseEvent::Gone });
}

/// The successful holds of a lock or an election, in the order of their tokens.
fn held<'h>(history: &'h mut History, lock: &str) -> Vec<&'h mut Hold> {
    let held = history.holds.iter_mut().filter(|hold| hold.token.is_some() && hold.lock == lock.into());
    let mut held: Vec<_> = held.collect();
    held.sort_by_key(|hold| hold.token);
    held
}

/// Extends an exclusive hold into the next one. `next_is_etcds`: that one is a hold through etcd's API.
fn hold_longer(history: &mut History, lock: &str, next_is_etcds: bool) {
    let mut held = held(history, lock);
    held.retain(|hold| hold.mode == HoldMode::Exclusive);
    let next = held
        .iter()
        .skip(1)
        .position(|hold| is_etcds(hold) == next_is_etcds)
        .expect("the lock had less than two holders");
    held[next].ended = Some(held[next + 1].completed + 1);
}

fn is_etcds(hold: &Hold) -> bool {
    ETCD_LOCKERS.contains(&hold.client)
}

/// Lets three clients hold two permits at the same time.
fn exceed_permits(history: &mut History) {
    let mut held = held(history, PERMITS);
    let [one, two, three, ..] = held.as_mut_slice() else { panic!("less than three clients had a permit") };
    (one.ended, two.ended) = (Some(three.completed + 1), Some(three.completed + 1));
}

/// Changes a refused proclamation of a deposed leader into a successful one.
fn accept_late_proclamation(history: &mut History) {
    let mut outcomes = history.elections.iter_mut().filter_map(|fact| match &mut fact.what {
        ElectionEvent::Proclaimed { outcome, .. } => Some(outcome),
        _ => None,
    });
    *outcomes.find(|outcome| **outcome == LeaderOutcome::Lost).expect("no proclamation was refused") =
        LeaderOutcome::Done;
}

/// Swaps two events of one client, so that the leader of the later term comes first.
fn swap_terms(history: &mut History, of: impl Fn(&ElectionFact) -> Option<(u64, i64)>) {
    let found: Vec<_> = (0..).zip(&history.elections).filter_map(|(at, fact)| Some((at, of(fact)?))).collect();
    let pairs = found.iter().flat_map(|one| found.iter().map(move |two| (one, two)));
    let mut pairs = pairs.filter(|((_, (asker, one)), (_, (other, two)))| asker == other && one < two);
    let ((one, _), (two, _)) = pairs.next().expect("no client saw two terms");
    let (one, two): (usize, usize) = (*one, *two);
    let first = history.elections[one].what.clone();
    history.elections[one].what = std::mem::replace(&mut history.elections[two].what, first);
}

fn observed(fact: &ElectionFact) -> Option<(u64, i64)> {
    match &fact.what {
        ElectionEvent::Observed(leader) => Some((fact.client, leader.as_ref()?.term)),
        _ => None,
    }
}

fn read(fact: &ElectionFact) -> Option<(u64, i64)> {
    match &fact.what {
        ElectionEvent::Read(leader) => Some((fact.client, leader.as_ref()?.term)),
        _ => None,
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: tries many cases"]
async fn the_checkers_reject_every_changed_history() {
    turn::half();
    let cluster = Cluster::start(1).await;
    let run = start(&cluster, Duration::from_secs(3)).await;
    run.go_on(1_000).await;
    until("the history to have everything that the test changes", || async {
        if is_full(&mut run.load.recorder().history()) { Ok(()) } else { Err("some events are missing") }
    })
    .await;
    let history = run.end(&cluster).await.history;
    let tampered = |what: &str, tamper: &dyn Fn(&mut History)| {
        let mut other = history.clone();
        tamper(&mut other);
        rejected(&other, what);
    };

    let (place, revision) = lasting_put(&history).expect("no sequential put");
    tampered("a lost acknowledged write", &|history| forget(history, revision));
    tampered("a value that no client wrote", &|history| {
        let Input::Txn(txn) = &mut history.operations[place].input else { panic!("not a put") };
        let Action::PutSequential { value, .. } = &mut txn.then[0] else { panic!("not a put") };
        *value = "something else".into();
    });
    tampered("a stale read", &|history| a_read(history).clear());
    for etcd in [false, true] {
        tampered("swapped messages of a watch", &|history| {
            let (messages, one, two) = a_watch(history, etcd);
            messages.swap(one, two);
        });
        tampered("a missing event of a watch", &|history| {
            let (messages, one, _) = a_watch(history, etcd);
            let WatchMessage::Events { events, .. } = &mut messages[one] else { panic!("no events") };
            events.remove(0);
        });
    }
    tampered("a lease that ends early", &end_early);
    for etcd in [false, true] {
        tampered("two holders of one lock", &|history| hold_longer(history, LOCK, etcd));
    }
    tampered("more holders than permits", &exceed_permits);
    tampered("two leaders at a time", &|history| hold_longer(history, ELECTION, false));
    tampered("a proclamation of a deposed leader", &accept_late_proclamation);
    tampered("an observer that sees an old leader again", &|history| swap_terms(history, observed));
    tampered("a read of a deposed leader", &|history| swap_terms(history, read));
}

/// Whether the history has everything that the test changes.
fn is_full(history: &mut History) -> bool {
    let mut exclusive = held(history, LOCK);
    exclusive.retain(|hold| hold.mode == HoldMode::Exclusive);
    let both = [false, true].iter().all(|etcd| exclusive.iter().skip(1).any(|hold| is_etcds(hold) == *etcd));
    let late = history
        .elections
        .iter()
        .any(|fact| matches!(fact.what, ElectionEvent::Proclaimed { outcome: LeaderOutcome::Lost, .. }));
    let terms = |of: fn(&ElectionFact) -> Option<(u64, i64)>| {
        let terms: BTreeSet<_> = history.elections.iter().filter_map(of).collect();
        terms.iter().zip(terms.iter().skip(1)).any(|(one, two)| one.0 == two.0)
    };
    let (observers, readers) = (terms(observed), terms(read));
    let holds = held(history, PERMITS).len() > 2 && held(history, ELECTION).len() > 1;
    both && late && observers && readers && holds && lasting_put(history).is_some()
}
