//! Lets the library for S3 send its requests with our HTTP client. The library's own would bring a second TLS provider.
//!
//! Invariants:
//! - A request fails after [`SILENCE_MAX`] without progress, however long it takes in all. Only a download repeats it then.
//! - An answer has a bounded size, because objects are read in parts.

use std::error::Error;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use http_body_util::BodyExt as _;
use object_store::ClientOptions;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService,
};
use quorate_base::net::outbound::{self, SendFailure, SendLimits};
use quorate_base::tls::machine_trust::client_config;
use tokio_rustls::rustls::ClientConfig;

use super::bucket::PART_BYTES;
use super::listing::only_readable;

const SILENCE_MAX: Duration = Duration::from_secs(20);
const LIMITS: SendLimits =
    SendLimits { connect_within: SILENCE_MAX, silence_max: SILENCE_MAX, answer_bytes_max: 2 * PART_BYTES };

#[derive(Debug, Clone)]
pub(super) struct BucketHttp {
    /// `None`: the authorities of this machine are trusted.
    authorities: Option<PathBuf>,
    tls: Arc<OnceLock<Result<ClientConfig, String>>>,
}

impl BucketHttp {
    pub fn trusting(authorities: Option<PathBuf>) -> Self {
        Self { authorities, tls: Arc::default() }
    }

    fn tls(&self) -> Result<ClientConfig, String> {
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
            client_config(loaded.certs)
        };
        self.tls.get_or_init(load).clone()
    }
}

fn failure(kind: HttpErrorKind, error: impl Into<Box<dyn Error + Send + Sync>>) -> HttpError {
    HttpError::new_boxed(kind, error.into())
}

/// The kind decides whether the library repeats the request.
fn of_send(error: SendFailure) -> HttpError {
    match error {
        SendFailure::Unreachable { .. } | SendFailure::Proxy { .. } => failure(HttpErrorKind::Connect, error),
        SendFailure::Untrusted { .. } => {
            failure(HttpErrorKind::Connect, format!("{error}; AWS_CA_BUNDLE names another CA"))
        }
        SendFailure::Broken { .. } => failure(HttpErrorKind::Interrupted, error),
        SendFailure::Silent { .. } | SendFailure::TooLarge { .. } => failure(HttpErrorKind::Unknown, error),
    }
}

impl HttpConnector for BucketHttp {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(self.clone()))
    }
}

#[async_trait::async_trait]
impl HttpService for BucketHttp {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let is_list = request.uri().query().is_some_and(|query| query.split('&').any(|pair| pair == "list-type=2"));
        let tls = (request.uri().scheme_str() != Some("http")).then(|| self.tls()).transpose();
        let tls = tls.map_err(|reason| failure(HttpErrorKind::Connect, reason))?;
        let (head, body) = request.into_parts();
        let request = http::Request::from_parts(head, body.collect().await?.to_bytes());
        let answer = outbound::send(request, tls, LIMITS).await.map_err(of_send)?;
        Ok(answer.map(|body| if is_list { only_readable(&body) } else { body }.into()))
    }
}
