//! Closes a subtree, opens it, and takes the steps of its move to another cluster.
//!
//! ```text
//! source:       Close ──────────────── Promise ─────────────────────────── Confirm
//! destination:         Expect ─────────────────── Fill … Fill ── Complete
//! ```
//!
//! Invariants:
//! - Only the operator's rule has a [`Close`] or an [`Arrival`]. An incomplete arrival has a close.
//! - Each step names the close of the source. So no copy continues after the source was open in between.
//! - A close has at most one destination. No two overlapping subtrees are promised or expected.
//! - Repeating a step changes nothing. Only [`MoveStep::Complete`] and [`MoveStep::Open`] end a close.

use std::sync::Arc;

use quorate_proto::{Key, Revision};

use super::rollout::not_as_expected;
use super::{MovedRecord, Pass, RolloutEnd, Rule, RuleEventKind, RuleName, RuleOwner, Rules, Usage};
use super::{overlap, paths_above, ranges_of};
use crate::codec::keys;
use crate::draft::{Draft, Stop};
use crate::outcome::{Fault, Rejection};
use crate::store::Read;
use crate::view::View;
use crate::{history, scan};

pub(super) const IS_CLOSED: &str = "it is closed";
/// The step in the event of [`MoveStep::Complete`].
pub(super) const IMPORT_ENDED: &str = "open after its import";
const IS_OPEN: &str = "it has no close of its own";
const WAS_OPENED: &str = "it was opened since the import began";
const HAS_KEYS: &str = "this cluster has keys there";
const HAS_MOVED: &str = "it has moved to ";
const IS_INCOMPLETE: &str = "it has an incomplete import from ";
const IS_COMPLETE: &str = "its import is complete";
const IS_SERVED: &str = "it was imported earlier, and is open";
const NOT_EXPECTED: &str = "it no longer expects this import";

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Close {
    /// No other close of the cluster has it.
    pub id: u64,
    pub note: String,
    /// The only cluster that may serve the subtree.
    pub destination: Option<OtherCluster>,
    /// The destination has the whole subtree. So an author who overrides the rules may delete the keys here.
    pub is_confirmed: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OtherCluster {
    /// The id with which it was founded. A recovery keeps it.
    pub id: u64,
    /// For people.
    pub name: String,
}

/// The import of a subtree from another cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Arrival {
    pub source: OtherCluster,
    pub close_id: u64,
    pub is_complete: bool,
}

/// `close_id` is always that of the source.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MoveStep {
    /// Creates the rule if there is none. An empty note keeps the present one.
    Close {
        note: String,
    },
    Open {
        accepts_loss: bool,
    },
    Promise {
        destination: OtherCluster,
        close_id: u64,
    },
    /// Closes the subtree, which must have no keys.
    Expect {
        source: OtherCluster,
        close_id: u64,
    },
    Fill {
        source_id: u64,
        close_id: u64,
        records: Vec<MovedRecord>,
    },
    Complete {
        source_id: u64,
        close_id: u64,
    },
    Confirm {
        destination_id: u64,
        close_id: u64,
    },
}

impl Rule {
    /// The close with this id.
    pub fn close_of(&self, path: &Key, close_id: u64) -> Result<&Close, Rejection> {
        self.close.as_ref().filter(|close| close.id == close_id).ok_or_else(|| not_as_expected(path, WAS_OPENED))
    }

    fn arrival_of(&self, source_id: u64, close_id: u64) -> Option<&Arrival> {
        self.arrival.as_ref().filter(|arrival| (arrival.source.id, arrival.close_id) == (source_id, close_id))
    }

    /// Refuses a subtree whose keys are not the valid ones: another cluster has them.
    fn check_at_home(&self, path: &Key) -> Result<(), Rejection> {
        self.check_not_promised(path)?;
        match &self.arrival {
            Some(Arrival { source, is_complete: false, .. }) => {
                Err(not_as_expected(path, &format!("{IS_INCOMPLETE}{source}")))
            }
            _ => Ok(()),
        }
    }

    fn check_not_promised(&self, path: &Key) -> Result<(), Rejection> {
        match self.close.as_ref().and_then(|close| close.destination.as_ref()) {
            Some(destination) => Err(not_as_expected(path, &format!("{HAS_MOVED}{destination}"))),
            None => Ok(()),
        }
    }
}

impl std::fmt::Display for OtherCluster {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "the cluster {} ({:016x})", super::limits::escaped(&self.name), self.id)
    }
}

impl Rules {
    /// The widest closed rule that covers a key.
    pub(super) fn close_above(&self, key: &[u8]) -> Option<(RuleName, &Close)> {
        paths_above(key).find_map(|path| {
            let (path, rule) = self.by_owner[RuleOwner::Operator as usize].get_key_value(path)?;
            let close = rule.close.as_ref()?;
            Some((RuleOwner::Operator.at(path.clone()), close))
        })
    }

    /// A copy of an outer subtree would bring back an inner one that has moved, and the other way round.
    fn check_neighbours(&self, path: &Key) -> Result<(), Stop> {
        for (other, rule) in &self.by_owner[RuleOwner::Operator as usize] {
            if other != path.as_bytes() && overlap(other, path.as_bytes()) {
                rule.check_at_home(&history::key_of(other.clone())?)?;
            }
        }
        Ok(())
    }

    /// Refuses a subtree that cannot take a new import. An earlier one that has written nothing is simply replaced.
    fn check_vacant<R: Read>(&self, read: &R, path: &Key, rule: &Rule) -> Result<(), Stop> {
        // The counters of its directories would fall, even if it has no key at the moment.
        if rule.arrival.is_some() && rule.close.is_none() {
            return Err(not_as_expected(path, IS_SERVED).into());
        }
        if has_keys(read, path)? {
            rule.check_at_home(path)?;
            return Err(not_as_expected(path, HAS_KEYS).into());
        }
        rule.check_not_promised(path)?;
        self.check_neighbours(path)
    }

    /// The operator's rule of a path as it would be after a step.
    fn after_step<R: Read>(&self, read: &R, now: Revision, path: &Key, step: &MoveStep) -> Result<Rule, Stop> {
        let name = RuleOwner::Operator.at(path.to_bytes());
        let mut rule = self.get(&name).cloned().unwrap_or_default();
        let refuse = |reason| Err(not_as_expected(path, reason).into());
        // Both numbers only rise, and each close raises the second. A restore raises the first by far more.
        let id = now.0.cast_unsigned().wrapping_add(self.revision + 1);
        let new_close = |note: String| Close { id, note, destination: None, is_confirmed: false };
        match step {
            MoveStep::Close { note } if note.is_empty() && rule.close.is_some() => {}
            MoveStep::Close { note } => rule.close.get_or_insert(new_close(String::new())).note.clone_from(note),
            MoveStep::Open { .. } if rule.close.is_none() => return refuse(IS_OPEN),
            MoveStep::Open { accepts_loss } => {
                if !accepts_loss {
                    rule.check_at_home(path)?;
                }
                (rule.close, rule.arrival) = (None, rule.arrival.filter(|arrival| arrival.is_complete));
            }
            MoveStep::Promise { destination, close_id } => {
                let close = rule.close_of(path, *close_id)?.clone();
                // After a confirmed move, the old copy is outdated, and may be deleted.
                if close.is_confirmed || close.destination.as_ref().is_none_or(|it| it.id != destination.id) {
                    rule.check_at_home(path)?;
                    self.check_neighbours(path)?;
                    rule.close = Some(Close { destination: Some(destination.clone()), ..close });
                }
            }
            MoveStep::Confirm { destination_id, close_id } => {
                let close = rule.close_of(path, *close_id)?.clone();
                if close.destination.as_ref().is_none_or(|promised| promised.id != *destination_id) {
                    return refuse(NOT_EXPECTED);
                }
                rule.close = Some(Close { is_confirmed: true, ..close });
            }
            MoveStep::Expect { source, close_id } => match rule.arrival_of(source.id, *close_id) {
                Some(arrival) if arrival.is_complete => return refuse(IS_COMPLETE),
                Some(_) => {}
                None => {
                    self.check_vacant(read, path, &rule)?;
                    rule.close.get_or_insert(new_close("it is being imported".to_owned()));
                    rule.arrival = Some(Arrival { source: source.clone(), close_id: *close_id, is_complete: false });
                }
            },
            MoveStep::Fill { source_id, close_id, .. } | MoveStep::Complete { source_id, close_id } => {
                match (rule.arrival_of(*source_id, *close_id).cloned(), matches!(step, MoveStep::Fill { .. })) {
                    (None, _) => return refuse(NOT_EXPECTED),
                    (Some(arrival), true) if arrival.is_complete => return refuse(IS_COMPLETE),
                    (Some(arrival), false) if !arrival.is_complete => {
                        (rule.close, rule.arrival) = (None, Some(Arrival { is_complete: true, ..arrival }));
                    }
                    (Some(_), _) => {}
                }
            }
        }
        self.check_room(&name, &rule)?;
        Ok(rule)
    }
}

impl<R: Read> View<R> {
    pub(crate) fn is_closed(&self, key: &Key) -> Result<bool, Fault> {
        for path in paths_above(key.as_bytes()) {
            let rule = self.stored_rule(&RuleOwner::Operator.at(path.to_vec().into()))?;
            if rule.is_some_and(|rule| rule.close.is_some()) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Decides a step as apply would, but checks neither rights, nor the state version, nor records, and writes nothing.
    pub fn try_move(&self, path: &Key, step: &MoveStep) -> Result<Result<(), Rejection>, Fault> {
        Stop::split(self.rules()?.after_step(&self.read, self.revision(), path, step).map(drop))
    }
}

impl<S: Read> Draft<'_, S> {
    pub(super) fn move_subtree(&mut self, name: RuleName, step: &MoveStep, pass: Pass<'_>) -> Result<(), Stop> {
        if name.owner != RuleOwner::Operator {
            return Err(Rejection::Invalid("only the operator's rule can be closed".to_owned()).into());
        }
        let path = history::key_of(name.path.clone())?;
        let rule = self.rules.after_step(&self.store, self.head.revision, &path, step)?;
        let event = match step {
            MoveStep::Fill { records, .. } => return self.ruled(pass.importing(), |draft| draft.fill(&path, records)),
            _ if self.rules.get(&name) == Some(&rule) => return Ok(()),
            MoveStep::Close { note } if note.is_empty() => RuleEventKind::Closed("close".to_owned()),
            MoveStep::Close { note } => RuleEventKind::Closed(format!("close ({note})")),
            MoveStep::Promise { destination, .. } => RuleEventKind::Closed(format!("move to {destination}")),
            MoveStep::Expect { source, .. } => {
                self.drop_counters(&path)?;
                RuleEventKind::Closed(format!("close for an import from {source}"))
            }
            MoveStep::Confirm { .. } => RuleEventKind::Closed("move complete".to_owned()),
            MoveStep::Open { .. } => RuleEventKind::Opened("open".to_owned()),
            MoveStep::Complete { .. } => RuleEventKind::Opened(IMPORT_ENDED.to_owned()),
        };
        if self.rules.get(&name).is_none() {
            let uncounted = matches!(step, MoveStep::Close { .. }).then_some(self.head.revision);
            self.set_usage(&name, &Usage { uncounted, kept_after: self.head.revision, ..Usage::default() });
        }
        Ok(self.store_move(name, rule, event, pass)?)
    }

    /// Writes a rule whose close or arrival has changed. It must have a usage.
    pub(super) fn store_move(
        &mut self,
        name: RuleName,
        rule: Rule,
        event: RuleEventKind,
        pass: Pass<'_>,
    ) -> Result<(), Fault> {
        self.add_event(name.clone(), event, pass)?;
        if rule.close.is_some() {
            self.end_rollouts(RolloutEnd::OvertakenByClose, pass, |_, other, _| overlap(other, &name.path))?;
        }
        self.set_record(keys::rule(&name.stored()), Some(rule.encode()));
        let rules = self.next_rules();
        rules.by_owner[name.owner as usize].insert(name.path, Arc::new(rule));
        rules.note_closes();
        Ok(())
    }
}

pub(super) fn has_keys<R: Read>(read: &R, path: &Key) -> Result<bool, Fault> {
    let mut is_found = false;
    for bounds in ranges_of(path.as_bytes()) {
        scan::scan_current(read, &bounds, false, |_, _| {
            is_found = true;
            Ok(false)
        })?;
    }
    Ok(is_found)
}

/// The next step after a failed precondition of this file.
pub(super) fn advice(reason: &str) -> Option<&'static str> {
    Some(match reason {
        IS_CLOSED => "its rule stays until `quorate rule open`",
        IS_OPEN | IS_COMPLETE | NOT_EXPECTED => "see `quorate rule list` and `quorate log`",
        WAS_OPENED => "close it again, and repeat the import",
        IS_SERVED => {
            "programs may use it here, so keep the source closed. To replace it, delete its keys and close it here"
        }
        HAS_KEYS => "choose another cluster. Or open the subtree if it is closed, delete its keys, and close it",
        _ if reason.starts_with(HAS_MOVED) => {
            "use that cluster. To give it up, close the subtree there, and run `quorate rule open --accept-loss` here"
        }
        _ if reason.starts_with(IS_INCOMPLETE) => {
            "repeat that import. To give it up, run `quorate rule open --accept-loss` here, and delete its keys"
        }
        _ => return None,
    })
}
