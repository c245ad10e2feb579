//! The descent of a cluster, and its proof that it has replaced others.
//!
//! A forced start and a restore record the ids of the clusters whose place they take. The record is in the store, so each
//! member that joins gets it. Example: B is restored in the place of A, and C is forced from B. Then C has `{A, B}`. A restore
//! for staging has `{}`. A later restore of A's backup has `{A}`, and knows nothing of C. It replaces C too if it has begun with
//! the name and address of one of C's members.
//!
//! Invariants:
//! - Two clusters never replace each other.
//! - Release 0.5.0 ends for each later cluster of its origin. So only a cluster that the proof names is told the origin.

use std::collections::BTreeSet;

use quorate_base::net::addresses::canonical;
use quorate_proto::Revision;
use quorate_proto::peer::{self, HelloResponse};
use quorate_state::outcome::Fault;
use quorate_state::restore::Succession;
use quorate_state::store::Store as _;
use quorate_state::view::View;
use xxhash_rust::xxh3::xxh3_64;

use crate::Consensus;
use crate::data_dir::is_recovered;
use crate::store::rocks::RocksStore;

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Lineage {
    pub cluster: u64,
    /// The id of the founded cluster from which the data descends. A copy has a random one.
    pub origin: u64,
    /// 0 in a founded cluster.
    pub first_revision: Revision,
    /// The clusters whose place this one has taken. Releases up to 0.5.0 record none.
    pub replaced: BTreeSet<u64>,
    /// After a forced start: the cluster of the forced member. After a restore: `place_of` the restored member.
    pub place: u64,
    /// `place_of` each member, as far as it is known.
    pub member_places: Vec<u64>,
}

pub(crate) fn place_of(name: &str, peer_address: &str) -> u64 {
    xxh3_64(format!("{} {name}", canonical(peer_address)).as_bytes())
}

impl Lineage {
    pub fn of(store: &RocksStore, cluster: u64) -> Result<Self, Fault> {
        let view = View::new(store.snapshot())?;
        let (origin, first_revision) = (view.origin()?.unwrap_or(cluster), view.first_revision()?);
        let Succession { replaced, place } = view.succession()?;
        Ok(Self { cluster, origin, first_revision, replaced, place, member_places: Vec::new() })
    }

    pub(super) fn of_answer(answer: &HelloResponse) -> Self {
        let peer::Lineage { origin, first_revision, replaced, place } = answer.lineage.clone().unwrap_or_default();
        let replaced = replaced.into_iter().collect();
        Self {
            cluster: answer.cluster_id,
            origin,
            first_revision: Revision(first_revision),
            replaced,
            place,
            member_places: Vec::new(),
        }
    }

    /// The clusters that a successor of this one replaces.
    pub fn with_predecessors(&self) -> BTreeSet<u64> {
        self.replaced.iter().copied().chain([self.cluster]).collect()
    }

    /// Whether this cluster has taken the place of `other`, or a place that `other` had taken earlier.
    pub fn replaces(&self, other: &Self) -> bool {
        let shares_place = other.replaced.contains(&self.place) || other.member_places.contains(&self.place);
        let is_later_heir =
            shares_place && self.first_revision > other.first_revision && !self.replaced.is_disjoint(&other.replaced);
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
            place: self.place,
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
