//! Compacts history by age, by number of revisions, or both.
//!
//! Invariants:
//! - Ages come from `RevisionAges`. So they go on across elections and restarts, and no wall clock changes them.
//! - If several limits are set, history stays as long as one of them keeps it.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use quorate_base::config::AutoCompaction;
use quorate_consensus::Leadership;
use quorate_proto::Revision;
use quorate_state::command::Command;
use tokio::time::{Instant, sleep};

use super::quorum::Quorum;
use crate::{Member, Weight};

const PROPOSE_TIMEOUT: Duration = Duration::from_secs(10);
/// The number of compactions within the configured age.
const STEPS: u32 = 100;

/// Runs until the future is dropped.
pub async fn run(member: Arc<Member>, retention: AutoCompaction) -> Result<(), Infallible> {
    let (consensus, Some(interval)) = (&*member.consensus, interval(retention)) else { return Ok(()) };
    loop {
        sleep(interval).await;
        let Leadership::Leading { term } = *consensus.leadership().borrow() else { continue };
        let read = member.read_unchecked(Weight::Light, |view| Ok((view.revision(), view.compact_revision())));
        let Ok((newest, compacted)) = read.await else { continue };
        let revision = member.old_enough(target(retention, newest, |age| consensus.ages().newest_of_age(age)));
        if revision <= compacted.max(Revision::FIRST) {
            continue;
        }
        let command = Command::Compact { revision, only_forward: false };
        match Quorum::submit(consensus, term, command, Instant::now() + PROPOSE_TIMEOUT).await {
            Ok(_) => tracing::info!(revision = revision.get(), "history compacted"),
            Err(error) => tracing::warn!(%error, "history was not compacted; it will be tried again"),
        }
    }
}

/// `None` if nothing is ever compacted.
fn interval(retention: AutoCompaction) -> Option<Duration> {
    let by_age = retention.age.map(|age| age / STEPS);
    let by_revisions = retention.revisions.map(|_| Duration::from_secs(10));
    let interval = by_age.into_iter().chain(by_revisions).min()?;
    Some(interval.clamp(Duration::from_millis(100), Duration::from_mins(1)))
}

/// The revision up to which history can be compacted.
fn target(retention: AutoCompaction, newest: Revision, newest_of_age: impl Fn(Duration) -> Revision) -> Revision {
    let kept = retention.revisions.map_or(0, |keep| i64::try_from(keep).unwrap_or(i64::MAX));
    retention.age.map_or(newest, newest_of_age).min(Revision(newest.get().saturating_sub(kept)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn with_both_bounds_the_more_careful_one_counts() {
        let day = Some(Duration::from_hours(24));
        let target = |age, revisions| target(AutoCompaction { age, revisions }, Revision(600), |_| Revision(500)).get();
        assert_eq!([target(day, None), target(None, Some(10))], [500, 590]);
        assert_eq!([target(day, Some(10)), target(day, Some(200))], [500, 400]);
    }

    #[test]
    fn off_means_off() {
        assert_eq!(interval(AutoCompaction { age: None, revisions: None }), None);
    }
}
