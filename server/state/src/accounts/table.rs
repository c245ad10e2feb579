//! All users, roles, API tokens and issuers in memory, so that checks read nothing from the store.
//!
//! Invariants:
//! - The table has exactly the records of the store. `change.rs` and `issuers.rs` write both.
//! - A clone shares all memory, and does not change afterwards. Read caches have one.

use std::sync::Arc;

use imbl::OrdMap;
use quorate_proto::ApiTokenId;

use super::rights::{KnownRole, Rights};
use super::{ApiToken, Binding, Issuer, JwtLogin, ROOT, Role, User};
use crate::codec::{accounts as records, issuers, keys};
use crate::command::Principal;
use crate::flaw::Flaw;
use crate::outcome::{AccessError, Fault};
use crate::store::{Read, visit_prefix};

#[derive(Debug, Clone, Default)]
pub(crate) struct Accounts {
    users: OrdMap<String, Arc<User>>,
    roles: OrdMap<String, Arc<KnownRole>>,
    tokens: OrdMap<ApiTokenId, Arc<ApiToken>>,
    pub(super) issuers: OrdMap<String, Arc<Issuer>>,
    pub(super) bindings: OrdMap<u64, Arc<Binding>>,
}

impl Accounts {
    pub(crate) fn open<R: Read>(store: &R) -> Result<Self, Fault> {
        let mut accounts = Self::default();
        let (users, roles, tokens) = ([keys::table::USER], [keys::table::ROLE], [keys::table::API_TOKEN]);
        visit_prefix(store, &users, &users, |key, value| {
            accounts.set_user(keys::split_name(key)?, Some(records::read_user(value)?));
            Ok(true)
        })?;
        visit_prefix(store, &roles, &roles, |key, value| {
            accounts.set_role(keys::split_name(key)?, Some(records::read_role(value)?));
            Ok(true)
        })?;
        visit_prefix(store, &tokens, &tokens, |key, value| {
            accounts.set_token(keys::split_api_token(key)?, Some(records::read_api_token(value)?));
            Ok(true)
        })?;
        let (of_issuers, of_bindings) = ([keys::table::ISSUER], [keys::table::BINDING]);
        visit_prefix(store, &of_issuers, &of_issuers, |key, value| {
            accounts.issuers.insert(keys::split_name(key)?.to_owned(), Arc::new(issuers::read_issuer(value)?));
            Ok(true)
        })?;
        visit_prefix(store, &of_bindings, &of_bindings, |key, value| {
            accounts.bindings.insert(keys::split_binding(key)?, Arc::new(issuers::read_binding(value)?));
            Ok(true)
        })?;
        Ok(accounts)
    }

    /// Reads only the records that decide about one principal.
    pub(crate) fn of<R: Read>(store: &R, who: &Principal) -> Result<Self, Fault> {
        let mut accounts = Self::default();
        let mut roles = Vec::new();
        match who {
            Principal::User { name, .. } => {
                let user = stored_user(store, name)?;
                roles.extend(user.iter().flat_map(|user| user.roles.iter().cloned()));
                accounts.set_user(name, user);
                if let Some(jwt) = who.jwt()
                    && let Some(stored) = store.get(&keys::binding(jwt.binding))?
                {
                    accounts.bindings.insert(jwt.binding, Arc::new(issuers::read_binding(&stored)?));
                    if let Some(stored) = store.get(&keys::issuer(&jwt.issuer))? {
                        accounts.issuers.insert(jwt.issuer.clone(), Arc::new(issuers::read_issuer(&stored)?));
                    }
                }
            }
            Principal::ApiToken(id) => {
                let token = stored_api_token(store, *id)?;
                roles.extend(token.iter().map(|token| token.role.clone()));
                accounts.set_token(*id, token);
            }
            Principal::Nobody | Principal::Cluster => {}
        }
        for name in roles {
            let role = stored_role(store, &name)?;
            accounts.set_role(&name, role);
        }
        Ok(accounts)
    }

    pub(super) fn user(&self, name: &str) -> Option<&User> {
        self.users.get(name).map(|user| &**user)
    }

    pub(super) fn role(&self, name: &str) -> Option<&Role> {
        self.roles.get(name).map(|role| &role.role)
    }

    pub(super) fn known_role(&self, name: &str) -> Option<Arc<KnownRole>> {
        self.roles.get(name).cloned()
    }

    pub(super) fn token(&self, id: ApiTokenId) -> Option<&ApiToken> {
        self.tokens.get(&id).map(|token| &**token)
    }

    /// The names of users with a role.
    pub(super) fn users_with(&self, role: &str) -> Vec<String> {
        let users = self.users.iter().filter(|(_, user)| user.roles.contains(role));
        users.map(|(name, _)| name.clone()).collect()
    }

    pub(super) fn tokens_of(&self, role: &str) -> Vec<ApiTokenId> {
        self.tokens.iter().filter(|(_, token)| token.role == role).map(|(id, _)| *id).collect()
    }

    /// Adds or replaces a user. `None` removes it.
    pub(super) fn set_user(&mut self, name: &str, user: Option<User>) {
        match user {
            Some(user) => self.users.insert(name.to_owned(), Arc::new(user)),
            None => self.users.remove(name),
        };
    }

    pub(super) fn set_role(&mut self, name: &str, role: Option<Role>) {
        match role {
            Some(role) => self.roles.insert(name.to_owned(), Arc::new(KnownRole::new(name, role))),
            None => self.roles.remove(name),
        };
    }

    pub(super) fn set_token(&mut self, id: ApiTokenId, token: Option<ApiToken>) {
        match token {
            Some(token) => self.tokens.insert(id, Arc::new(token)),
            None => self.tokens.remove(&id),
        };
    }

    /// What a principal may do. `now_ms` is the stamp of the last batch, or the clock of the edge.
    pub(crate) fn rights(&self, who: &Principal, now_ms: i64) -> Result<Rights, AccessError> {
        match who {
            Principal::Nobody => Err(AccessError::NoUser),
            Principal::Cluster => Ok(Rights { everything: true, ..Rights::default() }),
            Principal::User { name, auth_revision, jwt } => {
                if jwt.as_ref().is_some_and(|jwt| !self.accepts(jwt, name, now_ms)) {
                    return Err(AccessError::TokenEnded);
                }
                let Some(user) = self.user(name) else {
                    return Err(AccessError::Denied(format!("the user {name} does not exist")));
                };
                if *auth_revision < user.changed {
                    cov_mark::hit!(principal_is_old);
                    return Err(AccessError::OldRevision);
                }
                Ok(Rights { own_password: user.has_password(), ..self.rights_of(user.roles.iter()) })
            }
            Principal::ApiToken(id) => {
                let token = self.token(*id).filter(|token| token.expires_ms.is_none_or(|end| now_ms < end));
                let Some(token) = token else {
                    cov_mark::hit!(api_token_has_ended);
                    return Err(AccessError::TokenEnded);
                };
                Ok(self.rights_of(std::iter::once(&token.role)))
            }
        }
    }

    fn accepts(&self, jwt: &JwtLogin, name: &str, now_ms: i64) -> bool {
        let is_bound = self.bindings.get(&jwt.binding).is_some_and(|binding| binding.user == name);
        let is_root = self.user(name).is_some_and(|user| user.roles.contains(ROOT));
        let issuer = self.issuers.get(&jwt.issuer);
        let is_proven = jwt.proof.as_ref().is_none_or(|proof| issuer.is_some_and(|issuer| issuer.accepts(proof)));
        (is_bound && is_proven || Flaw::JwtOutlivesBinding.is_planted())
            && (now_ms < jwt.ends_ms || Flaw::JwtIgnoresExpiry.is_planted())
            && (!is_root || Flaw::JwtGetsRoot.is_planted())
    }

    fn rights_of<'n>(&self, roles: impl Iterator<Item = &'n String> + Clone) -> Rights {
        let everything = roles.clone().any(|role| role == ROOT);
        Rights {
            everything,
            roles: roles.filter_map(|role| self.roles.get(role.as_str()).cloned()).collect(),
            ..Rights::default()
        }
    }
}

pub(super) fn stored_user<R: Read>(store: &R, name: &str) -> Result<Option<User>, Fault> {
    Ok(store.get(&keys::user(name))?.map(|bytes| records::read_user(&bytes)).transpose()?)
}

pub(super) fn stored_role<R: Read>(store: &R, name: &str) -> Result<Option<Role>, Fault> {
    Ok(store.get(&keys::role(name))?.map(|bytes| records::read_role(&bytes)).transpose()?)
}

pub(super) fn stored_api_token<R: Read>(store: &R, id: ApiTokenId) -> Result<Option<ApiToken>, Fault> {
    Ok(store.get(&keys::api_token(id))?.map(|bytes| records::read_api_token(&bytes)).transpose()?)
}
