//! Health checks that the cluster makes. One member makes each check, and writes the result into the instance's
//! document.
//!
//! The follower knows all instances with checks, and all members that make checks. So a member knows which checks
//! are its own ([`assignment`]). When a member dies, its key ends ([`checker_key`]), and the others make its checks.
//!
//! Invariants:
//! - A document is written when the status of a check changes, or when its silence begins or ends. A new reason of a
//!   failure is written at a bounded rate.
//! - For a moment two members may make the same check. This does no harm, because a write compares that the document is
//!   as it was read.
//! - A check has at most one job.
//! - No check removes an instance that is in maintenance, or whose service is protected. A removal follows a new failure
//!   that [`witnesses`] have confirmed. Time without a quorum does not count for it.

mod assignment;
mod checker_key;
mod jobs;
mod tracked;
mod witnesses;

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use futures::future::{Abortable, BoxFuture, abortable};
use futures::stream::{FuturesUnordered, StreamExt as _};
use quorate_base::runtime::{chance, due, latest};
use quorate_member::Outages;
use quorate_proto::MemberId;
use quorate_services::check::Kind;
use quorate_services::names::{checker_of, ttl_check_of};
use quorate_services::{Document, Health, InstanceName, Prober};
use tokio::time::Instant;

use super::Services;
use super::follower::ParsedChange;
use jobs::{FinishedJob, Job, JobLanes, JobResult};
use tracked::TrackedCheck;

/// The note of a TTL check without a report.
const NO_REPORT: &str = "no report came in time";
/// A new check is made within this time.
const FIRST_WITHIN: Duration = Duration::from_secs(1);
/// How often a member asks whether the check of another member has become its own.
const ASSIGNMENT_PERIOD: Duration = Duration::from_secs(2);

/// The instance, and the position of the check in its document.
type CheckId = (InstanceName, usize);

/// The checks that members make. The follower keeps it current.
#[derive(Default)]
pub struct CheckTable {
    checks: BTreeMap<CheckId, TrackedCheck>,
    members: BTreeSet<MemberId>,
    due: BTreeSet<(Instant, CheckId)>,
}

struct Checker<'a> {
    discovery: &'a Services,
    lanes: Arc<JobLanes>,
    outages: Outages,
    jobs: FuturesUnordered<Abortable<BoxFuture<'static, FinishedJob>>>,
}

/// Makes checks until the member stops.
pub async fn run(discovery: Services) -> Result<(), Infallible> {
    let wanted = latest::Sender::new(false);
    let checker = async {
        tokio::select! {
            biased;
            () = discovery.call.member().until_closing() => {}
            () = make_checks(&discovery, &wanted) => {}
        }
    };
    tokio::join!(checker_key::run(&discovery, wanted.subscribe()), checker);
    Ok(())
}

async fn make_checks(discovery: &Services, wanted: &latest::Sender<bool>) {
    // An observer may be far from the instances, or cut off from them.
    discovery.call.consensus().while_observing().await;
    let shared = discovery.shared();
    let prober = Arc::new(Prober::new(shared.networks.clone()));
    witnesses::serve(&discovery.call, Arc::clone(&prober));
    let (lanes, outages) = (Arc::new(JobLanes::new(prober)), Outages::of(discovery.call.member()));
    let mut checker = Checker { discovery, lanes, outages, jobs: FuturesUnordered::new() };
    let (mut table, mut protections) = (shared.checks.subscribe(), shared.protections.changes());
    loop {
        let next = table.borrow_and_update().due.first().map(|(due, _)| *due);
        wanted.send_if_modified(|wanted| std::mem::replace(wanted, next.is_some()) != *wanted);
        // The senders live in the discovery.
        tokio::select! {
            biased;
            outage = checker.outages.next_end() => shared.checks.send_modify(|table| {
                table.checks.values_mut().for_each(|tracked| tracked.state.excuse(outage, Instant::now()));
            }),
            _ = protections.changed() => shared.checks.send_modify(|table| {
                let kept = table.checks.iter().filter(|(id, tracked)| checker.must_follow_protection(id, tracked));
                for id in kept.map(|(id, _)| id.clone()).collect::<Vec<_>>() {
                    table.schedule(&id, Instant::now());
                }
            }),
            Some(done) = checker.jobs.next() => if let Ok(done) = done {
                shared.checks.send_modify(|table| checker.finish(table, done));
            },
            () = due::at(next) => shared.checks.send_modify(|table| checker.start_jobs(table)),
            _ = table.changed() => {}
        }
    }
}

impl CheckTable {
    /// Returns whether another check may be due first.
    pub fn apply(&mut self, change: &ParsedChange, now: Instant) -> bool {
        let first = self.due.first().map(|(due, _)| *due);
        if let Some(name) = &change.name {
            self.set(name, change.instance.as_ref().map(|instance| &instance.document), now);
        } else if let Some(member) = checker_of(&change.key) {
            self.members.remove(&member);
            self.members.extend(change.value.as_ref().map(|_| member));
        } else if let Some(id) = ttl_check_of(&change.key).filter(|_| change.value.is_none()) {
            // No report came in time.
            self.schedule(&id, now);
        }
        first != self.due.first().map(|(due, _)| *due)
    }

    pub fn abort_jobs(self) {
        self.checks.into_values().filter_map(|tracked| tracked.job).for_each(|job| job.abort());
    }

    /// Replaces the checks of an instance.
    fn set(&mut self, name: &InstanceName, document: Option<&Document>, now: Instant) {
        let checks = document.map_or(&[][..], |document| &document.checks);
        let old = self.checks.range((name.clone(), 0)..).take_while(|((other, _), _)| other == name);
        let gone = old.filter(|(id, tracked)| !checks.get(id.1).is_some_and(|check| check.is_same(&tracked.check)));
        for id in gone.map(|(id, _)| id.clone()).collect::<Vec<_>>() {
            self.forget(&id);
        }
        for (at, check) in checks.iter().enumerate().filter(|(_, check)| check.result_of.is_none()) {
            let tracked = self.checks.entry((name.clone(), at)).or_insert_with_key(|id| {
                let due = now + Duration::from_millis(check.interval_ms).min(FIRST_WITHIN).mul_f64(chance::fraction());
                self.due.insert((due, id.clone()));
                TrackedCheck::new(check.clone(), due, now)
            });
            tracked.update(check.clone(), now);
            tracked.set_maintenance(document.is_some_and(Document::is_in_maintenance), now);
        }
    }

    fn forget(&mut self, id: &CheckId) {
        if let Some(tracked) = self.checks.remove(id) {
            tracked.job.inspect(futures::future::AbortHandle::abort);
            self.due.remove(&(tracked.due, id.clone()));
        }
    }

    fn schedule(&mut self, id: &CheckId, at: Instant) {
        if let Some(tracked) = self.checks.get_mut(id) {
            self.due.remove(&(tracked.due, id.clone()));
            tracked.due = at;
            self.due.insert((at, id.clone()));
        }
    }
}

impl Checker<'_> {
    /// Whether the protection has another verdict on a silent check than its status shows.
    fn must_follow_protection(&self, id: &CheckId, TrackedCheck { check, .. }: &TrackedCheck) -> bool {
        let protections = &self.discovery.shared().protections;
        check.silent
            && if check.status == Health::Critical { protections.keeps(&id.0) } else { protections.withholds(&id.0) }
    }

    /// Starts the jobs that are due.
    fn start_jobs(&mut self, table: &mut CheckTable) {
        let (now, me) = (Instant::now(), self.discovery.call.member().identity().member_id);
        while let Some((_, id)) = table.due.first().filter(|(due, _)| *due <= now).cloned() {
            let Some(tracked) = table.checks.get_mut(&id) else { return };
            let interval = Duration::from_millis(tracked.check.interval_ms).mul_f64(0.9 + 0.2 * chance::fraction());
            let mut next = tracked.removal().filter(|at| *at > now).map_or(now + interval, |at| at.min(now + interval));
            if assignment::member_for(&id.0, id.1, &table.members) != Some(me) {
                tracked.state.forget_results();
                next = now + interval.min(ASSIGNMENT_PERIOD);
            } else if tracked.job.is_none() {
                let job = match tracked.check.kind() {
                    Some(Kind::Ttl(_)) => Job::FindReport,
                    _ if self.must_follow_protection(&id, tracked) => {
                        Job::WriteSilence { note: tracked.check.note.clone() }
                    }
                    _ => Job::Probe {
                        was_silent: tracked.was_silent,
                        witnesses: tracked.is_at_stake().then(|| table.members.clone()),
                    },
                };
                self.start(&id, tracked, job);
            }
            table.schedule(&id, next);
        }
    }

    fn start(&mut self, id: &CheckId, tracked: &mut TrackedCheck, job: Job) {
        let (job, handle) =
            abortable(job.run(self.discovery.clone(), Arc::clone(&self.lanes), id.clone(), tracked.check.clone()));
        tracked.job = Some(handle);
        self.jobs.push(job);
    }

    fn finish(&mut self, table: &mut CheckTable, FinishedJob { id, result }: FinishedJob) {
        let Some(tracked) = table.checks.get_mut(&id) else { return };
        tracked.job = None;
        let (has_failed, write) = match result {
            JobResult::Probed { outcome, was_silent } => {
                tracked.was_silent = was_silent;
                let Some(outcome) = outcome else { return };
                (outcome.is_failure(), tracked.write_after(outcome))
            }
            JobResult::MissingReport => (true, Some(Job::WriteSilence { note: NO_REPORT.to_owned() })),
            JobResult::StillCritical => (true, None),
            JobResult::Written => {
                if self.must_follow_protection(&id, tracked) {
                    table.schedule(&id, Instant::now());
                }
                return;
            }
            JobResult::Nothing => return,
        };
        let is_removed = has_failed
            && tracked.removal().is_some_and(|at| at <= Instant::now())
            && !self.outages.is_on()
            && self.discovery.shared().protections.of(&id.0.service).is_none();
        if let Some(job) = if is_removed { Some(Job::RemoveInstance) } else { write } {
            self.start(&id, tracked, job);
        }
    }
}
