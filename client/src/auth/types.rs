//! Users, roles, grants and API tokens, as callers see them.
//!
//! Invariants:
//! - `Debug` does not show tokens.

use std::fmt;

use bytes::Bytes;
use quorate_proto::v1::grant::{Access as WireAccess, What};
use quorate_proto::{ApiTokenId, v1};

use crate::types::{Header, IntoBytes};

/// The state of access control; from [`Auth::status`](crate::Auth::status).
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct AuthStatus {
    /// The answering member, and the current revision.
    pub header: Header,
    /// Whether requests need credentials.
    pub enabled: bool,
    /// The number of changes of users, roles and API tokens.
    pub revision: u64,
    /// The user as which this client is logged in. `None` also while access control is disabled.
    pub user: Option<String>,
    /// The API token that this client uses.
    pub token: Option<ApiTokenId>,
    /// The subject of the JWT that this client uses.
    pub subject: Option<String>,
}

impl From<v1::AuthStatusResponse> for AuthStatus {
    fn from(status: v1::AuthStatusResponse) -> Self {
        Self {
            header: status.header.into(),
            enabled: status.enabled,
            revision: status.revision,
            user: Some(status.caller).filter(|user| !user.is_empty()),
            token: ApiTokenId::new(status.caller_token_id),
            subject: Some(status.caller_subject).filter(|subject| !subject.is_empty()),
        }
    }
}

/// A session of a user; from [`Auth::log_in`](crate::Auth::log_in).
#[derive(Clone, PartialEq, Eq)]
pub struct Session {
    /// The secret that requests carry, as the metadata `authorization`.
    pub token: String,
    /// When the session ends, in ms since the Unix epoch.
    pub expires_unix_ms: i64,
}

impl fmt::Debug for Session {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Session").field("expires_unix_ms", &self.expires_unix_ms).finish_non_exhaustive()
    }
}

/// A user.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct User {
    /// The name.
    pub name: String,
    /// The names of its roles.
    pub roles: Vec<String>,
    /// Without a password, the user logs in with a certificate.
    pub has_password: bool,
}

impl From<v1::User> for User {
    fn from(user: v1::User) -> Self {
        Self { name: user.name, roles: user.roles, has_password: user.has_password }
    }
}

/// A role.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Role {
    /// The name.
    pub name: String,
    /// What the role allows.
    pub grants: Vec<Grant>,
}

impl From<v1::Role> for Role {
    fn from(role: v1::Role) -> Self {
        Self { name: role.name, grants: role.grants.into_iter().filter_map(Grant::of).collect() }
    }
}

/// Something that a role allows. Locks, elections and services are keys, so grants on keys cover them.
///
/// ```
/// use quorate::{Access, Grant, KeySet};
/// let grants = [Grant::keys(Access::Read, KeySet::prefix("/jobs/")), Grant::Cluster];
/// ```
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Grant {
    /// Access to keys.
    Keys(Access, KeySet),
    /// Change members and settings, and compact history.
    Cluster,
    /// Save snapshots, which have all keys.
    Snapshot,
    /// Compact history. [`Grant::Cluster`] includes it.
    Compact,
    /// Change the team's rules of each subtree that the role may read and write.
    Rules,
}

/// What a role may do with keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Access {
    /// Read and watch them.
    Read,
    /// Write and delete them.
    Write,
    /// Both.
    ReadWrite,
}

/// The keys of a grant.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum KeySet {
    /// A single key.
    Key(Bytes),
    /// A path and all paths below it.
    Subtree(String),
    /// All keys that start with these bytes. Without bytes, all keys.
    Prefix(Bytes),
    /// The keys from `start` to before `end`. An empty bound is no bound.
    Range {
        /// The first key.
        start: Bytes,
        /// The first key after the range.
        end: Bytes,
    },
}

impl KeySet {
    /// A single key.
    pub fn key(key: impl IntoBytes) -> Self {
        Self::Key(key.into_bytes())
    }

    /// A path and all paths below it.
    pub fn subtree(path: impl Into<String>) -> Self {
        Self::Subtree(path.into())
    }

    /// All keys that start with `prefix`.
    pub fn prefix(prefix: impl IntoBytes) -> Self {
        Self::Prefix(prefix.into_bytes())
    }

    /// The keys from `start` to before `end`. An empty bound is no bound.
    pub fn range(start: impl IntoBytes, end: impl IntoBytes) -> Self {
        Self::Range { start: start.into_bytes(), end: end.into_bytes() }
    }
}

impl Grant {
    /// Access to keys.
    pub fn keys(access: Access, keys: KeySet) -> Self {
        Self::Keys(access, keys)
    }

    /// `None`: a newer member has sent a kind that this client does not know.
    fn of(grant: v1::Grant) -> Option<Self> {
        let access = match grant.access() {
            WireAccess::Read => Some(Access::Read),
            WireAccess::Write => Some(Access::Write),
            WireAccess::ReadWrite => Some(Access::ReadWrite),
            WireAccess::Unspecified => None,
        };
        let keys = match grant.what? {
            What::Cluster(_) => return Some(Self::Cluster),
            What::Snapshot(_) => return Some(Self::Snapshot),
            What::Compact(_) => return Some(Self::Compact),
            What::Rules(_) => return Some(Self::Rules),
            What::Key(key) => KeySet::Key(key),
            What::Subtree(path) => KeySet::Subtree(path),
            What::Prefix(prefix) => KeySet::Prefix(prefix),
            What::Range(v1::KeyRange { start, end }) => KeySet::Range { start, end },
        };
        Some(Self::Keys(access?, keys))
    }
}

impl From<Grant> for v1::Grant {
    fn from(grant: Grant) -> Self {
        let (access, what) = match grant {
            Grant::Cluster => (WireAccess::Unspecified, What::Cluster(true)),
            Grant::Snapshot => (WireAccess::Unspecified, What::Snapshot(true)),
            Grant::Compact => (WireAccess::Unspecified, What::Compact(true)),
            Grant::Rules => (WireAccess::Unspecified, What::Rules(true)),
            Grant::Keys(access, keys) => {
                let access = match access {
                    Access::Read => WireAccess::Read,
                    Access::Write => WireAccess::Write,
                    Access::ReadWrite => WireAccess::ReadWrite,
                };
                let what = match keys {
                    KeySet::Key(key) => What::Key(key),
                    KeySet::Subtree(path) => What::Subtree(path),
                    KeySet::Prefix(prefix) => What::Prefix(prefix),
                    KeySet::Range { start, end } => What::Range(v1::KeyRange { start, end }),
                };
                (access, what)
            }
        };
        Self { access: access.into(), what: Some(what) }
    }
}

/// An API token, without its secret.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct ApiToken {
    /// The id, which is no secret.
    pub id: ApiTokenId,
    /// The role whose rights the token has.
    pub role: String,
    /// When the token expires, in ms since the Unix epoch. `None`: never.
    pub expires_unix_ms: Option<i64>,
    /// The note for people.
    pub note: String,
}

impl ApiToken {
    pub(super) fn of(token: v1::ApiToken) -> Option<Self> {
        let v1::ApiToken { id, role, expires_ms, note } = token;
        Some(Self { id: ApiTokenId::new(id)?, role, expires_unix_ms: end(expires_ms), note })
    }
}

/// A new API token; from [`Auth::token_create`](crate::Auth::token_create).
#[derive(Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct NewApiToken {
    /// The id, which is no secret.
    pub id: ApiTokenId,
    /// The secret, for [`ClientBuilder::token`](crate::ClientBuilder::token). The cluster keeps only its hash.
    pub token: String,
    /// When the token expires, in ms since the Unix epoch. `None`: never.
    pub expires_unix_ms: Option<i64>,
}

impl fmt::Debug for NewApiToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut shown = f.debug_struct("NewApiToken");
        shown.field("id", &self.id).field("expires_unix_ms", &self.expires_unix_ms).finish_non_exhaustive()
    }
}

/// A caller that access control would refuse; from [`Auth::would_refuse`](crate::Auth::would_refuse).
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct RefusedCaller {
    /// The IP address of the caller.
    pub address: String,
    /// The path of the gRPC method.
    pub call: String,
    /// The credentials or the right that the caller lacks.
    pub reason: String,
    /// When its last such call began, in ms since the Unix epoch.
    pub last_unix_ms: i64,
}

impl From<v1::RefusedCaller> for RefusedCaller {
    fn from(caller: v1::RefusedCaller) -> Self {
        let v1::RefusedCaller { address, call, reason, last_ms } = caller;
        Self { address, call, reason, last_unix_ms: last_ms }
    }
}

/// Whether a user may do something; from [`Auth::can`](crate::Auth::can).
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Decision {
    /// The request would be allowed now.
    pub allowed: bool,
    /// The grants that allow it, or the missing one.
    pub reason: String,
}

/// The end of a token. In messages, 0 means never.
pub(super) fn end(expires_ms: i64) -> Option<i64> {
    (expires_ms != 0).then_some(expires_ms)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_grant_is_read_as_it_was_sent() {
        let sets = [KeySet::key("/a"), KeySet::subtree("/a"), KeySet::prefix("/a"), KeySet::range("/a", "")];
        let accesses = [Access::Read, Access::Write, Access::ReadWrite];
        let keys = sets.iter().flat_map(|set| accesses.map(|access| Grant::keys(access, set.clone())));
        for grant in keys.chain([Grant::Cluster, Grant::Snapshot, Grant::Compact, Grant::Rules]) {
            assert_eq!(Grant::of(grant.clone().into()), Some(grant));
        }
        let newer = v1::Grant { access: 77, what: Some(What::Key("/a".into())) };
        assert_eq!((Grant::of(newer), Grant::of(v1::Grant::default())), (None, None));
    }

    #[test]
    fn tokens_are_not_shown() {
        let token = || "hunter2".to_owned();
        let id = ApiTokenId::new(7).unwrap();
        let created = NewApiToken { id, token: token(), expires_unix_ms: None };
        let session = Session { token: token(), expires_unix_ms: 9 };
        let shown = format!("{created:?} {session:?}");
        assert!(!shown.contains("hunter2") && shown.contains('9'), "{shown}");
    }
}
