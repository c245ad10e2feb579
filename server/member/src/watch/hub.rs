//! The hub receives every applied change, keeps the recent ones in a window, and wakes the live watches that match.
//!
//! Invariants:
//! - Each revision is published once, without gaps. Revisions that the store had when the hub began (`base`) may come
//!   again and are skipped.
//! - A watch goes live at a revision only if the window has everything from there on. This is decided under the lock
//!   that publishing takes, so no change is lost between history and the window.
//! - A watch gets no change from after a change of accounts before the rights of its client are checked again.
//! - No work under the lock grows with the size of a large revision. A thread that waits for the lock renews no lease.
//! - Lock order: the hub's state, then a watcher's queue.

mod marks;

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, AtomicUsize, Ordering};

use parking_lot::Mutex;
use quorate_base::runtime::latest;
use quorate_proto::Revision;
use quorate_state::accounts::AuthStatus;
use quorate_state::command::Span;
use quorate_state::flaw::Flaw;
use quorate_state::outcome::Changes;
use quorate_state::rules::Rules;

use super::index::Index;
use super::interest::Interest;
use super::nodes::NodeIndex;
use super::notice::MatchedRevision;
use super::old_copies::OldCopies;
use super::watcher::{Mailbox, Watcher, WindowPosition};
use super::window::{Published, Window};

/// The size of the recent window.
pub const WINDOW_BYTES_MAX: usize = 16 << 20;

/// Each member has one.
pub struct Hub {
    state: Mutex<HubState>,
    /// The newest published revision, which can be read without the lock.
    newest: AtomicI64,
    next_id: AtomicU64,
    open: AtomicUsize,
    open_internal: AtomicUsize,
    contact_lost: latest::Sender<bool>,
    accounts: latest::Sender<AuthStatus>,
    nodes: Arc<NodeIndex>,
    old_copies: OldCopies,
}

struct HubState {
    window: Window,
    index: Index,
    /// The revision of the store when the hub began. Zero: it has not begun.
    base: Revision,
    /// The state of access control. It is as new as the changes in the window, or newer.
    auth: AuthStatus,
}

/// The changes that the window has for a watch.
#[derive(Debug)]
pub enum Taken {
    /// The watch has received everything.
    Nothing,
    /// The accounts have changed since the rights of the client were checked.
    Unchecked,
    /// Whole revisions, in order.
    Some {
        items: Vec<MatchedRevision>,
        /// More revisions are pending.
        more: bool,
    },
    /// The window has moved on: the watch must read history from this revision.
    Behind(Revision),
}

impl Default for Hub {
    fn default() -> Self {
        Self::new(WINDOW_BYTES_MAX)
    }
}

impl Hub {
    pub fn new(window_bytes_max: usize) -> Self {
        let window = Window::new(window_bytes_max, Revision::ZERO);
        let auth = AuthStatus::default();
        Self {
            state: Mutex::new(HubState { window, index: Index::default(), base: Revision::ZERO, auth }),
            newest: AtomicI64::new(Revision::ZERO.get()),
            next_id: AtomicU64::new(1),
            open: AtomicUsize::new(0),
            open_internal: AtomicUsize::new(0),
            contact_lost: latest::Sender::new(false),
            accounts: latest::Sender::new(auth),
            nodes: Arc::default(),
            old_copies: OldCopies::default(),
        }
    }

    /// Sets the revision of the store before any watch is opened. Does nothing if a change was published before.
    pub fn begin(&self, revision: Revision) {
        let mut state = self.state.lock();
        if state.base == Revision::ZERO {
            state.base = revision;
            state.window.reset(revision);
            self.newest.store(revision.get(), Ordering::Release);
        }
    }

    pub fn revision(&self) -> Revision {
        Revision(self.newest.load(Ordering::Acquire))
    }

    /// True while this member has had no contact with a leader for so long that its clients must watch at another
    /// member.
    pub fn contact_lost(&self) -> latest::Receiver<bool> {
        self.contact_lost.subscribe()
    }

    /// Returns whether the value has changed.
    pub fn set_contact_lost(&self, lost: bool) -> bool {
        self.contact_lost.send_if_modified(|was| std::mem::replace(was, lost) != lost)
    }

    /// Rights may have ended. Call this before the changes of the same log entry are published.
    pub fn accounts_changed(&self, auth: AuthStatus) {
        self.state.lock().auth = auth;
        self.accounts.send_replace(auth);
    }

    /// Call this before the store has the rules. The end of a move makes all waiting calls check their keys again, as the
    /// end of a right does.
    pub(crate) fn rules_changing(&self, rules: &Rules) {
        if self.old_copies.update(rules) {
            self.accounts.send_modify(|_| ());
            self.nodes.ask_for_checks();
        }
    }

    pub(crate) fn old_copies(&self) -> &OldCopies {
        &self.old_copies
    }

    /// The state of access control. Receivers hear of each change of users, roles and API tokens once the store has it, and
    /// of the end of a move.
    pub fn accounts(&self) -> latest::Receiver<AuthStatus> {
        self.accounts.subscribe()
    }

    pub(crate) fn nodes(&self) -> &Arc<NodeIndex> {
        &self.nodes
    }

    /// One span of each live watch of a client.
    pub(crate) fn watched(&self) -> impl Iterator<Item = Span> {
        let watchers = self.state.lock().index.of_clients();
        watchers.into_iter().filter_map(|watcher| {
            // The keys below a path say more than the path itself.
            watcher.interest().scope.spans().into_iter().min_by_key(|span| matches!(span, Span::Key(_)))
        })
    }

    /// The live watches of clients that have one of the wanted spans.
    pub(crate) fn watchers_of(&self, is_wanted: impl Fn(&Span) -> bool) -> Vec<quorate_proto::v1::Watcher> {
        let (newest, watchers) = (self.revision().get(), self.state.lock().index.of_clients());
        let wanted = watchers.iter().filter(|watcher| watcher.interest().scope.spans().iter().any(&is_wanted));
        let listed = wanted.filter_map(|watcher| {
            let (address, api) = watcher.client()?;
            let revision = watcher.queue().pending.front().map_or(newest, |first| first.revision.get() - 1);
            Some(quorate_proto::v1::Watcher { address: address.to_string(), api: api.to_owned(), revision })
        });
        listed.collect()
    }

    /// Creates a watch. It gets changes after [`Hub::join`].
    pub(super) fn open(&self, tag: u64, interest: Interest, mailbox: &Arc<Mailbox>, is_internal: bool) -> Arc<Watcher> {
        self.count(is_internal).fetch_add(1, Ordering::Relaxed);
        let id = self.next_id.fetch_add(1, Ordering::Relaxed);
        let mut watcher = Watcher::new(id, tag, interest, Arc::clone(mailbox));
        watcher.is_internal = is_internal;
        Arc::new(watcher)
    }

    pub(super) fn close(&self, watcher: &Watcher, is_internal: bool) {
        self.state.lock().index.remove(watcher);
        self.count(is_internal).fetch_sub(1, Ordering::Relaxed);
    }

    /// Keeps the next revisions for a watch that reads history first.
    pub(super) fn expect_join(&self) {
        self.state.lock().window.note_wanted();
    }

    /// Makes the watch live from the revision `from` on, or from the next one. Returns the newest revision. `None`: the
    /// window begins later.
    pub(super) fn join(&self, watcher: &Arc<Watcher>, from: Option<Revision>) -> Option<Revision> {
        let mut state = self.state.lock();
        let newest = state.window.revision();
        let from = from.unwrap_or(newest.next());
        let from = flawed(from, state.window.first());
        // A watch that comes too late needs a larger window for its next attempt.
        if from <= newest {
            state.window.note_wanted();
        }
        if from < state.window.first() {
            return None;
        }
        {
            let mut queue = watcher.queue();
            assert!(queue.pending.is_empty() && !queue.live, "a watch that joins has nothing pending");
            assert!(from >= queue.next, "a watch never goes back: {from} after {}", queue.next);
            queue.next = from;
            queue.live = true;
        }
        if !state.window.since(from).all(|item| watcher.offer_revision(item)) {
            watcher.queue().next = from;
            return None;
        }
        state.index.insert(watcher);
        Some(newest)
    }

    /// The watch gives its changes from the revision `from` on back, and is no longer live.
    pub(super) fn leave(&self, watcher: &Watcher, from: Revision) {
        let mut state = self.state.lock();
        state.index.remove(watcher);
        let mut queue = watcher.queue();
        queue.fall_behind(from);
        queue.next = from;
    }

    /// Takes pending revisions of the watch, up to about `bytes_max`. The rights of its client were checked at `checked`.
    pub(super) fn take(&self, watcher: &Watcher, bytes_max: usize, checked: AuthStatus) -> Taken {
        let mut state = self.state.lock();
        let mut queue = watcher.queue();
        // The session has taken the watch out of its mailbox.
        queue.in_mailbox = false;
        if !queue.live {
            return Taken::Behind(queue.next);
        }
        if state.auth > checked {
            return Taken::Unchecked;
        }
        let Some(first) = queue.pending.front().copied() else { return Taken::Nothing };
        if first.revision < state.window.first() {
            queue.fall_behind(first.revision);
            state.index.remove(watcher);
            return Taken::Behind(first.revision);
        }
        let mut items: Vec<MatchedRevision> = Vec::new();
        let mut bytes = 0;
        while let Some(position) = queue.pending.front().copied() {
            match items.last_mut() {
                Some(matched) if matched.item.revision == position.revision => matched.changes.push(position.change),
                _ if bytes >= bytes_max => break,
                _ => {
                    assert!(position.revision >= queue.next, "a change is taken once");
                    let item = state.window.get(position.revision).cloned();
                    let Some(item) = item else { unreachable!("the window has all revisions from its first on") };
                    bytes += item.bytes;
                    queue.next = position.revision.next();
                    items.push(MatchedRevision { item, changes: vec![position.change], previous: Vec::new() });
                }
            }
            queue.pending.pop_front();
        }
        let more = !queue.pending.is_empty();
        if more {
            watcher.wake(&mut queue);
        }
        Taken::Some { items: items.into_iter().map(|item| item.seen_with(watcher.interest())).collect(), more }
    }

    pub fn publish(&self, changes: Changes) {
        if changes.revisions.is_empty() {
            return;
        }
        let items: Vec<_> = changes.revisions.into_iter().map(|it| Arc::new(Published::indexed(it))).collect();
        let mut state = self.state.lock();
        // Only the newest revision can be larger than the window. It is freed outside the lock.
        let _newest = state.window.get(state.window.revision()).cloned();
        for item in &items {
            state.publish(item);
        }
        self.newest.store(state.window.revision().get(), Ordering::Release);
        drop(state);
    }

    /// A snapshot has replaced the store. Live watches read history from the first revision that they have not
    /// received.
    pub fn replace(&self, revision: Revision) {
        let mut state = self.state.lock();
        let unseen = state.window.revision().next();
        state.window.reset(revision);
        state.base = revision;
        self.newest.store(revision.get(), Ordering::Release);
        for watcher in state.index.drain().values() {
            let mut queue = watcher.queue();
            queue.fall_behind(unseen);
            watcher.wake(&mut queue);
        }
    }
}

/// Puts in the bugs of [`Flaw`], which tests must find.
fn flawed(from: Revision, first: Revision) -> Revision {
    match from {
        from if from.next() == first && Flaw::WindowEdge.is_planted() => first,
        from if Flaw::JointGap.is_planted() => from.next(),
        from if Flaw::JointRepeat.is_planted() && from.get() > 1 => Revision(from.get() - 1),
        from => from,
    }
}

impl HubState {
    fn publish(&mut self, item: &Arc<Published>) {
        if self.base == Revision::ZERO {
            self.base = Revision(item.revision.get() - 1);
            self.window.reset(self.base);
        }
        if item.revision <= self.base {
            return;
        }
        self.window.push(Arc::clone(item));
        let mut behind = Vec::new();
        if item.is_indexed() {
            self.window.note_wanted();
            behind.extend(self.index.all().filter(|watcher| !watcher.offer_revision(item)).cloned());
        } else {
            for (at, change) in (0..).zip(&item.changes) {
                self.index.matching(&change.key, |watcher| {
                    self.window.note_wanted();
                    let position = WindowPosition { revision: item.revision, change: at };
                    if watcher.interest().wants_kind(change) && !watcher.offer(position) {
                        behind.push(Arc::clone(watcher));
                    }
                });
            }
        }
        for watcher in behind {
            self.index.remove(&watcher);
        }
    }
}
