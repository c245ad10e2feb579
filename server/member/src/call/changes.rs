//! Tells a waiting read when its answer may have changed.
//!
//! Invariants:
//! - A wait shows no key and no value, so it needs no right. The read after it checks the rights.
//! - From its first wait on, a call counts as one watch for the limits of its client. So no later wait is refused.

use quorate_base::error::{ConsensusError, Happened, RequestError};
use quorate_base::runtime::latest;
use quorate_proto::Revision;
use quorate_state::accounts::AuthStatus;
use quorate_state::outcome::Rejection;

use crate::Call;
use crate::access::meter::OpenWatches;
use crate::watch::{OnContactLoss, Scope, WatchNotice, WatchOver, WatchSpec};

/// The waits of one call.
pub struct ChangeWait {
    call: Call,
    accounts: latest::Receiver<AuthStatus>,
    on_contact_loss: OnContactLoss,
    /// `None` until the first wait.
    counted: Option<OpenWatches>,
}

impl Call {
    /// Call it before the first read, so that no change of rights after that read is missed.
    pub fn change_wait(&self, on_contact_loss: OnContactLoss) -> ChangeWait {
        ChangeWait { call: self.clone(), accounts: self.member.hub.accounts(), on_contact_loss, counted: None }
    }
}

impl ChangeWait {
    /// Waits for a change in `scope` after `revision`, or for a change of accounts. Returns the revision that the next
    /// read must have. Fails when the credentials of the caller end. Safe to drop.
    pub async fn after(&mut self, scope: Scope, revision: Revision) -> Result<Revision, RequestError> {
        // The call has dropped the answer of its last read.
        drop(self.call.meter().and_then(|meter| meter.take_answer_room()));
        let is_first = self.counted.is_none();
        if is_first {
            let mut counted = OpenWatches::new(self.call.meter.clone());
            counted.add_unrecorded()?;
            self.counted = Some(counted);
        }
        let session = self.call.clone().of_cluster().session(self.on_contact_loss);
        let mut session = session.until(self.call.end_of_credentials());
        session.create(0, WatchSpec::new(scope, Some(revision.next())));
        if is_first {
            self.call.member.tasks.metrics.blocking_queries.inc();
        }
        loop {
            let notice = tokio::select! {
                biased;
                notice = session.next() => notice,
                Ok(()) = self.accounts.changed() => return Ok(revision),
            };
            match notice {
                WatchNotice::Events { items, .. } => {
                    return Ok(items.last().map_or(revision, |last| last.item.revision));
                }
                WatchNotice::Ended { over, .. } => return ended(over, revision),
                WatchNotice::Created { .. } | WatchNotice::Mark { .. } | WatchNotice::SessionMark { .. } => {}
            }
        }
    }
}

fn ended(over: WatchOver, revision: Revision) -> Result<Revision, RequestError> {
    match over {
        // The compacted history may have had a change.
        WatchOver::Compacted { compacted } => Ok(compacted),
        WatchOver::Cancelled => Ok(revision),
        WatchOver::Refused(refused) => Err(Rejection::Access(refused).into()),
        WatchOver::Moved(refusal) => Err(Rejection::Rule(refusal).into()),
        WatchOver::Unavailable(reason) => Err(ConsensusError::NoQuorum { reason, happened: Happened::No }.into()),
    }
}
