//! A rollout: edits that wait beside their subtree, while chosen readers try them. It is no key, so no read or watch sees it.
//!
//! Invariants:
//! - While a rollout exists, the configuration in its subtree is as at its beginning, and its edits have passed the schemas.
//! - It ends with its lease, with a change of that configuration, with a freeze or a close, with a new schema, and with an abort.
//! - Each end goes through `end_rollouts`, which records its verdict.
//! - No rollout lies inside another.

use std::collections::BTreeSet;
use std::sync::Arc;

use quorate_proto::{Key, LeaseId, Revision};

use super::{Breach, Pass, RolloutEnd, RuleEventKind, RuleOwner, covers, overlap};
use crate::change_log::Authorship;
use crate::codec::keys;
use crate::command::Envelope;
use crate::draft::{Draft, Stop};
use crate::key::KeyEdit;
use crate::leases;
use crate::outcome::{Change, Fault, LeaseChange, Rejection};
use crate::store::Read;
use crate::view::View;

const ROLLOUTS_MAX: usize = 64;
const OVERLAPS: &str = "another rollout runs at, above or below it";
const HAS_ENDED: &str = "its rollout has ended";
pub(super) const IS_FROZEN: &str = "its rule has a freeze";

/// The keys and values of the edits of one rollout. Each chosen reader gets them in one message.
pub const OFFERED_BYTES_MAX: usize = 1 << 20;

/// Begins a rollout, or takes its next step.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Offer {
    pub lease: LeaseId,
    /// Empty in a later step.
    pub edits: Vec<KeyEdit>,
    /// The names of the chosen readers.
    pub readers: BTreeSet<String>,
    /// A text for people.
    pub step: String,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Rollout {
    /// No other rollout of the cluster ever has it.
    pub id: u64,
    /// The revision of the store at its beginning.
    pub began_at: Revision,
    pub authorship: Authorship,
    /// The last one, with the edits of the first.
    pub offer: Offer,
}

impl<R: Read> View<R> {
    /// Decides the edits of an envelope as apply would, but checks neither rights nor the state version, and writes nothing.
    /// Returns the breaches of the rules that only warn.
    pub fn try_edits(&self, edits: &[KeyEdit], envelope: &Envelope) -> Result<Result<Vec<Breach>, Rejection>, Fault> {
        let mut draft = Draft::new(&self.read, self.head, Arc::default(), Arc::new(self.rules()?));
        Stop::split(draft.try_edits(edits, Pass::of(envelope)))
    }

    /// Decides any command as apply would at `now_ms`, but checks no rights, and writes nothing.
    pub fn rehearse(&self, envelope: &Envelope, now_ms: i64) -> Result<Result<(), Rejection>, Fault> {
        let mut draft = Draft::new(&self.read, self.head, Arc::default(), Arc::new(self.rules()?));
        draft.head.auth.enabled = false;
        draft.begin_batch(now_ms);
        Ok(draft.decide(envelope)?.map(drop))
    }

    /// The changes that a command would make at `now_ms` without rights and rules. A rejected command has none.
    pub fn changes_of(&self, envelope: &Envelope, now_ms: i64) -> Result<Vec<Change>, Fault> {
        let mut draft = Draft::new(&self.read, self.head, Arc::default(), Arc::default());
        draft.head.auth.enabled = false;
        draft.begin_batch(now_ms);
        Ok(if draft.decide(envelope)?.is_ok() { draft.changes } else { Vec::new() })
    }
}

impl<S: Read> Draft<'_, S> {
    fn try_edits(&mut self, edits: &[KeyEdit], pass: Pass<'_>) -> Result<Vec<Breach>, Stop> {
        let (head, rules) = (self.head, Arc::clone(&self.rules));
        self.store.begin();
        let tried = self.edit(edits).and_then(|()| self.judge(&rules, pass));
        self.roll_back(head);
        Ok(tried?.into_iter().filter_map(|tally| tally.warning).collect())
    }

    /// Returns the id of the rollout.
    pub(super) fn offer(&mut self, path: &Key, offer: &Offer, pass: Pass<'_>) -> Result<u64, Stop> {
        let rollout = if offer.edits.is_empty() {
            let running = self.running(path, offer.lease)?;
            Rollout { offer: Offer { edits: running.offer.edits.clone(), ..offer.clone() }, ..Rollout::clone(&running) }
        } else {
            self.check_offer(path, offer)?;
            self.try_edits(&offer.edits, pass)?;
            let authorship = Authorship { author: pass.author(), stamp_ms: self.head.stamp_ms };
            Rollout { id: self.rules.revision + 1, began_at: self.head.revision, authorship, offer: offer.clone() }
        };
        let id = rollout.id;
        self.set_record(keys::rollout(path.as_bytes()), Some(rollout.encode()));
        self.next_rules().rollouts.insert(path.as_bytes().to_vec().into(), Arc::new(rollout));
        Ok(id)
    }

    fn check_offer(&self, path: &Key, offer: &Offer) -> Result<(), Stop> {
        let invalid = |reason| Err(Rejection::Invalid(reason).into());
        if leases::lease(&self.store, offer.lease)?.is_none() {
            return Err(Rejection::LeaseNotFound { lease: offer.lease }.into());
        }
        if let Some(edit) = offer.edits.iter().find(|edit| !covers(path.as_bytes(), edit.key.as_bytes())) {
            return invalid(format!("{} is not in the subtree {path}; leave it out of the rollout", edit.key));
        }
        if self.rules.rollouts.keys().any(|other| overlap(other, path.as_bytes())) {
            return Err(not_as_expected(path, OVERLAPS).into());
        }
        if self.rules.rollouts.len() >= ROLLOUTS_MAX {
            return invalid(format!("a cluster has at most {ROLLOUTS_MAX} rollouts at once; wait until one has ended"));
        }
        Ok(())
    }

    pub(super) fn finish(&mut self, path: &Key, lease: LeaseId, pass: Pass<'_>) -> Result<(), Stop> {
        let running = self.running(path, lease)?;
        let pass = pass.finishing();
        self.ruled(pass, |draft| draft.edit(&running.offer.edits))?;
        // The edits may have changed no key.
        Ok(self.end_rollouts(RolloutEnd::Written, pass, |_, _, rollout| rollout.id == running.id)?)
    }

    pub(super) fn abort(&mut self, path: &Key, id: u64, has_failed: bool, pass: Pass<'_>) -> Result<(), Stop> {
        if !self.rules.rollouts.get(path.as_bytes()).is_some_and(|rollout| id == 0 || id == rollout.id) {
            return Err(not_as_expected(path, HAS_ENDED).into());
        }
        let end = if has_failed { RolloutEnd::Failed } else { RolloutEnd::Aborted };
        Ok(self.end_rollouts(end, pass, |_, rollout_path, _| rollout_path == path.as_bytes())?)
    }

    fn running(&self, path: &Key, lease: LeaseId) -> Result<Arc<Rollout>, Stop> {
        let running = self.rules.rollouts.get(path.as_bytes()).filter(|rollout| rollout.offer.lease == lease);
        running.cloned().ok_or_else(|| not_as_expected(path, HAS_ENDED).into())
    }

    /// Ends the rollouts whose leases the present command has ended.
    pub(crate) fn end_rollouts_of_leases(&mut self, pass: Pass<'_>) -> Result<(), Fault> {
        self.end_rollouts(RolloutEnd::LeaseEnded, pass, |draft, _, rollout| {
            draft.lease_changes.contains(&LeaseChange::Ended { lease: rollout.offer.lease })
        })
    }

    pub(super) fn end_rollouts(
        &mut self,
        end: RolloutEnd,
        pass: Pass<'_>,
        ends: impl Fn(&Self, &[u8], &Rollout) -> bool,
    ) -> Result<(), Fault> {
        if self.rules.rollouts.is_empty() {
            return Ok(());
        }
        let ended = self.rules.rollouts.iter().filter(|(path, rollout)| ends(self, path, rollout));
        for (path, rollout) in ended.map(|(path, rollout)| (path.clone(), Arc::clone(rollout))).collect::<Vec<_>>() {
            self.set_record(keys::rollout(&path), None);
            self.next_rules().rollouts.remove(&path);
            let (id, starter, step) = (rollout.id, rollout.authorship.clone(), rollout.offer.step.clone());
            self.add_event(RuleOwner::Operator.at(path), RuleEventKind::RolloutEnded { end, id, starter, step }, pass)?;
        }
        Ok(())
    }
}

/// The next step after a failed precondition of a rule or a rollout. It follows from the reason, because an older leader
/// sends only that.
pub(crate) fn advice(reason: &str) -> Option<&'static str> {
    match reason {
        OVERLAPS => {
            Some("wait for its end, see it with `quorate rollout status`, or end it with `quorate rollout abort`")
        }
        HAS_ENDED => Some("see `quorate log`"),
        IS_FROZEN => Some("wait until it is unfrozen"),
        _ => super::close::advice(reason),
    }
}

pub(super) fn not_as_expected(path: &Key, reason: &str) -> Rejection {
    Rejection::Precondition { key: path.clone(), reason: reason.to_owned(), current: Revision::ZERO }
}
