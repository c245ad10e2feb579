//! Finds the names of all locks and elections. Each contender has a lease, so only the keys of leases are read.
//!
//! Invariants:
//! - A name is listed only if the caller may read all keys below it.
//! - Memory is bounded by the size of the page.

use std::collections::BTreeSet;

use bytes::Bytes;
use quorate_base::error::RequestError;
use quorate_proto::LeaseId;

use super::contender::{Name, is_contender, lease_of};
use crate::{Call, Freshness, Needs, Weight};

impl Call {
    /// The first `limit` names after `after` that have this prefix, in order.
    pub async fn lock_names(&self, prefix: Bytes, after: Bytes, limit: usize) -> Result<Vec<Bytes>, RequestError> {
        let sender = self.sender();
        let read = self.read(Freshness::LOCAL, Needs::Login, Weight::Heavy, move |view| {
            let mut names = BTreeSet::<Bytes>::new();
            view.leased_keys(|lease, key| {
                let is_wanted = |name: &&[u8]| name.starts_with(&prefix) && **name > *after && !names.contains(*name);
                if let Some(name) = name_of(lease, key).filter(is_wanted)
                    && sender.has(view, &Needs::Keys(Name::new(name).span()))?
                {
                    names.insert(Bytes::copy_from_slice(name));
                    if names.len() > limit {
                        names.pop_last();
                    }
                }
                Ok(())
            })?;
            Ok(names.into_iter().collect())
        });
        read.await
    }
}

/// The name of the lock whose contender this key of a lease is.
fn name_of(lease: LeaseId, key: &[u8]) -> Option<&[u8]> {
    let (name, segment) = key.split_at(key.iter().rposition(|byte| *byte == b'/')?);
    let segment = std::str::from_utf8(&segment[1..]).ok()?;
    (is_contender(segment) && lease_of(segment) == Some(lease) && !name.ends_with(b"/")).then_some(name)
}
