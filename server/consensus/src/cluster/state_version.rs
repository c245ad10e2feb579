//! Raises the state version once all members know the next one. So a cluster can be upgraded member by member, and an
//! older program never gets a command that it cannot read. `quorate_state::versions` lists what needs which version.
//!
//! A rise ends the way back to the older program. So it waits for [`Consensus::finish_upgrade`], unless the cluster is
//! new, or all members allow the version unasked.
//!
//! Invariants:
//! - The version rises only to what every member, voter or learner, has answered in the same round. A member that does
//!   not answer prevents the rise.
//! - No member is added between the questions and the end of the proposal, because both hold `MembershipLock`.
//!   Afterwards, new members must know the version.

use std::convert::Infallible;
use std::time::Duration;

use futures::future::join_all;
use quorate_base::error::{ConsensusError, Happened};
use quorate_state::command::{Command, Envelope, Principal};
use quorate_state::versions::{FIRST, STATE_VERSION};
use tokio::time::Instant;

use crate::cluster::membership::{MembershipLock, refused};
use crate::errors::no_quorum;
use crate::handle::Consensus;
use crate::leader_call::{LeaderAnswer, LeaderCall, wrong_answer};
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

/// The state versions that one member allows.
#[derive(Debug, Clone, Copy)]
pub struct AllowedVersions {
    pub max: u32,
    /// Above this version, only an operator raises it.
    pub unasked_max: u32,
}

/// The result of [`Consensus::finish_upgrade`].
#[derive(Debug)]
pub struct Upgraded {
    pub before: u32,
    pub in_force: u32,
    /// The members that prevent a higher version, each with the reason.
    pub held_back_by: Vec<(MemberRecord, String)>,
}

impl AllowedVersions {
    fn unasked(self, in_force: u32) -> u32 {
        // Each release raises the first version by itself, so only a new cluster has it.
        if in_force == FIRST { self.max } else { self.max.min(self.unasked_max) }
    }
}

impl Consensus {
    /// Raises the state version to the newest one that any member knows. If a member holds it back, nothing changes:
    /// a smaller rise would end the way back too.
    pub async fn finish_upgrade(&self, deadline: Instant) -> Result<Upgraded, ConsensusError> {
        let before = self.applied_now().state_version;
        // This member asks first, because a leader with an older program would not know the call.
        let answers = self.ask_for_versions().await;
        let allowed = answers.iter().filter_map(|(_, answer)| answer.as_ref().ok());
        let newest = allowed.map(|allowed| allowed.max).fold(STATE_VERSION, u32::max);
        if before >= newest {
            return Ok(Upgraded { before, in_force: before, held_back_by: Vec::new() });
        }
        let obstacle = |(member, answer): (_, Result<AllowedVersions, String>)| {
            let reason = match answer {
                Ok(AllowedVersions { max, .. }) if max >= newest => return None,
                Ok(AllowedVersions { max, .. }) => {
                    format!(
                        "allows only state version {max}; upgrade its program, or remove its state-version-max. If \
                     neither applies, its log says why its disk refuses the new format"
                    )
                }
                Err(why) => format!("does not answer ({why}); start it, or remove it if it will not return"),
            };
            Some((member, reason))
        };
        let held_back_by: Vec<_> = answers.into_iter().filter_map(obstacle).collect();
        if !held_back_by.is_empty() {
            return Ok(Upgraded { before, in_force: before, held_back_by });
        }
        let in_force = match self.ask_leader(&LeaderCall::RaiseStateVersion(newest), deadline).await? {
            LeaderAnswer::StateVersion(version) => version,
            other => return Err(wrong_answer(&other)),
        };
        // The rise is committed, even if the deadline passes before this member has applied it.
        let _ = self.wait_applied(deadline, "the new state version", |mark| mark.state_version >= in_force).await;
        Ok(Upgraded { before, in_force, held_back_by })
    }

    /// The leader's part of [`Self::finish_upgrade`]. Gives the version in force, which is at least `wanted`.
    pub(crate) async fn raise_as_leader(&self, wanted: u32, deadline: Instant) -> Result<u32, ConsensusError> {
        let Leadership::Leading { term } = *self.leadership().borrow() else {
            return Err(no_quorum("this member does not lead"));
        };
        let raise = self.raise(term, |allowed| if allowed.max >= wanted { wanted } else { FIRST });
        let late = ConsensusError::Deadline { waiting_for: "the state version to rise", happened: Happened::Unknown };
        let in_force = tokio::time::timeout_at(deadline, raise).await.unwrap_or(Err(late))?;
        if in_force < wanted {
            return Err(refused(format!("a member no longer allows state version {wanted}; ask again to learn which")));
        }
        Ok(in_force)
    }

    /// Raises the version as far as it may rise unasked. Works until Raft has ended. `listed` counts the names of
    /// `--cluster`, which a founder records only when it leads already.
    pub(crate) async fn raise_unasked(self, own: AllowedVersions, listed: usize) -> Result<(), Infallible> {
        let mut leadership = self.leadership();
        let began = Instant::now();
        loop {
            let now = *leadership.borrow_and_update();
            let in_force = self.applied_now().state_version;
            match now {
                Leadership::Leading { term } if in_force < own.unasked(in_force) => {
                    let is_new = began.elapsed() < AWAITED_MAX;
                    let members = self.status().members;
                    let waits = is_new
                        && (members.len() < listed || members.iter().any(|member| member.client_address.is_empty()));
                    if !waits && let Err(error) = self.raise(term, |allowed| allowed.unasked(in_force)).await {
                        tracing::debug!(%error, "the state version was not raised; it will be tried again");
                    }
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

    /// Asks all members, and raises the version to the lowest of their limits. Gives the version in force.
    async fn raise(&self, term: u64, limit: impl Fn(AllowedVersions) -> u32) -> Result<u32, ConsensusError> {
        let lock = self.raft().extension::<MembershipLock>();
        let mut proposed = lock.0.lock().await;
        let mut limits = Vec::new();
        for (MemberRecord { name, .. }, answer) in self.ask_for_versions().await {
            let silent =
                |why| refused(format!("member {name} does not answer the leader ({why}); check its peer port"));
            limits.push(limit(answer.map_err(silent)?));
        }
        let (in_force, before) = (self.applied_now().state_version, *proposed);
        let Some(version) = limits.into_iter().min().filter(|version| *version > in_force) else { return Ok(in_force) };
        *proposed = version.max(before);
        let command = Command::SetStateVersion(version);
        let envelope = Envelope::new(None, Principal::Cluster, command);
        let done = self.submit_in_term(term, envelope, Instant::now() + PROPOSE_MAX).await;
        if done.as_ref().is_err_and(|error| error.happened() == Happened::No) {
            *proposed = before;
        }
        done?;
        tracing::info!(version, "the state version was raised: all members know it");
        Ok(version)
    }

    /// Asks each member that has ever started.
    async fn ask_for_versions(&self) -> Vec<(MemberRecord, Result<AllowedVersions, String>)> {
        let started = self.status().members.into_iter().filter(|member| !member.client_address.is_empty());
        join_all(started.map(async |member| {
            let answer = self.parts.peers.allowed_versions(member.id, &member.peer_address).await;
            (member, answer)
        }))
        .await
    }

    /// Refuses a command if its state version does not come into force soon. An older leader could not read the command,
    /// nor say so.
    pub(crate) async fn check_state_version(&self, needed: u32, deadline: Instant) -> Result<(), ConsensusError> {
        if needed > FIRST && needed > self.applied_now().state_version {
            // Boxed, because few commands need this.
            return Box::pin(self.wait_for_state_version(needed, deadline)).await;
        }
        Ok(())
    }

    async fn wait_for_state_version(&self, needed: u32, deadline: Instant) -> Result<(), ConsensusError> {
        // This member may lag behind.
        self.read_barrier(deadline).await?;
        // The refusal must also reach a distant caller in time, or its outcome would be unknown.
        let now = Instant::now();
        let deadline = now + RAISE_PATIENCE.min(deadline.saturating_duration_since(now) * 3 / 4);
        let raised =
            self.wait_applied(deadline, "the state version to rise", |mark| mark.state_version >= needed).await;
        raised.map_err(|_| ConsensusError::StateVersion { needed, in_force: self.applied_now().state_version })
    }
}
