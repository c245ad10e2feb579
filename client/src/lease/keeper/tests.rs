//! The schedule of renewals in simulated time. The test plays the member, and cuts the stream after each message.
//!
//! Invariants:
//! - A lock stays taken for its delay after its holder has seen the loss.

use tokio::sync::SetOnce;

use super::*;
use crate::lease::clock::SIMULATED;

const SESSION: i64 = 1;
const DELAY: i64 = 2;
const TTL: Duration = Duration::from_secs(9);
const STEP: Duration = Duration::from_millis(50);

/// How the holder gets its time to stop.
#[derive(Debug, Clone, Copy)]
enum Protection {
    LockDelay,
    Grace,
}

/// What happens to the keep-alives from a certain one on.
#[derive(Debug, Clone, Copy)]
enum Fault {
    Cut,
    AnswersLost,
    /// Only the keep-alives of the session arrive.
    DelayLost,
}

/// A session with one hold, and the member's clocks of its leases.
struct Holder {
    task: KeeperTask,
    sent: mpsc::Receiver<Renewal>,
    session: Arc<LeaseState>,
    hold_lost: Arc<SetOnce<Lost>>,
    /// The time to live and the end of each lease.
    leases: HashMap<i64, (Duration, BootInstant)>,
}

impl Holder {
    fn new(protection: Protection, delay: Duration) -> Self {
        let now = BootInstant::now();
        SIMULATED.set(Some(now));
        let (grace, ttls) = match protection {
            Protection::LockDelay => (Duration::ZERO, vec![(SESSION, TTL), (DELAY, TTL + delay)]),
            Protection::Grace => (delay, vec![(SESSION, TTL + delay)]),
        };
        let session = Arc::new(LeaseState::new(LeaseId::new(SESSION).unwrap(), TTL, grace, now));
        let hold_lost = Arc::default();
        if matches!(protection, Protection::LockDelay) {
            session.add_delay(LeaseId::new(DELAY).unwrap(), &hold_lost);
        }
        // Without a client, the task opens no second stream.
        let mut task = KeeperTask::new(Weak::new(), mpsc::unbounded_channel().1, false);
        let (requests, sent) = mpsc::channel(QUEUE);
        task.requests = Some(requests);
        task.add(Arc::downgrade(&session), now);
        let leases = ttls.into_iter().map(|(id, ttl)| (id, (ttl, now.after(ttl)))).collect();
        Self { task, sent, session, hold_lost, leases }
    }

    /// Lets one step pass. Returns the leases for which a keep-alive was sent.
    async fn step(&mut self) -> Vec<i64> {
        SIMULATED.set(Some(BootInstant::now().after(STEP)));
        tokio::time::advance(STEP).await;
        self.task.check_due().await;
        self.sent.try_recv().unwrap_or_default().iter().map(|request| request.lease_id).collect()
    }

    fn receive(&mut self, lease_id: i64, is_answered: bool) {
        let (ttl, end) = self.leases.get_mut(&lease_id).unwrap();
        *end = BootInstant::now().after(*ttl);
        if is_answered {
            let ttl_ms = ttl.as_millis().try_into().unwrap();
            self.task.answered(&v1::KeepAliveResponse { lease_id, ttl_ms, ..Default::default() });
        }
    }
}

async fn check_fault(protection: Protection, delay: Duration, fault: Fault, healthy_messages: usize) {
    let case = format!("{protection:?} of {delay:?}, {fault:?} after {healthy_messages} messages");
    let mut holder = Holder::new(protection, delay);
    let (began, mut messages) = (BootInstant::now(), 0);
    while holder.session.lost().is_none() {
        assert!(began.elapsed() < TTL * 10, "the holder sees no loss: {case}");
        for lease in holder.step().await {
            messages += 1;
            match fault {
                _ if messages <= healthy_messages => holder.receive(lease, true),
                Fault::AnswersLost => holder.receive(lease, false),
                Fault::DelayLost if lease == SESSION => holder.receive(lease, true),
                Fault::Cut | Fault::DelayLost => {}
            }
        }
    }
    assert!(messages > healthy_messages, "the session was lost before the fault: {case}");
    let free = holder.leases.values().map(|(_, end)| *end).max().unwrap();
    assert!(free.left() > delay, "the lock is free {:?} after the loss: {case}", free.left());
    if matches!((protection, fault), (Protection::LockDelay, Fault::Cut | Fault::AnswersLost)) {
        assert!(free >= holder.leases[&SESSION].1.after(delay), "the delay began before the session ended: {case}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_holder_has_its_whole_delay_wherever_its_renewals_are_cut() {
    for delay in [TTL / 10, TTL / 2, TTL, TTL * 5] {
        for healthy_messages in 0..12 {
            for fault in [Fault::Cut, Fault::AnswersLost] {
                check_fault(Protection::LockDelay, delay, fault, healthy_messages).await;
                check_fault(Protection::Grace, delay, fault, healthy_messages).await;
            }
            check_fault(Protection::LockDelay, delay, Fault::DelayLost, healthy_messages).await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_delay_is_renewed_at_the_pace_of_its_session_until_the_hold_is_lost() {
    let mut holder = Holder::new(Protection::LockDelay, TTL);
    let (began, mut seen) = (BootInstant::now(), Vec::new());
    while began.elapsed() < TTL + TTL / 6 {
        if began.elapsed() == TTL * 5 / 6 {
            holder.hold_lost.set(Lost::Taken).unwrap();
        }
        for lease in holder.step().await {
            seen.push((began.elapsed().as_secs(), lease));
            holder.receive(lease, true);
        }
    }
    assert_eq!(seen, [(3, DELAY), (3, SESSION), (6, DELAY), (6, SESSION), (9, SESSION)]);
}
