//! Lets other members confirm a failed check, because the cause may be the route of the member that made it.
//!
//! Invariants:
//! - A failure counts if most of the members that made the check saw it, and at least two. A member decides alone only
//!   if there is no other voter.
//! - A witness connects only to its own `check-networks`.
//! - A witness has no queue. Its load is bounded because each caller holds a place of its own lane meanwhile.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use quorate_base::runtime::tasks::Task;
use quorate_member::{MemberRecord, TrustedCall};
use quorate_proto::MemberId;
use quorate_services::{Check, Outcome, Prober};
use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tokio::time::timeout;

/// The time for the way to a witness and back, with a new connection between continents.
const TRAVEL_MAX: Duration = Duration::from_secs(2);
const PROBED_BY: &str = " (probed by ";

/// The reason in a note.
pub fn without_witnesses(note: &str) -> &str {
    note.rsplit_once(PROBED_BY).map_or(note, |(reason, _)| reason)
}

/// Makes the checks of other members on the current runtime, so that they delay no heartbeat.
pub fn serve(call: &TrustedCall, prober: Arc<Prober>) {
    let (tasks, runtime) = (call.member().tasks().clone(), Handle::current());
    call.consensus().set_witness(Box::new(move |asked| {
        let (prober, (answer, answered)) = (Arc::clone(&prober), oneshot::channel());
        tasks.spawn_until_stopped(Task::Witness, &runtime, async move {
            if let Some(check) = serde_json::from_slice::<Check>(&asked).ok().filter(|check| check.check().is_ok()) {
                // The caller may be gone.
                let _ = answer.send(prober.probe(&check).await);
            }
            Ok::<(), Infallible>(())
        });
        Box::pin(async move { serde_json::to_vec(&answered.await.ok()?).ok().map(Bytes::from) })
    }));
}

/// The outcome of a check that has failed here. The members that are `running` are asked first. `None`: no witness
/// has answered.
pub async fn confirm(
    call: &TrustedCall,
    check: &Check,
    failure: Outcome,
    running: &BTreeSet<MemberId>,
) -> Option<Outcome> {
    let mut others = call.consensus().status().members;
    let at = others.iter().position(|other| other.id == call.member().identity().member_id)?;
    // Each member begins with its successor, so that they share the load.
    others.rotate_left(at);
    let own = others.remove(0);
    others.retain(|other| !other.learner);
    others.sort_by_key(|other| !running.contains(&other.id));
    let majority = others.len().div_ceil(2) + 1;
    let (mut seen, mut unasked) = (vec![(own.name.as_str(), failure)], others.iter());
    loop {
        let failures = seen.iter().filter(|(_, outcome)| outcome.is_failure()).count();
        let missing = majority.saturating_sub(failures.max(seen.len() - failures));
        let asked: Vec<&MemberRecord> = unasked.by_ref().take(missing).collect();
        if asked.is_empty() {
            return verdict(&seen).filter(|_| seen.len() > 1 || others.is_empty());
        }
        let answers = join_all(asked.iter().map(|witness| ask(call, witness, check))).await;
        for (witness, answer) in asked.into_iter().zip(answers) {
            match answer {
                Ok(outcome) => seen.push((witness.name.as_str(), outcome)),
                Err(reason) => tracing::debug!(member = witness.name, reason, "a failed check was not confirmed"),
            }
        }
    }
}

async fn ask(call: &TrustedCall, witness: &MemberRecord, check: &Check) -> Result<Outcome, String> {
    let body = serde_json::to_vec(check).map_err(|error| error.to_string())?;
    let asked = call.consensus().probe_at(witness.id, &witness.peer_address, body.into());
    let answer = timeout(Duration::from_millis(check.timeout_ms) + TRAVEL_MAX, asked).await;
    let answer = answer.map_err(|late| late.to_string())??;
    serde_json::from_slice(&answer).map_err(|error| error.to_string())
}

/// What most of these members saw. A tie is no failure. A refusal at one of them shows that the host can be reached.
fn verdict(seen: &[(&str, Outcome)]) -> Option<Outcome> {
    let (failed, passed): (Vec<_>, Vec<_>) = seen.iter().partition(|(_, outcome)| outcome.is_failure());
    if passed.len() >= failed.len() {
        return Some(passed.first()?.1.clone());
    }
    let names: Vec<&str> = failed.iter().map(|(name, _)| *name).collect();
    let mut outcome = failed.iter().min_by_key(|(_, outcome)| matches!(outcome, Outcome::Silent(_)))?.1.clone();
    if let Outcome::Fail(reason) | Outcome::Silent(reason) = &mut outcome {
        *reason = format!("{reason}{PROBED_BY}{})", names.join(", "));
    }
    Some(outcome)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn most_members_decide_and_the_note_names_them() {
        let (silent, fail) = (|text: &str| Outcome::Silent(text.into()), |text: &str| Outcome::Fail(text.into()));
        let seen = [("a", silent("late")), ("b", Outcome::Pass), ("c", silent("late")), ("d", fail("refused"))];
        assert_eq!(verdict(&seen[..2]), Some(Outcome::Pass));
        assert_eq!(verdict(&seen[..3]), Some(silent("late (probed by a, c)")));
        assert_eq!(verdict(&seen), Some(fail("refused (probed by a, c, d)")));
    }
}
