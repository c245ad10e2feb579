//! `quorate lease`: grants and revokes leases, keeps them alive, and shows them.
//!
//! Invariants:
//! - Lease ids are hexadecimal in arguments and in output.

use std::time::{Duration, Instant};

use bytes::Bytes;
use clap::{Args, Subcommand};
use quorate::{Client, Key, LeaseId};
use quorate_state::holds;
use serde_json::{Value as Json, json};

use crate::candidates;
use crate::failure::Failure;
use crate::input;
use crate::output::{Output, note, printable};
use crate::render;
use crate::shared::writer::held::{FORCE_DELETES, KeySpan, Look};
use crate::shared::writer::subtree::unless_denied;

/// The pause after a failed keep-alive.
const RETRY_AFTER: Duration = Duration::from_millis(200);

pub const EXAMPLES: &str = "\
Examples:
  quorate lease grant 30s
  quorate put /workers/7 10.0.0.7:80 --lease 6f3a9c0000000001
  quorate lease keep-alive 6f3a9c0000000001
  quorate lease ttl 6f3a9c0000000001 --keys
  quorate lease revoke 6f3a9c0000000001";

#[derive(Debug, Subcommand)]
pub enum LeaseCommand {
    /// Grant a lease and print its id
    #[command(after_help = "Examples:\n  quorate lease grant 30s\n  quorate lease grant 500ms --id 2a")]
    Grant(GrantArgs),
    /// End a lease and delete its keys, in one revision
    #[command(after_help = "Examples:\n  quorate lease revoke 6f3a9c0000000001")]
    Revoke(RevokeArgs),
    /// Keep a lease alive until Ctrl-C; the lease then ends after its time to live
    #[command(after_help = "Examples:\n  quorate lease keep-alive 6f3a9c0000000001\n  \
                            quorate lease keep-alive 6f3a9c0000000001 --once")]
    KeepAlive(KeepAliveArgs),
    /// Show the remaining time of a lease
    #[command(after_help = "Examples:\n  quorate lease ttl 6f3a9c0000000001 --keys")]
    Ttl(TtlArgs),
    /// List all leases
    #[command(after_help = "Examples:\n  quorate lease list --output json")]
    List,
}

#[derive(Debug, Args)]
pub struct GrantArgs {
    /// Time to live: 500ms to 10 years
    #[arg(value_parser = input::duration)]
    pub ttl: Duration,
    /// Id of the lease, in hexadecimal; without this the cluster chooses one
    #[arg(long, value_name = "LEASE", value_parser = input::lease_id)]
    pub id: Option<LeaseId>,
}

#[derive(Debug, Args)]
pub struct OneLease {
    /// Lease id, in hexadecimal
    #[arg(value_parser = input::lease_id, add = candidates::leases())]
    pub lease: LeaseId,
}

#[derive(Debug, Args)]
pub struct RevokeArgs {
    #[command(flatten)]
    pub id: OneLease,
    /// Also end a session that has a lock or an ephemeral node, although its program may still work
    #[arg(long)]
    pub force: bool,
}

#[derive(Debug, Args)]
pub struct KeepAliveArgs {
    #[command(flatten)]
    pub id: OneLease,
    /// Send one keep-alive and exit
    #[arg(long)]
    pub once: bool,
}

#[derive(Debug, Args)]
pub struct TtlArgs {
    #[command(flatten)]
    pub id: OneLease,
    /// Also print the keys of the lease
    #[arg(long)]
    pub keys: bool,
}

pub async fn run(command: LeaseCommand, client: &Client, output: Output) -> Result<(), Failure> {
    match command {
        LeaseCommand::Grant(args) => grant(args, client, output).await,
        LeaseCommand::Revoke(args) => revoke(args, client, output).await,
        LeaseCommand::KeepAlive(args) => keep_alive(args, client, output).await,
        LeaseCommand::Ttl(args) => time_to_live(args, client, output).await,
        LeaseCommand::List => list(client, output).await,
    }
}

async fn grant(args: GrantArgs, client: &Client, output: Output) -> Result<(), Failure> {
    let mut call = client.lease(args.ttl);
    if let Some(id) = args.id {
        call = call.id(id);
    }
    let granted = call.grant_unattended().await?;
    let ttl_ms = milliseconds(granted.ttl);
    output.either(|| granted.id.to_string(), || json!({"lease": granted.id.to_string(), "ttl_ms": ttl_ms}))
}

async fn revoke(args: RevokeArgs, client: &Client, output: Output) -> Result<(), Failure> {
    let lease = args.id.lease;
    if !args.force
        && let Some(found) = unless_denied(client.lease_time_to_live(lease).with_keys().await.map(Some))?
    {
        let keys: Vec<KeySpan> = found.keys.into_iter().filter_map(span_at_stake).collect();
        Look::at(&keys, client).await?.refuse_held(FORCE_DELETES)?;
    }
    let deleted = client.lease_revoke(lease).await?;
    output.either(
        || format!("lease {lease} revoked, keys deleted: {deleted}"),
        || json!({"lease": lease.to_string(), "deleted": deleted}),
    )
}

/// The key that ends, or loses its holder, with this key of a lease. A session of Consul has only records as keys.
fn span_at_stake(key: Bytes) -> Option<KeySpan> {
    let key = Key::new(key).ok().filter(|key| !key.as_bytes().starts_with(holds::SESSIONS_PREFIX.as_bytes()))?;
    Some(KeySpan::key(holds::key_of(&key).unwrap_or(key).as_bytes()))
}

async fn keep_alive(args: KeepAliveArgs, client: &Client, output: Output) -> Result<(), Failure> {
    let lease = args.id.lease;
    let mut ends = None;
    loop {
        let sent = Instant::now();
        match client.lease_keep_alive(lease).await.map_err(Failure::from) {
            Ok(ttl) => {
                // The cluster counts from the receipt of the request, so the lease ends a little later than this.
                ends = Some(sent + ttl);
                print_renewed(lease, ttl, output)?;
                if args.once {
                    return Ok(());
                }
                // After a third of the time, two more attempts are possible before the lease ends.
                tokio::time::sleep(ttl / 3).await;
            }
            Err(failure @ (Failure::Unavailable(_) | Failure::OutcomeUnknown(_))) => {
                if args.once || ends.is_none_or(|ends| Instant::now() > ends) {
                    return Err(Failure::Unavailable(failure.to_string()));
                }
                note(&format!("{failure}; trying again"));
                tokio::time::sleep(RETRY_AFTER).await;
            }
            Err(failure) => return Err(failure),
        }
    }
}

fn print_renewed(lease: LeaseId, ttl: Duration, output: Output) -> Result<(), Failure> {
    let ttl_ms = milliseconds(ttl);
    if output.is_json() {
        return output.json_line(&json!({"lease": lease.to_string(), "ttl_ms": ttl_ms}));
    }
    output.line(&format!("lease {lease} is alive for another {ttl_ms} ms"))
}

async fn time_to_live(args: TtlArgs, client: &Client, output: Output) -> Result<(), Failure> {
    let lease = args.id.lease;
    let mut call = client.lease_time_to_live(lease);
    if args.keys {
        call = call.with_keys();
    }
    let found = call.await?;
    let Some(remaining) = found.remaining else {
        return Err(Failure::NotFound(format!("lease {lease} does not exist, or has ended")));
    };
    let (remaining_ms, granted_ms) = (milliseconds(remaining), milliseconds(found.granted));
    output.either(
        || {
            let mut text = format!("{remaining_ms} ms of {granted_ms} ms");
            for key in &found.keys {
                text.push('\n');
                text.push_str(&printable(key));
            }
            text
        },
        || {
            let keys: Vec<Json> =
                found.keys.iter().map(|key| render::with_bytes([("key", &key[..])], json!({}))).collect();
            let keys = if args.keys { Json::from(keys) } else { Json::Null };
            json!({
                "lease": lease.to_string(), "remaining_ms": remaining_ms, "granted_ttl_ms": granted_ms,
                "keys": keys,
            })
        },
    )
}

async fn list(client: &Client, output: Output) -> Result<(), Failure> {
    let leases: Vec<String> = client.leases().await?.iter().map(ToString::to_string).collect();
    if output.is_json() {
        return output.json(&json!({"leases": leases}));
    }
    leases.iter().try_for_each(|lease| output.line(lease))
}

fn milliseconds(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
