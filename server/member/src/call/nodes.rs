//! Reads and watches of nodes, for a door whose clients keep one ordered session.
//!
//! A read of a node tells of its children. So it needs the right to read the path and everything below it, and so does a
//! watch.
//!
//! Invariants:
//! - A read and the checks of its rights use the same view.
//! - A view can be ahead of the events. [`NodeWatches::published`] waits until the events have caught up.

use std::sync::Arc;

use bytes::Bytes;
use quorate_base::error::{LimitReached, RequestError};
use quorate_base::runtime::due;
use quorate_proto::{Key, LeaseId};
use quorate_state::command::{Principal, Span};
use quorate_state::nodes::read_span;
use quorate_state::outcome::Rejection;
use quorate_state::view::ReadError;
use tokio::time::Instant;

use super::rights::reading;
use crate::access::meter::OpenWatches;
use crate::watch::nodes::{NodeNotice, NodeWatchEnd, NodeWatcher};
use crate::{Call, Position, StoreView, Weight};

/// The check of up to this many paths runs on the client runtime.
const LIGHT_PATHS_MAX: usize = 256;

/// The paths that one connection watches, and the notices that wait for it. The door decides which notices its client
/// gets.
pub struct NodeWatches {
    call: Call,
    watcher: NodeWatcher,
    counted: OpenWatches,
    /// When the credentials of the call end by themselves.
    until: Option<Instant>,
}

impl Call {
    /// Reads nodes from this member's store, without a read barrier. `read` gets a verdict for each path: whether the
    /// roles of the sender allow it. It may run twice. The call itself is refused only for void credentials.
    pub async fn read_nodes<T: Send + 'static>(
        &self,
        paths: Vec<Bytes>,
        weight: Weight,
        read: impl Fn(&StoreView<'_>, &Principal, &[Result<(), Rejection>]) -> Result<T, ReadError> + Send + 'static,
    ) -> Result<(T, Position), RequestError> {
        let _timed = self.timed(|metrics| &metrics.read_seconds);
        self.reads(|names| paths.iter().for_each(|path| names.add_path(path)));
        if self.who != Principal::Nobody && !self.member.has_access_control() {
            let rights: Vec<_> = paths.iter().map(|path| reading(node_span(path))).collect();
            self.member.authenticator.rehearse(self, &rights, None);
        }
        let read = move |view: &StoreView<'_>, who: &Principal| {
            let may = |path| if view.auth().enabled { view.may_read(who, &node_span(path)) } else { Ok(Ok(())) };
            let verdicts = paths.iter().map(may).collect::<Result<Vec<_>, _>>()?;
            Ok((read(view, who, &verdicts)?, Position::of(view)))
        };
        self.read_checked(super::rights::any_user, weight, read).await
    }

    /// The node watches of the session that this call has opened. They get all changes behind the next read barrier.
    pub fn node_watches(&self) -> NodeWatches {
        self.member.collect_node_events();
        NodeWatches {
            call: self.clone(),
            watcher: Arc::clone(self.member.hub.nodes()).watcher(),
            counted: OpenWatches::new(self.meter.clone()),
            until: self.end_of_credentials(),
        }
    }
}

impl NodeWatches {
    /// Queues the events of a node from now on. Without `recursive`, these include changes of its list of children. With
    /// it, they include the events of all nodes below. A second entry of the same kind changes nothing.
    pub fn add(&mut self, path: &[u8], recursive: bool) -> Result<(), LimitReached> {
        if !self.watcher.contains(path, recursive) {
            self.counted.add_unrecorded()?;
            self.watcher.add(path, recursive);
        }
        Ok(())
    }

    /// Events that are queued already stay in the queue.
    pub fn remove(&mut self, path: &[u8], recursive: bool) {
        if self.watcher.remove(path, recursive) {
            self.counted.remove();
        }
    }

    /// Ends the watches when the lease ends, or gets a higher holder. Call it before the grant or the claim is sent.
    pub fn follow(&mut self, lease: LeaseId, holder: u64) {
        self.watcher.follow(lease, holder);
    }

    /// The session has new credentials. If it has entries already, they still count for its earlier sender.
    pub fn use_call(&mut self, call: &Call) {
        if self.watcher.is_empty() {
            self.counted = OpenWatches::new(call.meter.clone());
        }
        self.until = call.end_of_credentials();
        self.call = call.clone();
    }

    /// Waits until this member has applied the entry at this index, and has queued its events.
    pub async fn published(&self, log_index: u64) -> Result<(), RequestError> {
        let member = &self.call.member;
        Ok(member.consensus.wait_index(log_index, due::default()).await.map_err(|error| member.explain(error))?)
    }

    /// The oldest notice, if `last` includes it. It does not wait. An end is reported again by each later call.
    pub fn next_up_to(&mut self, last: Position) -> Result<Option<NodeNotice>, NodeWatchEnd> {
        if self.until.is_some_and(|until| until <= Instant::now()) {
            self.watcher.queue().end_now(NodeWatchEnd::CredentialsEnded);
        }
        self.watcher.queue().next_up_to(last)
    }

    /// Completes when [`Self::next_up_to`] has something for [`Position::END`]. Safe to cancel.
    pub async fn ready(&self) {
        tokio::select! {
            biased;
            () = self.watcher.queue().ready() => {}
            () = due::at(self.until) => {}
        }
    }

    /// Checks the credentials of the session, and its rights on all entries. Call it after
    /// [`NodeNotice::AccountsChanged`].
    pub async fn check_rights(&self) -> Result<(), RequestError> {
        if !self.call.member.hub.accounts().borrow().enabled {
            return Ok(());
        }
        let paths: Vec<_> = self.watcher.paths().cloned().collect();
        let weight = if paths.len() > LIGHT_PATHS_MAX { Weight::Heavy } else { Weight::Light };
        let may = move |view: &StoreView<'_>, who: &Principal| {
            let mut verdict = view.may_ask(who)?;
            for path in &paths {
                verdict = verdict.and(view.may_read(who, &node_span(path))?);
            }
            Ok(verdict)
        };
        let checked = self.call.read_checked(may, weight, |_, _| Ok(())).await;
        if let Err(RequestError::Rejected(Rejection::Access(refused))) = &checked {
            self.counted.refused(refused);
        }
        checked
    }
}

/// The keys that a read of a node tells about. A path that is too long for a key needs the right to read all keys.
fn node_span(path: &Bytes) -> Span {
    Key::new(path.clone()).map_or(Span::Range { start: Bytes::new(), end: None }, |key| read_span(&key))
}
