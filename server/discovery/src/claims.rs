//! Keeps the ids of Consul's API unique for their owner on a host, although they are not part of one key.
//!
//! A writer looks an id up in the catalog, and finds it free at some revision. Its transaction then compares that the
//! id's key `quorate.claims/<hash>` is not newer, and puts this key. So of two writers that take one id, only the first
//! succeeds, and the second looks again. The keys have no value and are never deleted. The documents alone say which
//! instance has an id.
//!
//! Invariants:
//! - Clients have no right on these keys, so the member sends the transaction as the cluster. It first checks the rights
//!   of the caller on all other parts, behind a read barrier. The audit log and the limits name the caller.

use std::collections::BTreeSet;

use bytes::Bytes;
use quorate_base::error::RequestError;
use quorate_member::unexpected;
use quorate_proto::{Key, Revision};
use quorate_services::DiscoveryError;
use quorate_services::names::claims_key;
use quorate_state::command::{Command, Compare, Owner, Put, Relation, Target, Txn, TxnOp};
use quorate_state::outcome::Done;
use xxhash_rust::xxh3::xxh3_64;

use super::Services;

/// The number of keys. Of concurrent registrations that share a key, all but one try again. So there must be more keys
/// than ids in flight, also when 5 000 instances start at once. All members must agree on this number.
const KEYS: u64 = 16_384;

/// A transaction, and the ids that it takes.
#[derive(Default)]
pub struct ClaimingTxn {
    pub txn: Txn,
    /// With their hosts, so that a fleet does not contend for one key.
    pub ids: Vec<String>,
    /// Compares on which the caller needs no right. They count only if an id is taken.
    pub guards: Vec<Compare>,
    /// It stores more than results of checks.
    pub grows: bool,
    /// No instance had the ids at this revision.
    free_at: Revision,
}

impl ClaimingTxn {
    pub fn new(free_at: Revision) -> Self {
        Self { free_at, ..Self::default() }
    }

    pub fn puts(&self, key: &Key) -> bool {
        self.txn.then.iter().any(|op| matches!(op, TxnOp::Put(put) if put.key == *key))
    }
}

impl Services {
    /// Waits at a read barrier. Ids must be looked up after this.
    pub(super) async fn begin_claiming(&self) -> Result<ClaimingTxn, DiscoveryError> {
        self.call.barrier().await?;
        self.read_catalog(|contents| ClaimingTxn::new(contents.revision)).await
    }

    /// Submits a transaction, unless another one may have taken its ids. False: a compare did not hold. Call it behind a
    /// read barrier.
    pub(super) async fn write_claiming(&self, plan: ClaimingTxn) -> Result<bool, RequestError> {
        let ClaimingTxn { mut txn, ids, guards, free_at, .. } = plan;
        if txn.then.is_empty() {
            return Ok(true);
        }
        if ids.is_empty() {
            return succeeded(&self.call.write_decided(Command::Txn(txn)).await?.done);
        }
        let asked = Command::Txn(txn.clone());
        txn.compares.extend(guards);
        let numbers: BTreeSet<u64> = ids.iter().map(|id| xxh3_64(id.as_bytes()) % KEYS).collect();
        for key in numbers.into_iter().map(claims_key) {
            let newer = Compare::equal(key.clone(), Target::ModRevision(free_at.next()));
            txn.compares.push(Compare { relation: Relation::Less, ..newer });
            txn.then.push(TxnOp::Put(Put::new(key, Bytes::new(), Owner::None)));
        }
        succeeded(&self.call.write_extended(asked, Command::Txn(txn)).await?.done)
    }
}

pub(super) fn succeeded(done: &Done) -> Result<bool, RequestError> {
    match done {
        Done::Txn(done) => Ok(done.succeeded),
        done => Err(unexpected(done)),
    }
}
