//! Reads keys with their attributes and owners. All tools that copy, compare or restore keys read them here.
//!
//! Invariants:
//! - All keys are read at one revision.
//! - Keys that are not paths, such as `/a//b`, belong to the subtree too.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate::{Access, Client, Error, Grant, InspectedKey, Key, KeySet, OwnerKind, Reason, Revision};

use super::wanted::Wanted;
use crate::input::prefix_below;
use crate::output::{note, printable};
use crate::progress::Progress;

/// The records of imports. They are no paths, so the tools for subtrees leave them alone.
pub const RECORDS_PREFIX: &str = "quorate.imports/";
/// A page is small enough to be moved in one revision, and does not delay other clients.
const PAGE_KEYS: u32 = 2_000;

pub struct Subtree {
    /// The path, or empty for the root.
    base: Bytes,
    pub revision: Revision,
    /// The keys, by their part after the path.
    pub keys: BTreeMap<Bytes, InspectedKey>,
}

impl Subtree {
    /// Reads the subtree at a revision, or as it is now.
    pub async fn read(path: &str, at: Option<i64>, client: &Client) -> Result<Self, Error> {
        let revision = match at {
            Some(revision) => Revision(revision),
            None => newest_revision(path, client).await?,
        };
        let mut subtree = Self::of_key(if path == "/" { b"" } else { path.as_bytes() }, revision, None);
        let mut progress = Progress::new();
        let mut pages = Pages::of_path(path, Some(revision), client).await?;
        while let Some(page) = pages.next().await? {
            for key in page {
                subtree.keys.insert(key.kv.key.slice(subtree.base.len().min(key.kv.key.len())..), key);
            }
            progress.show(|| format!("{} keys read", subtree.keys.len()));
        }
        Ok(subtree)
    }

    /// A single key, without the keys below it.
    pub fn of_key(key: &[u8], revision: Revision, found: Option<InspectedKey>) -> Self {
        let keys = found.map(|found| (Bytes::new(), found)).into_iter().collect();
        Self { base: Bytes::copy_from_slice(key), revision, keys }
    }

    /// The whole key for the part after the path.
    pub fn key(&self, part: &[u8]) -> Bytes {
        [&self.base, part].concat().into()
    }

    pub fn wanted(&self) -> BTreeMap<Bytes, Wanted> {
        self.keys.iter().map(|(part, key)| (part.clone(), Wanted::like(key))).collect()
    }

    /// For the root: counts and notes the keys that it lacks because they do not begin with `/`.
    pub async fn note_keys_outside(&self, client: &Client) -> Result<usize, Error> {
        if !self.base.is_empty() {
            return Ok(0);
        }
        let (mut count, mut first) = (0, None);
        // `0` is the byte after `/`.
        for (start, end) in [("", "/"), ("0", "")] {
            let mut pages = Pages::of_range(start.into(), end.into(), Some(self.revision), client).keys_only();
            while let Some(mut page) = unless_denied(pages.next().await)? {
                page.retain(|key| key.owner.as_ref().is_none_or(|owner| owner.kind != OwnerKind::Cluster));
                page.retain(|key| !key.kv.key.starts_with(RECORDS_PREFIX.as_bytes()));
                count += page.len();
                first = first.or_else(|| page.first().map(|key| printable(&key.kv.key)));
            }
        }
        if let Some(first) = first {
            note(&format!(
                "left out {} without a leading /, such as {first}; `quorate get '' --prefix` prints all keys, and \
                 `quorate snapshot save` saves them",
                counted(count, "key")
            ));
        }
        Ok(count)
    }
}

/// A read of many keys in byte order, which holds only one page in memory.
pub struct Pages<'a> {
    client: &'a Client,
    /// The key at the path itself, which begins the first page.
    top: Option<InspectedKey>,
    /// `None` after the last page.
    start: Option<Bytes>,
    end: Bytes,
    keys_only: bool,
    /// 0 until the first page of the present is read.
    pub revision: Revision,
}

impl<'a> Pages<'a> {
    /// An empty `end` is no bound.
    pub fn of_range(start: Bytes, end: Bytes, at: Option<Revision>, client: &'a Client) -> Self {
        Self { client, top: None, start: Some(start), end, keys_only: false, revision: at.unwrap_or_default() }
    }

    /// A path and all keys below it.
    pub async fn of_path(path: &str, at: Option<Revision>, client: &'a Client) -> Result<Self, Error> {
        if path.len() >= Key::BYTES_MAX {
            // No key is below such a path, and its prefix would be too long for a range.
            return Ok(Self::of_range(path.to_owned().into(), Key::after(path.as_bytes()).into(), at, client));
        }
        let at = Some(match at {
            Some(revision) => revision,
            None => newest_revision(path, client).await?,
        });
        let start = prefix_below(path);
        let end = Key::prefix_end(&start).unwrap_or_default();
        // A grant for `/app/` does not cover the key `/app`.
        let top = if path == "/" { None } else { unless_denied(inspect_key(path.as_bytes(), at, client).await)? };
        Ok(Self { top, ..Self::of_range(start, end, at, client) })
    }

    pub fn keys_only(self) -> Self {
        Self { keys_only: true, ..self }
    }

    pub async fn next(&mut self) -> Result<Option<Vec<InspectedKey>>, Error> {
        let Some(start) = self.start.take() else { return Ok(None) };
        let range = self.client.range(start, &self.end).at(self.revision).page_size(PAGE_KEYS);
        let range = if self.keys_only { range.keys_only() } else { range };
        let page = Box::pin(range.inspect_page()).await?;
        if self.revision == Revision::ZERO {
            self.revision = page.header.revision;
        }
        self.start = page.keys.last().filter(|_| page.more).and_then(|last| key_after(&last.kv.key));
        Ok(Some(self.top.take().into_iter().chain(page.keys).collect()))
    }
}

/// Reads one key at a revision, or as it is now.
pub async fn inspect_key(key: &[u8], at: Option<Revision>, client: &Client) -> Result<Option<InspectedKey>, Error> {
    Ok(Box::pin(client.get(key).at(at.unwrap_or_default()).inspect()).await?.keys.pop())
}

/// The next possible key. The start of a range may not be longer than a key.
fn key_after(key: &[u8]) -> Option<Bytes> {
    if key.len() < Key::BYTES_MAX { Some(Key::after(key).into()) } else { Key::prefix_end(key) }
}

async fn newest_revision(path: &str, client: &Client) -> Result<Revision, Error> {
    Ok(client.prefix(prefix_below(path)).keys_only().limit(1).await?.header.revision)
}

/// The key above a path, if the user may read it.
pub async fn inspect_parent(path: &[u8], client: &Client) -> Result<Option<InspectedKey>, Error> {
    let Some(parent) = ancestors(path).skip(1).last() else { return Ok(None) };
    inspect_if_readable(parent, None, client).await
}

/// Like [`inspect_key`], but a key that the user may not read counts as missing.
pub async fn inspect_if_readable(
    key: &[u8],
    at: Option<Revision>,
    client: &Client,
) -> Result<Option<InspectedKey>, Error> {
    // A refused read would leave a line in the audit log, at each import of a team.
    let may_read = Grant::keys(Access::Read, KeySet::key(key));
    if Box::pin(client.auth().can("", may_read)).await.is_ok_and(|decision| !decision.allowed) {
        return Ok(None);
    }
    unless_denied(Box::pin(inspect_key(key, at, client)).await)
}

pub fn unless_denied<T>(read: Result<Option<T>, Error>) -> Result<Option<T>, Error> {
    match read {
        Err(error) if error.reason() == Some(Reason::PermissionDenied) => Ok(None),
        read => read,
    }
}

/// The paths above a key: `/a` and `/a/b` for `/a/b/c`, and the key `/`, which has the ACL of the root.
pub fn ancestors(key: &[u8]) -> impl Iterator<Item = &[u8]> {
    let ends = (0..key.len()).filter(|at| key[*at] == b'/').map(|at| at.max(1));
    ends.filter(|end| *end < key.len()).map(|end| &key[..end])
}

/// Formats a count, as in `1 key` and `2 keys`.
pub fn counted(count: usize, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}
