//! Compacts history by age, by number of revisions, or both.
//!
//! Invariants:
//! - Age is measured by the leader's monotonic clock, from samples of (revision, instant). Each term begins with no
//!   samples. So history is kept at least as long as configured, and longer after an election.
//! - If both limits are set, history stays as long as one of them keeps it.

use std::collections::VecDeque;
use std::time::Duration;

use quorate_base::config::AutoCompaction;
use quorate_proto::Revision;
use quorate_state::command::Command;
use tokio::time::{Instant, sleep};

use super::quorum::Quorum;

const PROPOSE_TIMEOUT: Duration = Duration::from_secs(10);
/// The number of samples within the configured age.
const SAMPLES: u32 = 100;

/// The newest revision at several points in time.
#[derive(Debug)]
pub struct Samples {
    retention: AutoCompaction,
    seen: VecDeque<(Revision, Instant)>,
    /// The newest revision that is old enough to be compacted.
    old: Revision,
}

impl Samples {
    pub fn new(retention: AutoCompaction) -> Self {
        Self { retention, seen: VecDeque::new(), old: Revision::ZERO }
    }

    /// How often to sample. `None` if nothing is ever compacted.
    pub fn interval(&self) -> Option<Duration> {
        let by_age = self.retention.age.map(|age| age / SAMPLES);
        let by_revisions = self.retention.revisions.map(|_| Duration::from_secs(10));
        let interval = by_age.into_iter().chain(by_revisions).min()?;
        Some(interval.clamp(Duration::from_millis(100), Duration::from_mins(1)))
    }

    /// Adds a sample. Returns the revision up to which history can be compacted.
    pub fn sample(&mut self, newest: Revision, now: Instant) -> Option<Revision> {
        let by_revisions = self
            .retention
            .revisions
            .map(|keep| Revision(newest.get().saturating_sub(i64::try_from(keep).unwrap_or(i64::MAX))));
        let by_age = self.retention.age.map(|age| {
            self.seen.push_back((newest, now));
            while let Some((revision, seen)) = self.seen.front().copied()
                && now.saturating_duration_since(seen) >= age
            {
                self.old = revision;
                self.seen.pop_front();
            }
            self.old
        });
        let target = by_revisions.into_iter().chain(by_age).min()?;
        (target > Revision::FIRST).then_some(target)
    }
}

/// Runs until the future is dropped, at the end of the term. `newest` returns the newest and the compacted revision.
pub async fn run(
    quorum: &dyn Quorum,
    term: u64,
    retention: AutoCompaction,
    newest: impl Fn() -> Option<(Revision, Revision)>,
) {
    let mut samples = Samples::new(retention);
    let Some(interval) = samples.interval() else { return std::future::pending().await };
    loop {
        sleep(interval).await;
        let Some((newest, compacted)) = newest() else { continue };
        let Some(revision) = samples.sample(newest, Instant::now()).filter(|revision| *revision > compacted) else {
            continue;
        };
        match quorum
            .submit(term, Command::Compact { revision, only_forward: false }, Instant::now() + PROPOSE_TIMEOUT)
            .await
        {
            Ok(_) => tracing::info!(revision = revision.get(), "history compacted"),
            Err(error) => tracing::warn!(%error, "history was not compacted; the next sample tries again"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const S: Duration = Duration::from_secs(1);

    #[test]
    fn by_age_only_what_was_seen_long_ago_goes() {
        let zero = Instant::now();
        let mut samples = Samples::new(AutoCompaction { age: Some(100 * S), revisions: None });
        assert_eq!(samples.sample(Revision(10), zero), None);
        assert_eq!(samples.sample(Revision(20), zero + 50 * S), None);
        assert_eq!(samples.sample(Revision(30), zero + 99 * S), None);
        assert_eq!(samples.sample(Revision(40), zero + 100 * S), Some(Revision(10)));
        assert_eq!(samples.sample(Revision(50), zero + 155 * S), Some(Revision(20)));
    }

    #[test]
    fn by_revisions_a_number_is_kept() {
        let zero = Instant::now();
        let mut samples = Samples::new(AutoCompaction { age: None, revisions: Some(1000) });
        assert_eq!(samples.sample(Revision(900), zero), None);
        assert_eq!(samples.sample(Revision(5000), zero), Some(Revision(4000)));
    }

    #[test]
    fn with_both_bounds_the_more_careful_one_counts() {
        let zero = Instant::now();
        let mut samples = Samples::new(AutoCompaction { age: Some(100 * S), revisions: Some(10) });
        assert_eq!(samples.sample(Revision(500), zero), None);
        assert_eq!(samples.sample(Revision(600), zero + 100 * S), Some(Revision(500)));
        assert_eq!(samples.sample(Revision(605), zero + 300 * S), Some(Revision(595)));
    }

    #[test]
    fn off_means_off() {
        assert_eq!(Samples::new(AutoCompaction { age: None, revisions: None }).interval(), None);
    }
}
