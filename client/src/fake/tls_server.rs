//! A TLS server in front of a fake.
//!
//! Invariants:
//! - The server passes on what clients send, and changes nothing.

use std::sync::Arc;

use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::crypto::ring;
use tokio_rustls::rustls::pki_types::pem::PemObject as _;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio_rustls::rustls::server::WebPkiClientVerifier;
use tokio_rustls::rustls::{RootCertStore, ServerConfig, SupportedProtocolVersion};

use super::{Authority, Fake, Issued, Server};

pub(crate) struct TlsServer {
    identity: Issued,
    clients: Option<Arc<RootCertStore>>,
    versions: Vec<&'static SupportedProtocolVersion>,
}

impl TlsServer {
    pub(crate) fn new(identity: Issued) -> Self {
        Self { identity, clients: None, versions: tokio_rustls::rustls::ALL_VERSIONS.to_vec() }
    }

    /// Requires a client certificate of this authority.
    pub(crate) fn for_clients_of(mut self, authority: &Authority) -> Self {
        let mut roots = RootCertStore::empty();
        roots.add(CertificateDer::from_pem_slice(authority.pem.as_bytes()).unwrap()).unwrap();
        self.clients = Some(Arc::new(roots));
        self
    }

    pub(crate) fn only(mut self, version: &'static SupportedProtocolVersion) -> Self {
        self.versions = vec![version];
        self
    }

    /// Starts the server on a port of its own.
    pub(crate) fn in_front_of(self, fake: &Fake) -> Server {
        self.at("127.0.0.1:0", fake)
    }

    pub(crate) fn at(self, address: &str, fake: &Fake) -> Server {
        self.forwarding(address, fake.address.clone())
    }

    pub(crate) fn forwarding(self, address: &str, target: String) -> Server {
        let acceptor = TlsAcceptor::from(Arc::new(self.config()));
        Server::listen(address, |listener| async move { serve(listener, acceptor, target).await })
    }

    fn config(self) -> ServerConfig {
        let provider = Arc::new(ring::default_provider());
        let builder = ServerConfig::builder_with_provider(provider.clone());
        let builder = builder.with_protocol_versions(&self.versions).unwrap();
        let builder = match self.clients {
            Some(roots) => {
                let verifier = WebPkiClientVerifier::builder_with_provider(roots, provider).build().unwrap();
                builder.with_client_cert_verifier(verifier)
            }
            None => builder.with_no_client_auth(),
        };
        let chain = CertificateDer::pem_slice_iter(self.identity.certificate.as_bytes());
        let chain = chain.collect::<Result<Vec<_>, _>>().unwrap();
        let key = PrivateKeyDer::from_pem_slice(self.identity.key.as_bytes()).unwrap();
        let mut config = builder.with_single_cert(chain, key).unwrap();
        config.alpn_protocols = vec![b"h2".to_vec()];
        config
    }
}

async fn serve(listener: TcpListener, acceptor: TlsAcceptor, target: String) {
    loop {
        let (stream, _) = listener.accept().await.unwrap();
        let (acceptor, target) = (acceptor.clone(), target.clone());
        tokio::spawn(async move {
            // The client learns from the TLS library why it is refused.
            let Ok(mut client) = acceptor.accept(stream).await else { return };
            let mut fake = TcpStream::connect(target).await.unwrap();
            // The result says only who closed the connection.
            let _ = tokio::io::copy_bidirectional(&mut client, &mut fake).await;
        });
    }
}
