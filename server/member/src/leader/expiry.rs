//! Ends leases whose time is over.
//!
//! Invariants:
//! - A lease never ends early. Its end is proposed only when its clock says so, and only after the lateness of this
//!   task was added to all clocks.
//! - Time without a quorum does not count, because no renewal can succeed in it. A lease ends only after a quorum round
//!   that began after its deadline.
//! - No lease is immortal. The end of a due lease is proposed until it is applied or the term is over.
//!   The tick in which a quorum has answered always counts, so a quorum that comes and goes stops no clock for good.

use std::time::Duration;

use quorate_base::error::Happened;
use quorate_proto::LeaseId;
use quorate_state::command::{Command, LeaseEnd};
use quorate_state::flaw::Flaw;
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

use super::lessor::Lessor;
use super::quorum::Quorum;

/// The number of leases that one command ends.
const BATCH_MAX: usize = 64;
/// The task looks at the clock at least this often, to notice a pause of the process.
const TICK_MAX: Duration = Duration::from_millis(250);
/// A shorter delay is normal scheduling.
const LATE_MIN: Duration = Duration::from_millis(20);
/// A delay of this length is a pause of the process, and is logged. A busy machine delays a task by less.
const PAUSE_MIN: Duration = Duration::from_secs(1);
const PROPOSE_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// Runs until the future is dropped, at the end of the term.
pub async fn run(lessor: &Lessor, quorum: &dyn Quorum, term: u64) {
    let now = Instant::now();
    let mut pulse = Pulse {
        lessor,
        quorum,
        expected: now,
        last_beat: now,
        contact: None,
        silent_since: now,
        excused: Duration::ZERO,
    };
    loop {
        pulse.until_due().await;
        let began = Instant::now();
        if lessor.clocks().next_due().is_none_or(|due| due > began) {
            continue;
        }
        if !Flaw::OutageCounts.is_planted()
            && pulse.during(quorum.confirm(term, began + PROPOSE_TIMEOUT)).await.is_err()
        {
            pulse.during(sleep(RETRY_PAUSE)).await;
            continue;
        }
        loop {
            let due = lessor.clocks().take_due(began, BATCH_MAX);
            if due.is_empty() {
                break;
            }
            end_all(&mut pulse, quorum, term, due).await;
        }
    }
}

/// Adds the time in which no renewal could succeed to all leases. Either the quorum was silent, or this task ran later
/// than planned: keep-alives that arrived meanwhile may not have been read yet.
struct Pulse<'a> {
    lessor: &'a Lessor,
    quorum: &'a dyn Quorum,
    expected: Instant,
    last_beat: Instant,
    /// The contact with the quorum at the last beat. Only its changes count, because on a slow link it is always old.
    contact: Option<Instant>,
    silent_since: Instant,
    /// The time that the leases have got since `silent_since`.
    excused: Duration,
}

impl Pulse<'_> {
    /// Waits until a lease may be due.
    async fn until_due(&mut self) {
        let now = Instant::now();
        let due = self.lessor.clocks().next_due().unwrap_or(now + TICK_MAX);
        self.expected = due.clamp(now, now + TICK_MAX);
        tokio::select! {
            biased;
            () = sleep_until(self.expected) => {}
            () = self.lessor.sooner.notified() => {}
        }
        self.beat();
    }

    /// Waits for `future`, and looks at the clock at least once in [`TICK_MAX`].
    async fn during<T>(&mut self, future: impl Future<Output = T>) -> T {
        let mut future = std::pin::pin!(future);
        loop {
            self.expected = Instant::now() + TICK_MAX;
            let done = timeout_at(self.expected, &mut future).await;
            self.beat();
            if let Ok(done) = done {
                return done;
            }
        }
    }

    fn beat(&mut self) {
        let (now, contact) = (Instant::now(), self.quorum.contact());
        let late = now - self.expected;
        if late >= PAUSE_MIN {
            tracing::info!(late_ms = late.as_millis(), "this process was paused; leases get that much longer");
        }
        let mut lost = if late >= LATE_MIN { late } else { Duration::ZERO };
        let silence = now - self.silent_since;
        if contact != self.contact {
            self.silent_since = contact.map_or(now, |contact| contact.max(self.last_beat));
            (self.contact, self.excused) = (contact, Duration::ZERO);
        } else if silence >= self.quorum.silence_max() && !Flaw::OutageCounts.is_planted() {
            lost = lost.max(silence.saturating_sub(self.excused));
        }
        self.excused = (self.excused + lost).min(now - self.silent_since);
        self.last_beat = now;
        self.lessor.clocks().ran_late(lost);
    }
}

/// Proposes the end of these leases until its outcome is known. While it may have happened, keep-alives are refused.
async fn end_all(pulse: &mut Pulse<'_>, quorum: &dyn Quorum, term: u64, leases: Vec<LeaseId>) {
    let mut may_have_ended = false;
    loop {
        let command = Command::LeaseRevoke { leases: leases.clone(), cause: LeaseEnd::Expired };
        match pulse.during(quorum.submit(term, command, Instant::now() + PROPOSE_TIMEOUT)).await {
            Ok(_) => return,
            Err(error) => {
                tracing::warn!(%error, leases = leases.len(), "expiry of leases was not proposed; it will be again");
                pulse.during(sleep(RETRY_PAUSE)).await;
                may_have_ended |= error.happened() != Happened::No;
                if !may_have_ended {
                    pulse.lessor.clocks().not_expired(&leases);
                    return;
                }
            }
        }
    }
}
