//! Decides whether `--force-new-cluster` acts. The flag may stay in a unit, and each further effect would split the
//! cluster in two.
//!
//! Invariants:
//! - The flag acts once. It acts again only after a start without it, or if an operator confirms it at a terminal.
//! - It never acts while this member and those that answer are a majority.
//! - The exception is a rehearsal: a member knows of its removal, and starts with `--observer`. The setting decides,
//!   because the removal may have deleted the stored role. The member gets a new id, so that one which has missed the
//!   removal does not take it for a successor, and end. This needs no answer of any member.

use std::path::Path;
use std::sync::Arc;

use futures::future::join_all;
use quorate_base::config::Config;
use quorate_base::runtime::chance;
use quorate_base::tls::MemberTls;
use quorate_consensus::data_dir::{DataDir, DataDirError, Mark};
use quorate_consensus::log::disk::{LogDisk as _, RocksLogDisk};
use quorate_consensus::peers::links::{Links, LocalMember};
use quorate_consensus::store::rocks::RocksStore;
use quorate_consensus::store::snapshot::meta_of;
use quorate_consensus::store::state_dir::StateDir;
use quorate_consensus::types::{EntryPayload, Membership};
use quorate_proto::{ClusterId, MemberId, Revision};
use rocksdb::Cache;

use super::{CACHE_BYTES, REPLAY_BYTES, RestoreError, Restored, force_new_cluster, open_member};

/// A request for a new cluster from the data of one member.
#[derive(Debug, Clone, Copy)]
pub struct Force {
    /// An operator has confirmed this very start. So the flag was not left in a unit.
    pub is_confirmed: bool,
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

/// Begins a new cluster from the data of one member, unless that would split a cluster.
pub async fn force_once(config: &Config, force: Force) -> Result<Forced, RestoreError> {
    let is_rehearsal = config.observer && DataDir::identity_in(&config.data_dir).is_some_and(|own| own.removed);
    let dir = if is_rehearsal { DataDir::open_removed(&config.data_dir, &config.name)? } else { open_member(config)? };
    if dir.has(Mark::Forced) && !force.is_confirmed {
        return Ok(Forced::Before);
    }
    if is_rehearsal {
        dir.begin_cluster_as(chance::id(MemberId::new))?;
        tracing::warn!("this observer was removed, so it takes a new id, and its old cluster goes on");
    } else if let Some(names) = running_majority(config, &dir).await? {
        // Otherwise the flag would act when all members restart together.
        dir.set(Mark::Forced)?;
        return Ok(Forced::Needless(names));
    }
    drop(dir);
    force_new_cluster(config, force.revision_above).map(Forced::Now)
}

/// Notes that the running member of this directory has started without the flag. The flag then acts again.
pub fn started_without_force(data_dir: &Path) -> Result<(), DataDirError> {
    Mark::Forced.clear(data_dir)
}

/// The names of the other voters that answer, if they are a majority together with this member.
async fn running_majority(config: &Config, dir: &DataDir) -> Result<Option<Vec<String>>, RestoreError> {
    let (own, membership) = (dir.identity(), newest_membership(dir)?);
    let local = LocalMember::new(own.member, own.name, String::new(), own.cluster);
    let links = Links::new(Arc::new(local), config.timing, MemberTls::open(config)?);
    let voters: Vec<u64> = membership.voter_ids().collect();
    let others: Vec<_> = membership.nodes().filter(|(id, _)| voters.contains(id) && **id != own.member.get()).collect();
    let answers = join_all(others.iter().map(|(_, node)| links.hello(&node.peer_address))).await;
    let of_cluster = answers.into_iter().flatten().filter(|answer| ClusterId::new(answer.cluster_id) == own.cluster);
    let running = of_cluster.filter(|answer| others.iter().any(|(id, _)| **id == answer.member_id));
    let names: Vec<String> = running.map(|answer| answer.name).collect();
    let present = names.len() + usize::from(voters.contains(&own.member.get()));
    Ok((!names.is_empty() && present > voters.len() / 2).then_some(names))
}

/// The last membership in the log, or else that of the store. No entry is applied.
fn newest_membership(dir: &DataDir) -> Result<Membership, RestoreError> {
    let state = StateDir::open(dir.state())?;
    let applied = meta_of(&RocksStore::open(&state.path(), &Cache::new_lru_cache(CACHE_BYTES))?)?;
    let log = RocksLogDisk::open(&dir.log())?;
    let mut membership = applied.last_membership.membership().clone();
    let mut next = applied.last_log_id.map_or(0, |id| id.index + 1);
    let end = log.load()?.last.map_or(0, |id| id.index + 1);
    while next < end {
        for entry in log.read(next, end, REPLAY_BYTES)? {
            next = entry.log_id.index + 1;
            if let EntryPayload::Membership(newer) = entry.payload {
                membership = newer;
            }
        }
    }
    Ok(membership)
}
