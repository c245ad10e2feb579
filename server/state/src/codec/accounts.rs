//! Encodes changes of accounts, and the stored records of users, roles and API tokens.
//!
//! Invariants:
//! - A change with any text can be decoded, because an unreadable command in the log would stop every member. Apply
//!   checks the names.
//! - Equal records have equal bytes on all members, because digests cover these bytes.

use quorate_proto::{ApiTokenId, MemberId};

use super::command::read_span;
use super::varint::{DecodeError, Reader, Writer};
use crate::accounts::{Access, AccountChange, ApiToken, AuthStatus, ClusterSecret, Right, Role, SecretHash, User};
use crate::outcome::AccessError;

const FORMAT: u8 = 1;

/// Most records are not longer.
const RECORD_BYTES: usize = 128;

/// Value of `u`.
pub(crate) fn user(user: &User) -> Vec<u8> {
    Writer::with_capacity(RECORD_BYTES)
        .byte(FORMAT)
        .hash(user.password.as_ref())
        .list(&user.roles, Writer::text)
        .u64(user.changed)
        .u64(user.password_changed)
        .finish()
}

pub(crate) fn read_user(bytes: &[u8]) -> Result<User, DecodeError> {
    Reader::new(bytes).record("u", FORMAT, |reader| {
        Ok(User {
            password: read_hash(reader)?,
            roles: reader.list(Reader::string)?.into_iter().collect(),
            changed: reader.u64()?,
            password_changed: reader.u64()?,
        })
    })
}

/// Value of `g`.
pub(crate) fn role(role: &Role) -> Vec<u8> {
    Writer::with_capacity(RECORD_BYTES).byte(FORMAT).list(&role.rights, Writer::right).finish()
}

pub(crate) fn read_role(bytes: &[u8]) -> Result<Role, DecodeError> {
    Reader::new(bytes).record("g", FORMAT, |reader| Ok(Role { rights: reader.list(read_right)? }))
}

/// Value of `t`.
pub(crate) fn api_token(token: &ApiToken) -> Vec<u8> {
    Writer::with_capacity(RECORD_BYTES).byte(FORMAT).api_token(token).finish()
}

pub(crate) fn read_api_token(bytes: &[u8]) -> Result<ApiToken, DecodeError> {
    Reader::new(bytes).record("t", FORMAT, read_api_token_fields)
}

/// Value of `k`.
pub(crate) fn session_key(public_key: &[u8]) -> Vec<u8> {
    [&[FORMAT][..], public_key].concat()
}

pub(crate) fn read_session_key(bytes: &[u8]) -> Result<&[u8], DecodeError> {
    let mut reader = Reader::new(bytes);
    reader.format("k", FORMAT)?;
    Ok(reader.rest())
}

/// Value of `s secret`.
pub(crate) fn secret(secret: &ClusterSecret) -> Vec<u8> {
    Writer::with_capacity(RECORD_BYTES).byte(FORMAT).bytes(&secret.0).finish()
}

pub(crate) fn read_secret(bytes: &[u8]) -> Result<ClusterSecret, DecodeError> {
    Reader::new(bytes).record("s secret", FORMAT, read_secret_bytes)
}

fn read_secret_bytes(reader: &mut Reader<'_>) -> Result<ClusterSecret, DecodeError> {
    reader.bytes()?[..].try_into().map(ClusterSecret).map_err(|_| DecodeError::Invalid("a secret of another length"))
}

impl Writer {
    pub(super) fn text(&mut self, text: &String) -> &mut Self {
        self.bytes(text.as_bytes())
    }

    fn hash(&mut self, hash: Option<&SecretHash>) -> &mut Self {
        self.option(hash, |out, hash| out.bytes(&hash.0))
    }

    fn api_token(&mut self, token: &ApiToken) -> &mut Self {
        self.bytes(&token.hash.0).text(&token.role).option(token.expires_ms, Self::i64).text(&token.note)
    }

    fn right(&mut self, right: &Right) -> &mut Self {
        match right {
            Right::Keys { span, access: Access::Read } => self.byte(0).span(span),
            Right::Keys { span, access: Access::Write } => self.byte(1).span(span),
            Right::Keys { span, access: Access::ReadWrite } => self.byte(2).span(span),
            Right::Cluster => self.byte(3),
            Right::Snapshot => self.byte(4),
            Right::Compact => self.byte(5),
            Right::Rules => self.byte(6),
        }
    }

    pub(super) fn account_change(&mut self, change: &AccountChange) -> &mut Self {
        match change {
            AccountChange::Enable => self.byte(1),
            AccountChange::Disable => self.byte(2),
            AccountChange::UserAdd { name, password } => self.byte(3).text(name).hash(password.as_ref()),
            AccountChange::UserDelete { name } => self.byte(4).text(name),
            AccountChange::UserPassword { name, password } => self.byte(5).text(name).hash(password.as_ref()),
            AccountChange::UserGrantRole { name, role } => self.byte(6).text(name).text(role),
            AccountChange::UserRevokeRole { name, role } => self.byte(7).text(name).text(role),
            AccountChange::RoleAdd { name } => self.byte(8).text(name),
            AccountChange::RoleDelete { name } => self.byte(9).text(name),
            AccountChange::RoleGrant { name, right } => self.byte(10).text(name).right(right),
            AccountChange::RoleRevoke { name, right } => self.byte(11).text(name).right(right),
            AccountChange::TokenAdd { id, token } => self.byte(12).u64(id.get()).api_token(token),
            AccountChange::TokenDelete { id } => self.byte(13).u64(id.get()),
            AccountChange::SessionKey { member, public_key } => {
                self.byte(14).u64(member.get()).option(public_key.as_ref(), |out, key| out.bytes(key))
            }
            AccountChange::Issuers(change) => self.byte(15).issuer_change(change),
            AccountChange::Secret(secret) => self.byte(16).bytes(&secret.0),
        }
    }

    /// Writes a kind, and a name or reason.
    pub(super) fn access_error(&mut self, error: &AccessError) -> &mut Self {
        let (kind, text) = match error {
            AccessError::NoUser => (1, ""),
            AccessError::OldRevision => (2, ""),
            AccessError::TokenEnded => (3, ""),
            AccessError::Denied(reason) => (4, &reason[..]),
            AccessError::InvalidChange(reason) => (5, &reason[..]),
            AccessError::NoRootUser => (6, ""),
            AccessError::NoRootRole => (7, ""),
            AccessError::UserExists(name) => (8, &name[..]),
            AccessError::UserNotFound(name) => (9, &name[..]),
            AccessError::RoleExists(name) => (10, &name[..]),
            AccessError::RoleNotFound(name) => (11, &name[..]),
            AccessError::RoleNotGranted(name) => (12, &name[..]),
            AccessError::RightNotGranted(name) => (13, &name[..]),
            AccessError::TokenNotFound => (14, ""),
            AccessError::IssuerExists(name) => (15, &name[..]),
            AccessError::IssuerNotFound(name) => (16, &name[..]),
            AccessError::BindingNotFound(name) => (17, &name[..]),
        };
        self.byte(kind).bytes(text.as_bytes())
    }

    /// The state of access control is a part of `s head`.
    pub(super) fn auth_status(&mut self, status: AuthStatus) -> &mut Self {
        self.boolean(status.enabled).u64(status.revision)
    }
}

fn read_hash(reader: &mut Reader<'_>) -> Result<Option<SecretHash>, DecodeError> {
    reader.option(|reader| reader.bytes().map(SecretHash))
}

pub(super) fn read_api_token_id(reader: &mut Reader<'_>) -> Result<ApiTokenId, DecodeError> {
    ApiTokenId::new(reader.u64()?).ok_or(DecodeError::Invalid("an API token of id 0"))
}

fn read_api_token_fields(reader: &mut Reader<'_>) -> Result<ApiToken, DecodeError> {
    Ok(ApiToken {
        hash: SecretHash(reader.bytes()?),
        role: reader.string()?,
        expires_ms: reader.option(Reader::i64)?,
        note: reader.string()?,
    })
}

fn read_right(reader: &mut Reader<'_>) -> Result<Right, DecodeError> {
    let access = match reader.byte()? {
        0 => Access::Read,
        1 => Access::Write,
        2 => Access::ReadWrite,
        3 => return Ok(Right::Cluster),
        4 => return Ok(Right::Snapshot),
        5 => return Ok(Right::Compact),
        6 => return Ok(Right::Rules),
        found => return Err(DecodeError::UnknownKind { what: "a right", found }),
    };
    Ok(Right::Keys { span: read_span(reader)?, access })
}

pub(super) fn read_change(reader: &mut Reader<'_>) -> Result<AccountChange, DecodeError> {
    Ok(match reader.byte()? {
        1 => AccountChange::Enable,
        2 => AccountChange::Disable,
        3 => AccountChange::UserAdd { name: reader.string()?, password: read_hash(reader)? },
        4 => AccountChange::UserDelete { name: reader.string()? },
        5 => AccountChange::UserPassword { name: reader.string()?, password: read_hash(reader)? },
        6 => AccountChange::UserGrantRole { name: reader.string()?, role: reader.string()? },
        7 => AccountChange::UserRevokeRole { name: reader.string()?, role: reader.string()? },
        8 => AccountChange::RoleAdd { name: reader.string()? },
        9 => AccountChange::RoleDelete { name: reader.string()? },
        10 => AccountChange::RoleGrant { name: reader.string()?, right: read_right(reader)? },
        11 => AccountChange::RoleRevoke { name: reader.string()?, right: read_right(reader)? },
        12 => AccountChange::TokenAdd { id: read_api_token_id(reader)?, token: read_api_token_fields(reader)? },
        13 => AccountChange::TokenDelete { id: read_api_token_id(reader)? },
        14 => AccountChange::SessionKey {
            member: MemberId::new(reader.u64()?).ok_or(DecodeError::Invalid("a member of id 0"))?,
            public_key: reader.option(Reader::bytes)?,
        },
        15 => AccountChange::Issuers(Box::new(super::issuers::read_change(reader)?)),
        16 => AccountChange::Secret(read_secret_bytes(reader)?),
        found => return Err(DecodeError::UnknownKind { what: "a change of accounts", found }),
    })
}

pub(super) fn read_access_error(reader: &mut Reader<'_>) -> Result<AccessError, DecodeError> {
    let (kind, text) = (reader.byte()?, reader.string()?);
    Ok(match kind {
        1 => AccessError::NoUser,
        2 => AccessError::OldRevision,
        3 => AccessError::TokenEnded,
        4 => AccessError::Denied(text),
        5 => AccessError::InvalidChange(text),
        6 => AccessError::NoRootUser,
        7 => AccessError::NoRootRole,
        8 => AccessError::UserExists(text),
        9 => AccessError::UserNotFound(text),
        10 => AccessError::RoleExists(text),
        11 => AccessError::RoleNotFound(text),
        12 => AccessError::RoleNotGranted(text),
        13 => AccessError::RightNotGranted(text),
        14 => AccessError::TokenNotFound,
        15 => AccessError::IssuerExists(text),
        16 => AccessError::IssuerNotFound(text),
        17 => AccessError::BindingNotFound(text),
        found => return Err(DecodeError::UnknownKind { what: "an access error", found }),
    })
}

pub(super) fn read_auth_status(reader: &mut Reader<'_>) -> Result<AuthStatus, DecodeError> {
    Ok(AuthStatus { enabled: reader.boolean()?, revision: reader.u64()? })
}
