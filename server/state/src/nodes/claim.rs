//! Claimed leases: a lease with a secret, which belongs to one connection at a time.
//!
//! Invariants:
//! - The holder number begins at 1, and each resume raises it by one. A command with an older number is rejected.
//! - A resume names the holder that it replaces. So a delayed resume never takes the lease from a newer connection.
//! - The log and the store have only the hash of the secret.
//!
//! Example: two connections read the holder 1, and both send a resume. The first one in the log gets the holder 2. The other
//! one is rejected with `LeaseClaimed`. It must close, and must not try again: it cannot know that it is the newer one.

use std::fmt;

use quorate_proto::LeaseId;

use crate::codec::{keys, records};
use crate::command::LeaseEnd;
use crate::draft::{Draft, Stop};
use crate::flaw::Flaw;
use crate::leases;
use crate::outcome::{Done, LeaseChange, Rejection};
use crate::store::Read;
use crate::view::LeaseRecord;

/// A lease, as one of its holders knows it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Claim {
    pub lease: LeaseId,
    pub holder: u64,
}

impl Claim {
    /// The holder of a new lease.
    pub const FIRST_HOLDER: u64 = 1;
}

/// The SHA-256 of a secret. `Debug` does not show it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct LeaseSecret(pub [u8; 32]);

/// The part of a [`LeaseRecord`] that only claimed leases have.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ClaimRecord {
    pub secret: LeaseSecret,
    pub holder: u64,
}

/// Begins, moves or ends a claimed lease. Renewals, expiry and `LeaseRevoke` treat it like any other lease.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LeaseClaim {
    /// Like `LeaseGrant`, and answered by `Done::LeaseGrant`. The sender is [`Claim::FIRST_HOLDER`].
    Grant { lease: LeaseId, ttl_ms: u64, secret: LeaseSecret },
    /// Takes the lease from the holder `from`, and is answered by `Done::LeaseClaim`. It needs the rights of a renewal, and
    /// does not renew. A missing lease or another secret gets `LeaseNotFound`, and another holder `LeaseClaimed`.
    ///
    /// Read the holder when the connection arrives, even if the resume is sent only after a login.
    Resume { from: Claim, secret: LeaseSecret },
    /// Like `LeaseRevoke`, and answered by `Done::LeaseRevoke`. Another holder gets `LeaseClaimed`.
    Revoke(Claim),
}

impl LeaseClaim {
    pub fn lease(&self) -> LeaseId {
        match self {
            Self::Grant { lease, .. }
            | Self::Resume { from: Claim { lease, .. }, .. }
            | Self::Revoke(Claim { lease, .. }) => *lease,
        }
    }
}

impl fmt::Debug for LeaseSecret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("(hidden)")
    }
}

impl<S: Read> Draft<'_, S> {
    pub(crate) fn lease_claim(&mut self, command: &LeaseClaim) -> Result<Done, Stop> {
        match *command {
            LeaseClaim::Grant { lease, ttl_ms, secret } => {
                self.grant_asked(lease, ttl_ms)?;
                self.set_holder(lease, ClaimRecord { secret, holder: Claim::FIRST_HOLDER })?;
                Ok(Done::LeaseGrant { lease, ttl_ms })
            }
            LeaseClaim::Resume { from, secret } => {
                if self.claim_of(from.lease)?.secret != secret {
                    cov_mark::hit!(resume_with_another_secret);
                    return Err(Rejection::LeaseNotFound { lease: from.lease }.into());
                }
                self.check_holder(from)?;
                let holder = from.holder.saturating_add(u64::from(!Flaw::ResumeWithoutClaim.is_planted()));
                self.set_holder(from.lease, ClaimRecord { secret, holder })?;
                Ok(Done::LeaseClaim { holder })
            }
            LeaseClaim::Revoke(claim) => {
                self.check_holder(claim)?;
                Ok(Done::LeaseRevoke { deleted: self.revoke(&[claim.lease], LeaseEnd::Asked)? })
            }
        }
    }

    /// Rejects a command whose sender no longer holds the lease.
    pub(super) fn check_holder(&self, claim: Claim) -> Result<(), Stop> {
        if self.claim_of(claim.lease)?.holder == claim.holder {
            return Ok(());
        }
        cov_mark::hit!(lease_has_another_holder);
        Err(Rejection::LeaseClaimed { lease: claim.lease }.into())
    }

    /// A lease without a secret counts as missing.
    fn claim_of(&self, lease: LeaseId) -> Result<ClaimRecord, Stop> {
        let claim = leases::lease(&self.store, lease)?.and_then(|record| record.claim);
        Ok(claim.ok_or(Rejection::LeaseNotFound { lease })?)
    }

    fn set_holder(&mut self, lease: LeaseId, claim: ClaimRecord) -> Result<(), Stop> {
        let record = leases::lease(&self.store, lease)?.ok_or(Rejection::LeaseNotFound { lease })?;
        self.store.put(keys::lease(lease), records::lease(&LeaseRecord { claim: Some(claim), ..record }));
        self.node_writes.push((keys::lease(lease), claim.secret.0.to_vec().into()));
        self.lease_changes.push(LeaseChange::Claimed { lease, holder: claim.holder });
        Ok(())
    }
}
