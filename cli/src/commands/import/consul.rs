//! `quorate import consul`: copies keys with their flags, from a running Consul or from a file of `consul kv export`.
//!
//! Invariants:
//! - Consul is only read, and all its keys in one consistent answer.
//! - Existing keys are changed only with `--overwrite`, and only below the root. Nothing below `/services/` is deleted.
//! - The whole source and its sizes are checked before the first write.
//! - The import succeeds only if the keys, read back from this cluster, have the count and the digest of the source.

mod agent;
mod copy;
mod entries;
mod services;

use std::path::{Path, PathBuf};
use std::time::Duration;

use quorate::Client;
use serde_json::json;

use super::access::SourceTlsArgs;
use super::failed_midway;
use crate::commands::diff::apply::on_thread;
use crate::commands::diff::subtree::counted;
use crate::commands::export::formats::{folder, text};
use crate::connection::Connection;
use crate::failure::Failure;
use crate::output::{Output, note, printable};
use crate::{candidates, input};
use agent::{Agent, AgentUrl};
use copy::Differences;
use entries::SourceKeys;
use services::SourceInstances;

/// A token is a UUID. A larger file than this has something else.
const TOKEN_FILE_BYTES_MAX: usize = 64 << 10;

pub const EXAMPLES: &str = "\
Keeps values and flags. Keys get new indexes. Sessions, locks and tokens are not copied.
Repeat the import with --overwrite until you switch: it then writes only the differences. Stop the writers of Consul \
before the last run.
Without --from-token and --from-token-file, the token is CONSUL_HTTP_TOKEN, or in the file CONSUL_HTTP_TOKEN_FILE.
Limit: 1 GiB of JSON. The command needs about three times that size in memory.
Exit code 2 if the file has a fault, 4 if the root has keys and --overwrite is missing.

Examples:
  quorate import consul --from http://10.0.0.5:8500
  quorate import consul --from http://10.0.0.5:8500 --services --overwrite
  quorate import consul --from consul.example --root /consul        for members with --consul-kv-root /consul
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
    /// Directory that gets the keys. It must be the consul-kv-root of the members
    #[arg(long, value_name = "PATH", default_value = "/", value_parser = input::directory, add = candidates::keys())]
    root: String,
    /// Make the keys of that directory equal to Consul's: replace them, and delete the others, except below /services/
    #[arg(long)]
    overwrite: bool,
    /// Also copy the instances of services that have no checks, and name the others
    #[arg(long, conflicts_with = "file")]
    services: bool,
    /// Check the source and count the changes, but write nothing
    #[arg(long)]
    dry_run: bool,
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

pub async fn run(args: ConsulArgs, connection: &Connection, output: Output) -> Result<(), Failure> {
    let client = connection.client()?;
    let (source, mut instances) = read_source(&args, connection).await?;
    let (written, deleted) = import(&args, &source, &mut instances, &client, connection.timeout).await?;
    let content = source.content();
    let (keys, digest, root) = (source.keys.len(), format!("{:016x}", content.digest()), &args.root);
    let (copied, left_out) = (instances.documents.len(), &instances.left_out);
    output.either(
        || {
            let (keys, root) = (counted(keys, "key"), printable(root.as_bytes()));
            let mut lines = vec![if args.dry_run {
                format!("dry run: {keys} of Consul for {root}, with the digest {digest}; nothing was changed")
            } else {
                format!("{keys} of Consul copied to {root}, with the same digest {digest}")
            }];
            lines.push(format!(
                "written: {written}, deleted: {deleted}, unlocked: {}, left out because they end with a session: {}",
                source.unlocked, source.ephemeral
            ));
            lines.extend(args.services.then(|| format!("instances copied: {copied}, left out: {}", left_out.len())));
            lines.join("\n")
        },
        || {
            json!({
                "keys": keys, "root": root, "digest": digest, "written": written, "deleted": deleted,
                "unlocked": source.unlocked, "ephemeral": source.ephemeral, "instances": copied,
                "instances_left_out": left_out, "dry_run": args.dry_run,
            })
        },
    )?;
    instances.advise();
    Ok(())
}

async fn read_source(args: &ConsulArgs, connection: &Connection) -> Result<(SourceKeys, SourceInstances), Failure> {
    let Some(url) = &args.from else {
        let (file, root) = (args.file.clone().unwrap_or_default(), args.root.clone());
        return Ok((on_thread(move || SourceKeys::of_file(&file, &root)).await?, SourceInstances::default()));
    };
    let tls = match &args.from_server_name {
        Some(name) => Some(args.tls.settings().unwrap_or_default().server_name(name)),
        None => args.tls.settings(),
    };
    let agent = Agent::new(url, tls, token(args)?.as_deref(), connection.timeout)?;
    let keys = SourceKeys::of_agent(&agent, &args.root).await?;
    Ok((keys, if args.services { SourceInstances::of_agent(&agent).await? } else { SourceInstances::default() }))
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
    let text = bytes.and_then(|bytes| text::decode(&bytes).ok()).unwrap_or_default();
    let token = text.trim().lines().next().map(str::to_owned);
    token.ok_or_else(|| Failure::Usage(format!("{} has no token; write the token of Consul into it", file.display())))
}

/// Returns the numbers of written and of deleted keys.
async fn import(
    args: &ConsulArgs,
    source: &SourceKeys,
    instances: &mut SourceInstances,
    client: &Client,
    patience: Duration,
) -> Result<(usize, usize), Failure> {
    copy::wait_for_state_version(client, patience).await?;
    let here = copy::read_keys(client, &args.root).await?;
    source.refuse_own_sessions(&here)?;
    if let Some(key) = here.keys().next() {
        let (count, root) = (counted(here.len(), "key"), printable(args.root.as_bytes()));
        if !args.overwrite {
            return Err(Failure::Precondition(format!(
                "this cluster has {count} at {root}, such as {key}; --overwrite replaces them by Consul's, and deletes \
                 the others. --root names another directory"
            )));
        }
        if source.keys.is_empty() {
            return Err(Failure::Usage(format!(
                "the source has no keys, so --overwrite would delete {count} at {root}. Check the source and its \
                 token; `quorate delete --recursive` empties a directory"
            )));
        }
    }
    if source.keys.is_empty() {
        note("the source has no keys; with ACLs, Consul shows only the keys that the token may read");
    }
    let mut differences = Differences::between(&here, &source.keys);
    let counts = differences.counts();
    drop(here);
    if args.services {
        differences.add_instances(instances.changed(client, args.overwrite).await?);
    }
    differences.check_size(client).await?;
    if !args.dry_run {
        differences.write(client).await.map_err(failed_midway)?;
        copy::check(client, &args.root, &source.content()).await.map_err(failed_midway)?;
    }
    Ok(counts)
}
