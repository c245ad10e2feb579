//! The logins of one connection. They give it a principal, for Quorate's roles, and identities, for the ACLs of nodes.
//!
//! | login | identity | principal |
//! |---|---|---|
//! | none | `ip` | none, or the user that the setting `guests` names |
//! | client certificate | `x509` | the user that it names, as at the client port |
//! | `auth` with the scheme `digest` | `digest` | the user with this password, or the API token in the password's place |
//! | the same with a JWT as the password | `digest`, as `USER:jwt` | the user of its binding |
//! | SASL | `sasl` | the same, for the name and password in `zookeeper-sasl-file` |
//!
//! Invariants:
//! - The order of `digest` logins does not matter, because clients repeat them in any order after a reconnect. Each adds its
//!   identity. The valid one with the highest [`LoginRank`] decides the principal.
//! - So a wrong password is no error yet. The first request fails if no login was valid.
//! - A login counts before the certificate, as a token does at the client port.
//! - While access control is disabled, Quorate's users refuse no login. Valid credentials still decide the principal.
//! - The principal has no end in time. Each check of a right notices a changed password, a deleted user and an ended token.
//! - A password is used once and not kept. No log line and no error has an identity.

use std::cmp::Reverse;
use std::net::SocketAddr;
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;
use quorate_base::error::RequestError;
use quorate_base::runtime::{chance, due};
use quorate_base::telemetry::requests::MethodKind;
use quorate_base::tls::subject::distinguished_name;
use quorate_member::access::{LoginError, api_tokens};
use quorate_member::{Call, Connection, KnownMethod, Login, Member, Method, RefusedCall};
use quorate_state::command::Principal;
use quorate_state::nodes::Identity;
use quorate_state::outcome::Rejection;
use ring::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};
use tokio::time::{Duration, Instant, sleep_until};
use tonic::Code;

use crate::acl::{DIGEST, IP, SASL, X509};
use crate::sasl::{Challenge, SaslFile, SaslUsers};

/// Each write carries the identities of its connection into the log, so they are few and short.
const IDENTITIES_MAX: usize = 16;
const IDENTITY_BYTES_MAX: usize = 2 << 10;
/// The name of a user may have colons. This many are tried as the end of the name, as in a login over HTTP.
const COLONS_MAX: usize = 16;
/// As in ZooKeeper, this user of SASL matches each `sasl` entry of an ACL.
const SASL_SUPER: &str = "super";

/// What the logins of all connections share.
pub(crate) struct LoginRules {
    session: KnownMethod,
    /// The same method for a client that may still log in. `auth enable --dry-run` does not list its callers.
    opening: KnownMethod,
    auth: KnownMethod,
    sasl: KnownMethod,
    sasl_file: SaslFile,
}

/// There is no `Debug`, because a `digest` identity has the hash of a password.
pub(crate) struct Logins {
    connection: Connection,
    rules: Arc<LoginRules>,
    call: Call,
    /// The login that has given the principal.
    rank: Option<LoginRank>,
    /// A `digest` login had credentials that Quorate does not know.
    has_wrong_login: bool,
    identities: Vec<Identity>,
    challenge: Option<Challenge>,
}

/// Of two valid logins, the greater one decides the principal.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum LoginRank {
    /// The first name in byte order wins.
    User(Reverse<String>),
    /// The token that lasts longest wins, so a client can add its next token to a live connection.
    Token { ends_ms: i64, id: u64 },
    /// Clients always begin with this login.
    Sasl,
}

/// The connection closes in both cases.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum LoginFailed {
    /// The client gets `AuthFailed`, which it takes as final.
    #[error("the login was refused")]
    Refused,
    /// The client gets no answer, so it tries again at another member.
    #[error("the login could not be checked")]
    Unavailable,
}

/// The result of a failed login for the metrics, and its reason for the audit log.
struct LoginFailure(Code, String);

impl LoginRules {
    pub(crate) fn new(member: &Member, sasl_users: SaslUsers) -> Self {
        let session = |login| member.register(Method { login, ..Method::new("/zookeeper/session") });
        let login = |path| {
            member.register(Method { kind: Some(MethodKind::Unary), login: Login::Ignored, ..Method::new(path) })
        };
        let (auth, sasl) = (login("/zookeeper/auth"), login("/zookeeper/sasl"));
        let sasl_file = SaslFile::new(sasl_users);
        Self { session: session(Login::Needed), opening: session(Login::Optional), auth, sasl, sasl_file }
    }
}

impl Logins {
    /// Takes the address of the client and its certificate.
    pub(crate) async fn begin(connection: Connection, rules: Arc<LoginRules>) -> Result<Self, LoginFailed> {
        let is_guest = connection.guest(&rules.session.method().path).is_some();
        let method = if is_guest || connection.member().has_access_control() { &rules.session } else { &rules.opening };
        let call = call_in_turn(&connection, method, None).await.map_err(|_| LoginFailed::Unavailable)?;
        let address = connection.address().map(|address| identity(IP, address.ip().to_string()));
        let subject = connection.certificate().and_then(distinguished_name);
        let subject = subject.filter(|subject| subject.len() <= IDENTITY_BYTES_MAX / 2).map(|id| identity(X509, id));
        let identities = address.into_iter().chain(subject).collect();
        Ok(Self { connection, rules, call, rank: None, has_wrong_login: false, identities, challenge: None })
    }

    /// The call of the session, from which its requests are made. A login may replace it.
    pub(crate) fn call(&self) -> &Call {
        &self.call
    }

    /// Whether the client must log in before any other request.
    pub(crate) fn is_needed(&self) -> bool {
        !self.has_principal() && self.connection.member().has_access_control()
    }

    /// Whether the client is in a network of guests, and may still log in as another user.
    pub(crate) fn is_guest(&self) -> bool {
        self.rank.is_none() && self.connection.guest(&self.rules.session.method().path).is_some()
    }

    /// Whether the client has sent only wrong logins, and has no certificate of a user.
    pub(crate) fn have_all_failed(&self) -> bool {
        self.has_wrong_login && (self.is_needed() || self.is_guest())
    }

    pub(crate) fn address(&self) -> Option<SocketAddr> {
        self.connection.address()
    }

    /// The identities that ACLs are compared with.
    pub(crate) fn identities(&self) -> Vec<Identity> {
        let is_super = self.identities.iter().any(|identity| identity.scheme == SASL && identity.id == SASL_SUPER);
        self.identities.iter().cloned().chain(is_super.then(|| identity(Identity::ANY_SASL, String::new()))).collect()
    }

    /// The scheme and the user of each identity.
    pub(crate) fn who_am_i(&self) -> Vec<(String, String)> {
        let shown = |Identity { scheme, id }: &Identity| {
            let user = id.split_once(':').filter(|_| scheme == DIGEST).map_or(id.as_str(), |(user, _)| user);
            (scheme.clone(), user.to_owned())
        };
        self.identities.iter().map(shown).collect()
    }

    /// The client has sent a request that is no login. If it has no principal, `auth enable --dry-run` now lists it.
    pub(crate) async fn first_request(&self) {
        if !self.has_principal() && !self.connection.member().has_access_control() {
            drop(call_in_turn(&self.connection, &self.rules.session, None).await);
        }
    }

    /// Answers the operation `auth`.
    pub(crate) async fn auth(&mut self, scheme: &str, bytes: &[u8]) -> Result<(), LoginFailed> {
        let call = call_in_turn(&self.connection, &self.rules.auth, None).await;
        let call = call.map_err(|_| LoginFailed::Unavailable)?;
        let done = match scheme {
            DIGEST if self.has_jwt(bytes) => return self.digest(&call, bytes).await,
            DIGEST => match digest_identity(bytes).and_then(|identity| self.add(identity)) {
                Ok(()) => return self.digest(&call, bytes).await,
                Err(failure) => Err(failure),
            },
            // The connection has had these identities since its start.
            IP => Ok(()),
            X509 if self.connection.certificate().is_some() => Ok(()),
            X509 => Err(LoginFailure::refused("the connection has no client certificate")),
            _ => Err(LoginFailure::refused("the scheme is unknown; use digest")),
        };
        end(&call, done)
    }

    /// Answers one round of SASL with the token for the client.
    pub(crate) async fn sasl(&mut self, token: &[u8]) -> Result<Option<Bytes>, LoginFailed> {
        let call = call_in_turn(&self.connection, &self.rules.sasl, None).await;
        let call = call.map_err(|_| LoginFailed::Unavailable)?;
        let done = match self.challenge.take() {
            _ if self.rules.sasl_file.is_missing() => {
                Err(LoginFailure::refused("SASL needs the setting zookeeper-sasl-file"))
            }
            Some(challenge) => self.sasl_response(&call, challenge, token).await,
            None if token.is_empty() => Ok(self.challenge.insert(Challenge::new()).token()),
            // Kerberos begins with a token of the client.
            None => Err(LoginFailure::refused("the mechanism of SASL is not DIGEST-MD5")),
        };
        end(&call, done.map(Some))
    }

    async fn digest(&mut self, call: &Call, bytes: &[u8]) -> Result<(), LoginFailed> {
        let text = String::from_utf8_lossy(bytes);
        let (user, rest) = text.split_once(':').unwrap_or((&text, ""));
        let mut splits = text.match_indices(':').take(COLONS_MAX).map(|(at, _)| (&text[..at], &text[at + 1..]));
        let (name, password) = splits.find(|(name, _)| self.connection.knows_user(name)).unwrap_or((user, rest));
        let password = if self.has_jwt(bytes) { text.rsplit(':').next().unwrap_or_default() } else { password };
        match end(call, self.log_in(call, name, password).await) {
            Err(LoginFailed::Refused) => {
                self.has_wrong_login = true;
                Ok(())
            }
            done => done,
        }
    }

    /// Whether a `digest` login ends with a JWT, which has no colon.
    fn has_jwt(&self, bytes: &[u8]) -> bool {
        let last = bytes.rsplit(|byte| *byte == b':').next().unwrap_or_default();
        std::str::from_utf8(last).is_ok_and(|password| self.connection.is_jwt(password))
    }

    async fn sasl_response(&mut self, call: &Call, challenge: Challenge, token: &[u8]) -> Result<Bytes, LoginFailure> {
        let users = self.rules.sasl_file.users(call.member().tasks()).await;
        match challenge.check(token, &users) {
            Ok(proof) => {
                if self.rank.is_none() {
                    self.log_in(call, proof.name, proof.password).await?;
                    self.rank = self.rank.is_some().then_some(LoginRank::Sasl);
                }
                self.add(identity(SASL, proof.name.to_owned()))?;
                Ok(proof.answer)
            }
            Err(name) => {
                // MD5 is too quick to slow down guesses. So the client waits for its turn, as with any wrong password.
                let _ = call.log_in(&name, &BASE64.encode(chance::secret())).await;
                Err(LoginError::Refused.into())
            }
        }
    }

    fn add(&mut self, identity: Identity) -> Result<(), LoginFailure> {
        let is_new = !self.identities.contains(&identity);
        let bytes: usize = self.identities.iter().chain([&identity]).map(|identity| identity.id.len()).sum();
        if is_new && (self.identities.len() >= IDENTITIES_MAX || bytes > IDENTITY_BYTES_MAX) {
            return Err(LoginFailure::refused("a connection may have 16 identities, with 2 KiB in all"));
        }
        self.identities.extend(is_new.then_some(identity));
        Ok(())
    }

    /// Takes the principal of a name and a password, unless an earlier login outranks it.
    async fn log_in(&mut self, call: &Call, name: &str, password: &str) -> Result<(), LoginFailure> {
        let as_user = Some(LoginRank::User(Reverse(name.to_owned())));
        if !is_api_token(password) && !self.connection.is_jwt(password) && self.rank >= as_user {
            return Ok(());
        }
        let Some(token) = token_for(call, name, password).await? else { return Ok(()) };
        let session = call_in_turn(&self.connection, &self.rules.session, Some(&token)).await.map_err(|refused| {
            // The call of the login records the refusal, so this one must not.
            refused.meter.failed(Code::Cancelled, "");
            LoginFailure::from(refused.error)
        })?;
        let rank = match session.who() {
            // While access control is disabled, a wrong token is no error, and names no principal.
            Principal::Nobody => None,
            Principal::ApiToken(id) => {
                let ends_ms = session.token_end().map_or(i64::MAX, |(ends_ms, _)| ends_ms);
                Some(LoginRank::Token { ends_ms, id: id.get() })
            }
            Principal::User { name, jwt: Some(jwt), .. } => {
                // Each renewed token gives the same identity. No hash of a password is this short.
                self.add(identity(DIGEST, format!("{}:jwt", name.replace(':', "%3A"))))?;
                Some(LoginRank::Token { ends_ms: jwt.ends_ms, id: jwt.binding })
            }
            _ => as_user,
        };
        if rank > self.rank {
            (self.call, self.rank) = (session, rank);
        }
        Ok(())
    }

    fn has_principal(&self) -> bool {
        *self.call.who() != Principal::Nobody
    }
}

/// The identity of `name:password`.
fn digest_identity(bytes: &[u8]) -> Result<Identity, LoginFailure> {
    if bytes.len() > IDENTITY_BYTES_MAX {
        return Err(LoginFailure::refused("the name and the password have more than 2 KiB"));
    }
    let user = String::from_utf8_lossy(bytes.split(|byte| *byte == b':').next().unwrap_or_default());
    let hash = BASE64.encode(digest(&SHA1_FOR_LEGACY_USE_ONLY, bytes));
    Ok(identity(DIGEST, format!("{user}:{hash}")))
}

/// The token that stands for a name and a password. `None`: they are wrong, but access control is disabled.
async fn token_for(call: &Call, name: &str, password: &str) -> Result<Option<String>, LoginError> {
    if is_api_token(password) {
        return Ok(Some(password.to_owned()));
    }
    if call.member().has_access_control() {
        match call.log_in(name, password).await {
            Err(LoginError::Disabled) => {}
            done => return done.map(Some),
        }
    }
    Ok(call.log_in_while_disabled(name, password).await)
}

/// Checks the id too, because a password may begin with the same three characters.
fn is_api_token(text: &str) -> bool {
    let id = text.strip_prefix(api_tokens::PREFIX).and_then(|rest| rest.split_once('_'));
    id.is_some_and(|(id, _)| id.len() == 16 && id.bytes().all(|digit| digit.is_ascii_hexdigit()))
}

/// Begins a call, and waits while a limit refuses it. The protocol has no error that asks a client to wait.
async fn call_in_turn(connection: &Connection, method: &KnownMethod, token: Option<&str>) -> Result<Call, RefusedCall> {
    let deadline = due::default();
    loop {
        let called = connection.call(method, token, None).await;
        let Err(RefusedCall { error: RequestError::Limited(reached), .. }) = &called else { return called };
        let retry = Instant::now() + Duration::from_millis(reached.retry_after_ms);
        if retry > deadline {
            return called;
        }
        sleep_until(retry).await;
    }
}

/// Records the result of a login.
fn end<T>(call: &Call, done: Result<T, LoginFailure>) -> Result<T, LoginFailed> {
    done.inspect(|_| call.end(Code::Ok, "")).map_err(|LoginFailure(code, reason)| {
        call.end(code, &reason);
        tracing::debug!(reason, "a login has failed");
        if code == Code::Unauthenticated { LoginFailed::Refused } else { LoginFailed::Unavailable }
    })
}

fn identity(scheme: &str, id: String) -> Identity {
    Identity { scheme: scheme.to_owned(), id }
}

impl LoginFailure {
    fn refused(reason: &str) -> Self {
        Self(Code::Unauthenticated, reason.to_owned())
    }
}

impl From<RequestError> for LoginFailure {
    fn from(error: RequestError) -> Self {
        let code = match &error {
            RequestError::Rejected(Rejection::Access(_)) => Code::Unauthenticated,
            RequestError::Limited(_) => Code::ResourceExhausted,
            _ => Code::Unavailable,
        };
        Self(code, error.to_string())
    }
}

impl From<LoginError> for LoginFailure {
    fn from(error: LoginError) -> Self {
        match error {
            LoginError::Request(error) => error.into(),
            LoginError::Refused | LoginError::Disabled => Self::refused(&error.to_string()),
        }
    }
}
