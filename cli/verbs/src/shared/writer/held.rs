//! Keeps `delete`, `put`, `txn` and `lease revoke` from taking a key that a running program holds, or the ACL of
//! a node whose children stay.
//!
//! A verb first looks at the keys. Its write then carries compares, which fail if a program has come to hold one since.
//!
//! Invariants:
//! - The member says which keys are held.
//! - Writes of plain keys never fail the compares, unless the range also has keys with a lease.
//! - Keys that the caller may not read are not looked at, so the right to write is enough for each verb.

use std::collections::BTreeMap;

use bytes::Bytes;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use quorate::{Client, Compare, InspectedKey, Key, LeaseId, OpResult, Relation, Revision, Txn, TxnCall, TxnResponse};
use quorate_state::command::Span;
use quorate_state::holds;

use super::owners::{belongs_to, in_use, is_held, is_job_record, is_never_moved, refuse_below_ephemeral};
use super::subtree::{Pages, ancestors, counted, inspect_key, inspect_parent, unless_denied};
use crate::failure::Failure;
use crate::input::prefix_below;
use crate::output::printable;

/// A verb looks again this often while new keys with a lease keep arriving.
const LOOKS_MAX: usize = 10;
/// A transaction or a lease can have thousands of keys, so this many reads are in flight.
const READS_AT_ONCE: usize = 32;
/// A refusal names this many keys.
const NAMED_MAX: usize = 10;

/// The keys from `start` up to `end`. An empty `end` is no bound.
#[derive(Clone)]
pub struct KeySpan {
    pub start: Bytes,
    pub end: Bytes,
}

impl KeySpan {
    pub fn key(key: &[u8]) -> Self {
        Self { start: Bytes::copy_from_slice(key), end: Key::after(key).into() }
    }

    pub fn prefix(prefix: &[u8]) -> Self {
        Self { start: Bytes::copy_from_slice(prefix), end: Key::prefix_end(prefix).unwrap_or_default() }
    }

    /// The path, and the keys below it.
    pub fn subtree(path: &[u8]) -> Vec<Self> {
        // No key is below the longest path.
        let below = (path.len() < Key::BYTES_MAX).then(|| Self::prefix(&prefix_below(path)));
        [Self::key(path)].into_iter().chain(below).collect()
    }

    fn contains(&self, key: &[u8]) -> bool {
        self.start[..] <= *key && (self.end.is_empty() || *key < self.end[..])
    }

    fn includes(&self, other: &Self) -> bool {
        self.start <= other.start && (self.end.is_empty() || (!other.end.is_empty() && other.end <= self.end))
    }

    /// The compares that fail once a key is held which was not held at `revision`.
    fn unheld_since(&self, revision: Revision, has_leases: bool) -> Vec<Compare> {
        let is_key = self.end == Key::after(&self.start);
        let over = |compare: Compare, end: Bytes| if is_key { compare } else { compare.for_range_to(end) };
        let of_keys = if has_leases {
            Compare::create_revision(&self.start, Relation::Less, revision.next())
        } else {
            Compare::lease(&self.start, None::<LeaseId>)
        };
        // A session of Consul holds an existing key by a record beside it.
        let span = Span::Range { start: self.start.clone(), end: Some(self.end.clone()).filter(|end| !end.is_empty()) };
        let can_have_records = self.start.len().max(self.end.len()) < holds::KEY_BYTES_MAX;
        let of_records = holds::held_span(&span).into_iter().filter_map(|records| match records {
            Span::Range { start, end: Some(end) } if can_have_records => {
                Some(over(Compare::mod_revision(start, Relation::Less, revision.next()), end))
            }
            _ => None,
        });
        [over(of_keys, self.end.clone())].into_iter().chain(of_records).collect()
    }
}

/// The keys of some spans, as far as the caller may read them.
#[derive(Default)]
pub struct Look {
    pub keys: usize,
    /// The keys that a program uses, except those with a plain lease.
    pub in_use: Vec<InspectedKey>,
    /// A key has an ACL other than the open one.
    pub has_acl: bool,
    /// The keys with such an ACL that have children outside the spans.
    guarding: Vec<Bytes>,
    compares: Vec<Compare>,
}

impl Look {
    pub async fn at(spans: &[KeySpan], client: &Client) -> Result<Self, Failure> {
        let mut parts = stream::iter(spans.to_vec()).map(|span| Self::at_span(span, client)).buffered(READS_AT_ONCE);
        let mut look = Self::default();
        while let Some(part) = parts.try_next().await? {
            look.keys += part.keys;
            look.has_acl |= part.has_acl;
            for key in part.guarding {
                if has_child_outside(&key, spans, client).await? {
                    look.guarding.push(key);
                }
            }
            look.in_use.extend(part.in_use);
            look.compares.extend(part.compares);
        }
        Ok(look)
    }

    async fn at_span(span: KeySpan, client: &Client) -> Result<Self, Failure> {
        let mut pages = Pages::of_range(span.start.clone(), span.end.clone(), None, client).keys_only();
        let (mut look, mut has_leases) = (Self::default(), false);
        while let Some(page) = unless_denied(pages.next().await)? {
            look.keys += page.len();
            look.has_acl |= page.iter().any(|key| key.restricted);
            let restricted = page.iter().filter(|key| key.restricted && !is_held(key));
            look.guarding.extend(restricted.map(|key| key.kv.key.clone()));
            has_leases |= page.iter().any(|key| key.kv.lease.is_some());
            look.in_use.extend(page.into_iter().filter(is_never_moved));
        }
        if pages.revision != Revision::ZERO {
            look.compares = span.unheld_since(pages.revision, has_leases);
        }
        Ok(look)
    }

    /// Fails if a key is held, or if its ACL guards keys that stay. `advice` names the flag that deletes held keys.
    pub fn refuse_held(&self, advice: &str) -> Result<(), Failure> {
        let held: Vec<&InspectedKey> = self.in_use.iter().filter(|key| is_held(key)).collect();
        if held.is_empty() {
            return self.refuse_guarding();
        }
        let mut lines = vec![format!("running programs hold {}, so they stay; {advice}", counted(held.len(), "key"))];
        lines.extend(held.iter().take(NAMED_MAX).map(|key| format!("{} {}", printable(&key.kv.key), belongs_to(key))));
        lines.extend((held.len() > NAMED_MAX).then(|| "and more, which `quorate lock --list` shows".to_owned()));
        Err(Failure::Precondition(lines.join("\n  ")))
    }

    fn refuse_guarding(&self) -> Result<(), Failure> {
        let Some(key) = self.guarding.first() else { return Ok(()) };
        Err(Failure::Precondition(format!(
            "{} has an ACL, and children that stay. Without it, all ZooKeeper clients could list, create and delete them; \
             delete the whole subtree, or add --force",
            printable(key)
        )))
    }
}

async fn has_child_outside(key: &[u8], spans: &[KeySpan], client: &Client) -> Result<bool, Failure> {
    let below = KeySpan::subtree(key).into_iter().nth(1);
    let Some(below) = below.filter(|below| !spans.iter().any(|span| span.includes(below))) else { return Ok(false) };
    let mut pages = Pages::of_range(below.start, below.end, None, client).keys_only();
    while let Some(page) = unless_denied(pages.next().await)? {
        if page.iter().any(|child| !spans.iter().any(|span| span.contains(&child.kv.key))) {
            return Ok(true);
        }
    }
    Ok(false)
}

pub struct PlannedPut {
    pub key: Bytes,
    /// Set if the put replaces the lease: by this one, or by one of the key's own.
    #[expect(clippy::option_option, reason = "the inner one is the lease of a put")]
    pub new_lease: Option<Option<LeaseId>>,
}

impl PlannedPut {
    async fn check_lease(self, client: &Client) -> Result<(), Failure> {
        if let Some(lease) = self.new_lease
            && let Some(present) = unless_denied(inspect_key(&self.key, None, client).await)?
            && (is_held(&present) || is_job_record(&present))
            && (lease.is_none() || lease != present.kv.lease)
        {
            let advice = "another lease could end it too early, so write it without a lease or a time to live";
            return Err(in_use(&present, advice));
        }
        Ok(())
    }

    async fn check_parent(key: Bytes, client: &Client) -> Result<(), Failure> {
        refuse_below_ephemeral([&key[..]].into_iter(), inspect_parent(&key, client).await?.iter())
    }
}

/// Refuses a put that would end a held key or the record of a job too early, or keep an ephemeral node for ever.
pub async fn check_puts(puts: Vec<PlannedPut>, client: &Client) -> Result<(), Failure> {
    let by_parent: BTreeMap<_, _> = puts.iter().map(|put| (ancestors(&put.key).last(), put.key.clone())).collect();
    let siblings: Vec<Bytes> = by_parent.into_values().collect();
    let leases = stream::iter(puts).map(|put| put.check_lease(client));
    leases.buffered(READS_AT_ONCE).try_collect::<()>().await?;
    stream::iter(siblings).map(|key| PlannedPut::check_parent(key, client)).buffered(READS_AT_ONCE).try_collect().await
}

/// The advice of the verbs that delete.
pub const FORCE_DELETES: &str =
    "stop these programs, or add --force, after which a second holder can start beside each";

/// Runs `txn` unless a key of the spans is held. `first` is a look at them, and `prepare` adds the options of the call.
pub async fn unless_held(
    txn: &Txn,
    spans: &[KeySpan],
    first: &Look,
    prepare: impl Fn(TxnCall) -> TxnCall,
    client: &Client,
) -> Result<quorate::Result<TxnResponse>, Failure> {
    let mut later = None;
    for _ in 0..LOOKS_MAX {
        let look = later.as_ref().unwrap_or(first);
        look.refuse_held(FORCE_DELETES)?;
        let guarded = Txn::when(look.compares.clone()).then(quorate::Op::txn(txn.clone()));
        let mut answer = match prepare(client.txn(guarded)).await {
            Ok(answer) => answer,
            Err(error) => return Ok(Err(error)),
        };
        if let Some(OpResult::Txn(inner)) = answer.results.pop() {
            return Ok(Ok(TxnResponse { header: answer.header, replayed: answer.replayed, ..inner }));
        }
        later = Some(Look::at(spans, client).await?);
    }
    Err(Failure::Precondition(format!("running programs keep adding keys, which may be locks; {FORCE_DELETES}")))
}
