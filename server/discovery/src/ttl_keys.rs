//! The keys of TTL checks. Such a key exists while the reports for its check are in time.
//!
//! Invariants:
//! - A key is named by the position of its check. The transaction that moves a check also moves its key.
//! - A moved key has a new lease, so its time starts again. A check whose time was over gets no key by a move.
//! - A new TTL check that is not critical gets its key with its document.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_member::{StoreView, new_lease_id};
use quorate_proto::{LeaseId, Revision};
use quorate_services::instance::StoredInstance;
use quorate_services::{Check, Health, InstanceName};
use quorate_state::command::{Compare, Delete, Owner, Put, Relation, Span, Target, Txn, TxnOp};
use quorate_state::view::ReadError;

/// The keys that the TTL checks of one instance have at a revision.
#[derive(Debug)]
pub struct TtlKeys {
    name: InstanceName,
    /// By position: the lease of the key, and its time to live in ms.
    leases: BTreeMap<usize, Option<(LeaseId, u64)>>,
    revision: Revision,
}

impl TtlKeys {
    pub fn read(view: &StoreView<'_>, name: &InstanceName, stored: Option<&StoredInstance>) -> Result<Self, ReadError> {
        let checks = stored.into_iter().flat_map(|stored| &stored.document).flat_map(|document| &document.checks);
        let mut leases = BTreeMap::new();
        for (at, _) in checks.enumerate().filter(|(_, check)| check.ttl_ms.is_some()) {
            let Some(kv) = view.get(&name.ttl_key(at), None)? else { continue };
            let record = kv.meta.lease.map(|lease| view.lease(lease)).transpose()?.flatten();
            leases.insert(at, kv.meta.lease.zip(record.map(|record| record.ttl_ms)));
        }
        Ok(Self { name: name.clone(), leases, revision: view.revision() })
    }

    /// The lease that a report renews. `None`: the check needs a new key.
    pub fn lease(&self, at: usize, ttl_ms: u64) -> Option<LeaseId> {
        self.leases.get(&at)?.filter(|(_, granted_ms)| *granted_ms == ttl_ms).map(|(lease, _)| lease)
    }

    /// Makes the keys follow when a transaction replaces the `old` checks by the `new` ones of the instance `to`. If that
    /// has another name, the caller deletes the old keys.
    pub fn follow(&self, old: &[Check], to: &InstanceName, new: &[Check], txn: &mut Txn) {
        let stays = self.name == *to;
        let mut unused: Vec<usize> = self.leases.keys().copied().filter(|_| stays).collect();
        let mut has_moved = false;
        for (at, check) in new.iter().enumerate() {
            let Some(ttl_ms) = check.ttl_ms else { continue };
            let from = position_before(old, at, check);
            let is_in_place = stays && from == Some(at);
            has_moved |= from.is_some() && !is_in_place;
            if from.map_or(check.status != Health::Critical, |from| self.leases.contains_key(&from)) {
                unused.retain(|unused| *unused != at);
                if !is_in_place || self.lease(at, ttl_ms).is_none() {
                    txn.then.push(start(to, at, ttl_ms));
                }
            }
        }
        txn.then.extend(unused.into_iter().map(|at| TxnOp::Delete(Delete::new(Span::Key(to.ttl_key(at))))));
        if has_moved {
            // A report may create a key without a write of the document. That key must move, too.
            let (start, end) = self.name.ttl_span();
            let (span, target) = (Span::Range { start, end: Some(end) }, Target::ModRevision(self.revision.next()));
            txn.compares.push(Compare { span, empty_as_missing: false, relation: Relation::Less, target });
        }
    }
}

/// The position that a TTL check had among the old checks.
fn position_before(old: &[Check], at: usize, check: &Check) -> Option<usize> {
    let is_it = |before: &Check| {
        before.ttl_ms.is_some() && if check.id.is_empty() { before.is_same(check) } else { before.id == check.id }
    };
    // Checks without an id may be equal.
    if old.get(at).is_some_and(is_it) { Some(at) } else { old.iter().position(is_it) }
}

/// Puts the key of a check, with its whole time to live.
pub fn start(name: &InstanceName, at: usize, ttl_ms: u64) -> TxnOp {
    TxnOp::Put(Put::new(name.ttl_key(at), Bytes::new(), Owner::Ttl { lease: new_lease_id(), ttl_ms }))
}
