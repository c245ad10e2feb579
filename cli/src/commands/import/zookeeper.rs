//! `quorate import zookeeper`: copies the persistent nodes of a running ensemble, with their ACLs, versions, times and
//! sequence numbers.
//!
//! The first walk lists the nodes. They are then read and written in the order of their creation. ZooKeeper cannot read
//! its tree at one moment, so a second walk looks for nodes that have changed meanwhile.
//!
//! Invariants:
//! - ZooKeeper is only read.
//! - Existing keys are changed only with `--overwrite`, and only at and below the directory that gets the nodes.
//! - Rights and sizes are checked before the first write.
//! - The import succeeds only if the nodes, read back from this cluster, are those that ZooKeeper still has.

mod connect_string;
mod copy;
mod source;
mod tree;
mod walk;

use quorate::{Client, LeaseId};
use serde_json::json;

use super::access::{SourceLoginArgs, SourceTlsArgs};
use super::failed_midway;
use crate::connection::Connection;
use crate::failure::Failure;
use crate::output::{Output, note, printable};
use crate::{candidates, input};
use connect_string::ConnectString;
use copy::{CopyCounts, TargetDirectory};
use source::{Ensemble, Source};
use tree::Tree;

pub const EXAMPLES: &str = "\
Keeps data, ACLs, versions, times and sequence numbers. Leaves out ephemeral nodes and /zookeeper. Containers and TTL \
nodes become persistent, and all nodes get new zxids.
Repeat the import with --overwrite until you switch: it then writes only the differences. Stop the clients of ZooKeeper \
before the last run.
Memory: about 200 bytes and the path for each node. Data is not kept.
Exit code 4 if the directory has keys and --overwrite is missing, or if ZooKeeper has changed during the import.

Examples:
  quorate import zookeeper --from zk1:2181,zk2:2181,zk3:2181
  quorate import zookeeper --from zk1,zk2,zk3/kafka --overwrite      only /kafka, which keeps its path
  quorate import zookeeper --from zk1 --to /zk                       for members with --zookeeper-root /zk
  quorate import zookeeper --from zk1:2281 --from-ca ca.crt --from-user super --from-password-file super.password";

#[derive(Debug, clap::Args)]
pub struct ZooKeeperArgs {
    /// Connect string of the ensemble. The default port is 2181. A chroot limits the import to that subtree
    #[arg(long, value_name = "HOST:PORT,…[/CHROOT]", value_parser = ConnectString::parse)]
    from: ConnectString,
    /// Directory that stands for ZooKeeper's /. It must be the zookeeper-root of the members
    #[arg(long, value_name = "PATH", default_value = "/", value_parser = input::directory, add = candidates::keys())]
    to: String,
    /// Make the keys of that directory, or of the chroot in it, equal to ZooKeeper's: replace them, and delete the others
    #[arg(long)]
    overwrite: bool,
    #[command(flatten)]
    tls: SourceTlsArgs,
    #[command(flatten)]
    login: SourceLoginArgs,
}

pub async fn run(args: ZooKeeperArgs, connection: &Connection, output: Output) -> Result<(), Failure> {
    let client = connection.client()?;
    let mut source = Source::connect(ensemble(&args, connection)?).await?;
    let imported = import(&args, &mut source, &client).await;
    let zxid = source.last_zxid();
    source.close().await;
    let (tree, CopyCounts { nodes, written, deleted, revision }) = imported?;
    let (root, ephemeral) = (tree.root_key(), tree.ephemeral);
    output.either(
        || {
            format!(
                "{nodes} nodes of ZooKeeper's zxid {zxid:#x} are here at {}, and the check found no difference\n\
                 written: {written}, deleted: {deleted}, left out because they are ephemeral: {ephemeral}",
                printable(root.as_bytes())
            )
        },
        || {
            json!({
                "zxid": zxid, "root": root, "nodes": nodes, "written": written, "deleted": deleted,
                "ephemeral": ephemeral, "revision_above": (revision < zxid).then_some(zxid),
            })
        },
    )?;
    advise(&tree, (revision < zxid).then_some(zxid));
    Ok(())
}

async fn import(args: &ZooKeeperArgs, source: &mut Source, client: &Client) -> Result<(Tree, CopyCounts), Failure> {
    let mut tree = Tree::new(&args.from.chroot, &args.to);
    let target = source.stay_alive(TargetDirectory::open(client, tree.root_key())).await?;
    // A session of Quorate's ZooKeeper port is a lease with the same id.
    if let Some(session) = LeaseId::new(source.session_id())
        && client.lease_time_to_live(session).page().await?.remaining.is_some()
    {
        return Err(Failure::Usage(
            "--from names this cluster itself; name ZooKeeper there, and Quorate in --endpoints".to_owned(),
        ));
    }
    if !args.overwrite {
        source.stay_alive(target.refuse_existing_keys()).await?;
    }
    tree.fill(source).await?;
    target.check_sizes(&tree)?;
    let copied = target.copy(source, &mut tree).await.map_err(failed_midway)?;
    match tree.changes(source).await.map_err(failed_midway)? {
        None => Ok((tree, copied)),
        Some((count, example)) => Err(Failure::Precondition(format!(
            "{} nodes are copied, but {count} have changed in ZooKeeper meanwhile, such as {example}. The copy is good \
             enough for a trial. Before the switch, stop ZooKeeper's clients, and repeat the import with --overwrite",
            copied.nodes
        ))),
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
        note(&format!(
            "the revision here is lower than ZooKeeper's zxid; if programs keep zxids, as Kafka does, raise it after the \
             last import with `quorate snapshot save` and `quorate snapshot restore --revision-above {zxid}`"
        ));
    }
}
