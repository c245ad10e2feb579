//! The leader's job that finds the keys of ended sessions, and finishes them.
//!
//! Invariants:
//! - The job keeps nothing that the store does not have. It opens its watch, and then scans the flags records. So it
//!   misses no session, whenever the leader has changed.
//! - A key that cannot be finished, as on a full disk, stays locked. The job scans again until none is left.
//! - Without flags records it writes nothing, and a scan is one seek.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_base::error::{ConsensusError, Happened, RequestError};
use quorate_proto::{Key, Revision};
use quorate_state::command::{RangeQuery, Span};
use quorate_state::holds::{FLAGS_PREFIX, HELD_PREFIX, key_of};
use quorate_state::outcome::KeyValue;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout_at};

use super::FlagsRecord;
use super::finish::finish;
use crate::watch::{MatchedRevision, OnContactLoss, WatchNotice, WatchSpec};
use crate::{Freshness, Member, Weight, while_leading};

/// The time between two scans for flags records without a key. Such records only take space.
const SWEEP_EVERY: Duration = Duration::from_mins(10);
/// The pause after a failure, and after a scan that has left keys.
const PAUSE: Duration = Duration::from_secs(1);
/// Records and bytes of one page of a scan.
const PAGE_RECORDS: usize = 1_024;
const PAGE_BYTES: usize = 1 << 20;

/// Runs the job whenever this member leads. It completes only when the member has stopped.
pub(crate) async fn run(member: Arc<Member>) -> Result<(), Infallible> {
    while_leading(&member, || lead(&member)).await;
    Ok(())
}

async fn lead(member: &Arc<Member>) -> Infallible {
    loop {
        let (revision, keys_left) = (member.revision(), Notify::new());
        let Err(error) = tokio::select! {
            biased;
            failed = follow(member, revision, &keys_left) => failed,
            failed = sweep(member, &keys_left) => failed,
        };
        tracing::debug!(%error, "the keys of ended sessions were not all finished; the leader tries again");
        sleep(PAUSE).await;
    }
}

/// Finishes the keys whose held records vanish after `revision`.
async fn follow(member: &Arc<Member>, revision: Revision, keys_left: &Notify) -> Result<Infallible, RequestError> {
    let mut spec = WatchSpec::new(super::scope(HELD_PREFIX), Some(revision.next()));
    spec.interest.puts = false;
    let mut watches = member.own_call().session(OnContactLoss::Wait).internal();
    watches.create(0, spec);
    loop {
        match watches.next().await {
            WatchNotice::Events { items, .. } => {
                let changes = items.iter().flat_map(MatchedRevision::matching);
                let mut keys: Vec<_> = changes.filter_map(|change| key_of(&change.key)).collect();
                // A transaction may change each key only once.
                keys.sort_unstable();
                keys.dedup();
                if !finish(member, &keys, items.last().map_or(revision, |last| last.item.revision)).await? {
                    keys_left.notify_one();
                }
            }
            WatchNotice::Ended { over, .. } => {
                let reason = format!("the watch of held records has ended: {over:?}");
                return Err(ConsensusError::MemberFailed { reason, happened: Happened::No }.into());
            }
            WatchNotice::Created { .. } | WatchNotice::Mark { .. } | WatchNotice::SessionMark { .. } => {}
        }
    }
}

/// Finishes the keys that the watch has not seen or has left, and removes records without a key.
async fn sweep(member: &Arc<Member>, keys_left: &Notify) -> Result<Infallible, RequestError> {
    let mut due = Instant::now();
    loop {
        // Holders come first, because contenders wait for them. Most records have none.
        while !scan(member, |record| record.holder.is_some()).await? {
            sleep(PAUSE).await;
        }
        if Instant::now() >= due {
            scan(member, |_| true).await?;
            due = Instant::now() + SWEEP_EVERY;
        }
        if timeout_at(due, keys_left.notified()).await.is_ok() {
            sleep(PAUSE).await;
        }
    }
}

/// Finishes the keys of the wanted flags records, where that is needed. False: some are left.
async fn scan(member: &Arc<Member>, wanted: fn(FlagsRecord) -> bool) -> Result<bool, RequestError> {
    let revision = member.revision();
    member.own_call().wait_until_fresh(Freshness { min_revision: revision.get(), ..Freshness::LOCAL }).await?;
    let (mut start, end) = super::bounds(FLAGS_PREFIX);
    let mut is_complete = true;
    // The first page has one record. So a cluster without records needs no other thread.
    let (mut limit, mut weight) = (1, Weight::Light);
    loop {
        let span = Span::Range { start, end: Some(end.clone()) };
        let query = RangeQuery { limit: Some(limit), bytes_max: Some(PAGE_BYTES), ..RangeQuery::all(span) };
        let page = member.read_unchecked(weight, move |view| view.range(&query)).await?;
        let is_wanted = |kv: &&KeyValue| FlagsRecord::decode(&kv.value).is_some_and(wanted);
        let keys: Vec<_> = page.kvs.iter().filter(is_wanted).filter_map(|kv| key_of(&kv.key)).collect();
        is_complete &= finish(member, &keys, revision).await?;
        let Some(last) = page.kvs.last().filter(|_| page.more) else { return Ok(is_complete) };
        start = Bytes::from(Key::after(last.key.as_bytes()));
        (limit, weight) = (PAGE_RECORDS, Weight::Heavy);
    }
}
