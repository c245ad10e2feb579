//! Finds the deleted keys that a revert would bring back with less protection than they had.
//!
//! Invariants:
//! - A key does not return below a missing parent that had an ACL. Its path would make that parent an open node.
//! - Unknown attributes count only for keys that a ZooKeeper port shows, because ACLs apply nowhere else.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quorate::{Client, Error, Reason};

use crate::input::prefix_below;
use crate::output::printable;
use crate::shared::writer::changes::Changes;
use crate::shared::writer::subtree::{Subtree, ancestors, inspect_if_readable};
use crate::shared::writer::wanted::WantedAttributes;

/// Each such key of `changes`, with a reason that continues a sentence about it.
pub async fn less_protected(
    changes: &Changes,
    old: &Subtree,
    now: &Subtree,
    client: &Client,
) -> Result<BTreeMap<Bytes, String>, Error> {
    let added = changes.0.iter().filter(|change| change.before.is_none());
    let added: Vec<_> = added.filter_map(|change| Some((&change.key, change.after.as_ref()?))).collect();
    let mut found = BTreeMap::new();
    if added.is_empty() {
        return Ok(found);
    }
    let has_unknown = added.iter().any(|(_, wanted)| wanted.attributes == WantedAttributes::Unknown);
    let root = if has_unknown { client.door_settings().await?.remove("zookeeper-root") } else { None };
    let is_node = |key: &Bytes| root.as_ref().is_some_and(|root| key == root || key.starts_with(&prefix_below(root)));
    let mut lost_parents = lost_above(old, client).await?;
    let deleted = old.keys.iter().filter(|(part, key)| key.restricted && !now.keys.contains_key(*part));
    lost_parents.extend(deleted.map(|(_, key)| key.kv.key.clone()));
    // A parent comes before its children.
    for (key, wanted) in added {
        let reason = if let Some(parent) = ancestors(key).find(|parent| lost_parents.contains(*parent)) {
            format!("would return without the ACL of its deleted parent {}", printable(parent))
        } else if wanted.is_protected_later {
            format!("got another ACL after revision {}, and would return without that", old.revision)
        } else if wanted.attributes == WantedAttributes::Unknown && is_node(key) {
            format!(
                "would return open to ZooKeeper's clients, because revision {} is too old to have ACLs",
                old.revision
            )
        } else {
            lost_parents.remove(key);
            continue;
        };
        lost_parents.insert(key.clone());
        found.insert(key.clone(), reason);
    }
    Ok(found)
}

/// The deleted keys above the subtree that had an ACL at its revision, or got one later.
async fn lost_above(old: &Subtree, client: &Client) -> Result<BTreeSet<Bytes>, Error> {
    let (top, mut lost) = (old.key(b""), BTreeSet::new());
    for parent in ancestors(&top).skip(1) {
        let then = match inspect_if_readable(parent, Some(old.revision), client).await {
            Err(error) if error.reason() == Some(Reason::Compacted) => None,
            then => then?,
        };
        if then.is_some_and(|key| key.restricted || key.protected_later)
            && inspect_if_readable(parent, None, client).await?.is_none()
        {
            lost.insert(Bytes::copy_from_slice(parent));
        }
    }
    Ok(lost)
}
