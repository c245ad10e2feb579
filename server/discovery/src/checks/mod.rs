//! Health checks that the cluster makes. One member makes each check, and writes the result into the instance's
//! document.
//!
//! Every member watches all instances with checks, and all members that make checks. From this it knows which checks
//! are its own ([`assignment`]). When a member dies, its key ends ([`checker_key`]), and the others make its checks.
//!
//! Invariants:
//! - A document is written only when the status of a check changes, or when its silence begins or ends.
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

use bytes::Bytes;
use futures::future::{Abortable, BoxFuture, abortable};
use futures::stream::{FuturesUnordered, StreamExt as _};
use quorate_base::runtime::{chance, due, latest};
use quorate_member::Outages;
use quorate_member::watch::{MatchedRevision, OnContactLoss, Scope, WatchNotice, WatchSession, WatchSpec};
use quorate_member::{StoreView, Weight, scan};
use quorate_proto::{Key, MemberId, Revision};
use quorate_services::check::Kind;
use quorate_services::faults::LoggedFaults;
use quorate_services::names::{
    CHECKERS_PREFIX, ROOT, TTL_PREFIX, checker_of, instance_of, span_of_prefix, ttl_check_of,
};
use quorate_services::{Check, Document, Health, InstanceName, Prober, fault};
use quorate_state::outcome::{Change, ChangeKind};
use quorate_state::view::ReadError;
use tokio::time::{Instant, sleep};

use super::Services;
use jobs::{FinishedJob, Job, JobLanes, JobResult};
use tracked::TrackedCheck;

/// The note of a TTL check without a report.
const NO_REPORT: &str = "no report came in time";
/// A new check is made within this time.
const FIRST_WITHIN: Duration = Duration::from_secs(1);
/// How often a member asks whether the check of another member has become its own.
const ASSIGNMENT_PERIOD: Duration = Duration::from_secs(2);
const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// The tags of the three watches.
const INSTANCES: u64 = 1;
const MEMBERS: u64 = 2;
const TTLS: u64 = 3;

/// The instance, and the position of the check in its document.
type CheckId = (InstanceName, usize);

/// Makes checks until the member stops.
pub async fn run(discovery: Services) -> Result<(), Infallible> {
    let mut closing = discovery.call.member().until_closing();
    let wanted = latest::Sender::new(false);
    let key = checker_key::run(&discovery, wanted.subscribe());
    let checker = async {
        tokio::select! {
            biased;
            () = &mut closing => {}
            () = follow(&discovery, &wanted) => {}
        }
    };
    tokio::join!(key, checker);
    Ok(())
}

async fn follow(discovery: &Services, wanted: &latest::Sender<bool>) {
    // An observer may be far from the instances, or cut off from them.
    discovery.call.consensus().while_observing().await;
    let prober = Arc::new(Prober::new(discovery.shared().networks.clone()));
    witnesses::serve(&discovery.call, Arc::clone(&prober));
    let lanes = Arc::new(JobLanes::new(prober));
    loop {
        let mut checker = Checker {
            discovery: discovery.clone(),
            lanes: Arc::clone(&lanes),
            outages: Outages::of(discovery.call.member()),
            me: discovery.call.member().identity().member_id,
            checks: BTreeMap::new(),
            members: BTreeSet::new(),
            due: BTreeSet::new(),
            jobs: FuturesUnordered::new(),
            faults: LoggedFaults::default(),
        };
        match discovery.call.read_unchecked(Weight::Heavy, load).await {
            Ok(loaded) => checker.run(loaded, wanted).await,
            Err(error) => tracing::warn!(%error, "the instances with health checks cannot be read"),
        }
        sleep(RETRY_PAUSE).await;
    }
}

/// The checks of one instance.
#[derive(Default)]
struct InstanceChecks {
    checks: Vec<Check>,
    in_maintenance: bool,
}

impl InstanceChecks {
    /// `None`: the document has a fault.
    fn read(document: &[u8]) -> Option<Self> {
        let document = Document::read(document).ok()?;
        Some(Self { in_maintenance: document.is_in_maintenance(), checks: document.checks })
    }
}

/// The state of the store when a member starts to check.
struct CheckedInstances {
    checked: Vec<(InstanceName, InstanceChecks)>,
    /// Documents that cannot be read.
    faulty: Vec<(Key, Bytes)>,
    members: BTreeSet<MemberId>,
    revision: Revision,
}

fn load(view: &StoreView<'_>) -> Result<CheckedInstances, ReadError> {
    let (checked, faulty) = (Vec::new(), Vec::new());
    let mut loaded = CheckedInstances { checked, faulty, members: BTreeSet::new(), revision: view.revision() };
    scan(view, span_of_prefix(&format!("{ROOT}/")), None, |kv| {
        if let Some(name) = instance_of(&kv.key)
            && let Some(checked) = InstanceChecks::read(&kv.value)
        {
            if checked.checks.iter().any(|check| check.result_of.is_none()) {
                loaded.checked.push((name, checked));
            }
        } else if fault(&kv.key, &kv.value).is_some() {
            loaded.faulty.push((kv.key, kv.value));
        }
        true
    })?;
    scan(view, span_of_prefix(CHECKERS_PREFIX), None, |kv| {
        loaded.members.extend(checker_of(&kv.key));
        true
    })?;
    Ok(loaded)
}

struct Checker {
    discovery: Services,
    lanes: Arc<JobLanes>,
    outages: Outages,
    me: MemberId,
    checks: BTreeMap<CheckId, TrackedCheck>,
    members: BTreeSet<MemberId>,
    due: BTreeSet<(Instant, CheckId)>,
    jobs: FuturesUnordered<Abortable<BoxFuture<'static, FinishedJob>>>,
    faults: LoggedFaults,
}

impl Checker {
    /// Makes checks until a watch ends.
    async fn run(&mut self, loaded: CheckedInstances, wanted: &latest::Sender<bool>) {
        let mut session = self.open(loaded.revision);
        let mut protections = self.discovery.shared().protections.changes();
        self.members = loaded.members;
        for (name, checked) in loaded.checked {
            self.set(&name, checked);
        }
        for (key, document) in loaded.faulty {
            self.faults.check(&key, Some(&document));
        }
        loop {
            wanted.send_if_modified(|wanted| {
                std::mem::replace(wanted, !self.checks.is_empty()) == self.checks.is_empty()
            });
            let next = self.due.first().map(|(due, _)| *due);
            tokio::select! {
                biased;
                notice = session.next() => match notice {
                    WatchNotice::Events { items, .. } => {
                        for change in items.iter().flat_map(MatchedRevision::matching) {
                            self.apply(change);
                        }
                    }
                    WatchNotice::Ended { over, .. } => {
                        tracing::debug!(?over, "a watch of the health checks ended and is started again");
                        return;
                    }
                    WatchNotice::Created { .. } | WatchNotice::Mark { .. } | WatchNotice::SessionMark { .. } => {}
                },
                outage = self.outages.next_end() => {
                    let now = Instant::now();
                    self.checks.values_mut().for_each(|tracked| tracked.excuse(outage, now));
                }
                // The sender lives in the discovery.
                _ = protections.changed() => self.protections_changed(),
                Some(done) = self.jobs.next(), if !self.jobs.is_empty() => {
                    if let Ok(done) = done {
                        self.finished(done);
                    }
                }
                () = due::at(next) => self.start_jobs(),
            }
        }
    }

    fn open(&self, revision: Revision) -> WatchSession {
        let mut session = self.discovery.call.session(OnContactLoss::Wait).internal();
        let range = |prefix| {
            let (start, end) = span_of_prefix(prefix);
            Scope::Range { start, end: Some(end) }
        };
        let scopes =
            [(INSTANCES, Scope::Subtree(ROOT.into())), (MEMBERS, range(CHECKERS_PREFIX)), (TTLS, range(TTL_PREFIX))];
        for (tag, scope) in scopes {
            let mut spec = WatchSpec::new(scope, Some(revision.next()));
            spec.interest.puts = tag != TTLS;
            session.create(tag, spec);
        }
        session
    }

    fn apply(&mut self, change: &Change) {
        if let Some(member) = checker_of(&change.key) {
            match change.kind {
                ChangeKind::Put { .. } => self.members.insert(member),
                ChangeKind::Delete { .. } => self.members.remove(&member),
            };
        } else if let Some(id) = ttl_check_of(&change.key) {
            // No report came in time: the check is due.
            if self.checks.contains_key(&id) {
                self.schedule(&id, Instant::now());
            }
        } else {
            let document = match &change.kind {
                ChangeKind::Put { value, .. } => Some(&value[..]),
                ChangeKind::Delete { .. } => None,
            };
            let name = instance_of(&change.key);
            let checked = name.as_ref().and(document).and_then(InstanceChecks::read);
            self.faults.check(&change.key, document.filter(|_| checked.is_none()));
            if let Some(name) = name {
                self.set(&name, checked.unwrap_or_default());
            }
        }
    }

    /// Replaces the checks of an instance.
    fn set(&mut self, name: &InstanceName, checked: InstanceChecks) {
        let (now, InstanceChecks { checks, in_maintenance }) = (Instant::now(), checked);
        let count = checks.len();
        for (at, check) in checks.into_iter().enumerate() {
            let id = (name.clone(), at);
            match self.checks.get_mut(&id) {
                _ if check.result_of.is_some() => self.forget(&id),
                Some(tracked) if tracked.check.is_same(&check) => tracked.update(check, now),
                _ => {
                    self.forget(&id);
                    let interval = Duration::from_millis(check.interval_ms);
                    let due = now + interval.min(FIRST_WITHIN).mul_f64(chance::fraction());
                    self.checks.insert(id.clone(), TrackedCheck::new(check, due, now));
                    self.due.insert((due, id.clone()));
                }
            }
            if let Some(tracked) = self.checks.get_mut(&id) {
                tracked.set_maintenance(in_maintenance, now);
            }
            self.hurry_if_kept(&id);
        }
        let beyond = self.checks.range((name.clone(), count)..).take_while(|((other, _), _)| other == name);
        let gone: Vec<CheckId> = beyond.map(|(id, _)| id.clone()).collect();
        for id in gone {
            self.forget(&id);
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

    fn protections_changed(&mut self) {
        let silent = self.checks.iter().filter(|(_, tracked)| tracked.check.silent);
        for id in silent.map(|(id, _)| id.clone()).collect::<Vec<_>>() {
            self.hurry_if_kept(&id);
        }
    }

    fn hurry_if_kept(&mut self, id: &CheckId) {
        if self.is_kept_but_critical(id) {
            self.schedule(id, Instant::now());
        }
    }

    /// Whether a check fell silent just before the protection of its service began, and must pass again.
    fn is_kept_but_critical(&self, id: &CheckId) -> bool {
        self.checks.get(id).is_some_and(|tracked| tracked.check.silent && tracked.check.status == Health::Critical)
            && self.discovery.shared().protections.of(&id.0.service).is_some_and(|it| it.silent.contains(&id.0.id))
    }

    /// Starts the jobs that are due.
    fn start_jobs(&mut self) {
        let now = Instant::now();
        while let Some((_, id)) = self.due.first().filter(|(due, _)| *due <= now).cloned() {
            let mine = assignment::member_for(&id.0, id.1, &self.members) == Some(self.me);
            let is_kept = self.is_kept_but_critical(&id);
            let Some(tracked) = self.checks.get_mut(&id) else { return };
            let interval = Duration::from_millis(tracked.check.interval_ms).mul_f64(0.9 + 0.2 * chance::fraction());
            let removal = tracked.removal();
            let mut next = removal.filter(|removal| *removal > now).map_or(now + interval, |at| at.min(now + interval));
            if !mine {
                tracked.reset();
                next = now + interval.min(ASSIGNMENT_PERIOD);
            } else if tracked.job.is_none() {
                let job = match tracked.check.kind() {
                    Some(Kind::Ttl(_)) => Job::FindReport,
                    _ if is_kept => Job::WriteSilence { note: tracked.check.note.clone() },
                    _ => Job::Probe {
                        was_silent: tracked.was_silent,
                        witnesses: tracked.is_at_stake().then(|| self.members.clone()),
                    },
                };
                self.start(&id, job);
            }
            self.schedule(&id, next);
        }
    }

    fn start(&mut self, id: &CheckId, job: Job) {
        let Some(tracked) = self.checks.get_mut(id) else { return };
        let (job, handle) =
            abortable(job.run(self.discovery.clone(), Arc::clone(&self.lanes), id.clone(), tracked.start_job()));
        tracked.job = Some(handle);
        self.jobs.push(job);
    }

    fn finished(&mut self, FinishedJob { id, result }: FinishedJob) {
        let Some(tracked) = self.checks.get_mut(&id) else { return };
        tracked.job = None;
        let (has_failed, write) = match result {
            JobResult::Probed { outcome, was_silent } => {
                tracked.was_silent = was_silent;
                let Some(outcome) = outcome else { return };
                (outcome.is_failure(), tracked.write_after(outcome))
            }
            JobResult::MissingReport => (true, Some(Job::WriteSilence { note: NO_REPORT.to_owned() })),
            JobResult::StillCritical => (true, None),
            JobResult::Written(check) => {
                tracked.finish_write(*check, Instant::now());
                return self.hurry_if_kept(&id);
            }
            JobResult::Nothing => return,
        };
        let is_removed = has_failed
            && tracked.removal().is_some_and(|at| at <= Instant::now())
            && !self.outages.is_on()
            && self.discovery.shared().protections.of(&id.0.service).is_none();
        if let Some(job) = if is_removed { Some(Job::RemoveInstance) } else { write } {
            self.start(&id, job);
        }
    }
}
