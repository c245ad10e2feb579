//! Runs one command in the model, on a copy of the state. The copy is dropped if the command is rejected.
//!
//! Rejections have no reason here, because checks compare only their kind.

use std::cmp::Ordering;
use std::collections::BTreeMap;

use quorate_proto::{Key, LeaseId, Path, Revision};

use super::model::{State, directories};
use super::model_nodes::node_paths;
use super::model_range::{covers, range};
use crate::command::{
    Command, Compare, CopyTree, Delete, Expect, LeaseEnd, Owner, Principal, Put, Relation, Span, Target, Txn, TxnOp,
};
use crate::nodes::NodeEventKind;
use crate::outcome::{
    Change, ChangeKind, DeleteDone, Done, KeyValue, LeaseChange, Meta, PutDone, Rejection, TxnDone, TxnResult,
};
use crate::view::LeaseRecord;

pub(super) struct Work<'p> {
    past: &'p BTreeMap<Revision, BTreeMap<Key, KeyValue>>,
    pub(super) state: State,
    /// The state before the command.
    before: State,
    pub(super) changes: Vec<Change>,
    pub(super) lease_changes: Vec<LeaseChange>,
    pub(super) events: Vec<(Key, NodeEventKind)>,
    in_txn: bool,
    puts: Vec<Key>,
    deleted: Vec<Span>,
}

fn refuse<T>(key: &[u8], current: Revision) -> Result<T, Rejection> {
    let key = Key::new(key.to_vec()).expect("a key");
    Err(Rejection::Precondition { key, reason: String::new(), current })
}

fn invalid<T>() -> Result<T, Rejection> {
    Err(Rejection::Invalid(String::new()))
}

impl<'p> Work<'p> {
    pub(super) fn new(state: &State, past: &'p BTreeMap<Revision, BTreeMap<Key, KeyValue>>) -> Self {
        let (changes, lease_changes, events, puts, deleted) = Default::default();
        let (state, before) = (state.clone(), state.clone());
        Self { past, state, before, changes, lease_changes, events, in_txn: false, puts, deleted }
    }

    pub(super) fn now(&self) -> Revision {
        self.before.revision.next()
    }

    pub(super) fn decide(&mut self, who: &Principal, command: &Command) -> Result<Done, Rejection> {
        if matches!(command, Command::Nodes(_) | Command::LeaseClaim(_)) && self.state.version < 5 {
            return invalid();
        }
        self.before.accounts.authorise(who, &self.before, command)?;
        let done = self.carry_out(who, command)?;
        if !matches!(command, Command::Nodes(_)) {
            let all = self.events.clone();
            let vanishes = |path: &Key| all.contains(&(path.clone(), NodeEventKind::Deleted));
            self.events.retain(|(path, kind)| *kind != NodeEventKind::Changed || !vanishes(path));
        }
        Ok(done)
    }

    fn carry_out(&mut self, who: &Principal, command: &Command) -> Result<Done, Rejection> {
        Ok(match command {
            Command::Put(put) => Done::Put(self.put(put)?),
            Command::Delete(delete) => Done::Delete(self.delete(delete)?),
            Command::Txn(txn) => {
                let mut verdicts = Vec::new();
                self.judge(txn, &mut verdicts)?;
                self.in_txn = true;
                Done::Txn(self.txn(txn, &mut verdicts.into_iter())?)
            }
            Command::CopyTree(copy) => Done::CopyTree(self.copy(copy)?),
            Command::LeaseGrant { lease, ttl_ms } => {
                self.grant(*lease, *ttl_ms, false)?;
                Done::LeaseGrant { lease: *lease, ttl_ms: *ttl_ms }
            }
            Command::LeaseRevoke { leases, cause } => Done::LeaseRevoke { deleted: self.revoke(leases, *cause)? },
            Command::LeaseCheckpoint(notes) => {
                for (lease, remaining_ms) in notes {
                    let Some(record) = self.state.leases.get_mut(lease) else { continue };
                    let remaining_ms = remaining_ms.map(|ms| ms.min(record.ttl_ms));
                    if record.remaining_ms != remaining_ms {
                        record.remaining_ms = remaining_ms;
                        self.lease_changes.push(LeaseChange::Checkpointed { lease: *lease, remaining_ms });
                    }
                }
                Done::LeaseCheckpoint
            }
            Command::Compact { revision, only_forward } => {
                let (asked, current, compacted) = (*revision, self.state.revision, self.state.compacted);
                if asked < compacted || *only_forward && compacted.0 != 0 && asked == compacted {
                    return Err(Rejection::Compacted { asked, compacted });
                }
                if asked > current {
                    return Err(Rejection::FutureRevision { asked, current });
                }
                self.state.compacted = asked;
                Done::Compact
            }
            Command::SetStateVersion(version) => {
                self.state.version = self.state.version.max(*version);
                Done::StateVersion(self.state.version)
            }
            Command::Scrub if self.state.version < 2 => return Err(Rejection::Invalid(String::new())),
            Command::Scrub => Done::Scrub,
            // The model ends at state version 6.
            Command::Edit(_) | Command::Rules { .. } => return invalid(),
            Command::Nodes(nodes) => {
                let (is_root, may_write) = self.before.accounts.on_nodes(who, self.before.stamp_ms)?;
                Done::Nodes(self.nodes(nodes, is_root, &may_write)?)
            }
            Command::LeaseClaim(claim) => self.lease_claim(claim)?,
            Command::Refused(..) if self.state.version < 4 => return Err(Rejection::Invalid(String::new())),
            Command::Refused(..) => return Err(crate::outcome::AccessError::Denied(String::new()).into()),
            Command::Accounts(_) if self.state.version < 3 => return Err(Rejection::Invalid(String::new())),
            Command::Accounts(change) => {
                self.state.accounts.change(who, self.before.stamp_ms, change)?;
                Done::Accounts
            }
        })
    }

    fn parent_missing(&self, key: &Key) -> Result<(), Rejection> {
        let path = Path::of(key).ok_or(Rejection::NotAPath { key: key.clone() })?;
        let parent = path.parent();
        let there = parent == b"/"
            || self.state.keys.contains_key(&Key::new(parent.to_vec()).expect("a key"))
            || directories(self.state.keys.keys()).contains_key(parent);
        if there { Ok(()) } else { refuse(parent, Revision::ZERO) }
    }

    fn expect(&self, key: &Key, expect: Expect) -> Result<(), Rejection> {
        let current = self.state.keys.get(key).map_or(Revision::ZERO, |kv| kv.meta.mod_revision);
        let holds = match expect {
            Expect::Anything => true,
            Expect::Absent => current == Revision::ZERO,
            Expect::Present => current != Revision::ZERO,
            Expect::ModRevision(asked) => asked == current,
        };
        if holds { Ok(()) } else { refuse(key.as_bytes(), current) }
    }

    fn put(&mut self, put: &Put) -> Result<PutDone, Rejection> {
        let mut key = put.key.clone();
        let mut sequence = 0;
        if put.sequential {
            Path::of(&key).ok_or(Rejection::NotAPath { key: key.clone() })?;
            let makes_new = matches!(put.expect, Expect::Anything | Expect::Absent);
            if !makes_new || put.value.is_none() || put.owner == Owner::Keep {
                return invalid();
            }
            sequence = self.state.sequences.get(put.key.as_bytes()).copied().unwrap_or(0);
            while self.state.keys.contains_key(&key) || key == put.key {
                key = Key::new([put.key.as_bytes(), format!("/{sequence:020}").as_bytes()].concat()).expect("a key");
                sequence += 1;
            }
        }
        if put.must_have_parent {
            self.parent_missing(&key)?;
        }
        self.expect(&key, put.expect)?;
        let before = self.state.keys.get(&key).cloned();
        let has = before.as_ref().and_then(|kv| kv.meta.lease);
        let lease = match put.owner {
            Owner::None => None,
            Owner::Keep => has,
            Owner::Lease(lease) if has == Some(lease) => has,
            Owner::Lease(lease) => match self.state.leases.get(&lease) {
                None => return Err(Rejection::LeaseNotFound { lease }),
                Some(record) if record.own_key => return invalid(),
                Some(_) => Some(lease),
            },
            Owner::Ttl { lease, ttl_ms } => {
                self.grant(lease, ttl_ms, true)?;
                Some(lease)
            }
        };
        let value = put.value.clone().or(before.as_ref().map(|kv| kv.value.clone()));
        let value = value.ok_or(Rejection::KeyNotFound { key: key.clone() })?;
        let in_deleted = self.deleted.iter().any(|span| covers(span, key.as_bytes()));
        if self.in_txn && (in_deleted || self.puts.contains(&key)) {
            return Err(Rejection::DuplicateKey { key });
        }
        self.puts.push(key.clone());
        if put.sequential {
            self.state.sequences.insert(put.key.as_bytes().to_vec(), sequence);
        }
        self.set(&key, Some((value, lease)), false, true);
        Ok(PutDone { key, lease, previous: before.filter(|_| put.return_previous) })
    }

    /// Writes the next version of a key. `None` deletes the key.
    fn set(&mut self, key: &Key, new: Option<(bytes::Bytes, Option<LeaseId>)>, lease_ended: bool, own_ends: bool) {
        let (before, now, stamp) = (self.state.keys.get(key), self.now(), self.state.stamp_ms);
        let meta = |lease| Meta {
            create_revision: before.map_or(now, |kv| kv.meta.create_revision),
            mod_revision: now,
            version: before.map_or(1, |kv| kv.meta.version + 1),
            lease,
            created_ms: before.map_or(stamp, |kv| kv.meta.created_ms),
            modified_ms: stamp,
        };
        let new = new.map(|(value, lease)| (value, meta(lease)));
        self.set_version(key, new, lease_ended, own_ends);
    }

    /// All changes of keys are made here.
    pub(super) fn set_version(
        &mut self,
        key: &Key,
        new: Option<(bytes::Bytes, Meta)>,
        lease_ended: bool,
        own_ends: bool,
    ) {
        let before = self.state.keys.get(key).cloned();
        let (directories_before, nodes_before) = (directories(self.state.keys.keys()), node_paths(&self.state));
        let previous = before.as_ref().map_or(Revision::ZERO, |kv| kv.meta.mod_revision);
        let lease_before = before.as_ref().and_then(|kv| kv.meta.lease);
        let lease = new.as_ref().and_then(|(_, meta)| meta.lease);
        let kind = if let Some((value, meta)) = new {
            self.state.keys.insert(key.clone(), KeyValue { key: key.clone(), value: value.clone(), meta });
            ChangeKind::Put { meta, value }
        } else {
            self.state.keys.remove(key);
            ChangeKind::Delete { lease_ended }
        };
        self.changes.push(Change { kind, key: key.clone(), previous });
        let old = lease_before.filter(|old| lease != Some(*old) && own_ends);
        if let Some(old) = old.filter(|old| self.state.leases[old].own_key) {
            self.state.leases.remove(&old);
            self.lease_changes.push(LeaseChange::Ended { lease: old });
        }
        let directories_after = directories(self.state.keys.keys());
        for dir in directories_before.keys().chain(directories_after.keys()) {
            let names = |all: &BTreeMap<Vec<u8>, BTreeMap<Vec<u8>, _>>| {
                all.get(dir).map(|children| children.keys().cloned().collect::<Vec<_>>())
            };
            if names(&directories_before) != names(&directories_after) {
                self.state.children_revisions.insert(dir.clone(), self.now());
            }
        }
        self.follow_nodes(key, &nodes_before);
    }

    fn delete(&mut self, delete: &Delete) -> Result<DeleteDone, Rejection> {
        match &delete.span {
            Span::Key(key) => self.expect(key, delete.expect)?,
            _ if delete.expect != Expect::Anything => return invalid(),
            _ => {}
        }
        if delete.must_be_empty {
            let path = match &delete.span {
                Span::Key(key) => Path::of(key).ok_or(Rejection::NotAPath { key: key.clone() })?,
                Span::Subtree(path) => path.clone(),
                Span::Range { .. } => return invalid(),
            };
            if directories(self.state.keys.keys()).contains_key(path.as_bytes()) {
                let current = self.state.keys.get(path.as_key()).map_or(Revision::ZERO, |kv| kv.meta.mod_revision);
                return refuse(path.as_bytes(), current);
            }
        }
        let found: Vec<_> =
            self.state.keys.values().filter(|kv| covers(&delete.span, kv.key.as_bytes())).cloned().collect();
        // A single key is always one change, whatever the limit.
        if let (Some(limit), false) = (delete.limit, matches!(delete.span, Span::Key(_)))
            && found.len() as u64 > limit
        {
            return Err(Rejection::TooManyChanges { limit });
        }
        if self.in_txn
            && let Some(key) = self.first_put_in(&delete.span)
        {
            return Err(Rejection::DuplicateKey { key });
        }
        self.deleted.push(delete.span.clone());
        for kv in &found {
            self.set(&kv.key, None, false, true);
        }
        let deleted = found.len() as u64;
        Ok(DeleteDone { deleted, previous: if delete.return_previous { found } else { Vec::new() } })
    }

    fn first_put_in(&self, span: &Span) -> Option<Key> {
        self.puts.iter().filter(|key| covers(span, key.as_bytes())).min().cloned()
    }

    pub(super) fn grant(&mut self, lease: LeaseId, ttl_ms: u64, own_key: bool) -> Result<(), Rejection> {
        if !(500..=315_360_000_000).contains(&ttl_ms) {
            return invalid();
        }
        if self.state.leases.contains_key(&lease) {
            return Err(Rejection::LeaseExists { lease });
        }
        let granted_revision = self.before.revision;
        self.state
            .leases
            .insert(lease, LeaseRecord { ttl_ms, remaining_ms: None, granted_revision, own_key, claim: None });
        self.lease_changes.push(LeaseChange::Granted { lease, ttl_ms });
        Ok(())
    }

    pub(super) fn revoke(&mut self, leases: &[LeaseId], cause: LeaseEnd) -> Result<u64, Rejection> {
        let mut deleted = 0;
        for lease in leases {
            if !self.state.leases.contains_key(lease) {
                if leases.len() == 1 && cause == LeaseEnd::Asked {
                    return Err(Rejection::LeaseNotFound { lease: *lease });
                }
                continue;
            }
            let of_lease = self.state.keys.values().filter(|kv| kv.meta.lease == Some(*lease));
            for key in of_lease.map(|kv| kv.key.clone()).collect::<Vec<_>>() {
                self.set(&key, None, true, false);
                deleted += 1;
            }
            self.state.leases.remove(lease);
            self.lease_changes.push(LeaseChange::Ended { lease: *lease });
        }
        Ok(deleted)
    }

    fn copy(&mut self, copy: &CopyTree) -> Result<u64, Rejection> {
        let (from, to) = (copy.from.as_key().clone(), copy.to.as_key().clone());
        let inside = |outer: &Path, inner: &Key| covers(&Span::Subtree(outer.clone()), inner.as_bytes());
        if inside(&copy.from, &to) || inside(&copy.to, &from) {
            return Err(Rejection::Overlap { from, to });
        }
        let current = self.state.keys.get(&to).map_or(Revision::ZERO, |kv| kv.meta.mod_revision);
        if self.state.keys.keys().any(|key| inside(&copy.to, key)) {
            return refuse(to.as_bytes(), current);
        }
        let source: Vec<_> = self.state.keys.values().filter(|kv| inside(&copy.from, &kv.key)).cloned().collect();
        if source.len() as u64 > copy.limit {
            return Err(Rejection::TooManyChanges { limit: copy.limit });
        }
        if source.is_empty() {
            return Err(Rejection::KeyNotFound { key: from });
        }
        let target_of = |kv: &KeyValue| {
            Key::new([to.as_bytes(), &kv.key.as_bytes()[from.as_bytes().len()..]].concat()).expect("a key")
        };
        for kv in &source {
            let lease = kv.meta.lease.filter(|_| copy.keep_leases);
            self.set(&target_of(kv), Some((kv.value.clone(), lease)), false, true);
            if let Some(record) = lease.filter(|_| !copy.remove_source).and_then(|id| self.state.leases.get_mut(&id)) {
                record.own_key = false;
            }
        }
        for kv in &source {
            self.copy_node(&kv.key, &target_of(kv));
        }
        for kv in source.iter().filter(|_| copy.remove_source) {
            self.set(&kv.key, None, false, !copy.keep_leases);
        }
        Ok(source.len() as u64)
    }

    fn judge(&self, txn: &Txn, verdicts: &mut Vec<bool>) -> Result<(), Rejection> {
        for compare in &txn.compares {
            if matches!((&compare.target, compare.relation), (Target::Exists(_), Relation::Greater | Relation::Less)) {
                return invalid();
            }
        }
        let holds = txn.compares.iter().all(|compare| self.compare(compare));
        verdicts.push(holds);
        for op in if holds { &txn.then } else { &txn.otherwise } {
            if let TxnOp::Txn(nested) = op {
                self.judge(nested, verdicts)?;
            }
        }
        Ok(())
    }

    fn compare(&self, compare: &Compare) -> bool {
        if let Span::Key(key) = &compare.span {
            return relates(compare, self.state.keys.get(key));
        }
        let mut in_span = self.state.keys.values().filter(|kv| covers(&compare.span, kv.key.as_bytes()));
        if compare.empty_as_missing && in_span.clone().next().is_none() {
            return relates(compare, None);
        }
        in_span.all(|kv| relates(compare, Some(kv)))
    }

    fn txn(&mut self, txn: &Txn, verdicts: &mut std::vec::IntoIter<bool>) -> Result<TxnDone, Rejection> {
        let succeeded = verdicts.next().expect("a verdict");
        let mut results = Vec::new();
        for op in if succeeded { &txn.then } else { &txn.otherwise } {
            results.push(match op {
                TxnOp::Range(query) => {
                    let current = self.before.revision;
                    match query.revision {
                        Some(asked) if asked > current => return Err(Rejection::FutureRevision { asked, current }),
                        Some(asked) if asked < self.state.compacted => {
                            return Err(Rejection::Compacted { asked, compacted: self.state.compacted });
                        }
                        Some(asked) => {
                            let empty = BTreeMap::new();
                            TxnResult::Range(range(self.past.get(&asked).unwrap_or(&empty), query))
                        }
                        None => TxnResult::Range(range(&self.state.keys, query)),
                    }
                }
                TxnOp::Put(put) => TxnResult::Put(self.put(put)?),
                TxnOp::Delete(delete) => TxnResult::Delete(self.delete(delete)?),
                TxnOp::Txn(nested) => TxnResult::Txn(self.txn(nested, verdicts)?),
            });
        }
        Ok(TxnDone { succeeded, results })
    }
}

fn relates(compare: &Compare, kv: Option<&KeyValue>) -> bool {
    let meta = kv.map(|kv| kv.meta);
    let order = match &compare.target {
        Target::Version(target) => meta.map_or(0, |meta| meta.version).cmp(target),
        Target::CreateRevision(target) => meta.map_or(0, |meta| meta.create_revision.0).cmp(&target.0),
        Target::ModRevision(target) => meta.map_or(0, |meta| meta.mod_revision.0).cmp(&target.0),
        Target::Lease(target) => LeaseId::wire(meta.and_then(|meta| meta.lease)).cmp(&LeaseId::wire(*target)),
        Target::Exists(target) => kv.is_some().cmp(target),
        Target::Value(target) => match kv {
            Some(kv) => kv.value.cmp(target),
            None => return false,
        },
    };
    match compare.relation {
        Relation::Equal => order == Ordering::Equal,
        Relation::NotEqual => order != Ordering::Equal,
        Relation::Greater => order == Ordering::Greater,
        Relation::Less => order == Ordering::Less,
    }
}
