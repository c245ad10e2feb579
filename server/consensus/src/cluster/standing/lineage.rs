//! The proof that a cluster has replaced others.
//!
//! Each restore and each forced start either replaces its source, or is a declared copy. The record is in the store, so
//! each member that joins gets it. Example: B is restored from A, and C is forced from B. Then C has replaced `{A, B}`, and
//! a copy has `{}`. A later restore of A's backup has `{A}`, and knows nothing of C. Both have replaced A, so the one with the
//! higher first revision replaces the other.
//!
//! Invariants:
//! - Two clusters never replace each other.
//! - Release 0.5.0 ends for each later cluster of its origin. So only a cluster that the proof names is told the origin.

use std::collections::BTreeSet;

use quorate_proto::Revision;
use quorate_proto::peer::{self, HelloResponse};
use quorate_state::flaw::Flaw;
use quorate_state::outcome::Fault;
use quorate_state::restore::Succession;
use quorate_state::store::Store as _;
use quorate_state::view::View;

use crate::Consensus;
use crate::data_dir::is_recovered;
use crate::store::rocks::RocksStore;

#[derive(Debug, Clone, PartialEq, Eq, Hash, Default)]
pub struct Lineage {
    pub cluster: u64,
    /// The id of the founded cluster from which the data descends. A copy has a random one.
    pub origin: u64,
    /// 0 in a founded cluster.
    pub first_revision: Revision,
    /// The clusters whose place this one has taken. Releases up to 0.5.0 record none.
    pub replaced: BTreeSet<u64>,
}

/// The clusters that a recovery of `source` replaces. A copy has no source.
///
/// `None`: at a new address, the recovery may be a rehearsal as well as a move. So the operator must say which.
pub fn replaced_by_recovery(
    source: BTreeSet<u64>,
    is_at_old_address: bool,
    is_declared: bool,
) -> Option<BTreeSet<u64>> {
    if source.is_empty() || is_at_old_address || is_declared {
        return Some(source);
    }
    Flaw::RecoveryRunsApart.is_planted().then(BTreeSet::new)
}

impl Lineage {
    pub fn of(store: &RocksStore, cluster: u64) -> Result<Self, Fault> {
        let view = View::new(store.snapshot())?;
        let (origin, first_revision) = (view.origin()?.unwrap_or(cluster), view.first_revision()?);
        let Succession { replaced } = view.succession()?;
        Ok(Self { cluster, origin, first_revision, replaced })
    }

    pub(super) fn of_answer(answer: &HelloResponse) -> Self {
        let peer::Lineage { origin, first_revision, replaced, .. } = answer.lineage.clone().unwrap_or_default();
        let replaced = replaced.into_iter().collect();
        Self { cluster: answer.cluster_id, origin, first_revision: Revision(first_revision), replaced }
    }

    /// The clusters that a successor of this one replaces.
    pub fn with_predecessors(&self) -> BTreeSet<u64> {
        self.replaced.iter().copied().chain([self.cluster]).collect()
    }

    /// Whether this cluster has replaced `other`, or has later replaced a cluster that `other` had replaced.
    pub fn replaces(&self, other: &Self) -> bool {
        let is_later_heir = self.first_revision > other.first_revision && !self.replaced.is_disjoint(&other.replaced);
        !other.with_predecessors().contains(&self.cluster) && (self.replaced.contains(&other.cluster) || is_later_heir)
    }

    /// Whether an answer proves that this cluster, which has these members, was replaced.
    pub fn is_replaced_by(&self, members: &[u64], answer: &HelloResponse) -> bool {
        let other = Self::of_answer(answer);
        if !other.replaced.is_empty() {
            return other.replaces(self);
        }
        if other.cluster == 0 || !is_recovered(other.cluster) || self.with_predecessors().contains(&other.cluster) {
            return false;
        }
        // An older release records no proof. But only a forced start takes the id of a member into another cluster.
        let is_forced_member = members.contains(&answer.member_id);
        let has_forced_member = is_forced_member || answer.members.iter().any(|id| members.contains(id));
        match (answer.lineage.is_some(), answer.restored_from) {
            (true, _) => has_forced_member && other.first_revision > self.first_revision,
            (false, Some(from)) => has_forced_member && from >= self.first_revision.get(),
            (false, None) => is_forced_member,
        }
    }

    /// The proof for a member of the cluster `hearer`.
    pub(crate) fn told_to(&self, hearer: u64) -> Option<peer::Lineage> {
        (!self.replaced.is_empty()).then(|| peer::Lineage {
            origin: if self.replaced.contains(&hearer) { self.origin } else { self.cluster },
            first_revision: self.first_revision.get(),
            replaced: self.replaced.iter().copied().collect(),
            place: self.origin,
        })
    }
}

impl Consensus {
    /// It reads the store. `None`: the store is damaged, which has its own alarm.
    pub(crate) fn lineage(&self, cluster: u64) -> Option<Lineage> {
        let lineage = Lineage::of(&self.store(), cluster);
        lineage.inspect_err(|error| tracing::error!(%error, "the origin of the cluster cannot be read")).ok()
    }
}
