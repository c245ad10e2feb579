//! The range works.
//!
//! - `untouched`: linearizable reads of 100 adjacent keys that were written once.
//! - `overwritten`: the same with keys that earlier works have overwritten, whose history still exists.
//! - `list`: reads many keys in pages, all at the revision of the first page, as Kubernetes does.
//!
//! Invariants:
//! - Every range returns all of its keys. etcd's API also returns the number of keys that are left.

use rand::RngExt as _;

use crate::failure::Result;
use crate::keys::key;
use crate::load::Caller;
use crate::plan::{KEYS, LISTED_KEYS, PAGE_KEYS, RANGE_KEYS, UNTOUCHED_KEYS};

pub const LIST_PAGES: &str = "list-pages";
/// The numbers of the keys that `list` reads. They must be written before it runs.
pub const LISTED: std::ops::Range<u64> = KEYS + UNTOUCHED_KEYS..KEYS + UNTOUCHED_KEYS + LISTED_KEYS;

pub async fn untouched(caller: Caller) -> Result<Caller> {
    ranges(caller, KEYS, UNTOUCHED_KEYS).await
}

pub async fn overwritten(caller: Caller) -> Result<Caller> {
    ranges(caller, 0, KEYS).await
}

/// Reads random ranges among `keys` keys, which begin with key number `base`.
async fn ranges(mut caller: Caller, base: u64, keys: u64) -> Result<Caller> {
    let mut random = caller.random();
    while let Some(connection) = caller.next_turn() {
        let first = base + random.random_range(0..=keys - RANGE_KEYS);
        connection.page(key(first), key(first + RANGE_KEYS), RANGE_KEYS, 0, RANGE_KEYS).await?;
    }
    Ok(caller)
}

/// Lists the same keys repeatedly. One operation is one page.
pub async fn list(mut caller: Caller) -> Result<Caller> {
    // The start of the next page, the number of keys that are left, and the revision of all pages: 0 before the first.
    let first_page = || (key(LISTED.start), LISTED_KEYS, 0);
    let (mut from, mut left, mut revision) = first_page();
    while let Some(connection) = caller.next_turn() {
        let page = connection.page(from, key(LISTED.end), PAGE_KEYS, revision, left).await?;
        left -= PAGE_KEYS;
        from = [&page.last[..], b"\0"].concat().into();
        if revision == 0 {
            revision = page.revision;
        }
        if left == 0 {
            (from, left, revision) = first_page();
        }
    }
    Ok(caller)
}
