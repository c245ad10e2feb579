//! Decides which certificates a member trusts: by the CAs and revocation lists in `ca.crt`, and by the names of the
//! allowed members.
//!
//! Invariants:
//! - The dates of a CA are checked in each handshake. The TLS library ignores them.
//! - Both ends of a connection between members apply the same rule.

use std::sync::Arc;

use tokio_rustls::rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use tokio_rustls::rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use tokio_rustls::rustls::crypto::{
    CryptoProvider, WebPkiSupportedAlgorithms, ring, verify_tls12_signature, verify_tls13_signature,
};
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName, TrustAnchor, UnixTime};
use tokio_rustls::rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use tokio_rustls::rustls::server::{ParsedCertificate, WebPkiClientVerifier};
use tokio_rustls::rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, ExtendedKeyPurpose, RootCertStore,
    SignatureScheme,
};

use super::certificates::{Facts, day, distrusted, fault, is_unsupported, names_servers, seconds, user_name};
use super::revocation::Revoked;

/// The content of `ca.crt`.
#[derive(Debug, Clone, Default)]
pub struct Trust {
    authorities: Vec<Authority>,
    pub revoked: Revoked,
}

#[derive(Debug, Clone)]
struct Authority {
    certificate: CertificateDer<'static>,
    anchor: TrustAnchor<'static>,
    facts: Facts,
}

/// The setting `allowed-members`. Without names, it allows all members.
#[derive(Debug, Clone, Default)]
pub struct AllowedMembers(pub Vec<String>);

/// Checks the certificate of the other side in a handshake.
#[derive(Debug)]
pub struct Verifier {
    trust: Trust,
    /// `Some`: the other side must be a member.
    members: Option<AllowedMembers>,
    must_authenticate: bool,
    subjects: Vec<DistinguishedName>,
    algorithms: WebPkiSupportedAlgorithms,
}

/// The cryptography of all connections.
pub fn provider() -> Arc<CryptoProvider> {
    Arc::new(ring::default_provider())
}

impl Trust {
    /// Trusts these CAs, without revocations.
    pub fn new(certificates: &[CertificateDer<'static>]) -> Self {
        let authority = |certificate: &CertificateDer<'static>| {
            let anchor = webpki::anchor_from_trusted_cert(certificate).ok()?.to_owned();
            Some(Authority { certificate: certificate.clone(), anchor, facts: Facts::of(certificate)? })
        };
        Self { authorities: certificates.iter().filter_map(authority).collect(), revoked: Revoked::default() }
    }

    /// The number of CAs, including those that have expired.
    pub fn len(&self) -> usize {
        self.authorities.len()
    }

    pub fn is_empty(&self) -> bool {
        self.authorities.is_empty()
    }

    /// The CA that keeps these certificates of a server valid for the longest time.
    pub fn signer_of(&self, chain: &[CertificateDer<'_>], now: UnixTime) -> Option<&Facts> {
        let signers = self.authorities.iter().filter(|ca| signed_for_server(chain, &roots([*ca]), now).is_ok());
        signers.map(|ca| &ca.facts).max_by_key(|facts| facts.ends)
    }

    /// Checks that these certificates are those of a member, and not of a client: clients have certificates of the same
    /// CA.
    ///
    /// The TLS library accepts a certificate that names no purpose for all of them. `openssl` makes such ones by default,
    /// so clients have them too.
    pub fn verify_member(&self, chain: &[CertificateDer<'_>], now: UnixTime) -> Result<(), Error> {
        self.verify_server(chain, now)?;
        if !chain.first().is_some_and(|own| names_servers(own)) {
            let (required, presented) = (ExtendedKeyPurpose::ServerAuth, Vec::new());
            return Err(CertificateError::InvalidPurposeContext { required, presented }.into());
        }
        self.verify_client(chain, now)
    }

    pub fn verify_client(&self, chain: &[CertificateDer<'_>], now: UnixTime) -> Result<(), Error> {
        let (own, others) = chain.split_first().ok_or(Error::NoCertificatesPresented)?;
        self.verify(chain, now, |roots| {
            // The library refuses to build a verifier without CAs.
            let verifier = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider()).build();
            verifier.map_err(|_| CertificateError::UnknownIssuer)?.verify_client_cert(own, others, now).map(drop)
        })
    }

    fn verify_server(&self, chain: &[CertificateDer<'_>], now: UnixTime) -> Result<(), Error> {
        self.verify(chain, now, |roots| signed_for_server(chain, &roots, now))
    }

    /// Runs `is_signed` with the CAs that count now.
    fn verify(
        &self,
        chain: &[CertificateDer<'_>],
        now: UnixTime,
        is_signed: impl Fn(RootCertStore) -> Result<(), Error>,
    ) -> Result<(), Error> {
        let valid = self.authorities.iter().filter(|ca| self.why_invalid(ca, now).is_none());
        match is_signed(roots(valid)) {
            Ok(()) if self.revoked.has_any(chain) => Err(CertificateError::Revoked.into()),
            Ok(()) => Ok(()),
            // The alert for this error would make the other side think of a wrong CA.
            Err(Error::InvalidCertificate(error)) if is_unsupported(&error) => Err(distrusted(fault(&error))),
            Err(error) => {
                let reason = |ca| self.why_invalid(ca, now).filter(|_| is_signed(roots([ca])).is_ok());
                Err(self.authorities.iter().find_map(reason).map_or(error, distrusted))
            }
        }
    }

    /// Why the certificates of this CA are refused. Continues a sentence that begins with such a certificate.
    fn why_invalid(&self, ca: &Authority, now: UnixTime) -> Option<String> {
        let Facts { subject, begins, ends, .. } = &ca.facts;
        let reason = if seconds(now) > *ends {
            format!("expired on {}; make a new certificate with a valid CA", day(*ends))
        } else if seconds(now) < *begins {
            format!("is valid only from {} on; check the clocks of both machines", day(*begins))
        } else if self.revoked.has_any(std::slice::from_ref(&ca.certificate)) {
            "is revoked; make a new certificate with a valid CA".to_owned()
        } else {
            return None;
        };
        Some(format!("is from the CA {subject:?}, which {reason}"))
    }
}

fn roots<'a>(authorities: impl IntoIterator<Item = &'a Authority>) -> RootCertStore {
    authorities.into_iter().map(|ca| ca.anchor.clone()).collect()
}

fn signed_for_server(chain: &[CertificateDer<'_>], roots: &RootCertStore, now: UnixTime) -> Result<(), Error> {
    let (own, others) = chain.split_first().ok_or(Error::NoCertificatesPresented)?;
    let algorithms = provider().signature_verification_algorithms.all;
    verify_server_cert_signed_by_trust_anchor(&ParsedCertificate::try_from(own)?, roots, others, now, algorithms)
}

impl AllowedMembers {
    /// Checks the common name and the hosts of a certificate. One allowed name is enough. `Err` continues a sentence that
    /// begins with the certificate.
    pub fn check(&self, certificate: &[u8]) -> Result<(), String> {
        let mut names: Vec<String> = user_name(certificate).into_iter().collect();
        names.extend(Facts::of(certificate).map(|facts| facts.hosts).unwrap_or_default());
        names.dedup();
        if self.0.is_empty() || self.0.iter().any(|allowed| names.iter().any(|name| matches(allowed, name))) {
            return Ok(());
        }
        Err(format!("has the names {names:?}, but allowed-members lists none of them; add one if this is a member"))
    }
}

/// In `allowed`, `*.` stands for one label. A `*` in a certificate stands for nothing.
fn matches(allowed: &str, name: &str) -> bool {
    match (allowed.strip_prefix("*."), name.split_once('.')) {
        (Some(domain), Some((_, rest))) => domain.eq_ignore_ascii_case(rest),
        _ => allowed.eq_ignore_ascii_case(name),
    }
}

impl Verifier {
    pub fn new(trust: Trust, members: Option<AllowedMembers>, must_authenticate: bool) -> Self {
        let subjects = roots(&trust.authorities).subjects();
        Self { trust, members, must_authenticate, subjects, algorithms: provider().signature_verification_algorithms }
    }

    /// Checks that these certificates are those of an allowed member. A verifier of the client port knows no members.
    pub fn verify_member(&self, chain: &[CertificateDer<'_>], now: UnixTime) -> Result<(), Error> {
        let (Some(members), Some(own)) = (&self.members, chain.first()) else {
            return Err(Error::NoCertificatesPresented);
        };
        self.trust.verify_member(chain, now)?;
        members.check(own).map_err(distrusted)
    }
}

fn chain<'a>(own: &CertificateDer<'a>, others: &'a [CertificateDer<'a>]) -> Vec<CertificateDer<'a>> {
    std::iter::once(own).chain(others).cloned().collect()
}

impl ClientCertVerifier for Verifier {
    fn client_auth_mandatory(&self) -> bool {
        self.must_authenticate
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &self.subjects
    }

    fn verify_client_cert(
        &self,
        own: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let chain = chain(own, others);
        if self.members.is_some() { self.verify_member(&chain, now) } else { self.trust.verify_client(&chain, now) }?;
        Ok(ClientCertVerified::assertion())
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

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        own: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let chain = chain(own, others);
        if self.members.is_some() { self.verify_member(&chain, now) } else { self.trust.verify_server(&chain, now) }?;
        verify_server_name(&ParsedCertificate::try_from(own)?, name)?;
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
