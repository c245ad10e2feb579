//! The layer around all services of the client port. It finds out who sends each request, and puts the
//! [`Principal`] into the request's extensions.
//!
//! Invariants:
//! - While access control is disabled, no request is refused or delayed. Valid credentials still name the sender, so that
//!   its open calls go on when access control is enabled.
//! - A request with a wrong token reaches no service, except those that work without a login.

use std::sync::Arc;
use std::task::{Context, Poll};

use futures::future::{BoxFuture, Either};
use http::{Request, Response};
use quorate_member::access::authenticator::Authenticator;
use quorate_member::access::caller::Credentials;
use quorate_state::command::Principal;
use tonic::body::Body;
use tower::{Service, ServiceExt as _};

/// These calls work with any credentials. A client with an expired session must be able to log in again, and a load
/// balancer to ask for the health of a member.
const NEED_NO_LOGIN: [&str; 8] = [
    "/quorate.v1.Auth/Login",
    "/quorate.v1.Auth/Status",
    "/quorate.v1.Admin/Status",
    "/etcdserverpb.Auth/Authenticate",
    "/etcdserverpb.Auth/AuthStatus",
    "/etcdserverpb.Maintenance/Status",
    "/grpc.health.",
    "/grpc.reflection.",
];

/// A service that learns who sends each request.
#[derive(Clone)]
pub struct Authenticated<S> {
    service: S,
    authenticator: Arc<Authenticator>,
}

impl<S> Authenticated<S> {
    pub fn new(service: S, authenticator: &Arc<Authenticator>) -> Self {
        Self { service, authenticator: Arc::clone(authenticator) }
    }

    /// The sender of a request. `None`: finding out may take longer.
    fn recognise<B>(&self, request: &Request<B>) -> Option<Principal> {
        let Some(credentials) = Credentials::of(request) else { return Some(Principal::Nobody) };
        let known = self.authenticator.recognise(credentials).ok().flatten();
        let path = request.uri().path();
        known.or_else(|| NEED_NO_LOGIN.iter().any(|open| path.starts_with(open)).then_some(Principal::Nobody))
    }
}

impl<S, B> Service<Request<B>> for Authenticated<S>
where
    S: Service<Request<B>, Response = Response<Body>> + Clone + Send + 'static,
    S::Future: Send + 'static,
    B: Send + 'static,
{
    type Response = S::Response;
    type Error = S::Error;
    type Future = Either<S::Future, BoxFuture<'static, Result<S::Response, S::Error>>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.service.poll_ready(cx)
    }

    fn call(&mut self, mut request: Request<B>) -> Self::Future {
        if !self.authenticator.is_enabled() {
            let needs_login = !NEED_NO_LOGIN.iter().any(|open| request.uri().path().starts_with(open));
            if let Some(who) = self.authenticator.sender_while_disabled(&request, needs_login) {
                request.extensions_mut().insert(who);
            }
            return Either::Left(self.service.call(request));
        }
        if let Some(who) = self.recognise(&request) {
            request.extensions_mut().insert(who);
            return Either::Left(self.service.call(request));
        }
        let (service, authenticator) = (self.service.clone(), Arc::clone(&self.authenticator));
        Either::Right(Box::pin(async move {
            let credentials = Credentials::of(&request);
            let checked = match credentials {
                Some(credentials) => authenticator.authenticate(credentials).await,
                None => Ok(Principal::Nobody),
            };
            match checked {
                Ok(who) => {
                    request.extensions_mut().insert(who);
                    service.oneshot(request).await
                }
                Err(error) => Ok(crate::refusal(request.uri().path(), error).into_http()),
            }
        }))
    }
}
