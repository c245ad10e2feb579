//! Fills a store with keys or with history before a measurement.
//!
//! Invariants:
//! - If a write fails, the run fails.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};

use futures::future::try_join_all;
use rand::RngExt as _;

use crate::failure::Result;
use crate::keys::{Values, key, random};
use crate::load::with_timeout;
use crate::plan::{FILL_CALLERS, FILL_TXN_KEYS, HISTORY_CALLERS, KEYS};
use crate::wire::Connection;

/// A round number for the random values that no measured round uses.
pub const FILL_ROUND: usize = 1 << 20;

/// Writes the keys with these numbers.
pub async fn fill(connections: &[Connection], keys: Range<u64>) -> Result<()> {
    let Range { start, end } = keys;
    let next = Arc::new(AtomicU64::new(start));
    let callers = (0..FILL_CALLERS).map(|caller| {
        let (connection, next) = (connections[caller % connections.len()].clone(), Arc::clone(&next));
        async move {
            let mut values = Values::new(&mut random(FILL_ROUND, caller));
            loop {
                let from = next.fetch_add(FILL_TXN_KEYS, Ordering::Relaxed);
                if from >= end {
                    return Ok(());
                }
                let up_to = (from + FILL_TXN_KEYS).min(end);
                with_timeout(connection.fill((from..up_to).map(|n| (key(n), values.fresh())).collect())).await?;
            }
        }
    });
    try_join_all(callers).await?;
    Ok(())
}

/// Overwrites keys `revisions` times, each in its own revision. Returns the last revision.
pub async fn history(connections: &[Connection], revisions: u64, round: usize) -> Result<i64> {
    let left = Arc::new(AtomicU64::new(revisions));
    let last = Arc::new(AtomicI64::new(0));
    let callers = (0..HISTORY_CALLERS).map(|caller| {
        let connection = connections[caller % connections.len()].clone();
        let (left, last) = (Arc::clone(&left), Arc::clone(&last));
        async move {
            let mut random = random(FILL_ROUND + 1 + round, caller);
            let mut values = Values::new(&mut random);
            let take = |left: u64| left.checked_sub(1);
            while left.fetch_update(Ordering::Relaxed, Ordering::Relaxed, take).is_ok() {
                let written =
                    with_timeout(connection.put(key(random.random_range(0..KEYS)), values.fresh(), 0)).await?;
                last.fetch_max(written, Ordering::Relaxed);
            }
            Ok(())
        }
    });
    try_join_all(callers).await?;
    Ok(last.load(Ordering::Relaxed))
}
