//! A reader tells the cluster which configuration its program has, and gets the candidates of rollouts.
//!
//! Invariants:
//! - A failure of its stream reaches neither the program nor the other calls of the client.
//! - A candidate ends at the time that the member has named, also without a member.
//! - Only a client that is closed leaves in good order. A drop may be the end of a program that has failed.
//! - A reader that has refused its candidate never leaves in good order. Older rollouts would overlook the refusal.

use std::collections::VecDeque;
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
/// A reader that closes has this long to deliver its refusal, perhaps at another member.
const REFUSE_WITHIN: Duration = Duration::from_secs(3);
/// A reader remembers this many refusals, because the rollouts below its path can take turns.
const REFUSALS_MAX: usize = 16;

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
    pub(crate) client: Client,
    pub(crate) first: v1::ReadRequest,
    name: Option<String>,
    /// The end of a default name.
    suffix: &'static str,
}

/// An entry in `quorate readers`, for a program that judges its keys itself. A typed configuration has one already.
#[derive(Debug)]
pub struct Reader {
    state: watch::Sender<v1::ReadRequest>,
    candidate: watch::Receiver<Option<Candidate>>,
    /// The ids of the candidates that the program has refused, with the reasons.
    pub(crate) refusals: watch::Sender<VecDeque<(u64, String)>>,
    _task: TaskGuard,
    _hook: Hook,
}

impl Client {
    /// Lists this program as a reader of a path. It reads no keys.
    pub fn reader(&self, path: impl Into<String>) -> ReaderBuilder {
        let first = v1::ReadRequest { path: path.into(), session: rand::random(), pulse: 1, ..Default::default() };
        let executable = std::path::PathBuf::from(std::env::args_os().next().unwrap_or_default());
        ReaderBuilder { client: self.clone(), first, name: None, suffix: "" }
            .executable(&executable.file_name().unwrap_or_default().to_string_lossy())
    }
}

impl ReaderBuilder {
    /// A name of 1 to 128 bytes. The default is the variable `QUORATE_READER`, or else host and process.
    pub fn name(self, name: impl Into<String>) -> Self {
        Self { name: Some(name.into()), ..self }
    }

    /// The program to which the reader belongs, cut to 128 bytes. Each step of a rollout tries each program. The default
    /// is the variable `QUORATE_PROGRAM`. Without that, the cluster derives it from the name or the executable.
    pub fn program(mut self, program: &str) -> Self {
        self.first.program = cut(program, NAME_BYTES_MAX);
        self
    }

    /// The name of the script or executable, for a process that reads on behalf of another one.
    pub fn executable(mut self, name: &str) -> Self {
        self.first.executable = cut(name, NAME_BYTES_MAX);
        self
    }

    /// Tells rollouts that the program may wait this long before it takes or drops a candidate. It delays nothing itself.
    pub fn splay(mut self, splay: Duration) -> Self {
        self.first.splay_ms = splay.as_millis().try_into().unwrap_or(u64::MAX);
        self
    }

    /// For `quorate exec`, whose program inherits the name. The members still know a default name then.
    #[doc(hidden)]
    pub fn inheritable(self) -> Self {
        Self { suffix: "+exec", ..self }
    }

    /// The reader takes no candidates.
    pub fn passive(mut self) -> Self {
        self.first.passive = true;
        self
    }

    /// Starts in the background, and never waits for the cluster.
    pub fn start(self) -> Result<Reader> {
        let Self { client, mut first, name, suffix } = self;
        if first.program.is_empty() {
            first.program = cut(&std::env::var("QUORATE_PROGRAM").unwrap_or_default(), NAME_BYTES_MAX);
        }
        let name =
            name.or_else(|| std::env::var("QUORATE_READER").ok().filter(|it| !it.is_empty()).map(|it| end_of(&it)));
        first.has_default_name = name.is_none();
        let name = name.unwrap_or_else(|| end_of(&(crate::lock::default_owner().replace(':', "-") + suffix)));
        if !(1..=NAME_BYTES_MAX).contains(&name.len()) {
            return Err(Error::invalid(format!(
                "the name of a reader has 1 to {NAME_BYTES_MAX} bytes; choose another"
            )));
        }
        let state = watch::Sender::new(v1::ReadRequest { name, ..first });
        let (offered, candidate) = watch::channel(None);
        let (shared, leaving) = (client.state().clone(), (state.clone(), candidate.clone()));
        let hook = shared.shutdown.on(Step::Deregister, move || leave(leaving.0, leaving.1));
        let following =
            shared.shutdown.until_closed(ReaderTask { client, state: state.clone(), offered, until: None }.run());
        let task = tasks::spawn(&shared.runtime, Task::Reader, async move { drop(following.await) });
        Ok(Reader { state, candidate, refusals: watch::Sender::default(), _task: task, _hook: hook })
    }
}

impl Reader {
    /// The name in `quorate readers`.
    pub fn name(&self) -> String {
        self.state.borrow().name.clone()
    }

    /// Reports the verdict on the keys at a revision. A fault must not quote values.
    pub fn report(&self, revision: Revision, fault: Option<&str>) {
        self.state.send_modify(|state| match fault {
            None => (state.revision, state.refused_revision, state.fault) = (revision.get(), 0, String::new()),
            Some(fault) => (state.refused_revision, state.fault) = (revision.get(), text_of(fault)),
        });
    }

    /// Reports that the program has a candidate, or why it has refused it. `None`: it has dropped the last one.
    pub fn report_candidate(&self, candidate: Option<&Candidate>, fault: Option<&str>) {
        let id = candidate.map_or(0, |it| it.id);
        self.state.send_if_modified(|state| {
            let fault = self.refusal_of(id).or_else(|| fault.map(text_of)).unwrap_or_default();
            let is_news = (state.candidate_id, &state.candidate_fault) != (id, &fault);
            (state.candidate_id, state.candidate_fault) = (id, fault);
            is_news
        });
    }

    /// Refuses the candidate that was last reported as accepted, if there is one. No later report accepts it again.
    /// The reason must not quote values.
    pub fn refuse(&self, reason: &str) {
        let accepted = Some(self.state.borrow()).filter(|it| it.candidate_fault.is_empty()).map(|it| it.candidate_id);
        self.refuse_id(accepted.unwrap_or_default(), reason);
    }

    /// Follows the candidate. With `None`, the program must return to the keys of the cluster.
    pub fn candidate(&self) -> watch::Receiver<Option<Candidate>> {
        self.candidate.clone()
    }

    pub(crate) fn refuse_id(&self, id: u64, reason: &str) {
        // The lock of the state orders a refusal and a concurrent report.
        self.state.send_if_modified(|state| {
            let is_news = id != 0 && self.refusal_of(id).is_none();
            if is_news {
                (state.candidate_id, state.candidate_fault) = (id, text_of(reason));
                self.refusals.send_modify(|refusals| {
                    refusals.push_front((id, text_of(reason)));
                    refusals.truncate(REFUSALS_MAX);
                });
            }
            is_news
        });
    }

    pub(crate) fn refusal_of(&self, id: u64) -> Option<String> {
        self.refusals.borrow().iter().find(|(refused, _)| *refused == id).map(|(_, reason)| reason.clone())
    }
}

/// Shortens a name. Its end has the id of the process.
fn end_of(name: &str) -> String {
    name[name.ceil_char_boundary(name.len().saturating_sub(NAME_BYTES_MAX))..].to_owned()
}

fn cut(text: &str, bytes: usize) -> String {
    text[..text.floor_char_boundary(bytes)].to_owned()
}

fn text_of(fault: &str) -> String {
    cut(if fault.is_empty() { "refused" } else { fault }, FAULT_BYTES_MAX)
}

fn has_refused(state: &v1::ReadRequest) -> bool {
    !state.candidate_fault.is_empty()
}

/// Tells a rollout how this reader ends, and waits for the end of the task.
async fn leave(state: watch::Sender<v1::ReadRequest>, mut candidate: watch::Receiver<Option<Candidate>>) {
    if candidate.borrow().is_some() {
        state.send_modify(|state| state.leaving = true);
        let within = if has_refused(&state.borrow()) { REFUSE_WITHIN } else { LEAVE_WITHIN };
        let _ = timeout(within, async { while candidate.changed().await.is_ok() {} }).await;
    }
}

struct ReaderTask {
    client: Client,
    state: watch::Sender<v1::ReadRequest>,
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
            let owes_refusal = ended.is_err() && has_refused(&self.state.borrow());
            if self.state.borrow().leaving && !owes_refusal {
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
        let mut reports = self.state.subscribe();
        reports.mark_changed();
        let reports = futures::stream::unfold(Some(reports), |reports| async move {
            let mut reports = reports?;
            reports.changed().await.ok()?;
            let mut report = reports.borrow_and_update().clone();
            // The member answers a half-close with the end of the stream, which confirms the refusal.
            let is_last = report.leaving && has_refused(&report);
            report.leaving &= !is_last;
            Some((report, (!is_last).then_some(reports)))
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
        if id != 0 {
            self.state.send_modify(|state| state.pulse += 1);
        }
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
