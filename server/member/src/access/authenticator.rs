//! Finds out who sends a request, and logs users in.
//!
//! Invariants:
//! - The answers come from this member's store, which may lag behind. Credentials are refused only after a read barrier:
//!   the user may have logged in at another member a moment ago.
//! - A change of accounts makes all remembered answers void.
//! - The use of a session prolongs it only at this member, and only until the member restarts, as in etcd.

mod jwts;
mod while_disabled;

use std::convert::Infallible;
use std::sync::atomic::{AtomicI64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD_NO_PAD as BASE64;
use bytes::Bytes;
use parking_lot::Mutex;
use quorate_base::error::{ConsensusError, RequestError};
use quorate_base::runtime::due;
use quorate_base::runtime::tasks::Tasks;
use quorate_consensus::Consensus;
use quorate_consensus::store::rocks::RocksStore;
use quorate_state::accounts::{AccountChange, AuthStatus, SecretHash};
use quorate_state::command::{Command, Envelope, Principal};
use quorate_state::outcome::{AccessError, Fault, Rejection};
use quorate_state::store::{Pinned, Read};
use quorate_state::view::{ReadError, View};
use ring::digest::{SHA256, digest};
use tokio::sync::OnceCell;
use tokio::time::{Instant, sleep};

use super::api_tokens;
use super::jwt::{self, TrustedIssuers};
use super::passwords::{HashCaller, Passwords};
use super::recent::Recent;
use super::refused_callers::RefusedCallers;
use super::sessions::{PROLONGED_PREFIX, Session, SessionKey, SignedSession};
use crate::Call;

/// The number of remembered answers for tokens, and for certificates. A member has at most 10 000 connections.
const REMEMBERED_MAX: usize = 20_000;
/// Credentials are checked again after this time, because a session ends when the member that signed it is removed.
const REMEMBERED_MS: i64 = 60_000;
/// How long a session is valid at a member without a configuration.
const SESSION_TTL_DEFAULT: Duration = Duration::from_hours(24);
/// Pause between two attempts to store the public key.
const ANNOUNCE_PAUSE: Duration = Duration::from_secs(2);

/// Authenticates the clients of one member.
pub struct Authenticator {
    consensus: Arc<Consensus>,
    tasks: Tasks,
    passwords: Passwords,
    /// Signs the sessions of this member.
    key: OnceLock<SessionKey>,
    session_ttl: OnceLock<Duration>,
    /// Set once the cluster knows the public key.
    announced: OnceCell<()>,
    tokens: Mutex<Recent<String, Arc<Remembered>>>,
    /// Sessions that their use prolongs. They end if they are forgotten, so other tokens do not displace them.
    prolonged: Mutex<Recent<String, Arc<Remembered>>>,
    certificates: Mutex<Recent<String, Arc<Remembered>>>,
    /// By the SHA-256 of each JWT, which may have 8 KiB itself.
    jwts: Mutex<Recent<String, Arc<Remembered>>>,
    /// With their auth revision.
    issuers: Mutex<(u64, Arc<TrustedIssuers>)>,
    would_refuse: Mutex<RefusedCallers>,
}

/// What a request presents. There is no `Debug`, because a token is a secret.
#[derive(Clone, Copy)]
pub enum Credentials<'r> {
    /// A session, an API token or a JWT.
    Token(&'r str),
    /// The user that the certificate of the connection names.
    Certificate(&'r str),
}

/// An answer that is valid at one state of access control.
struct Remembered {
    /// `None`: a certificate without a user, while access control is disabled.
    who: Option<Principal>,
    auth: AuthStatus,
    /// In ms since 1970.
    ends_ms: i64,
    /// The last use, in ms since 1970.
    used_ms: AtomicI64,
}

/// Why a user cannot log in.
#[derive(Debug, thiserror::Error)]
pub enum LoginError {
    #[error("access control is disabled, so no login is needed")]
    Disabled,
    /// Also if there is no such user, or if it has no password. Callers cannot tell these cases apart.
    #[error("the name or the password is wrong")]
    Refused,
    #[error(transparent)]
    Request(#[from] RequestError),
}

impl From<ConsensusError> for LoginError {
    fn from(error: ConsensusError) -> Self {
        Self::Request(error.into())
    }
}

impl From<ReadError> for LoginError {
    fn from(error: ReadError) -> Self {
        Self::Request(error.into())
    }
}

impl Authenticator {
    pub fn new(consensus: Arc<Consensus>, tasks: Tasks) -> Self {
        Self {
            consensus,
            passwords: Passwords::new(tasks.clone()),
            tasks,
            key: OnceLock::new(),
            session_ttl: OnceLock::new(),
            announced: OnceCell::new(),
            tokens: Mutex::new(Recent::new(REMEMBERED_MAX)),
            prolonged: Mutex::new(Recent::new(REMEMBERED_MAX)),
            certificates: Mutex::new(Recent::new(REMEMBERED_MAX)),
            jwts: Mutex::new(Recent::new(REMEMBERED_MAX)),
            issuers: Mutex::default(),
            would_refuse: Mutex::default(),
        }
    }

    /// Signs sessions with the key of the data directory, so that they survive a restart. They end after `session_ttl`.
    /// Call it before the first login.
    pub fn use_key(&self, key: SessionKey, session_ttl: Duration) {
        let _ = self.session_ttl.set(session_ttl);
        // There is a key already if somebody has logged in. It stays until the next start.
        let _ = self.key.set(key);
    }

    /// Whether access control is enabled, as far as this member has applied its log.
    pub fn is_enabled(&self) -> bool {
        self.auth().enabled
    }

    fn auth(&self) -> AuthStatus {
        self.consensus.applied_now().auth
    }

    /// Checks a name and a password. Gives the text of a session, for the metadata `authorization` or `token`.
    /// A JWT as the password needs no name, and is its own session.
    pub async fn log_in(&self, call: &Call, name: &str, password: &str) -> Result<String, LoginError> {
        let deadline = call.deadline();
        self.consensus.read_barrier(deadline).await?;
        let (auth, user) = self.read(|view| Ok((view.auth(), view.user(name)?)))?;
        if !auth.enabled {
            return Err(LoginError::Disabled);
        }
        if self.is_jwt(password) {
            let accepted = call.member().check_jwt(password).await?.ok();
            call.meter().inspect(|meter| match &accepted {
                Some(accepted) => meter.logged_in(&accepted.user),
                None => meter.refused_login(None),
            });
            return accepted.map(|_| password.trim_ascii_end().to_owned()).ok_or(LoginError::Refused);
        }
        let known = user.is_some().then_some(name);
        let stored = user.and_then(|user| user.password);
        if !self.passwords.is_right(name, stored.as_ref(), password, HashCaller::of(call)).await? {
            call.meter().inspect(|meter| meter.refused_login(known));
            return Err(LoginError::Refused);
        }
        self.announced.get_or_try_init(|| self.announce(deadline)).await?;
        let ttl_ms = self.session_ttl_ms();
        let ends_ms = self.tasks.wall_ms().saturating_add(ttl_ms);
        call.meter().inspect(|meter| meter.logged_in(name));
        Ok(self.key().sign(&Session { user: name.to_owned(), auth_revision: auth.revision, ends_ms }))
    }

    /// Hashes a new password for the store.
    pub async fn hash_password(&self, call: &Call, password: String) -> Result<SecretHash, LoginError> {
        Ok(self.passwords.hash(password, HashCaller::of(call)).await?)
    }

    /// Like [`Self::log_in`], but each use prolongs the session. etcd's clients count on that.
    pub async fn log_in_prolonged(&self, call: &Call, name: &str, password: &str) -> Result<String, LoginError> {
        let text = self.log_in(call, name, password).await?;
        let signed = SignedSession::read(&text);
        Ok(signed.map_or(text, |signed| self.key().sign_prolonged(&signed.session)))
    }

    /// Whether a user has this password now. Returns the auth revision at which it has.
    pub async fn has_password(&self, call: &Call, name: &str, password: &str) -> Result<Option<u64>, RequestError> {
        let (auth, user) = self.read(|view| Ok((view.auth(), view.user(name)?)))?;
        let Some(stored) = user.and_then(|user| user.password) else { return Ok(None) };
        Ok(self.passwords.is_right(name, Some(&stored), password, HashCaller::of(call)).await?.then_some(auth.revision))
    }

    /// The user of this name, as this member knows it.
    pub(crate) fn user(&self, name: &str) -> Option<quorate_state::accounts::User> {
        self.read(|view| view.user(name)).ok()?
    }

    pub(crate) fn role(&self, name: &str) -> Option<quorate_state::accounts::Role> {
        self.read(|view| view.role(name)).ok()?
    }

    fn session_ttl_ms(&self) -> i64 {
        i64::try_from(self.session_ttl.get().unwrap_or(&SESSION_TTL_DEFAULT).as_millis()).unwrap_or(i64::MAX)
    }

    /// The principal behind credentials. `None`: this member does not accept them, but it may lag behind.
    pub fn recognise(&self, credentials: Credentials<'_>) -> Result<Option<Principal>, ReadError> {
        let (auth, who) = self.look_up(credentials)?;
        Ok(if auth.enabled { who } else { Some(Principal::Nobody) })
    }

    /// The state of access control, and the principal behind credentials, also while it is disabled.
    fn look_up(&self, credentials: Credentials<'_>) -> Result<(AuthStatus, Option<Principal>), ReadError> {
        let hash;
        let (remembered, text, is_prolonged) = match credentials {
            Credentials::Token(text) if jwt::has_form(text) => {
                hash = BASE64.encode(digest(&SHA256, text.as_bytes()));
                (&self.jwts, hash.as_str(), false)
            }
            Credentials::Token(text) if text.starts_with(PROLONGED_PREFIX) => (&self.prolonged, text, true),
            Credentials::Token(text) => (&self.tokens, text, false),
            Credentials::Certificate(name) => (&self.certificates, name, false),
        };
        let (now_ms, auth) = (self.tasks.wall_ms(), self.auth());
        let known = remembered.lock().get(text);
        if let Some(known) = known.as_ref().filter(|known| known.auth == auth && now_ms < known.ends_ms) {
            if is_prolonged {
                known.used_ms.store(now_ms, Ordering::Relaxed);
            }
            return Ok((auth, known.who.clone()));
        }
        let (auth, found) = self.read(|view| Ok((view.auth(), self.holder(view, credentials)?)))?;
        let prolonged_until = known
            .filter(|_| is_prolonged)
            .map_or(i64::MIN, |known| known.used_ms.load(Ordering::Relaxed).saturating_add(self.session_ttl_ms()));
        let (who, ends_ms) = match found.map(|(who, ends_ms)| (who, ends_ms.max(prolonged_until))) {
            Some((who, ends_ms)) if now_ms < ends_ms => (Some(who), ends_ms),
            // Many clusters have certificates but no users. Their requests must not read the store each time.
            None if !auth.enabled && matches!(credentials, Credentials::Certificate(_)) => (None, i64::MAX),
            _ => return Ok((auth, None)),
        };
        let ends_ms = ends_ms.min(now_ms.saturating_add(REMEMBERED_MS));
        let answer = Remembered { who: who.clone(), auth, ends_ms, used_ms: AtomicI64::new(now_ms) };
        remembered.lock().insert(text.to_owned(), Arc::new(answer));
        Ok((auth, who))
    }

    /// Like [`Self::recognise`], but first waits until this member has all changes of accounts that were made before.
    pub async fn authenticate(&self, credentials: Credentials<'_>) -> Result<Principal, RequestError> {
        self.consensus.read_barrier(due::default()).await?;
        match (self.recognise(credentials)?, credentials) {
            (Some(who), _) => Ok(who),
            // Certificates also serve other purposes. Without such a user, it counts as no credentials.
            (None, Credentials::Certificate(_)) => Ok(Principal::Nobody),
            (None, Credentials::Token(_)) => Err(RequestError::Rejected(Rejection::Access(AccessError::TokenEnded))),
        }
    }

    /// The principal behind credentials in this view, and when they end, in ms since 1970. `None`: there is no such
    /// session, API token, binding or user.
    fn holder<R: Read>(&self, view: &View<R>, credentials: Credentials<'_>) -> Result<Option<(Principal, i64)>, Fault> {
        match credentials {
            Credentials::Token(text) if text.starts_with(api_tokens::PREFIX) => api_tokens::holder(text, view),
            Credentials::Token(text) if jwt::has_form(text) => Ok(self.verify_jwt(view, text)?.ok().map(|accepted| {
                let (ends_ms, jwt) = (accepted.login.ends_ms, Some(Arc::new(accepted.login)));
                (Principal::User { name: accepted.user, auth_revision: view.auth().revision, jwt }, ends_ms)
            })),
            Credentials::Token(text) => {
                let Some(signed) = SignedSession::read(text) else { return Ok(None) };
                let who = signed.holder(view, |member| self.consensus.has_member(member))?;
                Ok(who.map(|who| (who, signed.session.ends_ms)))
            }
            Credentials::Certificate(name) => {
                let who = Principal::user(name.to_owned(), view.auth().revision);
                Ok(view.user(name)?.map(|_| (who, i64::MAX)))
            }
        }
    }

    fn read<T>(&self, read: impl FnOnce(&View<Pinned<'_, RocksStore>>) -> Result<T, Fault>) -> Result<T, ReadError> {
        let opened = self.consensus.cached_store();
        let view = View::new(Pinned::now(&*opened.store, &opened.counts))?;
        Ok(read(&view)?)
    }

    fn key(&self) -> &SessionKey {
        self.key.get_or_init(SessionKey::temporary)
    }

    /// Stores the public key at the start. So a key that an operator has deleted is replaced, even
    /// if no user logs in at this member.
    pub async fn announce_key(self: Arc<Self>) -> Result<(), Infallible> {
        while let Err(error) = self.announced.get_or_try_init(|| self.announce(due::default())).await {
            tracing::debug!(%error, "the public key for sessions is not stored yet");
            sleep(ANNOUNCE_PAUSE).await;
        }
        Ok(())
    }

    /// Stores the public key of this member, unless it is stored already.
    async fn announce(&self, deadline: Instant) -> Result<(), RequestError> {
        let own = (self.consensus.id(), Bytes::copy_from_slice(self.key().public_key()));
        if self.read(|view| Ok(view.session_keys()?.contains(&own)))? {
            return Ok(());
        }
        let (member, public_key) = own;
        let command = Command::Accounts(AccountChange::SessionKey { member, public_key: Some(public_key) });
        let envelope = Envelope::new(None, Principal::Cluster, command);
        self.consensus.submit(envelope, deadline).await?.outcome.result?;
        Ok(())
    }
}
