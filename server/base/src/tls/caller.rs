//! The certificate that a member presents when it calls the client port of another one, to join or to move.
//!
//! The certificate of a client port is often for servers only. The other member would then end the connection, even if it
//! needs no certificate.

use std::sync::Arc;

use tokio_rustls::rustls::client::ResolvesClientCert;
use tokio_rustls::rustls::pki_types::UnixTime;
use tokio_rustls::rustls::sign::CertifiedKey;
use tokio_rustls::rustls::{ClientConfig, SignatureScheme};

use super::{Loaded, MemberTls, SecurePort};
use crate::tls::folder::PortKind;

#[derive(Debug)]
struct Presented(Option<Arc<CertifiedKey>>);

impl MemberTls {
    /// Lets calls to client ports use the certificate of the peer port.
    pub(super) fn sharing_certificates(self) -> Self {
        if let (Some(clients), Some(peers)) = (&self.clients.0, &self.peers.0) {
            clients.peer_port.get_or_init(|| Arc::clone(peers));
        }
        self
    }
}

impl SecurePort {
    /// The settings for a call to the same port of another member. At a client port, they present the first certificate of
    /// this member that its own client port would accept, or none.
    pub(super) fn caller_config(&self) -> Arc<ClientConfig> {
        let loaded = self.loaded.read().clone();
        if self.port == PortKind::Peers {
            return Arc::clone(&loaded.client);
        }
        let of_peers = self.peer_port.get().map(|peers| Arc::clone(&peers.loaded.read().certificates.own));
        let mut candidates = [Arc::clone(&loaded.certificates.own)].into_iter().chain(of_peers);
        let mut config = ClientConfig::clone(&loaded.client);
        config.client_auth_cert_resolver = Arc::new(Presented(candidates.find(|own| accepts(&loaded, own))));
        Arc::new(config)
    }
}

fn accepts(port: &Loaded, presented: &CertifiedKey) -> bool {
    port.certificates.authorities.verify_client(&presented.cert, UnixTime::now()).is_ok()
}

impl ResolvesClientCert for Presented {
    fn resolve(&self, _: &[&[u8]], _: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        self.0.clone()
    }

    fn has_certs(&self) -> bool {
        self.0.is_some()
    }
}
