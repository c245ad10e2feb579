//! The folder with the certificates of a member: `ca.crt`, `member.crt` and `member.key`.
//!
//! Invariants:
//! - Certificates that pass the checks are valid now, belong to the key and name a host.
//! - Those for the peer port are also signed by a CA in `ca.crt`, and name both ends of a connection as their purpose.

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use tokio_rustls::rustls::client::verify_server_cert_signed_by_trust_anchor;
use tokio_rustls::rustls::crypto::{CryptoProvider, ring};
use tokio_rustls::rustls::pki_types::{CertificateDer, UnixTime};
use tokio_rustls::rustls::server::danger::ClientCertVerifier;
use tokio_rustls::rustls::server::{ParsedCertificate, WebPkiClientVerifier};
use tokio_rustls::rustls::sign::CertifiedKey;
use tokio_rustls::rustls::{CertificateError, Error, ExtendedKeyPurpose, RootCertStore};
use xxhash_rust::xxh3::Xxh3;

use super::certificates::{Facts, fault, names_servers};
use super::pem::{PemFile, Unusable};

/// The port for which certificates are used.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Port {
    Clients,
    Peers,
}

impl fmt::Display for Port {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Clients => "client",
            Self::Peers => "peer",
        })
    }
}

/// The files as they were read.
pub struct Folder {
    authorities: PemFile,
    certificate: PemFile,
    key: PemFile,
}

/// Certificates that have passed all checks.
pub struct Certificates {
    /// The certificate of this member with those of intermediate CAs, and its key.
    pub own: Arc<CertifiedKey>,
    /// The CAs in `ca.crt`. Empty if a client port has no such file.
    pub authorities: Arc<RootCertStore>,
    /// When each file expires, in seconds since 1970.
    pub ends: Vec<(PathBuf, i64)>,
}

impl Folder {
    pub fn read(dir: &Path) -> Self {
        let file = |name| PemFile::read(dir.join(name));
        Self { authorities: file("ca.crt"), certificate: file("member.crt"), key: file("member.key") }
    }

    /// A hash of everything that was read.
    pub fn fingerprint(&self) -> u64 {
        let mut hash = Xxh3::new();
        for file in [&self.authorities, &self.certificate, &self.key] {
            let content = file.bytes().unwrap_or_default();
            hash.update(&content.len().to_le_bytes());
            hash.update(content);
        }
        hash.digest()
    }

    pub fn check(&self, port: Port, now: UnixTime) -> Result<Certificates, Unusable> {
        let mut chain = self.certificate.certificates()?;
        let mut facts = read_facts(&self.certificate, &chain)?;
        let key = provider().key_provider.load_private_key(self.key.private_key()?);
        let key =
            key.map_err(|_| self.key.unusable("is of an unknown kind; use ECDSA P-256 or P-384, Ed25519 or RSA"))?;
        let public = key.public_key().map(|key| key.to_vec());
        let belongs = |facts: &Facts| public.as_ref().is_none_or(|key| facts.public_key == *key);
        let Some(own) = facts.iter().position(belongs) else {
            let certificate = self.certificate.path().display();
            return Err(self.key.unusable(format!("does not fit {certificate}; copy both from the same place again")));
        };
        // Some bundles begin with the CA, but the other side takes the first certificate for this member's.
        chain[..=own].rotate_right(1);
        facts[..=own].rotate_right(1);
        self.check_facts(&facts[0], now)?;

        let trusted = match port {
            Port::Clients if self.authorities.is_missing() => Vec::new(),
            _ => self.authorities.certificates()?,
        };
        let mut authorities = RootCertStore::empty();
        authorities.add_parsable_certificates(trusted.iter().cloned());
        let authorities = Arc::new(authorities);
        let trusted_facts = read_facts(&self.authorities, &trusted)?;
        if port == Port::Peers {
            let verified = verify_both_ends(&chain, &authorities, now);
            verified.map_err(|error| self.certificate.unusable(self.refusal(&error, &facts, &trusted_facts)))?;
        }
        let first = facts.iter().map(|facts| facts.ends).min();
        // An old CA may stay in the file while members change to the certificates of a new one.
        let last = trusted_facts.iter().map(|facts| facts.ends).max();
        let ends = [(&self.certificate, first), (&self.authorities, last)];
        let ends = ends.into_iter().filter_map(|(file, ends)| Some((file.path().to_owned(), ends?)));
        Ok(Certificates { own: Arc::new(CertifiedKey::new(chain, key)), authorities, ends: ends.collect() })
    }

    /// Checks the dates and the names of this member's certificate.
    fn check_facts(&self, own: &Facts, now: UnixTime) -> Result<(), Unusable> {
        let time = |seconds: i64| UnixTime::since_unix_epoch(Duration::from_secs(seconds.try_into().unwrap_or(0)));
        let (not_before, not_after) = (time(own.begins), time(own.ends));
        let refused = |error| Err(self.certificate.unusable(fault(&error)));
        if now > not_after {
            return refused(CertificateError::ExpiredContext { time: now, not_after });
        }
        if now < not_before {
            return refused(CertificateError::NotValidYetContext { time: now, not_before });
        }
        if own.hosts.is_empty() {
            return Err(self.certificate.unusable(
                "names no host: subjectAltName is missing, and the common name does not count; make one with `quorate \
                 cert member NAME --host HOST`",
            ));
        }
        Ok(())
    }

    /// Why the certificates of this member are refused.
    fn refusal(&self, error: &Error, chain: &[Facts], trusted: &[Facts]) -> String {
        let error = match error {
            Error::InvalidCertificate(CertificateError::UnknownIssuer | CertificateError::BadSignature) => {
                return self.missing_issuer(chain, trusted);
            }
            Error::InvalidCertificate(error) => error,
            error => return format!("is refused: {error}"),
        };
        fault(error)
    }

    /// Tells a missing intermediate CA from another CA, as far as that is possible.
    fn missing_issuer(&self, chain: &[Facts], trusted: &[Facts]) -> String {
        let authorities = self.authorities.path().display();
        let mut top = &chain[0];
        for _ in chain {
            top = chain.iter().find(|facts| facts.subject == top.issuer).unwrap_or(top);
        }
        let issuer = &top.issuer;
        if trusted.iter().any(|facts| facts.subject == *issuer) {
            return format!(
                "is from another CA than the one in {authorities}, although both are named {issuer:?}; make it again \
                 with `quorate cert member`, or copy the CA with which it was made"
            );
        }
        let trusted: Vec<&str> = trusted.iter().map(|facts| facts.subject.as_str()).collect();
        format!(
            "is signed by {issuer:?}, but {authorities} has {trusted:?}. If the signer is an intermediate CA, append \
             its certificate to this file; otherwise use the certificates of one CA"
        )
    }
}

/// The cryptography of all connections.
pub fn provider() -> Arc<CryptoProvider> {
    Arc::new(ring::default_provider())
}

fn read_facts(file: &PemFile, certificates: &[CertificateDer<'_>]) -> Result<Vec<Facts>, Unusable> {
    let facts = certificates.iter().map(|certificate| Facts::of(certificate));
    facts.collect::<Option<_>>().ok_or_else(|| file.unusable("has a certificate that cannot be read; copy it again"))
}

/// Checks that these certificates are those of a member, and not of a client: clients have certificates of the same CA.
///
/// The TLS library accepts a certificate that names no purpose for all of them. `openssl` makes such ones by default, so
/// clients have them too.
pub fn verify_member(chain: &[CertificateDer<'_>], authorities: &RootCertStore, now: UnixTime) -> Result<(), Error> {
    let (own, others) = chain.split_first().ok_or(Error::NoCertificatesPresented)?;
    let algorithms = provider().signature_verification_algorithms.all;
    let parsed = ParsedCertificate::try_from(own)?;
    verify_server_cert_signed_by_trust_anchor(&parsed, authorities, others, now, algorithms)?;
    if names_servers(own) {
        return Ok(());
    }
    let (required, presented) = (ExtendedKeyPurpose::ServerAuth, Vec::new());
    Err(CertificateError::InvalidPurposeContext { required, presented }.into())
}

fn verify_both_ends(
    chain: &[CertificateDer<'_>],
    authorities: &Arc<RootCertStore>,
    now: UnixTime,
) -> Result<(), Error> {
    verify_member(chain, authorities, now)?;
    client_verifier(authorities, true)?.verify_client_cert(&chain[0], &chain[1..], now).map(drop)
}

/// Checks the certificates of those who connect.
pub fn client_verifier(
    authorities: &Arc<RootCertStore>,
    must_authenticate: bool,
) -> Result<Arc<dyn ClientCertVerifier>, Error> {
    let verifier = WebPkiClientVerifier::builder_with_provider(Arc::clone(authorities), provider());
    let verifier = if must_authenticate { verifier } else { verifier.allow_unauthenticated() };
    verifier.build().map_err(|error| Error::General(error.to_string()))
}

#[cfg(test)]
mod tests;
