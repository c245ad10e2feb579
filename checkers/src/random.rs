//! Checkers and random histories: valid histories pass, and each kind of error is detected.
//!
//! `QUORATE_SEED=7` repeats one seed, and `QUORATE_SEEDS=1` tries new ones. Without them the seeds are always the same.

use super::generate::{self, Wanted, history, seeds};
use super::history::{ActionResult, Change, History, Outcome, WatchMessage};
use super::{Tolerance, Verdict, check, linearizable, once, order, search, watches};

const SMALL: Wanted = Wanted { operations: 60, clients: 4, keys: 3, rich: false };
const RICH: Wanted = Wanted { operations: 200, clients: 5, keys: 5, rich: true };

#[test]
fn valid_histories_pass_every_checker() {
    for seed in seeds(150) {
        for wanted in [SMALL, RICH] {
            let history = history(seed, wanted);
            assert_eq!(check(&history, Tolerance::default()), [], "QUORATE_SEED={seed}");
        }
    }
}

#[test]
fn valid_histories_pass_without_a_log() {
    for seed in seeds(150) {
        for wanted in [SMALL, RICH] {
            let mut history = history(seed, wanted);
            history.log = None;
            assert_eq!(linearizable::check(&history), Ok(()), "QUORATE_SEED={seed}");
            history.watches.clear();
            history.end = None;
            assert_eq!(linearizable::check(&history), Ok(()), "QUORATE_SEED={seed}, from answers alone");
        }
    }
}

#[test]
fn a_written_history_is_read_back_the_same() {
    for seed in seeds(5) {
        let history = history(seed, RICH);
        let mut written = Vec::new();
        history.write(&mut written).unwrap();
        assert_eq!(History::read(&written[..]).unwrap(), history, "QUORATE_SEED={seed}");
    }
}

/// Revisions add information. So the checker that uses them must reject at least what the search rejects.
#[test]
fn the_check_by_revisions_rejects_whatever_the_search_rejects() {
    let (mut both, mut one) = (0, 0);
    for seed in seeds(200) {
        let mut history = history(seed, SMALL);
        let reads = generate::reads(&history);
        let Some(read) = reads.get(seed as usize % reads.len().max(1)) else { continue };
        let Outcome::Done { response, .. } = &mut history.operations[*read].outcome else { continue };
        for result in &mut response.results {
            match result {
                ActionResult::Read(kvs) if seed % 2 == 0 => kvs.clear(),
                ActionResult::Read(kvs) => kvs.iter_mut().for_each(|kv| kv.version += 1),
                ActionResult::Put { .. } | ActionResult::Deleted(_) => {}
            }
        }
        let by_revisions = linearizable::check(&history);
        match search::check(&history) {
            Err(found) => {
                assert!(by_revisions.is_err(), "QUORATE_SEED={seed}: only the search saw {found}");
                both += 1;
            }
            Ok(_) => one += usize::from(by_revisions.is_err()),
        }
    }
    println!("{both} rejected by both, {one} only by revisions");
    assert!(both > 0 || std::env::var("QUORATE_SEED").is_ok());
}

/// Breaks histories in one way, and expects each checker to reject each with its rule.
fn rejected(by: &[(Checker, &[&str])], breaking: impl Fn(&mut History, usize) -> bool) {
    let mut broken = 0;
    for seed in seeds(100) {
        for wanted in [SMALL, RICH] {
            let mut history = history(seed, wanted);
            if breaking(&mut history, seed as usize) {
                broken += 1;
                for (check, rules) in by {
                    let Err(violation) = check(&history) else { panic!("QUORATE_SEED={seed} passes") };
                    assert!(rules.contains(&violation.rule), "QUORATE_SEED={seed}: {violation}");
                }
            }
        }
    }
    assert!(broken > 20 || std::env::var("QUORATE_SEED").is_ok(), "only {broken} histories could be broken like this");
}

type Checker = fn(&History) -> Verdict;

const LINEARIZABLE: (Checker, &[&str]) = (linearizable::check, &[linearizable::RULE, order::RULE]);

/// One of the indexes.
fn pick(indexes: &[usize], seed: usize) -> Option<usize> {
    indexes.get(seed % indexes.len().max(1)).copied()
}

fn writes(history: &History) -> Vec<usize> {
    generate::done(history, |_, response| response.changed())
}

fn puts(history: &History) -> Vec<usize> {
    generate::done(history, |_, response| !response.written().is_empty())
}

#[test]
fn a_read_of_a_value_that_no_client_wrote_is_rejected() {
    rejected(&[LINEARIZABLE], |history, seed| {
        let Some(index) = pick(&generate::reads(history), seed) else { return false };
        let Outcome::Done { response, .. } = &mut history.operations[index].outcome else { return false };
        for result in &mut response.results {
            if let ActionResult::Read(kvs) = result {
                for kv in kvs {
                    kv.value = "never written".into();
                }
            }
        }
        true
    });
}

#[test]
fn a_stale_read_is_rejected() {
    rejected(&[LINEARIZABLE], |history, seed| {
        let Some(index) = pick(&generate::reads(history), seed) else { return false };
        let Outcome::Done { revision: seen, .. } = history.operations[index].outcome else { return false };
        let later = writes(history).into_iter().find_map(|write| match &history.operations[write] {
            operation if matches!(operation.outcome, Outcome::Done { revision, .. } if revision > seen) => {
                Some(operation.completed)
            }
            _ => None,
        });
        let Some(later) = later else { return false };
        let operation = &mut history.operations[index];
        (operation.invoked, operation.completed) = (later + 1, later + 2);
        true
    });
}

#[test]
fn a_refused_write_that_is_applied_is_rejected() {
    rejected(&[LINEARIZABLE], |history, seed| {
        let Some(index) = pick(&puts(history), seed) else { return false };
        history.operations[index].outcome = Outcome::Refused("it says".into());
        true
    });
}

#[test]
fn an_acknowledged_write_that_is_missing_from_the_log_is_rejected() {
    rejected(&[LINEARIZABLE, (once::check, &[once::TWICE, once::LOST])], |history, seed| {
        let Some(index) = pick(&puts(history), seed) else { return false };
        let Outcome::Done { revision, .. } = history.operations[index].outcome else { return false };
        let log = history.log.as_mut().unwrap();
        for change in &mut log.changes {
            if let Change::Put(kv) = change
                && kv.mod_revision == revision
            {
                kv.value = "another value".into();
            }
        }
        true
    });
}

#[test]
fn a_write_that_is_applied_twice_is_rejected() {
    rejected(&[LINEARIZABLE, (once::check, &[once::TWICE])], |history, seed| {
        let log = history.log.as_mut().unwrap();
        let puts = log.changes.iter().filter_map(|change| match change {
            Change::Put(kv) => Some(kv.clone()),
            Change::Delete { .. } => None,
        });
        let puts: Vec<_> = puts.collect();
        let Some(mut again) = puts.get(seed % puts.len().max(1)).cloned() else { return false };
        log.to += 1;
        (again.create_revision, again.mod_revision, again.version) = (log.to, log.to, 1);
        log.changes.push(Change::Put(again));
        true
    });
}

#[test]
fn two_writes_with_swapped_revisions_are_rejected() {
    rejected(&[LINEARIZABLE], |history, seed| {
        let puts = puts(history);
        let (Some(a), Some(b)) = (pick(&puts, seed), pick(&puts, seed + 1)) else { return false };
        if a == b {
            return false;
        }
        let revision = |index: usize| history.operations[index].outcome.done().map_or(0, |(revision, _)| revision);
        let (of_a, of_b) = (revision(a), revision(b));
        for (index, other) in [(a, of_b), (b, of_a)] {
            if let Outcome::Done { revision, .. } = &mut history.operations[index].outcome {
                *revision = other;
            }
        }
        true
    });
}

/// The indexes of a watch and of one of its messages with events.
fn message(history: &History, seed: usize) -> Option<(usize, usize)> {
    let mut found = Vec::new();
    for (index, watch) in history.watches.iter().enumerate() {
        let messages =
            watch.messages.iter().enumerate().filter(|(_, message)| matches!(message, WatchMessage::Events { .. }));
        found.extend(messages.map(|(message, _)| (index, message)));
    }
    found.get(seed % found.len().max(1)).copied()
}

#[test]
fn a_missing_repeated_or_swapped_message_of_a_watch_is_rejected() {
    use watches::{ORDERED, PROGRESS, RELIABLE, RESUMABLE};
    let by: (Checker, &[&str]) = (watches::check, &[ORDERED, PROGRESS, RELIABLE, RESUMABLE]);
    rejected(&[by], |history, seed| {
        let Some((watch, message)) = message(history, seed) else { return false };
        history.watches[watch].messages.remove(message);
        true
    });
    rejected(&[by], |history, seed| {
        let Some((watch, message)) = message(history, seed) else { return false };
        let repeated = history.watches[watch].messages[message].clone();
        history.watches[watch].messages.insert(message + 1, repeated);
        true
    });
    rejected(&[by], |history, seed| {
        let Some((watch, message)) = message(history, seed) else { return false };
        history.watches[watch].messages.swap(message, message + 1);
        true
    });
}

#[test]
fn a_missing_previous_value_is_rejected() {
    rejected(&[(watches::check, &[watches::PREVIOUS])], |history, seed| {
        let Some((watch, message)) = message(history, seed) else { return false };
        let WatchMessage::Events { events, .. } = &mut history.watches[watch].messages[message] else { return false };
        events.iter_mut().find_map(|event| event.previous.take()).is_some()
    });
}

#[test]
fn a_history_of_100_000_operations_can_be_checked() {
    let seed = seeds(1).next().unwrap_or_default();
    let history = history(seed, Wanted { operations: 100_000, clients: 16, keys: 200, rich: false });
    let began = std::time::Instant::now();
    assert_eq!(check(&history, Tolerance::default()), [], "QUORATE_SEED={seed}");
    println!(
        "{} operations, {} changes: {:?}",
        history.operations.len(),
        history.log.unwrap().changes.len(),
        began.elapsed()
    );
}
