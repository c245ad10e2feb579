//! Lists the direct children of a directory, newest or at a past revision.
//!
//! Invariants:
//! - Children come in byte order of their names, each once. A page begins exactly after the previous one.
//! - The newest children come from the table `e`, at a cost of O(children returned). A past revision has no such table,
//!   so each page scans the keys below the directory.
//!
//! Why a past list looks twice: below `/d`, keys are in the order `a`, `a-x`, `a/b`, because `-` < `/`. So the scan
//! finds the directory `a` after the child `a-x`, though its name is smaller. Once a page is full, the directories
//! whose names are prefixes of its last name are looked up one by one.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_proto::{Key, Revision};

use crate::codec::{keys, records};
use crate::history::{self, NEWEST};
use crate::outcome::{Fault, KeyValue};
use crate::scan::{self, Wanted};
use crate::store::{Read, visit_prefix};
use crate::view::{Child, ListDone, ListQuery, ReadError, View};

impl<R: Read> View<R> {
    pub fn list(&self, query: &ListQuery) -> Result<ListDone, ReadError> {
        let revision = self.readable(query.revision)?;
        let shown = query.revision.unwrap_or(self.revision());
        let mut done = ListDone { revision: shown, ..ListDone::default() };
        let children = if revision == NEWEST {
            newest_children(&self.read, query)?
        } else {
            past_children(&self.read, query, revision)?
        };
        done.more = children.len() > query.limit;
        for (name, records::ChildBits { is_key, is_directory, .. }) in children.into_iter().take(query.limit) {
            done.children.push(Child { name, is_key, is_directory, kv: None });
        }
        if query.with_values {
            self.fill_values(&query.dir, &mut done.children, revision)?;
        }
        Ok(done)
    }

    /// Reads the values of children that are keys. One scan reads them all if only few other keys lie between, else
    /// they are read one by one.
    fn fill_values(&self, dir: &[u8], children: &mut [Child], revision: Revision) -> Result<(), Fault> {
        if let [first, .., last] = &*children
            && children.iter().all(|child| !child.is_directory)
        {
            let bounds = (path_below(dir, &first.name).into(), Some(Key::after(&path_below(dir, &last.name)).into()));
            let base = path_below(dir, b"").len();
            let (mut next, mut others) = (0, 0);
            scan::scan(&self.read, &bounds, revision, Wanted::VALUES, |kv| {
                match children.get_mut(next).filter(|child| child.name == kv.key.as_bytes()[base..]) {
                    Some(child) => {
                        child.kv = Some(kv);
                        next += 1;
                    }
                    // Below a directory of an earlier page, or not a path.
                    None => others += 1,
                }
                Ok(others <= OTHERS_MAX)
            })?;
        }
        for child in children.iter_mut().filter(|child| child.is_key && child.kv.is_none()) {
            child.kv = Some(self.child_value(dir, &child.name, revision)?);
        }
        Ok(())
    }

    fn child_value(&self, dir: &[u8], name: &[u8], revision: Revision) -> Result<KeyValue, Fault> {
        let missing =
            |path: &dyn std::fmt::Debug| Fault::Corrupt(format!("{path:?} is listed as a key but does not exist"));
        let bytes = path_below(dir, name);
        let key = Key::new(bytes.clone()).map_err(|_| missing(&bytes))?;
        let kv = match revision {
            NEWEST => history::newest(&self.read, &key)?,
            revision => history::at(&self.read, &key, revision)?,
        };
        kv.ok_or_else(|| missing(&key))
    }
}

/// After this many other keys, a scan for values stops, because single reads are faster.
const OTHERS_MAX: usize = 100;

fn path_below(dir: &[u8], name: &[u8]) -> Vec<u8> {
    let dir = dir.strip_suffix(b"/").unwrap_or(dir);
    [dir, b"/", name].concat()
}

type Children = Vec<(Bytes, records::ChildBits)>;

/// Up to one more than the limit, from `e`.
fn newest_children<R: Read>(read: &R, query: &ListQuery) -> Result<Children, Fault> {
    let prefix = keys::child(&query.dir, b"");
    let start = query.after.as_ref().map(|after| Key::after(&keys::child(&query.dir, after)));
    let mut children = Vec::new();
    visit_prefix(read, start.as_ref().unwrap_or(&prefix), &prefix, |stored, bits| {
        children.push((Bytes::copy_from_slice(&stored[prefix.len()..]), records::ChildBits::decode(bits)?));
        Ok(children.len() <= query.limit)
    })?;
    Ok(children)
}

/// Up to one more than the limit, from history.
fn past_children<R: Read>(read: &R, query: &ListQuery, revision: Revision) -> Result<Children, Fault> {
    let (base, end) = history::below(&query.dir);
    let wanted = query.limit.saturating_add(1);
    let after = query.after.clone().unwrap_or_default();
    let mut found: BTreeMap<Bytes, records::ChildBits> = BTreeMap::new();
    let mut from: Bytes = [&base[..], &after[..], if after.is_empty() { b"" } else { b"\0" }].concat().into();
    while found.len() < wanted {
        let mut next = None;
        scan::scan(read, &(from.clone(), end.clone()), revision, Wanted::METADATA, |kv| {
            next = Some(kv.key);
            Ok(false)
        })?;
        let Some(key) = next else { break };
        let rest = &key.as_bytes()[base.len()..];
        let slash = rest.iter().position(|byte| *byte == b'/');
        let name = &rest[..slash.unwrap_or(rest.len())];
        // Keys that are not paths may lie between.
        let is_path = quorate_proto::Path::of(&key).is_some();
        if is_path && name > &after[..] {
            let bits = found.entry(Bytes::copy_from_slice(name)).or_default();
            if slash.is_some() { bits.is_directory = true } else { bits.is_key = true }
        }
        from = match slash {
            // One path below is enough for a directory. The others are skipped.
            Some(_) if is_path => [&base[..], name, b"0"].concat().into(),
            _ => Key::after(key.as_bytes()).into(),
        };
    }
    add_prefix_directories(read, &base, &after, revision, wanted, &mut found)?;
    let mut children = Vec::with_capacity(found.len());
    for (name, mut bits) in found.into_iter().take(wanted) {
        // The scan may have ended between a key and the keys below it.
        bits.is_directory = bits.is_directory || lives_below(read, &path_below(&base, &name), revision)?;
        children.push((name, bits));
    }
    Ok(children)
}

/// Adds directories whose names are before the last found name, but whose keys come after it.
fn add_prefix_directories<R: Read>(
    read: &R,
    base: &[u8],
    after: &[u8],
    revision: Revision,
    wanted: usize,
    found: &mut BTreeMap<Bytes, records::ChildBits>,
) -> Result<(), Fault> {
    if found.len() < wanted {
        return Ok(());
    }
    let Some(last) = found.last_key_value().map(|(name, _)| name.clone()) else { return Ok(()) };
    for length in (1..last.len()).filter(|length| last[*length] < b'/') {
        let name = last.slice(..length);
        if &name[..] > after && !found.contains_key(&name) && lives_below(read, &path_below(base, &name), revision)? {
            cov_mark::hit!(past_list_prefix_directory);
            found.entry(name).or_default().is_directory = true;
        }
    }
    Ok(())
}

/// Whether paths exist below this one at a revision.
fn lives_below<R: Read>(read: &R, path: &[u8], revision: Revision) -> Result<bool, Fault> {
    let mut lives = false;
    scan::scan(read, &history::below(path), revision, Wanted::METADATA, |kv| {
        lives = quorate_proto::Path::of(&kv.key).is_some();
        Ok(!lives)
    })?;
    Ok(lives)
}
