//! The keys that the target of an import has before the import, each with the owner that the members name.

use bytes::Bytes;
use quorate::{Client, Error, InspectedKey, Key, LeaseId, Revision};

use super::target::{SourceKind, Target};
use crate::input::prefix_below;
use crate::shared::writer::subtree::Pages;

pub struct PresentKeys {
    pub revision: Revision,
    /// In order.
    pub keys: Vec<PresentKey>,
}

#[derive(Clone)]
pub struct PresentKey {
    pub key: Bytes,
    pub lease: Option<LeaseId>,
    /// It completes "the key belongs to".
    pub owner: Option<String>,
    /// It has an ACL other than the open one.
    pub restricted: bool,
    pub modified_ms: i64,
    pub create_revision: Revision,
    pub mod_revision: Revision,
}

impl PresentKeys {
    pub async fn read(target: &Target<'_>, client: &Client) -> Result<Self, Error> {
        let first = client.prefix(prefix_below(&target.directory)).keys_only().limit(1).page().await?;
        let revision = first.header.revision;
        let (top, below) = (Bytes::from(target.directory.clone()), prefix_below(&target.directory));
        let end = Key::prefix_end(&below).unwrap_or_default();
        let ranges = match target.kind {
            SourceKind::Etcd if top == "/" => vec![(Bytes::new(), Bytes::new())],
            SourceKind::ZooKeeper if top != "/" => vec![(top.clone(), Key::after(&top).into()), (below, end)],
            _ => vec![(below, end)],
        };
        let mut keys = Vec::new();
        for (start, end) in ranges {
            let mut pages = Pages::of_range(start, end, Some(revision), client).keys_only();
            while let Some(page) = pages.next().await? {
                keys.extend(page.into_iter().filter(|it| target.covers(&it.kv.key)).map(PresentKey::from));
            }
        }
        Ok(Self { revision, keys })
    }
}

impl From<InspectedKey> for PresentKey {
    fn from(InspectedKey { kv, owner, restricted, .. }: InspectedKey) -> Self {
        let owner = owner.map(|owner| owner.description);
        Self {
            key: kv.key,
            lease: kv.lease,
            owner,
            restricted,
            modified_ms: kv.modified_unix_ms,
            create_revision: kv.create_revision,
            mod_revision: kv.mod_revision,
        }
    }
}
