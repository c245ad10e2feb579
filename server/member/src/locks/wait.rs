//! A call that may wait, and what ends its wait from outside.

use std::sync::Arc;

use quorate_base::runtime::due;
use quorate_proto::Revision;
use tokio::time::Instant;

use crate::Member;

#[derive(Debug, Clone)]
pub struct LockWait {
    /// The caller stops waiting for an answer at this time. `None`: never.
    pub deadline: Option<Instant>,
    /// The contender must be written by this time. `None`: writing it may take as long as the wait.
    pub placed_by: Option<Instant>,
    /// A contender that waits in the queue fails as busy at this time. Its write goes on, so a short wait gets a free lock.
    pub wait_until: Option<Instant>,
    /// The call ends when this member loses contact with the leader, so that the caller goes to another member.
    pub needs_leader: bool,
    as_of: Revision,
}

/// Why a call does not wait any longer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Interrupted {
    Closing,
    ContactLost,
    Deadline,
    /// `wait_until` has passed.
    Waited,
}

impl LockWait {
    /// Create it as soon as the call arrives: see `as_of`.
    pub fn new(member: &Member, deadline: Option<Instant>) -> Self {
        let as_of = member.hub.revision();
        Self { deadline, placed_by: None, wait_until: None, needs_leader: true, as_of }
    }

    /// The revision of this member when the call arrived. Newer contenders may belong to a later attempt of the same
    /// caller.
    pub(super) fn as_of(&self) -> Revision {
        self.as_of
    }

    /// Completes when the call must end, whatever it waits for. Safe to drop.
    pub(super) async fn interrupted(&self, member: &Arc<Member>) -> Interrupted {
        let mut contact = member.hub.contact_lost();
        tokio::select! {
            biased;
            () = member.closing() => Interrupted::Closing,
            () = due::at(self.deadline) => Interrupted::Deadline,
            // An error means that the hub is gone, and the member with it.
            _ = contact.wait_for(|lost| *lost), if self.needs_leader => Interrupted::ContactLost,
        }
    }
}
