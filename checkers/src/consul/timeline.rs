//! The states of Consul's keys and sessions in their order, from the log of all changes.
//!
//! docs/internals/formats.md describes the records that have the flags, locks and sessions.
//!
//! Invariants:
//! - Two states in a row differ. A revision that changes nothing for Consul's clients has no state.
//! - A session lives while its own record exists. The door decides by the held records, so a mistake there shows.

use std::collections::{BTreeMap, BTreeSet};

use serde::Deserialize;

use super::{ANSWERS, Content, Entry};
use crate::Violation;
use crate::history::{Change, History, Kv};

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct State {
    /// The revision that made this state.
    pub revision: i64,
    pub entries: BTreeMap<String, Entry>,
    pub sessions: BTreeSet<String>,
    /// The keys in a lock delay.
    pub delayed: BTreeSet<String>,
}

/// An even number is a state. An odd one is the change between its neighbours.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Point(usize);

impl Point {
    pub const FIRST: Self = Self(0);

    pub fn number(self) -> usize {
        self.0
    }

    pub fn is_change(self) -> bool {
        self.0 % 2 == 1
    }

    pub fn state_before(self) -> Self {
        Self(self.0 - self.0 % 2)
    }

    pub fn state_after(self) -> Self {
        Self(self.0 + self.0 % 2)
    }

    pub fn up_to(self, last: Self) -> impl Iterator<Item = Self> {
        (self.0..=last.0).map(Self)
    }
}

/// It has at least the empty state.
pub(super) struct Timeline(Vec<State>);

#[derive(Default, Deserialize)]
struct FlagsRecord {
    flags: u64,
    lock_index: u64,
    holder: Option<Holder>,
}

#[derive(Deserialize)]
struct Holder {
    session: String,
}

impl Timeline {
    pub fn of(history: &History, prefix: &str) -> Result<Self, Violation> {
        let log = history.log.as_ref().ok_or_else(|| Violation::new(ANSWERS, "the history has no log of changes"))?;
        let of_keys = ["/", "quorate.flags/", "quorate.held/"].map(|kind| format!("{kind}{prefix}"));
        let counts = |key: &str| key.starts_with("quorate.sessions/") || of_keys.iter().any(|it| key.starts_with(it));
        let mut stored: BTreeMap<String, &Kv> = BTreeMap::new();
        let mut states = vec![State::default()];
        for changes in log.changes.chunk_by(|one, next| one.revision() == next.revision()) {
            for change in changes {
                let key = change.key().to_string();
                match change {
                    Change::Put(kv) if counts(&key) => stored.insert(key, kv),
                    _ => stored.remove(&key),
                };
            }
            let state = State::of(changes[0].revision(), &stored)?;
            if !states.last().is_some_and(|last| last.entries == state.entries && last.has_sessions_of(&state)) {
                states.push(state);
            }
        }
        Ok(Self(states))
    }

    pub fn last(&self) -> Point {
        Point(2 * (self.0.len() - 1))
    }

    pub fn changes(&self) -> impl Iterator<Item = Point> + use<> {
        (1..self.last().0).step_by(2).map(Point)
    }

    /// The state that a read at this revision sees.
    pub fn point_at(&self, revision: i64) -> Point {
        Point(2 * self.0.partition_point(|state| state.revision <= revision).saturating_sub(1))
    }

    /// The states before and after a change, or one state twice.
    pub fn around(&self, point: Point) -> (&State, &State) {
        (&self.0[point.0 / 2], &self.0[point.0.div_ceil(2)])
    }
}

impl State {
    fn of(revision: i64, stored: &BTreeMap<String, &Kv>) -> Result<Self, Violation> {
        let mut state = Self { revision, ..Self::default() };
        for (key, kv) in stored {
            match key.split_once('/') {
                Some(("", name)) => {
                    let record = stored.get(&format!("quorate.flags/{name}")).copied();
                    state.entries.insert(name.to_owned(), entry(name, kv, record)?);
                }
                Some(("quorate.held", name)) if kv.value.as_slice().is_empty() => {
                    state.delayed.insert(name.to_owned());
                }
                Some(("quorate.sessions", id)) => {
                    state.sessions.insert(id.to_owned());
                }
                _ => {}
            }
        }
        Ok(state)
    }

    /// Both have the same sessions and the same lock delays.
    pub fn has_sessions_of(&self, other: &Self) -> bool {
        self.sessions == other.sessions && self.delayed == other.delayed
    }
}

fn entry(name: &str, kv: &Kv, record: Option<&Kv>) -> Result<Entry, Violation> {
    // An older record belongs to a key that another API has deleted.
    let record = match record.filter(|record| record.mod_revision >= kv.create_revision) {
        None => FlagsRecord::default(),
        Some(record) => serde_json::from_slice(record.value.as_slice())
            .map_err(|error| Violation::new(ANSWERS, format!("{record:?} is no flags record: {error}")))?,
    };
    Ok(Entry {
        key: name.to_owned(),
        content: Content { value: kv.value.to_string(), flags: record.flags },
        lock_index: record.lock_index,
        session: record.holder.map(|holder| holder.session),
        create_index: kv.create_revision,
        modify_index: kv.mod_revision,
    })
}
