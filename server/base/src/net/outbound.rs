//! The HTTP client for servers outside the cluster: buckets, issuers of JWTs, collectors of traces, and Consul.
//! Health checks have their own, because they choose the address that they connect to.
//!
//! Invariants:
//! - A request follows no redirect, so only the named server and the proxy see its credentials.
//! - It uses the proxy of `HTTP_PROXY` or `HTTPS_PROXY`, unless `NO_PROXY` or [`is_local`] excludes its host.
//! - An answer has a bounded size, and a server may be silent for a bounded time.
//! - An error names the host and the port, but no other part of the URL, and no password of a proxy.

use std::convert::Infallible;
use std::error::Error;
use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::header::CONTENT_LENGTH;
use http::{Request, Response, StatusCode, Uri};
use http_body::Frame;
use http_body_util::{BodyExt as _, StreamBody};
use hyper_util::client::proxy::matcher::Matcher;
use reqwest::redirect::Policy;
use reqwest::{Body, Client, ClientBuilder, Proxy};
use tokio::sync::Notify;
use tokio::time::timeout;
use tokio_rustls::rustls::{self, ClientConfig, RootCertStore};

const AGENT: &str = concat!("quorate/", env!("CARGO_PKG_VERSION"));
/// A body leaves in pieces of this size, so that a slow upload shows progress. The connection buffers 16 of them.
const PIECE_BYTES: usize = 8 << 10;
/// The metadata service of Alibaba. The other clouds use link-local addresses for IPv4.
const ALIBABA_METADATA: Ipv4Addr = Ipv4Addr::new(100, 100, 100, 200);
const LOCAL_NAMES: [&str; 5] = [
    "localhost",
    "kubernetes.default",
    "kubernetes.default.svc",
    "kubernetes.default.svc.cluster.local",
    "metadata.google.internal",
];

#[derive(Debug, Clone, Copy)]
pub struct SendLimits {
    /// For the lookup, the connection and the handshake. The addresses of a name share this time equally, so a silent
    /// address leaves time for the next one.
    pub connect_within: Duration,
    /// The longest time in which no byte passes.
    pub silence_max: Duration,
    pub answer_bytes_max: usize,
}

#[derive(Debug, thiserror::Error)]
pub enum SendFailure {
    /// The request has not left.
    #[error("cannot connect to {server}: {cause}")]
    Unreachable { server: String, cause: String },
    /// The request has not passed the proxy.
    #[error(
        "cannot connect to {server} through its proxy: {cause}; check HTTPS_PROXY, HTTP_PROXY and ALL_PROXY, or add the host to NO_PROXY"
    )]
    Proxy { server: String, cause: String },
    /// The TLS handshake has failed.
    #[error("cannot connect to {server}: {cause}")]
    Untrusted { server: String, cause: rustls::Error },
    #[error("the connection to {server} has failed: {cause}")]
    Broken { server: String, cause: String },
    #[error("{server} has been silent for {} s", .time.as_secs())]
    Silent { server: String, time: Duration },
    #[error("the answer of {server} has more than {bytes_max} bytes")]
    TooLarge { server: String, bytes_max: usize },
}

/// Sends one request on a new connection. Without `tls`, no certificate is trusted.
pub async fn send(
    request: Request<Bytes>,
    tls: Option<ClientConfig>,
    limits: SendLimits,
) -> Result<Response<Bytes>, SendFailure> {
    send_with(Client::builder(), request, tls, limits).await
}

/// With `http://`, an answer may then be that of the proxy.
pub fn has_proxy(url: &Uri) -> bool {
    proxy_for(url, |name| std::env::var(name).ok()).is_ok_and(|proxy| proxy.is_some())
}

/// Tests give `builder` the addresses of their names.
async fn send_with(
    builder: ClientBuilder,
    request: Request<Bytes>,
    tls: Option<ClientConfig>,
    limits: SendLimits,
) -> Result<Response<Bytes>, SendFailure> {
    let server = server_of(request.uri());
    let proxy = proxy_for(request.uri(), |name| std::env::var(name).ok());
    let proxy = proxy.map_err(|cause| SendFailure::Proxy { server: server.clone(), cause })?;
    let has_proxy = proxy.is_some();
    let client = client(builder, proxy, tls, limits);
    let client =
        client.map_err(|error| SendFailure::Unreachable { server: server.clone(), cause: error.to_string() })?;
    let progress = Arc::new(Notify::new());
    let silence = async { while timeout(limits.silence_max, progress.notified()).await.is_ok() {} };
    let answer = tokio::select! {
        biased;
        answer = exchange(&client, request, limits, &progress) => answer,
        () = silence => return Err(SendFailure::Silent { server, time: limits.silence_max }),
    };
    match answer {
        Err(SendFailure::Unreachable { cause, .. }) if has_proxy => Err(SendFailure::Proxy { server, cause }),
        Ok(answer) if has_proxy && answer.status() == StatusCode::PROXY_AUTHENTICATION_REQUIRED => {
            Err(SendFailure::Proxy { server, cause: "it refuses the login".to_owned() })
        }
        answer => answer,
    }
}

fn client(
    builder: ClientBuilder,
    proxy: Option<Proxy>,
    tls: Option<ClientConfig>,
    limits: SendLimits,
) -> Result<Client, Box<dyn Error>> {
    let builder = proxy.into_iter().fold(builder.no_proxy(), ClientBuilder::proxy);
    let builder = builder.tls_backend_preconfigured(tls.map_or_else(trusting_nobody, Ok)?);
    Ok(builder.redirect(Policy::none()).user_agent(AGENT).connect_timeout(limits.connect_within).build()?)
}

/// The library would skip a wrong variable without a word, or take a part of the password for the proxy.
fn proxy_for(url: &Uri, variable: impl Fn(&str) -> Option<String>) -> Result<Option<Proxy>, String> {
    let read = |name: &'static str| {
        let mut values = [name, &name.to_lowercase()].map(&variable).into_iter().flatten();
        Some((name, values.find(|value| !value.trim().is_empty())?))
    };
    let (own, default_port) = if url.scheme_str() == Some("https") { ("HTTPS_PROXY", 443) } else { ("HTTP_PROXY", 80) };
    let Some((name, value)) = read(own).or_else(|| read("ALL_PROXY")) else { return Ok(None) };
    let (_, excluded) = read("NO_PROXY").unwrap_or_default();
    let port = format!(":{}", url.port_u16().unwrap_or(default_port));
    let hosts: Vec<&str> = excluded.split([',', ' ']).map(|host| host.strip_suffix(&port).unwrap_or(host)).collect();
    // Only the exclusions of this matcher count, so that a wrong proxy stops no direct request.
    let is_excluded = Matcher::builder().all("proxy").no(hosts.join(",")).build_lossy().intercept(url).is_none();
    if is_excluded || is_local(url.host().unwrap_or_default(), variable("KUBERNETES_SERVICE_HOST").as_deref()) {
        return Ok(None);
    }
    let (scheme, authority) = value.trim().split_once("://").unwrap_or(("http", value.trim()));
    if !["http", "https"].contains(&&*scheme.to_lowercase()) {
        return Err(format!("{name} is not an HTTP proxy, and SOCKS is not supported"));
    }
    let proxy =
        Proxy::all(value.trim()).ok().filter(|_| !authority.trim_end_matches('/').contains(['#', '?', '/', ' ']));
    proxy.map(Some).ok_or_else(|| {
        format!("{name} is not like http://user:password@host:3128; write the signs of a password as %23 and so on")
    })
}

fn trusting_nobody() -> Result<ClientConfig, rustls::Error> {
    let builder = ClientConfig::builder_with_provider(Arc::new(rustls::crypto::ring::default_provider()));
    let builder = builder.with_safe_default_protocol_versions()?;
    Ok(builder.with_root_certificates(RootCertStore::empty()).with_no_client_auth())
}

/// Whether the host is this machine, the API server of its pod, or the metadata service of its cloud. A proxy would reach
/// another server there, and could read the keys that a metadata service sends.
fn is_local(host: &str, api_server: Option<&str>) -> bool {
    let host = host.trim_matches(['[', ']']).trim_end_matches('.').to_ascii_lowercase();
    if api_server.is_some_and(|api_server| api_server.eq_ignore_ascii_case(&host)) {
        return true;
    }
    match host.parse::<IpAddr>().map(|address| address.to_canonical()) {
        Ok(address) if address.is_loopback() || address.is_unspecified() => true,
        Ok(IpAddr::V4(address)) => address.is_link_local() || address == ALIBABA_METADATA,
        Ok(IpAddr::V6(address)) => {
            let is_of_amazon_or_google = matches!(address.segments(), [0xfd00, 0xec2, ..] | [0xfd20, 0xce, ..]);
            address.is_unicast_link_local() || is_of_amazon_or_google
        }
        Err(_) => LOCAL_NAMES.contains(&host.as_str()) || host.ends_with(".localhost"),
    }
}

async fn exchange(
    client: &Client,
    request: Request<Bytes>,
    limits: SendLimits,
    progress: &Arc<Notify>,
) -> Result<Response<Bytes>, SendFailure> {
    let (head, body) = request.into_parts();
    let failed = |error| failure(&error, server_of(&head.uri), limits);
    let mut request = client.request(head.method.clone(), head.uri.to_string()).headers(head.headers);
    if !head.method.is_safe() {
        // S3 refuses a POST without a length, even an empty one.
        request = request.header(CONTENT_LENGTH, body.len()).body(in_pieces(body, Arc::clone(progress)));
    }
    let (answer, mut body) = Response::from(request.send().await.map_err(failed)?).into_parts();
    progress.notify_one();

    let mut bytes = Vec::new();
    while let Some(frame) = body.frame().await {
        progress.notify_one();
        let piece = frame.map_err(failed)?.into_data().unwrap_or_default();
        if bytes.len() + piece.len() > limits.answer_bytes_max {
            return Err(SendFailure::TooLarge { server: server_of(&head.uri), bytes_max: limits.answer_bytes_max });
        }
        bytes.extend_from_slice(&piece);
    }
    Ok(Response::from_parts(answer, bytes.into()))
}

fn in_pieces(mut body: Bytes, progress: Arc<Notify>) -> Body {
    let pieces = std::iter::from_fn(move || {
        progress.notify_one();
        let piece = body.split_to(body.len().min(PIECE_BYTES));
        (!piece.is_empty()).then_some(Ok::<_, Infallible>(Frame::data(piece)))
    });
    Body::wrap(StreamBody::new(futures::stream::iter(pieces)))
}

/// The host and the port.
fn server_of(url: &Uri) -> String {
    let authority = url.authority().map_or("", |authority| authority.as_str());
    authority.rsplit('@').next().unwrap_or_default().to_owned()
}

/// Uses only the innermost cause, because the text of the library's own error has the whole URL.
fn failure(error: &reqwest::Error, server: String, limits: SendLimits) -> SendFailure {
    let innermost = std::iter::successors(error.source(), |cause| cause_of(*cause)).last();
    let cause = innermost.map_or_else(|| "the request is not valid".to_owned(), ToString::to_string);
    if !error.is_connect() && !error.is_builder() {
        return SendFailure::Broken { server, cause };
    }
    if error.is_timeout() {
        return SendFailure::Silent { server, time: limits.connect_within };
    }
    match (error.proxy_url(), innermost.and_then(|cause| cause.downcast_ref::<rustls::Error>())) {
        (Some(proxy), _) => SendFailure::Unreachable { server, cause: format!("{proxy} fails: {cause}") },
        (None, Some(cause)) => SendFailure::Untrusted { server, cause: cause.clone() },
        (None, None) => SendFailure::Unreachable { server, cause },
    }
}

/// The `source` of an `io::Error` skips the error that it wraps.
fn cause_of<'a>(error: &'a (dyn Error + 'static)) -> Option<&'a (dyn Error + 'static)> {
    match error.downcast_ref::<io::Error>() {
        Some(error) => Some(error.get_ref()?),
        None => error.source(),
    }
}

#[cfg(test)]
mod tests;
