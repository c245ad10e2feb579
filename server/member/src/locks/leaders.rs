//! The recent leaders of an election. The follower of its queue writes them, and observers read them. This file also
//! has the write that only a leader may make.
//!
//! Invariants:
//! - An observer sees every term, in the order of the store, or gets an error: it was too slow, or the follower has
//!   started again.
//! - Of the values of one term, an observer may see only the newest.
//! - An observer is checked after each leader that it gets, and whenever the accounts change. So it sees no leader from
//!   after the end of its right.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use quorate_base::error::{ConsensusError, Happened, RequestError};
use quorate_base::runtime::latest;
use quorate_proto::{Key, Revision};
use quorate_state::command::{Compare, Relation, Target, Txn, TxnOp};
use quorate_state::outcome::KeyValue;

use super::error::LockError;
use super::handle::LockHandle;
use super::queues::FollowedQueue;
use super::release::new_value;
use crate::{Needs, Written};

/// The terms that are kept for slow observers, and the bytes of their leaders' values.
const TERMS_MAX: usize = 1_024;
const TERMS_BYTES_MAX: usize = 4 << 20;

#[derive(Default)]
pub struct Leaders {
    terms: Mutex<Terms>,
    changed: latest::Sender<u64>,
}

#[derive(Default)]
struct Terms {
    seen: VecDeque<Observed>,
    /// The size of all values in `seen`.
    bytes: usize,
    /// The terms that were dropped from `seen`. Terms are numbered from the first one that was noted.
    forgotten: u64,
}

/// The leader at a revision.
#[derive(Debug, Clone, PartialEq)]
pub struct Observed {
    /// The leader has had this value since this revision.
    pub revision: Revision,
    /// `None`: the election has no leader.
    pub leader: Option<KeyValue>,
}

impl Leaders {
    /// Whether the leader's key or its `mod_revision` differs from the last one noted.
    pub(super) fn is_news(&self, leader: Option<(&Key, Revision)>) -> bool {
        let terms = self.terms.lock();
        let last = terms.seen.back();
        last.is_none_or(|last| last.leader.as_ref().map(|kv| (&kv.key, kv.meta.mod_revision)) != leader)
    }

    pub(super) fn note(&self, revision: Revision, leader: Option<KeyValue>) {
        self.terms.lock().note(Observed { revision, leader });
        self.changed.send_modify(|changes| *changes += 1);
    }

    /// Forgets all terms, because the follower may have missed some. Observers get an error.
    pub(super) fn forget(&self) {
        let mut terms = self.terms.lock();
        while terms.forget_first() {}
    }

    /// The number of the newest term. Waits for the first one. `None`: the member is stopping.
    async fn newest(&self, mut changed: latest::Receiver<u64>) -> Option<u64> {
        loop {
            changed.borrow_and_update();
            let newest = self.terms.lock().newest();
            match newest {
                Some(newest) => return Some(newest),
                None => changed.changed().await.ok()?,
            }
        }
    }
}

/// Observes one election. Safe to drop at any time.
pub struct Observer {
    handle: LockHandle,
    /// It ends when this member loses contact with the cluster's leader.
    needs_leader: bool,
    followed: Arc<FollowedQueue>,
    changed: latest::Receiver<u64>,
    /// The number of the term that was returned last.
    at: u64,
    /// The revision of what was returned last.
    returned: Revision,
}

impl Observer {
    /// Starts to observe, and returns the current leader. Waits until this member has reached `min_revision`.
    pub async fn begin(
        handle: LockHandle,
        min_revision: Option<Revision>,
        needs_leader: bool,
    ) -> Result<(Self, Observed), LockError> {
        let (followed, deadline) = (handle.queues.follow(&handle), handle.call.deadline());
        let changed = followed.leaders.changed.subscribe();
        // Terms that were noted until now are older than the read below.
        let newest = tokio::time::timeout_at(deadline, followed.leaders.newest(changed.clone())).await;
        let late = ConsensusError::Deadline { waiting_for: "the queue of the election", happened: Happened::No };
        let at = newest.map_err(|_| late)?.ok_or(ConsensusError::ShuttingDown { happened: Happened::No })?;
        handle.call.barrier().await?;
        if let Some(revision) = min_revision {
            let reached = handle.call.member.consensus.wait_revision(revision, deadline).await;
            reached.map_err(|error| handle.call.member.explain(error))?;
        }
        let (leader, revision) = handle.leader().await?;
        let observer = Self { handle, needs_leader, followed, changed, at, returned: revision };
        Ok((observer, Observed { revision, leader }))
    }

    /// The next leader, or the leader's next value. `None`: the member is stopping.
    pub async fn next(&mut self) -> Option<Result<Observed, LockError>> {
        let call = self.handle.call.clone();
        let member = call.member();
        let needs = Needs::Keys(self.handle.name.span());
        loop {
            self.changed.borrow_and_update();
            if let Some(next) = self.newer() {
                let checked = call.check(needs).await;
                return Some(checked.map_err(LockError::from).and(next));
            }
            let mut contact = member.hub.contact_lost();
            tokio::select! {
                biased;
                () = member.closing() => return None,
                refused = call.until_refused(needs.clone()) => return Some(Err(refused.into())),
                changed = self.changed.changed() => changed.ok()?,
                _ = contact.wait_for(|lost| *lost), if self.needs_leader => return Some(Err(LockError::no_leader())),
            }
        }
    }

    fn newer(&mut self) -> Option<Result<Observed, LockError>> {
        let terms = self.followed.leaders.terms.lock();
        loop {
            let Some(at) = self.at.checked_sub(terms.forgotten) else {
                return Some(Err(LockError::contended()));
            };
            let seen = terms.seen.get(usize::try_from(at).ok()?)?;
            if seen.revision > self.returned {
                self.returned = seen.revision;
                return Some(Ok(seen.clone()));
            }
            if at + 1 == u64::try_from(terms.seen.len()).ok()? {
                return None;
            }
            self.at += 1;
        }
    }
}

impl Terms {
    /// Keeps only the newest value of each term.
    fn note(&mut self, observed: Observed) {
        let term = |leader: &Option<KeyValue>| leader.as_ref().map(|kv| (kv.key.clone(), kv.meta.create_revision));
        if let Some(last) = self.seen.back()
            && term(&last.leader) == term(&observed.leader)
        {
            self.bytes -= last.bytes();
            self.seen.pop_back();
        }
        self.bytes += observed.bytes();
        self.seen.push_back(observed);
        while self.seen.len() > 1 && (self.seen.len() > TERMS_MAX || self.bytes > TERMS_BYTES_MAX) {
            self.forget_first();
        }
    }

    fn forget_first(&mut self) -> bool {
        let Some(first) = self.seen.pop_front() else { return false };
        self.bytes -= first.bytes();
        self.forgotten += 1;
        true
    }

    fn newest(&self) -> Option<u64> {
        Some(self.forgotten + u64::try_from(self.seen.len()).ok()?.checked_sub(1)?)
    }
}

impl Observed {
    fn bytes(&self) -> usize {
        self.leader.as_ref().map_or(0, |kv| kv.value.len())
    }
}

/// Changes the value of the contender with this key and term. It must lead, unless `waiting` candidates may do so, too.
/// `None`: the condition does not hold.
pub async fn proclaim(
    handle: &LockHandle,
    key: &Key,
    term: Revision,
    value: Bytes,
    waiting: bool,
) -> Result<Option<Written>, RequestError> {
    let exists = created_at(key, term);
    let is_first = Compare {
        span: handle.name.span(),
        relation: Relation::Greater,
        target: Target::CreateRevision(Revision(term.get().saturating_sub(1))),
        ..exists.clone()
    };
    let compares = if waiting { vec![exists] } else { vec![exists, is_first] };
    let txn = Txn { compares, then: vec![TxnOp::Put(new_value(key, value))], otherwise: Vec::new() };
    handle.call.write_if(txn).await
}

/// The key exists and was created at this revision.
pub fn created_at(key: &Key, revision: Revision) -> Compare {
    Compare::equal(key.clone(), Target::CreateRevision(revision))
}

#[cfg(test)]
mod tests {
    use quorate_state::outcome::Meta;

    use super::*;

    fn observed(term: i64, modified: i64, value: &[u8]) -> Observed {
        let meta = Meta {
            create_revision: Revision(term),
            mod_revision: Revision(modified),
            version: 1,
            lease: None,
            created_ms: 0,
            modified_ms: 0,
        };
        let value = Bytes::copy_from_slice(value);
        Observed { revision: Revision(modified), leader: Some(KeyValue { key: Key::new("e/1").unwrap(), value, meta }) }
    }

    #[test]
    fn the_memory_for_leaders_is_bounded_by_count_and_by_bytes() {
        let mut terms = Terms::default();
        for term in 1..=2_000 {
            terms.note(observed(term, term, b"x"));
        }
        assert_eq!((terms.seen.len(), terms.bytes, terms.forgotten), (1_024, 1_024, 976));
        let large = vec![0; 1 << 20];
        for term in 3_001..=3_010 {
            terms.note(observed(term, term, &large));
        }
        assert_eq!((terms.seen.len(), terms.bytes, terms.newest()), (4, 4 << 20, Some(2_009)));
        // One term has one value, however large.
        for at in 0..10 {
            terms.note(observed(4_000, 4_000 + at, &large.repeat(5)));
        }
        assert_eq!((terms.seen.len(), terms.bytes, terms.newest()), (1, 5 << 20, Some(2_010)));
        while terms.forget_first() {}
        assert_eq!((terms.bytes, terms.newest(), terms.forgotten), (0, None, 2_011));
    }
}
