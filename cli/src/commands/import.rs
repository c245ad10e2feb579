//! `quorate import etcd`: copies keys, leases, users and roles from a running etcd. Both sides are asked through etcd's
//! API. `quorate import file` is in [`file`], `quorate import zookeeper` in [`zookeeper`], and `quorate import consul` in
//! [`consul`].
//!
//! Invariants:
//! - etcd is only read, and all its keys at one revision.
//! - A cluster that has keys is changed only with `--overwrite`. So a repetition after the switch needs an explicit flag
//!   before it destroys newer data.
//! - Rights and sizes are checked before the first write.
//! - The import succeeds only if the keys, read back from this cluster, have the count and the digest of etcd's.

mod access;
mod accounts;
mod consul;
mod digest;
mod file;
mod keys;
mod leases;
mod side;
mod zookeeper;

use clap::{Args, Subcommand};
use quorate::Client;
use serde_json::json;

use crate::connection::Connection;
use crate::failure::Failure;
use crate::output::{Output, note};
use access::{SourceLoginArgs, SourceTlsArgs};
use leases::Leases;
use side::{Product, Side};

pub const EXAMPLES: &str = "\
Examples:
  quorate import file config.yaml --to /config
  quorate import etcd --from 10.0.0.5:2379
  quorate import etcd --from 10.0.0.5:2379 --overwrite
  quorate import etcd --from etcd.example:2379 --from-ca ca.crt --from-user root --from-password-file root.password
  quorate import zookeeper --from zk1:2181,zk2:2181,zk3:2181
  quorate import consul --from http://10.0.0.5:8500";

const ETCD_EXAMPLES: &str = "\
Repeat the import with --overwrite until you switch: it then writes only the differences. Stop the writers of etcd \
before the last run. Keys get new revisions. etcd does not reveal passwords, so users arrive without one.

Examples:
  quorate import etcd --from 10.0.0.5:2379
  quorate import etcd --from 10.0.0.5:2379 --overwrite
  quorate import etcd --from etcd.example:2379 --from-ca ca.crt --from-user root --from-password-file root.password";

#[derive(Debug, Subcommand)]
pub enum ImportCommand {
    /// Copy the keys of a running Consul or of its export with their flags, and check the copy
    #[command(after_help = consul::EXAMPLES)]
    Consul(consul::ConsulArgs),
    /// Copy keys, leases, users and roles from a running etcd, and check the copy
    #[command(after_help = ETCD_EXAMPLES)]
    Etcd(EtcdArgs),
    /// Read keys from JSON, YAML, TOML, .env, .properties or a folder of files
    #[command(after_help = file::EXAMPLES)]
    File(file::FileArgs),
    /// Copy the nodes of a running ZooKeeper with their ACLs and counters, and check the copy
    #[command(name = "zookeeper", after_help = zookeeper::EXAMPLES)]
    ZooKeeper(zookeeper::ZooKeeperArgs),
}

#[derive(Debug, Args)]
pub struct EtcdArgs {
    /// Client address of a member of etcd
    #[arg(long, value_name = "HOST:PORT")]
    from: String,
    /// Make the keys of this cluster equal to etcd's, even if it has some: replace them, and delete the others
    #[arg(long)]
    overwrite: bool,
    #[command(flatten)]
    tls: SourceTlsArgs,
    #[command(flatten)]
    login: SourceLoginArgs,
}

pub async fn run(verb: ImportCommand, connection: &Connection, output: Output) -> Result<(), Failure> {
    match verb {
        ImportCommand::Consul(args) => consul::run(args, connection, output).await,
        ImportCommand::Etcd(args) => from_etcd(args, connection, output).await,
        ImportCommand::File(args) => file::run(args, &connection.client()?, output).await,
        ImportCommand::ZooKeeper(args) => zookeeper::run(args, connection, output).await,
    }
}

async fn from_etcd(args: EtcdArgs, connection: &Connection, output: Output) -> Result<(), Failure> {
    let (etcd, ours) = (source(&args, connection).await?, target(connection).await?);
    check(&etcd, &ours, args.overwrite).await?;
    let theirs_now = etcd.summary().await?;
    let leases = Leases::new(&etcd, &ours);
    let copy = async {
        leases.copy_all().await?;
        keys::copy(&etcd, &ours, theirs_now, &leases).await
    };
    let copied = tokio::select! {
        copied = copy => copied.map_err(failed_midway)?,
        failure = leases.keep_alive() => return Err(failed_midway(failure)),
    };
    let accounts = accounts::copy(&etcd, &ours).await.map_err(failed_midway)?;
    let (revision, keys, digest) =
        (theirs_now.revision, copied.content.keys, format!("{:016x}", copied.content.digest()));
    output.either(
        || {
            format!(
                "{keys} keys of etcd's revision {revision} are here, with the same digest {digest}\n\
                 written: {}, deleted: {}, left out because their lease has ended: {}\nleases: {}, users: {}, roles: {}",
                copied.written, copied.deleted, copied.expired, leases.count(), accounts.users, accounts.roles
            )
        },
        || {
            json!({
                "etcd_revision": revision, "keys": keys, "digest": digest, "written": copied.written,
                "deleted": copied.deleted, "expired": copied.expired, "leases": leases.count(), "users": accounts.users,
                "roles": accounts.roles, "users_without_password": accounts.new_users,
            })
        },
    )?;
    advise(&accounts, ours.summary().await?.revision < revision);
    Ok(())
}

/// Checks everything that can be checked before the first write.
async fn check(etcd: &Side, ours: &Side, overwrite: bool) -> Result<(), Failure> {
    let (theirs_now, ours_now) = (etcd.summary().await?, ours.summary().await?);
    if theirs_now.cluster_id == ours_now.cluster_id {
        return Err(Failure::Usage(
            "--from names this cluster itself; name etcd there, and Quorate in --endpoints".to_owned(),
        ));
    }
    if ours_now.keys > 0 && !overwrite {
        return Err(Failure::Precondition(format!(
            "this cluster has {} keys; --overwrite replaces them by those of etcd, and deletes the others",
            ours_now.keys
        )));
    }
    accounts::check_rights(etcd).await?;
    accounts::check_rights(ours).await?;
    keys::check_sizes(etcd, ours, theirs_now).await
}

/// A failure after the first write. It must not have an exit code that says that nothing was changed.
fn failed_midway(failure: Failure) -> Failure {
    let advice = "The import is not complete. Remove the cause, and repeat it with --overwrite";
    match failure {
        Failure::Denied(text) => Failure::Denied(format!("{text}. {advice}")),
        Failure::OutcomeUnknown(text) => Failure::OutcomeUnknown(format!("{text}. {advice}")),
        other => Failure::Failed(format!("{other}. {advice}")),
    }
}

fn advise(accounts: &accounts::Copied, is_revision_lower: bool) {
    if !accounts.new_users.is_empty() {
        let users = accounts.new_users.join(", ");
        note(&format!("these users have no password yet; set one with `quorate user password NAME`: {users}"));
    }
    if !accounts.only_here.is_empty() {
        note(&format!("etcd does not have these, and they stay: {}", accounts.only_here.join(", ")));
    }
    if is_revision_lower {
        note(
            "the revision here is lower than etcd's; if programs keep revisions or fencing tokens, raise it after the \
             last import with `quorate snapshot save` and `restore`",
        );
    }
}

async fn source(args: &EtcdArgs, connection: &Connection) -> Result<Side, Failure> {
    let mut builder = Client::builder().endpoints([&args.from]);
    if let Some(tls) = args.tls.settings() {
        builder = builder.tls(tls);
    }
    let login = args.login.read("etcd")?;
    let client = builder.build()?;
    let address = client.endpoints().into_iter().next().unwrap_or_default();
    let channel = client.channel_of(&address)?;
    Side::new(Product::Etcd, address, channel, connection.timeout).with_login(login).await
}

/// The first endpoint that answers.
async fn target(connection: &Connection) -> Result<Side, Failure> {
    let client = connection.client()?;
    let mut answers = client.status_of_all().await;
    answers.sort_by_key(|(_, status)| status.is_err());
    let (address, status) =
        answers.into_iter().next().ok_or_else(|| Failure::Usage("there is no endpoint".to_owned()))?;
    status?;
    let channel = client.channel_of(&address)?;
    let side = Side::new(Product::Quorate, address, channel, connection.timeout);
    side.with_token(connection.token())?.with_login(connection.login()).await
}
