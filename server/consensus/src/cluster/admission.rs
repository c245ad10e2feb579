//! Decides which members may enter the cluster through the peer port, and records each decision in the audit log.
//!
//! A member receives all data, and can sign sessions of `root`. So under access control it needs a member's certificate,
//! or an address that the cluster awaits: one in `--cluster`, or one that a caller with the right `cluster` announced.
//!
//! Invariants:
//! - A claim without a certificate is decided behind a read barrier, because this member may lag behind `auth enable`.
//! - Under access control, such a claim never changes the record of a member. Member ids are no secret.

use std::sync::{Arc, OnceLock, Weak};

use futures::future::join_all;
use quorate_base::error::ConsensusError;
use quorate_base::net::addresses::{canonical, is_same};
use quorate_base::runtime::chance;
use quorate_base::tls::socket::Remote;
use quorate_proto::MemberId;
use quorate_proto::peer::ClaimRequest;
use quorate_state::versions::STATE_VERSION;
use tokio::time::Instant;
use tonic::{Code, Status};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::cluster::bootstrap::ATTEMPT;
use crate::peers::links::Links;
use crate::peers::recognition::{Lists, Recognition};
use crate::{Consensus, MemberRecord};

/// The longest name or address of a member. A host name has at most 253 bytes, and its port follows.
const TEXT_BYTES_MAX: usize = 300;

/// Records the members that join or move through the peer port.
pub trait ClaimLog: Send + Sync {
    /// `refusal` is the reason if the claim was refused.
    fn claimed(&self, remote: &Remote, detail: String, refusal: Option<&str>);
}

/// The log of claims, in Raft's extensions.
#[derive(Clone, Default)]
struct ClaimAudit(Arc<OnceLock<Weak<dyn ClaimLog>>>);

impl Consensus {
    /// Records claims in this audit log. Only the first call counts.
    pub fn audit_claims(&self, log: Weak<impl ClaimLog + 'static>) {
        let _ = self.raft().extension::<ClaimAudit>().0.set(log);
    }

    /// Lists the peer address of a member that has not started yet. Gives the id of this entry, and the new list.
    pub async fn announce(
        &self,
        peer_address: String,
        deadline: Instant,
    ) -> Result<(MemberId, Vec<MemberRecord>), ConsensusError> {
        let id = chance::id(|random| MemberId::new(announced_id(random, &peer_address)));
        let (name, client_address) = (String::new(), String::new());
        let entry = MemberRecord { id, name, peer_address, client_address, learner: true, observer: false };
        Ok((id, self.add_learner(entry, STATE_VERSION, deadline).await?))
    }

    /// Answers `Peer.Claim`: adds the caller as a learner, or records its new addresses.
    pub(crate) async fn admit(
        &self,
        recognition: &Recognition,
        asked: ClaimRequest,
        remote: &Remote,
    ) -> Result<(), Status> {
        let ClaimRequest { member_id, name, peer_address, client_address, state_version_max, joins, observer } = asked;
        let id = MemberId::new(member_id).ok_or_else(|| Status::invalid_argument("the member id is 0"))?;
        if [&name, &peer_address, &client_address].iter().any(|text| text.len() > TEXT_BYTES_MAX) {
            return Err(Status::invalid_argument(format!("a name or an address has more than {TEXT_BYTES_MAX} bytes")));
        }
        let verb = if self.has_member(id) { "move" } else { "add" };
        let role = if observer { "observer" } else { "member" };
        let detail = format!("{verb} the {role} {name} ({id}) with the peer address {peer_address}");
        let asked = MemberRecord { id, name, peer_address, client_address, learner: true, observer };
        let deadline = Instant::now() + ATTEMPT;
        let added = async {
            recognition.check(remote, Lists::OfAllMembers).await?;
            let is_trusted = remote.certificate.is_some() || self.is_open(deadline).await?;
            let record = self.record_for(&recognition.links, asked, joins, is_trusted).await?;
            self.add_learner(record, state_version_max, deadline).await.map_err(status_of)
        };
        let added = added.await.map(drop);
        // The caller repeats a claim that was unavailable, and the repetition gets the line.
        let is_decided = !added.as_ref().is_err_and(|status| status.code() == Code::Unavailable);
        let log = self.raft().extension::<ClaimAudit>().0.get().and_then(Weak::upgrade);
        if let Some(log) = log.filter(|_| is_decided) {
            log.claimed(remote, detail, added.as_ref().err().map(Status::message));
        }
        added
    }

    /// The names of the running members at whose peer port other machines would bypass access control.
    pub async fn bypasses(&self) -> Vec<String> {
        let ask = async |member: MemberRecord| {
            let answer = self.parts.peers.hello(&member.peer_address).await?;
            answer.bypasses_access_control.then_some(member.name)
        };
        join_all(self.status().members.into_iter().map(ask)).await.into_iter().flatten().collect()
    }

    /// Whether access control is disabled.
    async fn is_open(&self, deadline: Instant) -> Result<bool, Status> {
        self.read_barrier(deadline).await.map_err(status_of)?;
        Ok(!self.applied_now().auth.enabled)
    }

    /// The record that the cluster gets for a claim, or the refusal.
    async fn record_for(
        &self,
        links: &Links,
        asked: MemberRecord,
        joins: bool,
        is_trusted: bool,
    ) -> Result<MemberRecord, Status> {
        let members = self.status().members;
        let awaited = || members.iter().filter(|entry| entry.client_address.is_empty());
        if !joins && !awaited().any(|entry| entry.name == asked.name) {
            return Err(Status::failed_precondition("its name is not awaited any more"));
        }
        let known = members.iter().find(|member| member.id == asked.id);
        for entry in awaited().filter(|entry| known.is_none() && (entry.name.is_empty() || entry.name == asked.name)) {
            match links.hello(&entry.peer_address).await {
                Ok(found) if found.member_id == asked.id.get() => {
                    // The other members know the listed address, so it is kept. The rest comes from the member there.
                    let (name, client_address) = (found.name, found.client_address);
                    return Ok(MemberRecord {
                        name,
                        peer_address: entry.peer_address.clone(),
                        client_address,
                        ..asked
                    });
                }
                Err(_) if !is_trusted && is_same(&entry.peer_address, &asked.peer_address) => {
                    return Err(Status::unavailable(format!("no member answers at {}", entry.peer_address)));
                }
                _ => {}
            }
        }
        match known {
            _ if is_trusted => Ok(asked),
            // The answer to an earlier claim was lost.
            Some(known) if is_same(&known.peer_address, &asked.peer_address) => Ok(known.clone()),
            Some(known) => Err(Status::permission_denied(format!(
                "access control is enabled, so a member needs its certificate (tls-dir) to move; start it at {} again, or \
                 remove it and add it anew",
                known.peer_address
            ))),
            None => Err(Status::permission_denied(format!(
                "access control is enabled, so a new member needs a member's certificate (tls-dir); without TLS, first run \
                 `quorate member add {}` with the right `cluster`",
                asked.peer_address
            ))),
        }
    }
}

/// Whether [`Consensus::announce`] made this id for this address. A member replaces the announced entry with an id of its
/// own, but the caller of etcd's `MemberAdd` knows only the first id.
pub fn was_announced_for(id: u64, peer_address: &str) -> bool {
    id == announced_id(id, peer_address)
}

/// The upper half of `random`, followed by a hash of that half and the address.
fn announced_id(random: u64, peer_address: &str) -> u64 {
    let upper = random >> 32 << 32;
    upper | (xxh3_64_with_seed(canonical(peer_address).as_bytes(), upper) >> 32)
}

fn status_of(error: ConsensusError) -> Status {
    match error {
        ConsensusError::Membership { reason } => Status::failed_precondition(reason),
        error => Status::unavailable(error.to_string()),
    }
}
