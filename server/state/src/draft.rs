//! Decides commands one after another. Their writes stay in an overlay until all are written to the store at once.
//!
//! Invariants:
//! - A rejected command leaves no writes, except that a rule counts its refusal.
//! - Only this file creates, changes and deletes keys. It changes metadata (`c`), version (`h`), directories, lease and
//!   counts together.
//! - An overwrite of a key without a lease reads `c`, and writes `c` and `h`. It touches no other table.

use std::sync::Arc;

use bytes::Bytes;
use quorate_proto::{Key, LeaseId, Path, Revision};

use crate::accounts::Accounts;
use crate::codec::{DecodeError, keys, records};
use crate::command::{Command, Delete, Envelope, Expect, Fence, Owner, Principal, Put, Span};
use crate::flaw::Flaw;
use crate::history;
use crate::nodes::NodeEventKind;
use crate::nodes::events::EventLists;
use crate::outcome::{AccessError, Change, ChangeKind, DeleteDone, Done, Fault, LeaseChange, Meta, PutDone, Rejection};
use crate::rules::{Pass, Rules};
use crate::store::{Overlay, Read, StoreError};
use crate::txn::Touched;
use crate::versions::{self, STATE_VERSION};
use crate::{leases, scan, stamp, tree};

/// Why a command was not done.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Stop {
    #[error(transparent)]
    Rejected(#[from] Rejection),
    /// The member must stop.
    #[error(transparent)]
    Fault(#[from] Fault),
}

impl From<AccessError> for Stop {
    fn from(error: AccessError) -> Self {
        Self::Rejected(error.into())
    }
}

impl From<StoreError> for Stop {
    fn from(error: StoreError) -> Self {
        Self::Fault(error.into())
    }
}

impl From<DecodeError> for Stop {
    fn from(error: DecodeError) -> Self {
        Self::Fault(error.into())
    }
}

impl Stop {
    /// Separates rejections, which are answers, from faults.
    pub(crate) fn split<T>(done: Result<T, Self>) -> Result<Result<T, Rejection>, Fault> {
        match done {
            Ok(done) => Ok(Ok(done)),
            Err(Self::Rejected(rejection)) => Ok(Err(rejection)),
            Err(Self::Fault(fault)) => Err(fault),
        }
    }
}

impl From<DecodeError> for Fault {
    fn from(error: DecodeError) -> Self {
        Self::Corrupt(error.to_string())
    }
}

#[derive(Debug)]
pub(crate) struct Draft<'s, S> {
    pub(crate) store: Overlay<'s, S>,
    pub(crate) head: records::Head,
    pub(crate) accounts: Arc<Accounts>,
    pub(crate) rules: Arc<Rules>,
    /// Records of accounts that the command being decided has written. A deleted one has an empty value.
    pub(crate) account_writes: Vec<(Vec<u8>, Bytes)>,
    /// The same for records of nodes and rules, and secrets of leases, unless they follow from the changes of keys.
    pub(crate) node_writes: Vec<(Vec<u8>, Bytes)>,
    /// Node events of the command being decided. `None`: they are not collected.
    pub(crate) node_events: Option<Vec<(Key, NodeEventKind)>>,
    pub(crate) event_lists: EventLists,
    /// Changes of the command being decided.
    pub(crate) changes: Vec<Change>,
    /// Lease changes of the command being decided.
    pub(crate) lease_changes: Vec<LeaseChange>,
    /// The new compaction mark, if the batch moved it.
    pub(crate) moved_mark: Option<Revision>,
    /// The new state version, if the batch raised it.
    pub(crate) raised_version: Option<u32>,
    /// The keys that the current transaction has changed.
    pub(crate) touched: Option<Touched>,
}

/// What happens to a lease that was made for one key, when the key no longer has it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum OwnLease {
    Ends,
    Stays,
}

impl<'s, S: Read> Draft<'s, S> {
    pub(crate) fn new(store: &'s S, head: records::Head, accounts: Arc<Accounts>, rules: Arc<Rules>) -> Self {
        Self {
            store: Overlay::new(store),
            head,
            accounts,
            rules,
            account_writes: Vec::new(),
            node_writes: Vec::new(),
            node_events: None,
            event_lists: EventLists::default(),
            changes: Vec::new(),
            lease_changes: Vec::new(),
            moved_mark: None,
            raised_version: None,
            touched: None,
        }
    }

    pub(crate) fn begin_batch(&mut self, stamp_ms: i64) {
        self.head.stamp_ms = if self.head.state_version >= versions::FALLING_TIME {
            stamp::next(self.head.stamp_ms, stamp_ms)
        } else {
            self.head.stamp_ms.max(stamp_ms)
        };
        if Flaw::MembersDiffer.happens(100) {
            self.head.stamp_ms += 1;
        }
        self.moved_mark = None;
        self.raised_version = None;
    }

    /// The revision that the current command gets if it changes anything.
    pub(crate) fn revision(&self) -> Revision {
        self.head.revision.next()
    }

    pub(crate) fn decide(&mut self, envelope: &Envelope) -> Result<Result<Done, Rejection>, Fault> {
        let Envelope { principal: who, fences, command, .. } = envelope;
        let since = versions::since(command).max(if fences.is_empty() { versions::FIRST } else { versions::FENCES });
        let in_force = self.head.state_version;
        if since > in_force {
            cov_mark::hit!(command_above_version);
            let reason = format!("the command is of state version {since}, in force is {in_force}");
            return Ok(Err(Rejection::Invalid(reason)));
        }
        let pass = Pass::of(envelope);
        let allowed = self.authorise(envelope).and_then(|()| self.check_fences(fences));
        let done = Stop::split(allowed.and_then(|()| match command {
            // A change of rules cannot be undone, so it judges its edits itself.
            Command::Rules { .. } => self.carry_out(who, command, pass),
            _ => self.ruled(pass, |draft| draft.carry_out(who, command, pass)),
        }))?;
        let has_records = !(self.account_writes.is_empty() && self.node_writes.is_empty());
        if let Err(rejection) = &done
            && (has_records || !self.changes.is_empty() || !self.lease_changes.is_empty())
        {
            return Err(Fault::Corrupt(format!("a rejected command left changes: {rejection}")));
        }
        // The rule of a stand-in may have been deleted since the refusal.
        if let Err(Rejection::Rule(breach)) = &done
            && (!matches!(command, Command::Refused(..)) || self.rules.get(&breach.rule).is_some())
        {
            self.note_breach(breach, pass)?;
        }
        self.end_rollouts_of_leases(pass)?;
        if !matches!(command, Command::Nodes(_)) {
            self.drop_changes_of_vanished_nodes();
        }
        Ok(done)
    }

    fn check_fences(&self, fences: &[Fence]) -> Result<(), Stop> {
        for Fence { key, token } in fences {
            if history::current(&self.store, key.as_bytes())?.is_none_or(|meta| meta.create_revision != *token) {
                return Err(Rejection::Fenced { key: key.clone(), token: *token }.into());
            }
        }
        Ok(())
    }

    fn carry_out(&mut self, who: &Principal, command: &Command, pass: Pass<'_>) -> Result<Done, Stop> {
        match command {
            Command::Put(put) => self.put(put).map(Done::Put),
            Command::Delete(delete) => self.delete(delete).map(Done::Delete),
            Command::Txn(txn) => self.txn(txn).map(Done::Txn),
            Command::CopyTree(copy) => self.atomically(|draft| draft.copy_tree(copy)).map(Done::CopyTree),
            Command::Edit(edits) => self.atomically(|draft| draft.edit(edits)).map(|()| Done::Edit),
            Command::LeaseGrant { lease, ttl_ms } => {
                self.grant_asked(*lease, *ttl_ms).map(|()| Done::LeaseGrant { lease: *lease, ttl_ms: *ttl_ms })
            }
            Command::LeaseRevoke { leases, cause } => {
                self.revoke(leases, *cause).map(|deleted| Done::LeaseRevoke { deleted })
            }
            Command::LeaseCheckpoint(notes) => self.checkpoint(notes).map(|()| Done::LeaseCheckpoint),
            Command::Compact { revision, only_forward } => {
                self.compact(*revision, *only_forward).map(|()| Done::Compact)
            }
            Command::SetStateVersion(version) => self.set_state_version(*version).map(Done::StateVersion),
            Command::Scrub => Ok(Done::Scrub),
            Command::Accounts(change) => self.change_accounts(who, change).map(|()| Done::Accounts),
            Command::Refused(_, Some(breach)) => Err(Rejection::Rule(breach.clone()).into()),
            Command::Refused(_, None) => {
                Err(AccessError::Denied(format!("{who} lacks a right for this request")).into())
            }
            Command::Nodes(nodes) => self.nodes(who, nodes).map(Done::Nodes),
            Command::LeaseClaim(claim) => self.lease_claim(claim),
            Command::Rules { path, owner, change } => self.change_rules(path, *owner, change, pass),
        }
    }

    pub(crate) fn put(&mut self, put: &Put) -> Result<PutDone, Stop> {
        let (key, sequence) = if put.sequential {
            let (key, sequence) =
                tree::sequence_key(&self.store, put, versions::key_bytes_max(self.head.state_version))?;
            (key, Some(sequence))
        } else {
            (put.key.clone(), None)
        };
        if put.must_have_parent {
            tree::check_parent(&self.store, &key)?;
        }
        let before = history::current(&self.store, key.as_bytes())?;
        check_expect(&key, before.as_ref(), put.expect)?;
        // The lease is checked before the value, as in etcd.
        let lease = self.check_owner(put.owner, before.as_ref())?;
        let mut previous = None;
        if let Some(meta) = before.filter(|_| put.return_previous || put.value.is_none()) {
            previous = Some(history::value_of(&self.store, &key, &meta)?);
        }
        let value = match (&put.value, &previous) {
            (Some(value), _) => value.clone(),
            (None, Some(kv)) => kv.value.clone(),
            (None, None) => {
                cov_mark::hit!(put_keep_value_of_missing_key);
                return Err(Rejection::KeyNotFound { key }.into());
            }
        };
        if let Some(touched) = &mut self.touched {
            touched.put(&key)?;
        }
        // Nothing is rejected after this line.
        if let Some(sequence) = sequence {
            tree::take_sequence(&mut self.store, put.key.as_bytes(), sequence)?;
        }
        if let Owner::Ttl { lease, ttl_ms } = put.owner {
            self.grant(lease, ttl_ms, true);
        }
        self.write(&key, before.as_ref(), &value, lease, OwnLease::Ends)?;
        Ok(PutDone { key, lease, previous: previous.filter(|_| put.return_previous) })
    }

    /// Writes the next version of a key.
    pub(crate) fn write(
        &mut self,
        key: &Key,
        before: Option<&Meta>,
        value: &Bytes,
        lease: Option<LeaseId>,
        own: OwnLease,
    ) -> Result<(), Fault> {
        let (revision, stamp_ms) = (self.revision(), self.head.stamp_ms);
        let meta = Meta {
            create_revision: before.map_or(revision, |before| before.create_revision),
            mod_revision: revision,
            version: before.map_or(1, |before| before.version.saturating_add(1)),
            lease,
            created_ms: before.map_or(stamp_ms, |before| before.created_ms),
            modified_ms: stamp_ms,
        };
        self.write_version(key, before, meta, value, own)
    }

    /// The same with the metadata that the caller has chosen. Its mod revision must be that of the current command.
    pub(crate) fn write_version(
        &mut self,
        key: &Key,
        before: Option<&Meta>,
        meta: Meta,
        value: &Bytes,
        own: OwnLease,
    ) -> Result<(), Fault> {
        let (revision, lease) = (self.revision(), meta.lease);
        let previous = before.map_or(Revision::ZERO, |before| before.mod_revision);
        if previous >= revision || self.changes.last().is_some_and(|last| last.key == *key) {
            return Err(Fault::Corrupt(format!("key {key} would change twice at revision {revision}")));
        }
        self.store.put(keys::current(key.as_bytes()), records::current(&meta));
        self.store.put(keys::history(key.as_bytes(), revision), records::version(&meta, value));
        if before.is_none() {
            cov_mark::hit!(key_created);
            self.enter_tree(key)?;
            self.head.keys += 1;
        } else {
            self.report_changed(key);
        }
        let lease_before = before.and_then(|before| before.lease);
        if lease_before != lease {
            if let Some(lease) = lease {
                self.store.put(keys::attached(lease, key.as_bytes()), Bytes::new());
            }
            if let Some(old) = lease_before {
                self.detach(old, key, own)?;
            }
        }
        let kind = ChangeKind::Put { meta, value: value.clone() };
        self.changes.push(Change { kind, key: key.clone(), previous });
        Ok(())
    }

    /// Deletes a key that exists.
    pub(crate) fn remove(&mut self, key: &Key, meta: &Meta, lease_ended: bool, own: OwnLease) -> Result<(), Fault> {
        let revision = self.revision();
        if meta.mod_revision >= revision {
            return Err(Fault::Corrupt(format!("key {key} would change twice at revision {revision}")));
        }
        self.store.delete(keys::current(key.as_bytes()));
        self.store.put(keys::history(key.as_bytes(), revision), records::tombstone());
        self.leave_tree(key, meta.create_revision)?;
        self.head.keys =
            self.head.keys.checked_sub(1).ok_or_else(|| Fault::Corrupt("more keys were deleted than exist".into()))?;
        if let Some(lease) = meta.lease {
            self.detach(lease, key, own)?;
        }
        let kind = ChangeKind::Delete { lease_ended };
        self.changes.push(Change { kind, key: key.clone(), previous: meta.mod_revision });
        Ok(())
    }

    /// Detaches a key from its lease.
    fn detach(&mut self, lease: LeaseId, key: &Key, own: OwnLease) -> Result<(), Fault> {
        self.store.delete(keys::attached(lease, key.as_bytes()));
        if own == OwnLease::Stays {
            return Ok(());
        }
        let record = leases::lease(&self.store, lease)?;
        let record =
            record.ok_or_else(|| Fault::Corrupt(format!("key {key} has lease {lease}, which does not exist")))?;
        if record.own_key {
            cov_mark::hit!(own_lease_ends_with_its_key);
            self.end_lease(lease)?;
        }
        Ok(())
    }

    pub(crate) fn delete(&mut self, delete: &Delete) -> Result<DeleteDone, Stop> {
        if let Span::Key(key) = &delete.span {
            let meta = history::current(&self.store, key.as_bytes())?;
            check_expect(key, meta.as_ref(), delete.expect)?;
        } else if delete.expect != Expect::Anything {
            return Err(Rejection::Invalid("a precondition needs a single key".into()).into());
        }
        if delete.must_be_empty {
            tree::check_empty(&self.store, &delete.span)?;
        }
        let found = self.existing(&delete.span, delete.limit)?;
        if let Some(touched) = &mut self.touched {
            touched.delete(&delete.span)?;
        }
        let mut done = DeleteDone::default();
        for (key, meta) in &found {
            if delete.return_previous {
                done.previous.push(history::value_of(&self.store, key, meta)?);
            }
            self.remove(key, meta, false, OwnLease::Ends)?;
            done.deleted += 1;
        }
        Ok(done)
    }

    /// The keys of a span, in order. More than `limit` keys are rejected.
    pub(crate) fn existing(&self, span: &Span, limit: Option<u64>) -> Result<Vec<(Key, Meta)>, Stop> {
        if let Span::Key(key) = span {
            let meta = history::current(&self.store, key.as_bytes())?;
            return Ok(meta.map(|meta| (key.clone(), meta)).into_iter().collect());
        }
        let limit = limit.unwrap_or(u64::MAX);
        let (mut found, mut count) = (Vec::new(), 0);
        for bounds in history::bounds_of(span) {
            scan::scan_current(&self.store, &bounds, false, |key, meta| {
                count += 1;
                found.push((history::key_of(Bytes::copy_from_slice(key))?, meta));
                Ok(count <= limit)
            })?;
        }
        if count > limit {
            cov_mark::hit!(too_many_changes);
            return Err(Rejection::TooManyChanges { limit }.into());
        }
        Ok(found)
    }

    fn compact(&mut self, mark: Revision, only_forward: bool) -> Result<(), Stop> {
        let there = only_forward && mark == self.head.compacted && mark > Revision::ZERO;
        if mark < self.head.compacted || there {
            cov_mark::hit!(compact_below_mark);
            return Err(Rejection::Compacted { asked: mark, compacted: self.head.compacted }.into());
        }
        if mark > self.head.revision {
            cov_mark::hit!(compact_in_future);
            return Err(Rejection::FutureRevision { asked: mark, current: self.head.revision }.into());
        }
        if mark > self.head.compacted {
            self.head.compacted = mark;
            self.moved_mark = Some(mark);
        }
        Ok(())
    }

    fn set_state_version(&mut self, version: u32) -> Result<u32, Stop> {
        if version > STATE_VERSION {
            return Err(Fault::NewerFormat { found: version, known: STATE_VERSION }.into());
        }
        if version > self.head.state_version {
            if (self.head.state_version + 1..=version).contains(&versions::HOLDS) {
                self.store.put(keys::HOLDS_SINCE.to_vec(), records::number(self.head.revision.0.cast_unsigned()));
            }
            let before = std::mem::replace(&mut self.head.state_version, version);
            if (before + 1..=version).contains(&versions::ATTRIBUTES) {
                self.store.put(keys::ATTRIBUTES_SINCE.to_vec(), records::number(self.head.revision.0.cast_unsigned()));
                self.heal_sequences()?;
            }
            self.raised_version = Some(version);
        }
        Ok(self.head.state_version)
    }
}

/// Rejects a command if the stored key is not as expected.
pub(crate) fn check_expect(key: &Key, before: Option<&Meta>, expect: Expect) -> Result<(), Rejection> {
    let current = before.map_or(Revision::ZERO, |meta| meta.mod_revision);
    let reason = match expect {
        Expect::Absent if before.is_some() => format!("it must not exist, it was written at revision {current}"),
        Expect::Present if before.is_none() => "it must exist, it does not".to_owned(),
        Expect::ModRevision(asked) if asked != current => {
            format!("its mod revision must be {asked}, it is {current}")
        }
        _ => return Ok(()),
    };
    cov_mark::hit!(expect_failed);
    Err(Rejection::Precondition { key: key.clone(), reason, current })
}

pub(crate) fn path_of(key: &Key) -> Result<Path, Rejection> {
    Path::of(key).ok_or_else(|| {
        cov_mark::hit!(not_a_path);
        Rejection::NotAPath { key: key.clone() }
    })
}
