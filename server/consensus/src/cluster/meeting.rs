//! The first start of a member with `--cluster`. It finds the other members, and then either begins the cluster or
//! claims its name in a cluster that has begun. `founding.rs` chooses the member that begins.
//!
//! Invariants:
//! - An empty member never replaces another one. It claims a name that is still free, or refuses to start. With
//!   `cluster-state = existing` it founds nothing, and joins once its name is free.
//! - No cluster is founded while a listed member says that it is starting. By default, none while one is silent.
//! - The first start ends, and clients are served, once a majority of the listed names has votes.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::join_all;
use parking_lot::Mutex;
use quorate_base::config::Start;
use quorate_base::runtime::chance;
use quorate_proto::peer::{ClaimRequest, FoundRequest, FoundResponse, HelloResponse};
use quorate_proto::{ClusterId, MemberId};
use tokio::time::{Instant, sleep, timeout};
use tonic::{Code, Status};

use crate::cluster::bootstrap::{ATTEMPT, Bootstrap, BootstrapError, derive_cluster, refused};
use crate::cluster::founding::{Turnout, choose, is_starting, read_pledge};
use crate::cluster::membership::MembershipLock;
use crate::data_dir::DataDirError;
use crate::peers::links::{answer_max, answered, reason};
use crate::types::Node;

/// Pause between two rounds of questions.
const PAUSE: Duration = Duration::from_millis(50);
/// Pause after a refused join. It lasts until an operator has removed the old member, and the leader logs each attempt.
const JOIN_PAUSE: Duration = Duration::from_secs(1);
/// A majority waits this long for the other members. Each one that comes later costs some changes of membership.
const GRACE: Duration = Duration::from_secs(2);
/// Members propose a founder in the order of their ids, this long after each other.
const TURN: Duration = Duration::from_secs(1);
/// A member that catches up slowly serves clients without a vote after this time.
const VOTE_PATIENCE: Duration = Duration::from_secs(10);

/// Why an empty member begins no cluster.
pub const MAY_NOT_FOUND: &str = "this member is empty, and begins no cluster. If its cluster-state is existing, bring \
    back a member that has the data, or restore a snapshot; for a new, empty cluster, set cluster-state to new (the \
    Debian units set it in /etc/quorate/*.env), or found-before to a later time. If it has revision-above, start the \
    listed member whose name sorts first, with the same setting";

/// A listed member that belongs to no running cluster yet.
struct EmptyMember {
    node: Node,
    founds_secured: bool,
}

/// The replies of one round of questions.
#[derive(Default)]
struct Replies {
    /// The running cluster that knows this member.
    known_by: Option<ClusterId>,
    /// The address of a member whose running cluster awaits this one.
    awaited_at: Option<String>,
    /// The addresses of members whose running cluster does not know this one, which may join it.
    running_at: Vec<String>,
    /// The name and the address of a member whose running cluster neither knows nor awaits this one.
    unknown_to: Option<(String, String)>,
    /// A listed member is starting, and may have data.
    is_any_starting: bool,
    /// The empty members, which wait too.
    newcomers: BTreeMap<MemberId, EmptyMember>,
    /// Why other addresses gave no reply.
    missing: Vec<String>,
}

impl Replies {
    /// The name of an empty member that would found a cluster with access control.
    fn securing(&self) -> Option<String> {
        self.newcomers.values().find(|newcomer| newcomer.founds_secured).map(|newcomer| newcomer.node.name.clone())
    }

    fn refuse_if_unknown(&self, own: MemberId) -> Result<(), BootstrapError> {
        // A member that has just joined may still have a membership from before this name was awaited.
        if let (Some((name, address)), None) = (&self.unknown_to, &self.awaited_at) {
            return refused(format!(
                "this member is empty (its id is {own}, new), but {name:?} at {address} belongs to a running \
                 cluster that does not know it; if it is to replace a member that lost its directory, remove the \
                 old one from the cluster, then start this one with --join instead of --cluster"
            ));
        }
        Ok(())
    }
}

impl Bootstrap {
    /// Asks all listed members repeatedly, until this one belongs to a cluster.
    pub(crate) async fn meet(&self, listed: &[(String, String)]) -> Result<(), BootstrapError> {
        let own = self.local().id;
        let belongs = self.local().cluster().is_some();
        let mut round = if belongs { 0 } else { self.acceptor.begin()? };
        let (mut logged, mut enough_since, mut chosen) = (String::new(), None, None);
        if self.is_founder() {
            // It was chosen before a restart, and the others may already wait for it.
            return self.begin_for_all().await;
        }
        loop {
            let mut seen = self.ask_all(listed).await?;
            if let Some(cluster) = seen.known_by {
                return self.belong(cluster);
            }
            seen.refuse_if_unknown(own)?;
            let are_enough = self.are_enough(&mut seen, listed.len());
            enough_since = enough_since.filter(|_| are_enough).or(are_enough.then(Instant::now));
            let joins = seen.awaited_at.is_none() && !seen.running_at.is_empty();
            // Any of them, because one may be cut off, or be left over from an earlier cluster.
            if let Some(address) = seen.awaited_at.as_ref().or(seen.running_at.iter().min_by_key(|_| chance::draw())) {
                match self.claim(address, self.own_node(), joins).await {
                    Ok(cluster) => {
                        tracing::info!(%cluster, "added to the cluster as a learner");
                        return self.belong(cluster);
                    }
                    Err(status) => seen.missing.push(format!("{address}: {}", status.message())),
                }
            } else if belongs {
                seen.missing.push("no running member of this member's cluster lists it".to_owned());
            } else if !self.acceptor.may_found {
                seen.missing.push(MAY_NOT_FOUND.to_owned());
            } else if let Some(name) = seen.securing().filter(|_| self.acceptor.leaves_founding_to_secured()) {
                seen.missing.push(format!("{name} is to begin the cluster, because it has root-password-file"));
            } else if let Some(founder) = chosen {
                // The founder learns of the choice by its own proposal, which a further one of this member could outbid.
                seen.missing.push(format!("member {founder} is to begin the cluster"));
            } else if enough_since.is_some_and(|since| self.is_due(&seen, since)) {
                round = round.max(self.acceptor.begin()?);
                match self.choose_founder(&mut seen, listed.len(), round).await {
                    Ok(founder) if founder == own => return self.begin_for_all().await,
                    Ok(founder) => chosen = Some(founder),
                    Err(met) => round = met,
                }
                enough_since = Some(Instant::now());
            }
            let missing = seen.missing.join("; ");
            if missing != logged && !missing.is_empty() {
                tracing::info!(missing, "waiting for the other members of --cluster");
                logged = missing;
            }
            // The random part keeps two members from disturbing each other again and again.
            sleep(if joins { JOIN_PAUSE } else { PAUSE } + Duration::from_millis(chance::draw() % 50)).await;
        }
    }

    /// The listed members without this one.
    pub(super) fn others<'a>(&self, listed: &'a [(String, String)]) -> impl Iterator<Item = &'a (String, String)> {
        listed.iter().filter(|(name, _)| *name != self.local().name)
    }

    /// Asks all listed members once which member is at their address.
    async fn ask_all(&self, listed: &[(String, String)]) -> Result<Replies, BootstrapError> {
        let mut seen = Replies::default();
        let asked =
            self.others(listed).map(|(name, address)| async move { (name, address, self.links.hello(address).await) });
        for (name, address, answer) in join_all(asked).await {
            match answer {
                Ok(answer) => self.classify(name, address, answer, &mut seen)?,
                Err(status) if status.code() == Code::InvalidArgument => return refused(status.message().to_owned()),
                Err(status) => {
                    seen.is_any_starting |= is_starting(&status);
                    seen.missing.push(format!("{name} at {address}: {}", reason(&status)));
                }
            }
            if seen.known_by.is_some() {
                break;
            }
        }
        Ok(seen)
    }

    /// Whether the empty members may begin a cluster. If only a word of the operator is missing, the log says so.
    fn are_enough(&self, seen: &mut Replies, listed: usize) -> bool {
        let turnout = Turnout { listed, empty: seen.newcomers.len() + 1, is_any_starting: seen.is_any_starting };
        let is_first_start =
            self.acceptor.may_found && seen.awaited_at.is_none() && !self.acceptor.founds_with_majority;
        seen.missing.extend(turnout.advice().filter(|_| is_first_start).map(str::to_owned));
        turnout.allows_founding(self.acceptor.founds_with_majority)
    }

    fn is_due(&self, seen: &Replies, enough_since: Instant) -> bool {
        let before = seen.newcomers.keys().filter(|id| **id < self.local().id).count();
        let grace = if seen.missing.is_empty() { Duration::ZERO } else { GRACE };
        enough_since.elapsed() >= grace + TURN * u32::try_from(before).unwrap_or(u32::MAX)
    }

    /// Tries to choose a founder. The error is the round that the next attempt has to exceed.
    async fn choose_founder(&self, seen: &mut Replies, names: usize, round: u64) -> Result<MemberId, u64> {
        let members: Vec<MemberId> = [self.local().id].into_iter().chain(seen.newcomers.keys().copied()).collect();
        let refusals = Mutex::new(Vec::new());
        let ask = |member: MemberId, ballot, founder| {
            let address = seen.newcomers.get(&member).map(|newcomer| newcomer.node.peer_address.clone());
            let (request, refusals) = (self.acceptor.request(ballot, founder), &refusals);
            async move {
                let answer = match address {
                    Some(address) => self.ask_pledge(&address, request).await,
                    None => self.acceptor.found(&request),
                };
                let refused = |refusal: Status| refusals.lock().push(format!("member {member}: {}", refusal.message()));
                answer.map_err(refused).ok().map(read_pledge)
            }
        };
        let chosen = choose(&members, names, round, ask).await;
        seen.missing.append(&mut refusals.into_inner());
        chosen
    }

    async fn ask_pledge(&self, address: &str, request: FoundRequest) -> Result<FoundResponse, Status> {
        let mut peer = self.links.connect(address)?;
        answered(answer_max(address), peer.found(request)).await
    }

    /// Asks a member of a running cluster, at its peer address, to add this one as a learner, or to change its record.
    /// With `joins`, the cluster need not await its name.
    pub(crate) async fn claim(&self, address: &str, own: Node, joins: bool) -> Result<ClusterId, Status> {
        let mut peer = self.links.connect(address)?;
        let Node { name, peer_address, client_address, observer } = own;
        let request = ClaimRequest {
            member_id: self.local().id.get(),
            name,
            peer_address,
            client_address,
            state_version_max: self.local().versions.max,
            joins,
            observer,
        };
        let cluster = ClusterId::new(answered(ATTEMPT, peer.claim(request)).await?.cluster_id);
        cluster.ok_or_else(|| Status::unavailable("it does not say which cluster it belongs to"))
    }

    /// Begins the cluster, and records the other listed names before any other change of membership.
    async fn begin_for_all(&self) -> Result<(), BootstrapError> {
        let lock = self.consensus.raft().extension::<MembershipLock>();
        let _locked = lock.0.lock().await;
        self.begin_alone().await?;
        self.await_the_others().await
    }

    /// Whether this member has begun its cluster alone.
    pub(crate) fn is_founder(&self) -> bool {
        self.local().cluster() == Some(derive_cluster(self.local().id))
    }

    /// Ends the first start. Returns once clients may be served.
    pub(crate) async fn complete(&self) -> Result<(), BootstrapError> {
        if self.is_founder() {
            // Does nothing if that was done before a restart.
            let lock = self.consensus.raft().extension::<MembershipLock>();
            let _locked = lock.0.lock().await;
            self.await_the_others().await?;
        }
        let patience = Instant::now() + VOTE_PATIENCE;
        let mut applied = self.consensus.applied();
        loop {
            let mut members = self.consensus.status().members;
            members.retain(|member| !member.observer);
            let votes = members.iter().filter(|member| !member.learner).count();
            let has_vote = members.iter().any(|member| !member.learner && member.id == self.local().id);
            if votes > members.len() / 2 && (has_vote || Instant::now() >= patience) {
                return Ok(self.acceptor.end()?);
            }
            // A membership is in force once it is applied. An error means that the member is stopping.
            if matches!(timeout(PAUSE, applied.changed()).await, Ok(Err(_))) {
                return Err(BootstrapError::Stopped);
            }
        }
    }

    /// Records the other listed names in the cluster that this member has begun. This is its first change of
    /// membership.
    async fn await_the_others(&self) -> Result<(), BootstrapError> {
        let mut metrics = self.consensus.raft().metrics();
        loop {
            let (is_ready, index) = {
                let now = metrics.borrow_and_update();
                // A membership can be changed only after it is committed.
                let is_committed = now.committed_membership_config.log_id().is_some();
                let index = now.membership_config.log_id().as_ref().map(|log_id| log_id.index);
                (is_committed && now.state.is_leader(), index)
            };
            match index {
                Some(0) if is_ready => break,
                Some(1..) => return Ok(()),
                _ if metrics.changed().await.is_err() => return Err(BootstrapError::Stopped),
                _ => {}
            }
        }
        let Start::Cluster(listed) = &self.start else {
            return refused(
                "the first start of this member is not over; start it with the same --cluster again".to_owned(),
            );
        };
        let awaited: Vec<_> =
            self.others(listed).map(|(name, address)| Node::awaited(name.clone(), address.clone())).collect();
        if awaited.is_empty() { Ok(()) } else { Ok(self.consensus.await_members(awaited).await?) }
    }

    /// Adds an answer to the replies, or refuses it.
    fn classify(
        &self,
        name: &str,
        address: &str,
        answer: HelloResponse,
        seen: &mut Replies,
    ) -> Result<(), BootstrapError> {
        let own = self.local().id;
        let Some(id) = MemberId::new(answer.member_id).filter(|id| *id != own) else {
            return refused(format!("{address} leads back to this member, not to {name:?}; correct --cluster"));
        };
        if answer.name != name {
            return refused(format!("at {address} is {:?}, not {name:?}; correct --cluster or --name", answer.name));
        }
        let cluster = ClusterId::new(answer.cluster_id);
        if !answer.initialised && !answer.founds_by_majority {
            // Its cluster may have data.
            seen.is_any_starting = true;
            seen.missing.push(format!("{name} has joined a cluster and has no log of it yet, or runs release 0.1.0"));
            return Ok(());
        }
        if !answer.initialised {
            let node = Node { client_address: answer.client_address, ..Node::awaited(answer.name, address.to_owned()) };
            let newcomer = EmptyMember { node, founds_secured: answer.founds_secured };
            if seen.newcomers.insert(id, newcomer).is_some() {
                return refused(format!("{name:?} answers at two of the addresses of --cluster; correct it"));
            }
            return Ok(());
        }
        let is_awaited = answer.awaited.iter().any(|name| *name == self.local().name);
        match (cluster, self.local().cluster()) {
            (Some(cluster), _) if answer.members.contains(&own.get()) => seen.known_by = Some(cluster),
            (Some(asked), Some(found)) if asked != found => {
                return Err(DataDirError::OtherCluster { path: self.data_dir.path().to_owned(), found, asked }.into());
            }
            (Some(_), _) if is_awaited => seen.awaited_at = Some(address.to_owned()),
            (Some(_), _) if !self.acceptor.may_found => seen.running_at.push(address.to_owned()),
            _ => seen.unknown_to = Some((name.to_owned(), address.to_owned())),
        }
        Ok(())
    }
}
