//! Issuers of JWTs, and the bindings that let a JWT act as a user. The edge verifies a token, and apply checks what remains
//! true of it: see [`JwtLogin`].
//!
//! Invariants:
//! - Each binding names an issuer and a user that exist.
//! - The id of a binding is the auth revision that added it, so no later binding has the id of a deleted one.
//! - A new list of keys is never empty.

use std::sync::Arc;

use bytes::Bytes;

use super::ROOT;
use crate::codec::{issuers as records, keys};
use crate::draft::{Draft, Stop};
use crate::outcome::{AccessError, Rejection};
use crate::store::Read;

const ISSUERS_MAX: usize = 32;
/// A token that a member sees for the first time is compared with each binding of its issuer.
const BINDINGS_MAX: usize = 10_000;
const CLAIMS_MAX: usize = 16;
const CLAIM_BYTES_MAX: usize = 2 << 10;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Issuer {
    /// The claim `iss` of its tokens.
    pub url: String,
    pub audience: String,
    pub source: KeySource,
    pub keys: Vec<IssuerKey>,
    /// The time of the store at the last change of the keys. Apply sets it.
    pub keys_changed_ms: i64,
}

/// Where the leader gets new keys. `ca` has the authorities of the server in PEM.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum KeySource {
    /// Only an operator changes the keys.
    File,
    /// With an empty `ca`, the authorities of the leader's machine count.
    Discovery { ca: String },
    /// The API server of the leader's pod.
    Kubernetes { ca: String },
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct IssuerKey {
    /// The `kid`. A key without one is tried for each token.
    pub id: String,
    pub public: PublicKey,
}

/// The kind of a key decides its algorithm.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum PublicKey {
    /// Both numbers are big-endian, without leading zeros.
    Rsa {
        modulus: Bytes,
        exponent: Bytes,
    },
    /// An uncompressed point.
    P256(Bytes),
    Ed25519(Bytes),
}

/// A JWT of the issuer that has all the claims acts as the user.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Binding {
    pub issuer: String,
    /// The name or JSON pointer of each claim, with its value. A last `*` makes the value a prefix.
    pub claims: Vec<(String, String)>,
    pub user: String,
}

/// The JWT with which a user has logged in. The user has its rights only while the binding exists, before `ends_ms`, and
/// without the role `root`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JwtLogin {
    pub issuer: String,
    pub subject: String,
    pub binding: u64,
    /// In ms since 1970.
    pub ends_ms: i64,
    /// The member that has verified the token also demands that its issuer would still accept it. The log does not have this.
    pub proof: Option<JwtProof>,
}

/// The settings of an issuer that have let a JWT in.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JwtProof {
    pub url: String,
    pub audience: String,
    pub key: PublicKey,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum IssuerChange {
    /// With `replace`, an existing issuer gets these settings and keys, and keeps its bindings.
    Add {
        name: String,
        issuer: Issuer,
        replace: bool,
    },
    /// Its bindings are deleted too.
    Delete {
        name: String,
    },
    /// The leader has fetched the keys in `issuer`. They are ignored if its settings are no longer the stored ones.
    Fetched {
        name: String,
        issuer: Issuer,
    },
    /// Changes nothing if an equal binding exists.
    Bind(Binding),
    Unbind {
        issuer: String,
        id: u64,
    },
}

impl Issuer {
    pub(super) fn accepts(&self, JwtProof { url, audience, key }: &JwtProof) -> bool {
        (&self.url, &self.audience) == (url, audience) && self.keys.iter().any(|own| own.public == *key)
    }

    /// Whether both get their keys from the same server.
    pub fn has_source_of(&self, other: &Self) -> bool {
        self.url == other.url && self.source == other.source
    }
}

impl PublicKey {
    /// The `alg` of the tokens that this key verifies.
    pub fn algorithm(&self) -> &'static str {
        match self {
            Self::Rsa { .. } => "RS256",
            Self::P256(_) => "ES256",
            Self::Ed25519(_) => "EdDSA",
        }
    }
}

impl Binding {
    /// Refuses claims that each token of the issuer would have.
    fn check_claims(&self) -> Result<(), String> {
        let bytes: usize = self.claims.iter().map(|(name, value)| name.len() + value.len()).sum();
        if self.claims.len() > CLAIMS_MAX || bytes > CLAIM_BYTES_MAX {
            return Err(format!("a binding has at most {CLAIMS_MAX} claims, with {CLAIM_BYTES_MAX} bytes in all"));
        }
        if self.claims.iter().any(|(name, value)| name.is_empty() || value.is_empty() || value == "*") {
            return Err("each claim needs a name, and a value that is more than a lone *".to_owned());
        }
        let top =
            |name: &str| name.strip_prefix('/').and_then(|path| path.split('/').next()).unwrap_or(name).to_owned();
        if self.claims.iter().all(|(name, _)| matches!(top(name).as_str(), "iss" | "aud")) {
            return Err("a binding needs a claim other than iss and aud, such as sub".to_owned());
        }
        Ok(())
    }
}

impl<S: Read> Draft<'_, S> {
    /// Writes nothing if the change has no effect.
    pub(super) fn change_issuers(&mut self, change: &IssuerChange) -> Result<(), Stop> {
        match change {
            IssuerChange::Add { name, issuer, replace } => self.add_issuer(name, issuer, *replace)?,
            IssuerChange::Delete { name } => {
                self.issuer(name)?;
                self.delete_bindings(|binding| binding.issuer == *name);
                self.save_issuer(name, None);
            }
            IssuerChange::Fetched { name, issuer } => {
                let stored = self.issuer(name)?;
                if stored.has_source_of(issuer) && stored.keys != issuer.keys && !issuer.keys.is_empty() {
                    let (keys, keys_changed_ms) = (issuer.keys.clone(), self.head.stamp_ms);
                    self.save_issuer(name, Some(Issuer { keys, keys_changed_ms, ..Issuer::clone(&stored) }));
                }
            }
            IssuerChange::Bind(binding) => self.bind(binding)?,
            IssuerChange::Unbind { issuer, id } => {
                self.issuer(issuer)?;
                let binding = self.accounts.bindings.get(id).filter(|binding| binding.issuer == *issuer);
                binding.ok_or_else(|| AccessError::BindingNotFound(issuer.clone()))?;
                self.save_binding(*id, None);
            }
        }
        Ok(())
    }

    pub(super) fn delete_bindings(&mut self, is_deleted: impl Fn(&Binding) -> bool) {
        let deleted = self.accounts.bindings.iter().filter(|(_, binding)| is_deleted(binding));
        for id in deleted.map(|(id, _)| *id).collect::<Vec<_>>() {
            self.save_binding(id, None);
        }
    }

    fn add_issuer(&mut self, name: &str, issuer: &Issuer, replace: bool) -> Result<(), Stop> {
        if name.is_empty() || issuer.url.is_empty() || issuer.audience.is_empty() || issuer.keys.is_empty() {
            return Err(Rejection::Invalid("an issuer needs a name, a URL, an audience and a key".into()).into());
        }
        let stored = self.accounts.issuers.get(name);
        if stored.is_some() && !replace {
            return Err(AccessError::IssuerExists(name.to_owned()).into());
        }
        if stored.is_none() && self.accounts.issuers.len() >= ISSUERS_MAX {
            let reason = format!("a cluster has at most {ISSUERS_MAX} issuers; remove one first");
            return Err(AccessError::InvalidChange(reason).into());
        }
        let unchanged = stored.filter(|stored| stored.keys == issuer.keys);
        let keys_changed_ms = unchanged.map_or(self.head.stamp_ms, |stored| stored.keys_changed_ms);
        self.save_issuer(name, Some(Issuer { keys_changed_ms, ..issuer.clone() }));
        Ok(())
    }

    fn bind(&mut self, binding: &Binding) -> Result<(), Stop> {
        binding.check_claims().map_err(Rejection::Invalid)?;
        self.issuer(&binding.issuer)?;
        let user = self.accounts.user(&binding.user).ok_or_else(|| AccessError::UserNotFound(binding.user.clone()))?;
        if user.roles.contains(ROOT) {
            let reason = format!("the user {} has the role root, which no JWT gets; bind another user", binding.user);
            return Err(AccessError::InvalidChange(reason).into());
        }
        let mut binding = binding.clone();
        binding.claims.sort_unstable();
        binding.claims.dedup();
        let has_same_claims =
            |(_, other): &(&u64, &Arc<Binding>)| other.issuer == binding.issuer && other.claims == binding.claims;
        let reason = match self.accounts.bindings.iter().find(has_same_claims) {
            Some((_, other)) if other.user == binding.user => return Ok(()),
            Some((id, other)) => {
                format!("the binding {id} gives these claims to the user {}; remove it first", other.user)
            }
            None if self.accounts.bindings.len() >= BINDINGS_MAX => {
                format!("a cluster has at most {BINDINGS_MAX} bindings; remove one, or bind a prefix with a last *")
            }
            None => {
                self.save_binding(self.next_auth_revision(), Some(binding));
                return Ok(());
            }
        };
        Err(AccessError::InvalidChange(reason).into())
    }

    fn issuer(&self, name: &str) -> Result<Arc<Issuer>, AccessError> {
        self.accounts.issuers.get(name).cloned().ok_or_else(|| AccessError::IssuerNotFound(name.to_owned()))
    }

    fn save_issuer(&mut self, name: &str, issuer: Option<Issuer>) {
        self.save(keys::issuer(name), issuer.as_ref().map(records::issuer));
        let issuers = &mut self.accounts_mut().issuers;
        match issuer {
            Some(issuer) => issuers.insert(name.to_owned(), Arc::new(issuer)),
            None => issuers.remove(name),
        };
    }

    fn save_binding(&mut self, id: u64, binding: Option<Binding>) {
        self.save(keys::binding(id), binding.as_ref().map(records::binding));
        let bindings = &mut self.accounts_mut().bindings;
        match binding {
            Some(binding) => bindings.insert(id, Arc::new(binding)),
            None => bindings.remove(&id),
        };
    }
}
