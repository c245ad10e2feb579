//! What the APIs ask about accounts and rights.
//!
//! While access control is enabled, a read cache has all users, roles and tokens in memory. Without a read cache, a
//! check reads the records of its principal from the store.
//!
//! Invariants:
//! - A check and the read after it use the same view. So no read can outrun the end of a right either.
//! - A user keeps its credentials when its roles change. So streams stay open, and use the roles that the user has now.

use std::sync::Arc;

use bytes::Bytes;
use quorate_proto::{ApiTokenId, Key, LeaseId, MemberId};

use super::check::Check;
use super::rights::{KnownRole, Rights};
use super::table::{stored_api_token, stored_role, stored_user};
use super::{Access, AccountChange, Accounts, ApiToken, Binding, ClusterSecret, Decision, Issuer, Right, Role, User};
use crate::codec::{accounts as records, issuers, keys};
use crate::command::{Command, Principal, Span};
use crate::draft::Stop;
use crate::outcome::{AccessError, Fault, Rejection};
use crate::store::{Read, visit_prefix};
use crate::view::View;
use crate::{holds, stamp, versions};

/// The inner result says whether something is allowed.
pub type Verdict = Result<Result<(), Rejection>, Fault>;

impl<R: Read> View<R> {
    /// API tokens and JWTs end by this time, in ms since 1970. The stamp of the last batch may be much older, or wrong.
    #[must_use]
    pub fn at_time(mut self, now_ms: i64) -> Self {
        self.head.stamp_ms = stamp::next(self.head.stamp_ms, now_ms);
        self
    }

    /// The same state with access control enabled. Its checks say what `auth enable` would refuse.
    #[must_use]
    pub fn as_if_enabled(mut self) -> Self {
        self.head.auth.enabled = true;
        self
    }

    /// Whether a principal may read all keys of a span, or watch them. The current rights count, also for past
    /// revisions.
    pub fn may_read(&self, who: &Principal, span: &Span) -> Verdict {
        self.check(who, |check| check.keys(Access::Read, span))
    }

    /// Whether a node is above a grant of a principal, who may not create it. It counts as existing for that principal.
    pub fn is_on_the_way(&self, who: &Principal, path: &Key) -> Result<bool, Fault> {
        Ok(self.head.auth.enabled && Stop::split(self.rights(who))?.is_ok_and(|rights| rights.is_on_the_way(path)))
    }

    /// Whether a principal may write any key in the subtree of a rule, so that the rule binds it.
    pub fn writes_below(&self, who: &Principal, path: &[u8]) -> Result<bool, Fault> {
        Ok(self.rights_in_force(who)?.is_none_or(|rights| rights.writes_below(path)))
    }

    /// `None`: access control is disabled.
    pub(crate) fn rights_in_force(&self, who: &Principal) -> Result<Option<Rights>, Fault> {
        self.head.auth.enabled.then(|| Ok(Stop::split(self.rights(who))?.unwrap_or_default())).transpose()
    }

    /// Whether access lists do not bind a principal: access control is enabled, and it has the role `root`.
    pub fn passes_access_lists(&self, who: &Principal) -> Result<bool, Fault> {
        Ok(self.head.auth.enabled && Stop::split(self.rights(who))?.is_ok_and(|rights| rights.everything))
    }

    /// Whether a principal has a right.
    pub fn may(&self, who: &Principal, right: &Right) -> Verdict {
        self.check(who, |check| check.right(right))
    }

    /// Whether the credentials of a principal are valid. Some requests need nothing else.
    pub fn may_ask(&self, who: &Principal) -> Verdict {
        self.check(who, |_| Ok(()))
    }

    /// Whether a role may read all keys of a span. DNS has the rights of a role, because its clients have no credentials.
    pub fn role_may_read(&self, name: &str, span: &Span) -> Verdict {
        if !self.head.auth.enabled {
            return Ok(Ok(()));
        }
        let role = match self.accounts() {
            Some(accounts) => accounts.known_role(name),
            None => stored_role(&self.read, name)?.map(|role| Arc::new(KnownRole::new(name, role))),
        };
        let rights = Rights { roles: Vec::from_iter(role), ..Rights::default() }.at_version(self.head.state_version);
        if rights.allow(Access::Read, span) {
            return Ok(Ok(()));
        }
        let right = Right::Keys { span: span.clone(), access: Access::Read };
        Ok(Err(AccessError::Denied(format!("the role {name} may not {right}")).into()))
    }

    /// Whether a principal may renew a lease.
    pub fn may_renew(&self, who: &Principal, lease: LeaseId) -> Verdict {
        self.check(who, |check| check.lease(lease, Access::Write))
    }

    /// Whether a principal may see a lease and the names of its keys.
    pub fn may_see_lease(&self, who: &Principal, lease: LeaseId) -> Verdict {
        self.check(who, |check| check.lease(lease, Access::Read))
    }

    /// Whether a principal may see each lease.
    pub fn may_see_all_leases(&self, who: &Principal) -> Verdict {
        self.check(who, |check| {
            let leases = if check.rights.everything { Vec::new() } else { self.leases(None, usize::MAX)? };
            leases.iter().try_for_each(|(lease, _)| check.lease(*lease, Access::Read))
        })
    }

    /// Whether a principal has the role with this name.
    pub fn has_role(&self, who: &Principal, name: &str) -> Result<bool, Fault> {
        Ok(match who {
            Principal::User { name: user, .. } => self.user(user)?.is_some_and(|user| user.roles.contains(name)),
            Principal::ApiToken(id) => self.api_token(*id)?.is_some_and(|token| token.role == name),
            Principal::Nobody | Principal::Cluster => false,
        })
    }

    /// Whether a list of leases shows this one to a principal. No right on keys protects a lease without keys, so only
    /// its random id does. The record of a session is no such key.
    pub fn lists_lease(&self, who: &Principal, lease: LeaseId) -> Result<bool, Fault> {
        let (prefix, mut has_keys) = (keys::attached(lease, b""), false);
        if self.head.auth.enabled {
            visit_prefix(&self.read, &prefix, &prefix, |stored, _| {
                has_keys = self.head.state_version < versions::HOLDS || !holds::is_session(&stored[prefix.len()..]);
                Ok(!has_keys)
            })?;
        }
        let verdict = if has_keys { self.may_see_lease(who, lease)? } else { self.may_change_accounts(who)? };
        Ok(verdict.is_ok())
    }

    /// Like [`Self::may_run`], but without the keys of leases. So it is quick enough for each write, before the log.
    pub fn may_send(&self, who: &Principal, command: &Command) -> Verdict {
        self.check(who, |check| Check::<R> { store: None, who, rights: check.rights }.command(command))
    }

    /// Whether apply would allow a command now. Use this for transactions that only read, because they bypass the log.
    pub fn may_run(&self, who: &Principal, command: &Command) -> Verdict {
        self.check(who, |check| check.command(command))
    }

    /// Whether a principal may change all users, roles and API tokens. All these changes need the same right.
    pub fn may_change_accounts(&self, who: &Principal) -> Verdict {
        self.may_run(who, &Command::Accounts(AccountChange::Disable))
    }

    fn check(&self, who: &Principal, check: impl FnOnce(&Check<'_, R>) -> Result<(), Stop>) -> Verdict {
        if !self.head.auth.enabled {
            return Ok(Ok(()));
        }
        let checked =
            self.rights(who).and_then(|rights| check(&Check { store: Some(&self.read), who, rights: &rights }));
        Stop::split(checked)
    }

    fn rights(&self, who: &Principal) -> Result<Rights, Stop> {
        let (who, now_ms) = (self.renewed(who)?, self.head.stamp_ms);
        let rights = match self.accounts() {
            Some(accounts) => accounts.rights(&who, now_ms)?,
            None => Accounts::of(&self.read, &who)?.rights(&who, now_ms)?,
        };
        Ok(rights.at_version(self.head.state_version))
    }

    /// The principal of an open stream as it is now, for the next command of the stream. Its user may have other roles
    /// since. It is rejected if its user has got another password, or is another user of the same name: then its
    /// credentials are void.
    pub fn current(&self, who: &Principal) -> Result<Result<Principal, Rejection>, Fault> {
        Stop::split(self.renewed(who))
    }

    fn renewed(&self, who: &Principal) -> Result<Principal, Stop> {
        let Principal::User { name, auth_revision, jwt } = who else { return Ok(who.clone()) };
        let password_changed = match self.accounts() {
            Some(accounts) => accounts.user(name).map(|user| user.password_changed),
            None => self.user(name)?.map(|user| user.password_changed),
        };
        if jwt.is_none() && password_changed.is_some_and(|changed| *auth_revision < changed) {
            return Err(AccessError::OldRevision.into());
        }
        let auth_revision = self.head.auth.revision.max(*auth_revision);
        Ok(Principal::User { name: name.clone(), auth_revision, jwt: jwt.clone() })
    }

    /// Explains whether a principal has a right, such as "can alice write /config/db". To ask about a user who has not
    /// logged in, use the highest auth revision. While access control is disabled, the reason says what will hold later.
    pub fn explain(&self, who: &Principal, right: &Right) -> Result<Decision, Fault> {
        let decision = Stop::split(self.rights(who))?.map(|rights| rights.explain(who, right));
        let decision = decision.unwrap_or_else(|refused| Decision { allowed: false, reason: refused.to_string() });
        if self.head.auth.enabled {
            return Ok(decision);
        }
        let mut reason = "access control is disabled".to_owned();
        if *who != Principal::Nobody {
            let later = if decision.allowed { "yes" } else { "no" };
            reason = format!("{reason}; once it is enabled: {later}, {}", decision.reason);
        }
        Ok(Decision { allowed: true, reason })
    }

    pub fn user(&self, name: &str) -> Result<Option<User>, Fault> {
        stored_user(&self.read, name)
    }

    /// All users in order of their names.
    pub fn users(&self) -> Result<Vec<(String, User)>, Fault> {
        self.all(keys::table::USER, |key, value| Ok((keys::split_name(key)?.to_owned(), records::read_user(value)?)))
    }

    pub fn role(&self, name: &str) -> Result<Option<Role>, Fault> {
        stored_role(&self.read, name)
    }

    /// All roles in order of their names.
    pub fn roles(&self) -> Result<Vec<(String, Role)>, Fault> {
        self.all(keys::table::ROLE, |key, value| Ok((keys::split_name(key)?.to_owned(), records::read_role(value)?)))
    }

    pub fn api_token(&self, id: ApiTokenId) -> Result<Option<ApiToken>, Fault> {
        stored_api_token(&self.read, id)
    }

    /// All API tokens in order of their ids.
    pub fn api_tokens(&self) -> Result<Vec<(ApiTokenId, ApiToken)>, Fault> {
        self.all(keys::table::API_TOKEN, |key, value| {
            Ok((keys::split_api_token(key)?, records::read_api_token(value)?))
        })
    }

    /// All issuers of JWTs in order of their names.
    pub fn issuers(&self) -> Result<Vec<(String, Issuer)>, Fault> {
        self.all(keys::table::ISSUER, |key, value| {
            Ok((keys::split_name(key)?.to_owned(), issuers::read_issuer(value)?))
        })
    }

    /// The bindings of all issuers in order of their ids.
    pub fn bindings(&self) -> Result<Vec<(u64, Binding)>, Fault> {
        self.all(keys::table::BINDING, |key, value| Ok((keys::split_binding(key)?, issuers::read_binding(value)?)))
    }

    /// The public keys of sessions, by the member that signs them.
    pub fn session_keys(&self) -> Result<Vec<(MemberId, Bytes)>, Fault> {
        self.all(keys::table::SESSION_KEY, |key, value| {
            Ok((keys::split_session_key(key)?, Bytes::copy_from_slice(records::read_session_key(value)?)))
        })
    }

    /// `None`: no member has needed one yet.
    pub fn secret(&self) -> Result<Option<ClusterSecret>, Fault> {
        Ok(self.read.get(keys::SECRET)?.map(|stored| records::read_secret(&stored)).transpose()?)
    }

    fn all<T>(&self, table: u8, read: impl Fn(&[u8], &[u8]) -> Result<T, Fault>) -> Result<Vec<T>, Fault> {
        let mut found = Vec::new();
        visit_prefix(&self.read, &[table], &[table], |key, value| {
            found.push(read(key, value)?);
            Ok(true)
        })?;
        Ok(found)
    }
}
