//! The folder with the certificates of a member: `ca.crt`, `member.crt` and `member.key`. The last two may have
//! the names of cert-manager, `tls.crt` and `tls.key`.
//!
//! Invariants:
//! - Certificates that pass the checks are valid now, belong to the key and name a host.
//! - Those for the peer port are also signed by a valid CA in `ca.crt`, and name both ends of a connection as their purpose.

use std::fmt;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use tokio_rustls::rustls::client::verify_server_name;
use tokio_rustls::rustls::pki_types::{CertificateDer, UnixTime};
use tokio_rustls::rustls::server::ParsedCertificate;
use tokio_rustls::rustls::sign::CertifiedKey;
use tokio_rustls::rustls::{CertificateError, Error};
use xxhash_rust::xxh3::Xxh3;

use super::certificates::{Facts, Lifetime, SUPPORTED, fault, name_for};
use super::pem::{PemFile, Unusable};
use super::revocation::Revoked;
use super::trust::{Trust, provider};

/// The port for which certificates are used.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PortKind {
    Clients,
    Peers,
}

impl fmt::Display for PortKind {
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
    pub authorities: Trust,
    /// The lives of this member's certificate, and then of the CA that it depends on.
    pub lifetimes: Vec<Lifetime>,
}

impl Folder {
    pub fn read(dir: &Path) -> Self {
        let file = |name| PemFile::read(dir.join(name));
        let (certificate, other) = (file("member.crt"), file("tls.crt"));
        if certificate.is_missing() && !other.is_missing() {
            return Self { authorities: file("ca.crt"), certificate: other, key: file("tls.key") };
        }
        Self { authorities: file("ca.crt"), certificate, key: file("member.key") }
    }

    /// The file with the certificate of this member.
    pub fn certificate(&self) -> &PemFile {
        &self.certificate
    }

    /// The file with the CAs and the revocation lists.
    pub fn authorities(&self) -> &PemFile {
        &self.authorities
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

    pub fn check(&self, port: PortKind, now: UnixTime) -> Result<Certificates, Unusable> {
        let mut chain = self.certificate.certificates()?;
        let mut facts = read_facts(&self.certificate, &chain)?;
        let key = provider().key_provider.load_private_key(self.key.private_key()?);
        let unknown = format!("is of an unknown kind, or of one that is not supported, such as P-521; {SUPPORTED}");
        let key = key.map_err(|_| self.key.unusable(unknown))?;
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
            PortKind::Clients if self.authorities.is_missing() => Vec::new(),
            _ => self.authorities.certificates()?,
        };
        let trusted_facts = read_facts(&self.authorities, &trusted)?;
        let mut authorities = Trust::new(&trusted);
        if port == PortKind::Peers {
            let verified = authorities.verify_member(&chain, now);
            verified.map_err(|error| self.certificate.unusable(self.refusal(&error, &facts, &trusted_facts)))?;
        }
        // The lists come after that check: a member must use them even if they revoke its own certificate.
        if !trusted.is_empty() {
            authorities.revoked = Revoked::read(&self.authorities)?;
        }
        let lifetimes = self.lifetimes(&facts, authorities.signer_of(&chain, now), &trusted_facts);
        Ok(Certificates { own: Arc::new(CertifiedKey::new(chain, key)), authorities, lifetimes })
    }

    /// An old CA may stay in `ca.crt` while members change to a new one. It matters only if it is the `signer` of this
    /// member's certificate. On the client port, the signer may be missing from the file.
    fn lifetimes(&self, chain: &[Facts], signer: Option<&Facts>, trusted: &[Facts]) -> Vec<Lifetime> {
        let (certificate, authorities) = (self.certificate.path().display(), self.authorities.path().display());
        let lifetime = |of: String, facts: &Facts| Lifetime { of, begins: facts.begins, ends: facts.ends };
        let own = chain.iter().min_by_key(|facts| facts.ends).map(|facts| lifetime(certificate.to_string(), facts));
        let authority = match (signer, trusted.iter().max_by_key(|facts| facts.ends)) {
            (Some(signer), Some(newest)) if signer.ends < newest.ends => {
                Some(lifetime(format!("{certificate} is from the CA {:?}, which", signer.subject), signer))
            }
            (_, newest) => newest.map(|facts| lifetime(authorities.to_string(), facts)),
        };
        own.into_iter().chain(authority).collect()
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
                "names no host: subjectAltName is missing, as in all certificates of X.509 version 1, and the common \
                 name does not count; make one with `quorate cert member NAME --host HOST`",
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

fn read_facts(file: &PemFile, certificates: &[CertificateDer<'_>]) -> Result<Vec<Facts>, Unusable> {
    let facts = certificates.iter().map(|certificate| Facts::of(certificate));
    facts.collect::<Option<_>>().ok_or_else(|| file.unusable("has a certificate that cannot be read; copy it again"))
}

/// Checks a new certificate as a member would: that of a member for these hosts, or without hosts that of a client.
/// `Err` continues a sentence that begins with the certificate.
pub fn verify_new(certificate: &[u8], hosts: &[String], authority: &[u8]) -> Result<(), String> {
    let trust = Trust::new(&[authority.to_vec().into()]);
    let (chain, now) = ([CertificateDer::from(certificate)], UnixTime::now());
    let reason = |error| match error {
        Error::InvalidCertificate(error) => fault(&error),
        error => format!("is refused: {error}"),
    };
    if hosts.is_empty() { trust.verify_client(&chain, now) } else { trust.verify_member(&chain, now) }
        .map_err(reason)?;
    let parsed = ParsedCertificate::try_from(&chain[0]).map_err(reason)?;
    let is_wrong = |host: &&String| name_for(host).is_none_or(|name| verify_server_name(&parsed, &name).is_err());
    hosts.iter().find(is_wrong).map_or(Ok(()), |host| Err(format!("does not work for the host {host}")))
}

#[cfg(test)]
mod tests;
