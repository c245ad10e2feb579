//! A circuit breaker and retries for one transport, as a `tower` layer. It is for callers with their own load
//! balancing.
//!
//! Invariants:
//! - While the breaker is open, calls fail at once with UNAVAILABLE and do not use the transport.

use std::task::{Context, Poll};

use futures::future::BoxFuture;
use http::{Request, Response};
use tonic::Status;
use tonic::body::Body;
use tower::{Layer, Service};

use super::policy::BalancePolicy;
use super::pool::Pool;
use super::{Balanced, Transport};

/// Adds a circuit breaker and retries with a budget to a transport.
///
/// ```no_run
/// # async fn example() -> Result<(), Box<dyn std::error::Error>> {
/// use tower::Layer as _;
/// let channel = tonic::transport::Endpoint::from_static("http://10.0.0.7:8080").connect_lazy();
/// let channel = quorate::ResilientLayer::default().idempotent().layer(channel);
/// # Ok(()) }
/// ```
#[derive(Debug, Clone, Default)]
pub struct ResilientLayer {
    policy: BalancePolicy,
    idempotent: bool,
}

impl ResilientLayer {
    /// Creates a layer with this policy. Its settings for ejection have no effect.
    pub fn new(policy: BalancePolicy) -> Self {
        Self { policy, idempotent: false }
    }

    /// Declares all calls idempotent, so that they may be repeated.
    #[must_use]
    pub fn idempotent(mut self) -> Self {
        self.idempotent = true;
        self
    }
}

impl<S: Transport> Layer<S> for ResilientLayer {
    type Service = Resilient<S>;

    fn layer(&self, transport: S) -> Resilient<S> {
        let balanced = Balanced::new(Pool::fixed(transport, self.policy.clone()));
        Resilient(if self.idempotent { balanced.idempotent() } else { balanced })
    }
}

/// A transport with a circuit breaker and retries; made by [`ResilientLayer`]. For errors, see [`Balanced`].
///
/// ```no_run
/// # fn example(service: quorate::Resilient<tonic::transport::Channel>) {
/// println!("{service:?}");
/// # }
/// ```
#[derive(Debug, Clone)]
pub struct Resilient<S>(Balanced<S>);

impl<S: Transport> Service<Request<Body>> for Resilient<S> {
    type Response = Response<Body>;
    type Error = Status;
    type Future = BoxFuture<'static, Result<Response<Body>, Status>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Status>> {
        self.0.poll_ready(context)
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        self.0.call(request)
    }
}
