//! Exactly once: no write is applied twice, however often it was sent, and no acknowledged write is lost.
//!
//! The checker counts values, so it does not depend on revisions. Each put in the log needs a request that asked for
//! its value, and each acknowledged put must be in the log.
//!
//! Invariants:
//! - All attempts with one request id are one request.
//! - A write outside the range of the log is never called lost.

use std::collections::{BTreeMap, HashMap, HashSet};

use super::history::{Action, ActionResult, Change, History, Input, Octets, Operation, Outcome, RequestId};
use super::{Verdict, Violation};

pub(crate) const TWICE: &str = "exactly once";
pub(crate) const LOST: &str = "no acknowledged write lost";

pub(crate) fn check(history: &History) -> Verdict {
    one_response_per_request(history)?;
    no_put_without_request(history)?;
    acknowledged_puts_exist(history)
}

fn one_response_per_request(history: &History) -> Verdict {
    let mut first: HashMap<RequestId, &Operation> = HashMap::new();
    for operation in &history.operations {
        let (Some(request), Some((revision, response))) = (operation.request, operation.outcome.done()) else {
            continue;
        };
        let first = *first.entry(request).or_insert(operation);
        let Some((first_revision, first_response)) = first.outcome.done() else { continue };
        let same = (response.changed(), response.succeeded) == (first_response.changed(), first_response.succeeded);
        if !same || (response.changed() && revision != first_revision) {
            let text = format!("one request had two responses: {first:?} and {operation:?}");
            return Err(Violation::new(TWICE, text));
        }
    }
    Ok(())
}

/// A request: its id, or the index of an operation without an id.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Request {
    Id(RequestId),
    Operation(usize),
}

/// A value and where it was put: the key, or the directory of a sequential put.
type Put = (Octets, Octets);

fn no_put_without_request(history: &History) -> Verdict {
    let Some(log) = &history.log else { return Ok(()) };
    let requests = requests(history);
    let mut counts: BTreeMap<Put, usize> = BTreeMap::new();
    for change in &log.changes {
        if let Change::Put(kv) = change
            && !history.is_unrecorded(&kv.key)
        {
            let directory = kv.key.parent().map(Octets::from).filter(|path| kv.key.sequence_in(path).is_some());
            let sequential = directory.map(|path| (path, kv.value.clone())).filter(|put| requests.contains_key(put));
            *counts.entry(sequential.unwrap_or_else(|| (kv.key.clone(), kv.value.clone()))).or_default() += 1;
        }
    }
    for (put, count) in &counts {
        let requested = requests.get(put).map_or(0, HashSet::len);
        if *count > requested {
            let (key, value) = put;
            let text = format!("{value:?} was put {count} times to {key:?}, and requested {requested} times");
            return Err(Violation::new(TWICE, text));
        }
    }
    Ok(())
}

/// The requests that may have made each put.
fn requests(history: &History) -> HashMap<Put, HashSet<Request>> {
    let mut requests: HashMap<Put, HashSet<Request>> = HashMap::new();
    for (index, operation) in history.operations.iter().enumerate() {
        let Input::Txn(txn) = &operation.input else { continue };
        let request = operation.request.map_or(Request::Operation(index), Request::Id);
        let actions: Vec<&Action> = match &operation.outcome {
            Outcome::Refused(_) => continue,
            Outcome::Unknown(_) => txn.actions().collect(),
            Outcome::Done { response, .. } => txn.branch(response.succeeded).iter().collect(),
        };
        for action in actions {
            let put = match action {
                Action::Put { key, value, .. } => (key.clone(), value.clone()),
                Action::PutSequential { directory, value, .. } => (directory.clone(), value.clone()),
                Action::Read { .. } | Action::Delete { .. } => continue,
            };
            requests.entry(put).or_default().insert(request);
        }
    }
    requests
}

/// Each acknowledged put is in the log at its revision. At the end its key has that value, or a later change replaced
/// it.
fn acknowledged_puts_exist(history: &History) -> Verdict {
    let log = history.log.iter().flat_map(|log| &log.changes);
    let logged: HashMap<(i64, &Octets), &Change> =
        log.map(|change| ((change.revision(), change.key()), change)).collect();
    let is_logged = |revision: i64| history.log.as_ref().is_some_and(|log| (log.from..=log.to).contains(&revision));
    let end: Option<HashMap<_, _>> =
        history.end.as_ref().map(|end| end.keys.iter().map(|kv| (&kv.key, kv.mod_revision)).collect());
    let end_revision = history.end.as_ref().map_or(0, |end| end.revision);
    for (operation, revision, key, value) in acknowledged_puts(history) {
        let change = logged.get(&(revision, key));
        if is_logged(revision) && !matches!(change, Some(Change::Put(kv)) if kv.value == *value) {
            let text = format!("the log has {change:?} at revision {revision}, which acknowledged {operation:?}");
            return Err(Violation::new(LOST, text));
        }
        let Some(end) = &end else { continue };
        let overwritten = end.get(key).is_some_and(|found| *found >= revision);
        let deleted = !end.contains_key(key) && may_be_deleted(history, key, revision);
        if revision > end_revision || !(overwritten || deleted) {
            let text = format!("at the end, at {end_revision}, {key:?} has {:?}: {operation:?}", end.get(key));
            return Err(Violation::new(LOST, text));
        }
    }
    Ok(())
}

/// Operation, revision, key and value of each acknowledged put.
fn acknowledged_puts(history: &History) -> impl Iterator<Item = (&Operation, i64, &Octets, &Octets)> {
    history.operations.iter().flat_map(|operation| {
        let actions = match (operation.outcome.done(), &operation.input) {
            (Some((revision, response)), Input::Txn(txn)) => {
                Some(txn.branch(response.succeeded).iter().zip(&response.results).map(move |pair| (revision, pair)))
            }
            _ => None,
        };
        actions.into_iter().flatten().filter_map(move |(revision, pair)| match pair {
            (Action::Put { value, .. } | Action::PutSequential { value, .. }, ActionResult::Put { key, .. }) => {
                Some((operation, revision, key, value))
            }
            _ => None,
        })
    })
}

/// Whether an operation may have deleted the key after this revision.
fn may_be_deleted(history: &History, key: &Octets, revision: i64) -> bool {
    if let Some(log) = &history.log
        && log.from <= revision
    {
        let later = log.changes.partition_point(|change| change.revision() <= revision);
        return log.changes[later..].iter().any(|change| change.key() == key);
    }
    history.operations.iter().any(|operation| match &operation.input {
        Input::Revoke { .. } => true,
        Input::Txn(txn) => txn.actions().any(|action| match action {
            Action::Delete { span } => span.contains(key),
            Action::Put { key: put, lease, .. } => put == key && *lease != 0,
            Action::PutSequential { lease, .. } => *lease != 0,
            Action::Read { .. } => false,
        }),
    })
}

#[cfg(test)]
mod tests;
