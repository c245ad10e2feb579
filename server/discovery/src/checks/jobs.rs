//! The jobs of a check: make it, write its result, remove its instance.
//!
//! Invariants:
//! - Every job ends by itself. A job that fails is repeated when the check is due again.
//! - A job waits only for jobs of its own lane. So targets that do not answer delay neither the others nor any write.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::future::{BoxFuture, FutureExt as _};
use quorate_base::net::open_files;
use quorate_member::{Freshness, Weight};
use quorate_proto::{MemberId, Revision};
use quorate_services::{Check, DiscoveryError, Health, Outcome, Prober};
use quorate_state::command::{Compare, Target};
use quorate_state::flaw::Flaw;
use tokio::sync::Semaphore;

use super::{CheckId, witnesses};
use crate::queries::FOREIGN_QUERY;
use crate::report::unchanged_since;
use crate::{Services, get};

const PATIENCE: Duration = Duration::from_secs(5);
/// The jobs that use the store at once.
const STORE_JOBS_MAX: usize = 64;
/// The probes of one lane at once. Each has a socket here or at a witness, so a lane gets only a part of the open files.
const PROBES_MAX: i32 = 2_048;
const FILES_PART: u64 = 24;

/// Bounds the jobs that run at once.
pub struct JobLanes {
    prober: Arc<Prober>,
    store: Semaphore,
    answering: Semaphore,
    /// For targets that did not answer their last probe.
    silent: Semaphore,
}

pub enum Job {
    Probe {
        was_silent: bool,
        /// The members that make checks. `None`: a failure would change nothing yet, so it needs no witness.
        witnesses: Option<BTreeSet<MemberId>>,
    },
    /// Look whether a report for a TTL check came in time.
    FindReport,
    WriteResult {
        status: Health,
        note: String,
    },
    /// Write that no answer or no report came. The protection of the service decides the status.
    WriteSilence {
        note: String,
    },
    /// Remove an instance that has been critical for too long.
    RemoveInstance,
}

pub enum JobResult {
    Probed {
        /// `None`: no witness has confirmed the failure.
        outcome: Option<Outcome>,
        /// This member got no answer, whatever the others got.
        was_silent: bool,
    },
    /// No report came in time.
    MissingReport,
    /// A TTL check is critical, and only a report can change that.
    StillCritical,
    /// The result is written, and the follower has seen it.
    Written,
    /// There was nothing to do, or the job failed.
    Nothing,
}

pub struct FinishedJob {
    pub id: CheckId,
    pub result: JobResult,
}

impl JobLanes {
    pub fn new(prober: Arc<Prober>) -> Self {
        let lane = || Semaphore::new(usize::try_from(open_files::share(PROBES_MAX, FILES_PART)).unwrap_or(0).max(1));
        Self { prober, store: Semaphore::new(STORE_JOBS_MAX), answering: lane(), silent: lane() }
    }
}

impl Job {
    pub fn run(
        self,
        discovery: Services,
        lanes: Arc<JobLanes>,
        id: CheckId,
        check: Check,
    ) -> BoxFuture<'static, FinishedJob> {
        async move {
            let lane = match self {
                Self::Probe { was_silent: true, .. } => &lanes.silent,
                Self::Probe { .. } => &lanes.answering,
                _ => &lanes.store,
            };
            let _place = lane.acquire().await;
            // Boxed, so that a job that waits takes little memory.
            let result = Box::pin(self.result(&discovery, &lanes.prober, &id, &check)).await.unwrap_or_else(|error| {
                tracing::debug!(%error, instance = %id.0, "a job of a health check failed");
                JobResult::Nothing
            });
            FinishedJob { id, result }
        }
        .boxed()
    }

    async fn result(
        self,
        discovery: &Services,
        prober: &Prober,
        id: &CheckId,
        check: &Check,
    ) -> Result<JobResult, DiscoveryError> {
        let discovery = &discovery.within(PATIENCE);
        let call = &discovery.call;
        match self {
            Self::Probe { witnesses, .. } => {
                let Some(check) = &discovery.with_plain_query(check).await? else {
                    let outcome = Some(Outcome::Fail(FOREIGN_QUERY.to_owned()));
                    return Ok(JobResult::Probed { outcome, was_silent: false });
                };
                let outcome = prober.probe(check).await;
                let was_silent = matches!(outcome, Outcome::Silent(_));
                let outcome = match witnesses.filter(|_| outcome.is_failure() && !Flaw::ProbeDecidesAlone.is_planted())
                {
                    Some(running) => witnesses::confirm(call, check, outcome, &running).await,
                    None => Some(outcome),
                };
                Ok(JobResult::Probed { outcome, was_silent })
            }
            Self::FindReport if check.status == Health::Critical && !check.silent => Ok(JobResult::StillCritical),
            Self::FindReport => {
                let key = id.0.ttl_key(id.1);
                let exists = call.read_unchecked(Weight::Light, move |view| Ok(view.get(&key, None)?.is_some()));
                Ok(if exists.await? { JobResult::Nothing } else { JobResult::MissingReport })
            }
            Self::WriteResult { status, note } => {
                write_result(discovery, id, Check { status, note, silent: false, ..check.clone() }).await
            }
            Self::WriteSilence { note } => write_silence(discovery, id, check, note).await,
            Self::RemoveInstance => remove(discovery, id, check).await.map(|()| JobResult::Nothing),
        }
    }
}

async fn write_silence(
    discovery: &Services,
    id: &CheckId,
    check: &Check,
    note: String,
) -> Result<JobResult, DiscoveryError> {
    let (name, mut result) = (&id.0, check.clone());
    if !check.silent {
        (result.silent, result.note) = (true, note);
        // The silence counts before the instance leaves the answers. So they are not empty even for a moment.
        if discovery.may_be_protected(&name.service).await? {
            write_result(discovery, id, result.clone()).await?;
        }
    }
    let protections = discovery.current_protections().await?;
    match (protections.keeps(name), check.status) {
        (true, Health::Critical) => result.status = Health::Passing,
        (true, _) | (false, Health::Critical) => {}
        // A silence that has outlasted a protection counts no longer, also at members whose protection began later.
        (false, _) => (result.status, result.silent) = (Health::Critical, !check.silent || protections.withholds(name)),
    }
    if result == *check { Ok(JobResult::Nothing) } else { write_result(discovery, id, result).await }
}

async fn remove(discovery: &Services, (name, at): &CheckId, check: &Check) -> Result<(), DiscoveryError> {
    discovery.call.barrier().await?;
    let key = name.key();
    let stored = discovery.call.read_unchecked(Weight::Light, move |view| get(view, &key)).await?;
    let Some(stored) = stored else { return Ok(()) };
    let document = stored.readable(name)?;
    let is_critical = document.checks.get(*at).is_some_and(|it| it.is_same(check) && it.status == Health::Critical);
    if is_critical
        && !document.is_in_maintenance()
        && discovery.current_protections().await?.of(&name.service).is_none()
    {
        let (_, removed) = discovery.remove(name, vec![unchanged_since(name, stored.meta.mod_revision)]).await?;
        tracing::info!(instance = %name, removed, "removed an instance that was critical for too long");
    }
    Ok(())
}

/// Writes the result of a check into its document, if the document still has this check.
async fn write_result(discovery: &Services, (name, at): &CheckId, result: Check) -> Result<JobResult, DiscoveryError> {
    // A report that comes now takes precedence.
    let no_report = result.ttl_ms.map(|_| Compare::equal(name.ttl_key(*at), Target::Exists(false)));
    let rewritten = discovery.rewrite(name, Vec::from_iter(no_report), |document| {
        if let Some(stored) = document.checks.get_mut(*at).filter(|stored| stored.is_same(&result)) {
            stored.clone_from(&result);
        }
        Ok(Vec::new())
    });
    let revision = rewritten.await?.0.revision;
    discovery.call.wait_until_fresh(Freshness { min_revision: revision, ..Freshness::LOCAL }).await?;
    discovery.shared().follower.until(Revision(revision), false, discovery.call.deadline()).await?;
    Ok(JobResult::Written)
}
