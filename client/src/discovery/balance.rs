//! Calls to the instances of a service, with load balancing, circuit breakers, outlier ejection and retries.
//!
//! The path of a call: [`pool`] chooses an instance by zone, weight, load, breaker and ejection. [`attempts`] sends the
//! request, and decides whether another instance may be tried. [`answer`] watches the response body until its end.
//! [`verdict`] interprets each outcome. [`breaker`], [`ejection`], [`load`] and [`picker`] are pure: the caller passes
//! the time.
//!
//! Invariants:
//! - A call that an instance may have executed is repeated only if the caller said that it is idempotent.
//! - No lock is held while a call is in flight.

use std::fmt;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures::future::{BoxFuture, FutureExt as _};
use http::{Request, Response};
use tokio::time::Instant;
use tonic::Status;
use tonic::body::Body;
use tonic::transport::Channel;
use tower::Service;

use super::instance::Instance;

mod answer;
mod attempts;
mod backend;
mod breaker;
mod budget;
#[cfg(feature = "http")]
mod by_name;
mod ejection;
mod layer;
mod load;
mod picker;
mod policy;
mod pool;
mod replay;
mod verdict;

use attempts::Attempts;
pub use breaker::BreakerState;
#[cfg(feature = "http")]
pub use by_name::{HttpBody, HttpClient};
pub use layer::{Resilient, ResilientLayer};
pub use policy::BalancePolicy;
use pool::Pool;
pub(super) use pool::{Make, Pool as BalancePool};

/// The transport to one instance: any clonable service for gRPC requests, such as a tonic channel.
///
/// ```no_run
/// # async fn example(client: quorate::Client) -> quorate::Result<()> {
/// let make = |instance: &quorate::Instance| {
///     let endpoint = tonic::transport::Endpoint::from_shared(format!("http://{}", instance.authority()));
///     endpoint.map(|endpoint| endpoint.connect_lazy()).map_err(|error| error.to_string())
/// };
/// let channel: quorate::Balanced<tonic::transport::Channel> = client.service("orders").balanced(make).await?;
/// # Ok(()) }
/// ```
pub trait Transport:
    Service<
        Request<Body>,
        Response = Response<Body>,
        Error: Into<Box<dyn std::error::Error + Send + Sync>> + Send,
        Future: Send + 'static,
    > + Clone
    + Send
    + Sync
    + 'static
{
}

impl<S> Transport for S where
    S: Service<
            Request<Body>,
            Response = Response<Body>,
            Error: Into<Box<dyn std::error::Error + Send + Sync>> + Send,
            Future: Send + 'static,
        > + Clone
        + Send
        + Sync
        + 'static
{
}

/// Marks a request as idempotent, so that it may be repeated. Insert it into the extensions of a tonic request.
///
/// ```no_run
/// let mut request = tonic::Request::new(());
/// request.extensions_mut().insert(quorate::Idempotent);
/// ```
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Idempotent;

/// A tonic channel to all live instances of a service; made by [`Service::channel`](crate::Service::channel).
///
/// ```no_run
/// # async fn example(client: quorate::Client) -> quorate::Result<()> {
/// let channel: quorate::ServiceChannel = client.service("orders").zone("eu-1").channel().await?;
/// // It serves any generated client, for example `OrdersClient::new(channel.clone())`.
/// for each in channel.snapshot().instances {
///     println!("{} {:?}, {} calls in flight", each.instance.id, each.breaker, each.in_flight);
/// }
/// # Ok(()) }
/// ```
pub type ServiceChannel = Balanced<Channel>;

/// Balances calls over all live instances of a service. Each instance has a transport of its own.
///
/// - **Choice**: two instances are drawn by weight, and the less loaded one is used. The load is the number of calls in
///   flight and the latency. Instances of the caller's own zone come first while one of them is healthy.
/// - **Circuit breaker**: an instance gets no calls for a growing time after a refused connection, several failures in a
///   row, or too high a rate of failures. Then one call tests it. Failures are broken or impossible connections and the
///   codes UNAVAILABLE, INTERNAL, UNKNOWN and `DEADLINE_EXCEEDED`. Other codes are answers.
/// - **Outlier ejection**: an instance that fails far more often than the others gets no calls for a time. By default, at
///   most half of the instances are ejected.
/// - **No healthy instance**: one of the others is tried.
/// - **Retries**: a request that was never sent goes to another instance. A request that may have been executed is repeated
///   only if it is idempotent ([`Balanced::idempotent`], [`Balanced::idempotent_methods`], [`Idempotent`]). This happens
///   after UNAVAILABLE or a broken connection, with back-off, within a budget, and never after the first response message.
/// - **Unreachable cluster**: the last known instances stay in use.
///
/// Calls fail with a [`tonic::Status`]. The channel has then already made all retries that are allowed: after UNAVAILABLE,
/// repeat an idempotent call later. Other codes come from the service or from the caller's deadline.
///
/// ```no_run
/// # async fn example(client: quorate::Client) -> quorate::Result<()> {
/// let channel = client.service("orders").channel().await?.idempotent_methods(|path| path.ends_with("/Get"));
/// # Ok(()) }
/// ```
pub struct Balanced<S> {
    pool: Arc<Pool<S>>,
    /// Tells from the path of a method whether its calls are idempotent.
    is_idempotent: Arc<dyn Fn(&str) -> bool + Send + Sync>,
}

impl<S> Balanced<S> {
    pub(super) fn new(pool: Pool<S>) -> Self {
        Self { pool: Arc::new(pool), is_idempotent: Arc::new(|_| false) }
    }

    /// The same channel, for calls that are all idempotent.
    #[must_use]
    pub fn idempotent(&self) -> Self {
        self.idempotent_methods(|_| true)
    }

    /// The same channel, for calls that are idempotent if `is_idempotent` returns true for their path
    /// (`/package.Service/Method`).
    ///
    /// ```no_run
    /// # fn example(channel: quorate::ServiceChannel) {
    /// let channel = channel.idempotent_methods(|path| path.rsplit('/').next().is_some_and(|m| m.starts_with("Get")));
    /// # }
    /// ```
    #[must_use]
    pub fn idempotent_methods(&self, is_idempotent: impl Fn(&str) -> bool + Send + Sync + 'static) -> Self {
        Self { pool: self.pool.clone(), is_idempotent: Arc::new(is_idempotent) }
    }

    /// The current state of all instances, for operators and metrics.
    ///
    /// ```no_run
    /// # fn example(channel: quorate::ServiceChannel) {
    /// let now = channel.snapshot();
    /// println!("{} instances, cluster reachable: {}", now.instances.len(), now.following);
    /// # }
    /// ```
    pub fn snapshot(&self) -> ChannelSnapshot {
        let now = Instant::now();
        let set = self.pool.source.as_ref().map(super::live::FollowedService::now);
        let members = self.pool.members();
        ChannelSnapshot {
            instances: members.iter().map(|member| member.backend.status(&member.instance, now)).collect(),
            protected: set.as_ref().is_some_and(|set| set.protected),
            following: set.as_ref().is_some_and(|set| set.following),
        }
    }
}

/// The instances of a [`Balanced`] and their state; made by [`Balanced::snapshot`].
#[derive(Debug, Clone, PartialEq)]
#[non_exhaustive]
pub struct ChannelSnapshot {
    /// The instances, in the order of their ids.
    pub instances: Vec<InstanceStatus>,
    /// More instances have expired at once than is plausible, so the cluster keeps them.
    pub protected: bool,
    /// The cluster answers. If not, the last known instances are used.
    pub following: bool,
}

/// The state of one instance.
///
/// ```no_run
/// # fn example(channel: quorate::ServiceChannel) {
/// let ejected = channel.snapshot().instances.iter().filter(|each| each.ejected).count();
/// # }
/// ```
#[derive(Debug, Clone, PartialEq)]
#[non_exhaustive]
pub struct InstanceStatus {
    /// The instance as it is registered.
    pub instance: Instance,
    /// The state of its circuit breaker.
    pub breaker: BreakerState,
    /// The instance gets no calls, because it failed far more often than the others.
    pub ejected: bool,
    /// The number of calls in flight.
    pub in_flight: u32,
    /// The latency that the choice of an instance uses; `None` before the first answer.
    pub latency: Option<Duration>,
}

impl<S: Transport> Service<Request<Body>> for Balanced<S> {
    type Response = Response<Body>;
    type Error = Status;
    type Future = BoxFuture<'static, Result<Response<Body>, Status>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Status>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let idempotent =
            request.extensions().get::<Idempotent>().is_some() || (self.is_idempotent)(request.uri().path());
        let pool = self.pool.clone();
        let attempts = Attempts::new(pool.clone(), request, idempotent);
        let deadline = attempts.deadline;
        async move {
            if let Some(source) = &pool.source {
                let late = |_| Status::deadline_exceeded("no instance became known in time");
                match deadline {
                    Some(deadline) => tokio::time::timeout_at(deadline, source.known()).await.map_err(late)?,
                    None => source.known().await,
                }
            }
            attempts.run().await
        }
        .boxed()
    }
}

impl<S> Clone for Balanced<S> {
    fn clone(&self) -> Self {
        Self { pool: self.pool.clone(), is_idempotent: self.is_idempotent.clone() }
    }
}

impl<S> fmt::Debug for Balanced<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut shown = f.debug_struct("Balanced");
        shown.field("service", &self.pool.service()).field("instances", &self.pool.members().len());
        shown.finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests;
