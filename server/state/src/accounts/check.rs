//! Says which rights a command needs, and refuses it if one is missing.
//!
//! | part of a command | needs |
//! |---|---|
//! | put, delete | write |
//! | previous values, preconditions, compares, fences, ranges | read: everything that the answer tells |
//! | both branches of a transaction, and nested ones | as if all of them ran |
//! | a lease that a key gets, a lease that is revoked or renewed | write on all keys of the lease |
//! | records of a service's instance, such as its maintenance | the same right on the instance |
//! | `flags` and `held` records of a key | the same right on the key. A grant on the record itself only reads it |
//! | put or delete of a session record | the role `root`. The record does not count among the keys of its lease |
//! | a compare of whether one session record exists | a user |
//! | copy of a tree | read on the source, write on the destination; a move also needs write on the source |
//! | edit of a key, with its attributes | read and write, with which the sender could also delete and create it |
//! | grant of a lease | a user |
//! | a step on a node | read on the path and all below it; a change also needs write on the path |
//! | creation of a node | also read on the parent and all below it, unless it is the root or on the way to a grant |
//! | import of a node | the role `root` |
//! | compaction | [`Right::Compact`], which [`Right::Cluster`] includes |
//! | scrub, changes of the operator's rules, and any command that overrides rules | [`Right::Cluster`] |
//! | changes of a team's rule | [`Right::Cluster`], or [`Right::Rules`] with read and write on the subtree |
//! | a rollout | read and write on its subtree, and write on all keys of its lease |
//! | the abort of a rollout | read and write on its subtree |
//! | changes of accounts | the role `root`, but users who have a password may replace it, unless they have logged in with a JWT |
//!
//! Invariants:
//! - A right on a range counts only if it covers the whole range.
//! - Refusals do not name the keys of a lease, which the sender may not know.

use std::collections::BTreeSet;
use std::fmt::Display;

use bytes::Bytes;
use quorate_proto::{Key, LeaseId, Path};

use super::rights::{Reach, Rights};
use super::{Access, AccountChange, IssuerChange, Right};
use crate::codec::keys;
use crate::command::{
    Command, Compare, CopyTree, Delete, Envelope, Expect, LeaseEnd, Owner, Principal, Put, Span, Target, Txn, TxnOp,
};
use crate::draft::{Draft, Stop};
use crate::flaw::Flaw;
use crate::key::KeyEdit;
use crate::nodes::{self, Create, LeaseClaim, Step};
use crate::outcome::AccessError;
use crate::rules::{self, MoveStep, RuleChange, RuleOwner};
use crate::store::{Cursor, KeyRange, Read};
use crate::{history, holds, scan, versions};

/// Checks commands and reads of one principal.
pub(crate) struct Check<'c, R> {
    /// Has the keys of leases. `None`: leases are not checked.
    pub(super) store: Option<&'c R>,
    pub(super) who: &'c Principal,
    pub(super) rights: &'c Rights,
}

impl<S: Read> Draft<'_, S> {
    /// Refuses a command if its sender lacks a right. While access control is disabled, all commands are allowed.
    pub(crate) fn authorise(&self, envelope: &Envelope) -> Result<(), Stop> {
        let Envelope { principal: who, author, fences, command, .. } = envelope;
        if !self.head.auth.enabled || Flaw::ChecksRightsEarly.is_planted() {
            return Ok(());
        }
        let mut rights = self.accounts.rights(who, self.head.stamp_ms)?.at_version(self.head.state_version);
        rights.own_password |= self.head.state_version < versions::FIRST_PASSWORD_BY_ROOT;
        let check = Check { store: Some(&self.store), who, rights: &rights };
        if author.as_ref().is_some_and(|author| author.overrides) {
            check.right(&Right::Cluster)?;
        }
        for fence in fences {
            check.keys(Access::Read, &Span::Key(fence.key.clone()))?;
        }
        check.command(command)
    }

    /// The rights of an authorised sender. `None`: access control is disabled.
    pub(crate) fn rights_in_force(&self, who: &Principal) -> Option<Rights> {
        let rights = self.head.auth.enabled.then(|| self.accounts.rights(who, self.head.stamp_ms).unwrap_or_default());
        rights.map(|rights| rights.at_version(self.head.state_version))
    }
}

impl<R: Read> Check<'_, R> {
    pub(super) fn command(&self, command: &Command) -> Result<(), Stop> {
        if *self.who == Principal::Cluster {
            return Ok(());
        }
        match command {
            Command::LeaseRevoke { cause: LeaseEnd::Expired, .. }
            | Command::LeaseCheckpoint(_)
            | Command::SetStateVersion(_)
            | Command::Accounts(AccountChange::SessionKey { .. } | AccountChange::Secret(_)) => {
                self.refuse(&"do the jobs of the leader")
            }
            Command::Accounts(AccountChange::Issuers(change)) if matches!(**change, IssuerChange::Fetched { .. }) => {
                self.refuse(&"do the jobs of the leader")
            }
            _ if self.rights.everything => Ok(()),
            Command::Accounts(_) if self.who.jwt().is_some() => self.refuse(&"change an account with a JWT"),
            Command::Accounts(AccountChange::UserPassword { name, password: Some(_) }) if self.is_user(name) => {
                if self.rights.own_password {
                    return Ok(());
                }
                self.refuse(&"give itself a first password; only the role root can")
            }
            Command::Accounts(_) => self.refuse(&"change users, roles and API tokens"),
            Command::Put(put) => self.put(put),
            Command::Delete(delete) => self.delete(delete),
            Command::Txn(txn) => self.txn(txn),
            Command::Edit(edits) => self.edits(edits),
            Command::CopyTree(copy) => self.copy_tree(copy),
            Command::Nodes(nodes) => nodes.steps.iter().try_for_each(|step| self.step(&nodes.root, step)),
            Command::LeaseGrant { .. } | Command::LeaseClaim(LeaseClaim::Grant { .. }) | Command::Refused(..) => Ok(()),
            Command::LeaseClaim(claim) => self.lease(claim.lease(), Access::Write),
            Command::LeaseRevoke { leases, cause: LeaseEnd::Asked } => {
                leases.iter().try_for_each(|lease| self.lease(*lease, Access::Write))
            }
            // A refusal is remembered with its text, so older members must word it alike.
            Command::Compact { .. } if self.rights.state_version >= versions::COMPACT_RIGHT => {
                self.right(&Right::Compact)
            }
            Command::Rules { path, change: RuleChange::Offer(offer), .. } => {
                self.rollout(path, offer.lease).and_then(|()| self.edits(&offer.edits))
            }
            Command::Rules { path, change: RuleChange::Finish(lease), .. } => self.rollout(path, *lease),
            Command::Rules { path, change: RuleChange::Abort { .. }, .. } => {
                self.keys(Access::ReadWrite, &rules::span_of(path.as_bytes()))
            }
            // The other steps write keys past all access lists, or give them away.
            Command::Rules { change: RuleChange::Move(step), .. } => match **step {
                MoveStep::Close { .. } | MoveStep::Open { .. } => self.right(&Right::Cluster),
                _ => self.refuse(&"move a subtree between clusters; only the role root can"),
            },
            Command::Rules { path, owner: RuleOwner::Team, .. } if !self.rights.has(&Right::Cluster) => {
                self.right(&Right::Rules)?;
                self.keys(Access::ReadWrite, &rules::span_of(path.as_bytes()))
            }
            Command::Compact { .. } | Command::Scrub | Command::Rules { .. } => self.right(&Right::Cluster),
        }
    }

    fn rollout(&self, path: &Key, lease: LeaseId) -> Result<(), Stop> {
        self.keys(Access::ReadWrite, &rules::span_of(path.as_bytes()))?;
        self.lease(lease, Access::Write)
    }

    fn is_user(&self, wanted: &str) -> bool {
        matches!(self.who, Principal::User { name, .. } if name == wanted)
    }

    /// Checks access to all keys of a span.
    pub(super) fn keys(&self, access: Access, span: &Span) -> Result<(), Stop> {
        if self.rights.allow(access, span) {
            return Ok(());
        }
        let span = match span {
            Span::Key(key) if self.rights.has_holds && access != Access::Read && holds::is_session(key.as_bytes()) => {
                return self.refuse(&"change the record of a session; only the role root can");
            }
            Span::Key(key) if self.rights.has_holds => holds::key_of(key).map_or_else(|| span.clone(), Span::Key),
            _ => span.clone(),
        };
        self.lacks(&Right::Keys { span, access })
    }

    pub(super) fn right(&self, right: &Right) -> Result<(), Stop> {
        match right {
            Right::Keys { span, access } => self.keys(*access, span),
            _ if self.rights.has(right) => Ok(()),
            _ => self.lacks(right),
        }
    }

    /// Checks access to all keys of a lease. Jumps over those that one right covers, because there may be very many.
    pub(super) fn lease(&self, lease: LeaseId, access: Access) -> Result<(), Stop> {
        let Some(store) = self.store else { return Ok(()) };
        let prefix = keys::attached(lease, b"");
        let mut cursor = store.cursor(KeyRange::prefix(&prefix), true);
        cursor.seek(&prefix);
        while let Some((stored, _)) = cursor.entry() {
            let key = &stored[prefix.len()..];
            let reach = match access {
                Access::Read => self.rights.reach(access, key),
                Access::Write | Access::ReadWrite => self.rights.reach_of_changes(key),
            };
            match reach {
                Reach::Nowhere if self.rights.has_holds && holds::is_session(key) => {
                    cursor.seek(&keys::attached(lease, holds::SESSIONS_END.as_bytes()));
                }
                Reach::Nowhere => {
                    cov_mark::hit!(lease_with_foreign_keys);
                    return self.refuse(&format!("{access} all keys of the lease {lease}"));
                }
                Reach::Upto(end) => cursor.seek(&keys::attached(lease, end)),
                Reach::End => return Ok(()),
            }
        }
        Ok(cursor.status()?)
    }

    fn put(&self, put: &Put) -> Result<(), Stop> {
        let span = if put.sequential {
            // Apply chooses the name.
            Span::below(put.key.as_bytes())
        } else {
            Span::Key(put.key.clone())
        };
        self.keys(Access::Write, &span)?;
        if put.return_previous || put.expect != Expect::Anything {
            self.keys(Access::Read, &span)?;
        }
        if let Some(parent) = parent_of(put).filter(|_| put.must_have_parent) {
            // A parent exists as a key, or because of the keys below it.
            self.keys(Access::Read, &Span::Subtree(parent))?;
        }
        match put.owner {
            Owner::Lease(lease) => self.lease(lease, Access::Write),
            Owner::None | Owner::Keep | Owner::Ttl { .. } => Ok(()),
        }
    }

    fn edits(&self, edits: &[KeyEdit]) -> Result<(), Stop> {
        let mut leases = BTreeSet::new();
        for edit in edits {
            let span = Span::Key(edit.key.clone());
            self.keys(Access::Write, &span)?;
            self.keys(Access::Read, &span)?;
            if let Owner::Lease(lease) = edit.lease {
                leases.insert(lease);
            }
        }
        leases.into_iter().try_for_each(|lease| self.lease(lease, Access::Write))
    }

    fn delete(&self, delete: &Delete) -> Result<(), Stop> {
        self.keys(Access::Write, &delete.span)?;
        self.records_in(&delete.span)?;
        if delete.return_previous || delete.expect != Expect::Anything {
            self.keys(Access::Read, &delete.span)?;
        }
        match &delete.span {
            Span::Key(key) if delete.must_be_empty => match Path::of(key) {
                Some(path) => self.keys(Access::Read, &Span::Subtree(path)),
                None => Ok(()),
            },
            span if delete.must_be_empty => self.keys(Access::Read, span),
            _ => Ok(()),
        }
    }

    /// A grant on a wide range may delete it, unless the range has records that the sender may not change.
    fn records_in(&self, span: &Span) -> Result<(), Stop> {
        let (Some(store), Span::Range { start, end }, true) = (self.store, span, self.rights.has_holds) else {
            return Ok(());
        };
        for (first, after) in holds::all_records() {
            let (mut from, upto) = (first.max(start.clone()), end.clone().filter(|end| *end < after).unwrap_or(after));
            while from < upto {
                let mut reach = Reach::End;
                scan::scan_current(store, &(from, Some(upto.clone())), false, |key, _| {
                    reach = self.rights.reach_of_changes(key);
                    Ok(false)
                })?;
                from = match reach {
                    Reach::Nowhere => {
                        cov_mark::hit!(range_with_foreign_records);
                        return self.refuse(&"delete a range with the records of other keys or of sessions");
                    }
                    Reach::Upto(next) => next.clone(),
                    Reach::End => break,
                };
            }
        }
        Ok(())
    }

    fn txn(&self, txn: &Txn) -> Result<(), Stop> {
        // A lock needs one grant on its whole queue. The name of its own key is new in each attempt.
        if let Some((queue, key)) = queue_of(txn)
            && !(self.rights.allow(Access::Read, queue) && self.rights.allow(Access::Write, &Span::Key(key.clone())))
        {
            return self.lacks(&Right::Keys { span: queue.clone(), access: Access::ReadWrite });
        }
        for compare in txn.compares.iter().filter(|compare| !self.asks_for_session(compare)) {
            self.keys(Access::Read, &compare.span)?;
        }
        for op in txn.then.iter().chain(&txn.otherwise) {
            match op {
                TxnOp::Range(query) => self.keys(Access::Read, &query.span)?,
                TxnOp::Put(put) => self.put(put)?,
                TxnOp::Delete(delete) => self.delete(delete)?,
                TxnOp::Txn(nested) => self.txn(nested)?,
            }
        }
        Ok(())
    }

    /// Each user learns as much from an attempt to lock with the session's id.
    fn asks_for_session(&self, compare: &Compare) -> bool {
        matches!((&compare.span, &compare.target), (Span::Key(key), Target::Exists(_)) if holds::is_session(key.as_bytes()))
            && self.rights.state_version >= versions::SESSION_COMPARES
    }

    /// An ephemeral node needs no right on its lease, because the session has proved its secret.
    fn step(&self, root: &Key, step: &Step) -> Result<(), Stop> {
        match step {
            Step::Create(create) => self.create(root, create),
            Step::Set { path, .. } | Step::Delete { path, .. } | Step::SetAccess { path, .. } => {
                self.keys(Access::Write, &Span::Key(path.clone()))?;
                self.keys(Access::Read, &nodes::read_span(path))
            }
            Step::Check { path, .. } => self.keys(Access::Read, &nodes::read_span(path)),
            Step::Import(_) if !self.rights.everything => self.refuse(&"import nodes; only the role root can"),
            Step::Import(_) | Step::Fail(_) => Ok(()),
        }
    }

    fn create(&self, root: &Key, create: &Create) -> Result<(), Stop> {
        let parent = nodes::parent_of(root, &create.path);
        if !create.sequential && self.rights.is_on_the_way(&create.path) {
            // The step fails whatever the store has.
            return Ok(());
        }
        if create.sequential {
            // Apply chooses the name.
            self.keys(Access::ReadWrite, &Span::below(parent.as_bytes()))?;
        } else {
            self.keys(Access::Write, &Span::Key(create.path.clone()))?;
            self.keys(Access::Read, &nodes::read_span(&create.path))?;
        }
        // The answer tells whether the parent exists.
        if parent == *root || self.rights.is_on_the_way(&parent) {
            Ok(())
        } else {
            self.keys(Access::Read, &nodes::read_span(&parent))
        }
    }

    fn copy_tree(&self, copy: &CopyTree) -> Result<(), Stop> {
        let source = Span::Subtree(copy.from.clone());
        self.keys(if copy.remove_source { Access::ReadWrite } else { Access::Read }, &source)?;
        self.keys(Access::Write, &Span::Subtree(copy.to.clone()))?;
        let Some(store) = self.store.filter(|_| copy.keep_leases) else { return Ok(()) };
        let (mut leases, mut count) = (BTreeSet::new(), 0);
        for bounds in history::bounds_of(&source) {
            scan::scan_current(store, &bounds, false, |_, meta| {
                leases.extend(meta.lease);
                count += 1;
                Ok(count <= copy.limit)
            })?;
        }
        if count > copy.limit {
            // The command will be rejected as too large.
            return Ok(());
        }
        leases.into_iter().try_for_each(|lease| self.lease(lease, Access::Write))
    }

    fn lacks(&self, right: &Right) -> Result<(), Stop> {
        match right.typed() {
            Some(typed) => self.refuse(&format_args!("{right}; to allow it: quorate role grant ROLE {typed}")),
            None => self.refuse(right),
        }
    }

    fn refuse(&self, what: &dyn Display) -> Result<(), Stop> {
        cov_mark::hit!(access_denied);
        Err(AccessError::Denied(format!("{} may not {what}", self.who)).into())
    }
}

/// The range that a transaction compares, and the key in it that it then puts, as a lock does.
fn queue_of(txn: &Txn) -> Option<(&Span, &Key)> {
    let (span, TxnOp::Put(put)) = (&txn.compares.first()?.span, txn.then.first()?) else { return None };
    let Span::Range { start, end } = span else { return None };
    let is_inside = !put.sequential && history::is_within(&(start.clone(), end.clone()), put.key.as_bytes());
    is_inside.then_some((span, &put.key))
}

/// The parent of the written path. `None`: it is the root, which always exists, or the key is no path.
fn parent_of(put: &Put) -> Option<Path> {
    let path = Path::of(&put.key)?;
    if put.sequential { Some(path) } else { Path::new(Bytes::copy_from_slice(path.parent())).ok() }
}
