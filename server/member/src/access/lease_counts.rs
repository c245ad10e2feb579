//! Counts the leases that each connection and each user has been granted at this member.
//!
//! Invariants:
//! - A lease counts from before its command is sent until it has ended here. So the end of a lease is never missed.
//! - If the outcome of a grant is unknown, the lease counts for `DOUBT`. After that, it counts only if this member has
//!   seen that it was granted.
//! - The counts are in memory. After a restart or an installed snapshot they begin at 0.

use std::collections::HashMap;
use std::time::Duration;

use parking_lot::Mutex;
use quorate_base::error::LimitReached;
use quorate_proto::LeaseId;
use quorate_state::outcome::LeaseChange;
use tokio::time::Instant;

use super::limits::{RequestSource, Resource};

/// A command is in the log within this time, or never.
const DOUBT: Duration = Duration::from_mins(1);

#[derive(Debug, Default)]
pub struct LeaseCounts(Mutex<CountedLeases>);

#[derive(Debug, Default)]
struct CountedLeases {
    leases: HashMap<LeaseId, CountedLease>,
    /// When the outcome of a grant became unknown.
    doubtful: HashMap<LeaseId, Instant>,
}

#[derive(Debug)]
struct CountedLease {
    sender: RequestSource,
    /// This member has applied the grant.
    is_granted: bool,
}

impl LeaseCounts {
    /// Counts a lease that is about to be granted. False: the id is in use, so the grant will be rejected.
    pub fn begin(&self, lease: LeaseId, sender: &RequestSource) -> Result<bool, LimitReached> {
        let mut counted = self.0.lock();
        if counted.leases.contains_key(&lease) {
            return Ok(false);
        }
        if sender.take(Resource::Leases, 0, 1).is_err() {
            counted.resolve_doubts();
            sender.take(Resource::Leases, 0, 1)?;
        }
        counted.leases.insert(lease, CountedLease { sender: sender.clone(), is_granted: false });
        Ok(true)
    }

    /// The lease was not granted, or has ended.
    pub fn end(&self, lease: LeaseId) {
        self.0.lock().end(lease);
    }

    /// It is unknown whether the lease was granted.
    pub fn doubt(&self, lease: LeaseId) {
        let mut counted = self.0.lock();
        if counted.leases.get(&lease).is_some_and(|lease| !lease.is_granted) {
            counted.doubtful.insert(lease, Instant::now());
        }
    }

    /// Takes applied changes, in the order of the log.
    pub fn applied(&self, changes: &[LeaseChange]) {
        let mut counted = self.0.lock();
        for change in changes {
            match change {
                LeaseChange::Ended { lease } => counted.end(*lease),
                LeaseChange::Granted { lease, .. } => counted.granted(*lease),
                LeaseChange::Checkpointed { .. } | LeaseChange::Claimed { .. } => {}
            }
        }
    }

    /// Forgets all leases. An installed snapshot does not say which ones have ended.
    pub fn clear(&self) {
        let CountedLeases { leases, .. } = std::mem::take(&mut *self.0.lock());
        for lease in leases.into_values() {
            lease.sender.give_back(Resource::Leases, 1);
        }
    }
}

impl CountedLeases {
    fn granted(&mut self, lease: LeaseId) {
        if let Some(counted) = self.leases.get_mut(&lease) {
            counted.is_granted = true;
            self.doubtful.remove(&lease);
        }
    }

    fn end(&mut self, lease: LeaseId) {
        if let Some(counted) = self.leases.remove(&lease) {
            counted.sender.give_back(Resource::Leases, 1);
            self.doubtful.remove(&lease);
        }
    }

    fn resolve_doubts(&mut self) {
        let over = self.doubtful.iter().filter(|(_, since)| since.elapsed() >= DOUBT);
        for lease in over.map(|(lease, _)| *lease).collect::<Vec<_>>() {
            self.end(lease);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use tokio::time::advance;

    use super::*;
    use crate::access::limits::Usage;
    use quorate_base::config::UsageLimits;

    fn lease(id: i64) -> LeaseId {
        LeaseId::new(id).unwrap()
    }

    #[tokio::test(start_paused = true)]
    async fn a_lease_counts_until_it_ends_or_was_never_granted() {
        let limits = UsageLimits { leases: Some(2), ..UsageLimits::default() };
        let sender = RequestSource::new(&Arc::new(Usage::of_connection(limits)));
        let counts = LeaseCounts::default();
        let begin = |id| counts.begin(lease(id), &sender);
        assert_eq!((begin(1), begin(1), begin(2)), (Ok(true), Ok(false), Ok(true)));
        assert!(begin(3).unwrap_err().to_string().contains("has 2 leases"));

        counts
            .applied(&[LeaseChange::Granted { lease: lease(1), ttl_ms: 500 }, LeaseChange::Ended { lease: lease(1) }]);
        counts.end(lease(1));
        assert_eq!((begin(3), begin(4).is_err()), (Ok(true), true));

        // The outcome of both is unknown, but later the second one was granted.
        counts.doubt(lease(2));
        counts.doubt(lease(3));
        counts.applied(&[LeaseChange::Granted { lease: lease(3), ttl_ms: 500 }]);
        begin(4).unwrap_err();
        advance(DOUBT).await;
        assert_eq!((begin(4), begin(5).is_err()), (Ok(true), true));

        counts.clear();
        assert_eq!((begin(5), begin(6), begin(7).is_err()), (Ok(true), Ok(true), true));
    }
}
