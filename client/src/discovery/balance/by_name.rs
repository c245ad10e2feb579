//! HTTP requests to the instances of a service, with the breakers and the retry budget of its live set.
//!
//! Invariants:
//! - Only the address of a request changes. Its scheme, its `Host` and the name in the certificate stay.
//! - A request to another host is sent once, as it is.

use std::error::Error as StdError;
use std::pin::Pin;
use std::sync::{Arc, LazyLock};
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use http::header::{CONTENT_LENGTH, HOST, TRANSFER_ENCODING};
use http::{HeaderValue, Request, Response, Uri};
use http_body::{Body as _, Frame, SizeHint};
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use hyper_util::client::legacy;
use hyper_util::rt::{TokioExecutor, TokioTimer};
use tokio::time::Instant;
use tonic::body::Body;
use tower::{BoxError, Service};

use super::Idempotent;
use super::attempts::Attempts;
use super::breaker::Failure;
use super::verdict::{self, Verdict};
use crate::call::TIMED_OUT;
use crate::discovery::connect::{Connector, TlsFor};
use crate::discovery::live::Instances;
use crate::error::{Error, Happened, Result};
use crate::tls::{Tls, TlsClient};

/// The longest wait for a connection to a host that is no service. It may be far away, and has no substitute.
const OTHER_HOST_WITHIN: Duration = Duration::from_secs(30);

type Connections = legacy::Client<Connector, Body>;

/// An HTTP/1.1 client that sends `http://orders/path` to an instance of the service `orders`. It is also a service of
/// `tower`. Clones share their connections.
///
/// Instances are chosen as by [`Instances::pick`]. After a failure to connect, any request goes to another instance.
/// After a broken connection, a [timeout](Self::timeout) or the status 502, 503 or 504, only an idempotent request does,
/// within the limits of the service's [`BalancePolicy`](crate::BalancePolicy). The extension [`Idempotent`] declares a
/// `POST` harmless. The client follows no redirects, and uses no proxy.
///
/// ```no_run
/// # async fn example(client: quorate::Client) -> quorate::Result<()> {
/// let http = quorate::HttpClient::new([client.service("orders").instances().await?]);
/// let order = http.get("http://orders/orders/7").await?.into_body().bytes().await?;
/// # Ok(()) }
/// ```
#[derive(Debug, Clone)]
pub struct HttpClient {
    services: Arc<[(Instances, Connections)]>,
    others: Connections,
    timeout: Duration,
}

impl HttpClient {
    /// Declares the services. All other names are ordinary hosts.
    pub fn new(services: impl IntoIterator<Item = Instances>) -> Self {
        let system = LazyLock::new(|| TlsClient::for_http_1(Tls::new()).map(Arc::new));
        Self::with(services, move || (*system).clone())
    }

    /// Uses these settings for `https://`, instead of the certificate authorities of this system.
    pub fn tls(self, tls: Tls) -> Result<Self> {
        let tls = Arc::new(TlsClient::for_http_1(tls)?);
        let services = self.services.iter().map(|(instances, _)| instances.clone());
        Ok(Self::with(services, move || Ok(tls.clone())).timeout(self.timeout))
    }

    /// Limits the time of each attempt until the head of its response. By default there is no limit.
    #[must_use]
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.timeout = timeout;
        self
    }

    /// Sends a `GET`.
    pub async fn get(&self, url: &str) -> Result<Response<HttpBody>> {
        let request = Request::get(url).body(Body::empty());
        self.request(request.map_err(|error| Error::invalid(format!("the URL is malformed: {error}")))?).await
    }

    /// Sends a request. Each status is a response. Without a response, [`Error::happened`] says whether an instance may
    /// have executed the request.
    pub fn request<B>(&self, request: Request<B>) -> BoxFuture<'static, Result<Response<HttpBody>>>
    where
        B: http_body::Body<Data = Bytes, Error: Into<BoxError>> + Send + 'static,
    {
        Box::pin(self.clone().route(request.map(Body::new)))
    }

    fn with(
        services: impl IntoIterator<Item = Instances>,
        tls: impl Fn() -> Result<Arc<TlsClient>> + Send + Sync + 'static,
    ) -> Self {
        let tls: Arc<TlsFor> = Arc::new(move |uri: &Uri| (uri.scheme_str() == Some("https")).then(&tls));
        let connections = |name, within| -> Connections {
            let connector = Connector { tls: tls.clone(), name, within };
            legacy::Client::builder(TokioExecutor::new()).pool_timer(TokioTimer::new()).build(connector)
        };
        let services = services.into_iter().map(|instances| {
            let own = connections(Some(instances.service().to_owned()), instances.pool.policy.connect_timeout);
            (instances, own)
        });
        Self { services: services.collect(), others: connections(None, OTHER_HOST_WITHIN), timeout: Duration::MAX }
    }

    async fn route(self, request: Request<Body>) -> Result<Response<HttpBody>> {
        let (Some("http" | "https"), Some(host)) = (request.uri().scheme_str(), request.uri().host()) else {
            return Err(Error::invalid("the URL must begin with http:// or https://, and a name"));
        };
        match self.services.iter().find(|(instances, _)| instances.service().eq_ignore_ascii_case(host)) {
            Some((instances, connections)) => self.balance(instances, connections, request).await,
            None => self.attempt(&self.others, request).await?.0,
        }
    }

    async fn balance(
        &self,
        instances: &Instances,
        connections: &Connections,
        mut request: Request<Body>,
    ) -> Result<Response<HttpBody>> {
        complete_headers(&mut request);
        let idempotent = request.method().is_idempotent() || request.extensions().get::<Idempotent>().is_some();
        let mut attempts = Attempts::new(instances.pool.clone(), request, idempotent);
        let none = "no instance is known; check that one is registered and healthy";
        let mut last = Err(Error::unreachable(instances.service(), none, Happened::No));
        while let Some(body) = attempts.replay.body() {
            let Some(ticket) = attempts.pool.pick(&attempts.tried, Instant::now()) else { break };
            let mut request = attempts.request(body);
            let address = &ticket.backend.transport.authority();
            let (outcome, verdict) = if let Some(uri) = at_address(request.uri(), address) {
                *request.uri_mut() = uri;
                self.attempt(connections, request).await?
            } else {
                let malformed = Error::unreachable(address, "the address is malformed", Happened::No);
                (Err(malformed), Verdict::NeverSent(Failure::Refused))
            };
            // A refused connection must not hide that an earlier attempt has reached an instance.
            if attempts.sent == 0 || !matches!(verdict, Verdict::NeverSent(_)) {
                last = outcome;
            }
            if !attempts.again(ticket, verdict).await {
                break;
            }
        }
        last
    }

    /// Sends a request once. The outer error is a fault of the caller's body, which says nothing about the instance.
    async fn attempt(
        &self,
        connections: &Connections,
        request: Request<Body>,
    ) -> Result<(Result<Response<HttpBody>>, Verdict)> {
        let address = host_and_port(request.uri()).to_owned();
        let error = match tokio::time::timeout(self.timeout, connections.request(request)).await {
            Ok(Ok(response)) => {
                let is_failure = matches!(response.status().as_u16(), 502..=504);
                let verdict = if is_failure { Verdict::Failed } else { Verdict::Served };
                return Ok((Ok(response.map(|body| HttpBody { body, address })), verdict));
            }
            Ok(Err(error)) => error,
            Err(_) => return Ok((Err(Error::unreachable(&address, TIMED_OUT, Happened::Unknown)), Verdict::Failed)),
        };
        let verdict = if error.is_connect() { Verdict::NeverSent(Failure::Refused) } else { verdict::of_error(&error) };
        let happened = if matches!(verdict, Verdict::NeverSent(_)) { Happened::No } else { Happened::Unknown };
        let failure = Error::unreachable(&address, describe(&error), happened);
        if causes(&error).any(<dyn StdError>::is::<tonic::Status>) { Err(failure) } else { Ok((Err(failure), verdict)) }
    }
}

impl<B> Service<Request<B>> for HttpClient
where
    B: http_body::Body<Data = Bytes, Error: Into<BoxError>> + Send + 'static,
{
    type Response = Response<HttpBody>;
    type Error = Error;
    type Future = BoxFuture<'static, Result<Response<HttpBody>>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<B>) -> Self::Future {
        self.request(request)
    }
}

/// The body of a response to an [`HttpClient`].
#[derive(Debug)]
pub struct HttpBody {
    body: Incoming,
    address: String,
}

impl HttpBody {
    /// Reads the whole body into memory.
    pub async fn bytes(self) -> Result<Bytes> {
        Ok(self.collect().await?.to_bytes())
    }
}

impl http_body::Body for HttpBody {
    type Data = Bytes;
    type Error = Error;

    fn poll_frame(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>>>> {
        let frame = Pin::new(&mut self.body).poll_frame(context);
        frame.map_err(|error| Error::unreachable(&self.address, describe(&error), Happened::Unknown))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

/// Adds the headers that hyper would derive from the original URL and body.
fn complete_headers(request: &mut Request<Body>) {
    if let Ok(host) = HeaderValue::from_str(host_and_port(request.uri())) {
        request.headers_mut().entry(HOST).or_insert(host);
    }
    if let Some(length @ 1..) = request.body().size_hint().exact()
        && !request.headers().contains_key(TRANSFER_ENCODING)
    {
        request.headers_mut().entry(CONTENT_LENGTH).or_insert(length.into());
    }
}

/// The authority without a user and a password.
fn host_and_port(uri: &Uri) -> &str {
    uri.authority().and_then(|authority| authority.as_str().rsplit('@').next()).unwrap_or_default()
}

fn at_address(uri: &Uri, address: &str) -> Option<Uri> {
    let mut parts = uri.clone().into_parts();
    parts.authority = Some(address.parse().ok()?);
    Uri::from_parts(parts).ok()
}

fn causes<'a>(error: &'a (dyn StdError + 'static)) -> impl Iterator<Item = &'a (dyn StdError + 'static)> {
    std::iter::successors(Some(error), |&error| error.source())
}

fn describe(error: &(dyn StdError + 'static)) -> String {
    causes(error).map(ToString::to_string).collect::<Vec<_>>().join(": ")
}

#[cfg(test)]
mod tests {
    use hyper_util::rt::TokioIo;
    use tower::ServiceExt as _;

    use super::*;
    use crate::BalancePolicy;
    use crate::discovery::balance::tests::instance;
    use crate::discovery::fake::{Registry, client};
    use crate::fake::{Authority, PATIENCE, Server, TlsServer, with_growing_limit};

    /// Answers with the headers `Host` and `Content-Length` of the request.
    fn echo() -> Server {
        Server::listen("127.0.0.1:0", |listener| async move {
            loop {
                let answer = hyper::service::service_fn(|request: Request<Incoming>| {
                    let shown = |name| request.headers().get(name).map_or("-", |value| value.to_str().unwrap());
                    let text = format!("{} {}", shown(HOST), shown(CONTENT_LENGTH));
                    std::future::ready(Ok::<_, Error>(Response::new(text)))
                });
                let stream = TokioIo::new(listener.accept().await.unwrap().0);
                tokio::spawn(hyper::server::conn::http1::Builder::new().serve_connection(stream, answer));
            }
        })
    }

    /// A client that tries the first address first.
    async fn client_of(addresses: &[&str]) -> HttpClient {
        let registry = Registry::new();
        let member = registry.member();
        for address in addresses {
            registry.put(instance(address, address).zone(*address).wire());
        }
        let policy = BalancePolicy { connect_timeout: PATIENCE, ..BalancePolicy::default() };
        let orders = client([&member]).service("orders").zone(addresses[0]).policy(policy);
        HttpClient::new([orders.instances().await.unwrap()])
    }

    async fn post(http: &HttpClient, url: &str) -> Result<Bytes> {
        http.clone().oneshot(Request::post(url).body("text".to_owned()).unwrap()).await?.into_body().bytes().await
    }

    #[tokio::test]
    async fn https_checks_the_name_of_the_service_and_other_hosts_pass() {
        let (plain, authority) = (echo(), Authority::new("ca"));
        for (name, expected) in [("orders", Some("orders 4")), ("127.0.0.1", None)] {
            let front = TlsServer::new(authority.issue(&[name])).forwarding("127.0.0.1:0", plain.address.clone());
            let http = client_of(&[&plain.address, &front.address]).await;
            let http = http.tls(Tls::new().ca_pem(&authority.pem)).unwrap();
            assert_eq!(post(&http, "https://orders").await.ok(), expected.map(Bytes::from));
            assert_eq!(
                post(&http, &format!("http://{}/", plain.address)).await.unwrap(),
                format!("{} 4", plain.address)
            );
        }
    }

    #[tokio::test]
    async fn only_an_idempotent_request_leaves_a_silent_instance() {
        let (silent, well) = (std::net::TcpListener::bind("127.0.0.1:0").unwrap(), echo());
        with_growing_limit(Duration::from_millis(200), async |limit| {
            let http = client_of(&[&silent.local_addr().unwrap().to_string(), &well.address]).await.timeout(limit);
            assert_eq!(post(&http, "http://orders/").await.unwrap_err().happened(), Happened::Unknown);
            http.get("http://orders/").await.is_ok()
        })
        .await;
    }
}
