//! Takes the steps of a rollout, observes each one, and then writes the change or goes back.
//!
//! Invariants:
//! - A step passes only with a list in which all its readers have the candidate, taken after its wait and its last check.
//! - An outage of the cluster only delays a step, until the lease is lost.

use std::collections::BTreeSet;
use std::process::Stdio;
use std::str::FromStr;
use std::time::Duration;

use bytes::Bytes;
use futures::future::{LocalBoxFuture, OptionFuture};
use quorate::rules::{Offer, Readers};
use quorate::{Client, Error, ErrorKind, Health, KeyEdit, LeaseId, Reason, Revision};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::chosen::{Chosen, Standing};
use crate::commands::diff::subtree::counted;
use crate::failure::Failure;
use crate::output::printable;

const LOOK_EVERY: Duration = Duration::from_millis(200);
const CHECK_EVERY: Duration = Duration::from_secs(10);
const CHECK_WITHIN: Duration = Duration::from_mins(1);
const NAMES_SHOWN: usize = 5;
const ENDED: &str = "the subtree was changed or frozen, it got a new schema, or the lease was revoked; \
    see `quorate log` and `quorate rule list`";

/// The readers that have the candidate after a step.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Share {
    Count(usize),
    Percent(usize),
}

impl FromStr for Share {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let share = match text.trim().strip_suffix('%') {
            Some(percent) => percent.trim().parse().ok().filter(|it| (1..=100).contains(it)).map(Self::Percent),
            None => text.trim().parse().ok().filter(|count| *count > 0).map(Self::Count),
        };
        share.ok_or("a step is a number of readers, or 1% to 100%")
    }
}

impl Share {
    fn of(self, all: usize) -> usize {
        match self {
            Self::Count(count) => count,
            Self::Percent(percent) => (all * percent).div_ceil(100),
        }
    }
}

/// The flags of `quorate rollout`.
pub struct Plan {
    pub path: String,
    pub shares: Vec<Share>,
    pub wait: Duration,
    pub check: Option<String>,
    pub services: Vec<String>,
    pub answer: Duration,
    pub ttl: Duration,
    pub note: String,
}

pub struct Steps<'a> {
    plan: &'a Plan,
    client: &'a Client,
    say: &'a dyn Fn(&str),
    lease: LeaseId,
    /// Empty after the first offer.
    edits: Vec<KeyEdit>,
    chosen: Chosen,
    id: u64,
    step: String,
    /// The instances that were critical at the beginning, with their services.
    ill: BTreeSet<(String, String)>,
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
        let (keys, edits) = edits.into_iter().unzip();
        let ill = critical(&plan.services, true, client).await?;
        let lease = client.lease(plan.ttl).grant().await?;
        let chosen = Chosen::new(keys);
        let mut steps = Self { plan, client, say, lease: lease.id(), edits, chosen, id: 0, step: String::new(), ill };
        let passed = tokio::select! {
            passed = steps.take_all() => passed,
            failure = interrupted => Err(failure),
            _ = lease.lost() => Err(went_back("its lease is lost")),
        };
        let written = match passed {
            Ok(()) => client.finish_rollout(&plan.path, lease.id(), &plan.note).await.map_err(ended),
            Err(failure) => Err(failure),
        };
        if lease.revoke().await.is_err_and(|error| is_temporary(&error)) && written.is_err() {
            say(&format!("the lease could not be revoked, so the readers go back within {:?}", plan.ttl));
        }
        Ok(written?.revision)
    }

    async fn take_all(&mut self) -> Result<(), Failure> {
        for (share, number) in self.plan.shares.iter().zip(1..) {
            self.step = format!("{number} of {}", self.plan.shares.len());
            let found = self.look().await?;
            if self.widen(&found, *share).await? {
                self.observe(*share).await?;
            }
        }
        Ok(())
    }

    /// Offers the candidate to further readers. Returns whether there were any.
    async fn widen(&mut self, found: &Readers, share: Share) -> Result<bool, Failure> {
        let (new, readers) = (self.chosen.widen(found, |all| share.of(all)), self.chosen.names());
        match (readers.len(), new.len()) {
            (0, _) if self.id != 0 => return Err(went_back("no reader is left")),
            (0, _) => {
                let path = &self.plan.path;
                return Err(Failure::NotFound(format!(
                    "no reader of {path} can try these changes, so nothing was changed; `quorate import file` writes them at once"
                )));
            }
            (_, 0) => return Ok(false),
            _ => {}
        }
        let (count, edits) = (counted(readers.len(), "reader"), std::mem::take(&mut self.edits));
        let offer = Offer { edits, readers, step: self.step.clone(), note: self.plan.note.clone() };
        let offered = self.client.offer(&self.plan.path, self.lease, offer).await;
        self.id = if self.id == 0 { offered? } else { offered.map_err(ended)? };
        (self.say)(&format!("step {}: {count}, now also {}", self.step, shown(&new)));
        Ok(true)
    }

    async fn observe(&mut self, share: Share) -> Result<(), Failure> {
        let (mut waiting, mut has_waited) = (None::<LocalBoxFuture<'a, Result<(), Failure>>>, false);
        loop {
            let found = self.look().await?;
            let standing = self.chosen.judge(&found, self.id, self.plan.answer, Instant::now());
            match standing.map_err(|cause| went_back(&printable(cause.as_bytes())))? {
                Standing::Lost(names) => {
                    (self.say)(&format!("step {}: {} stopped with the candidate", self.step, shown(&names)));
                    self.widen(&found, share).await?;
                    (waiting, has_waited) = (None, false);
                }
                Standing::Accepted if waiting.is_none() && !has_waited => waiting = Some(Box::pin(wait(self.plan))),
                Standing::Accepted if self.are_services_well().await? && has_waited => return Ok(()),
                Standing::Accepted | Standing::Waiting => {}
            }
            tokio::select! {
                Some(waited) = OptionFuture::from(waiting.as_mut()) => (waiting, has_waited) = (None, waited.map(|()| true)?),
                () = sleep(LOOK_EVERY) => {}
            }
        }
    }

    /// The readers now. It fails if the rollout has ended.
    async fn look(&self) -> Result<Readers, Failure> {
        loop {
            match self.client.readers(&self.plan.path).await {
                Ok(found) if self.id == 0 || found.rollouts.iter().any(|it| it.candidate_id == self.id) => {
                    return Ok(found);
                }
                Ok(_) => return Err(went_back(ENDED)),
                Err(error) if is_temporary(&error) => sleep(LOOK_EVERY).await,
                Err(error) => return Err(error.into()),
            }
        }
    }

    /// False: the cluster does not answer now.
    async fn are_services_well(&self) -> Result<bool, Failure> {
        match critical(&self.plan.services, false, self.client).await {
            Err(Failure::Unavailable(_)) => Ok(false),
            now => match now?.difference(&self.ill).next() {
                Some((service, id)) => Err(went_back(&format!("the instance {id} of {service} has turned critical"))),
                None => Ok(true),
            },
        }
    }
}

/// The critical instances of services. At the beginning, a service without instances is taken for a wrong name.
async fn critical(services: &[String], is_first: bool, client: &Client) -> Result<BTreeSet<(String, String)>, Failure> {
    let mut found = BTreeSet::new();
    for service in services {
        let instances = client.service(service).worst(Health::Maintenance).resolve().await?.instances;
        if is_first && instances.is_empty() {
            return Err(Failure::NotFound(format!("the service {service} has no instances, so nothing was changed")));
        }
        let ill = instances.into_iter().filter(|instance| instance.health == Health::Critical);
        found.extend(ill.map(|instance| (service.clone(), instance.id)));
    }
    Ok(found)
}

/// Waits for the time of a step, with its checks.
async fn wait(plan: &Plan) -> Result<(), Failure> {
    let began = Instant::now();
    loop {
        sleep_until(Instant::now() + plan.wait.saturating_sub(began.elapsed()).min(CHECK_EVERY)).await;
        let is_last = began.elapsed() >= plan.wait;
        if let Some(check) = &plan.check {
            let mut command = tokio::process::Command::new("/bin/sh");
            command.args(["-c", check]).stdin(Stdio::null()).stdout(std::io::stderr()).kill_on_drop(true);
            match timeout(CHECK_WITHIN, command.status()).await {
                Ok(Ok(status)) if status.success() => {}
                Ok(Ok(status)) => return Err(went_back(&format!("the check has failed with {status}"))),
                Ok(Err(error)) => return Err(went_back(&format!("the check cannot be started: {error}"))),
                Err(_) => return Err(went_back("the check has taken longer than a minute")),
            }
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

fn went_back(cause: &str) -> Failure {
    Failure::Refused(format!("the rollout went back, and has written nothing: {cause}"))
}

/// The failure of a call that needs the rollout.
fn ended(error: Error) -> Failure {
    if error.reason() == Some(Reason::Precondition) { went_back(ENDED) } else { error.into() }
}
