//! Tells a repeated request from another request with the same id.
//!
//! Invariants:
//! - All attempts of a request have the same fingerprint. So it leaves out what a member fills in for each attempt: the
//!   ids of new leases and API tokens, salted hashes, the end of a token, and limits that may differ between programs.
//! - All sessions of a user are the same sender, at every auth revision.
//! - These hashes are stored, and count for the digest. A change of them needs a new state version.

use std::borrow::Cow;

use bytes::Bytes;
use quorate_proto::{ApiTokenId, LeaseId};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use crate::accounts::{AccountChange, IssuerChange, KeySource, SecretHash};
use crate::codec::Writer;
use crate::codec::records::Head;
use crate::command::{Command, Envelope, Fingerprint, Owner, Principal, Put, Txn, TxnOp};
use crate::rules::RuleOwner;
use crate::versions;

/// The sender of a request while access control is disabled.
const ANYBODY: u64 = 0;

/// Who has sent which command under a request id.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Origin {
    pub(crate) sender: u64,
    pub(crate) command: u64,
}

impl Origin {
    /// `None`: the state version in force does not remember origins.
    pub(crate) fn of(envelope: &Envelope, head: &Head) -> Option<Self> {
        let sender = || if head.auth.enabled { sender(&envelope.principal) } else { ANYBODY };
        (head.state_version >= versions::ORIGINS)
            .then(|| Self { sender: sender(), command: Fingerprint::of(&envelope.command).hash })
    }

    /// Access control may be enabled or disabled between two attempts. So an unknown sender matches every other one.
    pub(crate) fn has_sender_of(self, other: Self) -> bool {
        self.sender == other.sender || self.sender == ANYBODY || other.sender == ANYBODY
    }
}

/// Never [`ANYBODY`].
fn sender(who: &Principal) -> u64 {
    let hash = match who {
        Principal::Nobody => xxh3_64_with_seed(b"", 0),
        Principal::Cluster => xxh3_64_with_seed(b"", 1),
        Principal::ApiToken(id) => xxh3_64_with_seed(&id.get().to_be_bytes(), 2),
        Principal::User { name, .. } => xxh3_64_with_seed(name.as_bytes(), 3),
    };
    hash | 1
}

impl Fingerprint {
    pub fn of(command: &Command) -> Self {
        if let Command::Refused(fingerprint, _) = command {
            return *fingerprint;
        }
        let mut asked = Cow::Borrowed(command);
        // The most frequent commands have nothing to clear.
        if !matches!(command, Command::Nodes(_) | Command::Put(Put { owner: Owner::None | Owner::Lease(_), .. })) {
            clear(asked.to_mut());
        }
        let hash = xxh3_64(&Writer::for_command(command).command(&asked).finish());
        Self { kind: kind_of(command), hash }
    }
}

pub(crate) fn kind_of(command: &Command) -> u8 {
    match command {
        Command::Put(_) => 1,
        Command::Delete(_) => 2,
        Command::Txn(_) => 3,
        Command::CopyTree(_) => 4,
        Command::LeaseGrant { .. } => 5,
        Command::LeaseRevoke { .. } => 6,
        Command::LeaseCheckpoint(_) => 7,
        Command::Compact { .. } => 8,
        Command::SetStateVersion(_) => 9,
        Command::Scrub => 10,
        Command::Accounts(_) => 11,
        Command::Nodes(_) => 12,
        Command::LeaseClaim(_) => 13,
        Command::Edit(_) => 14,
        Command::Rules { .. } => 15,
        Command::Refused(fingerprint, _) => fingerprint.kind,
    }
}

/// Replaces the values that a member has filled in by constants.
fn clear(command: &mut Command) {
    match command {
        Command::Put(put) => clear_put(put),
        Command::Delete(delete) => delete.limit = None,
        Command::Txn(txn) => clear_txn(txn),
        Command::CopyTree(copy) => copy.limit = 0,
        Command::LeaseGrant { lease, .. } => clear_lease(lease),
        Command::Accounts(AccountChange::UserAdd { password, .. } | AccountChange::UserPassword { password, .. }) => {
            if let Some(hash) = password {
                *hash = SecretHash(Bytes::new());
            }
        }
        Command::Accounts(AccountChange::TokenAdd { id, token }) => {
            *id = ApiTokenId::new(1).unwrap_or(*id);
            (token.hash, token.expires_ms) = (SecretHash(Bytes::new()), None);
        }
        Command::Accounts(AccountChange::Issuers(change)) => {
            if let IssuerChange::Add { issuer, .. } = &mut **change
                && issuer.source != KeySource::File
            {
                issuer.keys.clear();
            }
        }
        // The member chooses it by the rights of the sender, which may change between two attempts.
        Command::Rules { owner, .. } => *owner = RuleOwner::Operator,
        Command::Accounts(_)
        | Command::LeaseRevoke { .. }
        | Command::LeaseCheckpoint(_)
        | Command::Compact { .. }
        | Command::SetStateVersion(_)
        | Command::Scrub
        | Command::Nodes(_)
        | Command::LeaseClaim(_)
        | Command::Edit(_)
        | Command::Refused(..) => {}
    }
}

fn clear_txn(txn: &mut Txn) {
    for op in txn.then.iter_mut().chain(&mut txn.otherwise) {
        match op {
            TxnOp::Range(query) => query.bytes_max = None,
            TxnOp::Put(put) => clear_put(put),
            TxnOp::Delete(delete) => delete.limit = None,
            TxnOp::Txn(nested) => clear_txn(nested),
        }
    }
}

fn clear_put(put: &mut Put) {
    if let Owner::Ttl { lease, .. } = &mut put.owner {
        clear_lease(lease);
    }
}

fn clear_lease(lease: &mut LeaseId) {
    *lease = LeaseId::new(1).unwrap_or(*lease);
}
