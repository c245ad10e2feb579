//! Runs the operations of a request in memory, on one view. Each operation sees the effects of those before it.
//!
//! Invariants:
//! - Each fact that a decision or a result has used is noted in a [`Reliance`], so that the write can compare it.
//! - A failed operation changes nothing, and the later ones still run: the answer names all failures.
//! - A session holds a key only while both records say so. The `held` record ends with the session's lease.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use bytes::Bytes;
use quorate_member::holds::{self, FlagsRecord, LEASED_FLAGS, SessionId};
use quorate_member::{StoreView, scan};
use quorate_proto::{Key, Revision};
use quorate_state::holds::{flags_key, held_key};
use quorate_state::outcome::KeyValue;
use quorate_state::versions;
use quorate_state::view::ReadError;

use super::entry::{AnswerSize, KeyEntry};
use super::instances::is_of_discovery;
use super::names::{KeyPrefix, KeyRange, KvRoot, is_within};
use super::operation::{KeyCondition, KeyOperation, KeyVerb, KeyWrite, SessionText};
use super::reads::{record_at, visit_entries};

/// Why an operation has failed.
#[derive(Debug)]
pub(crate) enum OpRefusal {
    /// Its condition does not hold. `kv/…` answers `false`.
    Unmet(String),
    /// The key is in its lock delay.
    Delayed(String),
    Invalid(String),
}

/// What a plan has used of a stored key. A write compares no more than that, so concurrent puts rarely make it fail.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Reliance {
    Nothing,
    /// The create revision of the key, and its flags record.
    Lifetime,
    /// Also its value and its mod revision.
    Content,
}

/// A key that an operation has named.
pub(super) struct PlannedKey {
    name: String,
    pub stored: Option<KeyEntry>,
    /// The mod revision of the flags record, also of a void one. Zero if there is none.
    pub flags_revision: Revision,
    /// The `held` record. It is read only for operations on locks.
    pub held: Option<KeyValue>,
    pub relies_on_held: bool,
    pub reliance: Reliance,
    /// The key after the operations so far.
    pub current: Option<KeyEntry>,
    pub was_deleted: bool,
    /// The plan has given the key a new holder.
    pub was_acquired: bool,
    /// All new holders in their order, also those whose lock the plan has ended again.
    pub acquirers: Vec<SessionId>,
}

/// One result of an operation.
pub(super) struct PlannedResult {
    pub entry: KeyEntry,
    /// `get-or-empty` shows a missing key with the index 0.
    pub exists: bool,
}

#[derive(Default)]
pub(super) struct KeyPlan {
    /// The revision of the view.
    pub revision: Revision,
    /// In older state versions, a compare of a session's record needs a right that callers lack.
    pub may_compare_sessions: bool,
    pub keys: BTreeMap<Key, PlannedKey>,
    pub deleted_trees: Vec<KeyRange>,
    /// The ranges in which a delete has looked for keys of discovery. A new key there could be one.
    pub scanned_trees: Vec<KeyRange>,
    /// The trees that were read, and the stored keys in them.
    pub read_trees: Vec<KeyRange>,
    pub tree_keys: Vec<Key>,
    pub results: Vec<PlannedResult>,
    pub size: AnswerSize,
    /// With the positions of the operations.
    pub refusals: Vec<(usize, OpRefusal)>,
}

/// The result of an operation on one key, if it has one.
type OpVerdict = Result<Option<PlannedResult>, OpRefusal>;

impl OpRefusal {
    pub fn text(&self) -> &str {
        let (Self::Unmet(text) | Self::Delayed(text) | Self::Invalid(text)) = self;
        text
    }
}

impl KeyPlan {
    pub fn of(view: &StoreView<'_>, root: &KvRoot, operations: &[KeyOperation]) -> Result<Self, ReadError> {
        let may_compare_sessions = view.state_version() >= versions::SESSION_COMPARES;
        let mut plan = Self { revision: view.revision(), may_compare_sessions, ..Self::default() };
        for (position, operation) in operations.iter().enumerate() {
            match operation {
                KeyOperation::OnKey(key, verb) => match plan.key(view, root, key)?.run(view, key, verb)? {
                    Ok(result) => result.into_iter().for_each(|result| plan.show(result)),
                    Err(refusal) => plan.refusals.push((position, refusal)),
                },
                KeyOperation::GetTree(prefix) => plan.get_tree(view, prefix)?,
                KeyOperation::DeleteTree(prefix) => plan.delete_tree(view, prefix)?,
                KeyOperation::Malformed(text) => plan.refusals.push((position, OpRefusal::Invalid(text.clone()))),
            }
            if plan.size.check().is_err() {
                break;
            }
        }
        // Consul checks the lock delays before it runs any operation, and then reports only them.
        let is_delayed = |(_, refusal): &(usize, OpRefusal)| matches!(refusal, OpRefusal::Delayed(_));
        if plan.refusals.iter().any(is_delayed) {
            plan.refusals.retain(is_delayed);
        }
        Ok(plan)
    }

    fn key(&mut self, view: &StoreView<'_>, root: &KvRoot, key: &Key) -> Result<&mut PlannedKey, ReadError> {
        let vacant = match self.keys.entry(key.clone()) {
            Entry::Occupied(known) => return Ok(known.into_mut()),
            Entry::Vacant(vacant) => vacant,
        };
        let (name, record) = (root.name(key.as_bytes()).unwrap_or_default(), record_at(view, flags_key(key))?);
        let stored = view.get(key, None)?.map(|kv| KeyEntry::of(view, root, name, &kv, record.as_ref())).transpose()?;
        let was_deleted = is_within(&self.deleted_trees, key);
        Ok(vacant.insert(PlannedKey {
            name: name.to_owned(),
            current: stored.clone().filter(|_| !was_deleted),
            stored,
            flags_revision: record.map_or(Revision::ZERO, |record| record.meta.mod_revision),
            held: None,
            relies_on_held: false,
            reliance: Reliance::Nothing,
            was_deleted,
            was_acquired: false,
            acquirers: Vec::new(),
        }))
    }

    fn show(&mut self, result: PlannedResult) {
        self.size.add(result.entry.json_bytes());
        self.results.push(result);
    }

    fn get_tree(&mut self, view: &StoreView<'_>, prefix: &KeyPrefix) -> Result<(), ReadError> {
        let mut entries = Vec::new();
        visit_entries(view, prefix, |key, entry| {
            self.tree_keys.push(key.clone());
            // Entries that are not shown count too, so that many operations on one tree take bounded time.
            let fits = self.size.add(entry.json_bytes());
            if !self.keys.contains_key(key) && !is_within(&self.deleted_trees, key) {
                entries.push(entry);
            }
            fits
        })?;
        let planned = self.keys.iter().filter(|(key, _)| prefix.contains(key));
        for entry in planned.filter_map(|(_, planned)| planned.current.clone()) {
            self.size.add(entry.json_bytes());
            entries.push(entry);
        }
        entries.sort_by(|left, right| left.name.cmp(&right.name));
        self.results.extend(entries.into_iter().map(|entry| PlannedResult { entry, exists: true }));
        self.read_trees.push(prefix.range.clone());
        Ok(())
    }

    fn delete_tree(&mut self, view: &StoreView<'_>, prefix: &KeyPrefix) -> Result<(), ReadError> {
        let (mut start, end) = prefix.range.clone();
        if let Some(shared) = prefix.among_instances() {
            // The keys between two keys of discovery go as one range.
            let (mut has_keys, mut owned) = (start < shared.0, Ok(false));
            scan(view, shared.clone(), None, |kv| {
                owned = is_of_discovery(view, &kv);
                if matches!(owned, Ok(true)) {
                    let first = std::mem::replace(&mut start, Key::after(kv.key.as_bytes()).into());
                    self.deleted_trees.extend(std::mem::take(&mut has_keys).then(|| (first, kv.key.to_bytes())));
                } else {
                    has_keys = true;
                }
                owned.is_ok()
            })?;
            owned?;
            self.scanned_trees.push(shared);
        }
        self.deleted_trees.push((start, end));
        let is_deleted = |key: &Key, planned: &PlannedKey| {
            prefix.contains(key) && (planned.is_written() || is_within(&self.deleted_trees, key))
        };
        self.keys
            .iter_mut()
            .filter(|(key, planned)| is_deleted(key, planned))
            .for_each(|(_, planned)| planned.delete());
        Ok(())
    }
}

impl PlannedKey {
    /// Whether the plan has put the key.
    pub fn is_written(&self) -> bool {
        self.current.as_ref().is_some_and(|entry| entry.modified == Revision::ZERO)
    }

    /// The key, for a decision that depends on this much of it.
    fn look(&mut self, reliance: Reliance) -> Option<&KeyEntry> {
        // After a put or a delete, the content is the plan's and not the store's.
        let limit = if self.was_deleted || self.is_written() { Reliance::Lifetime } else { Reliance::Content };
        self.reliance = self.reliance.max(reliance.min(limit));
        self.current.as_ref()
    }

    fn run(&mut self, view: &StoreView<'_>, key: &Key, verb: &KeyVerb) -> Result<OpVerdict, ReadError> {
        let name = self.name.clone();
        let unmet = |text| Err(OpRefusal::Unmet(text));
        Ok(match verb {
            KeyVerb::Write(write) => self.write(view, key, write)?,
            KeyVerb::Delete(Some(index)) if self.look(Reliance::Content).is_some_and(|it| !has_index(it, *index)) => {
                unmet(format!("failed to delete key {name:?}, index is stale"))
            }
            KeyVerb::Delete(_) => {
                self.delete();
                Ok(None)
            }
            KeyVerb::Get | KeyVerb::GetOrEmpty => match self.look(Reliance::Content) {
                Some(entry) => Ok(Some(PlannedResult { entry: entry.clone(), exists: true })),
                None if matches!(verb, KeyVerb::Get) => unmet(format!("key {name:?} doesn't exist")),
                None => Ok(Some(PlannedResult { entry: KeyEntry::blank(&name), exists: false })),
            },
            KeyVerb::CheckIndex(index) => match self.look(Reliance::Content) {
                None => unmet(format!("failed to check index, key {name:?} doesn't exist")),
                Some(entry) if has_index(entry, *index) => Ok(Some(without_value(entry))),
                Some(entry) => {
                    let current = if entry.modified == Revision::ZERO { view.revision().next() } else { entry.index() };
                    unmet(format!("failed index check for key {name:?}, current modify index {current} != {index}"))
                }
            },
            KeyVerb::CheckSession(session) => self.check_session(view, key, session)?,
            KeyVerb::CheckNotExists => match self.look(Reliance::Lifetime) {
                Some(_) => unmet(format!("key {name:?} exists")),
                None => Ok(None),
            },
        })
    }

    fn delete(&mut self) {
        (self.current, self.was_deleted, self.was_acquired) = (None, true, false);
    }

    fn check_session(
        &mut self,
        view: &StoreView<'_>,
        key: &Key,
        session: &SessionText,
    ) -> Result<OpVerdict, ReadError> {
        let (holder, name) = (self.live_holder(view, key)?, self.name.clone());
        let is_as_asked =
            if session.text.is_empty() { holder.is_none() } else { holder.is_some() && holder == session.id };
        Ok(match self.look(Reliance::Content) {
            None => Err(OpRefusal::Unmet(format!("failed to check session, key {name:?} doesn't exist"))),
            Some(entry) if is_as_asked => Ok(Some(without_value(entry))),
            Some(_) => Err(OpRefusal::Unmet(format!(
                "failed session check for key {name:?}, current session {:?} != {:?}",
                holder.map(|holder| holder.to_string()).unwrap_or_default(),
                session.text
            ))),
        })
    }

    /// The holder, unless its session has ended. Also reads the `held` record.
    fn live_holder(&mut self, view: &StoreView<'_>, key: &Key) -> Result<Option<SessionId>, ReadError> {
        if !std::mem::replace(&mut self.relies_on_held, true) {
            self.held = record_at(view, held_key(key))?;
        }
        let holder = self.look(Reliance::Lifetime).and_then(|entry| entry.record.holder).map(|holder| holder.session);
        Ok(holder.filter(|session| self.was_acquired || self.held.as_ref().is_some_and(|held| session.holds(held))))
    }

    fn write(&mut self, view: &StoreView<'_>, key: &Key, write: &KeyWrite) -> Result<OpVerdict, ReadError> {
        let flags = match write.flags {
            LEASED_FLAGS if self.look(Reliance::Content).is_some_and(|entry| entry.is_leased) => 0,
            LEASED_FLAGS => {
                let reason = "its flags mark a key with a lease, and this copy would never end";
                return Ok(Err(OpRefusal::Unmet(format!("failed to set key {:?}, {reason}", self.name))));
            }
            flags => flags,
        };
        let before = self.look(Reliance::Lifetime).map(|entry| entry.record).unwrap_or_default();
        let record = match &write.condition {
            KeyCondition::Always => Ok(before),
            KeyCondition::Index(index) => match self.look(Reliance::Content) {
                None if *index == 0 => Ok(before),
                Some(entry) if has_index(entry, *index) => Ok(before),
                _ => Err(OpRefusal::Unmet(format!("failed to set key {:?}, index is stale", self.name))),
            },
            KeyCondition::Acquire(session) | KeyCondition::Release(session) if session.text.is_empty() => {
                Err(OpRefusal::Invalid("missing session".to_owned()))
            }
            KeyCondition::Acquire(session) => self.acquire(view, key, before, session)?,
            KeyCondition::Release(session) => match self.live_holder(view, key)? {
                Some(holder) if Some(holder) == session.id => {
                    self.was_acquired = false;
                    Ok(FlagsRecord { holder: None, ..before })
                }
                _ => Err(OpRefusal::Unmet(format!(
                    "failed to unlock key {:?}, lock isn't held, or is held by another session",
                    self.name
                ))),
            },
        };
        let mut record = match record {
            Ok(record) => FlagsRecord { flags, ..record },
            Err(refusal) => return Ok(Err(refusal)),
        };
        let value = self.guarded_value(view, key, &write.value, before, &mut record)?;
        Ok(Ok(Some(self.put(&value, record))))
    }

    /// The value that a write leaves in the key of a lock. No value that this API writes during a freeze outlasts its
    /// release, and a release without a value does not empty a key below a schema.
    fn guarded_value(
        &mut self,
        view: &StoreView<'_>,
        key: &Key,
        asked: &Bytes,
        before: FlagsRecord,
        after: &mut FlagsRecord,
    ) -> Result<Bytes, ReadError> {
        let present = self.current.as_ref().map(|entry| entry.value.clone()).unwrap_or_default();
        match (before.holder, &mut after.holder) {
            (_, Some(holder)) if *asked != present || present.is_empty() => {
                holder.in_freeze = view.guards(key)?.is_frozen;
            }
            (Some(holder), None) if *asked != present || holder.has_passing_value() => {
                let guards = view.guards(key)?;
                if guards.is_frozen && holder.has_passing_value() {
                    return Ok(Bytes::new());
                }
                if guards.is_frozen || guards.has_schema && asked.is_empty() {
                    self.look(Reliance::Content);
                    return Ok(present);
                }
            }
            _ => {}
        }
        Ok(asked.clone())
    }

    /// Returns the record after the acquisition.
    fn acquire(
        &mut self,
        view: &StoreView<'_>,
        key: &Key,
        before: FlagsRecord,
        named: &SessionText,
    ) -> Result<Result<FlagsRecord, OpRefusal>, ReadError> {
        let holder = self.live_holder(view, key)?;
        if self.held.as_ref().is_some_and(|held| held.value.is_empty()) {
            return Ok(Err(OpRefusal::Delayed(format!("failed to lock key {:?} due to lock delay", self.name))));
        }
        let Some(session) = named.id.map_or(Ok(None), |id| holds::session(view, id))? else {
            return Ok(Err(OpRefusal::Invalid(format!("invalid session {:?}", named.text))));
        };
        if holder == Some(session.id) {
            return Ok(Ok(before));
        }
        // A holder whose session has ended still counts. The leader has yet to release the key, and to begin the delay.
        if before.holder.is_some() {
            return Ok(Err(OpRefusal::Unmet(format!("failed to lock key {:?}, lock is already held", self.name))));
        }
        self.was_acquired = true;
        self.acquirers.push(session.id);
        Ok(Ok(FlagsRecord {
            lock_index: before.lock_index.saturating_add(1),
            holder: Some(session.holder()),
            ..before
        }))
    }

    /// An equal value with an equal record changes no index.
    fn put(&mut self, value: &Bytes, record: FlagsRecord) -> PlannedResult {
        if self.current.as_ref().is_some_and(|entry| entry.value == value && entry.record == record)
            && let Some(entry) = self.look(Reliance::Content)
        {
            return without_value(entry);
        }
        // One transaction cannot delete a key and create it again, so the key keeps its create revision.
        let created = self.stored.as_ref().map_or(Revision::ZERO, |stored| stored.created);
        let is_leased = self.current.as_ref().is_some_and(|entry| entry.is_leased);
        without_value(self.current.insert(KeyEntry {
            value: value.clone(),
            record,
            is_leased,
            created,
            ..KeyEntry::blank(&self.name)
        }))
    }
}

/// No client knows the index of a key that the plan has put.
fn has_index(entry: &KeyEntry, index: u64) -> bool {
    index != 0 && u64::try_from(entry.index().get()) == Ok(index)
}

fn without_value(entry: &KeyEntry) -> PlannedResult {
    PlannedResult { entry: KeyEntry { value: Bytes::new(), ..entry.clone() }, exists: true }
}
