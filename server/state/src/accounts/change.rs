//! Applies changes of users, roles, API tokens and session keys.
//!
//! The rules are etcd's: which change is rejected, and which one raises the auth revision.
//!
//! Invariants:
//! - A rejected change writes nothing.
//! - A record is written to the store and to the table in memory by the same function.
//! - While access control is enabled, the user `root` exists and has the role `root`.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use quorate_proto::ApiTokenId;

use super::{AccountChange, Accounts, ApiToken, ROOT, Right, Role, User, is_empty};
use crate::codec::{accounts as records, keys};
use crate::command::Principal;
use crate::draft::{Draft, Stop};
use crate::history;
use crate::outcome::{AccessError, Fault, Rejection};
use crate::store::Read;

impl<S: Read> Draft<'_, S> {
    pub(crate) fn change_accounts(&mut self, who: &Principal, change: &AccountChange) -> Result<(), Stop> {
        match change {
            AccountChange::Enable => return self.enable_access_control(who),
            AccountChange::Disable if !self.head.auth.enabled => return Ok(()),
            AccountChange::Disable => self.head.auth.enabled = false,
            AccountChange::UserAdd { .. }
            | AccountChange::UserDelete { .. }
            | AccountChange::UserPassword { .. }
            | AccountChange::UserGrantRole { .. }
            | AccountChange::UserRevokeRole { .. } => {
                self.change_user(change)?;
                if self.account_writes.is_empty() {
                    return Ok(());
                }
            }
            AccountChange::RoleAdd { .. }
            | AccountChange::RoleDelete { .. }
            | AccountChange::RoleGrant { .. }
            | AccountChange::RoleRevoke { .. } => self.change_role(change)?,
            AccountChange::TokenAdd { id, token } => self.add_api_token(*id, token)?,
            AccountChange::TokenDelete { id } => {
                self.accounts.token(*id).ok_or(AccessError::TokenNotFound)?;
                self.save_api_token(*id, None);
            }
            AccountChange::Issuers(change) => {
                self.change_issuers(change)?;
                if self.account_writes.is_empty() {
                    return Ok(());
                }
            }
            AccountChange::SessionKey { member, public_key } => {
                self.save(keys::session_key(*member), public_key.as_ref().map(|key| records::session_key(key)));
                return Ok(());
            }
            AccountChange::Secret(secret) => {
                if self.store.get(keys::SECRET).map_err(Fault::from)?.is_none() {
                    self.save(keys::SECRET.to_vec(), Some(records::secret(secret)));
                }
                return Ok(());
            }
        }
        self.head.auth.revision = self.next_auth_revision();
        Ok(())
    }

    fn enable_access_control(&mut self, who: &Principal) -> Result<(), Stop> {
        let root = self.accounts.user(ROOT).ok_or(AccessError::NoRootUser)?;
        if !root.roles.contains(ROOT) {
            return Err(AccessError::NoRootRole.into());
        }
        // A client that names its user must not lock itself out. etcd's clients name none.
        if *who != Principal::Nobody && !self.accounts.rights(who, self.head.stamp_ms)?.everything {
            let reason = format!("{who} could not disable access control again; log in as a user with the role root");
            return Err(AccessError::InvalidChange(reason).into());
        }
        self.head.auth.enabled = true;
        Ok(())
    }

    /// Writes nothing if the user has the granted role already.
    fn change_user(&mut self, change: &AccountChange) -> Result<(), Stop> {
        let changed = self.next_auth_revision();
        match change {
            AccountChange::UserAdd { name, password } => {
                check_name(name)?;
                if self.accounts.user(name).is_some() {
                    return Err(AccessError::UserExists(name.clone()).into());
                }
                let (password, roles) = (password.clone(), BTreeSet::new());
                self.save_user(name, Some(User { password, roles, changed, password_changed: changed }));
            }
            AccountChange::UserDelete { name } => {
                self.keep_root(name == ROOT)?;
                self.user(name)?;
                self.delete_bindings(|binding| binding.user == *name);
                self.save_user(name, None);
            }
            AccountChange::UserPassword { name, password } => {
                let user = self.user(name)?;
                let password = password.clone();
                self.save_user(name, Some(User { password, changed, password_changed: changed, ..user }));
            }
            AccountChange::UserGrantRole { name, role } => {
                let mut user = self.user(name)?;
                if role != ROOT {
                    self.role(role)?;
                }
                if user.roles.insert(role.clone()) {
                    self.save_user(name, Some(User { changed, ..user }));
                }
            }
            AccountChange::UserRevokeRole { name, role } => {
                self.keep_root(name == ROOT && role == ROOT)?;
                let mut user = self.user(name)?;
                if !user.roles.remove(role) {
                    return Err(AccessError::RoleNotGranted(role.clone()).into());
                }
                self.save_user(name, Some(User { changed, ..user }));
            }
            _ => {}
        }
        Ok(())
    }

    fn change_role(&mut self, change: &AccountChange) -> Result<(), Stop> {
        match change {
            AccountChange::RoleAdd { name } => {
                check_name(name)?;
                if self.accounts.role(name).is_some() {
                    return Err(AccessError::RoleExists(name.clone()).into());
                }
                self.save_role(name, Some(Role::default()));
            }
            AccountChange::RoleDelete { name } => {
                self.keep_root(name == ROOT)?;
                self.role(name)?;
                self.delete_role(name)?;
            }
            AccountChange::RoleGrant { name, right } => {
                let rights = right.stored();
                if rights.iter().any(has_no_keys) {
                    return Err(AccessError::InvalidChange(format!("there are no keys in the right to {right}")).into());
                }
                let mut role = self.role(name)?;
                for right in rights {
                    role.grant(right);
                }
                self.save_role(name, Some(role));
            }
            AccountChange::RoleRevoke { name, right } => {
                let mut role = self.role(name)?;
                let mut had_it = false;
                for right in right.stored() {
                    had_it |= role.revoke(&right);
                }
                if !had_it {
                    return Err(AccessError::RightNotGranted(name.clone()).into());
                }
                self.save_role(name, Some(role));
            }
            _ => {}
        }
        Ok(())
    }

    /// Deletes a role, takes it from its users, and deletes its API tokens.
    fn delete_role(&mut self, name: &str) -> Result<(), Stop> {
        let changed = self.next_auth_revision();
        for user_name in self.accounts.users_with(name) {
            let mut user = self.user(&user_name)?;
            user.roles.remove(name);
            self.save_user(&user_name, Some(User { changed, ..user }));
        }
        for id in self.accounts.tokens_of(name) {
            self.save_api_token(id, None);
        }
        self.save_role(name, None);
        Ok(())
    }

    fn add_api_token(&mut self, id: ApiTokenId, token: &ApiToken) -> Result<(), Stop> {
        if self.accounts.token(id).is_some() {
            return Err(Rejection::Invalid(format!("the API token {id} exists already; choose another id")).into());
        }
        if token.role != ROOT {
            self.role(&token.role)?;
        }
        self.save_api_token(id, Some(token.clone()));
        Ok(())
    }

    /// Rejects a change that takes the administrator away while access control is enabled.
    fn keep_root(&self, takes_root: bool) -> Result<(), AccessError> {
        if takes_root && self.head.auth.enabled {
            let reason = "access control needs the user root and its role; disable it first".to_owned();
            return Err(AccessError::InvalidChange(reason));
        }
        Ok(())
    }

    fn user(&self, name: &str) -> Result<User, AccessError> {
        self.accounts.user(name).cloned().ok_or_else(|| AccessError::UserNotFound(name.to_owned()))
    }

    fn role(&self, name: &str) -> Result<Role, AccessError> {
        self.accounts.role(name).cloned().ok_or_else(|| AccessError::RoleNotFound(name.to_owned()))
    }

    /// The auth revision that the current change gets.
    pub(super) fn next_auth_revision(&self) -> u64 {
        self.head.auth.revision.saturating_add(1)
    }

    fn save_user(&mut self, name: &str, user: Option<User>) {
        self.save(keys::user(name), user.as_ref().map(records::user));
        self.accounts_mut().set_user(name, user);
    }

    fn save_role(&mut self, name: &str, role: Option<Role>) {
        self.save(keys::role(name), role.as_ref().map(records::role));
        self.accounts_mut().set_role(name, role);
    }

    fn save_api_token(&mut self, id: ApiTokenId, token: Option<ApiToken>) {
        self.save(keys::api_token(id), token.as_ref().map(records::api_token));
        self.accounts_mut().set_token(id, token);
    }

    pub(super) fn accounts_mut(&mut self) -> &mut Accounts {
        Arc::make_mut(&mut self.accounts)
    }

    /// Writes a record, or deletes it.
    pub(super) fn save(&mut self, key: Vec<u8>, record: Option<Vec<u8>>) {
        let record = record.map(Bytes::from);
        self.account_writes.push((key.clone(), record.clone().unwrap_or_default()));
        match record {
            Some(record) => self.store.put(key, record),
            None => self.store.delete(key),
        }
    }
}

/// Checks the name of a new user or role. An empty name means "no user" in the log.
fn check_name(name: &str) -> Result<(), Rejection> {
    if name.is_empty() { Err(Rejection::Invalid("the name is empty".into())) } else { Ok(()) }
}

fn has_no_keys(right: &Right) -> bool {
    matches!(right, Right::Keys { span, .. } if history::bounds_of(span).iter().any(is_empty))
}
