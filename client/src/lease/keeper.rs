//! Keeps all leases of a client alive, with one task and one stream.
//!
//! Invariants:
//! - A keep-alive is sent after a third of the time to live, counted from when the last confirmed keep-alive was sent.
//!   The client of a fleet sends it up to one [`FLEET_TICK`] earlier, and never later.
//! - Each lease has at most one unanswered keep-alive, so an answer belongs to the recorded send time. A new stream
//!   starts without unanswered ones.
//! - A lease without a guard, or one that counts as lost, is no longer renewed.
//! - The leases of a session's lock delays are renewed just before the session, on the same stream. So they outlast it by
//!   their delays, wherever the stream is cut. The session's keep-alive counts only if theirs were answered too.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::sync::{Arc, OnceLock, Weak};
use std::time::{Duration, UNIX_EPOCH};

use futures::StreamExt as _;
use futures::future::{BoxFuture, OptionFuture};
use quorate_proto::{LeaseId, v1};
use tokio::sync::mpsc;
use tokio::time::Instant;
use tokio_stream::wrappers::ReceiverStream;

use super::clock::BootInstant;
use super::guard::LeaseState;
use crate::call::{Call, Safety};
use crate::client::{Client, ClientState};
use crate::endpoints::Endpoint;
use crate::error::{Error, Happened, Lost, Reason, Result};
use crate::member_stream::{MemberStream, OPEN_WITHIN};
use crate::tasks::{self, Task, TaskGuard};

/// The number of renewals that may wait to be written to the stream.
const QUEUE: usize = 1024;
/// Fewer leases are not worth a sweep.
const SWEEP_MIN: usize = 64;
/// The longest pause between attempts. It is short because leases expire meanwhile.
const PAUSE_MAX: Duration = Duration::from_millis(100);
/// The clients of a fleet renew at multiples of this time on the wall clock. Their keep-alives then arrive together, and
/// share quorum rounds, which are most of their cost. A longer tick saves little more, and its bursts delay other calls.
const FLEET_TICK: Duration = Duration::from_millis(100);

/// A lease to keep alive, and the time at which the request that granted or renewed it was sent.
type NewLease = (Weak<LeaseState>, BootInstant);

/// The keep-alives of one renewal: those of a session's lock delays, and then that of the session.
type Renewal = Vec<v1::KeepAliveRequest>;

/// The client's handle of the keeper task. The task starts with the first lease.
#[derive(Default)]
pub(crate) struct Keeper(OnceLock<(mpsc::UnboundedSender<NewLease>, TaskGuard)>);

impl Keeper {
    /// Keeps a lease alive while its guard exists. The request that granted or renewed it was sent at `sent`.
    pub(super) fn keep(&self, shared: &Arc<ClientState>, state: &Arc<LeaseState>, sent: BootInstant) {
        let (leases, _) = self.0.get_or_init(|| {
            let (leases, queue) = mpsc::unbounded_channel();
            let task = KeeperTask::new(Arc::downgrade(shared), queue, !shared.config.spread.is_zero());
            (leases, tasks::spawn_until_closed(shared, Task::LeaseKeeper, task.run()))
        });
        // The task ends only with the client or its runtime.
        let _ = leases.send((Arc::downgrade(state), sent));
    }
}

/// Revokes the lease of a dropped guard, in the background.
pub(crate) fn revoke_later(client: Client, id: LeaseId) {
    let state = client.state().clone();
    tasks::spawn_cleanup(&state, Task::LeaseRevoke, async move {
        if let Err(error) = client.lease_revoke(id).await {
            tracing::debug!(lease = %id, %error, "a dropped lease was not revoked; it will expire");
        }
    });
}

struct KeeperTask {
    shared: Weak<ClientState>,
    queue: mpsc::UnboundedReceiver<NewLease>,
    entries: HashMap<LeaseId, KeptLease>,
    /// The next check of each lease, in order of time.
    schedule: BTreeSet<(Instant, LeaseId)>,
    /// The number of entries at which those without a guard are removed.
    sweep_at: usize,
    stream: MemberStream<v1::KeepAliveResponse>,
    /// The sender of the open stream.
    requests: Option<mpsc::Sender<Renewal>>,
    /// The leases of lock delays whose keep-alives are unanswered on the open stream.
    unanswered_delays: HashSet<LeaseId>,
    is_in_fleet: bool,
}

struct KeptLease {
    guarded: Vec<Weak<LeaseState>>,
    ttl: Duration,
    at: Instant,
    /// The send time of the unanswered keep-alive.
    unanswered: Option<BootInstant>,
    /// The leases of the lock delays that were renewed with the last keep-alive.
    delays: BTreeSet<LeaseId>,
}

impl KeptLease {
    /// The longest wait for an answer or a new stream before another member is asked.
    fn patience(&self) -> Duration {
        (self.ttl / 4).min(OPEN_WITHIN)
    }

    fn states(&self) -> impl Iterator<Item = Arc<LeaseState>> {
        self.guarded.iter().filter_map(Weak::upgrade)
    }
}

impl KeeperTask {
    fn new(shared: Weak<ClientState>, queue: mpsc::UnboundedReceiver<NewLease>, is_in_fleet: bool) -> Self {
        Self {
            shared,
            queue,
            entries: HashMap::new(),
            schedule: BTreeSet::new(),
            sweep_at: SWEEP_MIN,
            stream: MemberStream::new("the keep-alive stream", PAUSE_MAX),
            requests: None,
            unanswered_delays: HashSet::new(),
            is_in_fleet,
        }
    }

    async fn run(mut self) {
        loop {
            let next = self.schedule.first().map(|(at, _)| *at);
            let due = OptionFuture::from(next.map(tokio::time::sleep_until));
            tokio::select! {
                lease = self.queue.recv() => match lease {
                    Some((lease, sent)) => self.add(lease, sent),
                    None => return,
                },
                answer = self.stream.next() => match answer {
                    Ok(answer) => self.answered(&answer),
                    Err(error) => self.failed(&error),
                },
                Some(()) = due => self.check_due().await,
            }
        }
    }

    fn add(&mut self, state: Weak<LeaseState>, sent: BootInstant) {
        let Some(lease) = state.upgrade() else { return };
        let (id, ttl) = (lease.id, lease.ttl());
        if let Some(entry) = self.entries.get_mut(&id) {
            entry.guarded.push(state);
            return;
        }
        let at = next_renewal(ttl, sent, self.is_in_fleet);
        self.entries.insert(id, KeptLease { guarded: vec![state], ttl, at, unanswered: None, delays: BTreeSet::new() });
        self.schedule.insert((at, id));
        if self.entries.len() >= self.sweep_at {
            self.sweep();
        }
    }

    /// Forgets released leases. Their next check would do that too, but may be days away.
    fn sweep(&mut self) {
        self.entries.retain(|_, entry| entry.unanswered.is_some() || entry.states().next().is_some());
        self.schedule.retain(|(_, id)| self.entries.contains_key(id));
        self.sweep_at = SWEEP_MIN.max(2 * self.entries.len());
    }

    /// Checks all leases that are due.
    async fn check_due(&mut self) {
        let now = Instant::now();
        let mut wanted = Vec::new();
        let mut overdue = false;
        while let Some((_, id)) = self.schedule.first().copied().filter(|(at, _)| *at <= now) {
            self.schedule.pop_first();
            let Some(entry) = self.entries.get_mut(&id) else { continue };
            entry.guarded.retain(|state| state.upgrade().is_some_and(|state| state.lost().is_none()));
            if entry.guarded.is_empty() {
                self.entries.remove(&id);
                continue;
            }
            overdue |= entry.unanswered.is_some();
            wanted.push(id);
        }
        if overdue {
            self.failed(&self.stream.unserved());
        }
        if !wanted.is_empty() {
            self.send(wanted).await;
        }
    }

    /// Sends keep-alives, and opens a stream if there is none.
    async fn send(&mut self, leases: Vec<LeaseId>) {
        let mut new_queue = None;
        let new_requests = || {
            let (requests, queue) = mpsc::channel(QUEUE);
            new_queue = Some(queue);
            requests
        };
        let requests = self.requests.get_or_insert_with(new_requests).clone();
        let patience = leases.iter().filter_map(|id| self.entries.get(id)).map(KeptLease::patience).min();
        for id in leases {
            let Some(entry) = self.entries.get_mut(&id) else { continue };
            // The clock is read first. A delay that is added later gets a later keep-alive from its new hold.
            let now = BootInstant::now();
            entry.delays = entry.states().flat_map(|state| state.delays()).collect();
            let renewal = entry.delays.iter().chain([&id]).map(|id| v1::KeepAliveRequest { lease_id: id.get() });
            let sent = requests.try_send(renewal.collect()).is_ok();
            entry.unanswered = sent.then_some(now);
            if sent {
                self.unanswered_delays.extend(&entry.delays);
            }
            // A keep-alive that found the queue full is tried again soon.
            let again = if sent { entry.patience() } else { PAUSE_MAX };
            self.schedule_check(id, Instant::now() + again);
        }
        // Without a client, this task is about to end.
        let (Some(queue), Some(shared)) = (new_queue, self.shared.upgrade()) else { return };
        let requests = ReceiverStream::new(queue).flat_map(futures::stream::iter);
        let keep_alive = |endpoint: Arc<Endpoint>| async move { endpoint.lease().keep_alive(requests).await };
        let opened = self.stream.open(&shared.endpoints, patience.unwrap_or(OPEN_WITHIN), keep_alive).await;
        if let Err(error) = opened {
            self.failed(&error);
        }
    }

    fn answered(&mut self, answer: &v1::KeepAliveResponse) {
        if let Some(shared) = self.shared.upgrade() {
            self.stream.succeeded(&shared.endpoints);
        }
        let Some(id) = LeaseId::new(answer.lease_id) else { return };
        // A delay that an operator has revoked is no reason to give up the session, so each answer counts.
        if self.unanswered_delays.remove(&id) {
            return;
        }
        let Some(entry) = self.entries.get_mut(&id) else { return };
        if answer.ttl_ms == 0 {
            for state in entry.states() {
                let _ = state.lost.set(Lost::Gone);
            }
            self.entries.remove(&id);
            return;
        }
        // A member answers in order. If an answer is missing, the renewal becomes overdue and is repeated.
        if entry.delays.iter().any(|delay| self.unanswered_delays.contains(delay)) {
            return;
        }
        let Some(sent) = entry.unanswered.take() else { return };
        let granted = Duration::from_millis(answer.ttl_ms);
        entry.states().for_each(|state| state.confirm(sent, granted));
        entry.ttl = entry.states().map(|state| state.ttl()).min().unwrap_or(granted);
        let at = next_renewal(entry.ttl, sent, self.is_in_fleet);
        self.schedule_check(id, at);
    }

    /// Gives up the stream. The next keep-alives go to another endpoint.
    fn failed(&mut self, error: &Error) {
        self.requests = None;
        self.unanswered_delays.clear();
        let Some(shared) = self.shared.upgrade() else { return };
        let at = Instant::now() + self.stream.failed(&shared.endpoints, error);
        let unanswered: Vec<LeaseId> =
            self.entries.iter().filter(|(_, entry)| entry.unanswered.is_some()).map(|(id, _)| *id).collect();
        let refusal = match error.reason() {
            Some(Reason::Unauthenticated) => Some(Lost::Unauthenticated),
            Some(Reason::PermissionDenied) => Some(Lost::PermissionDenied),
            _ => None,
        };
        for id in unanswered {
            if let Some(entry) = self.entries.get_mut(&id) {
                entry.unanswered = None;
                if let Some(refusal) = refusal {
                    entry.states().for_each(|state| *state.unconfirmed.lock() = refusal);
                }
            }
            self.schedule_check(id, at);
        }
    }

    fn schedule_check(&mut self, id: LeaseId, at: Instant) {
        if let Some(entry) = self.entries.get_mut(&id) {
            self.schedule.remove(&(entry.at, id));
            entry.at = at;
            self.schedule.insert((at, id));
        }
    }
}

fn next_renewal(ttl: Duration, sent: BootInstant, is_in_fleet: bool) -> Instant {
    let mut pause = (ttl / 3).saturating_sub(sent.elapsed());
    if is_in_fleet {
        pause = shorten_to_tick(pause, UNIX_EPOCH.elapsed().unwrap_or_default());
    }
    Instant::now() + pause
}

/// Ends a pause at its last tick, if it has one.
pub(super) fn shorten_to_tick(pause: Duration, wall_time: Duration) -> Duration {
    let after_tick = wall_time.saturating_add(pause).as_nanos() % FLEET_TICK.as_nanos();
    pause.checked_sub(Duration::from_nanos(after_tick.try_into().unwrap_or_default())).unwrap_or(pause)
}

/// One keep-alive as a call. Repeating it does no harm.
#[derive(Debug, Clone, Copy)]
pub(super) struct KeepAliveOnce(pub(super) LeaseId);

impl Call for KeepAliveOnce {
    type Answer = Duration;

    fn safety(&self) -> Safety {
        Safety::Read
    }

    fn send(self, endpoint: Arc<Endpoint>, _: Instant, _: bool) -> BoxFuture<'static, Result<Duration>> {
        Box::pin(async move {
            let request = v1::KeepAliveRequest { lease_id: self.0.get() };
            let once = tokio_stream::once(request);
            let mut answers =
                endpoint.lease().keep_alive(once).await.map_err(|status| endpoint.error(&status))?.into_inner();
            match answers.message().await.map_err(|status| endpoint.error(&status))? {
                Some(answer) if answer.ttl_ms > 0 => Ok(Duration::from_millis(answer.ttl_ms)),
                Some(_) => {
                    let message = format!("lease {} does not exist; grant a new one", self.0);
                    Err(Error::refused(Reason::LeaseNotFound, Happened::No, &message, &endpoint.address))
                }
                None => Err(Error::ended("the keep-alive stream", &endpoint.address)),
            }
        })
    }
}

#[cfg(test)]
mod tests;
