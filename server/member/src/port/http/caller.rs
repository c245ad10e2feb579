//! The first steps of each request at a door with plain HTTP routes: the rules for web pages, its sender, and its body.
//!
//! Invariants:
//! - Only the first request of a connection with a password logs in. The others use its session.

use std::convert::identity;
use std::io;
use std::sync::Arc;

use bytes::Bytes;
use http::header::{self, HeaderValue};
use http::request::Parts;
use http::{Request, Response};
use http_body::Body as _;
use hyper::body::Incoming;
use parking_lot::Mutex;
use quorate_base::config::HttpAccess;
use quorate_base::error::RequestError;
use quorate_state::outcome::Rejection;
use tonic::Code;
use tonic::body::Body;

use super::{
    BodyError, BodyReader, Exchange, PendingResponse, WebRefusal, WebRules, basic_credentials, bearer_token, serve_http,
};
use crate::access::LoginError;
use crate::{Accepted, Call, Connection, KnownMethod, Login};

/// The error type of a door.
pub trait HttpRefusal: From<RequestError> {
    fn of_login(error: LoginError) -> Self;

    /// Records this error as the result of the call.
    fn end(&self, call: &Call);
}

/// The client of one connection.
pub struct HttpCaller {
    pub connection: Connection,
    has_tls: bool,
    login_method: KnownMethod,
    /// The last header with a right password, and the session for it.
    login: Mutex<Option<(HeaderValue, Arc<str>)>>,
}

impl HttpCaller {
    /// The metrics and the audit log show logins as calls of `login_method`.
    pub fn new(connection: Connection, has_tls: bool, login_method: KnownMethod) -> Self {
        Self { connection, has_tls, login_method, login: Mutex::default() }
    }

    pub fn check_web_rules(&self, access: &HttpAccess, head: &Parts) -> Result<(), WebRefusal> {
        let rules = WebRules { access, connection: &self.connection, has_tls: self.has_tls };
        rules.check_origin(head, head.headers.get(header::ORIGIN))?;
        rules.check_host(head)
    }

    /// Begins a call with `token`, or else with the token or the password in the header `Authorization`.
    pub async fn call<E: HttpRefusal>(
        &self,
        method: &KnownMethod,
        token: Option<&str>,
        head: &Parts,
    ) -> Result<Call, E> {
        let authorization = head.headers.get(header::AUTHORIZATION).filter(|value| !value.is_empty());
        let (None, Some(authorization)) = (token, authorization) else {
            return Ok(self.begin(method, token, head).await?);
        };
        let is_checked = self.connection.member().has_access_control() && method.method().login == Login::Needed;
        if is_checked && authorization.as_bytes().get(..6).is_some_and(|scheme| scheme.eq_ignore_ascii_case(b"basic "))
        {
            // Boxed, so that the futures of all other requests do not grow.
            return Box::pin(self.call_with_password(method, head, authorization)).await;
        }
        Ok(self.begin(method, Some(bearer_token(authorization)), head).await?)
    }

    /// Begins a call, and ignores the header `Authorization`.
    pub async fn begin(&self, method: &KnownMethod, token: Option<&str>, head: &Parts) -> Result<Call, RequestError> {
        let traceparent = head.headers.get("traceparent").map(HeaderValue::as_bytes);
        self.connection.call(method, token, traceparent).await.map_err(|refused| refused.error)
    }

    async fn call_with_password<E: HttpRefusal>(
        &self,
        method: &KnownMethod,
        head: &Parts,
        header: &HeaderValue,
    ) -> Result<Call, E> {
        let known = self.login.lock().clone().filter(|(known, _)| known == header);
        if let Some((_, session)) = known {
            match self.begin(method, Some(&session), head).await {
                // The session has ended. The password may still be right.
                Err(RequestError::Rejected(Rejection::Access(_))) => *self.login.lock() = None,
                begun => return Ok(begun?),
            }
        }
        let session = self.log_in::<E>(head, header).await?;
        *self.login.lock() = session.clone().map(|session| (header.clone(), session));
        Ok(self.begin(method, session.as_deref(), head).await?)
    }

    /// `None`: access control has been disabled.
    async fn log_in<E: HttpRefusal>(&self, head: &Parts, header: &HeaderValue) -> Result<Option<Arc<str>>, E> {
        let call = self.begin(&self.login_method, None, head).await?;
        let login = basic_credentials(header, &self.connection).unwrap_or_default();
        let session = match call.log_in(&login.name, &login.password).await {
            Ok(session) => Ok(Some(session.into())),
            Err(LoginError::Disabled) => Ok(None),
            Err(error) => Err(E::of_login(error)),
        };
        match &session {
            Ok(_) => call.end(Code::Ok, ""),
            Err(error) => error.end(&call),
        }
        session
    }
}

/// The whole body. Its bytes count for the limits of the call.
pub async fn read_body<E: From<BodyError>>(call: &Call, body: Body, bytes_max: usize) -> Result<Bytes, E> {
    let Some(meter) = call.meter().filter(|_| !body.is_end_stream()) else { return Ok(Bytes::new()) };
    BodyReader::new(body, bytes_max, Arc::clone(meter)).bytes().await
}

/// Serves a connection whose responses are no streams.
pub async fn serve_requests<F: Future<Output = Response<Body>> + Send + 'static>(
    accepted: Accepted,
    answer: impl Fn(Request<Incoming>) -> F + Send + 'static,
) -> io::Result<()> {
    let port = accepted.port.clone();
    let answer = move |request: Request<Incoming>, exchange: Option<Exchange>| -> PendingResponse {
        port.stays();
        Box::pin(futures::FutureExt::map(answer(request), move |response| {
            drop(exchange);
            Ok(response)
        }))
    };
    serve_http(accepted, identity, answer).await
}
