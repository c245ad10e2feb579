//! Runs a job for as long as this member leads.

use std::convert::Infallible;

use quorate_consensus::Leadership;

use crate::Member;

/// Starts a job whenever this member begins to lead. It completes when the member has stopped.
pub async fn while_leading<F: Future<Output = Infallible>>(member: &Member, job: impl Fn() -> F) {
    let mut leadership = member.consensus.leadership();
    loop {
        let now = *leadership.borrow_and_update();
        let has_ended = tokio::select! {
            biased;
            changed = leadership.changed() => changed.is_err(),
            never = job(), if matches!(now, Leadership::Leading { .. }) => match never {},
        };
        if has_ended {
            return;
        }
    }
}
