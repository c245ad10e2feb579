//! A reader tells the cluster which configuration its program has, and gets the candidates of rollouts.
//!
//! Invariants:
//! - A failure of its stream reaches neither the program nor the other calls of the client.
//! - A candidate ends at the time that the member has named, also without a member.
//! - Only a client that is closed leaves in good order. A drop may be the end of a program that has failed.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_proto::{Revision, v1};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use crate::call::backoff;
use crate::client::Client;
use crate::endpoints::Endpoint;
use crate::error::{Error, Reason, Result};
use crate::member_stream::OPEN_WITHIN;
use crate::shutdown::{Hook, Step};
use crate::tasks::{self, Task, TaskGuard};

const NAME_BYTES_MAX: usize = 128;
const FAULT_BYTES_MAX: usize = 256;
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// The pause after a member that is too old, or a missing right.
const REFUSED_PAUSE: Duration = Duration::from_secs(30);
const LEAVE_WITHIN: Duration = Duration::from_secs(1);

/// A change that a rollout offers to this reader before it is written.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Candidate {
    /// No other rollout of the cluster has it.
    pub id: u64,
    /// The new values by their keys. `None` deletes a key.
    pub changes: Arc<[(Bytes, Option<Bytes>)]>,
}

/// A reader that is ready to start; made by [`Client::reader`].
#[derive(Debug, Clone)]
#[must_use = "a reader does nothing until started"]
pub struct ReaderBuilder {
    client: Client,
    first: v1::ReadRequest,
    name: Option<String>,
}

/// An entry in `quorate readers`, for a program that judges its keys itself. A typed configuration has one already.
#[derive(Debug)]
pub struct Reader {
    state: watch::Sender<v1::ReadRequest>,
    candidate: watch::Receiver<Option<Candidate>>,
    _task: TaskGuard,
    _hook: Hook,
}

impl Client {
    /// Lists this program as a reader of a path. It reads no keys.
    pub fn reader(&self, path: impl Into<String>) -> ReaderBuilder {
        let first = v1::ReadRequest { path: path.into(), session: rand::random(), ..Default::default() };
        ReaderBuilder { client: self.clone(), first, name: None }
    }
}

impl ReaderBuilder {
    /// A name of 1 to 128 bytes. The default is the variable `QUORATE_READER`, or else host and process.
    pub fn name(self, name: impl Into<String>) -> Self {
        Self { name: Some(name.into()), ..self }
    }

    /// The reader takes no candidates.
    pub fn passive(mut self) -> Self {
        self.first.passive = true;
        self
    }

    /// Starts in the background, and never waits for the cluster.
    pub fn start(self) -> Result<Reader> {
        let Self { client, first, name } = self;
        let name = name.unwrap_or_else(default_name);
        if !(1..=NAME_BYTES_MAX).contains(&name.len()) {
            return Err(Error::invalid(format!(
                "the name of a reader has 1 to {NAME_BYTES_MAX} bytes; choose another"
            )));
        }
        let (state, reports) = watch::channel(v1::ReadRequest { name, ..first });
        let (offered, candidate) = watch::channel(None);
        let (shared, leaving) = (client.state().clone(), (state.clone(), candidate.clone()));
        let hook = shared.shutdown.on(Step::Deregister, move || leave(leaving.0, leaving.1));
        let following = shared.shutdown.until_closed(ReaderTask { client, reports, offered, until: None }.run());
        let task = tasks::spawn(&shared.runtime, Task::Reader, async move { drop(following.await) });
        Ok(Reader { state, candidate, _task: task, _hook: hook })
    }
}

impl Reader {
    /// Reports the verdict on the keys at a revision. A fault must not quote values.
    pub fn report(&self, revision: Revision, fault: Option<&str>) {
        self.state.send_modify(|state| match fault {
            None => (state.revision, state.refused_revision, state.fault) = (revision.get(), 0, String::new()),
            Some(fault) => (state.refused_revision, state.fault) = (revision.get(), text_of(fault)),
        });
    }

    /// Reports that the program has a candidate, or why it has refused it. `None`: it has dropped the last one.
    pub fn report_candidate(&self, candidate: Option<&Candidate>, fault: Option<&str>) {
        let verdict = (candidate.map_or(0, |it| it.id), fault.map(text_of).unwrap_or_default());
        self.state.send_if_modified(|state| {
            let is_news = (state.candidate_id, &state.candidate_fault) != (verdict.0, &verdict.1);
            (state.candidate_id, state.candidate_fault) = verdict;
            is_news
        });
    }

    /// Follows the candidate. With `None`, the program must return to the keys of the cluster.
    pub fn candidate(&self) -> watch::Receiver<Option<Candidate>> {
        self.candidate.clone()
    }
}

fn default_name() -> String {
    let given = std::env::var("QUORATE_READER").ok().filter(|name| !name.is_empty());
    let name = given.unwrap_or_else(|| crate::lock::default_owner().replace(':', "-"));
    // The end has the id of the process.
    name[name.ceil_char_boundary(name.len().saturating_sub(NAME_BYTES_MAX))..].to_owned()
}

fn text_of(fault: &str) -> String {
    if fault.is_empty() { "refused".to_owned() } else { fault[..fault.floor_char_boundary(FAULT_BYTES_MAX)].to_owned() }
}

/// Tells a rollout that the end of this reader is no crash, and waits for the end of the task.
async fn leave(state: watch::Sender<v1::ReadRequest>, mut candidate: watch::Receiver<Option<Candidate>>) {
    if candidate.borrow().is_some() {
        state.send_modify(|state| state.leaving = true);
        let _ = timeout(LEAVE_WITHIN, async { while candidate.changed().await.is_ok() {} }).await;
    }
}

struct ReaderTask {
    client: Client,
    reports: watch::Receiver<v1::ReadRequest>,
    offered: watch::Sender<Option<Candidate>>,
    /// The end of the candidate.
    until: Option<Instant>,
}

impl ReaderTask {
    async fn run(mut self) {
        let (shared, mut failures) = (self.client.state().clone(), 0);
        loop {
            let endpoint = shared.endpoints.pick();
            let ended = self.serve(&endpoint, &mut failures).await;
            if self.reports.borrow().leaving {
                return;
            }
            failures = failures.saturating_add(1);
            let mut pause = backoff(failures - 1, PAUSE_MAX).max(shared.endpoints.spread_after(failures));
            if let Err(error) = ended {
                tracing::debug!(%error, "the stream of a reader has ended");
                endpoint.login.read_again_after(&error);
                if matches!(error.reason(), Some(Reason::Unimplemented | Reason::PermissionDenied)) && failures > 1 {
                    pause = REFUSED_PAUSE;
                }
            }
            self.meanwhile(sleep(pause)).await;
        }
    }

    /// Serves one stream until it ends.
    async fn serve(&mut self, endpoint: &Endpoint, failures: &mut u32) -> Result<()> {
        let mut reports = self.reports.clone();
        reports.mark_changed();
        let reports = futures::stream::unfold(reports, |mut reports| async move {
            reports.changed().await.ok()?;
            let report = reports.borrow_and_update().clone();
            Some((report, reports))
        });
        let mut config = endpoint.config();
        let opening: futures::future::BoxFuture<'_, _> = Box::pin(config.read(reports));
        let Ok(opened) = self.meanwhile(timeout(OPEN_WITHIN, opening)).await else { return Ok(()) };
        let mut responses = opened.map_err(|status| endpoint.error(&status))?.into_inner();
        while let Some(response) =
            self.meanwhile(responses.message()).await.map_err(|status| endpoint.error(&status))?
        {
            *failures = 0;
            if response.header.is_some() {
                self.take(response);
            }
        }
        Ok(())
    }

    fn take(&mut self, v1::ReadResponse { candidate_id: id, changes, valid_ms, .. }: v1::ReadResponse) {
        self.until = Instant::now().checked_add(Duration::from_millis(valid_ms)).filter(|_| id != 0);
        let change = |event: v1::Event| {
            let is_put = event.kind() == v1::event::Kind::Put;
            event.kv.map(|kv| (kv.key, is_put.then_some(kv.value)))
        };
        let new =
            (!changes.is_empty()).then(|| Candidate { id, changes: changes.into_iter().filter_map(change).collect() });
        if id == 0 || new.is_some() {
            self.offered.send_if_modified(|held| {
                *held != new && {
                    *held = new;
                    true
                }
            });
        }
    }

    /// Awaits `work`, and drops the candidate when its time has come.
    async fn meanwhile<T>(&mut self, work: impl Future<Output = T>) -> T {
        let mut work = std::pin::pin!(work);
        if let Some(until) = self.until {
            if let Ok(done) = timeout_at(until, &mut work).await {
                return done;
            }
            self.until = None;
            self.offered.send_if_modified(|held| held.take().is_some());
        }
        work.await
    }
}
