//! Request ids, which make it safe to repeat a write.
//!
//! Invariants:
//! - A sequence number names one write, and stays unacknowledged until every [`WriteId`] of it is dropped.
//! - On every attempt, an id carries the log index that the client knew *before the first* attempt. With a newer index,
//!   the cluster could wrongly conclude that it still remembers the write, and apply it twice.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quorate_proto::v1;
use tokio::time::Instant;

use crate::endpoints::Endpoint;
use crate::error::{Happened, Result};

/// Before a new write, the client refreshes a log index that is older than this. The cluster remembers ids only for a
/// limited part of its log, and refuses ids that may be older.
const FRESH_FOR: Duration = Duration::from_secs(10);

/// The id of one write, with which the same client can repeat the write: see
/// [`Error::write_id`](crate::Error::write_id).
#[derive(Clone)]
pub struct WriteId(Arc<UnacknowledgedWrite>);

struct UnacknowledgedWrite {
    ids: Arc<WriteIds>,
    sequence: u64,
    seen_log_index: u64,
}

impl WriteId {
    /// The number of this write among those of its client, counted from 1.
    pub fn sequence(&self) -> u64 {
        self.0.sequence
    }

    /// The id in the form for the next attempt.
    pub(crate) fn wire(&self) -> v1::WriteId {
        let UnacknowledgedWrite { ids, sequence, seen_log_index } = &*self.0;
        v1::WriteId {
            client_id: ids.client,
            sequence: *sequence,
            lowest_unacknowledged: ids.state.lock().unacknowledged.first().copied().unwrap_or(*sequence),
            seen_log_index: *seen_log_index,
        }
    }

    /// Whether this client created the id.
    pub(crate) fn is_of(&self, ids: &Arc<WriteIds>) -> bool {
        Arc::ptr_eq(&self.0.ids, ids)
    }
}

impl std::fmt::Debug for WriteId {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "WriteId({:016x}/{})", self.0.ids.client, self.0.sequence)
    }
}

impl Drop for UnacknowledgedWrite {
    fn drop(&mut self) {
        self.ids.state.lock().unacknowledged.remove(&self.sequence);
    }
}

/// Creates the ids of one client and its clones.
pub(crate) struct WriteIds {
    client: u64,
    state: Mutex<IdState>,
    refreshing: tokio::sync::Mutex<()>,
}

#[derive(Default)]
struct IdState {
    last: u64,
    unacknowledged: BTreeSet<u64>,
    seen_log_index: u64,
    seen_at: Option<Instant>,
}

impl WriteIds {
    pub(crate) fn new() -> Self {
        Self {
            client: rand::random::<u64>().max(1),
            state: Mutex::default(),
            refreshing: tokio::sync::Mutex::default(),
        }
    }

    /// Creates the id for a new write.
    pub(crate) fn next(self: &Arc<Self>) -> WriteId {
        let mut state = self.state.lock();
        state.last += 1;
        let sequence = state.last;
        state.unacknowledged.insert(sequence);
        WriteId(Arc::new(UnacknowledgedWrite { ids: self.clone(), sequence, seen_log_index: state.seen_log_index }))
    }

    /// Records the log index of an answer.
    pub(crate) fn saw_log_index(&self, log_index: u64) {
        if log_index > 0 {
            let mut state = self.state.lock();
            state.seen_log_index = state.seen_log_index.max(log_index);
            state.seen_at = Some(Instant::now());
        }
    }

    /// Records the log index of the answer to a write. In one cluster it is above the index that the id carries.
    /// Otherwise the cluster was restored or emptied, and the old index would let it apply a forgotten write twice.
    pub(crate) fn saw_answer_to(&self, id: &WriteId, log_index: u64) {
        if (1..=id.0.seen_log_index).contains(&log_index) {
            self.state.lock().seen_log_index = log_index;
        }
    }

    /// Whether a member must be asked for its log index before the next new id.
    pub(crate) fn is_stale(&self) -> bool {
        self.is_stale_at(Instant::now())
    }

    fn is_stale_at(&self, now: Instant) -> bool {
        self.state.lock().seen_at.is_none_or(|at| now.saturating_duration_since(at) > FRESH_FOR)
    }

    /// Asks a member for its log index. Concurrent callers share one request.
    pub(crate) async fn refresh(&self, endpoint: &Endpoint) -> Result<()> {
        let _one = self.refreshing.lock().await;
        if !self.is_stale() {
            return Ok(());
        }
        let status = endpoint.status(tonic::Request::new(v1::StatusRequest {})).await;
        self.saw_log_index(status.map_err(|error| error.with_outcome(Happened::No, None))?.applied_index);
        self.state.lock().seen_at = Some(Instant::now());
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lowest_unacknowledged_waits_for_the_slowest_write() {
        let ids = Arc::new(WriteIds::new());
        let (first, second) = (ids.next(), ids.next());
        assert_eq!((second.wire().sequence, second.wire().lowest_unacknowledged), (2, 1));
        let kept = first.clone();
        drop(first);
        assert_eq!(second.wire().lowest_unacknowledged, 1, "a clone keeps it");
        drop(kept);
        assert_eq!(second.wire().lowest_unacknowledged, 2);
    }

    #[test]
    fn an_id_keeps_the_log_index_of_its_first_sending() {
        let ids = Arc::new(WriteIds::new());
        ids.saw_log_index(7);
        let id = ids.next();
        ids.saw_log_index(900);
        ids.saw_log_index(800);
        assert_eq!(id.wire().seen_log_index, 7);
        assert_eq!(ids.next().wire().seen_log_index, 900);
    }

    #[test]
    fn the_log_index_of_a_replaced_cluster_is_forgotten() {
        let ids = Arc::new(WriteIds::new());
        ids.saw_log_index(900);
        ids.saw_answer_to(&ids.next(), 901);
        assert_eq!(ids.next().wire().seen_log_index, 900);
        ids.saw_answer_to(&ids.next(), 7);
        assert_eq!(ids.next().wire().seen_log_index, 7);
    }

    #[test]
    fn an_index_seen_long_ago_is_stale() {
        let ids = WriteIds::new();
        assert!(ids.is_stale());
        ids.saw_log_index(7);
        assert!(!ids.is_stale());
        assert!(ids.is_stale_at(Instant::now() + FRESH_FOR + Duration::from_secs(1)));
    }
}
