//! Copies or moves a subtree in one revision.
//!
//! Invariants:
//! - Copies are new keys with a new create revision and version 1. They have no lease, unless the command keeps leases.
//! - A copy has the access list and the removal rule of its source, and continues its sequence of nodes.
//! - From state version 7 on, it has all attributes. No copy blocks a lock, and no move takes a key from its owner.
//! - Source and destination do not overlap, so each key changes once.
//! - A lease that was made for one key stays so in a move. A copy makes it an ordinary lease, because two keys have it.

use quorate_proto::{Key, LeaseId, Path, Revision};

use crate::codec::{keys, records};
use crate::command::{CopyTree, Span};
use crate::draft::{Draft, OwnLease, Stop};
use crate::history;
use crate::key::{Attributes, owner};
use crate::outcome::{Fault, Meta, Rejection};
use crate::store::Read;
use crate::view::LeaseRecord;
use crate::{leases, scan, versions};

impl<S: Read> Draft<'_, S> {
    pub(crate) fn copy_tree(&mut self, copy: &CopyTree) -> Result<u64, Stop> {
        if overlap(&copy.from, &copy.to) {
            cov_mark::hit!(copy_overlap);
            return Err(Rejection::Overlap { from: copy.from.as_key().clone(), to: copy.to.as_key().clone() }.into());
        }
        if self.holds_any(&Span::Subtree(copy.to.clone()))? {
            cov_mark::hit!(copy_destination_exists);
            let there = history::current(&self.store, copy.to.as_bytes())?;
            let current = there.map_or(Revision::ZERO, |meta| meta.mod_revision);
            let reason = "the destination must not exist, as a key or directory".to_owned();
            return Err(Rejection::Precondition { key: copy.to.as_key().clone(), reason, current }.into());
        }
        let found = self.existing(&Span::Subtree(copy.from.clone()), Some(copy.limit))?;
        if found.is_empty() {
            cov_mark::hit!(copy_of_nothing);
            return Err(Rejection::KeyNotFound { key: copy.from.as_key().clone() }.into());
        }
        let has_attributes = self.head.state_version >= versions::ATTRIBUTES;
        let found = if has_attributes { self.travelling(found, copy)? } else { found };
        let mut targets = Vec::with_capacity(found.len());
        for (key, _) in &found {
            targets.push(destination(key, copy, versions::key_bytes_max(self.head.state_version))?);
        }
        for ((key, meta), target) in found.iter().zip(&targets) {
            let value = history::value_of(&self.store, key, meta)?.value;
            let lease = meta.lease.filter(|_| copy.keep_leases);
            self.write(target, None, &value, lease, OwnLease::Ends)?;
            if let Some(lease) = lease.filter(|_| !copy.remove_source) {
                self.share(lease)?;
            }
        }
        if self.head.state_version >= versions::NODES {
            for ((key, meta), target) in found.iter().zip(&targets) {
                self.copy_node_records(key, meta, target)?;
                if has_attributes {
                    let attributes = Attributes::read(&self.store, key, meta, history::NEWEST)?;
                    if attributes != Attributes::default() {
                        self.set_attributes(target, &attributes)?;
                    }
                }
            }
        }
        if copy.remove_source {
            let own = if copy.keep_leases { OwnLease::Stays } else { OwnLease::Ends };
            for (key, meta) in &found {
                self.remove(key, meta, false, own)?;
            }
        }
        Ok(u64::try_from(found.len()).unwrap_or(u64::MAX))
    }

    /// The keys whose owners allow the command. A move takes all keys or none.
    fn travelling(&self, found: Vec<(Key, Meta)>, copy: &CopyTree) -> Result<Vec<(Key, Meta)>, Stop> {
        let mut travelling = Vec::with_capacity(found.len());
        for (key, meta) in found {
            match owner::of(&self.store, &key, &meta, history::NEWEST)? {
                Some(owner) if copy.remove_source && !owner.is_moved() => {
                    let reason = format!("it belongs to {owner}, and cannot move until that has ended");
                    return Err(Rejection::Precondition { key, reason, current: meta.mod_revision }.into());
                }
                Some(owner) if !owner.is_copied() => {}
                _ => travelling.push((key, meta)),
            }
        }
        Ok(travelling)
    }

    /// Whether any key of a span exists. This includes keys such as `/a//b`, which no directory has.
    fn holds_any(&self, span: &Span) -> Result<bool, Fault> {
        let mut any = false;
        for bounds in history::bounds_of(span) {
            scan::scan_current(&self.store, &bounds, false, |_, _| {
                any = true;
                Ok(false)
            })?;
        }
        Ok(any)
    }

    /// Makes the lease of one key an ordinary lease, because two keys have it now.
    fn share(&mut self, id: LeaseId) -> Result<(), Fault> {
        let record = leases::lease(&self.store, id)?;
        let record = record.ok_or_else(|| Fault::Corrupt(format!("lease {id} of a copied key does not exist")))?;
        if record.own_key {
            cov_mark::hit!(own_lease_becomes_shared);
            self.store.put(keys::lease(id), records::lease(&LeaseRecord { own_key: false, ..record }));
        }
        Ok(())
    }
}

fn overlap(from: &Path, to: &Path) -> bool {
    let inside = |outer: &[u8], inner: &[u8]| {
        inner.strip_prefix(outer).is_some_and(|rest| rest.is_empty() || rest.starts_with(b"/"))
    };
    inside(from.as_bytes(), to.as_bytes()) || inside(to.as_bytes(), from.as_bytes())
}

fn destination(key: &Key, copy: &CopyTree, bytes_max: usize) -> Result<Key, Stop> {
    let Some(rest) = key.as_bytes().strip_prefix(copy.from.as_bytes()) else {
        return Err(Fault::Corrupt(format!("{key} is not below {}", copy.from)).into());
    };
    Ok(Key::within([copy.to.as_bytes(), rest].concat().into(), bytes_max)
        .map_err(|error| Rejection::Invalid(format!("at its destination, {error}")))?)
}
