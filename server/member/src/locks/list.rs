//! Finds the locks of all APIs. Each holder and waiter has a lease, so the names come from the keys of leases.
//!
//! | kind | key with a lease | name |
//! |---|---|---|
//! | contenders | `jobs/2f`, of the lease `2f` | `jobs` |
//! | held key | `quorate.held/jobs` | `/jobs` |
//! | queue of nodes | `/jobs/lock-0000000007`, of a claimed lease | `/jobs` |
//!
//! Invariants:
//! - A lock is listed only if the caller may read the held key, or all keys below the name.
//! - Memory is bounded by the size of the page, and by the names in one directory.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quorate_base::error::RequestError;
use quorate_proto::v1::list_locks_response::{Entry, Kind};
use quorate_proto::{Key, LeaseId, v1};
use quorate_state::command::Span;
use quorate_state::holds::{HELD_PREFIX, flags_key, held_key};
use quorate_state::outcome::{Fault, Meta};
use quorate_state::view::ReadError;

use super::contender::{Name, is_contender, lease_of};
use crate::holds::{FlagsRecord, session};
use crate::{Call, Freshness, Needs, SenderRights, StoreView, Weight};

/// The number at the end of a sequential node has this many digits.
const SEQUENCE_DIGITS: usize = 10;
/// Longer data of a node is no name for people. The owner of a native lock has the same bound.
const OWNER_BYTES_MAX: usize = 256;

impl Call {
    /// The first `limit` names after `after` that have this prefix, each with its kinds of locks.
    pub async fn lock_names(
        &self,
        prefix: Bytes,
        after: Bytes,
        limit: usize,
    ) -> Result<BTreeMap<Bytes, BTreeSet<Kind>>, RequestError> {
        let sender = self.sender();
        let read = self.read(Freshness::LOCAL, Needs::Login, Weight::Heavy, move |view| {
            let mut names = BTreeMap::<Bytes, BTreeSet<Kind>>::new();
            view.leased_keys(|lease, key| {
                let Some((name, kind)) = lock_of(lease, key) else { return Ok(()) };
                let is_wanted = name.starts_with(&prefix) && *name > *after;
                if is_wanted
                    && names.get(name).is_none_or(|kinds| !kinds.contains(&kind))
                    && (kind != Kind::NodeQueue || is_claimed(view, lease)?)
                    && sender.has(view, &needs(name, kind))?
                {
                    names.entry(Bytes::copy_from_slice(name)).or_default().insert(kind);
                    if names.len() > limit {
                        names.pop_last();
                    }
                }
                Ok(())
            })?;
            Ok(names)
        });
        read.await
    }

    /// The session that holds a key, or its lock delay. `None`: the key is free.
    pub async fn listed_held_key(&self, name: Bytes) -> Result<Option<Entry>, RequestError> {
        let Ok(key) = Key::new(name) else { return Ok(None) };
        let (sender, needs) = (self.sender(), needs(key.as_bytes(), Kind::HeldKey));
        let read = self.read(Freshness::LOCAL, needs, Weight::Light, move |view| {
            Ok(holder_of(view, &key, &sender)?.map(|holder| Entry {
                name: key.to_bytes(),
                kind: Kind::HeldKey.into(),
                holders: vec![holder],
                ..Entry::default()
            }))
        });
        read.await
    }

    /// The ephemeral sequential children of a node, by their numbers. `None`: it has none.
    pub async fn listed_node_queue(&self, name: Bytes, waiters_max: usize) -> Result<Option<Entry>, RequestError> {
        let Ok(parent) = Key::new(name) else { return Ok(None) };
        let needs = needs(parent.as_bytes(), Kind::NodeQueue);
        self.read(Freshness::LOCAL, needs, Weight::Heavy, move |view| node_queue(view, &parent, waiters_max)).await
    }
}

/// The lock to which this key of a lease belongs, as far as its name tells.
fn lock_of(lease: LeaseId, key: &[u8]) -> Option<(&[u8], Kind)> {
    if key.starts_with(HELD_PREFIX.as_bytes()) {
        // The last byte of the prefix is the `/` with which the held key begins.
        return Some((&key[HELD_PREFIX.len() - 1..], Kind::HeldKey));
    }
    let (name, segment) = key.split_at(key.iter().rposition(|byte| *byte == b'/')?);
    let segment = std::str::from_utf8(&segment[1..]).ok().filter(|_| !name.ends_with(b"/"))?;
    if is_contender(segment) && lease_of(segment) == Some(lease) {
        return Some((name, Kind::Contenders));
    }
    // The parent of `/a` is `/`.
    sequence_of(key).map(|_| (&key[..name.len().max(1)], Kind::NodeQueue))
}

fn needs(name: &[u8], kind: Kind) -> Needs {
    Needs::Keys(match (kind, Key::new(name.to_vec())) {
        (Kind::HeldKey, Ok(key)) => Span::Key(key),
        _ => Name::new(without_slash(name)).span(),
    })
}

fn without_slash(parent: &[u8]) -> &[u8] {
    parent.strip_suffix(b"/").unwrap_or(parent)
}

fn sequence_of(name: &[u8]) -> Option<[u8; SEQUENCE_DIGITS]> {
    name.last_chunk::<SEQUENCE_DIGITS>().copied().filter(|digits| digits.iter().all(u8::is_ascii_digit))
}

fn is_claimed(view: &StoreView<'_>, lease: LeaseId) -> Result<bool, Fault> {
    Ok(view.lease(lease)?.is_some_and(|record| record.claim.is_some()))
}

fn holder_of(view: &StoreView<'_>, key: &Key, sender: &SenderRights) -> Result<Option<v1::Contender>, ReadError> {
    let record = |key: Option<Key>| key.map_or(Ok(None), |key| view.get(&key, None));
    let Some(held) = record(held_key(key))? else { return Ok(None) };
    let mut holder = contender(key, &held.meta);
    if held.value.is_empty() {
        return Ok(Some(v1::Contender { delaying: true, ..holder }));
    }
    // Another API may have deleted the key. That ends the hold, although the records stay.
    let (Some(kv), Some(flags)) = (view.get(key, None)?, record(flags_key(key))?) else { return Ok(None) };
    let named = FlagsRecord::in_force(view, &kv.meta, &flags)?.and_then(|flags| flags.holder);
    let Some(id) = named.map(|named| named.session).filter(|id| id.holds(&held)) else { return Ok(None) };
    holder.metadata.insert("session".to_owned(), id.to_string());
    // As in Consul's API, the details of a session need the right to read all its keys.
    if sender.has(view, &Needs::Lease(id.lease()))?
        && let Some(found) = session(view, id)?
    {
        holder.owner = found.record.name;
        holder.metadata.insert("node".to_owned(), found.record.node);
    }
    Ok(Some(holder))
}

fn node_queue(view: &StoreView<'_>, parent: &Key, waiters_max: usize) -> Result<Option<Entry>, ReadError> {
    let mut children = view.node_children(parent, usize::MAX)?.unwrap_or_default();
    children.retain(|child| sequence_of(child).is_some());
    children.sort_by_key(|child| sequence_of(child));
    let mut entry = Entry { name: parent.to_bytes(), kind: Kind::NodeQueue.into(), ..Entry::default() };
    for child in children {
        let Ok(key) = Key::new([without_slash(parent.as_bytes()), b"/", &child[..]].concat()) else { continue };
        let Some(kv) = view.get(&key, None)? else { continue };
        if !kv.meta.lease.map_or(Ok(false), |lease| is_claimed(view, lease))? {
            continue;
        }
        let owner = std::str::from_utf8(&kv.value).ok().filter(|text| text.len() <= OWNER_BYTES_MAX);
        let node = v1::Contender { owner: owner.unwrap_or_default().to_owned(), ..contender(&key, &kv.meta) };
        if entry.holders.is_empty() {
            entry.holders.push(node);
            continue;
        }
        entry.waiting += 1;
        if entry.waiters.len() < waiters_max {
            entry.waiters.push(node);
        }
    }
    Ok((!entry.holders.is_empty()).then_some(entry))
}

/// A holder or waiter of another API, which has no fencing token.
fn contender(key: &Key, meta: &Meta) -> v1::Contender {
    v1::Contender {
        key: key.to_bytes(),
        lease_id: LeaseId::wire(meta.lease),
        since_unix_ms: meta.created_ms,
        foreign: true,
        ..v1::Contender::default()
    }
}
