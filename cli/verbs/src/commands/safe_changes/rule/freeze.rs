//! `quorate rule freeze`: names the holders in a subtree, asks, and freezes it.
//!
//! A freeze lets locks pass. But a new holder may need to write a lasting key, as Vault does, so its failover stops.
//!
//! Invariants:
//! - With `--yes`, the freeze comes first, because the search of a large subtree takes time during an incident.

use quorate::rules::Limits;
use quorate::{Client, InspectedKey, OwnerKind, Reason};

use super::{KindArgs, WhyArgs, set};
use crate::failure::Failure;
use crate::output::{Output, note, printable};
use crate::shared::writer::apply::ask;
use crate::shared::writer::owners::{belongs_to, is_held, is_job_record};
use crate::shared::writer::subtree::{Pages, counted};

/// The warning names this many keys, so that it fits into a terminal.
const KEYS_NAMED_MAX: usize = 10;

pub async fn run(
    path: &str,
    why: Option<String>,
    yes: bool,
    kind: KindArgs,
    client: &Client,
    output: Output,
) -> Result<(), Failure> {
    if !yes && note_holders(path, client).await? {
        let no_terminal = "nothing was changed; without a terminal, --yes freezes a subtree with holders";
        ask(format!("Freeze {}? [y/N] ", printable(path.as_bytes())), no_terminal).await?;
    }
    let limits = Limits { frozen: Some(true), freeze_note: why, ..Limits::default() };
    set(path, limits, &WhyArgs { note: None, kind }, client, output).await?;
    if yes {
        // The freeze holds, so a failed search must not fail the command.
        let _ = note_holders(path, client).await;
    }
    Ok(())
}

/// Returns whether the subtree has holders.
async fn note_holders(path: &str, client: &Client) -> Result<bool, Failure> {
    let (mut count, mut lines) = (0, Vec::new());
    let search = async {
        let mut pages = Pages::of_path(path, None, client).await?.keys_only();
        while let Some(page) = pages.next().await? {
            for key in page.iter().filter(|key| may_be_lock(key)) {
                count += 1;
                if lines.len() < KEYS_NAMED_MAX {
                    lines.push(format!("  {} {}", printable(&key.kv.key), belongs_to(key)));
                }
            }
        }
        Ok::<(), quorate::Error>(())
    };
    match search.await {
        Err(error) if error.reason() == Some(Reason::PermissionDenied) => {
            note("you may not read the subtree, so the freeze cannot name the locks that it may affect");
        }
        searched => searched?,
    }
    if count > 0 {
        note(&format!(
            "programs hold {} here. If a new holder must write a lasting key, as in Vault, the freeze stops its \
             failover\n{}",
            counted(count, "key"),
            lines.join("\n")
        ));
    }
    Ok(count > 0)
}

/// Patroni's lock is a key with a plain lease.
fn may_be_lock(key: &InspectedKey) -> bool {
    is_held(key) && !is_job_record(key) || key.owner.as_ref().is_some_and(|owner| owner.kind == OwnerKind::Lease)
}
