//! How many watches are open, and how much they have received.
//!
//! Invariants:
//! - A mark is decided under the lock that publishing takes, so no change up to it is missing.

use std::sync::atomic::{AtomicUsize, Ordering};

use quorate_proto::Revision;

use super::{Hub, Watcher};

impl Hub {
    /// The number of open watches, without internal ones.
    pub fn watches(&self) -> usize {
        self.open.load(Ordering::Relaxed)
    }

    /// The number of watches that are not live. They read stored history, because they are too far behind.
    pub fn slow_watches(&self) -> usize {
        let state = self.state.lock();
        (self.watches() + self.open_internal.load(Ordering::Relaxed)).saturating_sub(state.index.len())
    }

    pub(super) fn count(&self, is_internal: bool) -> &AtomicUsize {
        if is_internal { &self.open_internal } else { &self.open }
    }

    /// The revision up to which the watch has received everything, if it is live and nothing is pending.
    pub(in crate::watch) fn mark(&self, watcher: &Watcher) -> Option<Revision> {
        let state = self.state.lock();
        let queue = watcher.queue();
        (queue.live && queue.pending.is_empty()).then(|| state.window.revision())
    }

    /// The revision up to which all these watches have received everything. `None`: there are no watches, or one is not
    /// live.
    pub(in crate::watch) fn mark_of_all<'a>(&self, watchers: impl Iterator<Item = &'a Watcher>) -> Option<Revision> {
        let state = self.state.lock();
        let newest = state.window.revision();
        let mut received = None;
        for watcher in watchers {
            let queue = watcher.queue();
            if !queue.live {
                return None;
            }
            let first = queue.pending.front().map_or(newest, |position| Revision(position.revision.get() - 1));
            received = Some(received.unwrap_or(newest).min(first));
        }
        received
    }
}
