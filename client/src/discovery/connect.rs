//! Opens the connections to the instances of a service, with or without TLS.
//!
//! Invariants:
//! - If the caller has asked for TLS, a connection uses it or fails.

use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures::future::{BoxFuture, FutureExt as _};
use http::Uri;
use hyper_util::client::legacy::connect::{Connected, Connection, HttpConnector};
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite};
use tonic::transport::{Channel, Endpoint};
use tower::{BoxError, Service, ServiceExt as _, service_fn};

use super::instance::Instance;
use crate::error::Result;
use crate::tls::TlsClient;
use crate::transport::{handshake, names};

/// How often a connection is probed while calls are in flight, and the longest wait for the answer.
const PROBE_EVERY: Duration = Duration::from_secs(5);
const PROBE_WITHIN: Duration = Duration::from_secs(3);

pub(super) trait Socket: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> Socket for S {}

impl Connection for Box<dyn Socket> {
    fn connected(&self) -> Connected {
        Connected::new()
    }
}

/// Gives the TLS settings for a URI; `None` for plain text.
pub(super) type TlsFor = dyn Fn(&Uri) -> Option<Result<Arc<TlsClient>>> + Send + Sync;

#[derive(Clone)]
pub(super) struct Connector {
    pub(super) tls: Arc<TlsFor>,
    /// The name in the certificate; `None` for the host of the URI.
    pub(super) name: Option<String>,
    pub(super) within: Duration,
}

impl Service<Uri> for Connector {
    type Response = TokioIo<Box<dyn Socket>>;
    type Error = BoxError;
    type Future = BoxFuture<'static, Result<Self::Response, BoxError>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), BoxError>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        let (tls, within) = ((self.tls)(&uri).transpose(), self.within);
        let name = self.name.as_deref().or(uri.host()).unwrap_or_default().to_owned();
        let mut tcp = HttpConnector::new();
        tcp.enforce_http(false);
        tcp.set_nodelay(true);
        tcp.set_connect_timeout(Some(within));
        Box::pin(async move {
            let tls = tls?;
            let stream = tcp.oneshot(uri).await?.into_inner();
            let socket: Box<dyn Socket> = match tls {
                Some(tls) => Box::new(handshake(&tls, &name, stream, within).await?),
                None => Box::new(stream),
            };
            Ok(TokioIo::new(socket))
        })
    }
}

/// Creates the channel to an instance. Must be called within a tokio runtime.
pub(super) fn channel(
    instance: &Instance,
    tls: Option<Result<Arc<TlsClient>>>,
    within: Duration,
    adjust: impl Fn(Endpoint) -> Endpoint,
) -> Result<Channel, String> {
    let endpoint = |scheme: &str| {
        let endpoint = Endpoint::from_shared(format!("{scheme}://{}", instance.authority()))
            .map_err(|error| format!("the address {:?} is malformed: {error}", instance.authority()))?;
        Ok::<_, String>(
            endpoint.tcp_nodelay(true).http2_keep_alive_interval(PROBE_EVERY).keep_alive_timeout(PROBE_WITHIN),
        )
    };
    let secure = endpoint("https")?;
    if let Some(tls) = tls {
        let name = Some(instance.service.clone());
        let connector = Connector { tls: Arc::new(move |_: &Uri| Some(tls.clone())), name, within };
        return Ok(adjust(endpoint("http")?.origin(secure.uri().clone())).connect_with_connector_lazy(connector));
    }
    // tonic uses its own TLS settings only for `https`, and refuses `https` without them.
    let secure = adjust(secure.connect_timeout(within));
    if !lacks_tls(&secure) {
        return Ok(secure.connect_lazy());
    }
    let plain = adjust(endpoint("http")?.connect_timeout(within));
    if plain.uri().scheme_str() == Some("https") {
        return Err("the endpoint is for TLS, but has no TLS settings; use `Service::tls`".to_owned());
    }
    Ok(plain.connect_lazy())
}

/// Whether an endpoint certainly has no TLS settings. tonic does not show them, so this connects it to a silent pipe in
/// memory. Only a TLS handshake waits for an answer there.
fn lacks_tls(endpoint: &Endpoint) -> bool {
    let (near, _far) = tokio::io::duplex(1 << 16);
    let mut near = Some(TokioIo::new(near));
    let pipe = service_fn(move |_: Uri| std::future::ready(near.take().ok_or("the pipe is used")));
    match tokio::task::unconstrained(endpoint.connect_with_connector(pipe)).now_or_never() {
        Some(Ok(_)) => true,
        Some(Err(error)) => names(&error, "without TLS enabled"),
        None => false,
    }
}
