//! Reads and watches of nodes, for a door whose clients keep one ordered session.
//!
//! Invariants:
//! - A read and the checks of its rights use the same view.
//! - A view can be ahead of the events. [`NodeWatches::published`] waits until the events have caught up.

use std::sync::Arc;

use quorate_base::error::{LimitReached, RequestError};
use quorate_base::runtime::due;
use quorate_proto::LeaseId;
use quorate_state::command::Principal;
use quorate_state::outcome::Rejection;
use quorate_state::view::ReadError;
use tokio::time::Instant;

use crate::access::meter::OpenWatches;
use crate::watch::nodes::{NodeNotice, NodeWatchEnd, NodeWatcher};
use crate::{Call, Freshness, Member, Needs, Position, StoreView, Weight};

/// The check of up to this many paths runs on the client runtime.
const LIGHT_PATHS_MAX: usize = 256;
/// The alarm for the API token of a session begins this many days before its end. A new one often needs a rollout.
const TOKEN_ALARM_DAYS: i64 = 14;
const DAY_MS: i64 = 86_400_000;

/// The paths that one connection watches, and the notices that wait for it. The door decides which notices its client
/// gets.
pub struct NodeWatches {
    call: Call,
    watcher: NodeWatcher,
    counted: OpenWatches,
    /// When the credentials of the call end by themselves.
    until: Option<Instant>,
    /// The answer of [`Self::passes_access_lists`], until the accounts or the credentials change.
    passes_access_lists: Option<bool>,
}

impl Member {
    /// The problems of ZooKeeper's clients. They cannot read a new token by themselves, and take a refusal as final.
    pub(crate) fn node_alarms(&self) -> Vec<String> {
        let token = self.hub.nodes().first_token_end().and_then(|(ends_ms, id)| {
            let days = ends_ms.saturating_sub(self.tasks.wall_ms()) / DAY_MS + 1;
            let left = if days > 1 { format!("{days} days") } else { "a day".to_owned() };
            (days <= TOKEN_ALARM_DAYS).then(|| {
                format!(
                    "a client of the ZooKeeper port uses the API token {id}, which expires within {left}; give it a \
                     new one from quorate token create"
                )
            })
        });
        token.into_iter().chain(self.node_readers.alarm()).collect()
    }

    /// Waits until this member has applied the entry at this index, at most for ten seconds.
    pub async fn until_applied(&self, log_index: u64) -> Result<(), RequestError> {
        let next_index = self.consensus.applied_now().next_index;
        if next_index <= log_index {
            // Only one caller for each entry has a timer, and wakes at the earlier entries. If it leaves, the next takes over.
            let (shared, deadline) = (self.hub.nodes().entry_wait(log_index, next_index), due::default());
            let applied = shared.get_or_try_init(|| self.consensus.wait_index(log_index, deadline)).await;
            applied.map_err(|error| self.explain(error))?;
        }
        Ok(())
    }
}

impl Call {
    /// Reads nodes from this member's store, without a read barrier. `read` gets a verdict for each need: whether the
    /// roles of the sender allow it, and the node has not moved to another cluster.
    /// It may run twice. The call itself is refused only for void credentials.
    pub async fn read_nodes<T: Send + 'static>(
        &self,
        each: Vec<Needs>,
        weight: Weight,
        read: impl Fn(&StoreView<'_>, &Principal, &[Result<(), Rejection>]) -> Result<T, ReadError> + Send + 'static,
    ) -> Result<(T, Position), RequestError> {
        let (needs, sender) = (Needs::All(each), self.sender());
        let guard = self.old_copy_guard();
        let _timed = self.begin_read(Freshness::LOCAL, &needs).await?;
        let read = self.read_checked(Needs::Login, weight, move |view| {
            let Needs::All(each) = &needs else { unreachable!("it was made above") };
            let verdicts =
                each.iter().map(|needs| guard.verdict(view, &sender, needs)).collect::<Result<Vec<_>, _>>()?;
            Ok((read(view, &sender.who, &verdicts)?, Position::of(view)))
        });
        read.await
    }

    /// The node watches of the session that this call has opened. They get all changes behind the next read barrier.
    pub fn node_watches(&self) -> NodeWatches {
        self.member.collect_node_events();
        NodeWatches {
            call: self.clone(),
            watcher: Arc::clone(self.member.hub.nodes()).watcher(),
            counted: OpenWatches::new(self.meter.clone()),
            until: self.end_of_credentials(),
            passes_access_lists: None,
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
        self.watcher.set_token_end(call.token_end());
        (self.call, self.passes_access_lists) = (call.clone(), None);
    }

    /// Whether the roles of the session pass the access lists of all nodes.
    pub async fn passes_access_lists(&mut self) -> Result<bool, RequestError> {
        if let Some(passes) = self.passes_access_lists {
            return Ok(passes);
        }
        let who = self.call.who().clone();
        let read = self.call.read_checked(Needs::Login, Weight::Light, move |view| Ok(view.passes_access_lists(&who)?));
        let passes = read.await?;
        self.passes_access_lists = Some(passes);
        Ok(passes)
    }

    /// Waits until this member has applied the entry at this index, and has queued its events.
    pub async fn published(&self, log_index: u64) -> Result<(), RequestError> {
        self.call.member.until_applied(log_index).await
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
    pub async fn check_rights(&mut self) -> Result<(), RequestError> {
        self.passes_access_lists = None;
        let hub = &self.call.member.hub;
        if !hub.accounts().borrow().enabled && !hub.old_copies().exist() {
            return Ok(());
        }
        let paths: Vec<_> = self.watcher.paths().cloned().map(Needs::Node).collect();
        let weight = if paths.len() > LIGHT_PATHS_MAX { Weight::Heavy } else { Weight::Light };
        let checked = self.call.read_checked(Needs::All(paths), weight, |_| Ok(())).await;
        if let Err(RequestError::Rejected(Rejection::Access(refused))) = &checked {
            self.counted.refused(refused);
        }
        checked
    }
}
