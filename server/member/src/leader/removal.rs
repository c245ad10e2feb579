//! Removes containers that have lost their last child, and empty nodes whose time to live is over.
//!
//! Invariants:
//! - Apply rejects the delete of a node that has changed or has got a child since the search. So no delete is repeated:
//!   the next search finds each node that is still due.
//! - The searches take at most a twentieth of the time, unless one takes longer than three seconds.

use std::time::Duration;

use futures::future::join_all;
use quorate_proto::Key;
use quorate_state::nodes::DueNodes;
use tokio::time::{Instant, sleep};

use super::quorum::Quorum;

/// The nodes with a removal rule that one read looks at. Their deletes fit into one batch.
pub const PAGE: usize = 256;
/// A search of an empty table is one seek.
const PAUSE_MIN: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_mins(1);
/// The pause is this many times as long as the reads of the last search.
const PAUSE_FACTOR: u32 = 20;
const PROPOSE_TIMEOUT: Duration = Duration::from_secs(10);

/// Runs until the future is dropped, at the end of the term. `page` reads the page after a path, if it can.
pub async fn run<F: Future<Output = Option<DueNodes>>>(
    quorum: &dyn Quorum,
    term: u64,
    page: impl Fn(Option<Key>) -> F,
) {
    let mut reading = Duration::ZERO;
    loop {
        sleep((std::mem::take(&mut reading) * PAUSE_FACTOR).clamp(PAUSE_MIN, PAUSE_MAX)).await;
        let mut after = None;
        loop {
            let began = Instant::now();
            let DueNodes { deletes, next } = page(after).await.unwrap_or_default();
            reading += began.elapsed();
            let deadline = Instant::now() + PROPOSE_TIMEOUT;
            let submitted = join_all(deletes.into_iter().map(|delete| quorum.submit(term, delete, deadline))).await;
            if let Some(error) = submitted.into_iter().find_map(Result::err) {
                tracing::warn!(%error, "empty nodes were not removed; the next search tries again");
                break;
            }
            after = next;
            if after.is_none() {
                break;
            }
        }
    }
}
