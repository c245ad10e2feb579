//! Reads of all keys with a prefix: their names, and the revision of their last change.
//!
//! History forgets deletes, so directories remember them. The *home* of a key or a prefix is the nearest directory at or
//! above its last `/`. The root always counts as a directory.
//!
//! Invariants, from state version 6 on:
//! - The home of a key has a revision at or above the last creation or deletion of the key. A directory that vanishes
//!   raises the revision of the one above it.
//! - So the revisions of this file never fall, and compaction does not change them.
//!
//! Example: with the keys `/a/b/c` and `/a/d`, the home of `/a/x/y` and of `/a/b` is `/a`. That of `/a/b/` is `/a/b`.

use bytes::Bytes;
use quorate_proto::{Key, Revision};

use crate::codec::keys;
use crate::codec::records::DirectoryRecord;
use crate::history::Bounds;
use crate::store::{Cursor, KeyRange, Read};
use crate::view::{ReadError, View};
use crate::{scan, tree};

impl<R: Read> View<R> {
    /// The revision at which the listing of a prefix's home changed last. It is at least 1, like the others here.
    pub fn home_revision(&self, prefix: &[u8]) -> Result<Revision, ReadError> {
        Ok(tree::home(&self.read, prefix)?.1.last_change().max(Revision::FIRST))
    }

    /// A revision at or above the last creation or deletion of a key with a prefix. It costs one step for each directory.
    ///
    /// `except` is a longer prefix that ends with `/`. Its keys do not count.
    pub fn names_revision(&self, prefix: &[u8], except: Option<&[u8]>) -> Result<Revision, ReadError> {
        let mut revision = self.home_revision(prefix)?;
        let left_out = except.and_then(|except| except.strip_suffix(b"/"));
        self.walk(keys::directory, prefix, except, |path, value| {
            let record = DirectoryRecord::decode(value)?;
            if record.children > 0 && Some(path) != left_out {
                revision = revision.max(record.last_change());
            }
            Ok(Onward::Next)
        })?;
        Ok(revision)
    }

    /// Like [`Self::names_revision`], but overwrites count too. It also costs one step for each key.
    pub fn prefix_revision(&self, prefix: &[u8], except: Option<&[u8]>) -> Result<Revision, ReadError> {
        let mut revision = self.names_revision(prefix, except)?;
        for bounds in parts(prefix, except) {
            scan::scan_current(&self.read, &bounds, false, |_, meta| {
                revision = revision.max(meta.mod_revision);
                Ok(true)
            })?;
        }
        Ok(revision)
    }

    /// Visits the keys with a prefix in order, until `visit` returns false. A key is cut after the first separator
    /// behind the prefix, and the other keys that begin with this name are skipped. An empty separator cuts nothing.
    pub fn visit_names(
        &self,
        prefix: &[u8],
        separator: &[u8],
        except: Option<&[u8]>,
        mut visit: impl FnMut(&[u8]) -> bool,
    ) -> Result<(), ReadError> {
        self.walk(keys::current, prefix, except, |key, _| {
            let folder = folder_of(key, prefix.len(), separator);
            Ok(match folder {
                _ if !visit(folder.unwrap_or(key)) => Onward::End,
                Some(folder) => Onward::past(folder),
                None => Onward::Next,
            })
        })
    }

    /// Visits the entries of a table whose keys have a prefix, but not the prefix `except`.
    fn walk(
        &self,
        stored_key: fn(&[u8]) -> Vec<u8>,
        prefix: &[u8],
        except: Option<&[u8]>,
        mut visit: impl FnMut(&[u8], &[u8]) -> Result<Onward, ReadError>,
    ) -> Result<(), ReadError> {
        let first = stored_key(prefix);
        let mut cursor = self.read.cursor(KeyRange::prefix(&first), true);
        cursor.seek(&first);
        while let Some(([_, key @ ..], value)) = cursor.entry() {
            let onward = match except.filter(|except| key.starts_with(except)) {
                Some(except) => Onward::past(except),
                None => visit(key, value)?,
            };
            match onward {
                Onward::Next => cursor.next(),
                Onward::Seek(key) => cursor.seek(&stored_key(&key)),
                Onward::End => return Ok(()),
            }
        }
        Ok(cursor.status()?)
    }
}

/// How a walk continues after an entry.
enum Onward {
    Next,
    Seek(Bytes),
    End,
}

impl Onward {
    fn past(prefix: &[u8]) -> Self {
        Key::prefix_end(prefix).map_or(Self::End, Self::Seek)
    }
}

/// A key up to the end of its first separator at or after the offset `from`.
pub fn folder_of<'k>(key: &'k [u8], from: usize, separator: &[u8]) -> Option<&'k [u8]> {
    if separator.is_empty() {
        return None;
    }
    let at = key.get(from..)?.windows(separator.len()).position(|part| part == separator)?;
    key.get(..from + at + separator.len())
}

/// The ranges of the keys with a prefix, before and after those with the prefix `except`.
fn parts(prefix: &[u8], except: Option<&[u8]>) -> Vec<Bounds> {
    let (start, end) = (Bytes::copy_from_slice(prefix), Key::prefix_end(prefix));
    match except {
        Some(except) if prefix.starts_with(except) => Vec::new(),
        Some(except) if except.starts_with(prefix) => {
            let after = Key::prefix_end(except).map(|after| (after, end));
            std::iter::once((start, Some(Bytes::copy_from_slice(except)))).chain(after).collect()
        }
        _ => vec![(start, end)],
    }
}
