//! Ends the watches of a session whose client has no right to them, or has to go to another member or cluster.
//!
//! Invariants:
//! - Each watch knows the state of access control at which its client had the right. The hub gives it no change from
//!   after a later state, so no change outruns the end of a right.
//! - The end of an API token changes no state. So the session has a timer for it.

use std::pin::Pin;

use futures::stream::{SelectAll, Stream, StreamExt as _, once, select_all};
use quorate_state::outcome::AccessError;
use tokio::time::{Instant, sleep_until};

use super::{Hub, OnContactLoss, WatchOver, WatchSession};

/// Yields an item when the contact with the leader or the accounts have changed.
pub(super) fn member_changes(hub: &Hub) -> SelectAll<Pin<Box<dyn Stream<Item = ()> + Send + Sync>>> {
    let contact: Pin<Box<dyn Stream<Item = ()> + Send + Sync>> = Box::pin(hub.contact_lost().into_changes().map(drop));
    select_all([contact, Box::pin(hub.accounts().into_changes().map(drop))])
}

impl WatchSession {
    /// All watches end at this time, because the credentials of the client do.
    #[must_use]
    pub fn until(mut self, end: Option<Instant>) -> Self {
        if let Some(end) = end {
            self.member_changes.push(Box::pin(once(sleep_until(end))));
        }
        self.until = end;
        self
    }

    fn is_client_over(&self) -> bool {
        self.until.is_some_and(|end| end <= Instant::now())
    }

    pub(super) fn is_cut_off(&self) -> bool {
        self.on_contact_loss == OnContactLoss::End && *self.contact_lost.borrow()
    }

    /// Ends the watches of a client that has to go to another member. Asks for a check of each watch whose client may
    /// have lost a right, even if no change matches the watch.
    pub(super) fn member_changed(&mut self) {
        if self.is_cut_off() {
            for tag in self.watches.keys().copied().collect::<Vec<_>>() {
                self.end(tag, WatchOver::contact_lost());
            }
        }
        if self.is_client_over() {
            for tag in self.watches.keys().copied().collect::<Vec<_>>() {
                self.end(tag, WatchOver::Refused(AccessError::TokenEnded));
            }
        }
        self.end_moved_watches();
        let auth = *self.hub.accounts().borrow();
        for (tag, _) in self.watches.iter().filter(|(_, watch)| watch.checked < auth) {
            self.mailbox.put(*tag);
        }
    }

    /// Ends the watches of the subtrees that have moved since the last call.
    pub(super) fn end_moved_watches(&mut self) {
        let version = self.hub.old_copies().version();
        if std::mem::replace(&mut self.old_copies_checked, version) != version {
            for tag in self.watches.keys().copied().collect::<Vec<_>>() {
                self.check_rights(tag);
            }
        }
    }

    /// Ends the watch if its client has no right to it, or if its keys have moved. Returns whether the watch goes on.
    pub(super) fn check_rights(&mut self, tag: u64) -> bool {
        if self.is_client_over() {
            self.end(tag, WatchOver::Refused(AccessError::TokenEnded));
        }
        let Some(watch) = self.watches.get_mut(&tag) else { return false };
        match self.history.may_watch(&watch.spec.interest.scope) {
            Ok(auth) => watch.checked = auth,
            Err(error) => self.end(tag, WatchOver::from(error)),
        }
        self.contains(tag)
    }
}
