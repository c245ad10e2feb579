//! The callers' view of a service: resolve it once, watch it, keep its instances in memory, or call them.
//!
//! Invariants:
//! - The caller's own zone is a preference: if it has no instances, those of all zones are used. `only_zone` is a
//!   filter.

use std::sync::Arc;
use std::time::Duration;

use quorate_proto::v1;
use tokio::sync::oneshot;
use tonic::transport::{Channel, Endpoint};

use super::balance::{BalancePolicy, BalancePool, Balanced, Make, ServiceChannel};
use super::connect;
use super::discover::ServiceDiscover;
use super::instance::{Health, Instance};
use super::live::{FollowedService, Instances};
use super::watch::{ServiceFollower, ServiceWatch};
use crate::call::CallOptions;
use crate::client::Client;
use crate::error::{Error, Result};
use crate::tls::{Tls, TlsClient};
use crate::types::Header;

/// A service whose instances a caller needs; made by [`Client::service`]. For errors, see
/// [`ErrorKind`](crate::ErrorKind).
///
/// ```no_run
/// # async fn example(client: quorate::Client) -> quorate::Result<()> {
/// let orders = client.service("orders").tag("v2").zone("eu-1");
/// let channel = orders.channel().await?;
/// # Ok(()) }
/// ```
#[derive(Debug, Clone)]
#[must_use = "a builder does nothing until one of its methods ends it"]
pub struct Service {
    client: Client,
    name: String,
    tags: Vec<String>,
    own_zone: String,
    only_zone: String,
    worst: Health,
    policy: BalancePolicy,
    tls: Option<Result<Arc<TlsClient>>>,
    options: CallOptions,
}

impl Service {
    pub(super) fn new(client: &Client, name: String) -> Self {
        Self {
            client: client.clone(),
            name,
            tags: Vec::new(),
            own_zone: String::new(),
            only_zone: String::new(),
            worst: Health::Unspecified,
            policy: BalancePolicy::default(),
            tls: None,
            options: CallOptions::default(),
        }
    }

    /// Selects only instances with this tag. After several calls, an instance needs all the tags.
    pub fn tag(mut self, tag: impl Into<String>) -> Self {
        self.tags.push(tag.into());
        self
    }

    /// Sets the caller's own zone. Its instances are preferred while one of them is healthy.
    pub fn zone(mut self, zone: impl Into<String>) -> Self {
        self.own_zone = zone.into();
        self
    }

    /// Selects only instances of this zone.
    pub fn only_zone(mut self, zone: impl Into<String>) -> Self {
        self.only_zone = zone.into();
        self
    }

    /// Sets the worst accepted health. The default accepts passing and warning; [`Health::Maintenance`] accepts all
    /// instances.
    pub fn worst(mut self, worst: Health) -> Self {
        self.worst = worst;
        self
    }

    /// Sets how failing instances are treated and when calls are retried.
    pub fn policy(mut self, policy: BalancePolicy) -> Self {
        self.policy = policy;
        self
    }

    /// Makes the gRPC channels use TLS. The certificates of the instances need the name of the service, or
    /// [`Tls::server_name`]. These settings win over those of [`Service::channel_with`].
    pub fn tls(mut self, tls: Tls) -> Self {
        self.tls = Some(TlsClient::new(tls).map(Arc::new));
        self
    }

    /// Limits the time for the first answer of the cluster. The default is the client's deadline.
    pub fn deadline(mut self, deadline: Duration) -> Self {
        self.options.deadline = Some(deadline);
        self
    }

    /// Reads the current instances. If the caller's own zone has some, only those are returned.
    ///
    /// ```no_run
    /// # async fn example(client: quorate::Client) -> quorate::Result<()> {
    /// for instance in client.service("orders").resolve().await?.instances {
    ///     println!("{} at {}", instance.id, instance.authority());
    /// }
    /// # Ok(()) }
    /// ```
    pub async fn resolve(self) -> Result<Resolved> {
        let request = v1::ResolveRequest {
            service: self.name,
            tags: self.tags,
            zone: self.only_zone,
            worst: self.worst.wire(),
            ..Default::default()
        };
        let answer = self.client.run(request, self.options).await?;
        let mut instances: Vec<Instance> = answer.instances.into_iter().map(Instance::from).collect();
        let is_near = |instance: &Instance| !self.own_zone.is_empty() && instance.zone == self.own_zone;
        if instances.iter().any(is_near) {
            instances.retain(is_near);
        }
        Ok(Resolved { header: answer.header.into(), instances, protected: answer.protected })
    }

    /// Follows the instances: first all of them, then each change. It includes all zones, unless [`Service::only_zone`]
    /// is set.
    ///
    /// ```no_run
    /// # async fn example(client: quorate::Client) -> quorate::Result<()> {
    /// use futures::TryStreamExt as _;
    /// let mut changes = client.service("orders").watch();
    /// while let Some(change) = changes.try_next().await? {
    ///     println!("{} changed, {} gone", change.changed.len(), change.removed.len());
    /// }
    /// # Ok(()) }
    /// ```
    pub fn watch(&self) -> ServiceWatch {
        ServiceWatch::new(ServiceFollower::new(self.client.clone(), self.watch_request()))
    }

    /// Keeps the instances in memory. Returns when they were read once, or during an outage with their
    /// [copy](crate::ClientBuilder::cache_dir).
    ///
    /// ```no_run
    /// # async fn example(client: quorate::Client) -> quorate::Result<()> {
    /// let orders = client.service("orders").instances().await?;
    /// println!("{}", orders.now().instances.len());
    /// # Ok(()) }
    /// ```
    pub async fn instances(&self) -> Result<Instances> {
        Ok(Instances::new(self.loaded().await?, self.own_zone.clone(), self.policy.clone()))
    }

    /// Creates a tonic channel to all live instances, and waits until they are known; there may be none yet. The
    /// channel follows later changes itself. See [`Balanced`] for its behaviour.
    ///
    /// ```no_run
    /// # async fn example(client: quorate::Client) -> quorate::Result<()> {
    /// let channel = client.service("orders").channel().await?;
    /// // let orders = OrdersClient::new(channel);
    /// # Ok(()) }
    /// ```
    pub async fn channel(&self) -> Result<ServiceChannel> {
        Ok(self.balanced_over(self.loaded().await?, Box::new(self.make_channel(|_, endpoint| endpoint))))
    }

    /// Creates the same channel without waiting. The first calls wait until the instances are known, for at most 5 s.
    pub fn channel_lazy(&self) -> ServiceChannel {
        self.balanced_over(self.follow().0, Box::new(self.make_channel(|_, endpoint| endpoint)))
    }

    /// Creates the same channel as [`Service::channel`]. `adjust` can change the settings of each connection, such as
    /// timeouts, windows and the TLS of tonic. It may be called twice for an instance.
    ///
    /// ```no_run
    /// # async fn example(client: quorate::Client) -> quorate::Result<()> {
    /// let channel = client.service("orders").channel_with(|_, endpoint| endpoint.tcp_nodelay(true)).await?;
    /// # Ok(()) }
    /// ```
    pub async fn channel_with(
        &self,
        adjust: impl Fn(&Instance, Endpoint) -> Endpoint + Send + Sync + 'static,
    ) -> Result<ServiceChannel> {
        Ok(self.balanced_over(self.loaded().await?, Box::new(self.make_channel(adjust))))
    }

    /// Creates the same balancer over transports of your own. `make` is called once for each instance.
    ///
    /// ```no_run
    /// # async fn example(client: quorate::Client) -> quorate::Result<()> {
    /// use tonic::transport::Endpoint;
    /// let make = |instance: &quorate::Instance| {
    ///     let endpoint = Endpoint::from_shared(format!("http://{}", instance.authority()));
    ///     endpoint.map(|endpoint| endpoint.connect_lazy()).map_err(|error| error.to_string())
    /// };
    /// let balanced = client.service("orders").balanced(make).await?;
    /// # Ok(()) }
    /// ```
    pub async fn balanced<S>(
        &self,
        make: impl Fn(&Instance) -> Result<S, String> + Send + Sync + 'static,
    ) -> Result<Balanced<S>> {
        Ok(self.balanced_over(self.loaded().await?, Box::new(make)))
    }

    /// The instances as a stream of [`tower::discover::Change`], for the balancers of `tower`.
    ///
    /// ```no_run
    /// # async fn example(client: quorate::Client) {
    /// let addresses = client.service("orders").discover(|instance| instance.authority());
    /// # }
    /// ```
    pub fn discover<S>(&self, make: impl FnMut(&Instance) -> S + Send + 'static) -> ServiceDiscover<S> {
        ServiceDiscover::new(self.watch(), make)
    }

    fn follow(&self) -> (FollowedService, oneshot::Receiver<Result<()>>) {
        let within = self.options.deadline.unwrap_or(self.client.state().config.deadline);
        FollowedService::begin(&self.client, self.watch_request(), within)
    }

    async fn loaded(&self) -> Result<FollowedService> {
        self.client.state().check_usable()?;
        if let Some(Err(error)) = &self.tls {
            return Err(error.clone());
        }
        let (source, first) = self.follow();
        first.await.unwrap_or(Err(Error::Closed))?;
        Ok(source)
    }

    fn watch_request(&self) -> v1::WatchServiceRequest {
        v1::WatchServiceRequest {
            service: self.name.clone(),
            tags: self.tags.clone(),
            zone: self.only_zone.clone(),
            worst: self.worst.wire(),
            after_revision: 0,
            cluster_id: 0,
        }
    }

    fn balanced_over<S>(&self, source: FollowedService, make: Box<Make<S>>) -> Balanced<S> {
        Balanced::new(BalancePool::live(source, self.own_zone.clone(), self.policy.clone(), make))
    }

    fn make_channel(
        &self,
        adjust: impl Fn(&Instance, Endpoint) -> Endpoint + Send + Sync + 'static,
    ) -> impl Fn(&Instance) -> Result<Channel, String> + Send + Sync + 'static {
        let (runtime, connect_timeout) = (self.client.state().runtime.clone(), self.policy.connect_timeout);
        let tls = self.tls.clone();
        move |instance| {
            let _within = runtime.enter();
            connect::channel(instance, tls.clone(), connect_timeout, |endpoint| adjust(instance, endpoint))
        }
    }
}

/// The instances of a service at one revision; made by [`Service::resolve`].
///
/// ```no_run
/// # async fn example(client: quorate::Client) -> quorate::Result<()> {
/// let resolved = client.service("orders").resolve().await?;
/// if resolved.protected { println!("many instances expired at once; they are included"); }
/// # Ok(()) }
/// ```
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Resolved {
    /// The answering member, and the revision that the answer reflects.
    pub header: Header,
    /// The instances, in the order of their ids.
    pub instances: Vec<Instance>,
    /// More instances have expired at once than is plausible. They are included and marked as expired: use those that
    /// answer.
    pub protected: bool,
}
