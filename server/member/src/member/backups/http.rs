//! The HTTP client of a bucket. The library's own would bring a second HTTP client and a second TLS provider.
//!
//! Invariants:
//! - A request fails after [`SILENCE_MAX`] without progress, however long it takes in all. Only a download repeats it then.
//! - An answer has a bounded size, because objects are read in parts.

use std::error::Error;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use object_store::ClientOptions;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService,
};
use parking_lot::Mutex;
use quorate_base::tls::machine_trust::client_config;
use tokio::time::{Instant, timeout_at};
use tokio_rustls::rustls::ClientConfig;

use super::bucket::PART_BYTES;
use super::listing::only_readable;
use crate::outbound::{self, SendFailure};

const SILENCE_MAX: Duration = Duration::from_secs(20);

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
        if !request.method().is_safe() {
            // S3 refuses a POST without a length, even an empty one.
            let bytes = request.body().content_length();
            request.headers_mut().insert(http::header::CONTENT_LENGTH, bytes.into());
        }
        let is_list = request.uri().query().is_some_and(|query| query.split('&').any(|pair| pair == "list-type=2"));
        let answer = outbound::send(request, || self.tls(), 2 * PART_BYTES, || *progress.lock() = Instant::now()).await;
        let answer = answer.map_err(|error| match error {
            SendFailure::NoServer => failure(HttpErrorKind::InvalidRequest, error.to_string()),
            SendFailure::Unreachable(reason) => failure(HttpErrorKind::Connect, reason),
            SendFailure::Untrusted(reason) => {
                failure(HttpErrorKind::Connect, format!("{reason}; AWS_CA_BUNDLE names another CA"))
            }
            SendFailure::Broken(_) => failure(HttpErrorKind::Interrupted, error.to_string()),
        })?;
        Ok(answer.map(|body| if is_list { only_readable(&body) } else { body }.into()))
    }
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
