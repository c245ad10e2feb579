//! Makes one check: connects, asks, and judges the answer.
//!
//! Invariants:
//! - A check connects to allowed addresses only, also after a redirect. Only the head of an answer decides.
//! - Members send a plain GET, and follow no redirects. Only an agent has [`HttpOptions`].
//! - All readers of the service see the outcome. So it has no text of the answer.
//! - Any answer leads to an [`Outcome`].

mod networks;
mod request;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::response::Parts;
use http::{Request, StatusCode, Uri};
use http_body_util::Full;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use quorate_base::tls::machine_trust::{client_config, unverified_config};
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout};
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_rustls::rustls::ClientConfig;
use tokio_rustls::rustls::pki_types::ServerName;
use tonic::transport::Endpoint;
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_client::HealthClient;

use crate::check::{Check, Kind};
pub use networks::CheckNetworks;
use request::CheckRequest;
pub use request::{HttpOptions, escape_url};

/// The largest head of an answer. Cookies and security policies can fill tens of KiB.
const HEAD_BYTES_MAX: usize = 256 << 10;
const HEAD_LINES_MAX: usize = 1_000;
const GRPC_BYTES_MAX: usize = 16 << 10;
/// The trusted certificates of the machine are loaded again after this time.
const TRUST_AGE_MAX: Duration = Duration::from_mins(1);
const REDIRECTS_MAX: usize = 10;

/// The beginning of the note for a service that answers that it does not serve.
const NOT_SERVING: &str = "grpc.health.v1 says";

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Outcome {
    Pass,
    Warn(String),
    /// The instance or its host has answered, or the check is not allowed.
    Fail(String),
    /// Nothing has answered. The cause may be the network of the cluster.
    Silent(String),
}

#[derive(Debug)]
pub struct ProbeFailure {
    pub reason: String,
    pub is_silence: bool,
}

impl Outcome {
    pub fn is_failure(&self) -> bool {
        matches!(self, Self::Fail(_) | Self::Silent(_))
    }
}

impl ProbeFailure {
    pub fn silence(reason: String) -> Self {
        Self { reason, is_silence: true }
    }
}

impl From<String> for ProbeFailure {
    fn from(reason: String) -> Self {
        Self { reason, is_silence: false }
    }
}

#[derive(Default)]
pub struct Prober {
    networks: CheckNetworks,
    /// Built from the machine's trusted certificates at that time.
    tls: Mutex<Option<(Instant, Arc<ClientConfig>)>>,
}

impl Prober {
    pub fn new(networks: CheckNetworks) -> Self {
        Self { networks, tls: Mutex::default() }
    }

    pub async fn probe(&self, check: &Check) -> Outcome {
        self.probe_with(check, &HttpOptions::default()).await
    }

    pub async fn probe_with(&self, check: &Check, options: &HttpOptions) -> Outcome {
        let limit = Duration::from_millis(check.timeout_ms);
        let made = async {
            if let Some(outcome) = self.networks.simulate(check).await {
                return Ok(outcome);
            }
            if check.http.is_some() {
                return self.http(CheckRequest::new(check, options)?, options.follows_redirects).await;
            }
            let (host, stream) = self.connect(check).await?;
            let outcome = match check.kind() {
                Some(Kind::Grpc { target, service }) if check.grpc_tls => {
                    let stream = self.secure(check, host, stream, Some(b"h2")).await?;
                    ask_health(stream, target, service).await
                }
                Some(Kind::Grpc { target, service }) => ask_health(stream, target, service).await,
                _ => Ok(Outcome::Pass),
            };
            outcome.map_err(ProbeFailure::from)
        };
        match timeout(limit, made).await {
            Ok(Ok(outcome)) => outcome,
            Ok(Err(failure)) if failure.is_silence => Outcome::Silent(failure.reason),
            Ok(Err(failure)) => Outcome::Fail(failure.reason),
            Err(_) => Outcome::Silent(format!("no answer within {} ms", limit.as_millis())),
        }
    }

    async fn connect(&self, check: &Check) -> Result<(String, TcpStream), ProbeFailure> {
        let (host, port) = check.address().ok_or_else(|| "there is nothing to ask".to_owned())?;
        let stream = self.networks.connect(&host, port).await?;
        Ok((host, stream))
    }

    async fn http(&self, mut request: CheckRequest, follows_redirects: bool) -> Result<Outcome, ProbeFailure> {
        for _ in 0..=REDIRECTS_MAX {
            let (host, stream) = self.connect(&request.check).await?;
            let answer = if request.has_tls() {
                send(self.secure(&request.check, host, stream, None).await?, request.build()?).await?
            } else {
                send(stream, request.build()?).await?
            };
            if !follows_redirects || !request.follow(&answer)? {
                return Ok(judge(answer.status));
            }
        }
        Err(format!("more than {REDIRECTS_MAX} redirects").into())
    }

    /// Makes the TLS handshake, with the options of the check. gRPC servers insist on their `protocol` in ALPN.
    async fn secure(
        &self,
        check: &Check,
        host: String,
        stream: TcpStream,
        protocol: Option<&[u8]>,
    ) -> Result<TlsStream<TcpStream>, String> {
        let name = if check.tls_server_name.is_empty() { host } else { check.tls_server_name.clone() };
        let name = ServerName::try_from(name).map_err(|error| error.to_string())?;
        let mut config = if check.tls_skip_verify { Arc::new(unverified_config()?) } else { self.tls().await? };
        if let Some(protocol) = protocol {
            Arc::make_mut(&mut config).alpn_protocols = vec![protocol.to_vec()];
        }
        TlsConnector::from(config).connect(name, stream).await.map_err(|error| format!("TLS: {error}"))
    }

    /// Trusts the certificates that this machine trusts.
    async fn tls(&self) -> Result<Arc<ClientConfig>, String> {
        let known = self.tls.lock().clone().filter(|(at, _)| at.elapsed() < TRUST_AGE_MAX);
        if let Some((_, tls)) = known {
            return Ok(tls);
        }
        let loaded = tokio::task::spawn_blocking(rustls_native_certs::load_native_certs).await;
        let loaded = loaded.map_err(|_| "the member is stopping")?;
        let tls = Arc::new(client_config(loaded.certs)?);
        *self.tls.lock() = Some((Instant::now(), Arc::clone(&tls)));
        Ok(tls)
    }
}

/// Asks the gRPC health service.
async fn ask_health<S>(stream: S, target: &str, service: &str) -> Result<Outcome, String>
where
    S: AsyncRead + AsyncWrite + Send + Unpin + 'static,
{
    let endpoint = Endpoint::from_shared(format!("http://{target}")).map_err(|error| error.to_string())?;
    let mut stream = Some(TokioIo::new(stream));
    // The client gets one connection, to the allowed address. It must not open another.
    let connector = tower::service_fn(move |_: Uri| {
        let stream = stream.take().ok_or_else(|| std::io::Error::from(std::io::ErrorKind::NotConnected));
        std::future::ready(stream)
    });
    let channel = endpoint.connect_with_connector(connector).await.map_err(|error| error.to_string())?;
    let mut client = HealthClient::new(channel).max_decoding_message_size(GRPC_BYTES_MAX);
    let answer = client.check(HealthCheckRequest { service: service.to_owned() }).await;
    let answer = answer.map_err(|status| format!("gRPC {:?}", status.code()))?;
    match answer.into_inner().status() {
        ServingStatus::Serving => Ok(Outcome::Pass),
        status => Err(format!("{NOT_SERVING} {}", status.as_str_name())),
    }
}

/// The head of the answer.
async fn send<S>(stream: S, request: Request<Full<Bytes>>) -> Result<Parts, String>
where
    S: AsyncRead + AsyncWrite + Unpin,
{
    let mut builder = hyper::client::conn::http1::Builder::new();
    // Consul accepts these two old forms.
    builder.allow_obsolete_multiline_headers_in_responses(true).allow_spaces_after_header_name_in_responses(true);
    let handshake =
        builder.max_buf_size(HEAD_BYTES_MAX).max_headers(HEAD_LINES_MAX).handshake(TokioIo::new(stream)).await;
    let (mut sender, connection) = handshake.map_err(|error| error.to_string())?;
    let mut answer = std::pin::pin!(async {
        Ok(sender.send_request(request).await.map_err(|error| error.to_string())?.into_parts().0)
    });
    tokio::select! {
        biased;
        answer = &mut answer => answer,
        // The connection may end after it has delivered the answer.
        _ = connection => answer.await,
    }
}

fn judge(status: StatusCode) -> Outcome {
    let reason = || format!("HTTP {status}");
    match status.as_u16() {
        200..=299 => Outcome::Pass,
        429 => Outcome::Warn(reason()),
        300..=399 => Outcome::Fail(format!("HTTP {status}; redirects are not followed")),
        _ => Outcome::Fail(reason()),
    }
}

#[cfg(test)]
mod fuzz;
#[cfg(test)]
mod tests {
    use std::net::SocketAddr;

    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpListener;
    use tokio_rustls::TlsAcceptor;
    use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};
    use tokio_rustls::rustls::{self, ServerConfig};

    use super::*;

    fn loopback() -> CheckNetworks {
        CheckNetworks::new(quorate_base::config::Networks(vec!["127.0.0.0/8".parse().unwrap()]))
    }

    fn http(url: String) -> Check {
        let mut check = Check { http: Some(url), timeout_ms: 5_000, ..Check::default() };
        check.fill_defaults();
        check
    }

    /// Reads one request and answers it with this status.
    async fn answer<S: AsyncRead + AsyncWrite + Unpin>(mut stream: S, status: &str) -> String {
        let mut request = Vec::new();
        while !request.ends_with(b"\r\n\r\n") {
            request.push(stream.read_u8().await.unwrap());
        }
        let head = format!("HTTP/1.1 {status}\r\nContent-Length: 2\r\nLocation: http://127.0.0.1:1/\r\n\r\nhi");
        stream.write_all(head.as_bytes()).await.unwrap();
        stream.shutdown().await.unwrap();
        String::from_utf8(request).unwrap()
    }

    async fn listener() -> (TcpListener, SocketAddr) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        (listener, address)
    }

    #[tokio::test]
    async fn the_status_of_an_answer_is_judged() {
        let prober = Prober::new(loopback());
        let (listener, address) = listener().await;
        let check = http(format!("http://{address}/health?deep=1"));
        for (status, expected) in [
            ("204 No Content", Outcome::Pass),
            ("429 Too Many Requests", Outcome::Warn("HTTP 429 Too Many Requests".to_owned())),
            ("500 Internal Server Error", Outcome::Fail("HTTP 500 Internal Server Error".to_owned())),
        ] {
            let served = async { answer(listener.accept().await.unwrap().0, status).await };
            let (outcome, request) = tokio::join!(prober.probe(&check), served);
            assert_eq!(outcome, expected);
            let request = request.to_ascii_lowercase();
            assert!(
                request.starts_with("get /health?deep=1 http/1.1") && request.contains(&format!("host: {address}"))
            );
        }
        let served = async { answer(listener.accept().await.unwrap().0, "302 Found").await };
        let (outcome, _) = tokio::join!(prober.probe(&check), served);
        assert!(matches!(outcome, Outcome::Fail(text) if text.contains("redirects")));
    }

    #[tokio::test]
    async fn a_check_without_an_answer_ends_after_its_timeout() {
        let prober = Prober::new(loopback());
        let (_listener, address) = listener().await;
        let check = Check { timeout_ms: 100, ..http(format!("http://{address}/")) };
        assert!(matches!(prober.probe(&check).await, Outcome::Silent(text) if text.contains("within 100 ms")));
        let nowhere = Check { tcp: Some("127.0.0.1:1".to_owned()), timeout_ms: 5_000, ..Check::default() };
        assert!(matches!(prober.probe(&nowhere).await, Outcome::Fail(text) if text.contains("127.0.0.1:1")));
    }

    /// A server with a self-signed certificate for `localhost`, which may be that of a certificate authority. It offers
    /// HTTP/2.
    async fn secure(is_ca: rcgen::IsCa) -> (TcpListener, TlsAcceptor, CertificateDer<'static>) {
        let key = rcgen::KeyPair::generate().unwrap();
        let mut wanted = rcgen::CertificateParams::new(vec!["localhost".to_owned()]).unwrap();
        wanted.is_ca = is_ca;
        let certificate = wanted.self_signed(&key).unwrap().der().clone();
        let key = PrivateKeyDer::try_from(key.serialize_der()).unwrap();
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let config = ServerConfig::builder_with_provider(provider).with_safe_default_protocol_versions().unwrap();
        let mut config = config.with_no_client_auth().with_single_cert(vec![certificate.clone()], key).unwrap();
        config.alpn_protocols = vec![b"h2".to_vec()];
        (listener().await.0, TlsAcceptor::from(Arc::new(config)), certificate)
    }

    #[tokio::test]
    async fn a_grpc_check_may_use_tls() {
        let (listener, acceptor, _) = secure(rcgen::IsCa::NoCa).await;
        let (plain, behind) = self::listener().await;
        let server = tonic::transport::Server::builder().add_service(tonic_health::server::health_reporter().1);
        tokio::spawn(server.serve_with_incoming(tonic::transport::server::TcpIncoming::from(plain)));
        let grpc = Some(listener.local_addr().unwrap().to_string());
        // Ends TLS in front of the gRPC server.
        tokio::spawn(async move {
            loop {
                let Ok(mut near) = acceptor.accept(listener.accept().await.unwrap().0).await else { continue };
                assert_eq!(near.get_ref().1.alpn_protocol(), Some(&b"h2"[..]));
                let mut far = TcpStream::connect(behind).await.unwrap();
                tokio::spawn(async move { tokio::io::copy_bidirectional(&mut near, &mut far).await });
            }
        });
        for (grpc_tls, tls_skip_verify) in [(true, true), (true, false), (false, true)] {
            let check = Check { grpc: grpc.clone(), grpc_tls, tls_skip_verify, timeout_ms: 30_000, ..Check::default() };
            let outcome = Prober::new(loopback()).probe(&check).await;
            assert_eq!(outcome == Outcome::Pass, grpc_tls && tls_skip_verify, "{outcome:?}");
        }
    }

    #[tokio::test]
    async fn a_certificate_is_checked_by_name_and_root() {
        for is_ca in [rcgen::IsCa::NoCa, rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained)] {
            let (listener, acceptor, certificate) = secure(is_ca).await;
            let (_, _, another) = secure(is_ca).await;
            let address = listener.local_addr().unwrap();
            let serve = async || {
                let (stream, _) = listener.accept().await.unwrap();
                if let Ok(stream) = acceptor.accept(stream).await {
                    answer(stream, "200 OK").await;
                }
            };
            let by_name = http(format!("https://localhost:{}/", address.port()));
            let by_address = http(format!("https://{address}/"));
            let renamed = |check: &Check, name: &str| Check { tls_server_name: name.to_owned(), ..check.clone() };
            for (trusted, check, passes) in [
                (&certificate, &by_name, true),
                (&certificate, &by_address, false),
                (&another, &by_name, false),
                (&certificate, &renamed(&by_address, "localhost"), true),
                (&certificate, &renamed(&by_name, "other.example"), false),
                (&another, &Check { tls_skip_verify: true, ..by_address.clone() }, true),
            ] {
                let prober = Prober::new(loopback());
                let tls = client_config(vec![trusted.clone()]).unwrap();
                *prober.tls.lock() = Some((Instant::now(), Arc::new(tls)));
                match tokio::join!(prober.probe(check), serve()).0 {
                    Outcome::Pass => assert!(passes),
                    outcome => assert!(!passes && matches!(&outcome, Outcome::Fail(text) if text.starts_with("TLS"))),
                }
            }
        }
    }
}
