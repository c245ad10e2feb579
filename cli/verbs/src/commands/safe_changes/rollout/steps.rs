//! Takes the steps of a rollout, observes each one, and then writes the change or goes back.
//!
//! Invariants:
//! - A step passes only with a list of readers that was taken after its last check.
//! - An outage of the cluster only delays a step, until the lease is lost.
//! - A check that is not awaited to its end is killed with all its processes.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::ffi::OsString;
use std::process::{Command, Stdio};
use std::time::Duration;

use bytes::Bytes;
use quorate::rules::{Offer, Readers};
use quorate::{Client, Error, ErrorKind, KeyEdit, LeaseId, Reason, Revision};
use quorate_state::command::Author;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};

use super::judge::{Holding, Judge, Look, Share, Terms};
use super::look::{Services, look_at};
use super::status::why_ended;
use crate::failure::Failure;
use crate::output::printable;
use crate::shared::hold::Processes;
use crate::shared::writer::subtree::counted;

const LOOK_EVERY: Duration = Duration::from_millis(200);
const CHECK_EVERY: Duration = Duration::from_secs(10);
const CHECK_WITHIN: Duration = Duration::from_mins(1);
/// The reason for the log must not delay the way back.
const RECORD_WITHIN: Duration = Duration::from_secs(3);
const WENT_BACK: &str = "the rollout went back, and has written nothing: ";
const NAMES_SHOWN: usize = 5;
const ENDED: &str = "the subtree was changed or frozen, it got a new schema, or the lease was revoked; \
    see `quorate log` and `quorate rule list`";

/// The flags of `quorate rollout`.
pub struct Plan {
    pub path: String,
    pub shares: Vec<Share>,
    pub terms: Terms,
    pub check: Option<String>,
    /// The variables with which the check reaches the same cluster.
    pub environment: Vec<(&'static str, OsString)>,
    pub ttl: Duration,
    pub note: String,
}

pub struct Steps<'a> {
    plan: &'a Plan,
    client: &'a Client,
    say: &'a dyn Fn(&str),
    lease: LeaseId,
    keys: Vec<Bytes>,
    /// Empty after the first offer.
    edits: Vec<KeyEdit>,
    /// 0 before the first offer.
    id: u64,
    offered: BTreeSet<String>,
    step: String,
    services: Services,
    judge: Judge,
    began: Instant,
    is_beside_another: bool,
}

impl<'a> Steps<'a> {
    /// Returns the revision of the change. `interrupted` ends the rollout early.
    pub async fn run(
        plan: &'a Plan,
        edits: Vec<(Bytes, KeyEdit)>,
        client: &'a Client,
        say: &'a dyn Fn(&str),
        interrupted: impl Future<Output = Failure>,
    ) -> Result<Revision, Failure> {
        let (keys, edits): (Vec<_>, _) = edits.into_iter().unzip();
        let (path, found) = (&plan.path, client.readers(&plan.path).await?);
        let first = look_at(&found, &keys, 0);
        if first.programs.is_empty() {
            return Err(Failure::NotFound(format!(
                "no reader of {path} can try these changes, so nothing was changed; `quorate import file` writes them at once"
            )));
        }
        let services = Services::find(&plan.terms.services, &first, client).await?;
        let lease = client.lease(plan.ttl).grant().await?;
        let mut steps = Self {
            plan,
            client,
            say,
            lease: lease.id(),
            keys,
            edits,
            id: 0,
            offered: BTreeSet::new(),
            step: String::new(),
            services,
            judge: Judge::new(plan.terms.clone()),
            began: Instant::now(),
            is_beside_another: false,
        };
        let passed = tokio::select! {
            passed = steps.take_all() => passed,
            failure = interrupted => Err(failure),
            _ = lease.lost() => Err(went_back("its lease is lost")),
        };
        let written = match passed {
            Ok(()) => client.finish_rollout(path, lease.id(), &plan.note).await.map_err(ended),
            Err(failure) => Err(failure),
        };
        let explained = match &written {
            Err(failure) if steps.id != 0 => timeout(RECORD_WITHIN, steps.record(failure)).await.ok().flatten(),
            _ => None,
        };
        let stays = |error: Error| is_temporary(&error) || error.reason() == Some(Reason::Unauthenticated);
        if lease.revoke().await.is_err_and(stays) && written.is_err() {
            say(&format!("the lease could not be revoked, so the readers go back within {:?}", plan.ttl));
        }
        Ok(written.map_err(|failure| explained.unwrap_or(failure))?.revision)
    }

    /// Puts the reason into the log. If the rollout has ended already, the result has the log's reason instead.
    async fn record(&self, failure: &Failure) -> Option<Failure> {
        let (path, text) = (&self.plan.path, failure.to_string());
        if failure.is_silent() {
            // The end of the lease goes back anyway.
            let _ = self.client.abort_rollout(path, self.id, "its command was interrupted").await;
            return None;
        }
        let cause = text.strip_prefix(WENT_BACK).unwrap_or(&text);
        self.client
            .fail_rollout(path, self.id, &cause[..cause.floor_char_boundary(Author::NOTE_BYTES_MAX)])
            .await
            .err()?;
        let logged = why_ended(path, self.id, self.client).await.filter(|_| text.starts_with(WENT_BACK))?;
        Some(went_back(&logged))
    }

    async fn take_all(&mut self) -> Result<(), Failure> {
        let plan = self.plan;
        for (share, number) in plan.shares.iter().zip(1..) {
            self.step = format!("{number} of {}", plan.shares.len());
            self.judge.begin_step(*share, number == plan.shares.len());
            // A step that adds no reader needs no check.
            if self.advance().await? {
                continue;
            }
            let (passed, is_checked) = (Notify::new(), Cell::new(plan.check.is_none()));
            let checks = async { run_checks(plan, &passed).await.map(|()| is_checked.set(true)) };
            tokio::try_join!(checks, self.observe(&passed, &is_checked))?;
        }
        Ok(())
    }

    async fn observe(&mut self, passed: &Notify, is_checked: &Cell<bool>) -> Result<(), Failure> {
        loop {
            sleep(LOOK_EVERY).await;
            match (is_checked.get(), self.advance().await?) {
                (true, true) => return Ok(()),
                (false, true) => passed.notify_one(),
                (_, false) => {}
            }
        }
    }

    /// Shows the fleet to the judge, and offers the candidate to the readers of its choice. True: the step has passed.
    async fn advance(&mut self) -> Result<bool, Failure> {
        let found = self.look().await?;
        let look = Look { instances: self.services.counts(), ..look_at(&found, &self.keys, self.id) };
        let has_passed = self.judge.judge(&look, self.began.elapsed()).map_err(|cause| went_back(&cause))?;
        let mut streams = look.programs.values().flat_map(|readers| readers.values().flatten());
        let is_beside_another = streams.any(|stream| stream.has == Holding::OtherCandidate);
        let chosen: BTreeSet<_> = self.judge.chosen().map(str::to_owned).collect();
        if chosen != self.offered || self.id == 0 {
            self.offer(chosen).await?;
        }
        if is_beside_another && !std::mem::replace(&mut self.is_beside_another, true) {
            (self.say)("some readers still have the candidate of an older rollout, so their programs wait");
        }
        Ok(has_passed)
    }

    async fn offer(&mut self, chosen: BTreeSet<String>) -> Result<(), Failure> {
        let (edits, readers) = (std::mem::take(&mut self.edits), chosen.iter().cloned().collect());
        let offer = Offer { edits, readers, step: self.step.clone(), note: self.plan.note.clone() };
        match self.client.offer(&self.plan.path, self.lease, offer).await {
            Ok(id) => self.id = id,
            Err(error) if self.id == 0 => return Err(error.into()),
            // The next look repeats it.
            Err(error) if is_temporary(&error) => return Ok(()),
            Err(error) => return Err(ended(error)),
        }
        let [gone, new]: [Vec<_>; 2] = [&self.offered - &chosen, &chosen - &self.offered].map(Vec::from_iter);
        if !gone.is_empty() {
            (self.say)(&format!("step {}: {} stopped with the candidate", self.step, shown(&gone)));
        }
        if !new.is_empty() {
            (self.say)(&format!("step {}: {}, now also {}", self.step, counted(chosen.len(), "reader"), shown(&new)));
        }
        self.offered = chosen;
        Ok(())
    }

    /// Reads the readers and the services. It fails if the rollout has ended.
    async fn look(&mut self) -> Result<Readers, Failure> {
        loop {
            // A new leader confirms the candidate only after a renewal, which a long --ttl would delay. The guard reports a loss.
            let _ = self.client.lease_keep_alive(self.lease).await;
            match self.client.readers(&self.plan.path).await {
                Ok(found) if self.id == 0 || found.rollouts.iter().any(|it| it.candidate_id == self.id) => {
                    match self.services.refresh(self.client).await {
                        Err(Failure::Unavailable(_)) => {}
                        refreshed => return refreshed.map(|()| found),
                    }
                }
                Ok(_) => return Err(went_back(ENDED)),
                Err(error) if is_temporary(&error) => {}
                Err(error) => return Err(error.into()),
            }
            sleep(LOOK_EVERY).await;
        }
    }
}

/// Runs the check regularly, and a last time once the step has passed.
async fn run_checks(plan: &Plan, passed: &Notify) -> Result<(), Failure> {
    let Some(check) = plan.check.as_deref() else { return Ok(()) };
    loop {
        let is_last = timeout(CHECK_EVERY, passed.notified()).await.is_ok();
        let mut command = Command::new("/bin/sh");
        command.args(["-c", check]).envs(plan.environment.clone()).stdin(Stdio::null()).stdout(std::io::stderr());
        let started = Processes::start(command, false);
        let mut processes = started.map_err(|error| went_back(&format!("the check cannot be started: {error}")))?;
        match timeout(CHECK_WITHIN, processes.ended(false)).await {
            Ok(status) if status.success() => {}
            Ok(status) => return Err(went_back(&format!("the check has failed with {status}"))),
            Err(_) => return Err(went_back("the check has taken longer than a minute")),
        }
        if is_last {
            return Ok(());
        }
    }
}

fn shown(names: &[String]) -> String {
    let more = if names.len() > NAMES_SHOWN { " and others" } else { "" };
    printable(names[..names.len().min(NAMES_SHOWN)].join(", ").as_bytes()) + more
}

fn is_temporary(error: &Error) -> bool {
    matches!(error.kind(), ErrorKind::Retry | ErrorKind::RetrySameId)
}

pub(super) fn went_back(cause: &str) -> Failure {
    Failure::Refused(format!("{WENT_BACK}{}", printable(cause.as_bytes())))
}

/// The failure of a call that needs the rollout.
fn ended(error: Error) -> Failure {
    if error.reason() == Some(Reason::Precondition) { went_back(ENDED) } else { error.into() }
}
