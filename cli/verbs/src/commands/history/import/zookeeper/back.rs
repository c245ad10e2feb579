//! `quorate export zookeeper`: the way back. It makes a subtree of a running ensemble equal to the nodes of this cluster.
//!
//! Invariants:
//! - This cluster is only read. Each refusal comes before the first write to ZooKeeper.
//! - The export writes only differences, so a repetition completes an interrupted one.
//! - It succeeds only if both sides are equal when it reads them again.

mod differences;
mod writes;

use std::path::PathBuf;

use quorate::Client;
use quorate_zookeeper_wire::{Acl, is_valid_path, permission};
use serde_json::json;

use super::super::access::{SourceLoginArgs, SourceTlsArgs};
use super::super::last::LastImport;
use super::super::open::has_access_control;
use super::super::target::{SourceKind, Target, TargetArgs};
use super::connect_string::ConnectString;
use super::source::{Ensemble, NEEDS_SUPERUSER, Source};
use super::tree::{Tree, shown};
use crate::connection::Connection;
use crate::failure::Failure;
use crate::output::{Output, note};
use crate::shared::writer::subtree::counted;
use crate::{candidates, input};
use differences::{Differences, OurNodes};

pub const EXAMPLES: &str = "\
Stop the programs first, and start them again with the old connect string. Fencing tokens from zxids fall.
Copies data, ACLs and sequence numbers. Versions and times are new, and containers and TTL nodes become persistent.
With access control, it needs the role root. Memory: the data and the paths of all nodes.
Exit code 4 if ZooKeeper has other nodes and --overwrite is missing, if it has changed since the last import, or if programs have sessions.

Examples:
  quorate export zookeeper --to zk1,zk2,zk3 --overwrite --dry-run
  quorate export zookeeper --to zk1,zk2,zk3/kafka --overwrite          only /kafka, which keeps its path
  quorate export zookeeper --to zk1 --overwrite --to-user super --to-password-file super.password";

#[derive(Debug, clap::Args)]
#[expect(clippy::struct_excessive_bools, reason = "each is a flag")]
pub struct BackArgs {
    /// Connect string of the ensemble. The default port is 2181. A chroot limits the export to that subtree
    #[arg(long, value_name = "HOST:PORT,…[/CHROOT]", value_parser = |text: &str| ConnectString::parse(text).map_err(|cause| for_export(&cause)))]
    to: ConnectString,
    /// Directory that has the nodes [default: the zookeeper-root of the members]
    #[arg(long, value_name = "PATH", value_parser = input::directory, add = candidates::keys())]
    from: Option<String>,
    /// Replace the nodes that differ in ZooKeeper, and delete those that this cluster lacks
    #[arg(long)]
    overwrite: bool,
    /// Export although that undoes changes which ZooKeeper has got since the last import
    #[arg(long)]
    accept_loss: bool,
    /// Export although either side has ephemeral nodes, which stay where they are
    #[arg(long)]
    accept_sessions: bool,
    /// Export nodes that each client of ZooKeeper may read, although this cluster has access control
    #[arg(long)]
    accept_open: bool,
    /// Raise sequence numbers by at most this much in all. Each step costs ZooKeeper a create and a delete
    #[arg(long, value_name = "COUNT", default_value_t = 1_000_000)]
    sequence_steps_max: u64,
    /// Make all checks and count the changes, but change nothing
    #[arg(long)]
    dry_run: bool,
    /// User of a digest login at ZooKeeper, usually its superuser
    #[arg(long, value_name = "NAME")]
    to_user: Option<String>,
    /// File with the password of that user; without it, the command asks
    #[arg(long, value_name = "FILE", requires = "to_user")]
    to_password_file: Option<PathBuf>,
    /// Certificate of the authority that has signed ZooKeeper's; turns on TLS
    #[arg(long, value_name = "FILE")]
    to_ca: Option<PathBuf>,
    /// Client certificate for ZooKeeper
    #[arg(long, value_name = "FILE", requires = "to_key")]
    to_cert: Option<PathBuf>,
    /// Key of that certificate
    #[arg(long, value_name = "FILE", requires = "to_cert")]
    to_key: Option<PathBuf>,
}

/// The connection to ZooKeeper names the flags of the import.
fn for_export(text: &str) -> String {
    text.replace("--from", "--to")
}

pub async fn run(args: BackArgs, connection: &Connection, output: Output) -> Result<(), Failure> {
    let client = connection.client()?;
    let tls = SourceTlsArgs { ca: args.to_ca.clone(), cert: args.to_cert.clone(), key: args.to_key.clone() }.settings();
    let login = SourceLoginArgs { from_user: args.to_user.clone(), from_password_file: args.to_password_file.clone() };
    let login = login.read("ZooKeeper")?.map(|(user, password)| format!("{user}:{password}").into());
    let ensemble = Ensemble { servers: args.to.servers.clone(), tls, login, timeout: connection.timeout };
    let exported = async {
        let mut zookeeper = Source::connect(ensemble).await?;
        let exported = Box::pin(export(&args, &mut zookeeper, &client)).await;
        zookeeper.close().await;
        exported
    };
    let (ours, changes) = exported.await.map_err(|failure| failure.reworded(for_export))?;
    let (written, deleted, steps) = (changes.written().count(), changes.deleted.len(), changes.sequence_steps());
    let all = format!("{} of revision {}", counted(ours.nodes.len(), "node"), ours.revision);
    let summary = if args.dry_run {
        format!("dry run: {all}; nothing was changed")
    } else {
        note("restart each program: versions and zxids are ZooKeeper's now, so fencing tokens may fall");
        format!("{all} are in ZooKeeper at {}, and the check found no difference", shown(&args.to.chroot))
    };
    output.either(
        || format!("{summary}\nwritten: {written}, deleted: {deleted}, steps of sequence numbers: {steps}"),
        || {
            json!({
                "revision": ours.revision, "nodes": ours.nodes.len(), "written": written, "deleted": deleted,
                "sequence_steps": steps, "dry_run": args.dry_run,
            })
        },
    )
}

async fn export(args: &BackArgs, zookeeper: &mut Source, client: &Client) -> Result<(OurNodes, Differences), Failure> {
    zookeeper.refuse_own_cluster(client).await?;
    let settings = client.door_settings().await?;
    let directory = args.from.as_ref().or(settings.get("zookeeper-root")).map_or("/", String::as_str);
    let tree = Tree::new(&args.to.chroot, directory);
    let ours = zookeeper.stay_alive(OurNodes::read(&tree, client)).await?;
    let changes = Differences::find(&ours, &tree.chroot, zookeeper).await?;
    let (of_import, began) = (TargetArgs::default(), std::time::Instant::now());
    let target = Target { args: &of_import, kind: SourceKind::ZooKeeper, directory: tree.root_key(), settings, began };
    let imported_zxid = LastImport::read(&target, client).await?.zxid().unwrap_or(0);
    let is_protected = has_access_control(client).await?;
    if let Some(cause) = refusal(args, &ours, &changes, imported_zxid, is_protected) {
        return Err(Failure::Precondition(format!("{cause}. Nothing was changed")));
    }
    if args.dry_run {
        return Ok((ours, changes));
    }
    let write = async {
        writes::apply(&ours, &changes, &tree.chroot, zookeeper).await?;
        let now = zookeeper.stay_alive(OurNodes::read(&tree, client)).await?;
        match Differences::find(&now, &tree.chroot, zookeeper).await?.first() {
            Some(path) => Err(Failure::Failed(format!("{} has changed meanwhile; stop all programs", shown(path)))),
            None => Ok(()),
        }
    };
    let advice = "The export is not complete. Remove the cause, and repeat it with --overwrite --accept-loss";
    write.await.map_err(|failure| Failure::Failed(format!("{failure}. {advice}")))?;
    Ok((ours, changes))
}

fn refusal(
    args: &BackArgs,
    ours: &OurNodes,
    changes: &Differences,
    imported_zxid: i64,
    is_protected: bool,
) -> Option<String> {
    let allows = |acl: &[Acl], wanted| acl.iter().any(|it| it.scheme == "world" && it.permissions & wanted == wanted);
    let written = || changes.written().filter_map(|path| Some((shown(path), ours.nodes.get(path)?.as_ref()?)));
    let (steps, has_login) = (changes.sequence_steps(), args.to_user.is_some() || args.to_cert.is_some());
    if let Some(path) = changes.written().find(|path| !is_valid_path(path, false)) {
        Some(format!("ZooKeeper does not allow the name {}; rename or delete that key", shown(path)))
    } else if let Some(path) = ours.ephemeral.as_ref().or(changes.ephemeral.as_ref()).filter(|_| !args.accept_sessions)
    {
        let side = if ours.ephemeral.is_some() { "this cluster" } else { "ZooKeeper" };
        Some(format!(
            "a program still has {} in {side}, and the locks of one side do not exclude those of the other. Stop all programs, \
             and wait until their sessions have ended, or add --accept-sessions",
            shown(path)
        ))
    } else if let Some(path) = changes.replaced.first().or(changes.deleted.first()).filter(|_| !args.overwrite) {
        Some(format!(
            "ZooKeeper has other nodes than this cluster, such as {}; --overwrite replaces or deletes them",
            shown(path)
        ))
    } else if let Some(path) = changes.changed_after(imported_zxid).filter(|_| !args.accept_loss) {
        Some(format!(
            "{} has changed in ZooKeeper, and no import has brought that here. If an interrupted export or the end of a session \
             has changed it, add --accept-loss",
            shown(path)
        ))
    } else if let Some((path, _)) = written().find(|(_, it)| !has_login && !allows(&it.acl, permission::ALL)) {
        Some(format!("the ACL of {path} restricts the export too; {NEEDS_SUPERUSER}"))
    } else if let Some((path, _)) =
        written().find(|(_, it)| is_protected && !args.accept_open && allows(&it.acl, permission::READ))
    {
        Some(format!(
            "only roles protect {path}, so each client of ZooKeeper could read it; give it an ACL, or add --accept-open"
        ))
    } else {
        let (path, _) =
            changes.raised.iter().max_by_key(|(_, steps)| *steps).filter(|_| steps > args.sequence_steps_max)?;
        Some(format!(
            "the sequence numbers need {steps} steps, most of them at {}, and ZooKeeper takes a create and a delete for each. \
             Raise --sequence-steps-max, or delete parents whose numbers no program keeps",
            shown(path)
        ))
    }
}
