//! The queue of contenders of one lock or election, and the rule that says which of them hold. It knows nothing of the
//! store or of waiting.
//!
//! The rule, in order of creation:
//! - An exclusive contender holds if no contender is ahead.
//! - A shared contender holds if all contenders ahead are shared.
//! - A contender for one of N permits holds if fewer than N contenders are ahead, and all of them ask for one of N
//!   permits.
//!
//! So the holders are always the first of the queue, and no contender overtakes another.
//!
//! Invariants:
//! - No contender holds behind a foreign key, which is any other key below the name. Fenced writes and etcd's clients
//!   count each older key as a holder, and it may be a holder whose lease was taken from its key.
//! - A contender and its companion share one entry. The entry stays as long as either key exists.
//!
//! Example: in the queue `shared 5, shared 7, exclusive 8, shared 9` the first two hold. When both have gone, 8 holds.
//! 9 waits, although it could have held with the first two.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::ops::Bound;

use quorate_proto::{Key, Revision};
use quorate_state::flaw::Flaw;

use super::contender::{ContenderKey, LockMode};

/// Contenders are ordered by the revision of their creation, then by key. A companion has the position of its
/// contender.
type QueuePosition = (Revision, Key);

#[derive(Debug, Default)]
pub struct ContenderQueue {
    entries: BTreeMap<QueuePosition, QueueEntry>,
    /// The positions of all keys, also of foreign ones.
    positions: HashMap<Key, QueuePosition>,
    /// Keys below the name that are not contenders.
    foreign_keys: BTreeSet<QueuePosition>,
    last_holder: Option<QueuePosition>,
}

#[derive(Debug, Default)]
pub struct QueueEntry {
    pub contender: Option<ContenderKey>,
    pub companion: Option<ContenderKey>,
    pub holds: bool,
}

impl QueueEntry {
    /// The contender, or its companion after the contender has gone.
    pub fn first(&self) -> Option<&ContenderKey> {
        self.contender.as_ref().or(self.companion.as_ref())
    }

    fn mode(&self) -> LockMode {
        self.first().map_or(LockMode::Exclusive, |contender| contender.mode)
    }
}

impl ContenderQueue {
    /// Adds a contender or a companion, or changes it.
    pub fn put(&mut self, contender: ContenderKey) {
        let position = (contender.created, contender.stands_for.as_ref().unwrap_or(&contender.key).clone());
        if self.positions.get(&contender.key).is_some_and(|old| *old != position || self.foreign_keys.contains(old)) {
            self.remove(&contender.key);
        }
        self.positions.insert(contender.key.clone(), position.clone());
        let entry = self.entries.entry(position).or_default();
        if contender.stands_for.is_some() {
            entry.companion = Some(contender);
        } else {
            entry.contender = Some(contender);
        }
    }

    /// Adds a key that is not a contender, or not any longer.
    pub fn put_foreign(&mut self, key: Key, created: Revision) {
        self.remove(&key);
        self.positions.insert(key.clone(), (created, key.clone()));
        self.foreign_keys.insert((created, key));
    }

    pub fn remove(&mut self, key: &Key) {
        let Some(position) = self.positions.remove(key) else { return };
        if position.1 == *key && self.foreign_keys.remove(&position) {
            return;
        }
        let Some(entry) = self.entries.get_mut(&position) else { return };
        for contender in [&mut entry.contender, &mut entry.companion] {
            contender.take_if(|contender| contender.key == *key);
        }
        if entry.first().is_none() {
            self.entries.remove(&position);
        }
    }

    /// Applies the rule to the changes since the last call. Returns the contenders that have come to hold, in order.
    pub fn update_holders(&mut self) -> Vec<Key> {
        let mut granted = Vec::new();
        let first = self.entries.first_key_value().map_or(LockMode::Exclusive, |(_, entry)| entry.mode());
        let (mut last_holder, mut holds) = (None, true);
        for (ahead, (position, entry)) in self.entries.iter_mut().enumerate() {
            holds &= holds_next(first, ahead, entry.mode());
            holds &= self.foreign_keys.first().is_none_or(|foreign| position < foreign);
            if holds {
                last_holder = Some(position);
            } else if self.last_holder.as_ref().is_none_or(|last| position > last) {
                break;
            }
            let held = std::mem::replace(&mut entry.holds, holds);
            if holds && !held {
                granted.extend(entry.contender.as_ref().map(|contender| contender.key.clone()));
            }
        }
        self.last_holder = last_holder.cloned();
        granted
    }

    /// The contender or companion with this key.
    pub fn get(&self, key: &Key) -> Option<&ContenderKey> {
        let entry = self.entries.get(self.positions.get(key)?)?;
        [&entry.contender, &entry.companion].into_iter().flatten().find(|contender| contender.key == *key)
    }

    /// Whether it held at the last [`ContenderQueue::update_holders`].
    pub fn holds(&self, key: &Key) -> bool {
        self.positions.get(key).and_then(|position| self.entries.get(position)).is_some_and(|entry| entry.holds)
    }

    /// Whether this key exists, but is not a contender.
    pub fn is_foreign(&self, key: &Key) -> bool {
        self.positions.contains_key(key) && self.get(key).is_none()
    }

    /// The oldest foreign key, unless it is behind `key`. A key that is not in the queue is behind all others.
    pub fn foreign_key_ahead(&self, key: &Key) -> Option<&Key> {
        let oldest = self.foreign_keys.first()?;
        self.positions.get(key).is_none_or(|own| oldest <= own).then_some(&oldest.1)
    }

    /// If `mode` is one of N permits: another number of permits that a contender ahead of `key` asks for. A key that is
    /// not in the queue is behind all others.
    pub fn other_permits(&self, key: &Key, mode: LockMode) -> Option<u32> {
        let LockMode::Permit(permits) = mode else { return None };
        let end = self.positions.get(key).map_or(Bound::Unbounded, Bound::Excluded);
        self.entries.range::<QueuePosition, _>((Bound::Unbounded, end)).find_map(|(_, entry)| match entry.mode() {
            LockMode::Permit(other) if other != permits => Some(other),
            _ => None,
        })
    }

    /// Whether a contender that came now would hold at once.
    pub fn would_hold(&self, mode: LockMode) -> bool {
        let first = self.entries.first_key_value().map_or(mode, |(_, entry)| entry.mode());
        self.entries.values().all(|entry| entry.holds) && holds_next(first, self.entries.len(), mode)
    }

    /// All entries in order.
    pub fn entries(&self) -> impl Iterator<Item = &QueueEntry> {
        self.entries.values()
    }

    /// The first contender, which leads an election. `None` also if a foreign key is ahead of it.
    pub fn first(&self) -> Option<&ContenderKey> {
        self.entries.first_key_value()?.1.first().filter(|first| self.foreign_key_ahead(&first.key).is_none())
    }
}

/// Whether the next contender holds behind this many holders. The first of them has the mode `first`.
fn holds_next(first: LockMode, holders: usize, next: LockMode) -> bool {
    match (first, next) {
        _ if holders == 0 => true,
        (LockMode::Exclusive, LockMode::Exclusive) if Flaw::TwoHolders.is_planted() => holders < 2,
        (LockMode::Shared, LockMode::Shared) => true,
        (LockMode::Permit(permits), LockMode::Permit(others)) => {
            permits == others && u32::try_from(holders).is_ok_and(|holders| holders < permits)
        }
        _ => false,
    }
}

#[cfg(test)]
mod tests;
