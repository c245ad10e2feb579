//! The keys that the target of an import has before the import, each with the owner that the members name.

use bytes::Bytes;
use futures::TryStreamExt as _;
use quorate::{Client, Error, InspectedKey, Key, LeaseId, Revision};
use quorate_state::holds::HELD_PREFIX;

use super::target::{SourceKind, Target};
use crate::commands::diff::subtree::Pages;
use crate::input::prefix_below;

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
        let (mut keys, mut is_old_member) = (Vec::new(), false);
        for (start, end) in ranges {
            let mut pages = Pages::of_range(start, end, Some(revision), client).keys_only();
            while let Some(page) = pages.next().await? {
                is_old_member |= page.iter().any(|it| it.attributes.is_none() && !it.attributes_hidden);
                keys.extend(page.into_iter().filter(|it| target.covers(&it.kv.key)).map(PresentKey::from));
            }
        }
        let mut present = Self { revision, keys };
        if is_old_member {
            present.add_consul_holders(&target.directory, client).await?;
        }
        Ok(present)
    }

    /// A member of version 0.3 names only leases. Its records show the keys that Consul's sessions hold.
    async fn add_consul_holders(&mut self, directory: &str, client: &Client) -> Result<(), Error> {
        let prefix = HELD_PREFIX.trim_end_matches('/').as_bytes();
        let mut records = client.prefix([prefix, &prefix_below(directory)].concat()).at(self.revision).stream();
        while let Some(record) = records.try_next().await? {
            let key = record.key.strip_prefix(prefix).unwrap_or_default();
            // An empty record is the delay after a lock.
            if !record.value.is_empty()
                && let Ok(index) = self.keys.binary_search_by(|it| it.key[..].cmp(key))
            {
                self.keys[index].owner.get_or_insert_with(|| "a Consul session".to_owned());
            }
        }
        Ok(())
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
