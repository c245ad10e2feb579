//! Raises the state version once all members know the next one. So a cluster can be upgraded member by member, and an
//! older program never gets a command that it cannot read. `quorate_state::versions` lists what needs which version.
//!
//! Invariants:
//! - The version rises only to what every member, voter or learner, has answered in the same round. A member that does
//!   not answer delays the rise.
//! - No member is added between the questions and the end of the proposal, because both hold [`MembershipLock`].
//!   Afterwards, new members must know the version.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use quorate_base::error::{ConsensusError, Happened};
use quorate_proto::ClusterId;
use quorate_state::command::{Command, Envelope, Principal};
use quorate_state::versions::FIRST;
use tokio::time::Instant;

use crate::cluster::membership::MembershipLock;
use crate::handle::Consensus;
use crate::peers::links::Links;
use crate::{Leadership, MemberRecord};

/// Pause between two rounds of questions, while the version can rise.
const PAUSE: Duration = Duration::from_secs(2);
/// The same in the first minute of this member. Most members of a new cluster appear within its first second.
const PAUSE_AT_FIRST: Duration = Duration::from_millis(250);
/// A command that needs a higher version waits this long for it, because its cluster may be new.
const RAISE_PATIENCE: Duration = Duration::from_secs(3);
const PROPOSE_MAX: Duration = Duration::from_secs(10);
/// Waits this long for listed members that have not appeared yet. With an older program, they could not join after the
/// rise.
const AWAITED_MAX: Duration = Duration::from_mins(1);

pub struct VersionRaise {
    pub consensus: Consensus,
    pub links: Arc<Links>,
}

impl VersionRaise {
    /// Works until Raft has ended.
    pub async fn run(self) -> Result<(), Infallible> {
        let mut leadership = self.consensus.leadership();
        let began = Instant::now();
        loop {
            let now = *leadership.borrow_and_update();
            match now {
                Leadership::Leading { term } if self.consensus.applied_now().state_version < self.own_max() => {
                    self.round(term, began).await;
                    let is_new = began.elapsed() < AWAITED_MAX;
                    tokio::time::sleep(if is_new { PAUSE_AT_FIRST } else { PAUSE }).await;
                }
                _ => {
                    if leadership.changed().await.is_err() {
                        return Ok(());
                    }
                }
            }
        }
    }

    fn own_max(&self) -> u32 {
        self.links.local.state_version_max
    }

    /// Asks all members, and raises the version to what all of them know.
    async fn round(&self, term: u64, began: Instant) {
        let lock = self.consensus.raft().extension::<MembershipLock>();
        let mut proposed = lock.0.lock().await;
        let mut members = self.consensus.status().members;
        let all = members.len();
        members.retain(|member| !member.client_address.is_empty());
        if members.len() < all && began.elapsed() < AWAITED_MAX {
            return;
        }
        let known = join_all(members.iter().map(|member| self.ask(member))).await;
        let Some(version) = known.into_iter().min().flatten() else { return };
        let before = *proposed;
        if version <= self.consensus.applied_now().state_version {
            return;
        }
        *proposed = version.max(before);
        let command = Command::SetStateVersion(version);
        let envelope = Envelope { request: None, principal: Principal::Cluster, command };
        match self.consensus.submit_in_term(term, envelope, Instant::now() + PROPOSE_MAX).await {
            Ok(_) => tracing::info!(version, "the state version was raised: all members know it"),
            Err(error) => {
                if error.happened() == Happened::No {
                    *proposed = before;
                }
                tracing::info!(version, %error, "the state version was not raised; it will be tried again");
            }
        }
    }

    /// The highest version that a member knows. `None` without an answer.
    async fn ask(&self, member: &MemberRecord) -> Option<u32> {
        if member.id == self.consensus.id() {
            return Some(self.own_max());
        }
        let answer = self.links.hello(&member.peer_address).await.ok()?;
        let cluster = self.links.local.cluster().map(ClusterId::get);
        let is_it = answer.member_id == member.id.get() && Some(answer.cluster_id) == cluster;
        is_it.then_some(answer.state_version_max.max(1))
    }
}

impl Consensus {
    /// Refuses a command if its state version does not come into force soon. An older leader could not read the command,
    /// nor say so.
    pub(crate) async fn check_state_version(&self, needed: u32, deadline: Instant) -> Result<(), ConsensusError> {
        if needed > FIRST && needed > self.applied_now().state_version {
            // This member may lag behind. Boxed, because few commands need this.
            Box::pin(self.read_barrier(deadline)).await?;
            let deadline = deadline.min(Instant::now() + RAISE_PATIENCE);
            let raised =
                self.wait_applied(deadline, "the state version to rise", |mark| mark.state_version >= needed).await;
            if raised.is_err() {
                return Err(ConsensusError::StateVersion { needed, in_force: self.applied_now().state_version });
            }
        }
        Ok(())
    }
}
