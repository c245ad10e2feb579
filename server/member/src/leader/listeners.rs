//! Passes applied entries on to the hub, to the leader's lease clocks, and to the counts of leases.
//!
//! Invariants:
//! - All are called on the apply thread, in the order of the log, and must not block.

use std::sync::Arc;

use quorate_consensus::ApplySink;
use quorate_proto::Revision;
use quorate_state::accounts::AuthStatus;
use quorate_state::apply::Applied;
use quorate_state::nodes::PlacedReads;
use quorate_state::outcome::{Changes, LeaseChange};
use quorate_state::rules::Rules;

use super::Lessor;
use crate::access::lease_counts::LeaseCounts;
use crate::watch::Hub;

pub struct Listeners {
    hub: Arc<Hub>,
    lessor: Arc<Lessor>,
    lease_counts: Arc<LeaseCounts>,
}

impl Listeners {
    pub fn new(hub: Arc<Hub>, lessor: Arc<Lessor>) -> Self {
        Self { hub, lessor, lease_counts: Arc::default() }
    }

    /// Also tells these counts which leases have ended.
    #[must_use]
    pub fn counting(self, lease_counts: Arc<LeaseCounts>) -> Self {
        Self { lease_counts, ..self }
    }
}

impl ApplySink for Listeners {
    fn accounts_changed(&self, auth: AuthStatus) {
        self.hub.accounts_changed(auth);
    }

    fn rules_changing(&self, rules: &Rules) {
        self.hub.rules_changing(rules);
    }

    fn nodes_applied(&self, applied: &Applied) {
        self.hub.nodes().publish(applied);
    }

    fn placed_reads(&self) -> Option<Arc<PlacedReads>> {
        Some(self.hub.nodes().placed_reads())
    }

    fn applied(&self, changes: Changes, leases: &[LeaseChange]) {
        if !leases.is_empty() {
            self.lessor.lease_changes(leases);
            self.lease_counts.applied(leases);
        }
        self.hub.publish(changes);
    }

    fn installed(&self, revision: Revision, _compact_revision: Revision) {
        self.lease_counts.clear();
        self.hub.nodes().installed();
        self.hub.replace(revision);
    }
}
