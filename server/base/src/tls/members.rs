//! What the peer port knows about the certificates of members. A company's CA also signs other servers, so its signature
//! alone makes no member.

use std::collections::HashMap;

use parking_lot::Mutex;
use tokio_rustls::rustls::pki_types::CertificateDer;

use super::certificates::Facts;
use super::{SecurePort, Tls};

/// The common name of the CA that `quorate cert ca` makes. It signs no servers but members.
pub const OWN_CA_NAME: &str = "Quorate CA";

/// The certificate that each peer address has presented last, when this member connected to it.
#[derive(Default)]
pub(super) struct MetCertificates(Mutex<HashMap<String, CertificateDer<'static>>>);

impl MetCertificates {
    pub(super) fn note(&self, address: &str, certificate: CertificateDer<'static>) {
        self.0.lock().insert(address.to_owned(), certificate);
    }
}

impl Tls {
    /// Whether a certificate that has passed the handshake is a member's at any address.
    pub fn is_declared(&self, certificate: &[u8]) -> bool {
        self.0.as_ref().is_some_and(|port| port.is_declared(certificate))
    }

    pub fn was_presented_at(&self, address: &str, certificate: &[u8]) -> bool {
        self.0.as_ref().is_some_and(|port| port.met.0.lock().get(address).is_some_and(|met| **met == *certificate))
    }
}

impl SecurePort {
    fn is_declared(&self, certificate: &[u8]) -> bool {
        // The handshake has compared the certificate with allowed-members.
        !self.members.0.is_empty()
            || self.loaded.read().certificates.own.cert.first().is_some_and(|own| **own == *certificate)
            || Facts::of(certificate).is_some_and(|facts| facts.issuer.strip_prefix("CN=") == Some(OWN_CA_NAME))
    }
}
