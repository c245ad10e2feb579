//! The jobs of a check: make it, write its result, remove its instance.
//!
//! Invariants:
//! - Every job ends by itself. A job that fails is repeated when the check is due again.

use std::sync::Arc;
use std::time::Duration;

use futures::future::{BoxFuture, FutureExt as _};
use quorate_state::command::{Compare, Target};

use super::CheckId;
use super::probe::{Outcome, Prober};
use crate::Weight;
use crate::discovery::check::Check;
use crate::discovery::document::Health;
use crate::discovery::report::unchanged_since;
use crate::discovery::{DiscoveryError, Services, get};

const PATIENCE: Duration = Duration::from_secs(5);
/// The note of a TTL check without a report.
const SILENT: &str = "no report came in time";

pub enum Job {
    Probe(Arc<Prober>),
    /// Look whether a report for a TTL check came in time.
    FindReport,
    WriteResult {
        status: Health,
        note: String,
    },
    /// Write that no report came in time.
    WriteMissingReport,
    /// Remove an instance that has been critical for too long.
    RemoveInstance,
}

pub enum JobResult {
    Outcome(Outcome),
    /// No report came in time.
    MissingReport,
    /// The document has this result now.
    Written(Box<Check>),
    /// There was nothing to do, or the job failed.
    Nothing,
}

pub struct FinishedJob {
    pub id: CheckId,
    /// The check when the job began.
    pub check: Check,
    pub result: JobResult,
}

impl Job {
    pub fn run(self, discovery: Services, id: CheckId, check: Check) -> BoxFuture<'static, FinishedJob> {
        async move {
            let result = self.result(&discovery, &id, &check).await.unwrap_or_else(|error| {
                tracing::debug!(%error, instance = %id.0, "a job of a health check failed");
                JobResult::Nothing
            });
            FinishedJob { id, check, result }
        }
        .boxed()
    }

    async fn result(self, discovery: &Services, id: &CheckId, check: &Check) -> Result<JobResult, DiscoveryError> {
        let (name, at) = id;
        let discovery = &discovery.within(PATIENCE);
        match self {
            Self::Probe(prober) => Ok(JobResult::Outcome(prober.probe(check).await)),
            Self::FindReport => {
                if check.status == Health::Critical {
                    return Ok(JobResult::Nothing);
                }
                let key = name.ttl_key(*at);
                let exists = discovery
                    .call
                    .member
                    .read_unchecked(Weight::Light, move |view| Ok(view.get(&key, None)?.is_some()))
                    .await?;
                Ok(if exists { JobResult::Nothing } else { JobResult::MissingReport })
            }
            Self::WriteResult { status, note } => {
                write_result(discovery, id, Check { status, note, ..check.clone() }, Vec::new()).await
            }
            Self::WriteMissingReport => {
                let result = Check { status: Health::Critical, note: SILENT.to_owned(), ..check.clone() };
                // A report that comes now takes precedence.
                let no_report = Compare::equal(name.ttl_key(*at), Target::Exists(false));
                write_result(discovery, id, result, vec![no_report]).await
            }
            Self::RemoveInstance => {
                discovery.call.barrier().await?;
                let key = name.key();
                let stored = discovery.call.member.read_unchecked(Weight::Light, move |view| get(view, &key)).await?;
                let Some(stored) = stored else { return Ok(JobResult::Nothing) };
                let checks = stored.document.as_ref().map(|document| document.checks.as_slice()).unwrap_or_default();
                let is_critical = |stored: &Check| stored.is_same(check) && stored.status == Health::Critical;
                if stored.document.as_ref().is_ok_and(|document| document.maintenance.is_some()) {
                    return Ok(JobResult::Nothing);
                }
                if checks.get(*at).is_some_and(is_critical) {
                    let unchanged = vec![unchanged_since(name, stored.meta.mod_revision)];
                    let (_, removed) = discovery.remove(name, unchanged).await?;
                    tracing::info!(instance = %name, removed, "removed an instance that was critical for too long");
                }
                Ok(JobResult::Nothing)
            }
        }
    }
}

/// Writes the result of a check into its document, if the compares hold and the document still has this check.
async fn write_result(
    discovery: &Services,
    (name, at): &CheckId,
    result: Check,
    compares: Vec<Compare>,
) -> Result<JobResult, DiscoveryError> {
    let rewritten = discovery.rewrite(name, compares, |document| {
        if let Some(stored) = document.checks.get_mut(*at).filter(|stored| stored.is_same(&result)) {
            stored.clone_from(&result);
        }
        Ok(Vec::new())
    });
    rewritten.await?;
    Ok(JobResult::Written(Box::new(result)))
}
