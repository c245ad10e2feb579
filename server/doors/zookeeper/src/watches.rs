//! The watches of one connection. The member queues the changes of their paths, and this table decides which of them the
//! client gets.
//!
//! A watch is *announced* before the read that sets it, and *set* after that read's reply. Between the two, the connection
//! takes all changes that the read has seen. So the watch gets exactly the later ones.
//!
//! Invariants:
//! - The member's index has a path while a watch on it is announced or set.
//! - A change gives one event, however many watches match it.
//! - An event needs READ in the ACL that its node had at the change. A withheld event still ends a one-shot watch, as in
//!   ZooKeeper.

use std::collections::HashMap;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use quorate_base::error::LimitReached;
use quorate_member::{Call, NodeChange, NodeNotice, NodeWatches, Position};
use quorate_state::nodes::{Claim, Identity, permission};
use quorate_zookeeper_wire::{Event, EventType, WatchKind};

use crate::ZooKeeperDoor;
use crate::hangup::Hangup;
use crate::paths::NodeTarget;

/// A set of the four kinds of watches.
pub(crate) type Kinds = u8;
/// These two fire once.
pub(crate) const DATA: Kinds = 1;
pub(crate) const CHILD: Kinds = 2;
pub(crate) const PERSISTENT: Kinds = 4;
pub(crate) const RECURSIVE: Kinds = 8;

pub(crate) struct SessionWatches<'d> {
    door: &'d ZooKeeperDoor,
    index: NodeWatches,
    by_key: HashMap<Bytes, Watched>,
    /// The number of set watches, for `mntr`.
    count: u32,
}

#[derive(Clone, Copy, Default)]
struct Watched {
    set: Kinds,
    announced: Kinds,
    /// The node never changes, so the index does not have it.
    is_built_in: bool,
}

/// The watches that `checkWatches` and `removeWatches` mean.
pub(crate) fn kinds_of(kind: WatchKind) -> Kinds {
    match kind {
        WatchKind::Child => CHILD,
        WatchKind::Data => DATA,
        WatchKind::Persistent => PERSISTENT,
        WatchKind::Recursive => RECURSIVE,
        WatchKind::Any => DATA | CHILD | PERSISTENT | RECURSIVE,
    }
}

impl<'d> SessionWatches<'d> {
    pub fn new(door: &'d ZooKeeperDoor, call: &Call) -> Self {
        Self { door, index: call.node_watches(), by_key: HashMap::new(), count: 0 }
    }

    /// The connection closes when it loses this claim.
    pub fn follow(&mut self, claim: Claim) {
        self.index.follow(claim.lease, claim.holder);
    }

    /// The connection has new credentials.
    pub fn use_call(&mut self, call: &Call) {
        self.index.use_call(call);
    }

    /// Queues the changes of a node from now on. [`Self::settle`] must follow.
    pub fn announce(&mut self, target: &NodeTarget, kind: Kinds) -> Result<(), LimitReached> {
        if target.built_in.is_none() {
            self.index.add(target.key.as_bytes(), kind == RECURSIVE)?;
        }
        let watched = self.by_key.entry(target.key.to_bytes()).or_default();
        (watched.announced, watched.is_built_in) = (watched.announced | kind, target.built_in.is_some());
        Ok(())
    }

    /// Sets an announced watch, or withdraws it.
    pub fn settle(&mut self, target: &NodeTarget, kind: Kinds, is_set: bool) {
        self.change(target.key.as_bytes(), |watched| {
            watched.announced &= !kind;
            watched.set |= if is_set { kind } else { 0 };
        });
    }

    pub fn has(&self, key: &[u8], kinds: Kinds) -> bool {
        self.by_key.get(key).is_some_and(|watched| watched.set & kinds != 0)
    }

    pub fn remove(&mut self, key: &[u8], kinds: Kinds) {
        self.change(key, |watched| watched.set &= !kinds);
    }

    /// Waits until all changes up to this position are queued.
    pub async fn published(&self, position: Position) -> Result<(), Hangup> {
        Ok(self.index.published(position.log_index).await?)
    }

    /// Completes when a change is queued. Safe to cancel.
    pub async fn ready(&self) {
        self.index.ready().await;
    }

    /// The next event among the queued changes up to `last`.
    pub async fn next_up_to(&mut self, last: Position, identities: &[Identity]) -> Result<Option<Event>, Hangup> {
        while let Some(notice) = self.index.next_up_to(last).map_err(Hangup::Watches)? {
            match notice {
                NodeNotice::AccountsChanged => Box::pin(self.index.check_rights()).await?,
                NodeNotice::Event { at, path: key, change, access } => {
                    if let Some((kind, path)) = self.fire(&key, change)
 // Boxed, so that the future of each request does not grow.
 && (access.allows(permission::READ, identities) || Box::pin(self.index.passes_access_lists()).await?)
                    {
                        return Ok(Some(Event { zxid: at.revision.get(), kind, path: path.to_owned() }));
                    }
                }
            }
        }
        Ok(None)
    }

    /// The event of a change, if a watch matches it. The matching watches that fire once are removed.
    fn fire<'k>(&mut self, key: &'k [u8], change: NodeChange) -> Option<(EventType, &'k str)> {
        let path = self.door.root.path_of(key)?;
        let (event, once) = match change {
            NodeChange::ChildrenChanged => (EventType::ChildrenChanged, CHILD),
            // For clients, the root always exists. Only its data comes and goes with its key.
            NodeChange::Created if path != "/" => (EventType::Created, DATA),
            NodeChange::Deleted if path != "/" => (EventType::Deleted, DATA | CHILD),
            _ => (EventType::DataChanged, DATA),
        };
        let matches = self.has(key, once | PERSISTENT)
            || (event != EventType::ChildrenChanged && self_and_above(key).any(|key| self.has(key, RECURSIVE)));
        self.remove(key, once);
        matches.then_some((event, path))
    }

    /// Changes the watches of a key. It may only add kinds that were announced.
    fn change(&mut self, key: &[u8], change: impl FnOnce(&mut Watched)) {
        let Some(watched) = self.by_key.get_mut(key) else { return };
        let before = *watched;
        change(watched);
        let after = *watched;
        let (had, has) = (before.set | before.announced, after.set | after.announced);
        for (kinds, recursive) in [(DATA | CHILD | PERSISTENT, false), (RECURSIVE, true)] {
            if had & kinds != 0 && has & kinds == 0 && !after.is_built_in {
                self.index.remove(key, recursive);
            }
        }
        if has == 0 {
            self.by_key.remove(key);
        }
        self.set_count(self.count + after.set.count_ones() - before.set.count_ones());
    }

    fn set_count(&mut self, count: u32) {
        if count != self.count {
            self.door.facts.watches.fetch_add(u64::from(count).wrapping_sub(self.count.into()), Relaxed);
            self.count = count;
        }
    }
}

impl Drop for SessionWatches<'_> {
    fn drop(&mut self) {
        self.set_count(0);
    }
}

/// `/a/b`, `/a` and `/`.
fn self_and_above(key: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::successors(Some(key), |key| {
        let slash = key.iter().rposition(|byte| *byte == b'/').filter(|_| key.len() > 1)?;
        Some(&key[..slash.max(1)])
    })
}
