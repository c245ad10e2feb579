//! Directories: the names directly below a path, their number, and the next sequence number.
//!
//! Invariants:
//! - `e dir name` exists exactly when `dir/name` is a key or has keys below it. Its value says which.
//! - `d dir` counts the `e` entries of `dir`. It exists while there are any, and forever after the first sequential
//!   put.
//! - From state version 5 on, `d dir` also counts all children that the node has ever had. For that it stays while `dir` is a
//!   key or `/`. The count returns to 0 when the node ends. Before version 5, it equals the number of children.
//! - From state version 7 on, that count rises above the sequence number in the name of a new child.
//! - A key that is not a path has no entries. An overwrite changes neither table.
//! - From state version 6 on, `d dir` also has the revision at which a child changed its kind, or at which a key that is
//!   no path came or went in its [`home`]. `children_revision` stays as it is, because clients see it.
//!
//! Example: after puts of `/a/b/c` and `/a`: `e / a` = key and directory, `e /a b` = directory, `e /a/b c` = key;
//! `d /`, `d /a`, `d /a/b` have one child each.

use std::collections::BTreeSet;

use quorate_proto::{Key, Path, Revision};

use crate::codec::keys;
use crate::codec::records::{ChildBits, DirectoryRecord};
use crate::command::{Expect, Owner, Put, Span};
use crate::draft::{Draft, Stop, path_of};
use crate::flaw::Flaw;
use crate::key::sequence;
use crate::nodes::records::is_node_path;
use crate::nodes::{NodeEventKind, TOP};
use crate::outcome::{Fault, Rejection};
use crate::store::{Overlay, Read};
use crate::{history, versions};

/// Enough for any 64-bit number.
const SEQUENCE_DIGITS: usize = 20;

pub(crate) fn directory<R: Read>(read: &R, path: &[u8]) -> Result<Option<DirectoryRecord>, Fault> {
    Ok(read.get(&keys::directory(path))?.map(|bytes| DirectoryRecord::decode(&bytes)).transpose()?)
}

pub(crate) fn child<R: Read>(read: &R, directory: &[u8], name: &[u8]) -> Result<Option<ChildBits>, Fault> {
    Ok(read.get(&keys::child(directory, name))?.map(|bytes| ChildBits::decode(&bytes)).transpose()?)
}

pub(crate) fn has_children<R: Read>(read: &R, path: &[u8]) -> Result<bool, Fault> {
    Ok(directory(read, path)?.is_some_and(|record| record.children > 0))
}

/// The nearest directory with children at or above the last `/` of a key, else the root. Returns its path and its record.
pub(crate) fn home<'k, R: Read>(read: &R, key: &'k [u8]) -> Result<(&'k [u8], DirectoryRecord), Fault> {
    let mut path = key;
    while let Some(slash) = path.iter().rposition(|byte| *byte == b'/').filter(|slash| *slash > 0) {
        path = &path[..slash];
        // No directory ends with a slash, except the root.
        if !path.ends_with(b"/")
            && let Some(record) = directory(read, path)?.filter(|record| record.children > 0)
        {
            return Ok((path, record));
        }
    }
    Ok((TOP, directory(read, TOP)?.unwrap_or_default()))
}

impl<S: Read> Draft<'_, S> {
    /// Adds a new key to its directory, and creates parent directories as needed.
    pub(crate) fn enter_tree(&mut self, key: &Key) -> Result<(), Fault> {
        let Some(mut path) = Path::of(key) else {
            self.report_changed(key);
            return self.note_in_home(key);
        };
        let (mut as_directory, first_event) = (false, self.node_events.as_ref().map_or(0, Vec::len));
        loop {
            let (parent, name) = (path.parent(), path.name());
            let before = child(&self.store, parent, name)?;
            let mut bits = ChildBits { had_children: false, ..before.unwrap_or_default() };
            let had = if as_directory { &mut bits.is_directory } else { &mut bits.is_key };
            if std::mem::replace(had, true) {
                return Err(Fault::Corrupt(format!("{path} is already in its directory")));
            }
            self.store.put(keys::child(parent, name), bits.encode());
            if before.is_some() {
                cov_mark::hit!(tree_child_was_there);
                if !as_directory {
                    self.report_changed(key);
                }
                return self.note_in_home(path.as_key());
            }
            if let Some(events) = &mut self.node_events {
                events.insert(first_event, (path.as_key().clone(), NodeEventKind::Created));
            }
            let mut record = directory(&self.store, parent)?.unwrap_or_default();
            record.children += 1;
            record.created = record.created.saturating_add(1);
            if self.head.state_version >= versions::ATTRIBUTES {
                record.created = record.created.max(sequence::after(name).unwrap_or(0));
            }
            (record.children_revision, record.listing_revision) = (self.revision(), Revision::ZERO);
            self.store.put(keys::directory(parent), record.encode());
            match parent_path(&path)? {
                Some(above) if record.children == 1 => {
                    cov_mark::hit!(tree_directory_appears);
                    path = above;
                }
                _ => return Ok(()),
            }
            as_directory = true;
        }
    }

    /// Removes a deleted key from its directory, and deletes parent directories that are empty then.
    pub(crate) fn leave_tree(&mut self, key: &Key, create_revision: Revision) -> Result<(), Fault> {
        let has_nodes = self.head.state_version >= versions::NODES;
        let Some(mut path) = Path::of(key) else {
            self.report_changed(key);
            self.note_in_home(key)?;
            if has_nodes && key.as_bytes() == TOP {
                self.keep_past(key, create_revision, self.revision())?;
                self.drop_node_record(TOP)?;
            }
            return Ok(());
        };
        // The record of `path`, if that has just lost its last child.
        let mut emptied = None;
        loop {
            let (parent, name) = (path.parent(), path.name());
            let bits = self.bits_after_leaving(&path, create_revision, emptied)?;
            if bits != ChildBits::default() {
                cov_mark::hit!(tree_child_stays);
                self.store.put(keys::child(parent, name), bits.encode());
                if emptied.is_none() {
                    self.report_changed(key);
                }
                return self.note_in_home(path.as_key());
            }
            self.store.delete(keys::child(parent, name));
            if let Some(events) = &mut self.node_events {
                events.push((path.as_key().clone(), NodeEventKind::Deleted));
            }
            let mut record = directory(&self.store, parent)?.unwrap_or_default();
            let left = record.children.checked_sub(1);
            record.children =
                left.ok_or_else(|| Fault::Corrupt(format!("{path} was the child of an empty directory")))?;
            record.children_revision = if Flaw::StaleDirectory.is_planted() { Revision::ZERO } else { self.revision() };
            record.listing_revision = Revision::ZERO;
            if !has_nodes {
                record.created = record.children;
            }
            match parent_path(&path)? {
                Some(above) if record.children == 0 => {
                    cov_mark::hit!(tree_directory_vanishes);
                    (path, emptied) = (above, Some(record));
                }
                _ => {
                    self.set_directory(parent, record);
                    return Ok(());
                }
            }
        }
    }

    /// The entry of a path whose key is deleted, or whose directory is `emptied`. Writes the records of the path itself.
    fn bits_after_leaving(
        &mut self,
        path: &Path,
        create_revision: Revision,
        emptied: Option<DirectoryRecord>,
    ) -> Result<ChildBits, Fault> {
        let mut bits = child(&self.store, path.parent(), path.name())?.unwrap_or_default();
        let had = if emptied.is_some() { &mut bits.is_directory } else { &mut bits.is_key };
        if !std::mem::replace(had, false) {
            return Err(Fault::Corrupt(format!("{path} is missing in its directory")));
        }
        if let Some(record) = emptied {
            let created = if bits.is_key { record.created } else { 0 };
            bits.had_children = created > 0;
            self.set_directory(path.as_bytes(), DirectoryRecord { created, ..record });
            return Ok(bits);
        }
        if bits.has_record || bits.had_children || bits.is_directory {
            self.keep_past(path.as_key(), create_revision, self.revision())?;
        }
        if std::mem::take(&mut bits.has_record) {
            self.drop_node_record(path.as_bytes())?;
        }
        if std::mem::take(&mut bits.had_children) {
            cov_mark::hit!(created_ends_with_its_node);
            let record = directory(&self.store, path.as_bytes())?.unwrap_or_default();
            self.set_directory(path.as_bytes(), DirectoryRecord { created: 0, ..record });
        }
        Ok(bits)
    }

    /// Notes a change of a listing that neither adds nor removes a child.
    fn note_in_home(&mut self, key: &Key) -> Result<(), Fault> {
        if self.head.state_version < versions::HOLDS || !key.as_bytes().starts_with(TOP) {
            return Ok(());
        }
        let (path, record) = home(&self.store, key.as_bytes())?;
        if record.last_change() < self.revision() {
            cov_mark::hit!(listing_changes);
            self.set_directory(path, DirectoryRecord { listing_revision: self.revision(), ..record });
        }
        Ok(())
    }

    fn set_directory(&mut self, path: &[u8], record: DirectoryRecord) {
        if record.is_needed() {
            self.store.put(keys::directory(path), record.encode());
        } else {
            self.store.delete(keys::directory(path));
        }
    }

    /// Reports a change of a key whose node neither appears nor vanishes.
    pub(crate) fn report_changed(&mut self, key: &Key) {
        if let Some(events) = self.node_events.as_mut().filter(|_| is_node_path(key)) {
            events.push((key.clone(), NodeEventKind::Changed));
        }
    }

    /// A delete of a subtree removes a key before its children. Its node must not be reported as changed for that.
    pub(crate) fn drop_changes_of_vanished_nodes(&mut self) {
        let Some(events) = self.node_events.as_mut().filter(|events| events.len() > 1) else { return };
        let deleted = events.iter().filter(|(_, kind)| *kind == NodeEventKind::Deleted);
        let deleted: BTreeSet<Key> = deleted.map(|(path, _)| path.clone()).collect();
        events.retain(|(path, kind)| *kind != NodeEventKind::Changed || !deleted.contains(path));
    }
}

/// The parent of a path. `None` if it is the root.
fn parent_path(path: &Path) -> Result<Option<Path>, Fault> {
    let parent = path.parent();
    if parent == b"/" {
        return Ok(None);
    }
    let shared = path.as_key().to_bytes().slice(..parent.len());
    Path::new(shared).map(Some).map_err(|error| Fault::Corrupt(format!("the parent of {path}: {error}")))
}

/// The key that a sequential put writes, and its sequence number.
pub(crate) fn sequence_key<R: Read>(read: &R, put: &Put, bytes_max: usize) -> Result<(Key, u64), Stop> {
    let path = path_of(&put.key)?;
    if matches!(put.expect, Expect::Present | Expect::ModRevision(_)) || put.value.is_none() || put.owner == Owner::Keep
    {
        return Err(Rejection::Invalid(
            "a sequential put creates a key, so it needs a value and must not expect an existing key".into(),
        )
        .into());
    }
    let mut sequence = directory(read, path.as_bytes())?.map_or(0, |record| record.next_sequence);
    loop {
        let name = format!("/{sequence:0SEQUENCE_DIGITS$}");
        let key = Key::within([path.as_bytes(), name.as_bytes()].concat().into(), bytes_max)
            .map_err(|error| Rejection::Invalid(format!("with its sequence, {error}")))?;
        if history::current(read, key.as_bytes())?.is_none() {
            return Ok((key, sequence));
        }
        // A client has put a key with this name itself.
        cov_mark::hit!(sequence_name_taken);
        sequence = sequence
            .checked_add(1)
            .ok_or_else(|| Rejection::Invalid("the directory has no sequence numbers left".into()))?;
    }
}

pub(crate) fn take_sequence<R: Read>(store: &mut Overlay<'_, R>, path: &[u8], taken: u64) -> Result<(), Fault> {
    let mut record = directory(store, path)?.unwrap_or_default();
    record.next_sequence = taken.saturating_add(1);
    store.put(keys::directory(path), record.encode());
    Ok(())
}

/// Rejects a put if the parent is neither a key nor a directory.
pub(crate) fn check_parent<R: Read>(read: &R, key: &Key) -> Result<(), Stop> {
    let path = path_of(key)?;
    let Some(parent) = parent_path(&path)? else { return Ok(()) };
    if history::current(read, parent.as_bytes())?.is_some() || has_children(read, parent.as_bytes())? {
        return Ok(());
    }
    cov_mark::hit!(parent_missing);
    let reason = "it must exist, as a key or directory, before something is put below it".to_owned();
    Err(Rejection::Precondition { key: parent.into_key(), reason, current: Revision::ZERO }.into())
}

/// Rejects a delete if the path has children.
pub(crate) fn check_empty<R: Read>(read: &R, span: &Span) -> Result<(), Stop> {
    let path = match span {
        Span::Key(key) => path_of(key)?,
        Span::Subtree(path) => path.clone(),
        Span::Range { .. } => return Err(Rejection::Invalid("only a path can be required to be empty".into()).into()),
    };
    if !has_children(read, path.as_bytes())? {
        return Ok(());
    }
    cov_mark::hit!(not_empty);
    let current = history::current(read, path.as_bytes())?.map_or(Revision::ZERO, |meta| meta.mod_revision);
    let reason = "it must have nothing below it, it has".to_owned();
    Err(Rejection::Precondition { key: path.into_key(), reason, current }.into())
}
