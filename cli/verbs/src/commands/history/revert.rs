//! `quorate revert`: restores a key or a subtree as it was at a revision.
//!
//! Invariants:
//! - A revert is a new write, so it can be reverted too.
//! - A key that had a lease never returns without one. It would be a lock or an instance that never ends.
//! - A key returns with its attributes. The health of an instance and the holder of a lock do not go back.
//! - Without `--widen-access`, no key gets or returns with less protection than it had last.

mod returning;

use quorate::{Client, InspectedKey, Key, Reason, Revision};

use crate::failure::Failure;
use crate::global::Global;
use crate::output::Output;
use crate::shared::writer::apply::ApplyArgs;
use crate::shared::writer::changes::Changes;
use crate::shared::writer::owners::{LeftOut, in_use, is_job_record, is_never_copied, outlives_owner, owner_text};
use crate::shared::writer::subtree::{Subtree, inspect_key};
use crate::{candidates, input};

pub const EXAMPLES: &str = "\
Shows the changes and asks. Keys that did not exist at the revision are deleted. Keys return with their ACL and flags.
A later ACL is undone only with --widen-access. Without a terminal, the diff has values only with --show-values.
Keys that are in use, such as locks, the records of jobs and instances, are left alone.
Exit code 3 if the key exists neither now nor at the revision.
Exit code 4 if an owner or an ACL prevents the revert of the key, or another client has changed a key since the diff.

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
    crate::shared::running::request(global, output, async |client| revert(args, client, output).await)
}

async fn revert(args: RevertArgs, client: &Client, output: Output) -> Result<(), Failure> {
    let (key, revision) = (&args.key, Revision(args.revision));
    let (old, now) = if args.recursive {
        let path = str::from_utf8(key.as_bytes()).map_err(|error| error.to_string()).and_then(input::directory);
        let path = path.map_err(|cause| Failure::Usage(format!("--recursive needs a path: {cause}")))?;
        (Subtree::read(&path, Some(args.revision), client).await?, Subtree::read(&path, None, client).await?)
    } else {
        let (old, now) = (key_at(key, revision, client).await?, inspect_key(key.as_bytes(), None, client).await?);
        (Subtree::of_key(key.as_bytes(), revision, old), Subtree::of_key(key.as_bytes(), Revision::ZERO, now))
    };
    if old.keys.is_empty() && now.keys.is_empty() {
        let hint = if args.recursive { "" } else { "; a directory needs --recursive" };
        return Err(Failure::NotFound(format!("the key {key} exists neither now nor at revision {revision}{hint}")));
    }
    now.note_keys_outside(client).await?;
    let mut changes = Changes::between(&now, old.wanted());
    let mut left_out = LeftOut::default();
    let base_bytes = old.key(b"").len();
    for change in std::mem::take(&mut changes.0) {
        match (old.keys.get(&change.key[base_bytes..]), change.in_use()) {
            (Some(then), _) if !may_return(then, change.before.as_ref(), args.apply.include_leased) => {
                let reason = format!("belonged to {} at revision {revision}", owner_text(then).unwrap_or_default());
                let advice = "--include-leased restores such a key, unless its lease is gone";
                if !args.recursive {
                    return Err(Failure::Precondition(format!("{key} {reason}, so nothing was changed; {advice}")));
                }
                left_out.add(&change.key, reason, advice);
            }
            (None, Some(current)) if !args.recursive && !args.apply.include_leased => {
                return Err(in_use(current, "nothing was changed. --include-leased deletes it"));
            }
            _ => changes.0.push(change),
        }
    }
    if !args.apply.widen_access {
        let opened = returning::less_protected(&changes, &old, &now, client).await?;
        changes.0.retain(|change| !opened.contains_key(&change.key));
        for (opened, reason) in opened {
            let advice = "--widen-access restores such a key";
            if !args.recursive {
                return Err(Failure::Precondition(format!("{key} {reason}; nothing was changed. {advice}")));
            }
            left_out.add(&opened, reason, advice);
        }
    }
    args.apply.run(changes, &now, left_out, client, output).await
}

/// Whether the owner that a key had at the revision allows its return.
fn may_return(then: &InspectedKey, current: Option<&InspectedKey>, include_leased: bool) -> bool {
    if then.kv.lease.is_some() {
        return include_leased && current.is_some_and(|key| key.kv.lease.is_some());
    }
    // An older slot would repeat a run, but it repeats fewer than no slot.
    if is_job_record(then) {
        return include_leased || current.is_none();
    }
    if current.is_some_and(|key| key.owner.is_some()) {
        return include_leased || then.owner.is_none();
    }
    outlives_owner(then) || (include_leased && !is_never_copied(then))
}

async fn key_at(key: &Key, revision: Revision, client: &Client) -> Result<Option<InspectedKey>, Failure> {
    match inspect_key(key.as_bytes(), Some(revision), client).await {
        // Compaction keeps the version that was current then, and `history` shows it with its own, older revision.
        Err(error) if error.reason() == Some(Reason::Compacted) => {
            let page = client.history(key).before(Revision(revision.get().saturating_add(1))).limit(1).await;
            let page = page.ok().filter(|page| !page.versions.is_empty()).ok_or(error)?;
            let Some(kv) = page.versions.into_iter().next().and_then(|version| version.kv) else { return Ok(None) };
            let kept = inspect_key(key.as_bytes(), Some(page.compact_revision), client).await?;
            Ok(kept.filter(|kept| kept.kv.mod_revision == kv.mod_revision).or_else(|| Some(kv.into())))
        }
        answer => Ok(answer?),
    }
}
