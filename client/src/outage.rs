//! Decides whether the cluster is reachable, and logs each change once.
//!
//! A failed call or stream only raises a suspicion. A probe then asks for a quorum until one answers.
//!
//! Invariants:
//! - The probe runs from the first failure until an answer shows a quorum, so also an idle client notices the recovery.
//! - The state changes under the lock of the probe. A probe that was ended cannot change it.

use std::fmt;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use quorate_proto::v1;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout_at};

use crate::call::{Call as _, TIMED_OUT};
use crate::client::{Client, ClientState};
use crate::error::{Error, Happened, Reason, Result};
use crate::member_stream::OPEN_WITHIN;
use crate::tasks::{self, Task, TaskGuard};

/// Shorter failures are no outage: a failover or an election takes less time.
const INTERRUPTED_AFTER: Duration = Duration::from_secs(3);
/// The probe waits this long, because most failures end earlier.
const PROBE_AFTER: Duration = Duration::from_secs(1);
/// The mean pause between two requests of the probe.
const PROBE_PAUSE: Duration = Duration::from_millis(400);

/// Whether a client reaches a quorum of its cluster; from [`Client::connection_state`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum ConnectionState {
    /// The client knows of no outage. The loss of one member does not change this.
    #[default]
    Connected,
    /// No quorum has answered for 3 s, or since the start. The client keeps trying.
    Interrupted,
}

impl fmt::Display for ConnectionState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Connected => "connected",
            Self::Interrupted => "interrupted",
        })
    }
}

impl Client {
    /// Whether the cluster is reachable. A client notices an outage when a call, a watch or a renewal fails.
    pub fn connection_state(&self) -> ConnectionState {
        *self.state().endpoints.outage.state.borrow()
    }

    /// Follows the changes of [`Client::connection_state`]. The client also logs each one as a warning.
    pub fn connection_states(&self) -> watch::Receiver<ConnectionState> {
        self.state().endpoints.outage.state.subscribe()
    }

    /// Waits until a member has answered. A client with copies also starts during an outage.
    pub(crate) async fn first_contact(&self) -> Result<()> {
        match self.status().await {
            Err(error) if error.is_outage() && self.state().copies.get().is_some() => {
                self.state().endpoints.outage.confirm();
                Ok(())
            }
            status => status.map(drop),
        }
    }
}

/// The knowledge of one client about an outage of its cluster.
#[derive(Default)]
pub(crate) struct Outage {
    client: OnceLock<Weak<ClientState>>,
    state: watch::Sender<ConnectionState>,
    probe: Mutex<Option<RunningProbe>>,
}

struct RunningProbe {
    _task: TaskGuard,
    began: Instant,
    /// The latest failure.
    cause: Error,
}

impl Outage {
    pub(crate) fn attach(&self, client: &Arc<ClientState>) {
        self.client.get_or_init(|| Arc::downgrade(client));
    }

    /// An attempt has failed. Starts the probe if the cause may be an outage.
    pub(crate) fn suspect(&self, error: &Error) {
        let Some(client) = self.client.get().and_then(Weak::upgrade).filter(|_| error.is_outage()) else { return };
        let mut running = self.probe.lock();
        if let Some(RunningProbe { cause, .. }) = &mut *running {
            cause.clone_from(error);
            return;
        }
        let task = tasks::spawn_until_closed(&client, Task::OutageProbe, probe(Arc::downgrade(&client)));
        *running = Some(RunningProbe { _task: task, began: Instant::now(), cause: error.clone() });
    }

    /// The time since the first failure. Zero once a quorum has answered.
    pub(crate) fn age(&self) -> Duration {
        self.probe.lock().as_ref().map_or(Duration::ZERO, |probe| probe.began.elapsed())
    }

    /// Turns the suspicion into an outage, unless a quorum has answered since.
    fn confirm(&self) {
        if let Some(RunningProbe { cause, .. }) = &*self.probe.lock()
            && self.change_to(ConnectionState::Interrupted)
        {
            tracing::warn!("the Quorate cluster is unreachable: {cause}");
        }
    }

    /// An answer has shown a quorum.
    pub(crate) fn end(&self) {
        let mut running = self.probe.lock();
        if running.take().is_some() && self.change_to(ConnectionState::Connected) {
            tracing::warn!("the Quorate cluster is reachable again");
        }
    }

    /// Runs the first read of a handle. With a copy to fall back on, a known outage fails it at once.
    pub(crate) async fn load<T>(&self, has_copy: bool, read: impl Future<Output = Result<T>>) -> Result<T> {
        tokio::select! {
            biased;
            cause = self.confirmed(), if has_copy => Err(cause),
            read = read => read,
        }
    }

    /// Waits for an outage, and returns its cause.
    async fn confirmed(&self) -> Error {
        let mut state = self.state.subscribe();
        loop {
            // The sender is a field of `self`, so this cannot fail.
            drop(state.wait_for(|state| *state == ConnectionState::Interrupted).await);
            if let Some(RunningProbe { cause, .. }) = &*self.probe.lock() {
                return cause.clone().with_outcome(Happened::No, None);
            }
        }
    }

    fn change_to(&self, new: ConnectionState) -> bool {
        self.state.send_if_modified(|state| std::mem::replace(state, new) != new)
    }
}

/// Repeats a linearizable read. [`Outage::end`] ends this task.
async fn probe(client: Weak<ClientState>) {
    let mut failures = 0_u32;
    sleep(PROBE_AFTER).await;
    loop {
        let Some(shared) = client.upgrade() else { return };
        let within = shared.endpoints.patience().min(shared.endpoints.outage.age() / 2).max(OPEN_WITHIN);
        let (endpoint, until) = (shared.endpoints.pick(), Instant::now() + within);
        drop(shared);
        let answer = timeout_at(until, v1::MemberListRequest::default().send(endpoint.clone(), until, false)).await;
        let answer = answer.unwrap_or_else(|_| Err(Error::unreachable(&endpoint.address, TIMED_OUT, Happened::No)));
        let Some(shared) = client.upgrade() else { return };
        let outage = &shared.endpoints.outage;
        shared.saw_cluster(answer.as_ref().map_or(0, v1::MemberListRequest::cluster_id));
        let Err(error) = answer else { return outage.end() };
        shared.endpoints.failed(&endpoint, &error);
        let is_confirmed = *outage.state.borrow() == ConnectionState::Interrupted;
        // A refusal begins no outage. It ends none either, because a lone member also refuses credentials.
        if !error.is_outage() && !is_confirmed {
            return outage.end();
        }
        failures = failures.saturating_add(1);
        // One failure may be that of a single silent member, or follow a pause of this process.
        if failures > 1 && outage.age() >= INTERRUPTED_AFTER {
            outage.confirm();
        }
        let spread = if is_confirmed { shared.endpoints.spread_after(failures) } else { Duration::ZERO };
        drop(shared);
        sleep(PROBE_PAUSE.mul_f64(rand::random_range(0.5..1.5)).max(spread)).await;
    }
}

impl Error {
    /// Whether a member was unavailable. Faults of TLS, credentials, rights and rates are no outage.
    pub(crate) fn is_outage(&self) -> bool {
        match self {
            Self::Unreachable { .. } => true,
            Self::Deadline { last, .. } => last.as_deref().is_none_or(Self::is_outage),
            _ => matches!(
                self.reason(),
                Some(Reason::NoQuorum | Reason::Deadline | Reason::ShuttingDown | Reason::MemberFailed)
            ),
        }
    }
}
