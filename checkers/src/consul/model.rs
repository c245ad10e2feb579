//! The reference model of Consul's API: what a request answers and changes, and what the cluster changes by itself.
//!
//! Invariants:
//! - The model follows docs/reference/consul-compatibility.md, and shares no code with the door.
//! - A session ends in one revision, and its keys are released or deleted in a later one. Between the two, a key still
//!   shows the session, but no session can use or take its lock.

use std::collections::{BTreeMap, BTreeSet};

use super::timeline::State;
use super::{Answer, Ask, Content, Entry, Request, SessionTerms, Step, Verb};
use crate::history::{Action, Moment, Octets};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Failure {
    Unmet,
    Delayed,
    NoSession,
}

/// By the position of the step.
pub(super) type Failures = BTreeMap<usize, Failure>;

/// Whether the request turns one state into the other, with the answer that it got. The states may be the same.
pub(super) fn explains(request: &Request, before: &State, after: &State) -> bool {
    let got = |expected: Answer| request.answer().is_none_or(|answer| *answer == expected);
    let changes_only_sessions = || before.entries == after.entries && before.delayed == after.delayed;
    let changed_sessions = || before.sessions.symmetric_difference(&after.sessions).collect::<Vec<_>>();
    match &request.ask {
        Ask::Kv(_) | Ask::Txn(_) => {
            let mut draft = Draft::of(before, after);
            let failures = draft.run_all(request.ask.steps());
            let entries = if failures.is_empty() { &draft.entries } else { &before.entries };
            *entries == after.entries
                && before.has_sessions_of(after)
                && got(answer(&request.ask, &failures, draft.results))
        }
        Ask::CreateSession(_) => match changed_sessions()[..] {
            [id] => changes_only_sessions() && after.sessions.contains(id) && got(Answer::Created(id.clone())),
            _ => false,
        },
        Ask::DestroySession(id) => {
            changes_only_sessions()
                && changed_sessions().into_iter().all(|changed| changed == id)
                && !after.sessions.contains(id)
                && got(Answer::Bool(true))
        }
        Ask::ReadSession(id) => before.revision == after.revision && got(Answer::Bool(before.sessions.contains(id))),
    }
}

/// The steps that fail in this state.
pub(super) fn failures(ask: &Ask, state: &State) -> Failures {
    Draft::of(state, state).run_all(ask.steps())
}

fn answer(ask: &Ask, failures: &Failures, results: Vec<Entry>) -> Answer {
    match (ask, failures.values().next()) {
        (Ask::Kv(Step { verb: Verb::Get | Verb::GetTree, .. }) | Ask::Txn(_), None) => Answer::Entries(results),
        (Ask::Txn(_), Some(_)) => Answer::Errors(failures.keys().copied().collect()),
        (_, Some(Failure::NoSession)) => Answer::InvalidSession,
        (_, failure) => Answer::Bool(failure.is_none()),
    }
}

/// Whether these actions of another API make all the difference between two states.
pub(super) fn is_made_by(actions: &[Action], before: &State, after: &State) -> bool {
    let expected = |name: &String| {
        let (path, old) = (Octets::from(format!("/{name}")), before.entries.get(name));
        actions.iter().fold(old.cloned(), |entry, action| match action {
            Action::Put { key, value, .. } if *key == path => {
                let mut entry = entry.unwrap_or_else(|| new_entry(name, after.revision));
                entry.content.value = value.to_string();
                Some(Entry { modify_index: after.revision, ..entry })
            }
            Action::Delete { span } if span.contains(&path) => None,
            _ => entry,
        })
    };
    let mut names = before.entries.keys().chain(after.entries.keys());
    before.has_sessions_of(after) && names.all(|name| expected(name).as_ref() == after.entries.get(name))
}

fn new_entry(key: &str, create_index: i64) -> Entry {
    Entry { key: key.to_owned(), create_index, ..Entry::default() }
}

/// A request in progress. Each step sees the changes of the steps before it.
struct Draft<'a> {
    before: &'a State,
    after: &'a State,
    /// The index of the keys that the request writes. No key has it if the two states are the same.
    revision: i64,
    entries: BTreeMap<String, Entry>,
    results: Vec<Entry>,
}

impl<'a> Draft<'a> {
    fn of(before: &'a State, after: &'a State) -> Self {
        let revision = after.revision.max(before.revision + 1);
        Self { before, after, revision, entries: before.entries.clone(), results: Vec::new() }
    }

    fn run_all(&mut self, steps: &[Step]) -> Failures {
        let failed = steps.iter().enumerate().filter_map(|(position, step)| Some((position, self.run(step).err()?)));
        let mut failures: Failures = failed.collect();
        // A lock delay hides all other failures.
        if failures.values().any(|failure| *failure == Failure::Delayed) {
            failures.retain(|_, failure| *failure == Failure::Delayed);
        }
        failures
    }

    fn run(&mut self, Step { key, verb }: &Step) -> Result<(), Failure> {
        let require = |holds: bool| if holds { Ok(()) } else { Err(Failure::Unmet) };
        let found = self.entries.get(key).cloned();
        let index = found.as_ref().map_or(0, |entry| entry.modify_index);
        let holder = found.as_ref().and_then(|entry| entry.session.clone());
        let is_held_by = |session: &String| holder.as_ref() == Some(session) && self.before.sessions.contains(session);
        match verb {
            Verb::Set(content) => self.put(key, content, holder),
            Verb::Cas(content, expected) => {
                require(index == *expected)?;
                self.put(key, content, holder);
            }
            Verb::Lock(..) if self.before.delayed.contains(key) => return Err(Failure::Delayed),
            Verb::Lock(_, session) if !self.before.sessions.contains(session) => return Err(Failure::NoSession),
            Verb::Lock(content, session) => {
                require(holder.is_none() || is_held_by(session))?;
                self.put(key, content, Some(session.clone()));
            }
            Verb::Unlock(content, session) => {
                require(is_held_by(session))?;
                self.put(key, content, None);
            }
            Verb::DeleteCas(expected) if found.is_some() && index != *expected => return Err(Failure::Unmet),
            Verb::Delete | Verb::DeleteCas(_) => drop(self.entries.remove(key)),
            Verb::DeleteTree => self.entries.retain(|name, _| !name.starts_with(key)),
            Verb::Get => self.results.push(found.ok_or(Failure::Unmet)?),
            Verb::GetTree => self.results.extend(self.entries.values().filter(|it| it.key.starts_with(key)).cloned()),
            Verb::CheckIndex(expected) => self.show(found.filter(|_| index == *expected).ok_or(Failure::Unmet)?),
            Verb::CheckSession(session) => self.show(found.filter(|_| is_held_by(session)).ok_or(Failure::Unmet)?),
            Verb::CheckNotExists => require(found.is_none())?,
        }
        Ok(())
    }

    fn put(&mut self, key: &str, content: &Content, session: Option<String>) {
        // A key that one transaction deletes and sets again keeps its create index.
        let created = self.before.entries.get(key).map_or(self.revision, |entry| entry.create_index);
        let old = self.entries.get(key).cloned().unwrap_or_else(|| new_entry(key, created));
        let lock_index = old.lock_index + u64::from(old.session.is_none() && session.is_some());
        let mut entry = Entry { content: content.clone(), session, lock_index, ..old };
        // An equal write keeps the index. It may raise it if a concurrent write has only just made the key equal.
        let has_risen = self.after.entries.get(key).is_some_and(|next| next.modify_index == self.revision);
        if has_risen || self.entries.get(key) != Some(&entry) {
            entry.modify_index = self.revision;
        }
        self.entries.insert(key.to_owned(), entry.clone());
        self.show(entry);
    }

    /// Only reads show the value.
    fn show(&mut self, mut entry: Entry) {
        entry.content.value.clear();
        self.results.push(entry);
    }
}

/// A change that needs no request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum OwnChange {
    Expired,
    /// The end of a session whose id no client has learnt.
    Abandoned,
    Released,
    Deleted,
    DelayEnded,
}

impl OwnChange {
    pub fn name(self) -> &'static str {
        match self {
            Self::Expired => "session: expired",
            Self::Abandoned => "session: was abandoned",
            Self::Released => "ended session: released a key",
            Self::Deleted => "ended session: deleted a key",
            Self::DelayEnded => "lock delay: ended",
        }
    }
}

/// The sessions whose ids a client has learnt, with the moment at which it asked for them.
pub(super) struct Sessions<'a>(BTreeMap<&'a str, (Moment, SessionTerms)>);

impl<'a> Sessions<'a> {
    pub fn of(requests: &'a [Request]) -> Self {
        let created = requests.iter().filter_map(|request| match (&request.ask, request.answer()?) {
            (Ask::CreateSession(terms), Answer::Created(id)) => Some((id.as_str(), (request.invoked, *terms))),
            _ => None,
        });
        Self(created.collect())
    }

    pub fn terms(&self, id: &str) -> Option<SessionTerms> {
        self.0.get(id).map(|(_, terms)| *terms)
    }

    /// The parts of a change that has happened by `moment`. `None`: one of them needs a request.
    pub fn own_changes(&self, before: &State, after: &State, moment: Moment) -> Option<Vec<OwnChange>> {
        let mut own: Vec<_> = before.delayed.difference(&after.delayed).map(|_| OwnChange::DelayEnded).collect();
        for ended in before.sessions.difference(&after.sessions) {
            own.push(match self.0.get(ended.as_str()) {
                None => OwnChange::Abandoned,
                // A session lives for twice its TTL.
                Some((asked, terms)) => (asked + 2 * terms.ttl_ms? * 1_000 <= moment).then_some(OwnChange::Expired)?,
            });
        }
        let mut delays = BTreeSet::new();
        for (key, old) in before.entries.iter().filter(|(key, old)| after.entries.get(*key) != Some(*old)) {
            let terms = self.terms(old.session.as_ref().filter(|holder| !before.sessions.contains(*holder))?)?;
            let released = Entry { session: None, modify_index: after.revision, ..old.clone() };
            if after.entries.get(key) != Some(&released).filter(|_| !terms.deletes) {
                return None;
            }
            own.push(if terms.deletes { OwnChange::Deleted } else { OwnChange::Released });
            delays.extend((terms.delay_ms > 0).then_some(key));
        }
        let has_new_key = after.entries.keys().any(|key| !before.entries.contains_key(key));
        let has_its_delays = after.delayed.difference(&before.delayed).eq(delays);
        (!has_new_key && has_its_delays && after.sessions.is_subset(&before.sessions)).then_some(own)
    }
}
