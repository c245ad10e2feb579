//! Detects that the leader's process has ended, and campaigns without waiting for an election timeout.
//!
//! When a process ends, its connections end, and its host refuses new ones. So when a voter's stream to the leader has
//! ended, it listens for two heartbeats, and then tries to connect twice. If there was no append and both attempts were
//! refused, it gives up its lease on the leader and campaigns. With heartbeats of 75 ms, that is 150 ms after the end.
//!
//! Invariants:
//! - The evidence has three parts, and all are needed. The stream to the leader ended. Since then, for two heartbeats,
//!   no append of the leader arrived, and none of its streams is open. Then its port refused twice, `ATTEMPTS_APART`.
//! - A timeout, a reset, silence or a refusal alone is no evidence. A live leader keeps its streams to this member, or
//!   opens them again.
//! - A voter gives up its lease only by its own evidence, once a term. No message makes it do so.
//! - It campaigns with a pre-vote, so the term rises only when a quorum has given up its leases too.
//! - The evidence is checked again before each step. A new vote, or an append of the leader, ends the campaign.

use std::convert::Infallible;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use openraft::raft::TransferLeaderRequest;
use quorate_base::config::Timing;
use quorate_base::runtime::latest;
use quorate_proto::MemberId;
use tokio::net::{TcpStream, lookup_host};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use crate::apply::applier::Raft;
use crate::peers::contact::Contacts;
use crate::types::Vote;

/// Time between the two attempts to connect.
const ATTEMPTS_APART: Duration = Duration::from_millis(20);
/// A live leader is heard within one heartbeat. The second one allows for a busy machine.
const SILENT_HEARTBEATS: u32 = 2;

/// A stream to the leader that was open, and has ended.
#[derive(Debug, Clone)]
pub struct StreamEnd {
    pub leader: MemberId,
    /// The leader's `host:port` for members.
    pub address: String,
    pub at: Instant,
}

/// Counts the decisions about ended streams.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Verdicts {
    /// This member kept its lease: the leader lives, or its end is not certain.
    pub kept: u64,
    /// This member gave up its lease.
    pub let_go: u64,
}

pub struct LeaderEndDetector {
    pub id: MemberId,
    pub raft: Raft,
    pub contacts: Arc<Contacts>,
    pub timing: Timing,
    /// The last stream to a leader that has ended.
    pub ends: latest::Receiver<Option<StreamEnd>>,
    pub verdicts: latest::Sender<Verdicts>,
}

/// A leader whose process may have ended.
struct Suspect {
    end: StreamEnd,
    /// The vote that made this member the leader.
    vote: Vote,
    heard: Option<Instant>,
    /// The position of this member among the remaining voters, and their number.
    rank: u32,
    voters: u32,
}

impl LeaderEndDetector {
    /// Works until Raft has ended.
    pub async fn run(mut self) -> Result<(), Infallible> {
        let mut let_go = None;
        while self.ends.changed().await.is_ok() {
            let Some(end) = self.ends.borrow_and_update().clone() else { continue };
            let suspect = match self.suspect(end) {
                Some(suspect) if let_go.as_ref() != Some(&suspect.vote) => self.confirm_end(suspect).await,
                _ => None,
            };
            let Some(suspect) = suspect else {
                self.verdicts.send_modify(|verdicts| verdicts.kept += 1);
                continue;
            };
            tracing::info!(leader = %suspect.end.leader, "the leader's process has ended; this member gives up its lease");
            // openraft takes this for the leader's own message that others may campaign. It counts only for that vote.
            let request = TransferLeaderRequest::new(suspect.vote, suspect.end.leader.get(), None);
            if self.raft.handle_transfer_leader(request).await.is_err() {
                // Raft has ended, and so does this member.
                return Ok(());
            }
            let_go = Some(suspect.vote);
            self.verdicts.send_modify(|verdicts| verdicts.let_go += 1);
            let defers = self.contacts.progress.condition.borrow().defers;
            if !defers {
                self.campaign(&suspect).await;
            }
        }
        Ok(())
    }

    /// `None` when another member leads by now, or this one has no vote.
    fn suspect(&self, end: StreamEnd) -> Option<Suspect> {
        let metrics = self.raft.server_metrics();
        let now = metrics.borrow();
        if now.current_leader != Some(end.leader.get()) {
            return None;
        }
        let mut left: Vec<u64> = now.membership_config.voter_ids().filter(|id| *id != end.leader.get()).collect();
        left.sort_unstable();
        let rank = u32::try_from(left.iter().position(|id| *id == self.id.get())?).ok()?;
        let (vote, voters) = (now.vote, u32::try_from(left.len()).ok()?);
        Some(Suspect { heard: self.contacts.heard(end.leader), end, vote, rank, voters })
    }

    /// Gives the suspect back if its process has ended.
    async fn confirm_end(&self, mut suspect: Suspect) -> Option<Suspect> {
        let silence = self.timing.heartbeat * SILENT_HEARTBEATS;
        // An append that was in flight when the process ended may still arrive. Then the silence starts again.
        loop {
            let since = suspect.heard.map_or(suspect.end.at, |heard| heard.max(suspect.end.at));
            if since > suspect.end.at + silence {
                return None;
            }
            sleep_until(since + silence.saturating_sub(ATTEMPTS_APART)).await;
            let heard = self.contacts.heard(suspect.end.leader);
            if heard == suspect.heard {
                break;
            }
            suspect.heard = heard;
        }
        let address = &suspect.end.address;
        // The refusal of a distant host takes longer than a heartbeat.
        let patience = 2 * self.timing.heartbeat;
        if !self.is_still_suspect(&suspect) || !is_refused(address, patience).await {
            return None;
        }
        sleep(ATTEMPTS_APART).await;
        (is_refused(address, patience).await && self.is_still_suspect(&suspect)).then_some(suspect)
    }

    /// Whether the suspect is still the leader, silent, and disconnected.
    fn is_still_suspect(&self, suspect: &Suspect) -> bool {
        let leader = suspect.end.leader;
        let follows = {
            let metrics = self.raft.server_metrics();
            let now = metrics.borrow();
            now.current_leader == Some(leader.get()) && now.vote == suspect.vote
        };
        follows && !self.contacts.is_open(leader) && self.contacts.heard(leader) == suspect.heard
    }

    /// Campaigns for up to an election timeout, in turns with the other voters.
    async fn campaign(&self, suspect: &Suspect) {
        // Half a turn of delay, because the others may notice the end a moment later.
        let turn = self.timing.heartbeat / 2;
        let until = Instant::now() + self.timing.election_max;
        sleep(turn / 2 + turn * suspect.rank).await;
        while Instant::now() < until && self.is_still_suspect(suspect) {
            if self.raft.trigger().elect(true).await.is_err() {
                return;
            }
            sleep(turn * suspect.voters).await;
        }
    }
}

/// Whether no process listens at the address. Every address of the name must refuse at once.
async fn is_refused(address: &str, patience: Duration) -> bool {
    let attempt = async {
        let mut refused = false;
        for address in lookup_host(address).await? {
            match TcpStream::connect(address).await {
                Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => refused = true,
                Err(error) => return Err(error),
                Ok(_) => return Ok(false),
            }
        }
        Ok(refused)
    };
    matches!(timeout(patience, attempt).await, Ok(Ok(true)))
}

#[cfg(test)]
mod tests {
    use super::*;

    const PATIENCE: Duration = Duration::from_secs(5);

    #[tokio::test]
    async fn only_a_port_without_a_listener_is_refused() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap().to_string();
        assert!(!is_refused(&address, PATIENCE).await, "accepted by the backlog, as of a process that hangs");
        drop(listener);
        assert!(is_refused(&address, PATIENCE).await);
        assert!(!is_refused("no such name.invalid:1", PATIENCE).await);
    }
}
