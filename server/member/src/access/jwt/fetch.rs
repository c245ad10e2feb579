//! Gets the public keys of an issuer, for a new issuer and for the leader's refresh.
//!
//! Invariants:
//! - Each request uses TLS, follows no redirect, and has a bounded size and time.
//! - The pod's token goes only to the API server that the pod's own variables name, and only after that server has shown a
//!   certificate of the issuer's CA. No URL from a caller or from an answer gets it.

use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use http::header::AUTHORIZATION;
use http::{Request, StatusCode};
use quorate_base::error::shorten::shortened;
use quorate_base::net::outbound::{self, SendFailure, SendLimits};
use quorate_base::runtime::tasks::{Tasks, Work};
use quorate_base::tls::machine_trust::client_config;
use quorate_state::accounts::{Issuer, IssuerKey, KeySource};
use serde_json::Value as Json;
use tokio_rustls::rustls::ClientConfig;
use tokio_rustls::rustls::pki_types::CertificateDer;
use tokio_rustls::rustls::pki_types::pem::PemObject as _;

use super::keys;

const FETCH_WITHIN: Duration = Duration::from_secs(10);
/// A fetch has two requests. If the first of two addresses is silent, each request loses half of this time.
const CONNECT_WITHIN: Duration = Duration::from_secs(7);
const LIMITS: SendLimits =
    SendLimits { connect_within: CONNECT_WITHIN, silence_max: Duration::MAX, answer_bytes_max: 1 << 20 };
const FAILURE_BYTES_MAX: usize = 512;
const DISCOVERY_PATH: &str = "/.well-known/openid-configuration";
const KUBERNETES_KEYS_PATH: &str = "/openid/v1/jwks";
const SERVICE_ACCOUNT: &str = "/var/run/secrets/kubernetes.io/serviceaccount";

/// Where an operator says that the keys of a new issuer are.
pub enum NewKeys {
    /// The text of the keys.
    File(String),
    Discovery {
        ca: String,
    },
    Kubernetes,
}

/// A server, and how to talk to it.
struct KeyServer {
    tls: ClientConfig,
    bearer: Option<String>,
}

/// A new issuer with its keys. For Kubernetes, its API server names the URL.
pub(crate) async fn new_issuer(tasks: &Tasks, url: String, audience: String, keys: NewKeys) -> Result<Issuer, String> {
    let issuer = |url, source, keys| Issuer { url, audience, source, keys, keys_changed_ms: 0 };
    let source = match keys {
        NewKeys::File(text) => {
            let keys = keys::read(&text).map_err(|reason| format!("the keys cannot be used: {reason}"))?;
            return Ok(issuer(url, KeySource::File, keys));
        }
        NewKeys::Discovery { ca } => KeySource::Discovery { ca },
        NewKeys::Kubernetes => KeySource::Kubernetes { ca: of_service_account(tasks, "ca.crt").await? },
    };
    let (announced, keys) = fetch(tasks, &url, &source).await?;
    Ok(issuer(announced, source, keys))
}

/// The keys that a stored issuer has now.
pub(super) async fn current_keys(tasks: &Tasks, issuer: &Issuer) -> Result<Vec<IssuerKey>, String> {
    Ok(fetch(tasks, &issuer.url, &issuer.source).await?.1)
}

/// The `iss` that the server announces, and its keys.
async fn fetch(tasks: &Tasks, url: &str, source: &KeySource) -> Result<(String, Vec<IssuerKey>), String> {
    let fetched = async {
        let (announced, text) = match source {
            KeySource::File => return Err("its keys come from a file".to_owned()),
            KeySource::Discovery { ca } => by_discovery(tasks, url, ca).await?,
            KeySource::Kubernetes { ca } => of_kubernetes(tasks, ca).await?,
        };
        let keys = keys::read(&String::from_utf8_lossy(&text));
        Ok((announced, keys.map_err(|reason| format!("the issuer's keys cannot be used: {reason}"))?))
    };
    let late = || format!("the issuer has not answered within {} s", FETCH_WITHIN.as_secs());
    let fetched = tokio::time::timeout(FETCH_WITHIN, fetched).await.unwrap_or_else(|_| Err(late()));
    fetched.map_err(|reason| shortened(reason.replace(char::is_control, " "), FAILURE_BYTES_MAX))
}

async fn by_discovery(tasks: &Tasks, url: &str, ca: &str) -> Result<(String, Bytes), String> {
    let server = KeyServer { tls: trusting(tasks, ca).await?, bearer: None };
    let (announced, keys_url) = server.discover(url).await?;
    if announced.trim_end_matches('/') != url.trim_end_matches('/') {
        return Err(format!(
            "the server at {url} says that its issuer is {announced:?}; use that URL, or a file of keys"
        ));
    }
    Ok((announced, server.get(&keys_url).await?))
}

async fn of_kubernetes(tasks: &Tasks, ca: &str) -> Result<(String, Bytes), String> {
    let variable = |name| std::env::var(name).map_err(|_| format!("this member runs in no pod: {name} is not set"));
    let (host, port) = (variable("KUBERNETES_SERVICE_HOST")?, variable("KUBERNETES_SERVICE_PORT")?);
    let api = if host.contains(':') { format!("https://[{host}]:{port}") } else { format!("https://{host}:{port}") };
    let token = of_service_account(tasks, "token").await?;
    if ca.trim().is_empty() {
        return Err("the pod's ca.crt is empty".to_owned());
    }
    let server = KeyServer { tls: trusting(tasks, ca).await?, bearer: Some(token.trim().to_owned()) };
    let (announced, _) = server.discover(&api).await?;
    Ok((announced, server.get(&format!("{api}{KUBERNETES_KEYS_PATH}")).await?))
}

async fn of_service_account(tasks: &Tasks, name: &'static str) -> Result<String, String> {
    let read = tasks.blocking(Work::Look, move || std::fs::read_to_string(Path::new(SERVICE_ACCOUNT).join(name)));
    read.await.map_err(|error| error.to_string())?.map_err(|error| {
        format!("cannot read {SERVICE_ACCOUNT}/{name}: {error}; run the members in pods with a service account's token")
    })
}

/// Trusts the authorities in `ca`, or without any those of this machine.
async fn trusting(tasks: &Tasks, ca: &str) -> Result<ClientConfig, String> {
    let ca = ca.trim_start_matches('\u{feff}').to_owned();
    let load = move || {
        let (authorities, lack) = if ca.is_empty() {
            (
                rustls_native_certs::load_native_certs().certs,
                "this machine trusts no authority; install ca-certificates",
            )
        } else {
            (CertificateDer::pem_slice_iter(ca.as_bytes()).flatten().collect(), "the CA has no certificate in PEM")
        };
        if authorities.is_empty() { Err(lack.to_owned()) } else { client_config(authorities) }
    };
    tasks.blocking(Work::Look, load).await.map_err(|error| error.to_string())?
}

impl KeyServer {
    /// The issuer and the URL of its keys, as the server announces them.
    async fn discover(&self, url: &str) -> Result<(String, String), String> {
        let url = format!("{}{DISCOVERY_PATH}", url.trim_end_matches('/'));
        let page: Json = serde_json::from_slice(&self.get(&url).await?).unwrap_or_default();
        let field = |name: &str| page[name].as_str().map(str::to_owned).ok_or_else(|| format!("{url} names no {name}"));
        Ok((field("issuer")?, field("jwks_uri")?))
    }

    async fn get(&self, url: &str) -> Result<Bytes, String> {
        if !url.starts_with("https://") {
            return Err(format!("{url:?} does not begin with https://, so the keys could be forged on their way"));
        }
        let mut request = Request::get(url);
        if let Some(token) = &self.bearer {
            request = request.header(AUTHORIZATION, format!("Bearer {token}"));
        }
        let request = request.body(Bytes::new()).map_err(|error| format!("cannot ask {url:?}: {error}"))?;
        let answer = outbound::send(request, Some(self.tls.clone()), LIMITS).await;
        let answer = answer.map_err(|failure| match failure {
            SendFailure::Untrusted { .. } => {
                format!("{failure}; for a private CA, run `quorate issuer add` with --issuer-ca, and for a stored issuer with --replace")
            }
            other => other.to_string(),
        })?;
        match answer.status() {
            StatusCode::OK => Ok(answer.into_body()),
            status => Err(format!("{url} answers with {status}")),
        }
    }
}
