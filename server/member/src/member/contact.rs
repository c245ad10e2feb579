//! Finds out whether this member has contact with a leader.
//!
//! Invariants:
//! - A member stops serving when it has not heard of a leader for three election timeouts. Its watches end at the same
//!   moment.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use quorate_base::runbook::Symptom;
use quorate_base::runtime::latest;
use quorate_base::runtime::tasks::{Task, Tasks};
use quorate_consensus::Consensus;
use quorate_proto::MemberId;
use tokio::runtime::Handle;
use tokio::time::{Instant, timeout};

use crate::Member;
use crate::watch::Hub;

/// Contact with the leader counts as lost after this many election timeouts.
const TIMEOUTS: u32 = 3;

/// Measures the times without a leader, for deadlines against which they must not count.
pub struct Outages {
    lost: latest::Receiver<bool>,
    /// An outage has lasted this long when it is noticed.
    unnoticed: Duration,
    noticed_at: Option<Instant>,
}

impl Outages {
    pub fn of(member: &Member) -> Self {
        Self { lost: member.contact_lost(), unnoticed: TIMEOUTS * member.election_timeout, noticed_at: None }
    }

    /// Whether an outage has begun that [`Self::next_end`] has not reported yet.
    pub fn is_on(&self) -> bool {
        self.noticed_at.is_some() || *self.lost.borrow()
    }

    /// Waits for the end of an outage, and returns its length. Safe to cancel.
    pub async fn next_end(&mut self) -> Duration {
        loop {
            if *self.lost.borrow_and_update() {
                self.noticed_at.get_or_insert_with(Instant::now);
            } else if let Some(noticed_at) = self.noticed_at.take() {
                return self.unnoticed + noticed_at.elapsed();
            }
            if self.lost.changed().await.is_err() {
                // The hub has ended, and this member with it.
                std::future::pending::<()>().await;
            }
        }
    }
}

/// Reports to the hub whether contact with the leader is lost. Logs this, and who leads.
pub fn watch_contact(consensus: Arc<Consensus>, hub: Arc<Hub>, election_timeout: Duration, tasks: &Tasks, on: &Handle) {
    let metrics = Arc::clone(&tasks.metrics);
    tasks.spawn_until_stopped(Task::Contact, on, async move {
        let mut heard = Instant::now();
        let mut leadership = consensus.leadership();
        let mut logged = None;
        loop {
            // A member that has just handed over leadership has not heard of its successor yet. Its own quorum counts.
            heard = consensus.leader_contact().map_or(heard, |contact| contact.max(heard));
            let lost = heard.elapsed() > TIMEOUTS * election_timeout;
            // An empty member waits for its cluster, and an unfit one has a leader. Both log that elsewhere.
            if hub.set_contact_lost(lost) && consensus.is_initialised() && !consensus.condition().is_left_behind {
                log_quorum(lost);
            }
            let before = logged;
            log_leader(&consensus, &mut logged);
            metrics.leader_changes.inc_by(u64::from(logged != before));
            // An error means that consensus has ended, and with it this member.
            if let Ok(Err(_)) = timeout(election_timeout / 2, leadership.changed()).await {
                return Ok::<(), Infallible>(());
            }
        }
    });
}

fn log_quorum(lost: bool) {
    if lost {
        tracing::warn!(
            see = Symptom::NoLeader.link(),
            "no quorum: a majority of the members does not answer; writes and linearizable reads wait for it"
        );
    } else {
        tracing::info!("a quorum answers again");
    }
}

/// Logs the leader once in each term. A restarted member remembers an old leader, and logs it only when it hears from
/// it.
fn log_leader(consensus: &Consensus, logged: &mut Option<(MemberId, u64)>) {
    let status = consensus.status();
    let Some(leader) = status.leader else { return };
    let now = Some((leader, status.term));
    if *logged == now {
        return;
    }
    *logged = now;
    let name = status.members.into_iter().find(|member| member.id == leader).map(|member| member.name);
    if leader == consensus.id() {
        tracing::info!(%leader, name, term = status.term, "this member leads");
    } else {
        tracing::info!(%leader, name, term = status.term, "another member leads");
    }
}
