//! `quorate revert`: restores a key or a subtree as it was at a revision.
//!
//! Invariants:
//! - A revert is a new write, so it can be reverted too.
//! - A key that had a lease never returns without one. It would be a lock or an instance that never ends.

use bytes::Bytes;
use quorate::{Client, Key, KeyValue, Reason, Revision};

use super::diff::apply::ApplyArgs;
use super::diff::changes::Changes;
use super::diff::subtree::{Subtree, note_leased};
use crate::args::Global;
use crate::failure::Failure;
use crate::output::Output;
use crate::{candidates, input};

pub const EXAMPLES: &str = "\
Shows the changes and asks. Keys that did not exist at the revision are deleted. Keys with a lease are left alone.
Exit code 3 if the key exists neither now nor at the revision.
Exit code 4 if a lease prevents the revert of the key, or another client has changed a key since the diff.

Examples:
  quorate history /config/db/url                              find the revision
  quorate revert /config/db/url --revision 42
  quorate revert /config --recursive --revision 42 --dry-run
  quorate revert /config --recursive --revision 42 --yes";

#[derive(Debug, clap::Args)]
pub struct RevertArgs {
    /// Key to restore, or a directory with --recursive
    #[arg(value_parser = input::key_parser(), add = candidates::keys())]
    key: Key,
    /// Restore the state at this revision
    #[arg(long, value_name = "REVISION", value_parser = clap::value_parser!(i64).range(1..))]
    revision: i64,
    /// Restore the path and everything below it
    #[arg(long, short)]
    recursive: bool,
    #[command(flatten)]
    apply: ApplyArgs,
}

pub fn run(args: RevertArgs, global: &Global, output: Output) -> Result<(), Failure> {
    super::request(global, output, async |client| revert(args, client, output).await)
}

async fn revert(args: RevertArgs, client: &Client, output: Output) -> Result<(), Failure> {
    let (key, revision) = (&args.key, Revision(args.revision));
    let (mut old, mut now) = if args.recursive {
        let path = str::from_utf8(key.as_bytes()).map_err(|error| error.to_string()).and_then(input::directory);
        let path = path.map_err(|cause| Failure::Usage(format!("--recursive needs a path: {cause}")))?;
        (Subtree::read(&path, Some(args.revision), client).await?, Subtree::read(&path, None, client).await?)
    } else {
        let (old, now) = (key_at(key, revision, client).await?, client.get(key).await?);
        (Subtree::of_key(key.as_bytes(), revision, old), Subtree::of_key(key.as_bytes(), now.header.revision, now.kv))
    };
    if old.keys.is_empty() && now.keys.is_empty() {
        let hint = if args.recursive { "" } else { "; a directory needs --recursive" };
        return Err(Failure::NotFound(format!("the key {key} exists neither now nor at revision {revision}{hint}")));
    }
    let mut left_out: Vec<Bytes> = Vec::new();
    old.keys.retain(|part, kv| {
        let current = now.keys.get(part);
        if kv.lease.is_none() || (args.apply.include_leased && current.is_some_and(|kv| kv.lease.is_some())) {
            return true;
        }
        if now.keys.remove(part).is_none_or(|current| current.value != kv.value) {
            left_out.push(kv.key.clone());
        }
        false
    });
    if !args.recursive && !left_out.is_empty() {
        return Err(Failure::Precondition(format!(
            "{key} had a lease at revision {revision}, so nothing was changed; \
             --include-leased restores it only while it still has a lease"
        )));
    }
    let has_lease = now.keys.values().any(|kv| kv.lease.is_some());
    if !args.recursive && !args.apply.include_leased && old.keys.is_empty() && has_lease {
        return Err(Failure::Precondition(format!(
            "{key} has a lease, so a running program may own it; nothing was changed. --include-leased deletes it"
        )));
    }
    note_leased(&left_out, "--include-leased restores those that still have a lease");
    args.apply.run(Changes::between(&now, &old.values()), client, output).await
}

async fn key_at(key: &Key, revision: Revision, client: &Client) -> Result<Option<KeyValue>, Failure> {
    match client.get(key).at(revision).await {
        // Compaction keeps the version that was current then, and `history` shows it with its own, older revision.
        Err(error) if error.reason() == Some(Reason::Compacted) => {
            let page = client.history(key).before(Revision(revision.get().saturating_add(1))).limit(1).await;
            let version = page.ok().and_then(|page| page.versions.into_iter().next());
            Ok(version.ok_or(error)?.kv)
        }
        answer => Ok(answer?.kv),
    }
}
