//! The TLS settings of a client, and the configuration of the TLS library that follows from them.
//!
//! Invariants:
//! - The client always checks the certificate of a server: its issuer, its dates and its name. A certificate that the
//!   settings name needs no issuer.
//! - Keys appear neither in `Debug` nor in errors.

use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio_rustls::rustls;
use tokio_rustls::rustls::pki_types::pem::PemObject as _;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use tokio_rustls::rustls::{ClientConfig, RootCertStore};

use crate::error::{Error, Result};

mod fault;
mod verifier;

pub use fault::TlsFault;
pub(crate) use fault::explain;
use verifier::Verifier;

/// The TLS handshake agrees on HTTP/2 by this name.
const HTTP_2: &[u8] = b"h2";

/// How a client connects with TLS; for [`ClientBuilder::tls`](crate::ClientBuilder::tls).
///
/// All texts are in the PEM format. Files are read again for each new connection, so a program that runs for months
/// uses renewed certificates.
///
/// ```no_run
/// # async fn example() -> quorate::Result<()> {
/// let tls = quorate::Tls::new().ca_file("ca.crt").identity_files("client.crt", "client.key");
/// let client = quorate::Client::builder().endpoints(["10.0.0.7:2379"]).tls(tls).connect().await?;
/// # Ok(()) }
/// ```
#[derive(Debug, Clone, Default)]
pub struct Tls {
    ca: Option<Pem>,
    system_roots: bool,
    identity: Option<Identity>,
    server_name: Option<String>,
    /// The handshake offers no HTTP/2.
    is_for_http_1: bool,
}

/// The certificate of the client, and its key.
#[derive(Debug, Clone)]
struct Identity {
    certificate: Pem,
    key: Pem,
}

/// A text in the PEM format, or the file that has it.
#[derive(Clone)]
enum Pem {
    File(PathBuf),
    Text(Arc<[u8]>),
}

impl Tls {
    /// Whether this value of `QUORATE_TLS` turns on TLS. Members read the same variable, so their modes count too.
    #[doc(hidden)]
    pub fn is_required_by(mode: &str) -> crate::Result<bool> {
        match mode.trim().to_ascii_lowercase().as_str() {
            "required" | "on" | "true" | "yes" | "1" => Ok(true),
            "" | "optional" | "off" | "false" | "no" | "0" => Ok(false),
            _ => Err(crate::Error::invalid(format!("QUORATE_TLS is {mode:?}; write required or off"))),
        }
    }

    /// Trusts the certificate authorities of this system, until a method sets another one.
    ///
    /// ```no_run
    /// let builder = quorate::Client::builder().endpoints(["n1.example"]).tls(quorate::Tls::new());
    /// ```
    pub fn new() -> Self {
        Self::default()
    }

    /// Trusts the certificate authorities in this file until they expire, and no others. The file may also have the
    /// certificate of the server itself, such as a self-signed one.
    #[must_use]
    pub fn ca_file(mut self, path: impl Into<PathBuf>) -> Self {
        self.ca = Some(Pem::File(path.into()));
        self
    }

    /// Trusts the certificate authorities in this text, and no others.
    #[must_use]
    pub fn ca_pem(mut self, pem: impl AsRef<[u8]>) -> Self {
        self.ca = Some(Pem::Text(pem.as_ref().into()));
        self
    }

    /// Trusts the certificate authorities of this system as well as those that were given.
    #[must_use]
    pub fn system_roots(mut self) -> Self {
        self.system_roots = true;
        self
    }

    /// Presents this certificate to servers. The file has the certificate of the client first, then those between it
    /// and its authority. The key must not be encrypted.
    #[must_use]
    pub fn identity_files(mut self, certificate: impl Into<PathBuf>, key: impl Into<PathBuf>) -> Self {
        self.identity = Some(Identity { certificate: Pem::File(certificate.into()), key: Pem::File(key.into()) });
        self
    }

    /// Like [`Tls::identity_files`], with the texts themselves.
    #[must_use]
    pub fn identity_pem(mut self, certificate: impl AsRef<[u8]>, key: impl AsRef<[u8]>) -> Self {
        let (certificate, key) = (certificate.as_ref().into(), key.as_ref().into());
        self.identity = Some(Identity { certificate: Pem::Text(certificate), key: Pem::Text(key) });
        self
    }

    /// Expects this name in the certificates of all servers, instead of the host of each endpoint. It is for
    /// connections through a tunnel or a load balancer.
    ///
    /// ```no_run
    /// let tls = quorate::Tls::new().ca_file("ca.crt").server_name("n1.example");
    /// let builder = quorate::Client::builder().endpoints(["127.0.0.1:12379"]).tls(tls);
    /// ```
    #[must_use]
    pub fn server_name(mut self, name: impl Into<String>) -> Self {
        self.server_name = Some(name.into());
        self
    }

    fn read(&self) -> Result<Texts> {
        let read = |pem: Option<&Pem>| pem.map(Pem::read).transpose();
        let identity = self.identity.as_ref();
        Ok(Texts {
            ca: read(self.ca.as_ref())?,
            certificate: read(identity.map(|identity| &identity.certificate))?,
            key: read(identity.map(|identity| &identity.key))?,
        })
    }

    fn config(&self, texts: &Texts) -> Result<Arc<ClientConfig>> {
        let provider = provider()?;
        let verifier = Arc::new(self.verifier(texts, &provider)?);
        let builder = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
        let builder = builder.map_err(|error| Error::invalid(format!("TLS cannot be used: {error}")))?;
        let builder = builder.dangerous().with_custom_certificate_verifier(verifier);
        let mut config = match (&self.identity, &texts.certificate, &texts.key) {
            (Some(Identity { certificate, key }), Some(chain), Some(secret)) => builder
                .with_client_auth_cert(certificates(certificate, chain)?, private_key(key, secret)?)
                .map_err(|error| match error {
                    rustls::Error::InconsistentKeys(_) => {
                        Error::invalid(format!("the key in {key} does not belong to the certificate in {certificate}"))
                    }
                    rustls::Error::InvalidCertificate(error) => {
                        let reason = fault::unsupported(&error).unwrap_or_else(|| error.to_string());
                        Error::invalid(format!("the certificate in {certificate} cannot be used: {reason}"))
                    }
                    _ => Error::invalid(format!(
                        "the key in {key} cannot be used: it is damaged, or of a kind that is not supported, such as \
                         P-521; {}",
                        fault::SUPPORTED
                    )),
                })?,
            _ => builder.with_no_client_auth(),
        };
        if !self.is_for_http_1 {
            config.alpn_protocols = vec![HTTP_2.to_vec()];
        }
        Ok(Arc::new(config))
    }

    fn verifier(&self, texts: &Texts, provider: &rustls::crypto::CryptoProvider) -> Result<Verifier> {
        let (mut named, mut system) = (Vec::new(), RootCertStore::empty());
        if let (Some(pem), Some(text)) = (&self.ca, &texts.ca) {
            named = certificates(pem, text)?;
            for certificate in &named {
                let added = RootCertStore::empty().add(certificate.clone());
                added.map_err(|error| Error::invalid(format!("a certificate in {pem} cannot be used: {error}")))?;
            }
        }
        if self.ca.is_none() || self.system_roots {
            system.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
        }
        if named.is_empty() && system.is_empty() {
            return Err(Error::invalid("this system trusts no certificate authority; give the CA of the cluster"));
        }
        let server_name = self.server_name.as_deref().map(parse_name).transpose()?;
        Ok(Verifier { named, system, server_name, algorithms: provider.signature_verification_algorithms })
    }
}

/// The provider that the program has installed, or else that of a feature. The library never installs one.
fn provider() -> Result<Arc<rustls::crypto::CryptoProvider>> {
    #[allow(deprecated, reason = "since 0.23.48, rustls prefers aws-lc-rs, which takes long to build")]
    let of_features: &[fn() -> rustls::crypto::CryptoProvider] = &[
        #[cfg(feature = "aws-lc-rs")]
        rustls::crypto::aws_lc_rs::default_provider,
        #[cfg(feature = "ring")]
        rustls::crypto::ring::default_provider,
    ];
    let installed = rustls::crypto::CryptoProvider::get_default().cloned();
    installed.or_else(|| of_features.first().map(|create| Arc::new(create()))).ok_or_else(|| {
        Error::invalid("TLS needs a provider; turn on the feature `ring` or `aws-lc-rs` of the crate quorate")
    })
}

/// All texts of the settings, as they were at one moment.
#[derive(PartialEq, Eq)]
struct Texts {
    ca: Option<Arc<[u8]>>,
    certificate: Option<Arc<[u8]>>,
    key: Option<Arc<[u8]>>,
}

impl Pem {
    fn read(&self) -> Result<Arc<[u8]>> {
        match self {
            Self::Text(text) => Ok(text.clone()),
            Self::File(path) => {
                let read = crate::named_file::read(path).map(Into::into);
                read.map_err(|error| Error::invalid(format!("cannot read {}: {error}", path.display())))
            }
        }
    }
}

impl fmt::Display for Pem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::File(path) => write!(f, "{}", path.display()),
            Self::Text(_) => f.write_str("the given text"),
        }
    }
}

impl fmt::Debug for Pem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// The text with each marker at the beginning of a line, because the library skips other blocks without a word. `cat`
/// leaves byte order marks inside a file, and joins two markers if the first file lacks its last line end.
fn lines(text: &[u8]) -> Vec<u8> {
    // A revocation list in the file may be binary.
    let text = crate::named_file::decode(text).unwrap_or_else(|| String::from_utf8_lossy(text).into_owned());
    let text = text.replace("----------BEGIN", "-----\n-----BEGIN");
    text.split(['\r', '\n', '\u{feff}']).map(str::trim).collect::<Vec<_>>().join("\n").into_bytes()
}

fn certificates(pem: &Pem, text: &[u8]) -> Result<Vec<CertificateDer<'static>>> {
    let found: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&lines(text)).collect();
    match found {
        Ok(found) if !found.is_empty() => Ok(found),
        Ok(_) => Err(Error::invalid(format!("{pem} has no certificate in the PEM format"))),
        Err(error) => Err(Error::invalid(format!("a certificate in {pem} is damaged: {error}"))),
    }
}

fn private_key(pem: &Pem, text: &[u8]) -> Result<PrivateKeyDer<'static>> {
    PrivateKeyDer::from_pem_slice(&lines(text)).map_err(|_| {
        // The TLS library does not read encrypted keys. Both formats of them contain this word.
        let is_encrypted = text.windows(9).any(|word| word == b"ENCRYPTED");
        Error::invalid(if is_encrypted {
            format!("the key in {pem} is encrypted; decrypt it with `openssl pkey -in ENCRYPTED -out KEY`")
        } else {
            format!("{pem} has no private key in the PEM format")
        })
    })
}

/// The TLS side of all connections of a client.
pub(crate) struct TlsClient {
    settings: Tls,
    server_name: Option<ServerName<'static>>,
    /// The last usable texts, and their configuration.
    current: Mutex<(Texts, Arc<ClientConfig>)>,
}

impl TlsClient {
    pub(crate) fn new(settings: Tls) -> Result<Self> {
        let server_name = settings.server_name.as_deref().map(parse_name).transpose()?;
        let texts = settings.read()?;
        let config = settings.config(&texts)?;
        Ok(Self { settings, server_name, current: Mutex::new((texts, config)) })
    }

    #[cfg(feature = "http")]
    pub(crate) fn for_http_1(settings: Tls) -> Result<Self> {
        Self::new(Tls { is_for_http_1: true, ..settings })
    }

    /// The configuration for a new connection. If files have changed, it follows them.
    pub(crate) fn config(&self) -> Arc<ClientConfig> {
        let mut current = self.current.lock();
        match self.changed(&current.0) {
            Ok(Some(changed)) => *current = changed,
            Ok(None) => {}
            // A renewal may have replaced the certificate, but not yet its key.
            Err(error) => tracing::warn!(%error, "the client keeps its previous certificates"),
        }
        current.1.clone()
    }

    /// The texts and their configuration, unless they are the `known` ones.
    fn changed(&self, known: &Texts) -> Result<Option<(Texts, Arc<ClientConfig>)>> {
        let texts = self.settings.read()?;
        if texts == *known {
            return Ok(None);
        }
        let config = self.settings.config(&texts)?;
        Ok(Some((texts, config)))
    }

    /// The name that the certificate of the server at `host` must have.
    pub(crate) fn server_name(&self, host: &str) -> Result<ServerName<'static>> {
        match &self.server_name {
            Some(name) => Ok(name.clone()),
            None => parse_name(host.trim_start_matches('[').trim_end_matches(']')),
        }
    }
}

impl fmt::Debug for TlsClient {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&self.settings, f)
    }
}

fn parse_name(name: &str) -> Result<ServerName<'static>> {
    let parsed = ServerName::try_from(name.to_owned());
    parsed.map_err(|_| Error::invalid(format!("the server name {name:?} is neither a host name nor an IP address")))
}

#[cfg(test)]
mod tests;
