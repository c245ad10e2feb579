//! The HTTP client of a bucket. The library's own would bring a second HTTP client and a second TLS provider.
//!
//! Invariants:
//! - A request fails after [`SILENCE_MAX`] without progress, however long it takes in all. Only a download repeats it then.
//! - An answer has a bounded size, because objects are read in parts.

use std::error::Error;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use http::header::{HOST, USER_AGENT};
use http::{HeaderValue, Uri};
use http_body_util::{BodyExt as _, Limited};
use hyper_util::rt::TokioIo;
use object_store::ClientOptions;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService,
};
use parking_lot::Mutex;
use quorate_base::tls::machine_trust::client_config;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout_at};
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::ClientConfig;
use tokio_rustls::rustls::pki_types::ServerName;
use tokio_util::io::{InspectReader, InspectWriter};

use super::bucket::PART_BYTES;
use super::listing::only_backups;

const SILENCE_MAX: Duration = Duration::from_secs(20);
const AGENT: &str = concat!("quorate/", env!("CARGO_PKG_VERSION"));

#[derive(Debug, Clone)]
pub(super) struct BucketHttp {
    /// `None`: the authorities of this machine are trusted.
    authorities: Option<PathBuf>,
    tls: Arc<OnceLock<Result<Arc<ClientConfig>, String>>>,
}

impl BucketHttp {
    pub fn trusting(authorities: Option<PathBuf>) -> Self {
        Self { authorities, tls: Arc::default() }
    }

    fn tls(&self) -> Result<Arc<ClientConfig>, String> {
        let load = || {
            let loaded = match &self.authorities {
                Some(file) => rustls_native_certs::load_certs_from_paths(Some(file), None),
                None => rustls_native_certs::load_native_certs(),
            };
            if loaded.certs.is_empty() {
                return Err(
                    "no authority is trusted; install ca-certificates, or name a file in AWS_CA_BUNDLE".to_owned()
                );
            }
            client_config(loaded.certs).map(Arc::new)
        };
        self.tls.get_or_init(load).clone()
    }

    async fn send(&self, mut request: HttpRequest, progress: &Mutex<Instant>) -> Result<HttpResponse, HttpError> {
        let uri = request.uri().clone();
        let (Some(authority), Some(path)) = (uri.authority(), uri.path_and_query()) else {
            return Err(failure(HttpErrorKind::InvalidRequest, "the URL names no server"));
        };
        let named = HeaderValue::from_str(authority.as_str()).map_err(|e| failure(HttpErrorKind::InvalidRequest, e))?;
        request.headers_mut().entry(HOST).or_insert(named);
        request.headers_mut().insert(USER_AGENT, HeaderValue::from_static(AGENT));
        if !request.method().is_safe() {
            // S3 refuses a POST without a length, even an empty one.
            let bytes = request.body().content_length();
            request.headers_mut().insert(http::header::CONTENT_LENGTH, bytes.into());
        }
        *request.uri_mut() = Uri::from(path.clone());
        let (has_tls, host) = (uri.scheme_str() != Some("http"), authority.host().trim_matches(['[', ']']));
        let unreachable =
            |error: String| failure(HttpErrorKind::Connect, format!("cannot connect to {authority}: {error}"));
        let socket = TcpStream::connect((host, authority.port_u16().unwrap_or(if has_tls { 443 } else { 80 }))).await;
        let socket = socket.map_err(|error| unreachable(error.to_string()))?;
        let note = move |_: &[u8]| *progress.lock() = Instant::now();
        let socket = InspectReader::new(InspectWriter::new(socket, note), note);
        if !has_tls {
            return exchange(socket, request).await;
        }
        let name = ServerName::try_from(host.to_owned()).map_err(|error| unreachable(error.to_string()))?;
        let secured = TlsConnector::from(self.tls().map_err(unreachable)?).connect(name, socket).await;
        exchange(secured.map_err(|error| unreachable(format!("{error}; AWS_CA_BUNDLE names another CA")))?, request)
            .await
    }
}

async fn exchange(
    socket: impl AsyncRead + AsyncWrite + Unpin,
    request: HttpRequest,
) -> Result<HttpResponse, HttpError> {
    let broken = |error: Box<dyn Error + Send + Sync>| {
        failure(HttpErrorKind::Interrupted, format!("the connection to the server has failed: {error}"))
    };
    let (mut sender, connection) =
        hyper::client::conn::http1::handshake(TokioIo::new(socket)).await.map_err(|error| broken(error.into()))?;
    let is_list = request.uri().query().is_some_and(|query| query.split('&').any(|pair| pair == "list-type=2"));
    let answer = async move {
        let (head, body) = sender.send_request(request).await?.into_parts();
        let body = Limited::new(body, 2 * PART_BYTES).collect().await?.to_bytes();
        let body = if is_list { only_backups(&body) } else { body };
        Ok(HttpResponse::from_parts(head, body.into()))
    };
    let answer = async {
        let mut answer = std::pin::pin!(answer);
        tokio::select! {
            done = &mut answer => return done,
            _ = connection => {}
        }
        // The answer has arrived before the end of the connection, or has its error.
        answer.await
    };
    answer.await.map_err(broken)
}

fn failure(kind: HttpErrorKind, error: impl Into<Box<dyn Error + Send + Sync>>) -> HttpError {
    HttpError::new_boxed(kind, error.into())
}

impl HttpConnector for BucketHttp {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(self.clone()))
    }
}

#[async_trait::async_trait]
impl HttpService for BucketHttp {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let (progress, server) = (Mutex::new(Instant::now()), request.uri().host().unwrap_or_default().to_owned());
        let mut answer = std::pin::pin!(self.send(request, &progress));
        loop {
            let since = *progress.lock();
            match timeout_at(since + SILENCE_MAX, &mut answer).await {
                Ok(answer) => return answer,
                Err(_) if *progress.lock() > since => {}
                Err(_) => {
                    let silent = format!("{server} has been silent for {} s", SILENCE_MAX.as_secs());
                    return Err(failure(HttpErrorKind::Unknown, silent));
                }
            }
        }
    }
}
