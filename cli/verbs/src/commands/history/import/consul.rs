//! `quorate import consul`: copies keys with their flags, from a running Consul or from a file of `consul kv export`.
//!
//! Invariants:
//! - Consul is only read, and all its keys in one consistent answer.
//! - Existing keys are changed only as the [`Plan`] allows. Nothing below `/services/` is deleted.
//! - The whole source and its sizes are checked before the first write.
//! - The import succeeds only if the keys, read back from this cluster, have the count and the digest of the source.

mod agent;
mod copy;
mod entries;
mod hosts;
mod services;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use quorate::{Client, Key};
use quorate_formats::text;
use serde_json::json;

use super::access::SourceTlsArgs;
use super::batches;
use super::last::{AccountDigests, LastImport};
use super::plan::Plan;
use super::present::PresentKeys;
use super::target::{SERVICES, SourceKind, Target, TargetArgs};
use crate::connection::Connection;
use crate::failure::Failure;
use crate::output::{Output, note, printable};
use crate::shared::files::folder;
use crate::shared::writer::apply::on_thread;
use crate::shared::writer::subtree::counted;
use crate::{candidates, floor, input};
use agent::{Agent, AgentUrl};
use entries::SourceKeys;
use services::SourceInstances;

/// A token is a UUID. A larger file than this has something else.
const TOKEN_FILE_BYTES_MAX: usize = 64 << 10;

pub const EXAMPLES: &str = "\
Keeps values and flags. Keys get new indexes. Sessions, locks and tokens are not copied.
Repeat the import with --overwrite or --merge until you switch: it then writes only the differences. Stop the writers of Consul \
before the last run.
Without --from-token and --from-token-file, the token is CONSUL_HTTP_TOKEN, or in the file CONSUL_HTTP_TOKEN_FILE.
Limit: 1 GiB of JSON. The command needs about three times that size in memory.
Exit code 2 if the file has a fault, 4 if the directory has keys and both flags are missing, or if a key to replace is in use. \
Also if the source is empty, or if the import would undo writes of this cluster. \
--overwrite also refuses a Consul with held keys, and a file that is older than the keys to replace or delete. A Consul with ACLs needs a cluster with access control.

Examples:
  quorate import consul --from http://10.0.0.5:8500
  quorate import consul --from http://10.0.0.5:8500 --services --overwrite --dry-run
  quorate import consul --from consul.example --to /consul          for members with --consul-kv-root /consul
  quorate import consul --from https://consul.example:8501 --from-ca ca.crt --from-token-file consul.token
  consul kv export | quorate import consul --file -";

#[derive(Debug, clap::Args)]
#[command(group = clap::ArgGroup::new("source").required(true))]
pub struct ConsulArgs {
    /// Address of an agent of Consul. Without a scheme, the default port is 8500
    #[arg(long, group = "source", value_name = "URL", value_parser = AgentUrl::parse)]
    from: Option<AgentUrl>,
    /// Output of `consul kv export`, or - for stdin
    #[arg(long, group = "source", value_name = "FILE", conflicts_with_all = ["from_ca", "from_cert"])]
    file: Option<PathBuf>,
    #[command(flatten)]
    target: TargetArgs,
    /// The same as --to
    #[arg(long, value_name = "PATH", conflicts_with = "to", value_parser = input::directory, add = candidates::keys())]
    root: Option<String>,
    /// Also copy the hosts, and the instances that no agent checks; name the other instances
    #[arg(long, conflicts_with = "file")]
    services: bool,
    /// ACL token of Consul. Other users of this machine can see it, so prefer --from-token-file
    #[arg(long, value_name = "TOKEN", conflicts_with_all = ["file", "from_token_file"])]
    from_token: Option<String>,
    /// File with that token
    #[arg(long, value_name = "FILE", conflicts_with = "file")]
    from_token_file: Option<PathBuf>,
    #[command(flatten)]
    tls: SourceTlsArgs,
    /// Name in Consul's certificate, if it is not the host of --from, such as server.dc1.consul; turns on TLS
    #[arg(long, value_name = "NAME", conflicts_with = "file")]
    from_server_name: Option<String>,
}

pub async fn run(mut args: ConsulArgs, connection: &Connection, output: Output) -> Result<(), Failure> {
    args.target.to = args.target.to.take().or(args.root.take());
    let client = connection.client()?;
    let target = Target::find(&args.target, SourceKind::Consul, &client).await?;
    let (source, mut instances) = read_source(&args, &target.directory, connection).await?;
    check_open_copy(&args, &source, &client).await?;
    let wanted_instances = args.services.then_some(&mut instances);
    let (written, plan) = Box::pin(import(&target, &source, wanted_instances, &client)).await?;
    let (digest, deleted) = (format!("{:016x}", source.content().digest()), plan.deleted());
    let (copied, left_out) = (instances.documents.len(), &instances.left_out);
    let (keys, root) = (counted(source.keys.len(), "key"), printable(target.directory.as_bytes()));
    let mut lines = vec![if args.target.dry_run {
        format!("dry run: {keys} of Consul for {root}, with the digest {digest}; nothing was changed")
    } else {
        format!("{keys} of Consul copied to {root}, with the same digest {digest}")
    }];
    lines.push(format!(
        "written: {written}, deleted: {deleted}, unlocked: {}, left out because they end with a session: {}",
        source.unlocked, source.ephemeral
    ));
    lines.extend(args.services.then(|| format!("instances copied: {copied}, left out: {}", left_out.len())));
    lines.extend(args.services.then(|| format!("hosts copied: {}", instances.hosts.count())));
    // The copy is complete, so a failure of this call must not fail the command.
    let revision = client.status().await.map_or(plan.revision, |status| status.header.revision);
    let revision_above = (revision.get() < source.index).then_some(source.index);
    let document = json!({
        "keys": source.keys.len(), "root": target.directory, "digest": digest, "written": written, "deleted": deleted,
        "unlocked": source.unlocked, "ephemeral": source.ephemeral, "instances": copied, "instances_left_out": left_out,
        "hosts": instances.hosts.count(), "revision_above": revision_above,
    });
    plan.report(lines.join("\n"), document, output)?;
    instances.advise();
    if let Some(index) = revision_above {
        SourceKind::Consul.warn_of_lower_revision(index);
    }
    Ok(())
}

async fn read_source(
    args: &ConsulArgs,
    root: &str,
    connection: &Connection,
) -> Result<(SourceKeys, SourceInstances), Failure> {
    let Some(url) = &args.from else {
        let (file, root) = (args.file.clone().unwrap_or_default(), root.to_owned());
        return Ok((on_thread(move || SourceKeys::of_file(&file, &root)).await?, SourceInstances::default()));
    };
    let tls = match &args.from_server_name {
        Some(name) => Some(args.tls.settings().unwrap_or_default().server_name(name)),
        None => args.tls.settings(),
    };
    let agent = Agent::new(url, tls, token(args)?.as_deref(), connection.timeout)?;
    let keys = SourceKeys::of_agent(&agent, root).await?;
    Ok((keys, if args.services { SourceInstances::of_agent(&agent).await? } else { SourceInstances::default() }))
}

/// An export, and some agents, do not say whether Consul has ACLs. A token is then the only sign.
async fn check_open_copy(args: &ConsulArgs, source: &SourceKeys, client: &Client) -> Result<(), Failure> {
    let (open, has_acls) = (&args.target.open, source.provenance.has_access_control);
    let protection = match has_acls {
        Some(true) => Some("Consul has ACLs".to_owned()),
        None if !matches!(token(args), Ok(None)) => Some("a token for Consul is set, so it may have ACLs".to_owned()),
        _ => args.tls.protection("Consul"),
    };
    open.check(protection, client).await?;
    if args.file.is_some() && open.must_refuse(client).await? {
        note(
            "an export does not show whether Consul has ACLs. This cluster has no access control, so the copy is open",
        );
    }
    Ok(())
}

/// Flags come before the variables of Consul's own command. As there, a file comes before a token.
fn token(args: &ConsulArgs) -> Result<Option<String>, Failure> {
    let variable = |name| std::env::var(name).ok().filter(|value| !value.is_empty());
    if args.from_token.is_some() {
        return Ok(args.from_token.clone());
    }
    match args.from_token_file.clone().or_else(|| variable("CONSUL_HTTP_TOKEN_FILE").map(PathBuf::from)) {
        Some(file) => token_in(&file).map(Some),
        None => Ok(variable("CONSUL_HTTP_TOKEN")),
    }
}

/// The first line with text. Windows PowerShell writes such a file in UTF-16.
fn token_in(file: &Path) -> Result<String, Failure> {
    let bytes = folder::read_at_most(file, TOKEN_FILE_BYTES_MAX);
    let bytes = bytes.map_err(|error| Failure::io(&format!("cannot read {}", file.display()), &error))?;
    let text = bytes.as_deref().and_then(|bytes| text::decode(bytes).ok()).unwrap_or_default();
    let token = text.trim().split(['\r', '\n']).next().filter(|line| !line.is_empty()).map(str::to_owned);
    token.ok_or_else(|| Failure::Usage(format!("{} has no token; write the token of Consul into it", file.display())))
}

/// Returns the number of written keys, and the plan.
async fn import<'a>(
    target: &Target<'a>,
    source: &SourceKeys,
    instances: Option<&mut SourceInstances>,
    client: &Client,
) -> Result<(usize, Plan<'a>), Failure> {
    let (args, root) = (target.args, &target.directory);
    // An older cluster may ignore flags and hosts.
    floor::require(client).await?;
    let present = PresentKeys::read(target, client).await?;
    let here = copy::read_keys(client, root).await?;
    source.refuse_own_sessions(&here)?;
    let source_has = |key: &[u8]| Key::new(key.to_vec()).is_ok_and(|key| source.keys.contains_key(&key));
    let mut plan = Plan::new(target, source.provenance.clone(), present, source_has)?;
    plan.spare_acls(source.keys.keys().map(Key::as_bytes));
    let has_instances = instances.as_ref().is_some_and(|it| !it.documents.is_empty() || it.hosts.count() > 0);
    plan.refuse_empty_source(!source.keys.is_empty(), has_instances)?;
    if source.keys.is_empty() {
        note("the source has no keys; with ACLs, Consul shows only the keys that the token may read");
    }
    let mut writes = copy::differences(&here, source, args.include_leased);
    drop(here);
    plan.refuse_keys_in_use(|key| writes.binary_search_by(|(it, _)| it.as_bytes().cmp(key)).is_ok())?;
    for (key, _) in &writes {
        plan.note_write(key.as_bytes());
    }
    plan.refuse_newer(plan.undone_keys())?;
    let (count, last) = (writes.len(), LastImport::read(target, client).await?);
    let changed = writes.iter().map(|(key, _)| key.to_bytes()).chain(plan.keys_to_delete());
    let mut undone = last.undone(&plan.present, changed, client).await?;
    // The instances may be outside the target, so they have a separate record.
    let catalog = Target { directory: SERVICES.to_owned(), settings: target.settings.clone(), ..*target };
    let mut of_catalog = None;
    if let Some(instances) = instances {
        let changed = instances.changed(client, args.may_replace(), &mut plan).await?;
        let keys: BTreeSet<_> = changed.iter().map(|(key, _)| key.to_bytes()).collect();
        let (last, present) = (LastImport::read(&catalog, client).await?, PresentKeys::read(&catalog, client).await?);
        undone.extend(last.undone(&present, keys.iter().cloned(), client).await?);
        writes.extend(changed);
        of_catalog = Some((last, keys));
    }
    plan.refuse_undoing(&undone)?;
    plan.inspect(target, &last, source.keys.keys().map(Key::as_bytes), &source.held, client).await?;
    batches::check_size(&writes, client).await?;
    if !args.dry_run {
        let midway = |failure| args.failed_midway(failure);
        plan.delete_others(client).await.map_err(midway)?;
        batches::write(&writes, plan.revision, client).await.map_err(midway)?;
        copy::check(client, root, source).await.map_err(midway)?;
    }
    // Keys and instances share revisions, by which a record knows its keys.
    let is_copied = |key: &[u8]| source_has(key) || of_catalog.as_ref().is_some_and(|(_, keys)| keys.contains(key));
    for last in [&last].into_iter().chain(of_catalog.as_ref().map(|(last, _)| last)) {
        last.replace(is_copied, AccountDigests::new(), client).await;
    }
    Ok((count, plan))
}
