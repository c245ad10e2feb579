//! Who competes for a queue or a budget, and how much of it each of them may hold.
//!
//! A party may take more while it holds less than the unused capacity. So one party gets half of the capacity, and each
//! of n busy parties gets 1/(n+1). The rest stays free for a newcomer. Switches share their buffers by this rule, which is
//! known as "dynamic thresholds".
//!
//! Invariants:
//! - [`Party::CLUSTER`] has a share beside the capacity. No load of clients takes it.
//! - A party that holds nothing takes no memory.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::net::IpAddr;

use quorate_state::command::Principal;

/// A user, an API token, or the address of clients without a user. It is a hash, and is never stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Party(pub u64);

impl Party {
    /// The members' own commands, and calls that are no writes: renewals and read barriers.
    pub const CLUSTER: Self = Self(0);

    pub fn of(who: &Principal, address: Option<IpAddr>) -> Self {
        let mut hasher = DefaultHasher::new();
        match who {
            Principal::Cluster => return Self::CLUSTER,
            Principal::Nobody => (0u8, address).hash(&mut hasher),
            Principal::User { name, .. } => (1u8, name).hash(&mut hasher),
            Principal::ApiToken(id) => (2u8, id).hash(&mut hasher),
        }
        Self(hasher.finish().max(1))
    }
}

/// The amount of one resource that each party holds.
pub struct Shares {
    /// The share of a party that is alone: half of the capacity.
    share_max: usize,
    total: usize,
    held: BTreeMap<Party, usize>,
}

impl Shares {
    pub const fn new(share_max: usize) -> Self {
        Self { share_max, total: 0, held: BTreeMap::new() }
    }

    /// Whether the party may take more. The amount that crosses its limit is still taken.
    pub fn has_room(&self, party: Party) -> bool {
        self.held(party) < if party == Party::CLUSTER { self.share_max } else { self.free() }
    }

    /// The amount that is left for clients.
    pub fn free(&self) -> usize {
        self.share_max.saturating_mul(2).saturating_sub(self.total - self.held(Party::CLUSTER))
    }

    pub fn held(&self, party: Party) -> usize {
        self.held.get(&party).copied().unwrap_or(0)
    }

    pub fn take(&mut self, party: Party, amount: usize) {
        if amount > 0 {
            self.total += amount;
            *self.held.entry(party).or_default() += amount;
        }
    }

    pub fn give_back(&mut self, party: Party, amount: usize) {
        if let Entry::Occupied(mut held) = self.held.entry(party) {
            self.total -= amount;
            *held.get_mut() -= amount;
            if *held.get() == 0 {
                held.remove();
            }
        }
    }
}
