//! Checks the certificate of a server.
//!
//! Invariants:
//! - A CA that the settings name counts only until it expires. The TLS library ignores the dates of CAs.
//! - A certificate that the settings name is trusted itself, such as a self-signed one. The handshake proves that the
//!   server has its key.

use std::sync::Arc;

use tokio_rustls::rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use tokio_rustls::rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use tokio_rustls::rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature};
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use tokio_rustls::rustls::server::ParsedCertificate;
use tokio_rustls::rustls::{
    CertificateError, DigitallySignedStruct, Error, OtherError, RootCertStore, SignatureScheme,
};

#[derive(Debug)]
pub(super) struct Verifier {
    /// The certificates that the settings name.
    pub(super) named: Vec<CertificateDer<'static>>,
    /// The CAs of this system, if they are trusted.
    pub(super) system: RootCertStore,
    /// Replaces the name of the handshake, which an HTTP client takes from its URL.
    pub(super) server_name: Option<ServerName<'static>>,
    pub(super) algorithms: WebPkiSupportedAlgorithms,
}

/// The certificate of the server is right, except for the dates of its CA.
#[derive(Debug, thiserror::Error)]
#[error("its CA has expired, or is not valid yet")]
pub(super) struct CaOutOfDate;

impl Verifier {
    /// The library checks the dates of a certificate before it looks for the issuer.
    fn check_dates(&self, certificate: &CertificateDer<'_>, now: UnixTime) -> Result<(), Error> {
        let Ok(parsed) = ParsedCertificate::try_from(certificate) else { return Ok(()) };
        let nobody = RootCertStore::empty();
        match verify_server_cert_signed_by_trust_anchor(&parsed, &nobody, &[], now, self.algorithms.all) {
            Err(Error::InvalidCertificate(
                error @ (CertificateError::ExpiredContext { .. } | CertificateError::NotValidYetContext { .. }),
            )) => Err(error.into()),
            _ => Ok(()),
        }
    }
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        own: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let parsed = ParsedCertificate::try_from(own)?;
        let is_signed = |only_valid: bool| {
            let mut roots = self.system.clone();
            let named = self.named.iter().filter(|ca| !only_valid || self.check_dates(ca, now).is_ok());
            roots.add_parsable_certificates(named.cloned());
            verify_server_cert_signed_by_trust_anchor(&parsed, &roots, others, now, self.algorithms.all)
        };
        let is_named = self.named.iter().any(|named| named.as_ref() == own.as_ref());
        if is_named {
            self.check_dates(own, now)?;
        } else if is_signed(true).is_err() {
            is_signed(false)?;
            return Err(CertificateError::Other(OtherError(Arc::new(CaOutOfDate))).into());
        }
        match verify_server_name(&parsed, self.server_name.as_ref().unwrap_or(name)) {
            // By default, `openssl req -x509` writes no hosts.
            Err(Error::InvalidCertificate(CertificateError::NotValidForNameContext { presented, .. }))
                if is_named && presented.is_empty() => {}
            checked => checked?,
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        own: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, own, signature, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        own: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, own, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
