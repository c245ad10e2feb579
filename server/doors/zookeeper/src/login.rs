//! The logins of one connection. They give it a principal, for Quorate's roles, and identities, for the ACLs of nodes.
//!
//! | login | identity | principal |
//! |---|---|---|
//! | none | `ip` | none, or the user that the setting `guests` names |
//! | client certificate | `x509` | the user that it names, as at the client port |
//! | `auth` with the scheme `digest` | `digest` | the user with this password, or the API token in the password's place |
//! | SASL | `sasl` | the same, for the name and password in `zookeeper-sasl-file` |
//!
//! Invariants:
//! - The first login with valid credentials decides the principal. Later ones only add identities.
//! - A login counts before the certificate, as a token does at the client port.
//! - While access control is disabled, Quorate's users refuse no login. Valid credentials still decide the principal.
//! - The principal has no end in time. Each check of a right notices a changed password, a deleted user and an ended token.
//! - A password is used once and not kept. No log line and no error has an identity.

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
use crate::sasl::{Challenge, SaslUsers};

/// Each write carries the identities of its connection into the log, so they are few and short.
const IDENTITIES_MAX: usize = 16;
const IDENTITY_BYTES_MAX: usize = 2 << 10;
/// The name of a user may have colons. This many are tried as the end of the name, as in a login over HTTP.
const COLONS_MAX: usize = 16;

/// What the logins of all connections share.
pub(crate) struct LoginRules {
    session: KnownMethod,
    /// The same method for a client that may still log in. `auth enable --dry-run` does not list its callers.
    opening: KnownMethod,
    auth: KnownMethod,
    sasl: KnownMethod,
    sasl_users: SaslUsers,
}

/// There is no `Debug`, because a `digest` identity has the hash of a password.
pub(crate) struct Logins {
    connection: Connection,
    rules: Arc<LoginRules>,
    call: Call,
    /// The principal comes from a password or a token, and stays.
    has_logged_in: bool,
    identities: Vec<Identity>,
    challenge: Option<Challenge>,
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
        Self { session: session(Login::Needed), opening: session(Login::Optional), auth, sasl, sasl_users }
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
        Ok(Self { connection, rules, call, has_logged_in: false, identities, challenge: None })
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
        !self.has_logged_in && self.connection.guest(&self.rules.session.method().path).is_some()
    }

    pub(crate) fn identities(&self) -> &[Identity] {
        &self.identities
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
            DIGEST => self.digest(&call, bytes).await,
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
            _ if self.rules.sasl_users.is_empty() => {
                Err(LoginFailure::refused("SASL needs the setting zookeeper-sasl-file"))
            }
            Some(challenge) => self.sasl_response(&call, challenge, token).await,
            None if token.is_empty() => Ok(self.challenge.insert(Challenge::new()).token()),
            // Kerberos begins with a token of the client.
            None => Err(LoginFailure::refused("the mechanism of SASL is not DIGEST-MD5")),
        };
        end(&call, done.map(Some))
    }

    async fn digest(&mut self, call: &Call, bytes: &[u8]) -> Result<(), LoginFailure> {
        if bytes.len() > IDENTITY_BYTES_MAX {
            return Err(LoginFailure::refused("the name and the password have more than 2 KiB"));
        }
        let text = String::from_utf8_lossy(bytes);
        let (user, rest) = text.split_once(':').unwrap_or((&text, ""));
        let hash = BASE64.encode(digest(&SHA1_FOR_LEGACY_USE_ONLY, bytes));
        let identity = identity(DIGEST, format!("{user}:{hash}"));
        let mut splits = text.match_indices(':').take(COLONS_MAX).map(|(at, _)| (&text[..at], &text[at + 1..]));
        let (name, password) = splits.find(|(name, _)| self.connection.knows_user(name)).unwrap_or((user, rest));
        self.log_in(call, identity, name, password).await
    }

    async fn sasl_response(&mut self, call: &Call, challenge: Challenge, token: &[u8]) -> Result<Bytes, LoginFailure> {
        let rules = Arc::clone(&self.rules);
        match challenge.check(token, &rules.sasl_users) {
            Ok(proof) => {
                self.log_in(call, identity(SASL, proof.name.to_owned()), proof.name, proof.password).await?;
                Ok(proof.answer)
            }
            Err(name) => {
                // MD5 is too quick to slow down guesses. So the client waits for its turn, as with any wrong password.
                let _ = call.log_in(&name, &BASE64.encode(chance::secret())).await;
                Err(LoginError::Refused.into())
            }
        }
    }

    /// Adds an identity. The name and the password of the first login also decide the principal.
    async fn log_in(
        &mut self,
        call: &Call,
        identity: Identity,
        name: &str,
        password: &str,
    ) -> Result<(), LoginFailure> {
        let is_new = !self.identities.contains(&identity);
        let bytes: usize = self.identities.iter().chain([&identity]).map(|identity| identity.id.len()).sum();
        if is_new && (self.identities.len() >= IDENTITIES_MAX || bytes > IDENTITY_BYTES_MAX) {
            return Err(LoginFailure::refused("a connection may have 16 identities, with 2 KiB in all"));
        }
        if !self.has_logged_in
            && let Some(token) = token_for(call, name, password).await?
        {
            let session =
                call_in_turn(&self.connection, &self.rules.session, Some(&token)).await.map_err(|refused| {
                    // The call of the login records the refusal, so this one must not.
                    refused.meter.failed(Code::Cancelled, "");
                    LoginFailure::from(refused.error)
                })?;
            // While access control is disabled, a wrong token is no error, and names no principal.
            if *session.who() != Principal::Nobody {
                (self.call, self.has_logged_in) = (session, true);
            }
        }
        self.identities.extend(is_new.then_some(identity));
        Ok(())
    }

    fn has_principal(&self) -> bool {
        *self.call.who() != Principal::Nobody
    }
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
