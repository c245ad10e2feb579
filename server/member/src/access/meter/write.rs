//! A write of a call: it counts the leases that the command grants, and notes the command in the audit log.
//!
//! Invariants:
//! - Each write has one line, also if nobody waits for its outcome.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use quorate_base::error::{Happened, LimitReached, RequestError};
use quorate_proto::LeaseId;
use quorate_state::command::{Command, Owner, Principal, Txn, TxnOp};
use quorate_state::nodes::LeaseClaim;
use quorate_state::outcome::{Done, PutDone, TxnDone, TxnResult};

use super::Meter;
use crate::access::audit::Event;
use crate::access::limits::Resource;

/// A write of a call, until its outcome is known.
pub struct PendingWrite(Option<Box<Pending>>);

struct Pending {
    call: Arc<Meter>,
    who: Principal,
    /// For the audit log.
    command: Option<Command>,
    /// The leases that the command may grant.
    leases: Vec<LeaseId>,
    replayed: bool,
}

impl PendingWrite {
    /// Call it before the command is sent. It is refused if it would grant more leases than allowed.
    pub fn begin(call: Option<&Arc<Meter>>, who: &Principal, command: &Command) -> Result<Self, LimitReached> {
        let Some(call) = call else { return Ok(Self(None)) };
        let is_limited = call.sender.is_limited(Resource::Leases);
        let granted = if is_limited { granted_by(command) } else { Vec::new() };
        let logged = call.is_audited().then(|| command.clone());
        if granted.is_empty() && logged.is_none() {
            return Ok(Self(None));
        }
        let mut pending = Box::new(Pending {
            call: Arc::clone(call),
            who: who.clone(),
            command: logged,
            leases: Vec::new(),
            replayed: false,
        });
        for lease in granted {
            match pending.call.client.meters.leases.begin(lease, &pending.call.sender) {
                Ok(true) => pending.leases.push(lease),
                Ok(false) => {}
                Err(reached) => {
                    pending.end(&|_| Granted::No, |command| Event::write(command, Err(&reached.clone().into())));
                    return Err(reached);
                }
            }
        }
        Ok(Self(Some(pending)))
    }

    /// Says whether the answer is remembered from an earlier attempt.
    #[must_use]
    pub fn replayed(mut self, replayed: bool) -> Self {
        if let Some(pending) = &mut self.0 {
            pending.replayed = replayed;
        }
        self
    }

    /// The revision and the result of the command, or why it has none.
    pub fn end(mut self, outcome: Result<(i64, &Done), &RequestError>) {
        let Some(pending) = self.0.take() else { return };
        let granted = |lease| match outcome {
            Ok((_, done)) if grants(done, lease) => Granted::Yes,
            Err(RequestError::Consensus(error)) if error.happened() != Happened::No => Granted::Unknown,
            _ => Granted::No,
        };
        pending.end(&granted, |command| Event::write(command, outcome));
    }
}

/// The call has ended before the command. It may still take effect.
impl Drop for PendingWrite {
    fn drop(&mut self) {
        if let Some(pending) = self.0.take() {
            pending.end(&|_| Granted::Unknown, Event::abandoned);
        }
    }
}

/// Whether a command has granted a lease.
enum Granted {
    Yes,
    No,
    Unknown,
}

impl Pending {
    fn end(&self, granted: &dyn Fn(LeaseId) -> Granted, event: impl FnOnce(&Command) -> Event) {
        let counts = &self.call.client.meters.leases;
        for lease in &self.leases {
            match granted(*lease) {
                Granted::Yes => {}
                Granted::No => counts.end(*lease),
                Granted::Unknown => counts.doubt(*lease),
            }
        }
        if let Some(command) = &self.command {
            let mut event = event(command);
            event.replayed = self.replayed;
            self.call.has_written.store(true, Ordering::Relaxed);
            if event.is_refusal() {
                self.call.is_refused.store(true, Ordering::Relaxed);
            }
            self.call.tell_for(Some(&self.who), &event);
        }
    }
}

/// The leases that a command may grant.
fn granted_by(command: &Command) -> Vec<LeaseId> {
    fn of_txn(txn: &Txn, found: &mut Vec<LeaseId>) {
        for op in txn.then.iter().chain(&txn.otherwise) {
            match op {
                TxnOp::Put(put) => found.extend(of_owner(put.owner)),
                TxnOp::Txn(txn) => of_txn(txn, found),
                TxnOp::Range(_) | TxnOp::Delete(_) => {}
            }
        }
    }
    let mut found = Vec::new();
    match command {
        Command::LeaseGrant { lease, .. } | Command::LeaseClaim(LeaseClaim::Grant { lease, .. }) => found.push(*lease),
        Command::Put(put) => found.extend(of_owner(put.owner)),
        Command::Txn(txn) => of_txn(txn, &mut found),
        _ => {}
    }
    found
}

fn of_owner(owner: Owner) -> Option<LeaseId> {
    match owner {
        Owner::Ttl { lease, .. } => Some(lease),
        Owner::None | Owner::Lease(_) | Owner::Keep => None,
    }
}

/// Whether this lease is among the results of a command.
fn grants(done: &Done, wanted: LeaseId) -> bool {
    fn in_txn(done: &TxnDone, wanted: LeaseId) -> bool {
        done.results.iter().any(|result| match result {
            TxnResult::Put(PutDone { lease, .. }) => *lease == Some(wanted),
            TxnResult::Txn(done) => in_txn(done, wanted),
            TxnResult::Range(_) | TxnResult::Delete(_) => false,
        })
    }
    match done {
        Done::LeaseGrant { lease, .. } => *lease == wanted,
        Done::Put(PutDone { lease, .. }) => *lease == Some(wanted),
        Done::Txn(done) => in_txn(done, wanted),
        _ => false,
    }
}
