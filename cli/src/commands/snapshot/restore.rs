//! `quorate snapshot restore`: creates the data directory of a new cluster from an archive.

use std::path::{Path, PathBuf};

use clap::Args;
use quorate::Revision;
use quorate_base::config::quantity::{revision_floor, unix_ms};
use quorate_base::net::addresses::is_usable;
use quorate_base::runtime::wall_clock;
use quorate_server::restore::{
    Destination, FIRST_LONG_REVISION, MoveRecords, Point, RestoreError, RestoreOptions, Restored, SnapshotSurvey,
    Summary, moves_in_archive, restore_if,
};
use quorate_verbs::failure::Failure;
use quorate_verbs::output::{Output, note};
use quorate_verbs::provenance::Provenance;
use serde_json::json;
use tempfile::{NamedTempFile, TempDir};

use super::source::{Archive, Location, SourceArgs};

/// A name with this prefix counts as no content of a data directory.
const HIDDEN: &str = ".quorate-";
/// The state version of release 0.6.0, whose recoveries always gave long revisions.
const LAST_WITH_LONG_RESTORES: u32 = 9;

pub const EXAMPLES: &str = "\
The new cluster has a new identity. Its revisions continue at a number from the clock, so that no client sees a \
token or revision twice; the clock of this machine must be right. The history before is compacted. Leases run out after their \
full time to live, and keep their locks until then. Start the member with its usual settings, or with --replace at a new address. \
The other members of its --cluster then follow it, whether they are empty or restored too. Or let them join:

Examples:
  quorate snapshot restore backup.qsnap --data-dir d1 --name n1
  quorate serve --name n1 --data-dir d1
  quorate serve --name n2 --data-dir d2 --listen … --peer-listen … --join 127.0.0.1:2379
  quorate snapshot restore backup.qsnap --data-dir d1 --time 2027-01-31T12:00:00Z      undo later changes
  quorate snapshot restore backup.qsnap --data-dir staging --copy                      for a rehearsal or for staging";

#[derive(Debug, Args)]
pub struct RestoreArgs {
    #[command(flatten)]
    pub source: SourceArgs,
    /// Data directory to create; must be empty or not exist
    #[arg(long, env = "QUORATE_DATA_DIR", hide_env_values = true)]
    pub data_dir: PathBuf,
    /// Name of the member
    #[arg(long, env = "QUORATE_NAME", default_value = "quorate", hide_env_values = true)]
    pub name: String,
    /// Address at which the member will serve clients
    #[arg(long, env = "QUORATE_LISTEN", value_name = "HOST:PORT", default_value = "127.0.0.1:2379")]
    #[arg(hide_env_values = true)]
    pub listen: String,
    /// Address at which the member will serve other members
    #[arg(long, env = "QUORATE_PEER_LISTEN", value_name = "HOST:PORT", default_value = "127.0.0.1:2380")]
    #[arg(hide_env_values = true)]
    pub peer_listen: String,
    /// Give the keys the values that they had at this revision
    #[arg(long, value_name = "REVISION")]
    pub revision: Option<i64>,
    /// The same for the last change up to this time, such as 2027-01-31T12:00:00Z or "2027-01-31 13:00:00+01:00"
    #[arg(long, value_name = "TIME", value_parser = unix_ms, conflicts_with = "revision")]
    pub time: Option<i64>,
    /// Begin above this revision, if the clock gives a lower one: the highest token that a client can have seen
    #[arg(long, value_name = "REVISION", value_parser = revision_floor)]
    pub revision_above: Option<Revision>,
    /// Make a separate cluster, for a rehearsal or for staging. It and its source never end each other
    #[arg(long)]
    pub copy: bool,
    /// Restore although a newer backup lies beside this one, or although access control would be off afterwards
    #[arg(long)]
    pub accept_loss: bool,
    /// Print what the snapshot has, or why the restore would refuse, and create no data directory
    #[arg(long)]
    pub dry_run: bool,
}

pub fn provenance(source: String, cluster: Option<u64>, summary: Summary) -> Provenance {
    Provenance {
        source,
        cluster: cluster.map(|id| format!("{id:016x}")),
        revision: Some(summary.revision.get()),
        last_write_ms: summary.last_write_ms,
        has_access_control: Some(summary.has_access_control),
    }
}

/// A refusal that protects data has its own exit code.
pub fn recovery_failure(what: &str, error: &RestoreError) -> Failure {
    let text = format!("{what}: {error}");
    if matches!(
        error,
        RestoreError::Loss(_)
            | RestoreError::NewAddress(_)
            | RestoreError::Incomplete
            | RestoreError::Clone(_)
            | RestoreError::CopiedBefore
    ) {
        Failure::Precondition(text)
    } else {
        Failure::Failed(text)
    }
}

/// The warning for a new cluster whose revision comes from a clock that is behind.
pub fn clock_warning(restored: &Restored) -> Option<String> {
    Some(format!(
        "the clock of this machine is {} ms behind the last write of the data; if a client can have seen a revision above \
         {}, set the clock or add --revision-above, and do this again",
        restored.clock_behind_ms?, restored.revision
    ))
}

pub fn restore(args: &RestoreArgs, output: Output) -> Result<(), Failure> {
    let first_member = quorate_consensus::types::Node {
        name: args.name.clone(),
        client_address: args.listen.clone(),
        peer_address: args.peer_listen.clone(),
        observer: false,
    };
    let archive = Archive::find(&args.source)?;
    let failure = |error: String| Failure::Failed(format!("cannot restore {}: {error}", archive.name()));
    let input = (!archive.is_plain_file().map_err(|error| failure(error.to_string()))?).then(|| archive.read());
    let copy = input.transpose()?.map(|input| copy_beside(&args.data_dir, input)).transpose();
    let copy = copy.map_err(|error| failure(error.to_string()))?;
    let file = copy.as_ref().map_or(args.source.file.as_path(), |copy| copy.path());
    let until = args.revision.map(|revision| Point::Revision(Revision(revision))).or(args.time.map(Point::Time));
    let options = RestoreOptions { now_ms: wall_clock::unix_ms(), until, revision_above: args.revision_above };
    let scratch = args.dry_run.then(|| TempDir::with_prefix_in(HIDDEN, beside(&args.data_dir))).transpose();
    let (scratch, mut source) = (scratch.map_err(|error| failure(error.to_string()))?, Provenance::default());
    let newer = (!args.copy).then(|| archive.newer()).flatten();
    let (moves, scratch_path) =
        (evidence_of_moves(args, &archive, newer.as_ref()), scratch.as_ref().map(TempDir::path));
    let to = Destination { data_dir: &args.data_dir, scratch: scratch_path, is_copy: args.copy, moves: &moves };
    let restored = restore_if(file, to, first_member, options, |found| {
        source = provenance(archive.name(), found.cluster, found.summary);
        source.announce();
        check_loss(args, newer.as_ref(), found)
    });
    let restored = restored.map_err(|error| recovery_failure(&format!("cannot restore {}", archive.name()), &error))?;
    if !output.is_json() {
        explain(&restored, args.copy);
    }
    let (data_dir, command) = (args.data_dir.display(), serve_command(args, restored.has_access_control));
    output.either(
        || {
            if args.dry_run {
                return format!("{data_dir} would be restored; nothing was changed");
            }
            let usual = if args.copy { "" } else { "with its usual settings, or " };
            format!("{data_dir} restored; start the member {usual}with: {command}")
        },
        || {
            let mut document = json!({
                "data_dir": data_dir.to_string(), "name": args.name, "revision": restored.revision.get(),
                "leases": restored.leases, "clock_behind_ms": restored.clock_behind_ms,
                "copy": args.copy, "dry_run": args.dry_run, "provenance": source.json(), "closed": restored.closed,
            });
            if let Some(rewound) = restored.rewound {
                document["stopped_at_revision"] = rewound.revision.get().into();
                document["keys_of_ended_leases"] = rewound.keys_of_ended_leases.into();
                document["keys_of_unknown_attributes"] = rewound.keys_of_unknown_attributes.into();
                document["keys_protected_later"] = rewound.keys_protected_later.into();
            }
            document
        },
    )
}

/// What the named clusters and the newest backup beside this one know of moves. A copy has no part in them.
fn evidence_of_moves(args: &RestoreArgs, archive: &Archive<'_>, newer: Option<&Location>) -> Vec<MoveRecords> {
    if args.copy {
        return Vec::new();
    }
    let mut evidence = quorate_verbs::moves_of_named_clusters();
    // Without these flags, the newer backup stops the restore.
    if let Some(newer) = newer.filter(|_| args.accept_loss || args.revision.is_some() || args.time.is_some()) {
        let search = || -> Result<MoveRecords, Box<dyn std::error::Error>> {
            let scratch = TempDir::with_prefix_in(HIDDEN, beside(&args.data_dir))?;
            Ok(moves_in_archive(archive.read_at(newer)?, newer.to_string(), scratch.path())?)
        };
        match search() {
            Ok(records) => evidence.push(records),
            Err(error) => note(&format!("{newer} was not searched for later moves of subtrees: {error}")),
        }
    }
    evidence
}

/// Refuses a snapshot beside a better one. A newer directory only gets a note, because a restore is meant to go back.
fn check_loss(args: &RestoreArgs, newer: Option<&Location>, found: &SnapshotSurvey) -> Result<(), RestoreError> {
    let newer = newer.filter(|_| args.revision.is_none() && args.time.is_none());
    let mut objections =
        Vec::from_iter(newer.map(|name| format!("{name} is a newer backup of this cluster; restore that")));
    for (path, other) in &found.siblings {
        let (path, revision) = (path.display(), other.revision);
        if revision > found.summary.revision {
            note(&format!("{path} has newer data, of revision {revision}; --force-new-cluster would go on with that"));
        }
        if other.has_access_control && !found.summary.has_access_control {
            objections.push(format!("access control is on in {path}, but off in the snapshot; restore a later one"));
        }
    }
    if !args.accept_loss && !objections.is_empty() {
        return Err(RestoreError::Loss(objections));
    }
    for objection in objections {
        note(&format!("--accept-loss overrides this: {objection}"));
    }
    Ok(())
}

/// Says what an operator must know before the restored cluster serves.
fn explain(restored: &Restored, is_copy: bool) {
    note(if is_copy {
        "the new cluster is a copy; give it other addresses than its source, and another place for backups"
    } else {
        "the new cluster replaces the old one. Its start needs the name and peer address of an old member, or --replace; \
         for a rehearsal, restore with --copy"
    });
    note(&format!("the new cluster begins above revision {}", restored.revision));
    if restored.state_version <= LAST_WITH_LONG_RESTORES && restored.revision < FIRST_LONG_REVISION && !is_copy {
        note(&format!(
            "if a release up to 0.6.0 has restored or forced this cluster after the snapshot, its tokens have 16 digits; \
             then start the member with --revision-above {FIRST_LONG_REVISION}"
        ));
    }
    if let Some(warning) = clock_warning(restored) {
        note(&warning);
    }
    if let Some(rewound) = restored.rewound {
        note(&format!("the keys have their values of revision {}", rewound.revision));
        if rewound.has_no_later_change {
            note("the snapshot has no change after this time; if it was saved earlier, a newer one has more");
        }
        if rewound.keys_of_unknown_attributes > 0 {
            note(&format!(
                "deleted keys that are back without their ACL, if they had one: {}. History from before state version 7 \
                 has no ACLs; set them again before clients reach the ZooKeeper port",
                rewound.keys_of_unknown_attributes
            ));
        }
        if rewound.keys_protected_later > 0 {
            note(&format!(
                "keys that have lost an ACL which they got after that revision: {}; set these ACLs again before clients \
                 reach the ZooKeeper port",
                rewound.keys_protected_later
            ));
        }
        if rewound.keys_of_ended_leases > 0 {
            note(&format!("keys that are left out because their lease has ended: {}", rewound.keys_of_ended_leases));
        }
    }
    restored.closed.iter().for_each(|closed| note(closed));
    if restored.leases > 0 {
        note(
            "the leases of the snapshot cannot be renewed, except those of instances and hosts. Until they run out, their \
             locks are held with the old tokens, even if they were released later",
        );
    }
    if restored.has_access_control {
        note(
            "access control is enabled, but a snapshot has no settings: without tls-dir, the member serves without TLS",
        );
    }
}

/// The command that starts the restored member. Without `--advertise`, the member list would keep `0.0.0.0`.
fn serve_command(RestoreArgs { data_dir, name, listen, peer_listen, .. }: &RestoreArgs, needs_tls: bool) -> String {
    let announced = |flag: &str, address: &str| match address.rsplit_once(':') {
        Some((_, port)) if !is_usable(address) => format!(" --{flag} HOST:{port}"),
        _ => String::new(),
    };
    format!(
        "quorate serve --name {name} --data-dir {} --listen {listen} --peer-listen {peer_listen}{}{}{}",
        data_dir.display(),
        announced("advertise", listen),
        announced("peer-advertise", peer_listen),
        if needs_tls { " --tls-dir DIR" } else { "" }
    )
}

/// Copies a stream to a file, because a restore reads the archive twice: first it checks everything.
fn copy_beside(data_dir: &Path, mut input: impl std::io::Read) -> std::io::Result<NamedTempFile> {
    let mut copy = NamedTempFile::with_prefix_in(HIDDEN, beside(data_dir))?;
    std::io::copy(&mut input, &mut copy)?;
    Ok(copy)
}

/// The place for temporary files. The restore needs space and the right to write there anyway.
fn beside(data_dir: &Path) -> &Path {
    data_dir.ancestors().find(|directory| directory.is_dir()).unwrap_or(Path::new("."))
}
