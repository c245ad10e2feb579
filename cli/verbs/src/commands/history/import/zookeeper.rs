//! `quorate import zookeeper`: copies the persistent nodes of a running ensemble, with their ACLs, versions, times and
//! sequence numbers.
//!
//! The first walk lists the nodes. They are then read and written in the order of their creation. ZooKeeper cannot read
//! its tree at one moment, so a second walk looks for nodes that have changed meanwhile.
//!
//! Invariants:
//! - ZooKeeper is only read.
//! - Existing keys are changed only as the [`Plan`] allows, and only at and below the directory that gets the nodes.
//! - Rights and sizes are checked before the first write.
//! - The import succeeds only if the nodes, read back from this cluster, are those that ZooKeeper still has.

pub mod back;
mod connect_string;
mod copy;
mod gaps;
mod quotas;
mod source;
mod tree;
mod walk;

use bytes::Bytes;
use quorate::Client;
use quorate_zookeeper_wire::REQUEST_BYTES_MAX;
use serde_json::json;

use super::access::{SourceLoginArgs, SourceTlsArgs};
use super::last::{AccountDigests, LastImport};
use super::loss::described;
use super::plan::Plan;
use super::present::PresentKeys;
use super::target::{SourceKind, Target, TargetArgs};
use crate::connection::Connection;
use crate::failure::Failure;
use crate::output::{Output, note, printable};
use crate::provenance::Provenance;
use crate::shared::writer::owners::note_keys;
use crate::shared::writer::subtree::counted;
use connect_string::ConnectString;
use copy::{CopyCounts, TargetDirectory};
use source::{Ensemble, Source};
use tree::Tree;

pub const EXAMPLES: &str = "\
Keeps data, ACLs, versions, times and sequence numbers. Leaves out ephemeral nodes and /zookeeper. Containers and TTL \
nodes become persistent, and all nodes get new zxids.
Repeat the import with --overwrite or --merge until you switch: it then writes only the differences. Stop the clients of ZooKeeper \
before the last run.
Memory: about 200 bytes and the path for each node, and for each key that the directory has. Data is not kept.
Exit code 4 if the directory has keys and both flags are missing, if a key to replace is in use, or if ZooKeeper has changed during the import. \
Also if ZooKeeper is empty, or if the import would undo writes of this cluster. \
--overwrite also refuses a ZooKeeper with live sessions, or one that is older than the keys to replace. A protected ZooKeeper needs a cluster with \
access control, and a wider ACL for an existing node needs --widen-access.

Examples:
  quorate import zookeeper --from zk1:2181,zk2:2181,zk3:2181
  quorate import zookeeper --from zk1 --merge --dry-run
  quorate import zookeeper --from zk1,zk2,zk3/kafka --overwrite      only /kafka, which keeps its path
  quorate import zookeeper --from zk1 --to /zk                       for members with --zookeeper-root /zk
  quorate import zookeeper --from zk1:2281 --from-ca ca.crt --from-user super --from-password-file super.password";

#[derive(Debug, clap::Args)]
pub struct ZooKeeperArgs {
    /// Connect string of the ensemble. The default port is 2181. A chroot limits the import to that subtree
    #[arg(long, value_name = "HOST:PORT,…[/CHROOT]", value_parser = ConnectString::parse)]
    from: ConnectString,
    #[command(flatten)]
    target: TargetArgs,
    #[command(flatten)]
    tls: SourceTlsArgs,
    #[command(flatten)]
    login: SourceLoginArgs,
}

struct ImportedNodes<'a> {
    tree: Tree,
    plan: Plan<'a>,
    counts: CopyCounts,
    /// See [`gaps`].
    gaps: Vec<String>,
}

pub async fn run(args: ZooKeeperArgs, connection: &Connection, output: Output) -> Result<(), Failure> {
    let client = connection.client()?;
    let mut source = Source::connect(ensemble(&args, connection)?).await?;
    let imported = Box::pin(import(&args, &mut source, &client)).await;
    let zxid = source.last_zxid();
    source.close().await;
    let ImportedNodes { tree, plan, counts: CopyCounts { nodes, written, revision }, gaps } = imported?;
    let (root, ephemeral, deleted) = (tree.root_key(), tree.ephemeral, plan.deleted());
    let found = if gaps.is_empty() { "no difference".to_owned() } else { counted(gaps.len(), "difference") };
    let (all, place) = (format!("{nodes} nodes of ZooKeeper's zxid {zxid:#x}"), printable(root.as_bytes()));
    let mut lines = vec![
        if args.target.dry_run {
            format!("dry run: {all} for {place}; nothing was changed")
        } else {
            format!("{all} are here at {place}, and the check found {found}")
        },
        format!("written: {written}, deleted: {deleted}, left out because they are ephemeral: {ephemeral}"),
    ];
    lines.extend(gaps.iter().map(|gap| format!("! {gap}")));
    let revision_above = (revision < zxid).then_some(zxid);
    let replaced = note_keys(plan.replaced_with_acl(), |keys| format!("ZooKeeper's ACL replaces the ACL of {keys}"));
    let document = json!({
        "zxid": zxid, "root": root, "nodes": nodes, "written": written, "deleted": deleted, "ephemeral": ephemeral,
        "revision_above": revision_above, "differences": gaps, "acl_replaced": replaced,
    });
    plan.report(lines.join("\n"), document, output)?;
    advise(&tree, revision_above);
    Ok(())
}

async fn import<'a>(
    args: &'a ZooKeeperArgs,
    source: &mut Source,
    client: &Client,
) -> Result<ImportedNodes<'a>, Failure> {
    let mut target = source.stay_alive(Target::find(&args.target, SourceKind::ZooKeeper, client)).await?;
    let mut tree = Tree::new(&args.from.chroot, &target.directory);
    target.directory = tree.root_key();
    let directory = source.stay_alive(TargetDirectory::open(client, tree.root_key(), args.target.dry_run)).await?;
    source.refuse_own_cluster(client).await?;
    let zxid = source.last_zxid();
    tree.fill(source).await?;
    let protection = protection(args, &tree, source).await;
    source.stay_alive(args.target.open.check(protection, client)).await?;
    let present = source.stay_alive(PresentKeys::read(&target, client)).await?;
    let mut last = source.stay_alive(LastImport::read(&target, client)).await?;
    last.next_zxid = Some(zxid);
    let mut plan = Plan::new(&target, provenance(&tree, source), present, |key| has_key(&tree, key))?;
    plan.refuse_keys_in_use(|_| true)?;
    plan.refuse_empty_source(tree.entries.len() > 1 || tree.entries[0].data_bytes > 0, false)?;
    // A copy has the time of its node. So a newer key differs, and would be replaced.
    plan.refuse_newer(plan.common_keys())?;
    described(plan.undone_keys()).inspect(|keys| note(&format!("the import deletes {keys}")));
    directory.check_sizes(&tree)?;
    let acls = source.stay_alive(directory.compare(&mut tree, &plan)).await?;
    source.stay_alive(check_loss(&target, &last, &tree, acls, &mut plan, client)).await?;
    let bytes_max = target.settings.get("zookeeper-request-bytes-max").and_then(|bytes| bytes.parse().ok());
    let mut gaps = gaps::find(source, &tree, bytes_max.unwrap_or(REQUEST_BYTES_MAX), directory.value_bytes_max).await?;
    let rules = quotas::read(source, &tree).await?;
    let midway = |failure| args.target.failed_midway(failure);
    let counts = directory.copy(source, &mut tree, &mut plan).await.map_err(midway)?;
    source.stay_alive(last.replace(|key| has_key(&tree, key), AccountDigests::new(), client)).await;
    gaps.extend(source.stay_alive(quotas::set(rules, args.target.dry_run, client)).await);
    if !args.target.dry_run
        && let Some((count, example)) = tree.changes(source).await.map_err(midway)?
    {
        for line in gaps.iter().chain(&plan.findings) {
            note(line);
        }
        return Err(Failure::Precondition(format!(
            "{} nodes are copied, but {count} have changed in ZooKeeper meanwhile, such as {example}. The copy is good \
             enough for a trial. Before the switch, stop ZooKeeper's clients, and repeat the import with {}",
            counts.nodes,
            args.target.repeat_flag()
        )));
    }
    Ok(ImportedNodes { tree, plan, counts, gaps })
}

/// `undone` has the lines for the ACLs.
async fn check_loss(
    target: &Target<'_>,
    last: &LastImport<'_>,
    tree: &Tree,
    mut undone: Vec<String>,
    plan: &mut Plan<'_>,
    client: &Client,
) -> Result<(), Failure> {
    let differing = tree.entries.iter().filter(|entry| !entry.is_present);
    let changed = differing.map(|entry| Bytes::from(tree.key(&entry.path))).chain(plan.keys_to_delete());
    undone.extend(last.undone(&plan.present, changed, client).await?);
    plan.refuse_undoing(&undone)?;
    let keys = tree.entries.iter().map(|entry| tree.key(&entry.path));
    plan.inspect(target, last, keys, &tree.session_lines(), client).await
}

fn has_key(tree: &Tree, key: &[u8]) -> bool {
    str::from_utf8(key).is_ok_and(|key| tree.find_key(key).is_some())
}

fn provenance(tree: &Tree, source: &Source) -> Provenance {
    Provenance {
        source: format!("{} of ZooKeeper at {}", tree.chroot, source.server()),
        // An ensemble has no id.
        cluster: None,
        revision: Some(source.last_zxid()),
        last_write_ms: tree.last_write_ms,
        has_access_control: Some(tree.schemes.keys().any(|scheme| scheme != "world")),
    }
}

/// An ACL that lets everybody read, as most of Kafka's do, keeps no secret.
async fn protection(args: &ZooKeeperArgs, tree: &Tree, source: &mut Source) -> Option<String> {
    let of_acl = tree.unreadable.as_ref().map(|path| format!("ZooKeeper's ACL restricts who may read {path}"));
    match of_acl.or_else(|| args.tls.protection("ZooKeeper")) {
        None => source.requires_login(&tree.chroot).await.then(|| "ZooKeeper requires a login".to_owned()),
        protection => protection,
    }
}

fn ensemble(args: &ZooKeeperArgs, connection: &Connection) -> Result<Ensemble, Failure> {
    let login = args.login.read("ZooKeeper")?.map(|(user, password)| format!("{user}:{password}").into());
    Ok(Ensemble { servers: args.from.servers.clone(), tls: args.tls.settings(), login, timeout: connection.timeout })
}

fn advise(tree: &Tree, revision_above: Option<i64>) {
    for (scheme, nodes) in &tree.schemes {
        let needs = match scheme.as_str() {
            "world" | "digest" | "ip" => continue,
            "sasl" => "their users need a line in the zookeeper-sasl-file of the members. Kerberos is not supported",
            "x509" => "their clients need a certificate with the same subject",
            _ => "no client can log in with this scheme, so change these ACLs",
        };
        note(&format!("{nodes} ACL entries have the scheme {}; {needs}", printable(scheme.as_bytes())));
    }
    if let Some(zxid) = revision_above {
        SourceKind::ZooKeeper.warn_of_lower_revision(zxid);
    }
}
