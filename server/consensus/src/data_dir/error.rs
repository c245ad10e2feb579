//! The reasons why a data directory cannot be used, each with the next step.

use std::io;
use std::path::PathBuf;

use quorate_base::runbook::{SEE, Symptom};
use quorate_proto::{ClusterId, MemberId};

use super::{FORMAT, NeedsRelease};
use crate::store::state_dir::REJOIN_ADVICE;

#[derive(Debug, thiserror::Error)]
pub enum DataDirError {
    #[error("{} is in use by another process; stop it, or give this member a directory of its own", path.display())]
    InUse { path: PathBuf },
    #[error(
        "{} is not empty and is no data directory of a member (it has {found:?}); choose an empty or new directory",
        path.display()
    )]
    Foreign { path: PathBuf, found: String },
    #[error(
        "{} would be a new, empty member inside the data directory {}; if that was restored for this member, name it \
         with --data-dir, or restore into the inner one",
        path.display(),
        outer.display()
    )]
    Nested { path: PathBuf, outer: PathBuf },
    /// Written by a newer program.
    #[error("{} has format {found}, this program knows {FORMAT}; start it with a newer program", path.display())]
    Newer { path: PathBuf, found: u32 },
    #[error("{}: {needs}", path.display())]
    NeedsRelease { path: PathBuf, needs: NeedsRelease },
    #[error(
        "{} belongs to a cluster that was replaced by a restore or by --force-new-cluster. It may have \
         writes that the new cluster lacks. Start this member with its new directory, or move this one aside and \
         let the member join the new cluster. If the recovery was a mistake, it can be undone{SEE}{}",
        path.display(),
        Symptom::Replaced.link()
    )]
    Replaced { path: PathBuf },
    #[error("{} was restored, and must not begin: {reason}{SEE}{}", path.display(), Symptom::RefusedRestore.link())]
    Restored { path: PathBuf, reason: String },
    #[error(
        "{}: --force-new-cluster was interrupted; repeat that command to finish it{SEE}{}",
        path.display(),
        Symptom::HalfForced.link()
    )]
    HalfForced { path: PathBuf },
    /// A file is missing or has wrong content.
    #[error("{}: {what}; {REJOIN_ADVICE}", path.display())]
    Damaged { path: PathBuf, what: String },
    #[error(
        "{} belongs to member {found:?} ({id}), not to {asked:?}; check --data-dir and --name",
        path.display()
    )]
    OtherMember {
        path: PathBuf,
        found: String,
        /// The id of the member that the directory belongs to.
        id: MemberId,
        asked: String,
    },
    #[error(
        "{} belongs to cluster {found}, not to {asked}; check --data-dir and the addresses of the other members. Keep this \
         directory: if they have lost theirs, it is the last copy. To join their cluster, choose an empty directory",
        path.display()
    )]
    OtherCluster {
        path: PathBuf,
        found: ClusterId,
        /// The cluster that this member has reached.
        asked: ClusterId,
    },
    #[error(
        "{}: member {id} was removed from its cluster; to bring it back, move its directory aside and start it with --join",
        path.display()
    )]
    Removed { path: PathBuf, id: MemberId },
    #[error(
        "{}: this is an older copy of the member's data, without entries that the member has acknowledged; put the \
         newest data back, or remove the member from the cluster, move the directory aside and start it with --join{SEE}{}",
        path.display(),
        Symptom::Outdated.link()
    )]
    Outdated { path: PathBuf },
    /// The first start was with another list of members.
    #[error(
        "{}: this member has agreed to begin a cluster of {names}; start it with these names in --cluster, or choose an \
         empty directory",
        path.display()
    )]
    OtherList { path: PathBuf, names: String },
    /// A name that cannot be stored.
    #[error("the name {name:?} cannot be used: it has 1 to 64 characters, none of them a line break")]
    Name { name: String },
    #[error(
        "{}: {error}; check that the directory exists, is writable and has space. This process runs as the user {}",
        path.display(),
        rustix::process::geteuid().as_raw()
    )]
    Io { path: PathBuf, error: io::Error },
}
