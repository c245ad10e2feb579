//! The leader's jobs against a quorum in memory, on paused time.
//!
//! Invariants:
//! - Tests named `leases_…` check the rules of that name in the design.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use parking_lot::Mutex;
use quorate_base::error::{ConsensusError, Happened};
use quorate_consensus::{Committed, LeaseClock as _};
use quorate_proto::{LeaseId, Revision};
use quorate_state::command::Command;
use quorate_state::outcome::{Done, LeaseChange, Outcome};
use quorate_state::view::LeaseRecord;
use tokio::sync::Notify;
use tokio::time::{Instant, advance, sleep};

use super::{Lessor, Quorum, checkpoint, expiry, scrub};

const TERM: u64 = 4;

type StoredLease = (LeaseId, LeaseRecord);

/// Confirms the leader and applies proposed commands to the lessor. Tests can hold both back, or make proposals fail.
#[derive(Default)]
struct FakeQuorum {
    lessor: Arc<Lessor>,
    /// The proposed commands, with their times.
    proposed: Mutex<Vec<(Instant, Command)>>,
    failures: Mutex<Vec<ConsensusError>>,
    hold_confirm: Mutex<Option<Arc<Notify>>>,
    hold_propose: Mutex<Option<Arc<Notify>>>,
    /// The quorum has been silent since then.
    lost_at: Mutex<Option<Instant>>,
}

impl FakeQuorum {
    fn commands(&self) -> Vec<Command> {
        self.proposed.lock().iter().map(|(_, command)| command.clone()).collect()
    }
}

impl Quorum for FakeQuorum {
    fn confirm(&self, _term: u64, _deadline: Instant) -> BoxFuture<'_, Result<(), ConsensusError>> {
        let hold = self.hold_confirm.lock().clone();
        Box::pin(async move {
            if let Some(hold) = hold {
                hold.notified().await;
            }
            let lost = ConsensusError::NoQuorum { reason: "x".into(), happened: Happened::No };
            self.lost_at.lock().map_or(Ok(()), |_| Err(lost))
        })
    }

    fn contact(&self) -> Option<Instant> {
        self.lost_at.lock().or(Some(Instant::now()))
    }

    fn silence_max(&self) -> Duration {
        Duration::from_millis(500)
    }

    fn checkpoint(
        &self,
        term: u64,
        checkpoints: Vec<(LeaseId, Option<u64>)>,
        deadline: Instant,
    ) -> BoxFuture<'_, Result<(), ConsensusError>> {
        Box::pin(async move { self.submit(term, Command::LeaseCheckpoint(checkpoints), deadline).await.map(drop) })
    }

    fn submit(
        &self,
        term: u64,
        command: Command,
        _deadline: Instant,
    ) -> BoxFuture<'_, Result<Committed, ConsensusError>> {
        self.proposed.lock().push((Instant::now(), command.clone()));
        let hold = self.hold_propose.lock().clone();
        Box::pin(async move {
            if let Some(hold) = hold {
                hold.notified().await;
            }
            if let Some(error) = self.failures.lock().pop() {
                return Err(error);
            }
            let changes: Vec<LeaseChange> = match command {
                Command::LeaseRevoke { leases, .. } => {
                    leases.into_iter().map(|lease| LeaseChange::Ended { lease }).collect()
                }
                Command::LeaseCheckpoint(notes) => notes
                    .into_iter()
                    .map(|(lease, remaining_ms)| LeaseChange::Checkpointed { lease, remaining_ms })
                    .collect(),
                _ => Vec::new(),
            };
            self.lessor.lease_changes(&changes);
            let outcome = Outcome { revision: Revision(2), replayed: false, result: Ok(Done::LeaseCheckpoint) };
            Ok(Committed { outcome, log_index: 9, term, stages: quorate_base::telemetry::WriteStages::default() })
        })
    }
}

fn lease(id: i64) -> LeaseId {
    LeaseId::new(id).unwrap()
}

fn stored(id: i64, ttl_ms: u64, remaining_ms: Option<u64>) -> StoredLease {
    (lease(id), LeaseRecord { ttl_ms, remaining_ms, granted_revision: Revision::ZERO, own_key: false, claim: None })
}

/// A leader whose clocks have just started, with the expiry job.
fn leading(leases: &[StoredLease]) -> (Arc<Lessor>, Arc<FakeQuorum>) {
    let lessor = Arc::new(Lessor::default());
    let quorum = Arc::new(FakeQuorum { lessor: Arc::clone(&lessor), ..FakeQuorum::default() });
    lessor.attach(&(Arc::clone(&quorum) as Arc<dyn Quorum>));
    lessor.begin_term(TERM);
    lessor.load(TERM, leases, &[].into());
    let (running, with) = (Arc::clone(&lessor), Arc::clone(&quorum));
    tokio::spawn(async move { expiry::run(&running, &*with, TERM).await });
    (lessor, quorum)
}

fn start_checkpoints(quorum: &Arc<FakeQuorum>) {
    let quorum = Arc::clone(quorum);
    tokio::spawn(async move { checkpoint::run(&quorum.lessor, &*quorum, TERM).await });
}

fn soon() -> Instant {
    Instant::now() + Duration::from_secs(10)
}

#[tokio::test(start_paused = true)]
async fn the_time_between_scrubs_does_not_depend_on_who_proposed_them() {
    let quorum = FakeQuorum::default();
    let began = Instant::now();
    let seen = Mutex::new(None);
    let last = || {
        // As with a real state machine, a scrub that was proposed is seen.
        let proposed = quorum.proposed.lock().last().map(|(at, _)| *at);
        proposed.max(*seen.lock())
    };
    let running = scrub::run(&quorum, TERM, last);
    tokio::pin!(running);
    let times = || quorum.proposed.lock().iter().map(|(at, _)| *at - began).collect::<Vec<_>>();
    let until = |hours: u64| tokio::time::sleep_until(began + Duration::from_hours(hours));
    tokio::select! { () = &mut running => {}, () = until(13) => {} }
    assert_eq!(times(), [0, 6, 12].map(|hours| scrub::FIRST + Duration::from_hours(hours)));
    *seen.lock() = Some(began + Duration::from_hours(13));
    tokio::select! { () = &mut running => {}, () = until(20) => {} }
    assert_eq!(times()[3..], [Duration::from_hours(19)]);
}

#[tokio::test(start_paused = true)]
async fn leases_end_when_their_time_is_over_and_never_early() {
    let began = Instant::now();
    let (_, quorum) = leading(&[stored(1, 5_000, None), stored(2, 700, None), stored(3, 60_000, Some(3_000))]);
    sleep(Duration::from_secs(30)).await;
    let ended: Vec<(u128, Command)> =
        quorum.proposed.lock().iter().map(|(at, command)| ((*at - began).as_millis(), command.clone())).collect();
    assert_eq!(ended.len(), 3);
    for ((at, command), (id, earliest)) in ended.iter().zip([(2, 700), (3, 3_000), (1, 5_000)]) {
        assert!(*at >= earliest && *at < earliest + 20, "{command:?} at {at} ms");
        assert!(matches!(command, Command::LeaseRevoke { leases, .. } if *leases == [lease(id)]));
    }
}

#[tokio::test(start_paused = true)]
async fn leases_that_are_kept_alive_do_not_end() {
    let (lessor, quorum) = leading(&[stored(1, 1_000, None)]);
    for _ in 0..20 {
        sleep(Duration::from_millis(600)).await;
        assert_eq!(lessor.keep_alive(lease(1), soon()).await.unwrap(), 1_000);
    }
    assert!(quorum.commands().is_empty());
    sleep(Duration::from_millis(1_100)).await;
    assert_eq!(quorum.commands().len(), 1);
    assert_eq!(lessor.keep_alive(lease(1), soon()).await.unwrap(), 0);
}

#[tokio::test(start_paused = true)]
async fn leases_a_keep_alive_waits_for_the_quorum_and_counts_from_receipt() {
    let (lessor, quorum) = leading(&[stored(1, 1_000, None)]);
    let hold = Arc::new(Notify::new());
    *quorum.hold_confirm.lock() = Some(Arc::clone(&hold));
    sleep(Duration::from_millis(800)).await;
    let asking = Arc::clone(&lessor);
    let answer = tokio::spawn(async move { asking.keep_alive(lease(1), soon()).await });
    sleep(Duration::from_millis(900)).await;
    assert!(!answer.is_finished() && quorum.commands().is_empty(), "the lease waits for the quorum");
    hold.notify_one();
    assert_eq!(answer.await.unwrap().unwrap(), 1_000);
    *quorum.hold_confirm.lock() = None;
    // Received at 800 ms, so until 1800 ms; it is 1700 ms now.
    let times = lessor.time_to_live(lease(1), soon()).await.unwrap();
    assert_eq!((times.granted_ms, times.remaining_ms), (1_000, 100));
    sleep(Duration::from_millis(120)).await;
    assert_eq!(quorum.commands().len(), 1);
}

#[tokio::test(start_paused = true)]
async fn leases_a_committed_checkpoint_is_cleared_before_the_answer() {
    let (lessor, quorum) = leading(&[stored(1, 100_000, Some(30_000))]);
    start_checkpoints(&quorum);
    let hold = Arc::new(Notify::new());
    *quorum.hold_propose.lock() = Some(Arc::clone(&hold));
    let asking = Arc::clone(&lessor);
    let answer = tokio::spawn(async move { asking.keep_alive(lease(1), soon()).await });
    sleep(Duration::from_millis(10)).await;
    assert_eq!(quorum.commands(), [Command::LeaseCheckpoint(vec![(lease(1), None)])]);
    assert!(!answer.is_finished(), "the clearing entry is not committed yet");
    hold.notify_one();
    assert_eq!(answer.await.unwrap().unwrap(), 100_000);
    *quorum.hold_propose.lock() = None;
    assert_eq!(lessor.keep_alive(lease(1), soon()).await.unwrap(), 100_000);
    assert_eq!(quorum.commands().len(), 1, "cleared once");
}

#[tokio::test(start_paused = true)]
async fn leases_a_checkpoint_in_progress_is_settled_and_cleared_before_the_answer() {
    let (lessor, quorum) = leading(&[stored(1, 100_000, None)]);
    sleep(Duration::from_mins(1)).await;
    let hold = Arc::new(Notify::new());
    *quorum.hold_propose.lock() = Some(Arc::clone(&hold));
    start_checkpoints(&quorum);
    sleep(Duration::from_millis(251)).await;
    let asking = Arc::clone(&lessor);
    let answer = tokio::spawn(async move { asking.keep_alive(lease(1), soon()).await });
    sleep(Duration::from_millis(1)).await;
    assert_eq!(quorum.commands(), [Command::LeaseCheckpoint(vec![(lease(1), Some(39_750))])]);
    *quorum.hold_propose.lock() = None;
    hold.notify_one();
    assert_eq!(answer.await.unwrap().unwrap(), 100_000);
    assert_eq!(quorum.commands().last(), Some(&Command::LeaseCheckpoint(vec![(lease(1), None)])));
}

#[tokio::test(start_paused = true)]
async fn leases_a_clearing_that_is_applied_late_hides_no_newer_checkpoint() {
    let (lessor, quorum) = leading(&[stored(1, 100_000, Some(30_000))]);
    start_checkpoints(&quorum);
    lessor.lease_changes(&[LeaseChange::Checkpointed { lease: lease(1), remaining_ms: None }]);
    assert_eq!(lessor.keep_alive(lease(1), soon()).await.unwrap(), 100_000);
    assert_eq!(quorum.commands(), [Command::LeaseCheckpoint(vec![(lease(1), None)])]);
}

#[tokio::test(start_paused = true)]
async fn leases_count_only_the_time_with_a_quorum() {
    for (up_ms, down_ms) in [(4_900, 25_000), (1_010, 25_000), (1_010, 1_330), (310, 2_020)] {
        let (_, quorum) = leading(&[stored(1, 5_000, None)]);
        let (mut counted_ms, mut outages) = (0, 0);
        loop {
            sleep(Duration::from_millis(up_ms)).await;
            counted_ms += up_ms;
            if !quorum.commands().is_empty() {
                break;
            }
            assert!(counted_ms <= 5_000, "the lease is immortal: {up_ms} ms up, {down_ms} ms down");
            *quorum.lost_at.lock() = Some(Instant::now());
            sleep(Duration::from_millis(down_ms)).await;
            assert!(quorum.commands().is_empty(), "the lease has ended without a quorum");
            *quorum.lost_at.lock() = None;
            outages += 1;
        }
        // The tick in which the quorum comes back counts.
        assert!(counted_ms + outages * 250 >= 5_000, "early: {up_ms} ms up, {down_ms} ms down");
    }
}

/// Leads for a while with these leases, then dies. Returns the leases as the log has them then.
async fn lead_for(life: Duration, stored: Vec<StoredLease>) -> Vec<StoredLease> {
    let (lessor, quorum) = leading(&stored);
    let checkpointing = checkpoint::run(&lessor, &*quorum, TERM);
    let _ = tokio::time::timeout(life, checkpointing).await;
    let mut stored: BTreeMap<LeaseId, LeaseRecord> = stored.into_iter().collect();
    for command in quorum.commands() {
        match command {
            Command::LeaseCheckpoint(notes) => {
                for (lease, remaining_ms) in notes {
                    stored.entry(lease).and_modify(|it| it.remaining_ms = remaining_ms);
                }
            }
            Command::LeaseRevoke { leases, .. } => stored.retain(|lease, _| !leases.contains(lease)),
            _ => {}
        }
    }
    stored.into_iter().collect()
}

/// Each new leader used to give a lease its full time again. A lease of 20 s never ended if its member restarted every
/// 3 s.
#[tokio::test(start_paused = true)]
async fn leases_end_although_each_leader_leads_for_a_moment_only() {
    for (ttl_ms, life_ms) in [(3_000, 2_000), (20_000, 2_000), (20_000, 700), (59_000, 7_000), (600_000, 2_000)] {
        let began = Instant::now();
        let mut stored = vec![stored(1, ttl_ms, None)];
        while !stored.is_empty() {
            stored = lead_for(Duration::from_millis(life_ms), stored).await;
            let led = u64::try_from(began.elapsed().as_millis()).unwrap();
            assert!(stored.is_empty() || led < ttl_ms * 2, "{stored:?} after {led} ms, in lives of {life_ms} ms");
            assert!(!stored.is_empty() || led >= ttl_ms, "early: after {led} ms");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn leases_that_renew_in_time_are_not_checkpointed_again_under_the_same_leader() {
    let (lessor, quorum) = leading(&[stored(1, 10_000, None)]);
    let renewing = async {
        for _ in 0..100 {
            sleep(Duration::from_millis(3_300)).await;
            assert_eq!(lessor.keep_alive(lease(1), soon()).await.unwrap(), 10_000);
        }
    };
    tokio::select! { () = renewing => {}, () = checkpoint::run(&lessor, &*quorum, TERM) => {} }
    let notes = [9_500, 9_000, 8_500, 7_750].map(|left_ms| vec![(lease(1), Some(left_ms))]);
    let cleared = vec![(lease(1), None)];
    let expected = notes.into_iter().chain([cleared]).map(Command::LeaseCheckpoint);
    assert_eq!(quorum.commands(), expected.collect::<Vec<_>>());
}

#[tokio::test(start_paused = true)]
async fn leases_whose_end_is_proposed_are_refused() {
    let (lessor, quorum) = leading(&[stored(1, 1_000, None)]);
    let hold = Arc::new(Notify::new());
    *quorum.hold_propose.lock() = Some(Arc::clone(&hold));
    sleep(Duration::from_millis(1_050)).await;
    assert_eq!(quorum.commands().len(), 1);
    assert_eq!(lessor.keep_alive(lease(1), soon()).await.unwrap(), 0);
    hold.notify_one();
}

#[tokio::test(start_paused = true)]
async fn leases_end_even_if_proposing_fails_at_first() {
    let (lessor, quorum) = leading(&[stored(1, 1_000, None)]);
    let unknown = ConsensusError::Deadline { waiting_for: "x", happened: Happened::Unknown };
    let no = ConsensusError::NoQuorum { reason: "x".into(), happened: Happened::No };
    *quorum.failures.lock() = vec![no, unknown];
    sleep(Duration::from_millis(1_010)).await;
    assert_eq!(lessor.keep_alive(lease(1), soon()).await.unwrap(), 0, "the lease may have ended");
    sleep(Duration::from_secs(3)).await;
    assert_eq!(quorum.commands().len(), 3);
    assert_eq!(lessor.time_to_live(lease(1), soon()).await.unwrap(), quorate_consensus::LeaseCountdown::default());
}

#[tokio::test(start_paused = true)]
async fn leases_last_longer_when_the_expiry_job_ran_late() {
    let began = Instant::now();
    let (lessor, quorum) = leading(&[stored(1, 1_000, None)]);
    sleep(Duration::from_millis(100)).await;
    // The process is paused for five seconds: no task runs meanwhile.
    advance(Duration::from_secs(5)).await;
    assert_eq!(lessor.keep_alive(lease(1), soon()).await.unwrap(), 1_000, "it came during the pause");
    sleep(Duration::from_secs(10)).await;
    let at = quorum.proposed.lock()[0].0 - began;
    assert!(at >= Duration::from_millis(6_100), "not before its time since the keep-alive: {at:?}");
}

#[tokio::test(start_paused = true)]
async fn leases_granted_and_ended_while_the_store_is_read_are_not_missed() {
    let lessor = Arc::new(Lessor::default());
    let quorum = Arc::new(FakeQuorum { lessor: Arc::clone(&lessor), ..FakeQuorum::default() });
    lessor.attach(&(Arc::clone(&quorum) as Arc<dyn Quorum>));
    assert!(lessor.keep_alive(lease(1), soon()).await.is_err(), "it does not lead");
    lessor.begin_term(TERM);
    lessor.lease_changes(&[
        LeaseChange::Ended { lease: lease(1) },
        LeaseChange::Granted { lease: lease(2), ttl_ms: 2_000 },
    ]);
    let asking = Arc::clone(&lessor);
    let early = tokio::spawn(async move { asking.keep_alive(lease(2), soon()).await });
    sleep(Duration::from_millis(10)).await;
    assert!(!early.is_finished(), "the answer waits for the clocks");
    lessor.load(TERM, &[stored(1, 1_000, None), stored(3, 90_000, None)], &[].into());
    assert_eq!(early.await.unwrap().unwrap(), 2_000);
    assert_eq!(lessor.keep_alive(lease(1), soon()).await.unwrap(), 0);
    assert_eq!(lessor.keep_alive(lease(3), soon()).await.unwrap(), 90_000);
    lessor.end_term();
    assert!(lessor.keep_alive(lease(3), soon()).await.is_err());
}
