//! Users, roles and API tokens, and what they may do.
//!
//! A user has roles, and a role has [rights](Right). The etcd API and the native API change the same records. A
//! permission of etcd is a right on a key or a range. The native API also grants a subtree, which is stored as its key
//! and the range below it. So etcd's clients can show and revoke it too.
//!
//! | file | job |
//! |---|---|
//! | `change.rs` | applies changes of users, roles and tokens |
//! | `check.rs` | says which rights a command needs |
//! | `issuers.rs` | applies changes of the issuers of JWTs, and of their bindings |
//! | `rights.rs` | compares needed rights with granted ones, and explains the result |
//! | `table.rs` | has all records in memory |
//! | `view.rs` | answers the questions of the APIs |
//!
//! Invariants:
//! - While access control is disabled, nothing is checked, and checks cost nothing.
//! - Apply checks each command against the rights at its log index. So no command can outrun the end of a right.
//! - A record has the hash of a password or token, never the secret itself. `Debug` does not show the hash either.
//! - While access control is enabled, only users and API tokens with the role `root` change accounts.

mod change;
mod check;
mod issuers;
mod rights;
mod table;
#[cfg(test)]
mod tests;
mod view;

use std::collections::BTreeSet;
use std::fmt;

use bytes::Bytes;
use quorate_proto::{ApiTokenId, Key, MemberId, Path};

use crate::command::Span;
use crate::history::Bounds;

pub use issuers::{Binding, Issuer, IssuerChange, IssuerKey, JwtLogin, JwtProof, KeySource, PublicKey};
pub use rights::Decision;
pub(crate) use rights::Rights;
pub(crate) use table::Accounts;
pub use view::Verdict;

/// The name of the first administrator, and of the role that may do everything. etcd has the same names.
pub const ROOT: &str = "root";

/// A refusal spells a grant only if its keys are not longer, because gRPC libraries limit the length of an error.
const TYPED_BYTES_MAX: usize = 200;

/// The smallest key. Keys are never empty.
const FIRST_KEY: &[u8] = b"\0";

/// Whether access control is enabled, and the number of changes of users, roles and tokens. A later status is greater,
/// so two of them show whether rights may have changed in between.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct AuthStatus {
    /// The auth revision. It starts at 1, and also grows when access control is disabled, as in etcd.
    pub revision: u64,
    pub enabled: bool,
}

impl Default for AuthStatus {
    fn default() -> Self {
        Self { enabled: false, revision: 1 }
    }
}

/// The hash of a password or an API token. The edge chooses the algorithm, and the hash says which one.
#[derive(Clone, PartialEq, Eq)]
pub struct SecretHash(pub Bytes);

impl SecretHash {
    /// Stands for the empty password. No login matches it, in any version of the program.
    pub const UNUSABLE: Self = Self(Bytes::new());
}

impl fmt::Debug for SecretHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("(hidden)")
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct User {
    /// `None`: the user logs in with a certificate only.
    pub password: Option<SecretHash>,
    pub roles: BTreeSet<String>,
    /// The auth revision of the last change of the user, its password or its roles.
    pub changed: u64,
    /// The auth revision at which the user was created or got its password. Sessions of earlier logins are void.
    pub password_changed: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Role {
    /// In order of their keys, each key or range once. There are no subtrees here: see [`Self::shown`].
    pub rights: Vec<Right>,
}

/// Something that a role allows.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Right {
    /// Access to keys. Locks, elections and services are keys too.
    Keys { span: Span, access: Access },
    /// Change members and settings, compact, and scrub.
    Cluster,
    /// Save snapshots.
    Snapshot,
    /// Compact history. [`Right::Cluster`] includes it.
    Compact,
    /// Change the team's rules of each subtree that the principal may read and write. [`Right::Cluster`] includes it.
    Rules,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Access {
    Read,
    Write,
    ReadWrite,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ApiToken {
    pub hash: SecretHash,
    pub role: String,
    /// In ms since the Unix epoch. `None`: never.
    pub expires_ms: Option<i64>,
    /// For people, such as the name of the program that uses the token.
    pub note: String,
}

/// A change of accounts. It needs the role `root` while access control is enabled.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AccountChange {
    /// Needs a user `root` with the role `root`. Rejected if the sender is a user without that role.
    Enable,
    Disable,
    UserAdd {
        name: String,
        password: Option<SecretHash>,
    },
    /// Its bindings are deleted too.
    UserDelete {
        name: String,
    },
    /// Replaces the password. `None` removes it. etcd's API keeps a user without password as it is.
    UserPassword {
        name: String,
        password: Option<SecretHash>,
    },
    UserGrantRole {
        name: String,
        role: String,
    },
    UserRevokeRole {
        name: String,
        role: String,
    },
    RoleAdd {
        name: String,
    },
    /// Users lose the role, and its API tokens are deleted.
    RoleDelete {
        name: String,
    },
    /// Adds a right. If the role has a right on exactly these keys, its access is replaced.
    RoleGrant {
        name: String,
        right: Right,
    },
    /// Removes the right on exactly these keys, whatever its access.
    RoleRevoke {
        name: String,
        right: Right,
    },
    /// The proposer has chosen the id.
    TokenAdd {
        id: ApiTokenId,
        token: ApiToken,
    },
    TokenDelete {
        id: ApiTokenId,
    },
    /// Stores the public key that verifies the sessions which a member signs, or deletes it. Only the members send
    /// this. The private key never leaves its member. Otherwise everybody with a backup could sign a session of `root`.
    SessionKey {
        member: MemberId,
        public_key: Option<Bytes>,
    },
    Issuers(Box<IssuerChange>),
    /// Stores the secret of the cluster, unless it has one. Only the members send this.
    Secret(ClusterSecret),
}

/// With it, members hide parts of keys from their readers. Each backup has it, so it must grant no right.
#[derive(Clone, PartialEq, Eq)]
pub struct ClusterSecret(pub [u8; 32]);

impl fmt::Debug for ClusterSecret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("(hidden)")
    }
}

impl User {
    /// Whether the user can log in with a password.
    pub fn has_password(&self) -> bool {
        self.password.as_ref().is_some_and(|hash| *hash != SecretHash::UNUSABLE)
    }
}

impl Access {
    /// Whether a right with this access is enough.
    fn includes(self, wanted: Self) -> bool {
        self == wanted || self == Self::ReadWrite
    }
}

impl Right {
    /// The rights that a role stores for this one.
    fn stored(&self) -> Vec<Self> {
        let Self::Keys { span, access } = self else { return vec![self.clone()] };
        let keys = |span| Self::Keys { span, access: *access };
        match span {
            Span::Key(_) => vec![self.clone()],
            Span::Range { start, end } => {
                let start = if start.is_empty() { Bytes::from_static(FIRST_KEY) } else { start.clone() };
                vec![keys(Span::Range { start, end: end.clone() })]
            }
            Span::Subtree(path) => {
                vec![keys(Span::Key(path.as_key().clone())), keys(Span::below(path.as_bytes()))]
            }
        }
    }

    /// The arguments of `quorate role grant` for this right. `None`: its keys are hard to type.
    fn typed(&self) -> Option<String> {
        let (span, access) = match self {
            Self::Cluster => return Some("cluster".to_owned()),
            Self::Snapshot => return Some("snapshot".to_owned()),
            Self::Compact => return Some("compact".to_owned()),
            Self::Rules => return Some("rules".to_owned()),
            Self::Keys { span, access: Access::Read } => (span, "read"),
            Self::Keys { span, access: Access::Write } => (span, "write"),
            Self::Keys { span, access: Access::ReadWrite } => (span, "read-write"),
        };
        let plain = |bytes: &[u8]| {
            let text = std::str::from_utf8(bytes).ok().filter(|text| text.len() <= TYPED_BYTES_MAX)?;
            let is_special = |letter: char| letter.is_control() || letter == '\'';
            (!text.contains(is_special) && !text.contains("..") && !text.starts_with('-')).then(|| text.to_owned())
        };
        let keys = match span {
            Span::Key(key) => {
                let key = plain(key.as_bytes())?;
                format!("'{key}'{}", if key.ends_with(['/', '*']) { " --exact" } else { "" })
            }
            Span::Subtree(path) => format!("'{}/'", plain(path.as_bytes())?),
            Span::Range { start, end: None } if &start[..] <= FIRST_KEY => "'*'".to_owned(),
            Span::Range { start, end } if Key::prefix_end(start) == *end => format!("'{}*'", plain(start)?),
            Span::Range { start, .. } if start.ends_with(b".") => return None,
            Span::Range { start, end } => {
                format!("'{}..{}' --range", plain(start)?, plain(end.as_deref().unwrap_or_default())?)
            }
        };
        Some(format!("{access} {keys}"))
    }

    /// The position in a role. Rights on the same keys have the same position.
    ///
    /// The end of a single key is empty, as in etcd. Ranges never end there, because they have at least one key.
    fn position(&self) -> (u8, &[u8], Option<&[u8]>) {
        const EMPTY: &[u8] = b"";
        match self {
            Self::Keys { span: Span::Key(key), .. } => (0, key.as_bytes(), Some(EMPTY)),
            Self::Keys { span: Span::Range { start, end }, .. } => (0, &start[..], end.as_deref()),
            Self::Keys { span: Span::Subtree(path), .. } => (0, path.as_bytes(), None),
            Self::Cluster => (1, EMPTY, None),
            Self::Snapshot => (2, EMPTY, None),
            Self::Compact => (3, EMPTY, None),
            Self::Rules => (4, EMPTY, None),
        }
    }
}

impl Role {
    /// The rights as the native API shows them: the two stored rights of a subtree are one again.
    pub fn shown(&self) -> Vec<Right> {
        let mut shown: Vec<Right> = Vec::with_capacity(self.rights.len());
        for right in &self.rights {
            let right = self.subtree_of(right).unwrap_or_else(|| right.clone());
            if !shown.contains(&right) {
                shown.push(right);
            }
        }
        shown
    }

    /// The subtree that `right` is a part of, if the role has the other part with the same access.
    fn subtree_of(&self, right: &Right) -> Option<Right> {
        let Right::Keys { span, access } = right else { return None };
        let path = match span {
            Span::Key(key) => Path::of(key)?,
            Span::Range { start, .. } => Path::new(start.slice(..start.len().checked_sub(1)?)).ok()?,
            Span::Subtree(path) => path.clone(),
        };
        let subtree = Right::Keys { span: Span::Subtree(path), access: *access };
        let parts = subtree.stored();
        let is_whole =
            parts.contains(right) && parts.iter().all(|part| self.find(part).is_ok_and(|at| self.rights[at] == *part));
        is_whole.then_some(subtree)
    }

    fn find(&self, right: &Right) -> Result<usize, usize> {
        self.rights.binary_search_by(|known| known.position().cmp(&right.position()))
    }

    fn grant(&mut self, right: Right) {
        match self.find(&right) {
            Ok(at) => self.rights[at] = right,
            Err(at) => self.rights.insert(at, right),
        }
    }

    /// Returns whether the role had the right.
    fn revoke(&mut self, right: &Right) -> bool {
        self.find(right).map(|at| self.rights.remove(at)).is_ok()
    }
}

impl fmt::Display for Access {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Read => "read",
            Self::Write => "write",
            Self::ReadWrite => "read and write",
        })
    }
}

impl fmt::Display for Right {
    /// Continues a sentence such as "alice may not …".
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Keys { span, access } => write!(f, "{access} {}", keys_in_words(span)),
            Self::Cluster => f.write_str("change the cluster"),
            Self::Snapshot => f.write_str("save snapshots"),
            Self::Compact => f.write_str("compact history"),
            Self::Rules => f.write_str("change the rules of its subtrees"),
        }
    }
}

fn keys_in_words(span: &Span) -> String {
    match span {
        Span::Key(key) => key.to_string(),
        Span::Subtree(path) => format!("{path} and all keys below it"),
        Span::Range { start, end: None } if &start[..] <= FIRST_KEY => "all keys".into(),
        Span::Range { start, end: None } => format!("all keys from {} on", text(start)),
        Span::Range { start, end: Some(end) } if Key::prefix_end(start).as_ref() == Some(end) => {
            format!("all keys that start with {}", text(start))
        }
        Span::Range { start, end: Some(end) } => format!("the keys from {} to before {}", text(start), text(end)),
    }
}

/// Bytes that may be no key, such as the end of a range.
fn text(bytes: &Bytes) -> String {
    Key::within(bytes.clone(), Key::SHORT_BYTES_MAX)
        .map_or_else(|_| format!("\"{}\"", bytes.escape_ascii()), |key| key.to_string())
}

/// Whether no key can be in a range.
fn is_empty((start, end): &Bounds) -> bool {
    end.as_ref().is_some_and(|end| end <= start)
}
