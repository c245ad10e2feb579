//! Users, roles and rights in the model.
//!
//! A range is allowed if no point of it lacks a right. Only some points need a look: its first key, and where a right
//! ends.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quorate_proto::{ApiTokenId, Key, LeaseId, Path};

use super::model::State;
use super::model_nodes::parent;
use super::model_range::covers;
use crate::accounts::{Access, AccountChange, AuthStatus, Right};
use crate::command::{Command, Delete, Expect, LeaseEnd, Owner, Principal, Put, Span, Txn, TxnOp};
use crate::nodes::{LeaseClaim, Step, read_span};
use crate::outcome::{AccessError, Rejection};
use crate::store::Read;
use crate::view::View;

#[derive(Debug, Clone, Default)]
pub struct Accounts {
    pub auth: AuthStatus,
    /// Their roles, and the auth revision of their last change.
    users: BTreeMap<String, (BTreeSet<String>, u64)>,
    with_password: BTreeSet<String>,
    roles: BTreeMap<String, Vec<Right>>,
    /// Their roles, and when they expire.
    tokens: BTreeMap<ApiTokenId, (String, Option<i64>)>,
}

fn denied() -> Rejection {
    AccessError::Denied(String::new()).into()
}

fn invalid() -> Rejection {
    AccessError::InvalidChange(String::new()).into()
}

/// What a command needs.
#[derive(Default)]
struct Needs {
    keys: Vec<(Access, Span)>,
    leases: BTreeSet<LeaseId>,
    deleted: Vec<Span>,
}

impl Needs {
    fn put(&mut self, put: &Put) {
        let key = put.key.as_bytes();
        let key = key.strip_suffix(b"/").unwrap_or(key);
        let below = |end: &[u8]| Bytes::from([key, end].concat());
        let children = Span::Range { start: below(b"/"), end: Some(below(b"0")) };
        let span = if put.sequential { children } else { Span::Key(put.key.clone()) };
        if put.return_previous || put.expect != Expect::Anything {
            self.keys.push((Access::Read, span.clone()));
        }
        self.keys.push((Access::Write, span));
        if let Some(path) = Path::of(&put.key).filter(|_| put.must_have_parent) {
            let parent = if put.sequential { path.as_bytes() } else { path.parent() };
            self.read_tree(parent);
        }
        if let Owner::Lease(lease) = put.owner {
            self.leases.insert(lease);
        }
    }

    fn delete(&mut self, delete: &Delete) {
        self.keys.push((Access::Write, delete.span.clone()));
        self.deleted.push(delete.span.clone());
        if delete.return_previous || delete.expect != Expect::Anything {
            self.keys.push((Access::Read, delete.span.clone()));
        }
        match &delete.span {
            _ if !delete.must_be_empty => {}
            Span::Key(key) => self.read_tree(key.as_bytes()),
            span => self.keys.push((Access::Read, span.clone())),
        }
    }

    fn step(&mut self, root: &Key, step: &Step) {
        let Some(path) = step.path().filter(|_| !matches!(step, Step::Import(_))) else { return };
        let parent = parent(root, path);
        if matches!(step, Step::Create(create) if create.sequential) {
            self.keys.extend([Access::Read, Access::Write].map(|access| (access, Span::below(parent.as_bytes()))));
        } else {
            self.keys.push((Access::Read, read_span(path)));
            self.keys.extend((!matches!(step, Step::Check { .. })).then(|| (Access::Write, Span::Key(path.clone()))));
        }
        if matches!(step, Step::Create(_)) && parent != *root {
            self.keys.push((Access::Read, read_span(&parent)));
        }
    }

    fn read_tree(&mut self, path: &[u8]) {
        self.keys.extend(Path::new(Bytes::copy_from_slice(path)).ok().map(|path| (Access::Read, Span::Subtree(path))));
    }

    fn txn(&mut self, txn: &Txn) {
        self.keys.extend(txn.compares.iter().map(|compare| (Access::Read, compare.span.clone())));
        for op in txn.then.iter().chain(&txn.otherwise) {
            match op {
                TxnOp::Range(query) => self.keys.push((Access::Read, query.span.clone())),
                TxnOp::Put(put) => self.put(put),
                TxnOp::Delete(delete) => self.delete(delete),
                TxnOp::Txn(txn) => self.txn(txn),
            }
        }
    }
}

fn allows(rights: &[Right], wanted: Access, asked: &Span) -> bool {
    let has = |right: &Right| match right {
        Right::Keys { span, access } if *access == wanted || *access == Access::ReadWrite => Some(span.clone()),
        _ => None,
    };
    let granted: Vec<Span> = rights.iter().filter_map(has).collect();
    let mut points: Vec<Vec<u8>> = match asked {
        Span::Key(key) => vec![key.as_bytes().to_vec()],
        Span::Range { start, .. } => vec![if start.is_empty() { vec![0] } else { start.to_vec() }],
        Span::Subtree(path) => vec![path.as_bytes().to_vec(), [path.as_bytes(), b"/"].concat()],
    };
    for span in &granted {
        let end = match span {
            Span::Key(key) => [key.as_bytes(), b"\0"].concat(),
            Span::Range { end: Some(end), .. } => end.to_vec(),
            _ => continue,
        };
        if covers(asked, &end) {
            points.push(end);
        }
    }
    points.iter().all(|point| granted.iter().any(|span| covers(span, point)))
}

/// The same from state version 6 on, when a right on a key includes its records.
fn allows_with_records(rights: &[Right], wanted: Access, asked: &Span) -> bool {
    if let (Access::Write, Span::Key(key)) = (wanted, asked) {
        let key = key.as_bytes();
        let owner =
            RECORDS.iter().find_map(|prefix| key.strip_prefix(prefix.as_bytes()).filter(|rest| rest.starts_with(b"/")));
        let owner = Span::Key(Key::new(owner.unwrap_or(key).to_vec()).expect("a key"));
        return !key.starts_with(SESSIONS) && allows(rights, wanted, &owner);
    }
    let mut all = rights.to_vec();
    for (right, prefix) in rights.iter().flat_map(|right| RECORDS.map(|prefix| (right, prefix))) {
        let Right::Keys { span, access } = right else { continue };
        let record = |key: &[u8]| Bytes::from([prefix.as_bytes(), key.clamp(b"/", b"0")].concat());
        let span = match span {
            Span::Key(key) if key.as_bytes().starts_with(b"/") => {
                Span::Key(Key::new(record(key.as_bytes())).expect("a key"))
            }
            Span::Range { start, end } => {
                Span::Range { start: record(start), end: Some(record(end.as_deref().unwrap_or(b"0"))) }
            }
            _ => continue,
        };
        all.push(Right::Keys { span, access: *access });
    }
    allows(&all, wanted, asked)
}

const RECORDS: [&str; 2] = ["quorate.flags", "quorate.held"];
const SESSIONS: &[u8] = b"quorate.sessions/";

/// A subtree is granted as two ranges.
fn parts(right: &Right) -> Vec<Right> {
    let Right::Keys { span, access } = right else { return vec![right.clone()] };
    let spans = match span {
        Span::Subtree(path) => {
            let below = |end: &[u8]| Bytes::from([path.as_bytes(), end].concat());
            vec![Span::Key(path.as_key().clone()), Span::Range { start: below(b"/"), end: Some(below(b"0")) }]
        }
        Span::Range { start, end } if start.is_empty() => {
            vec![Span::Range { start: Bytes::from_static(b"\0"), end: end.clone() }]
        }
        span => vec![span.clone()],
    };
    spans.into_iter().map(|span| Right::Keys { span, access: *access }).collect()
}

fn same_keys(left: &Right, right: &Right) -> bool {
    match (left, right) {
        (Right::Keys { span: left, .. }, Right::Keys { span: right, .. }) => left == right,
        _ => left == right,
    }
}

impl Accounts {
    /// The rights of a principal. `None`: it may do everything.
    fn rights(&self, who: &Principal, now_ms: i64) -> Result<Option<Vec<Right>>, Rejection> {
        let roles = match who {
            Principal::Nobody => return Err(AccessError::NoUser.into()),
            Principal::Cluster => return Ok(None),
            Principal::User { name, auth_revision, .. } => match self.users.get(name) {
                None => return Err(denied()),
                Some((_, changed)) if auth_revision < changed => return Err(AccessError::OldRevision.into()),
                Some((roles, _)) => roles.clone(),
            },
            Principal::ApiToken(id) => match self.tokens.get(id) {
                Some((role, end)) if end.is_none_or(|end| now_ms < end) => BTreeSet::from([role.clone()]),
                _ => return Err(AccessError::TokenEnded.into()),
            },
        };
        let rights = roles.iter().filter_map(|role| self.roles.get(role)).flatten().cloned().collect();
        Ok((!roles.contains("root")).then_some(rights))
    }

    /// Whether a principal passes all access lists, and which keys it may write.
    pub(super) fn on_nodes(
        &self,
        who: &Principal,
        now_ms: i64,
    ) -> Result<(bool, impl Fn(&Key) -> bool + use<>), Rejection> {
        let rights = if self.auth.enabled { self.rights(who, now_ms)? } else { None };
        let is_root = self.auth.enabled && rights.is_none();
        let may_write = move |key: &Key| {
            rights.as_ref().is_none_or(|rights| allows(rights, Access::Write, &Span::Key(key.clone())))
        };
        Ok((is_root, may_write))
    }

    pub(super) fn authorise(&self, who: &Principal, state: &State, command: &Command) -> Result<(), Rejection> {
        if !self.auth.enabled {
            return Ok(());
        }
        let rights = self.rights(who, state.stamp_ms)?;
        let (mut needs, mut allowed) = (Needs::default(), true);
        match command {
            _ if *who == Principal::Cluster => return Ok(()),
            Command::LeaseRevoke { cause: LeaseEnd::Expired, .. }
            | Command::LeaseCheckpoint(_)
            | Command::SetStateVersion(_)
            | Command::Accounts(AccountChange::SessionKey { .. }) => return Err(denied()),
            Command::Edit(edits) => {
                needs.keys.extend(edits.iter().map(|edit| (Access::ReadWrite, Span::Key(edit.key.clone()))));
            }
            Command::Put(put) => needs.put(put),
            Command::Delete(delete) => needs.delete(delete),
            Command::Txn(txn) => needs.txn(txn),
            Command::CopyTree(copy) => {
                let (from, to) = (Span::Subtree(copy.from.clone()), Span::Subtree(copy.to.clone()));
                let source: Vec<_> = state.keys.values().filter(|kv| covers(&from, kv.key.as_bytes())).collect();
                if copy.keep_leases && source.len() as u64 <= copy.limit {
                    needs.leases.extend(source.iter().filter_map(|kv| kv.meta.lease));
                }
                needs.keys.extend([(Access::Read, from.clone()), (Access::Write, to)]);
                needs.keys.extend(copy.remove_source.then_some((Access::Write, from)));
            }
            Command::Nodes(nodes) => {
                nodes.steps.iter().for_each(|step| needs.step(&nodes.root, step));
                allowed = !nodes.steps.iter().any(|step| matches!(step, Step::Import(_)));
            }
            Command::LeaseGrant { .. } | Command::Refused(..) | Command::LeaseClaim(LeaseClaim::Grant { .. }) => {}
            Command::LeaseClaim(claim) => needs.leases.extend([claim.lease()]),
            Command::LeaseRevoke { leases, .. } => needs.leases.extend(leases),
            Command::Compact { .. } | Command::Scrub | Command::Rules { .. } => {
                allowed = rights.as_ref().is_none_or(|rights| rights.contains(&Right::Cluster));
            }
            Command::Accounts(AccountChange::UserPassword { name: changed, password: Some(_) }) => {
                let is_own = matches!(who, Principal::User { name, .. } if name == changed);
                allowed = is_own && (state.version < 4 || self.with_password.contains(changed)) || rights.is_none();
            }
            Command::Accounts(_) => allowed = rights.is_none(),
        }
        let Some(rights) = rights else { return Ok(()) };
        let of_leases = state.keys.values().filter(|kv| kv.meta.lease.is_some_and(|id| needs.leases.contains(&id)));
        let of_leases = of_leases.filter(|kv| state.version < 6 || !kv.key.as_bytes().starts_with(SESSIONS));
        let deleted = state.keys.values().filter(|kv| needs.deleted.iter().any(|span| covers(span, kv.key.as_bytes())));
        needs.keys.extend(of_leases.chain(deleted).map(|kv| (Access::Write, Span::Key(kv.key.clone()))));
        let allows = if state.version < 6 { allows } else { allows_with_records };
        allowed &= needs.keys.iter().all(|(access, span)| allows(&rights, *access, span));
        if allowed { Ok(()) } else { Err(denied()) }
    }

    pub(super) fn change(&mut self, who: &Principal, now_ms: i64, change: &AccountChange) -> Result<(), Rejection> {
        let (next, enabled) = (self.auth.revision + 1, self.auth.enabled);
        let guards_root = |takes_root: bool| if takes_root && enabled { Err(invalid()) } else { Ok(()) };
        match change {
            AccountChange::Enable => {
                let (roles, _) = self.users.get("root").ok_or(AccessError::NoRootUser)?;
                if !roles.contains("root") {
                    return Err(AccessError::NoRootRole.into());
                }
                if *who != Principal::Nobody && self.rights(who, now_ms)?.is_some() {
                    return Err(invalid());
                }
                self.auth.enabled = true;
                return Ok(());
            }
            AccountChange::Disable if !self.auth.enabled => return Ok(()),
            AccountChange::Disable => self.auth.enabled = false,
            AccountChange::UserAdd { name, .. } => {
                if self.users.contains_key(name) {
                    return Err(AccessError::UserExists(name.clone()).into());
                }
                self.users.insert(name.clone(), (BTreeSet::new(), next));
            }
            AccountChange::UserDelete { name } => {
                guards_root(name == "root")?;
                self.users.remove(name).ok_or_else(|| AccessError::UserNotFound(name.clone()))?;
            }
            AccountChange::UserPassword { name, .. } => self.user(name)?.1 = next,
            AccountChange::UserGrantRole { name, role } => {
                let exists = role == "root" || self.roles.contains_key(role);
                let user = self.user(name)?;
                if !exists {
                    return Err(AccessError::RoleNotFound(role.clone()).into());
                }
                if !user.0.insert(role.clone()) {
                    return Ok(());
                }
                user.1 = next;
            }
            AccountChange::UserRevokeRole { name, role } => {
                guards_root(name == "root" && role == "root")?;
                let user = self.user(name)?;
                if !user.0.remove(role) {
                    return Err(AccessError::RoleNotGranted(role.clone()).into());
                }
                user.1 = next;
            }
            AccountChange::RoleDelete { name } => {
                guards_root(name == "root")?;
                self.roles.remove(name).ok_or_else(|| AccessError::RoleNotFound(name.clone()))?;
                self.users.values_mut().filter_map(|user| user.0.remove(name).then_some(user)).for_each(|u| u.1 = next);
                self.tokens.retain(|_, (role, _)| role != name);
            }
            AccountChange::SessionKey { .. } => return Ok(()),
            _ => self.change_role_or_token(change)?,
        }
        self.note_password(change);
        self.auth.revision = next;
        Ok(())
    }

    fn note_password(&mut self, change: &AccountChange) {
        if let AccountChange::UserAdd { name, password } | AccountChange::UserPassword { name, password } = change {
            self.with_password.remove(name);
            self.with_password.extend(password.iter().map(|_| name.clone()));
        }
    }

    fn change_role_or_token(&mut self, change: &AccountChange) -> Result<(), Rejection> {
        let missing = |name: &String| AccessError::RoleNotFound(name.clone());
        match change {
            AccountChange::RoleAdd { name } => {
                if self.roles.contains_key(name) {
                    return Err(AccessError::RoleExists(name.clone()).into());
                }
                self.roles.insert(name.clone(), Vec::new());
            }
            AccountChange::RoleGrant { name, right } => {
                if let Right::Keys { span: Span::Range { start, end: Some(end) }, .. } = &parts(right)[0]
                    && end <= start
                {
                    return Err(invalid());
                }
                let rights = self.roles.get_mut(name).ok_or_else(|| missing(name))?;
                for part in parts(right) {
                    rights.retain(|known| !same_keys(known, &part));
                    rights.push(part);
                }
            }
            AccountChange::RoleRevoke { name, right } => {
                let rights = self.roles.get_mut(name).ok_or_else(|| missing(name))?;
                let before = rights.len();
                rights.retain(|known| !parts(right).iter().any(|part| same_keys(known, part)));
                if rights.len() == before {
                    return Err(AccessError::RightNotGranted(name.clone()).into());
                }
            }
            AccountChange::TokenAdd { id, token } => {
                if self.tokens.contains_key(id) {
                    return Err(Rejection::Invalid(String::new()));
                }
                if token.role != "root" && !self.roles.contains_key(&token.role) {
                    return Err(missing(&token.role).into());
                }
                self.tokens.insert(*id, (token.role.clone(), token.expires_ms));
            }
            AccountChange::TokenDelete { id } => {
                self.tokens.remove(id).ok_or(AccessError::TokenNotFound)?;
            }
            other => panic!("a change of users: {other:?}"),
        }
        Ok(())
    }

    fn user(&mut self, name: &str) -> Result<&mut (BTreeSet<String>, u64), Rejection> {
        self.users.get_mut(name).ok_or_else(|| AccessError::UserNotFound(name.to_owned()).into())
    }

    /// Compares all accounts, and what some principals may read.
    pub(super) fn compare<R: Read>(&self, view: &View<R>, now_ms: i64, asked: &[Span]) {
        assert_eq!(view.auth(), self.auth, "access control");
        let users = view.users().expect("users").into_iter();
        let users: BTreeMap<_, _> = users.map(|(name, user)| (name, (user.roles, user.changed))).collect();
        assert_eq!(users, self.users, "users");
        let roles = view.roles().expect("roles");
        assert!(roles.iter().map(|(name, _)| name).eq(self.roles.keys()), "roles");
        for (name, role) in roles {
            let wanted = &self.roles[&name];
            let same = role.rights.len() == wanted.len() && role.rights.iter().all(|right| wanted.contains(right));
            assert!(same, "role {name} has {:?}, not {wanted:?}", role.rights);
        }
        let tokens = view.api_tokens().expect("tokens").into_iter();
        let tokens: BTreeMap<_, _> = tokens.map(|(id, token)| (id, (token.role, token.expires_ms))).collect();
        assert_eq!(tokens, self.tokens, "API tokens");
        let user = |name: &String| Principal::user(name.clone(), u64::MAX);
        for who in self.users.keys().map(user).chain(self.tokens.keys().copied().map(Principal::ApiToken)) {
            for span in asked {
                let rights = self.rights(&who, now_ms);
                let allows = if view.state_version() < 6 { allows } else { allows_with_records };
                let wanted = !self.auth.enabled
                    || rights.is_ok_and(|rights| rights.is_none_or(|rights| allows(&rights, Access::Read, span)));
                let found = view.may_read(&who, span).expect("a healthy store");
                assert_eq!(found.is_ok(), wanted, "{who} reads {span:?}: {found:?}");
                let explained = view.explain(&who, &Right::Keys { span: span.clone(), access: Access::Read });
                assert_eq!(explained.expect("a healthy store").allowed, wanted, "{who} reads {span:?}");
            }
        }
    }
}
