//! Raises the state version once all members know the next one. So a cluster can be upgraded member by member, and an
//! older program never gets a command that it cannot read. `quorate_state::versions` lists what needs which version.
//!
//! A rise ends the way back to the older program. So it waits for [`Consensus::finish_upgrade`], unless the cluster is
//! new, is below the floor, or all members allow the version unasked.
//!
//! Invariants:
//! - From the floor on, the version rises only to what every member, voter or learner, has answered in the same round. A
//!   member that does not answer prevents the rise.
//! - Below the floor, a majority of the voters is enough. No member serves there, so none could remove a silent one.
//! - No member is added between the questions and the end of the proposal, because both hold `MembershipLock`.
//!   Afterwards, new members must know the version.

use std::convert::Infallible;
use std::time::Duration;

use futures::future::join_all;
use quorate_base::error::{ConsensusError, Happened};
use quorate_proto::peer::HelloResponse;
use quorate_state::command::{Command, Envelope, Principal};
use quorate_state::versions::{FIRST, FLOOR, STATE_VERSION};
use tokio::time::{Instant, timeout_at};

use crate::cluster::membership::{MembershipLock, refused};
use crate::errors::no_quorum;
use crate::handle::Consensus;
use crate::leader_call::{LeaderAnswer, LeaderCall, wrong_answer};
use crate::{Leadership, MemberRecord};

/// Pause between two rounds of questions, while the version can rise.
const PAUSE: Duration = Duration::from_secs(2);
/// The same below the floor, where clients wait for the rise.
const PAUSE_BELOW_FLOOR: Duration = Duration::from_millis(50);
const PROPOSE_MAX: Duration = Duration::from_secs(10);
/// A new cluster waits this long for members that have answered its founder, but have not joined yet. With a lower limit of
/// their own, they could not join after the rise.
const AWAITED_MAX: Duration = Duration::from_secs(10);

/// A member, with the versions that it allows, or with the reason for its silence.
type VersionAnswer = (MemberRecord, Result<AllowedVersions, String>);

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
    pub(crate) fn of(hello: &HelloResponse) -> Self {
        let max = hello.state_version_max.max(FIRST);
        Self { max, unasked_max: hello.state_version_unasked_max.unwrap_or(max) }
    }

    /// The version to which the member lets a cluster rise without an operator.
    pub(super) fn unasked(self, in_force: u32) -> u32 {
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
                    format!("allows only state version {max}; upgrade its program, or remove its state-version-max")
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
        let raise = self.raise(term, |answers| {
            lowest(answers, |allowed| allowed.max.min(wanted)).map(|all| all.filter(|it| *it == wanted))
        });
        let late = ConsensusError::Deadline { waiting_for: "the state version to rise", happened: Happened::Unknown };
        let in_force = timeout_at(deadline, raise).await.unwrap_or(Err(late))?;
        if in_force < wanted {
            return Err(refused(format!("a member no longer allows state version {wanted}; ask again to learn which")));
        }
        Ok(in_force)
    }

    /// Raises the version as far as it may rise unasked. Works until Raft has ended. A new cluster waits for `awaited`
    /// members, this one included.
    pub(crate) async fn raise_unasked(self, own: AllowedVersions, awaited: usize) -> Result<(), Infallible> {
        let mut leadership = self.leadership();
        let mut applied = self.applied();
        let mut leads_since = None;
        loop {
            let now = *leadership.borrow_and_update();
            let in_force = applied.borrow_and_update().state_version;
            match now {
                Leadership::Leading { term } if in_force < own.unasked(in_force) => {
                    let early_until = *leads_since.get_or_insert_with(Instant::now) + AWAITED_MAX;
                    let is_early = Instant::now() < early_until;
                    if in_force == FIRST && is_early && self.started_members().count() < awaited {
                        // A member that joins changes the membership. An error means that apply has ended.
                        if matches!(timeout_at(early_until, applied.changed()).await, Ok(Err(_))) {
                            return Ok(());
                        }
                        continue;
                    }
                    if let Err(error) = self.raise(term, |answers| unasked(answers, in_force, is_early)).await {
                        tracing::debug!(%error, "the state version was not raised; it will be tried again");
                    }
                    tokio::time::sleep(if in_force < FLOOR && is_early { PAUSE_BELOW_FLOOR } else { PAUSE }).await;
                }
                _ => {
                    leads_since = None;
                    if leadership.changed().await.is_err() {
                        return Ok(());
                    }
                }
            }
        }
    }

    /// Asks all members, and raises the version to the one that `choose` gives. Returns the version in force.
    async fn raise(
        &self,
        term: u64,
        choose: impl FnOnce(&[VersionAnswer]) -> Result<Option<u32>, ConsensusError>,
    ) -> Result<u32, ConsensusError> {
        let lock = self.raft().extension::<MembershipLock>();
        let mut proposed = lock.0.lock().await;
        let chosen = choose(&self.ask_for_versions().await)?;
        let (in_force, before) = (self.applied_now().state_version, *proposed);
        let Some(version) = chosen.filter(|version| *version > in_force) else { return Ok(in_force) };
        *proposed = version.max(before);
        let command = Command::SetStateVersion(version);
        let envelope = Envelope::new(None, Principal::Cluster, command);
        let done = self.submit_in_term(term, envelope, Instant::now() + PROPOSE_MAX).await;
        if done.as_ref().is_err_and(|error| error.happened() == Happened::No) {
            *proposed = before;
        }
        done?;
        tracing::info!(version, "the state version was raised");
        Ok(version)
    }

    /// The members that have ever started.
    fn started_members(&self) -> impl Iterator<Item = MemberRecord> + use<> {
        self.status().members.into_iter().filter(|member| !member.client_address.is_empty())
    }

    async fn ask_for_versions(&self) -> Vec<VersionAnswer> {
        join_all(self.started_members().map(async |member| {
            let answer = self.parts.peers.allowed_versions(member.id, &member.peer_address).await;
            (member, answer)
        }))
        .await
    }

    /// Refuses a command above the state version in force. An older leader could not read the command, nor say so.
    pub(crate) async fn check_state_version(&self, needed: u32, deadline: Instant) -> Result<(), ConsensusError> {
        if needed > FIRST && needed > self.applied_now().state_version {
            // This member may lag behind. Boxed, because few commands need this.
            Box::pin(self.read_barrier(deadline)).await?;
            let in_force = self.applied_now().state_version;
            if needed > in_force {
                return Err(ConsensusError::StateVersion { needed, in_force });
            }
        }
        Ok(())
    }
}

/// The lowest limit of all members. A silent one prevents the rise.
fn lowest(answers: &[VersionAnswer], limit: impl Fn(AllowedVersions) -> u32) -> Result<Option<u32>, ConsensusError> {
    let limits = answers.iter().map(|(MemberRecord { name, .. }, answer)| match answer {
        Ok(allowed) => Ok(limit(*allowed)),
        Err(why) => Err(refused(format!("member {name} does not answer the leader ({why}); check its peer port"))),
    });
    Ok(limits.collect::<Result<Vec<_>, _>>()?.into_iter().min())
}

/// The version to which a cluster rises without an operator. `is_early`: the leader is within [`AWAITED_MAX`].
fn unasked(answers: &[VersionAnswer], in_force: u32, is_early: bool) -> Result<Option<u32>, ConsensusError> {
    // A founder that has just joined may not answer yet. With a lower limit of its own, it would end after the rise.
    if in_force == FIRST && is_early && answers.iter().any(|(_, allowed)| allowed.is_err()) {
        return Ok(None);
    }
    if in_force >= FLOOR {
        return lowest(answers, |allowed| allowed.unasked(in_force));
    }
    let limit =
        |answer: &VersionAnswer| Some(answer.1.as_ref().ok()?.unasked(in_force)).filter(|limit| *limit >= FLOOR);
    let voters = answers.iter().filter(|(member, _)| !member.learner);
    if !reaches_floor(voters.map(|answer| limit(answer).is_some())) {
        return Ok(None);
    }
    Ok(if in_force == FIRST { answers.iter().filter_map(limit).min() } else { Some(FLOOR) })
}

/// Whether a cluster below the floor rises to it. Each item says whether one voter allows that.
pub(super) fn reaches_floor(voters: impl Iterator<Item = bool> + Clone) -> bool {
    voters.clone().filter(|allows| *allows).count() > voters.count() / 2
}

#[cfg(test)]
mod tests {
    use quorate_proto::MemberId;

    use super::*;

    /// Capitals vote. `n` has this release, `a` has it with `upgrade = auto`, `p` has the previous one, and `s` is silent.
    fn answer(letter: char) -> VersionAnswer {
        let allowed = match letter.to_ascii_lowercase() {
            'n' => Ok(AllowedVersions { max: STATE_VERSION, unasked_max: FLOOR }),
            'a' => Ok(AllowedVersions { max: STATE_VERSION, unasked_max: STATE_VERSION }),
            'p' => Ok(AllowedVersions { max: FLOOR, unasked_max: FIRST }),
            _ => Err("silent".to_owned()),
        };
        let member = MemberRecord {
            id: MemberId::new(1).unwrap(),
            name: letter.into(),
            peer_address: String::new(),
            client_address: String::new(),
            learner: letter.is_lowercase(),
            observer: false,
        };
        (member, allowed)
    }

    #[test]
    fn a_new_cluster_first_waits_for_a_silent_founder() {
        let chosen = |members: &str| unasked(&members.chars().map(answer).collect::<Vec<_>>(), FIRST, true).unwrap();
        assert_eq!(["Nns", "Nnp", "Nnn"].map(chosen), [None, Some(FLOOR), Some(STATE_VERSION)]);
    }

    #[test]
    fn a_majority_reaches_the_floor_and_only_all_members_go_beyond() {
        let old = FLOOR - 1;
        for (in_force, members, wanted) in [
            (FIRST, "N NNN NNS NNSs", STATE_VERSION),
            (FIRST, "NNP NNNp", FLOOR),
            (FIRST, "NSS NS", FIRST),
            (old, "N NNS NNP AAS AAA NNSp", FLOOR),
            (old, "NPP NSS NP NSSnn NNPP", old),
            (FLOOR, "A AAAa", STATE_VERSION),
            (FLOOR, "N AAN AAS AAP AAAs", FLOOR),
        ] {
            for case in members.split(' ') {
                let answers: Vec<_> = case.chars().map(answer).collect();
                let chosen = unasked(&answers, in_force, false).ok().flatten().unwrap_or(in_force);
                assert_eq!(chosen.max(in_force), wanted, "{case} at {in_force}");
            }
        }
    }
}
