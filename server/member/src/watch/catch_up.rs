//! Reads the changes that a watch has missed from history.
//!
//! Invariants:
//! - Each chunk comes from a new view of the store. The same view decides whether its first revision is compacted and
//!   whether the client may read it, and the chunk covers no revision after the view.
//! - A chunk makes progress: `next` is greater than `from`, unless the view has not reached `from`.

use std::sync::Arc;

use futures::future::BoxFuture;
use quorate_base::error::{ConsensusError, RequestError};
use quorate_consensus::Consensus;
use quorate_proto::{Key, Revision};
use quorate_state::accounts::AuthStatus;
use quorate_state::command::Principal;
use quorate_state::flaw::Flaw;
use quorate_state::outcome::{Change, KeyValue, RevisionChanges};
use quorate_state::store::{Pinned, Read, Store as _};
use quorate_state::view::{ReadError, View};
use tokio::time::Instant;

use super::hub::Hub;
use super::interest::{Interest, Scope};
use super::notice::MatchedRevision;
use super::watcher::Watcher;
use super::window::Published;
use crate::in_use;

/// The size of a chunk. It has whole revisions, so it may be larger.
const CHUNK_BYTES_MAX: usize = 256 << 10;

pub type PreviousSink<'a> = &'a mut dyn FnMut(Option<KeyValue>);

#[derive(Debug)]
pub struct Chunk {
    /// All changes of matching keys, whatever their kind. Revisions are complete.
    pub revisions: Vec<RevisionChanges>,
    /// The first revision that is not covered.
    pub next: Revision,
}

/// The source of changes that are no longer in the window, as one client may see them. Its reads block, so they run on
/// blocking threads.
pub trait History: Send + Sync + 'static {
    /// Checks whether the client may watch these keys. Returns the state of access control for which this holds.
    fn may_watch(&self, scope: &Scope) -> Result<AuthStatus, RequestError>;
    /// Changes from the revision `from` on, up to about `bytes_max`.
    fn chunk(&self, from: Revision, interest: &Interest, bytes_max: usize) -> Result<Chunk, RequestError>;
    /// The values of keys before their change at the revision `changed`. Each key comes with the revision of its old
    /// value. `found` gets them in order, and `None` where that revision is compacted.
    fn previous(&self, wanted: &[(Key, Revision)], changed: Revision, found: PreviousSink<'_>)
    -> Result<(), ReadError>;
    /// Whether a watch with `configuration_only` gets the change that was made at this revision.
    fn is_configuration(&self, change: &Change, revision: Revision) -> Result<bool, ReadError>;
    /// Waits until the store has reached the revision.
    fn reached(&self, revision: Revision, deadline: Instant) -> BoxFuture<'static, Result<(), ConsensusError>>;
}

/// The history in this member's store.
pub struct ConsensusHistory {
    pub consensus: Arc<Consensus>,
    pub hub: Arc<Hub>,
    /// The client.
    pub who: Principal,
}

impl ConsensusHistory {
    fn check<R: Read>(&self, view: &View<R>, scope: &Scope) -> Result<AuthStatus, RequestError> {
        let auth = view.auth();
        if auth.enabled && self.who != Principal::Cluster {
            for span in scope.spans() {
                view.may_read(&self.who, &span).map_err(ReadError::from)??;
            }
        }
        if self.hub.old_copies().exist() && self.who != Principal::Cluster {
            self.hub.old_copies().check(view, &scope.spans())??;
        }
        Ok(auth)
    }
}

impl History for ConsensusHistory {
    fn may_watch(&self, scope: &Scope) -> Result<AuthStatus, RequestError> {
        let opened = self.consensus.cached_store();
        // The read cache has all accounts. Without it, for example during a write, they come from the store.
        if let Some(read_cache) = opened.read_cache.current() {
            let store = Pinned::cached(&*opened.store, &read_cache);
            match self.check(&View::of_read_cache(read_cache, store), scope) {
                Err(RequestError::Unreadable(error)) if error.is_not_cached() => {}
                checked => return checked,
            }
        }
        self.check(&View::new(opened.store.snapshot()).map_err(ReadError::from)?, scope)
    }

    fn chunk(&self, from: Revision, interest: &Interest, bytes_max: usize) -> Result<Chunk, RequestError> {
        let store = self.consensus.store();
        let view = View::new(store.snapshot()).map_err(ReadError::from)?;
        self.check(&view, &interest.scope)?;
        if from > view.revision() {
            return Ok(Chunk { revisions: Vec::new(), next: from });
        }
        let chunk = view.changes(from, bytes_max, |key| interest.scope.holds(key))?;
        assert!(chunk.next > from && chunk.next <= view.revision().next(), "a chunk covers what it read, no more");
        Ok(Chunk { revisions: chunk.revisions, next: chunk.next })
    }

    fn previous(
        &self,
        wanted: &[(Key, Revision)],
        changed: Revision,
        found: PreviousSink<'_>,
    ) -> Result<(), ReadError> {
        let store = self.consensus.store();
        let view = View::new(store.snapshot())?;
        let of = |revision: Revision| if Flaw::WrongPrevious.is_planted() { changed } else { revision };
        wanted.iter().try_for_each(|(key, revision)| view.previous(key, of(*revision), changed).map(&mut *found))
    }

    fn is_configuration(&self, change: &Change, revision: Revision) -> Result<bool, ReadError> {
        in_use::changes_configuration(&View::new(self.consensus.store().snapshot())?, change, revision)
    }

    fn reached(&self, revision: Revision, deadline: Instant) -> BoxFuture<'static, Result<(), ConsensusError>> {
        let consensus = Arc::clone(&self.consensus);
        Box::pin(async move { consensus.wait_revision(revision, deadline).await })
    }
}

/// Reads history for a watch from the revision `from` on. Also returns the first revision that is not covered.
pub fn read(
    history: &dyn History,
    watcher: &Watcher,
    from: Revision,
) -> Result<(Vec<MatchedRevision>, Revision), RequestError> {
    let Chunk { revisions, next } = history.chunk(from, watcher.interest(), CHUNK_BYTES_MAX)?;
    let mut items = Vec::with_capacity(revisions.len());
    for revision in revisions {
        assert!(revision.revision >= from && revision.revision < next, "history gives what was asked for");
        let item = Arc::new(Published::new(revision));
        let wanted = (0..).zip(&item.changes).filter(|(_, change)| watcher.interest().wants(change));
        let changes: Vec<u32> = wanted.map(|(at, _)| at).collect();
        if !changes.is_empty() {
            items.push(MatchedRevision { item, changes, previous: Vec::new() }.seen_with(watcher.interest()));
        }
    }
    Ok((items, next))
}

/// Leaves out the changes that are no configuration.
pub fn keep_configuration(history: &dyn History, items: &mut Vec<MatchedRevision>) -> Result<(), ReadError> {
    for matched in &mut *items {
        let mut kept = Vec::new();
        for (at, change) in matched.changes.iter().zip(matched.matching()) {
            if in_use::is_plainly_configuration(change) || history.is_configuration(change, matched.item.revision)? {
                kept.push(*at);
            }
        }
        matched.changes = kept;
    }
    items.retain(|matched| !matched.changes.is_empty());
    Ok(())
}

/// Reads the value before each change, and returns the bytes of these values. Beyond `bytes_max`, it only counts them.
pub fn fill_previous(
    history: &dyn History,
    items: &mut [MatchedRevision],
    bytes_max: usize,
) -> Result<usize, ReadError> {
    let mut bytes = 0;
    for matched in items {
        let wanted: Vec<(Key, Revision)> =
            matched.matching().map(|change| (change.key.clone(), change.previous)).collect();
        if wanted.iter().all(|(_, previous)| previous.get() == 0) {
            matched.previous = vec![None; wanted.len()];
            continue;
        }
        history.previous(&wanted, matched.item.revision, &mut |found| {
            bytes += found.as_ref().map_or(0, |kv| kv.value.len());
            matched.previous.extend((bytes <= bytes_max).then_some(found));
        })?;
    }
    Ok(bytes)
}
