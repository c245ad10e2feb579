//! The other data directories of a member in the same folder. A restore leaves the old directory beside the new one, and a
//! rollback of the settings would bring the old cluster back.
//!
//! Invariants:
//! - Of two directories with one name, one peer address and one origin, the earlier never serves after the later.
//! - A restored copy that is never started, or that runs at another address, replaces nothing.

use std::fs;
use std::path::{Path, PathBuf};

use quorate_base::net::addresses::is_same;
use quorate_consensus::Consensus;
use quorate_consensus::data_dir::{DataDir, DataDirError, Mark, is_recovered};

use super::Survey;

/// Marks the directories that this one replaces. Fails if this one is replaced.
pub(crate) fn settle(dir: &DataDir, consensus: &Consensus, peer_address: &str) -> Result<(), DataDirError> {
    let identity = dir.identity();
    // The lineage arrives with the data.
    let cluster = identity.cluster.filter(|_| consensus.applied_now().next_index > 0);
    let Some(own) = cluster.and_then(|cluster| consensus.lineage(cluster)) else { return Ok(()) };
    let may_be_related = |cluster| cluster != own.cluster && (is_recovered(cluster) || is_recovered(own.cluster));
    for (path, other) in surveys(dir.path(), &identity.name, may_be_related) {
        // An unserved restore has no address yet. It looks for its successors itself, when it starts.
        if Mark::Restored.is_in(&path) || other.own.is_some_and(|node| !is_same(&node.peer_address, peer_address)) {
            continue;
        }
        if other.lineage.replaces(own) {
            tracing::error!(path = %path.display(), "this directory has the later cluster of this member");
            return Err(dir.end_as_replaced());
        }
        if own.replaces(other.lineage) && !dir.has(Mark::Restored) {
            match Mark::Replaced.set_in(&path) {
                Ok(()) => tracing::warn!(path = %path.display(), "this old directory is replaced, and keeps its data"),
                Err(error) => tracing::warn!(%error, "an old directory cannot be marked as replaced; move it away"),
            }
        }
    }
    Ok(())
}

/// The readable directories of the member `name` beside `path` that are not replaced, and whose cluster is wanted.
pub(super) fn surveys(path: &Path, name: &str, is_wanted: impl Fn(u64) -> bool) -> Vec<(PathBuf, Survey)> {
    let folder = std::path::absolute(path).ok().and_then(|path| fs::read_dir(path.parent()?).ok());
    let paths = folder.into_iter().flatten().flatten().map(|entry| entry.path()).filter(|path| {
        let cluster = DataDir::identity_in(path).filter(|other| other.name == name).and_then(|other| other.cluster);
        cluster.is_some_and(|cluster| is_wanted(cluster.get())) && !Mark::Replaced.is_in(path)
    });
    let survey = |path: PathBuf| {
        let survey = Survey::of(&path, name);
        let survey =
            survey.inspect_err(|error| tracing::info!(%error, "another directory of this member is unreadable"));
        Some((path, survey.ok()?))
    };
    paths.filter_map(survey).collect()
}
