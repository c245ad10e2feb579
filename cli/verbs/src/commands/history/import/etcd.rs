//! `quorate import etcd`: copies keys, leases, users and roles from a running etcd. Both sides are asked through etcd's API.
//!
//! Invariants:
//! - etcd is only read, and all its keys at one revision.
//! - Existing keys are changed only as the [`Plan`] allows.
//! - A protected source needs a cluster with access control, as [`open`] decides for all imports.
//! - Rights and sizes are checked before the first write.
//! - The import succeeds only if the keys, read back from this cluster, have the count and the digest of etcd's.

mod accounts;
mod keys;
mod leases;
mod prefix;
mod side;

use clap::Args;
use quorate::Client;
use serde_json::json;

use self::accounts::Rights;
use self::keys::EtcdKeys;
use self::leases::Leases;
use self::prefix::KeyPrefix;
use self::side::{Product, Side};
use super::access::{SourceLoginArgs, SourceTlsArgs};
use super::last::LastImport;
use super::open;
use super::plan::Plan;
use super::present::PresentKeys;
use super::target::{SourceKind, Target, TargetArgs};
use crate::connection::Connection;
use crate::failure::Failure;
use crate::output::{Output, note};
use crate::provenance::Provenance;

pub const EXAMPLES: &str = "\
Repeat the import with --overwrite or --merge until you switch: it then writes only the differences. Stop the writers of etcd \
before the last run. Keys get new revisions. etcd does not reveal passwords, so users arrive without one.
The path in --to stands before each key and permission, like a namespace of etcd's clients. End it with / if etcd has \
keys that do not begin with /.
Exit code 4 if the directory has keys and both flags are missing, if a key to replace is in use, or if etcd is empty. \
Also if the import would undo writes of this cluster, if --overwrite finds locks in etcd, if etcd is protected and this cluster is not, or if accounts of this cluster would gain rights.

Examples:
  quorate import etcd --from 10.0.0.5:2379
  quorate import etcd --from 10.0.0.5:2379 --overwrite --dry-run
  quorate import etcd --from etcd.example:2379 --from-ca ca.crt --from-user root --from-password-file root.password";

#[derive(Debug, Args)]
pub struct EtcdArgs {
    /// Client address of a member of etcd
    #[arg(long, value_name = "HOST:PORT")]
    from: String,
    #[command(flatten)]
    target: TargetArgs,
    #[command(flatten)]
    tls: SourceTlsArgs,
    #[command(flatten)]
    login: SourceLoginArgs,
}

pub async fn run(args: EtcdArgs, connection: &Connection, output: Output) -> Result<(), Failure> {
    let (etcd, client) = (source(&args, connection).await?, connection.client()?);
    let ours = our_side(&client, connection).await?;
    check(&etcd, &ours).await?;
    let target = Target::find(&args.target, SourceKind::Etcd, &client).await?;
    let (theirs, leases, dry_run) = (etcd.summary().await?, Leases::new(&etcd, &ours), args.target.dry_run);
    let provenance = etcd.provenance(theirs, args.tls.settings().is_some()).await;
    let protection = (provenance.has_access_control == Some(true)).then(|| "etcd has access control".to_owned());
    args.target.open.check(protection.or_else(|| args.tls.protection("etcd")), &client).await?;
    if !args.target.widen_access && open::has_access_control(&client).await? {
        accounts::refuse_wider_rights(&etcd, &ours, &args.target).await?;
    }
    leases.read_all().await?;
    let (prefix, last) = (KeyPrefix::new(args.target.to.as_deref()), LastImport::read(&target, &client).await?);
    let rights = Rights::read(&etcd, prefix).await?;
    let undone = rights.undone(&ours, &last, &args.target).await?;
    let mut all = EtcdKeys::read(&etcd, &ours, theirs, prefix, &leases).await?;
    let midway = |failure| args.target.failed_midway(failure);
    let (written, plan) = tokio::select! {
        copied = Box::pin(copy(&target, provenance, &mut all, &leases, &last, undone, &client)) => copied?,
        failure = leases.keep_alive(), if !dry_run => return Err(midway(failure)),
    };
    let accounts = accounts::copy(&etcd, &ours, &args.target).await.map_err(midway)?;
    last.replace(|key| all.has(key), rights.digests(), &client).await;
    let (revision, keys, digest) = (theirs.revision, all.content.keys, format!("{:016x}", all.content.digest()));
    let (deleted, expired, leases) = (plan.deleted(), all.expired, leases.count());
    let revision_above = (ours.summary().await.map_err(midway)?.revision < revision).then_some(revision);
    let lines = [
        if dry_run {
            format!("dry run: {keys} keys of etcd's revision {revision}, with the digest {digest}; nothing was changed")
        } else {
            format!("{keys} keys of etcd's revision {revision} are here, with the same digest {digest}")
        },
        format!("written: {written}, deleted: {deleted}, left out because their lease has ended: {expired}"),
        format!("leases: {leases}, users: {}, roles: {}", accounts.users, accounts.roles),
    ];
    let document = json!({
        "etcd_revision": revision, "keys": keys, "digest": digest, "written": written, "deleted": deleted,
        "expired": expired, "leases": leases, "users": accounts.users, "roles": accounts.roles,
        "users_without_password": accounts.new_users, "accounts_changed": accounts.changed, "revision_above": revision_above,
    });
    plan.report(lines.join("\n"), document, output)?;
    advise(&accounts, dry_run);
    if let Some(theirs) = revision_above {
        SourceKind::Etcd.warn_of_lower_revision(theirs);
    }
    Ok(())
}

async fn check(etcd: &Side, ours: &Side) -> Result<(), Failure> {
    if etcd.summary().await?.cluster_id == ours.summary().await?.cluster_id {
        return Err(Failure::Usage(
            "--from names this cluster itself; name etcd there, and Quorate in --endpoints".to_owned(),
        ));
    }
    accounts::check_rights(etcd).await?;
    accounts::check_rights(ours).await
}

/// Returns the number of written keys, and the plan. `undone` has the lines for the accounts.
async fn copy<'a>(
    target: &Target<'a>,
    provenance: Provenance,
    keys: &mut EtcdKeys<'_>,
    leases: &Leases<'_>,
    last: &LastImport<'_>,
    mut undone: Vec<String>,
    client: &Client,
) -> Result<(usize, Plan<'a>), Failure> {
    let args = target.args;
    if args.may_replace() && !args.dry_run {
        leases.renew_all().await?;
    }
    let mut present = PresentKeys::read(target, client).await?;
    // A key with one of etcd's leases is a copy by an earlier import. Its program still runs against etcd.
    for key in present.keys.iter_mut().filter(|key| key.lease.is_some_and(|lease| leases.has(lease.get()))) {
        key.owner = None;
    }
    let mut plan = Plan::new(target, provenance, present, |key| keys.has(key))?;
    let written = keys.compare(&mut plan).await?;
    plan.refuse_empty_source(keys.content.keys > 0, false)?;
    plan.refuse_newer(plan.undone_keys())?;
    undone.extend(last.undone(&plan.present, keys.differing().chain(plan.keys_to_delete()), client).await?);
    plan.refuse_undoing(&undone)?;
    plan.inspect(target, last, keys.names(), &keys.signs_of_life(leases), client).await?;
    if !args.dry_run {
        let midway = |failure| args.failed_midway(failure);
        // etcd's API has no fences. But the copy changes no key that was written after the plan, as by a later holder.
        client.check_fences().await?;
        leases.grant_all().await.map_err(midway)?;
        plan.delete_others(client).await.map_err(midway)?;
        keys.copy(plan.revision).await.map_err(midway)?;
    }
    Ok((written, plan))
}

fn advise(accounts: &accounts::Copied, dry_run: bool) {
    if !accounts.changed.is_empty() {
        note(&format!("these exist on both sides, and get etcd's rights: {}", accounts.changed.join(", ")));
    }
    if dry_run {
        return;
    }
    if !accounts.new_users.is_empty() {
        let users = accounts.new_users.join(", ");
        note(&format!("these users have no password yet; set one with `quorate user password NAME`: {users}"));
    }
    if !accounts.only_here.is_empty() {
        note(&format!("etcd does not have these, and they stay: {}", accounts.only_here.join(", ")));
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
async fn our_side(client: &Client, connection: &Connection) -> Result<Side, Failure> {
    let mut answers = client.status_of_all().await;
    answers.sort_by_key(|(_, status)| status.is_err());
    let (address, status) =
        answers.into_iter().next().ok_or_else(|| Failure::Usage("there is no endpoint".to_owned()))?;
    status?;
    let channel = client.channel_of(&address)?;
    let side = Side::new(Product::Quorate, address, channel, connection.timeout);
    side.with_token(connection.token())?.with_login(connection.login()).await
}
