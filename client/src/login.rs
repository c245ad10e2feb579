//! Logs the client in, and adds its credentials to each request.
//!
//! A client with a user logs in before its first request. The session is valid at every member, so all connections
//! share it. Once a member refuses the session, the client logs in again and repeats what was refused.
//!
//! Invariants:
//! - Concurrent requests to a member share one login.
//! - A request is sent only after its login. So a failed login leaves no write in doubt.
//! - A secret from a source is read again before each login, and after each refusal of a token.
//! - Neither `Debug` nor an error shows a password or a token.

mod sources;

use std::fmt;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::{BoxFuture, Shared};
use http::header::{AUTHORIZATION, HeaderMap, HeaderValue};
use parking_lot::Mutex;
use quorate_proto::v1;
use quorate_proto::v1::auth_client::AuthClient;
use tokio::time::Instant;
use tonic::body::Body;
use tonic::{Code, Status};
use tower::{BoxError, Service, ServiceExt as _};

use self::sources::Source;
use crate::error::{Error, Happened, Reason, Result, unsent_status};
use crate::greeting::{self, Greeting};
use crate::transport::ExplainedChannel;

/// The longest wait for a session. A member checks the passwords of many clients one after another.
const LOGIN_WITHIN: Duration = Duration::from_secs(10);
/// After a refused login, the client waits this long before the next one. A check costs the member 100 ms.
const REFUSED_PAUSE: Duration = Duration::from_secs(1);
/// A password changes in the cluster and in its source at different moments. Calls wait this long for the source.
const SOURCE_LAG_MAX: Duration = Duration::from_mins(1);
/// A refusal ends only a session that is older than this. Late refusals of the previous session arrive earlier.
const SESSION_AGE_MIN: Duration = Duration::from_millis(100);
/// Requests that need no credentials. A login needs a quorum, but the status of a member does not.
const NEED_NO_LOGIN: [&str; 2] = [greeting::STATUS, "/quorate.v1.Auth/Login"];

/// The credentials that the caller of the library has set.
#[derive(Clone, Default)]
pub(crate) enum Credentials {
    /// The client may have a certificate.
    #[default]
    None,
    User {
        name: String,
        password: String,
    },
    Token(String),
    /// The password of this user, or without a user a token.
    Read {
        user: Option<String>,
        source: Source,
    },
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::None => f.write_str("None"),
            Self::User { name, .. } | Self::Read { user: Some(name), .. } => write!(f, "User({name:?})"),
            Self::Token(_) | Self::Read { user: None, .. } => f.write_str("Token"),
        }
    }
}

/// What requests carry.
#[derive(Clone, Default)]
enum Session {
    /// The client must log in first.
    Missing,
    Token(HeaderValue),
    /// Nothing: the client has no user, or access control is disabled.
    #[default]
    NotNeeded,
}

impl Session {
    fn of(token: &str) -> Option<Self> {
        let mut value = HeaderValue::from_str(&format!("Bearer {token}")).ok()?;
        value.set_sensitive(true);
        Some(Self::Token(value))
    }

    fn add_to(self, request: &mut http::Request<Body>) {
        if let Self::Token(token) = self {
            request.headers_mut().insert(AUTHORIZATION, token);
        }
    }
}

/// The credentials of a client, and its session. All its connections share them. The default has none.
#[derive(Default)]
pub(crate) struct Login {
    /// `None`: the client never logs in.
    pub(crate) user: Option<String>,
    source: Option<Source>,
    state: Mutex<LoginState>,
}

#[derive(Default)]
struct LoginState {
    password: String,
    session: Session,
    /// When the session began.
    since: Option<Instant>,
    /// The refusal of the last login.
    refused: Option<(Instant, Status)>,
    /// The first refusal of a login since the session began.
    refused_since: Option<Instant>,
    /// The last secret that the source gave.
    last_read: String,
}

impl Login {
    pub(crate) fn new(credentials: Credentials) -> Result<Self> {
        let unreadable = || Error::invalid("the token has characters that no token has; copy it again");
        let (user, password, session) = match credentials {
            Credentials::None => (None, String::new(), Session::NotNeeded),
            Credentials::Token(token) => (None, String::new(), Session::of(&token).ok_or_else(unreadable)?),
            Credentials::User { name, password } => (Some(name), password, Session::Missing),
            Credentials::Read { user, source } => return Self::with_source(user, source),
        };
        let state = LoginState { password, session, ..LoginState::default() };
        Ok(Self { user, source: None, state: Mutex::new(state) })
    }

    fn with_source(user: Option<String>, source: Source) -> Result<Self> {
        let secret = source().map_err(|error| Error::invalid(format!("cannot read the credentials: {error}")))?;
        let mut login = Self::new(match user {
            Some(name) => Credentials::User { name, password: secret.clone() },
            None => Credentials::Token(secret.clone()),
        })?;
        (login.source, login.state.get_mut().last_read) = (Some(source), secret);
        Ok(login)
    }

    /// Takes the secret of the source, if it has changed. The old one stays while the source fails or is empty, because
    /// its file may be half written.
    fn read_again(&self) {
        let Some(Ok(secret)) = self.source.as_ref().map(|source| source()) else { return };
        let mut state = self.state.lock();
        if secret.is_empty() || secret == state.last_read {
            return;
        }
        if self.user.is_some() {
            (state.password, state.refused) = (secret.clone(), None);
        } else if let Some(session) = Session::of(&secret) {
            (state.session, state.since) = (session, Some(Instant::now()));
        }
        state.last_read = secret;
    }

    /// A handle that keeps trying was refused. A new token may have the right that the old one lacks.
    pub(crate) fn read_again_after(&self, error: &Error) {
        if self.user.is_none() && error.reason() == Some(Reason::PermissionDenied) {
            self.read_again();
        }
    }

    /// This client has changed a password. If it was its own, the old session is void.
    pub(crate) fn password_changed(&self, user: &str, password: &str) {
        if self.user.as_deref() == Some(user) {
            let mut state = self.state.lock();
            (state.password, state.session, state.refused) = (password.to_owned(), Session::Missing, None);
        }
    }

    /// Takes note of refused credentials. If newer ones may avoid the error, it becomes temporary. `were_accepted`: the
    /// member has accepted the credentials on the same stream before, so a new stream may help.
    pub(crate) fn explain(&self, error: Error, were_accepted: bool) -> Error {
        if error.reason() != Some(Reason::Unauthenticated) {
            return error;
        }
        if self.user.is_none() {
            self.read_again();
        }
        let mut state = self.state.lock();
        let logs_in = self.user.is_some() && state.refused.is_none();
        if logs_in && state.since.is_none_or(|since| since.elapsed() >= SESSION_AGE_MIN) {
            state.session = Session::Missing;
        }
        // Concurrent requests had the old token too.
        let has_new_token = self.user.is_none() && state.since.is_some_and(|since| since.elapsed() < REFUSED_PAUSE);
        let had_session = self.source.is_some() && state.since.is_some();
        let awaits_source = had_session && state.refused_since.is_some_and(|since| since.elapsed() < SOURCE_LAG_MAX);
        if logs_in || were_accepted || has_new_token || awaits_source { error.with_newer_credentials() } else { error }
    }

    /// Whether a request that was sent at this moment had older credentials than the next one will have.
    pub(crate) fn has_changed_since(&self, sent: Instant) -> bool {
        self.user.is_none() && self.state.lock().since.is_some_and(|since| since > sent)
    }

    fn session(&self) -> Session {
        self.state.lock().session.clone()
    }

    /// The request for a session. The error is the refusal of the last login, if that was a moment ago.
    fn request(&self) -> Result<v1::LoginRequest, Status> {
        self.read_again();
        let state = self.state.lock();
        match &state.refused {
            Some((at, refusal)) if at.elapsed() < REFUSED_PAUSE => Err(refusal.clone()),
            _ => Ok(v1::LoginRequest { name: self.user.clone().unwrap_or_default(), password: state.password.clone() }),
        }
    }

    fn answered(&self, answer: Result<v1::LoginResponse, Status>) -> Result<Session, Status> {
        // With an early session, open calls go on when access control is enabled.
        let token = answer.map(|answer| if answer.token.is_empty() { answer.early_token } else { answer.token });
        let session = match token {
            Ok(token) if token.is_empty() => Session::NotNeeded,
            Ok(token) => Session::of(&token).ok_or_else(|| Status::internal("the session is unreadable"))?,
            Err(status) => {
                if status.code() == Code::Unauthenticated {
                    let mut state = self.state.lock();
                    state.refused = Some((Instant::now(), status.clone()));
                    state.refused_since.get_or_insert_with(Instant::now);
                }
                return Err(unsent(status));
            }
        };
        let mut state = self.state.lock();
        (state.session, state.since, state.refused) = (session.clone(), Some(Instant::now()), None);
        state.refused_since = None;
        Ok(session)
    }
}

impl fmt::Debug for Login {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Login").field("user", &self.user).finish_non_exhaustive()
    }
}

/// Converts the error of a login into that of the request behind it, which was never sent.
fn unsent(status: Status) -> Status {
    if Error::from_status(&status, "").happened() == Happened::No {
        return status;
    }
    unsent_status(format!("the login got no answer: {}", status.message()))
}

/// The channel to a member. It greets the member first, and adds the credentials of the client to each request.
#[derive(Clone)]
pub(crate) struct MemberChannel {
    channel: ExplainedChannel,
    pub(crate) greeting: Greeting,
    login: Arc<Login>,
    /// The last login at this member.
    last_login: Arc<Mutex<Option<SharedLogin>>>,
    metadata: Option<Arc<HeaderMap>>,
}

type SharedLogin = Shared<BoxFuture<'static, Result<Session, Status>>>;

impl MemberChannel {
    pub(crate) fn new(channel: ExplainedChannel, login: &Arc<Login>) -> Self {
        let (greeting, last_login) = Default::default();
        Self { channel, greeting, login: Arc::clone(login), last_login, metadata: None }
    }

    /// The same connection, whose requests also get this metadata.
    pub(crate) fn with_metadata(&self, metadata: &Arc<HeaderMap>) -> Self {
        Self { metadata: Some(Arc::clone(metadata)), ..self.clone() }
    }

    /// The same connection, for requests that bring their own credentials.
    pub(crate) fn without_credentials(&self) -> Self {
        Self::new(self.channel.clone(), &Arc::default())
    }

    /// Joins the login in progress, or begins one.
    fn log_in(&self) -> SharedLogin {
        let mut last = self.last_login.lock();
        if let Some(running) = last.as_ref().filter(|login| login.peek().is_none()) {
            return running.clone();
        }
        last.insert(log_in(self.channel.clone(), Arc::clone(&self.login)).boxed().shared()).clone()
    }
}

async fn log_in(channel: ExplainedChannel, login: Arc<Login>) -> Result<Session, Status> {
    // Another request may have completed a login meanwhile.
    let known = login.session();
    if !matches!(known, Session::Missing) {
        return Ok(known);
    }
    let mut request = tonic::Request::new(login.request()?);
    request.set_timeout(LOGIN_WITHIN);
    let answer = tokio::time::timeout(LOGIN_WITHIN, AuthClient::new(channel).login(request)).await;
    let late = |_| Err(Status::deadline_exceeded(format!("it took longer than {} s", LOGIN_WITHIN.as_secs())));
    login.answered(answer.unwrap_or_else(late).map(tonic::Response::into_inner))
}

impl Service<http::Request<Body>> for MemberChannel {
    type Response = http::Response<Body>;
    type Error = BoxError;
    type Future = BoxFuture<'static, Result<http::Response<Body>, BoxError>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), BoxError>> {
        self.channel.poll_ready(context)
    }

    fn call(&mut self, mut request: http::Request<Body>) -> Self::Future {
        if let Some(metadata) = &self.metadata {
            request.headers_mut().extend(HeaderMap::clone(metadata));
        }
        let (session, path) = (self.login.session(), request.uri().path());
        let must_greet = self.greeting.holds_back(path);
        let must_log_in = matches!(session, Session::Missing) && !NEED_NO_LOGIN.contains(&path);
        if !must_greet && !must_log_in {
            session.add_to(&mut request);
            return self.channel.call(request);
        }
        // A clone gives up the reserved place in the channel. Otherwise waiting requests could leave none for the greeting.
        self.channel = self.channel.clone();
        let (this, timeout) = (self.clone(), request.headers().get(greeting::TIMEOUT).cloned());
        Box::pin(async move {
            if must_greet {
                this.greeting.complete(this.channel.clone(), timeout).await?;
            }
            let session = if must_log_in { this.log_in().await? } else { session };
            session.add_to(&mut request);
            this.channel.oneshot(request).await
        })
    }
}

#[cfg(test)]
mod tests;
