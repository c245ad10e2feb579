//! Compactions that clients ask for, within the setting `history-age-min-s`.
//!
//! Invariants:
//! - No command names a revision that is younger than the setting, unless that revision is compacted already.

use std::time::Duration;

use parking_lot::Mutex;
use quorate_base::error::RequestError;
use quorate_proto::Revision;
use quorate_state::command::{Command, RequestId};
use quorate_state::outcome::Rejection;
use tokio::time::Instant;

use crate::{Call, Freshness, Member, Needs, Weight, Written};

/// The status tells of a client's compaction for this long. A Kubernetes API server compacts every five minutes.
const RECENT: Duration = Duration::from_hours(1);

/// Keeps the least age of history.
#[derive(Debug, Default)]
pub struct HistoryGuard {
    age_min: Mutex<Duration>,
    /// When a client has last compacted at this member.
    compacted_at: Mutex<Option<Instant>>,
}

impl HistoryGuard {
    pub fn set_age_min(&self, age_min: Duration) {
        *self.age_min.lock() = age_min;
    }

    fn age_min(&self) -> Option<Duration> {
        Some(*self.age_min.lock()).filter(|age| !age.is_zero())
    }
}

impl Member {
    /// Whether a client has lately compacted here, and no least age protects the history of the others.
    pub fn is_compacted_by_client(&self) -> bool {
        let guard = &self.operations.history;
        guard.age_min().is_none() && guard.compacted_at.lock().is_some_and(|at| at.elapsed() < RECENT)
    }

    /// Lowers the revision of a compaction to one that has the least age.
    pub(crate) fn old_enough(&self, asked: Revision) -> Revision {
        self.operations.history.age_min().map_or(asked, |age| self.consensus.ages().newest_of_age(age).min(asked))
    }
}

impl Call {
    /// Compacts up to a revision. One that is too young is refused.
    pub async fn compact(&self, id: Option<RequestId>, revision: Revision) -> Result<Written, RequestError> {
        let allowed = self.allowed_compaction(revision).await?;
        if allowed < revision {
            let advice =
                if allowed > Revision::FIRST { format!("compact up to revision {allowed}") } else { "wait".to_owned() };
            let reason = format!(
                "revision {revision} is younger than history-age-min-s; {advice}, or lower that setting and run `quorate reload`"
            );
            return Err(Rejection::Invalid(reason).into());
        }
        self.write_compaction(id, Command::Compact { revision, only_forward: false }).await
    }

    /// Compacts as far towards a revision as the least age allows. Programs that compact on a schedule expect no refusal.
    /// As in etcd, a revision at the compaction mark is an error.
    pub async fn compact_towards(&self, asked: Revision) -> Result<Written, RequestError> {
        loop {
            let revision = self.allowed_compaction(asked).await?;
            match self.write_compaction(None, Command::Compact { revision, only_forward: revision == asked }).await {
                // Another compaction has passed the lowered revision.
                Err(RequestError::Rejected(Rejection::Compacted { .. })) if revision < asked => {}
                written => return written,
            }
        }
    }

    async fn allowed_compaction(&self, asked: Revision) -> Result<Revision, RequestError> {
        let old_enough = self.member.old_enough(asked);
        if old_enough == asked {
            return Ok(asked);
        }
        let needs = Needs::Command(Box::new(Command::Compact { revision: asked, only_forward: false }));
        let read = self
            .read(Freshness::LINEARIZABLE, needs, Weight::Light, |view| Ok((view.revision(), view.compact_revision())));
        let (current, compacted) = read.await?;
        if asked > current {
            return Err(Rejection::FutureRevision { asked, current }.into());
        }
        Ok(old_enough.max(compacted).min(asked))
    }

    async fn write_compaction(&self, id: Option<RequestId>, command: Command) -> Result<Written, RequestError> {
        let written = self.write(id, command).await?;
        *self.member.operations.history.compacted_at.lock() = Some(Instant::now());
        Ok(written)
    }
}
