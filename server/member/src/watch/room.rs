//! The large messages of all watch streams share a budget of bytes until they are sent.
//!
//! Events without room are dropped, and read again in their turn. So a watch that waits holds only its position.
//!
//! Invariants:
//! - A small message never waits.
//! - All streams share the message of a new large value, so it counts once.
//! - Shared and other messages of a party have separate shares. Its watches that are behind hold up no new value.

use std::net::SocketAddr;
use std::sync::Arc;

use quorate_base::runtime::latest;
use quorate_consensus::shares::Party;
use quorate_proto::Revision;
use quorate_state::view::ReadError;

use super::catch_up::{History, fill_previous};
use super::notice::MatchedRevision;
use crate::access::budget::{Budget, Portion, SMALL_BYTES};

/// A read without room keeps at most this many bytes of previous values. A delete of many keys can have far more.
const PREVIOUS_BYTES_MAX: usize = 2 << 20;

/// The budget as one stream uses it. The default has no bound. Cheap to clone.
#[derive(Clone)]
pub struct StreamRoom {
    budget: Budget,
    party: Party,
    /// The address of its client, for the log.
    pub(crate) from: Option<SocketAddr>,
    claims: latest::Sender<usize>,
}

/// Room that a stream holds or waits for. Dropping it gives it back.
pub struct RoomClaim {
    claims: latest::Sender<usize>,
    portion: Option<Arc<Portion>>,
}

/// Room that is not free now.
#[derive(Clone, Copy)]
pub struct Need {
    party: Party,
    bytes: usize,
}

pub(super) enum Delivery {
    Now(Vec<MatchedRevision>, Option<RoomClaim>),
    /// The events from this revision on were dropped.
    Later(Revision, Need),
}

impl Default for StreamRoom {
    fn default() -> Self {
        Self::new(Budget::default(), Party::CLUSTER, None)
    }
}

impl StreamRoom {
    pub(crate) fn new(budget: Budget, party: Party, from: Option<SocketAddr>) -> Self {
        Self { budget, party, from, claims: latest::Sender::new(0) }
    }

    /// Takes room for a message of this stream alone. `granted` is the result of a wait for the same message.
    pub fn try_take(&self, bytes: usize, granted: Option<RoomClaim>) -> Result<Option<RoomClaim>, Need> {
        if bytes <= SMALL_BYTES {
            return Ok(None);
        }
        self.try_claim(Need { party: self.party, bytes }, granted).map(Some)
    }

    pub async fn wait_for(self, need: Need) -> RoomClaim {
        // It counts already, because a stream that is not read may never take what it was granted.
        let mut claim = self.claim(None);
        claim.portion = Some(Arc::new(self.budget.take(need.party, need.bytes).await));
        claim
    }

    /// Admits events that are read for this stream alone.
    pub(super) fn admit(&self, items: Vec<MatchedRevision>, granted: Option<RoomClaim>) -> Delivery {
        let claim = self.try_take(items.iter().map(MatchedRevision::bytes).sum(), granted);
        Delivery::of(items, claim)
    }

    /// Adds the previous values to these events, and admits them. It blocks.
    pub(super) fn admit_with_previous(
        &self,
        history: &dyn History,
        mut items: Vec<MatchedRevision>,
        granted: Option<RoomClaim>,
    ) -> Result<Delivery, ReadError> {
        let bytes_max = if granted.is_some() { usize::MAX } else { PREVIOUS_BYTES_MAX };
        let bytes = fill_previous(history, &mut items, bytes_max)?;
        if bytes > bytes_max {
            return Ok(Delivery::of(items, Err(Need { party: self.party, bytes })));
        }
        Ok(self.admit(items, granted))
    }

    /// Admits events from the window. Only the last of their revisions can be large.
    pub(super) fn admit_live(&self, items: Vec<MatchedRevision>, granted: Option<RoomClaim>) -> Delivery {
        let last = items.last().map(|last| &last.item).filter(|_| self.party != Party::CLUSTER);
        let Some(item) = last.filter(|item| item.changes.len() == 1 && item.bytes > SMALL_BYTES) else {
            return self.admit(items, granted);
        };
        let mut shared = item.room.lock();
        let claim = match shared.upgrade() {
            Some(portion) => Ok(self.claim(Some(portion))),
            None => self.try_claim(Need { party: Party(!self.party.0), bytes: item.bytes }, granted),
        };
        if let Ok(RoomClaim { portion: Some(portion), .. }) = &claim {
            *shared = Arc::downgrade(portion);
        }
        drop(shared);
        Delivery::of(items, claim.map(Some))
    }

    /// Follows the number of this stream's claims.
    pub(crate) fn claims(&self) -> latest::Receiver<usize> {
        self.claims.subscribe()
    }

    /// Whether this stream has a claim while any stream waits. Each portion that returns enlarges all shares.
    pub(crate) fn is_wanted(&self) -> bool {
        let has_claims = *self.claims.borrow() > 0;
        has_claims && self.budget.is_wanted()
    }

    fn try_claim(&self, need: Need, granted: Option<RoomClaim>) -> Result<RoomClaim, Need> {
        let take = || self.budget.try_take(need.party, need.bytes).map(|portion| self.claim(Some(Arc::new(portion))));
        granted.or_else(take).ok_or(need)
    }

    fn claim(&self, portion: Option<Arc<Portion>>) -> RoomClaim {
        self.claims.send_modify(|count| *count += 1);
        RoomClaim { claims: self.claims.clone(), portion }
    }
}

impl Delivery {
    fn of(items: Vec<MatchedRevision>, claim: Result<Option<RoomClaim>, Need>) -> Self {
        match (claim, items.first()) {
            (Err(need), Some(first)) => Self::Later(first.item.revision, need),
            (claim, _) => Self::Now(items, claim.ok().flatten()),
        }
    }
}

impl Drop for RoomClaim {
    fn drop(&mut self) {
        self.claims.send_modify(|count| *count -= 1);
    }
}
