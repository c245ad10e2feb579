//! One instance in the balancer: its transport, and the results of its calls.
//!
//! Invariants:
//! - Each ticket reports at most one success and one failure, and frees its place when dropped.
//! - A call in flight keeps its transport alive, even if the instance is removed meanwhile.
//! - The log gets one line when a breaker opens, and one when it closes.

use std::sync::Arc;

use parking_lot::Mutex;
use tokio::time::Instant;

use super::InstanceStatus;
use super::breaker::{Breaker, Failure, Role};
use super::ejection::Record;
use super::load::Load;
use super::picker::Cost;
use super::policy::BalancePolicy;
use crate::discovery::instance::Instance;

pub(super) struct Backend<S> {
    pub(super) transport: S,
    pub(super) stats: Mutex<InstanceStats>,
    policy: Arc<BalancePolicy>,
    /// `SERVICE/ID` and the address, for the log. A fixed transport has neither.
    name: String,
    authority: String,
}

pub(super) struct InstanceStats {
    pub(super) breaker: Breaker,
    pub(super) load: Load,
    pub(super) record: Record,
}

impl<S> Backend<S> {
    pub(super) fn new(transport: S, instance: &Instance, policy: Arc<BalancePolicy>, now: Instant) -> Self {
        let stats = InstanceStats { breaker: Breaker::new(now), load: Load::default(), record: Record::default() };
        let name = if instance.id.is_empty() { String::new() } else { format!("{}/{}", instance.service, instance.id) };
        Self { transport, stats: Mutex::new(stats), policy, name, authority: instance.authority() }
    }

    /// Records the outcome of a call. `cause` is logged if the breaker opens.
    fn record(&self, cause: &str, change: impl FnOnce(&mut InstanceStats)) {
        let mut stats = self.stats.lock();
        let was_closed = stats.breaker.is_closed();
        change(&mut stats);
        match (was_closed, stats.breaker.is_closed()) {
            (true, false) if self.name.is_empty() => tracing::warn!("stopped calling a fixed transport: {cause}"),
            (false, true) if self.name.is_empty() => tracing::warn!("calling a fixed transport again"),
            (true, false) => {
                tracing::warn!("stopped calling the instance {} at {}: {cause}", self.name, self.authority);
            }
            (false, true) => tracing::warn!("calling the instance {} again", self.name),
            _ => {}
        }
    }

    pub(super) fn is_usable(&self, now: Instant) -> bool {
        self.stats.lock().is_usable(now)
    }

    pub(super) fn cost(&self, now: Instant, weight: u32) -> Cost {
        let stats = self.stats.lock();
        Cost { in_flight: stats.load.in_flight, latency: stats.load.latency(now), weight }
    }

    pub(super) fn status(&self, instance: &Instance, now: Instant) -> InstanceStatus {
        let stats = self.stats.lock();
        InstanceStatus {
            instance: instance.clone(),
            breaker: stats.breaker.state(now),
            ejected: stats.record.is_ejected(now),
            in_flight: stats.load.in_flight,
            latency: stats.load.latency(now),
        }
    }

    /// Starts a call; `None` if the instance is not usable now.
    pub(super) fn begin(self: &Arc<Self>, now: Instant) -> Option<Ticket<S>> {
        let mut stats = self.stats.lock();
        if !stats.is_usable(now) {
            return None;
        }
        let role = stats.breaker.begin(now, &self.policy);
        stats.load.begin();
        Some(Ticket { backend: self.clone(), began: now, role, reported: false })
    }

    /// Starts a call although the instance is not usable, because none is.
    pub(super) fn begin_anyway(self: &Arc<Self>, now: Instant) -> Ticket<S> {
        self.stats.lock().load.begin();
        Ticket { backend: self.clone(), began: now, role: Role::Anyway, reported: false }
    }

    /// Takes the outcome of a call that the caller has made itself. One failure opens the breaker.
    pub(super) fn report(&self, has_succeeded: bool, now: Instant) {
        self.record("the program has reported a failure", |stats| {
            if has_succeeded {
                (stats.breaker, stats.record) = (Breaker::new(now), Record::default());
                return;
            }
            if stats.breaker.allows(now) {
                stats.breaker.begin(now, &self.policy);
            }
            stats.breaker.failed(Failure::Refused, now, Role::Probe, &self.policy, rand::random_range(0.0..1.0));
        });
    }
}

impl InstanceStats {
    fn is_usable(&self, now: Instant) -> bool {
        self.breaker.allows(now) && !self.record.is_ejected(now)
    }
}

/// A call in flight.
pub(super) struct Ticket<S> {
    pub(super) backend: Arc<Backend<S>>,
    began: Instant,
    role: Role,
    reported: bool,
}

impl<S> Ticket<S> {
    /// The caller makes the call itself. A trial stays open until it is reported, or until it expires.
    pub(super) fn hand_over(mut self) {
        self.reported = true;
    }

    /// The response has started.
    pub(super) fn answered(&self, now: Instant) {
        self.backend.stats.lock().load.measured(now.saturating_duration_since(self.began), now);
    }

    pub(super) fn succeeded(&mut self, now: Instant) {
        if std::mem::replace(&mut self.reported, true) {
            return;
        }
        self.backend.record("", |stats| {
            stats.breaker.succeeded(now, self.role, &self.backend.policy);
            stats.record.count(false);
        });
    }

    pub(super) fn failed(&mut self, how: Failure, now: Instant) {
        self.reported = true;
        let chance = rand::random_range(0.0..1.0);
        let cause = if how == Failure::Refused { "no connection opens" } else { "too many calls fail" };
        self.backend.record(cause, |stats| {
            stats.breaker.failed(how, now, self.role, &self.backend.policy, chance);
            stats.record.count(true);
        });
    }
}

impl<S> Drop for Ticket<S> {
    fn drop(&mut self) {
        let now = Instant::now();
        let mut stats = self.backend.stats.lock();
        stats.load.end();
        if !self.reported {
            // The caller dropped the call before an answer, so only its waiting time is known.
            stats.load.measured(now.saturating_duration_since(self.began), now);
            stats.breaker.dropped(now, self.role);
        }
    }
}
