//! Decides whether `--force-new-cluster` acts. The flag may stay in a unit, and each further effect would split the
//! cluster in two.
//!
//! Invariants:
//! - The flag acts once. It acts again only after a start without it, or if an operator confirms it at a terminal.
//! - It never acts while this member and those that answer are a majority.
//! - It never acts on a member that has not caught up once. Such data may lack most keys, and access control.
//! - It acts beside better data only if the operator accepts the loss.
//! - At a new address, it acts only if the operator says whether it is a copy.
//! - An interrupted attempt is finished without these checks, because the member has left its cluster.
//! - A copy acts beside a majority, and needs no answer of any member. It gets a new id, so that no older release takes it for
//!   a successor.
//! - A member that knows of its removal, and starts with `--observer`, is a copy too. The setting decides, because the
//!   removal may have deleted the stored role.

use std::io;
use std::net::ToSocketAddrs as _;
use std::path::Path;
use std::sync::Arc;

use futures::future::join_all;
use quorate_base::config::{BucketUrl, Config, Uploads};
use quorate_base::net::addresses::{Addresses, leads_here};
use quorate_base::tls::MemberTls;
use quorate_consensus::cluster::standing::replaced_by_recovery;
use quorate_consensus::data_dir::{DataDir, DataDirError, Mark};
use quorate_consensus::peers::greeting::HelloReply;
use quorate_consensus::peers::links::{DISTANT_ANSWER_MAX, Links, LocalMember};
use quorate_member::{Bucket, newer_backup_in};
use quorate_proto::Revision;
use quorate_proto::peer::HelloResponse;
use tokio::task::spawn_blocking;
use tokio::time::Instant;

use super::{MoveRecords, RestoreError, Restored, Survey, force_as, is_rehearsal, open_member};

/// A request for a new cluster from the data of one member.
#[derive(Debug, Clone, Copy)]
pub struct Force {
    /// An operator has confirmed this very start. So the flag was not left in a unit.
    pub is_confirmed: bool,
    /// The new cluster does not take the place of the old one.
    pub is_copy: bool,
    /// The new revision is above this one.
    pub revision_above: Option<Revision>,
}

/// What has become of a [`Force`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Forced {
    Now(Restored),
    /// The flag has had its turn at an earlier start. The member stays in its cluster.
    Before,
    /// The majority is not lost: the voters with these names answer. The member stays in its cluster.
    Needless(Vec<String>),
}

/// The data of a member, and the reasons against forcing it.
pub struct ForcePlan {
    pub survey: Survey,
    /// The other voters that answer, if they are a majority together with this member.
    pub majority: Option<Vec<String>>,
    /// Each sign of better data, with its safe step. An operator who accepts the loss clears them.
    pub objections: Vec<String>,
    /// What the directories beside this one know of moves. The caller adds what other clusters know.
    pub moves: Vec<MoveRecords>,
    /// A removed observer and an interrupted attempt have left the cluster already.
    is_member: bool,
    /// The recorded peer address, if the member is elsewhere and the operator has not said what that means.
    left_address: Option<String>,
}

/// Begins a new cluster from the data of one member, unless that would split a cluster or lose better data.
pub async fn force_once(config: &Config, force: Force) -> Result<Forced, RestoreError> {
    ForcePlan::make(config, force).await?.map_or(Ok(Forced::Before), |plan| plan.carry_out(config, force))
}

/// Notes that the member of this directory has started without the flag. The flag then acts again.
pub fn started_without_force(data_dir: &Path) -> Result<(), DataDirError> {
    Mark::Copied.clear(data_dir)?;
    Mark::Forced.clear(data_dir)
}

impl ForcePlan {
    /// Reads the directory and asks the other members. It changes nothing. `None`: the flag has had its turn.
    pub async fn make(config: &Config, force: Force) -> Result<Option<Self>, RestoreError> {
        let path = &config.data_dir;
        let is_interrupted = Mark::Forcing.is_in(path);
        if Mark::Forced.is_in(path) && !force.is_confirmed && !is_interrupted {
            // A clone has the marks of its source. It must never start as usual, because it would enter that cluster.
            if !force.is_copy {
                return Ok(None);
            }
            if Mark::Copied.is_in(path) {
                return Err(RestoreError::CopiedBefore);
            }
        }
        let survey = Survey::of(path, &config.name)?.ok_or_else(|| RestoreError::Nothing(path.clone()))?;
        let is_member = !is_interrupted && !is_rehearsal(config);
        if survey.identity.removed && is_member {
            return Err(DataDirError::Removed { path: path.clone(), id: survey.identity.member }.into());
        }
        let mut plan =
            Self { survey, majority: None, objections: Vec::new(), moves: Vec::new(), is_member, left_address: None };
        if is_member && !force.is_copy {
            plan.left_address = left_address(config, &plan.survey)?;
            let marks = [
                (
                    Mark::Replaced,
                    "a recovered cluster has replaced this one; let this member join it with an empty directory",
                ),
                (
                    Mark::Outdated,
                    "this is an older copy of the member's data; put the newest back, or choose another member",
                ),
            ];
            plan.objections
                .extend(marks.iter().filter(|(mark, _)| mark.is_in(path)).map(|(_, text)| (*text).to_owned()));
            let (settings, cluster, revision) =
                (config.clone(), plan.survey.lineage.cluster, plan.survey.summary.revision);
            let backup = spawn_blocking(move || newer_backup(&settings, cluster, revision));
            plan.ask_members(config).await?;
            plan.objections.extend(backup.await.map_err(io::Error::other)?);
            let own = path.canonicalize().ok();
            for (other, found) in
                Survey::beside(path, &config.name, |other, id| id == cluster && !Mark::Replaced.is_in(other))
            {
                if found.log_end > plan.survey.log_end && other.canonicalize().ok() != own {
                    plan.objections.push(format!("{} has a newer log of this cluster; use it", other.display()));
                    plan.moves.push(found.moves);
                }
            }
        }
        Ok(Some(plan))
    }

    /// Fails if the member must not be forced.
    pub fn check(&self) -> Result<(), RestoreError> {
        if self.is_member && self.survey.own.is_none() {
            return Err(RestoreError::Incomplete);
        }
        if let Some(address) = &self.left_address {
            return Err(RestoreError::NewAddress(address.clone()));
        }
        if self.objections.is_empty() { Ok(()) } else { Err(RestoreError::Loss(self.objections.clone())) }
    }

    pub fn carry_out(self, config: &Config, force: Force) -> Result<Forced, RestoreError> {
        if let Some(names) = self.majority {
            // Otherwise the flag would act when all members restart together.
            open_member(config)?.set(Mark::Forced)?;
            return Ok(Forced::Needless(names));
        }
        self.check()?;
        force_as(config, force.revision_above, force.is_copy || is_rehearsal(config), &self.moves).map(Forced::Now)
    }

    async fn ask_members(&mut self, config: &Config) -> Result<(), RestoreError> {
        let Survey { identity: own, membership, lineage, .. } = &self.survey;
        let local = LocalMember::new(own.member, own.name.clone(), String::new(), own.cluster);
        let links = Links::new(Arc::new(local), config.timing, MemberTls::open(config)?);
        let (voters, mut running): (Vec<u64>, _) = (membership.voter_ids().collect(), Vec::new());
        let members: Vec<u64> = membership.nodes().map(|(id, _)| *id).collect();
        let others: Vec<_> = membership.nodes().filter(|(id, _)| **id != own.member.get()).collect();
        let greetings = others.iter().map(|(_, node)| greet(&links, &node.peer_address));
        for ((id, node), answer) in others.iter().zip(join_all(greetings).await) {
            match answer {
                Ok(Some(answer)) if lineage.is_replaced_by(&members, &answer) => self
                    .objections
                    .push(format!("{} runs a cluster that has replaced this one; join that cluster", answer.name)),
                Ok(Some(answer)) if answer.cluster_id == lineage.cluster => {
                    self.objections.extend(newer_log(&self.survey, &answer));
                    running.extend((answer.member_id == **id && voters.contains(id)).then_some(answer.name));
                }
                Err(reason) => self.objections.push(format!(
                    "{} runs, but cannot be asked ({reason}); check tls-dir of this member, and try again",
                    node.name
                )),
                Ok(_) => {}
            }
        }
        let present = running.len() + usize::from(voters.contains(&own.member.get()));
        self.majority = (!running.is_empty() && present > voters.len() / 2).then_some(running);
        // A dry run also works while the member runs with this very directory.
        if let Some(node) = self.survey.own.as_ref().filter(|_| !DataDir::is_in_use(&config.data_dir))
            && links.hello(&node.peer_address).await.is_ok_and(|answer| answer.member_id == own.member.get())
        {
            return Err(RestoreError::Clone(node.peer_address.clone()));
        }
        Ok(())
    }
}

fn left_address(config: &Config, survey: &Survey) -> Result<Option<String>, RestoreError> {
    // A restore records the addresses of its flags, which prove nothing.
    let recorded = if Mark::Restored.is_in(&config.data_dir) {
        let members = open_member(config)?.snapshot_source()?.members;
        members.into_iter().find(|(name, _)| *name == config.name).map(|(_, address)| address)
    } else {
        survey.own.as_ref().map(|node| node.peer_address.clone())
    };
    let recorded = recorded.unwrap_or_else(|| "no address".to_owned());
    let first =
        |address: &str| address.to_socket_addrs()?.next().ok_or(io::Error::from(io::ErrorKind::AddrNotAvailable));
    let (clients, peers) = (first(&config.listen)?, first(&config.peer_listen)?);
    let is_here = leads_here(&recorded, peers, &Addresses::new(config, clients, peers).peer);
    let replaced = replaced_by_recovery(survey.lineage.with_predecessors(), is_here, config.replaces);
    Ok(replaced.is_none().then_some(recorded))
}

/// `None`: no member runs there. An error: one runs, but does not tell what it has.
async fn greet(links: &Links, address: &str) -> Result<Option<HelloResponse>, String> {
    match links.greet(address, DISTANT_ANSWER_MAX).await {
        HelloReply::Answer(answer) => Ok(Some(*answer)),
        HelloReply::Starting(_) => Err("it is starting".to_owned()),
        HelloReply::Unaskable(reason) => Err(reason),
        HelloReply::Silent(reason) => {
            tracing::info!(address, reason, "a member does not answer");
            Ok(None)
        }
    }
}

/// Says so if another member of the cluster has a newer log, or may have one.
fn newer_log(survey: &Survey, other: &HelloResponse) -> Option<String> {
    let (name, (term, index)) = (&other.name, survey.log_end.map_or((0, 0), |id| (id.leader_id.term, id.index)));
    let Some(end) = other.log_end else {
        return Some(format!(
            "{name} runs an older program, which does not tell its log; stop it if `quorate status` shows no LOG above \
             {term}/{index} for it"
        ));
    };
    ((end.term, end.index) > (term, index)).then(|| {
        format!(
            "{name} has a newer log ({}/{}, and this member {term}/{index}); force that member",
            end.term, end.index
        )
    })
}

/// Says so if the cluster has a scheduled backup above `revision`, or if wrong keys hide it. It blocks its thread.
fn newer_backup(config: &Config, cluster: u64, revision: Revision) -> Option<String> {
    if config.uploads.is_none() && config.backups.is_none() {
        tracing::info!("no backup is compared with this data, because neither backup-url nor backup-dir is set");
    }
    let is_newer = |name: String| format!("the backup {name} is newer than this data; restore it");
    let in_bucket = config.uploads.as_ref().and_then(|Uploads { url, access, .. }| {
        let deadline = Instant::now() + DISTANT_ANSWER_MAX;
        let bucket = Bucket::open(&url.bucket, access, move || Instant::now() < deadline);
        let bucket = bucket.map_err(|error| io::Error::new(io::ErrorKind::PermissionDenied, error));
        match bucket.and_then(|bucket| bucket.own_backups(&url.path)) {
            Ok(listed) => {
                let newest = listed.into_iter().rfind(|it| it.cluster_id == cluster && it.revision > revision)?;
                Some(is_newer(BucketUrl { path: newest.path, ..url.clone() }.to_string()))
            }
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
                Some(format!("{url} may have a newer backup, but cannot be listed ({error}); correct its keys"))
            }
            // The bucket may be in the lost region.
            Err(error) => {
                tracing::warn!(%error, "cannot look for a newer backup in the bucket");
                None
            }
        }
    });
    let in_dir = || newer_backup_in(&config.backups.as_ref()?.dir, cluster, revision);
    in_bucket.or_else(|| Some(is_newer(in_dir()?.display().to_string())))
}
