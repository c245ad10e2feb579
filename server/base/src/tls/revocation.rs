//! The certificates that the revocation lists (CRLs) in `ca.crt` name.
//!
//! Invariants:
//! - A list counts because it is in `ca.crt`. Its signature and its dates do not matter: an old list is better than none.
//! - A revocation also ends open connections, when they next carry data.

use std::collections::HashSet;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::RwLock;
use tokio_rustls::rustls::pki_types::CertificateDer;
use tokio_rustls::rustls::{CertificateError, Error};
use x509_parser::{parse_x509_certificate, parse_x509_crl};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::pem::{PemFile, Unusable};

/// The issuers and serial numbers of revoked certificates. Cloning is cheap.
#[derive(Debug, Clone, Default)]
pub struct Revoked(Arc<HashSet<(Vec<u8>, Vec<u8>)>>);

/// The lists that a port uses now.
#[derive(Default)]
pub struct NewestRevoked {
    revoked: RwLock<Revoked>,
    /// Counts the changes, so that a connection needs no lock to see that there is none.
    changes: AtomicU64,
}

/// Checks the certificates of one open connection again after each change of the lists.
pub struct RevocationCheck {
    newest: Arc<NewestRevoked>,
    changes_seen: u64,
}

impl Revoked {
    pub fn read(file: &PemFile) -> Result<Self, Unusable> {
        let mut revoked = HashSet::new();
        for list in file.revocation_lists()? {
            let damaged = |_| file.unusable("has a revocation list that cannot be read; copy it again");
            let (_, list) = parse_x509_crl(&list).map_err(damaged)?;
            let serials = list.iter_revoked_certificates().map(|entry| entry.serial().to_bytes_be());
            revoked.extend(serials.map(|serial| (list.issuer().as_raw().to_vec(), serial)));
        }
        Ok(Self(Arc::new(revoked)))
    }

    /// The number of revoked certificates, and a hash of them that does not depend on the order of the lists.
    pub fn summary(&self) -> (usize, u64) {
        let hashes = self.0.iter().map(|(issuer, serial)| xxh3_64_with_seed(serial, xxh3_64(issuer)));
        (self.0.len(), hashes.fold(0, u64::wrapping_add))
    }

    /// Whether one of the certificates is revoked. One that cannot be read may be, so it counts too.
    pub fn has_any(&self, chain: &[CertificateDer<'_>]) -> bool {
        let is_revoked = |certificate: &CertificateDer<'_>| {
            parse_x509_certificate(certificate).ok().is_none_or(|(_, parsed)| {
                self.0.contains(&(parsed.issuer().as_raw().to_vec(), parsed.serial.to_bytes_be()))
            })
        };
        !self.0.is_empty() && chain.iter().any(is_revoked)
    }
}

impl NewestRevoked {
    pub fn replace(&self, revoked: Revoked) {
        *self.revoked.write() = revoked;
        self.changes.fetch_add(1, Ordering::Release);
    }
}

impl RevocationCheck {
    /// The lists may have changed during the handshake, so the first check takes no change as seen.
    pub fn new(newest: &Arc<NewestRevoked>) -> Self {
        Self { newest: Arc::clone(newest), changes_seen: 0 }
    }

    pub fn check(&mut self, chain: &[CertificateDer<'_>]) -> io::Result<()> {
        let changes = self.newest.changes.load(Ordering::Acquire);
        if changes != self.changes_seen && self.newest.revoked.read().has_any(chain) {
            return Err(io::Error::new(io::ErrorKind::InvalidData, Error::from(CertificateError::Revoked)));
        }
        self.changes_seen = changes;
        Ok(())
    }
}
