//! Keeps a restore from opening a subtree that has moved away, or one whose imported keys it lacks.
//!
//! A snapshot from before a step of a move knows nothing of that step. Later data of the same cluster, and the other
//! cluster of the move, are evidence of it:
//!
//! | evidence | the restored path |
//! |---|---|
//! | later data has a close | is closed, with the same destination |
//! | another cluster has imported the path from this one | has moved to that cluster |
//! | another cluster expects the path from this one | is promised to that cluster |
//! | later data has an import, or another cluster has promised the path to this one | has an incomplete import |
//! | a rewind has undone a part of an import | has an incomplete import |
//!
//! Invariants:
//! - Evidence never opens a path, and never changes a destination.
//! - An import that still runs cannot complete on restored data. Each close without a promise and each incomplete import
//!   gets a new id, so the command must begin again with its checks.
//! - This is no part of apply. The store must not be open elsewhere.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use quorate_proto::Revision;

use super::close::{IMPORT_ENDED, has_keys};
use super::limits::escaped;
use super::{
    Arrival, Close, MoveStep, OtherCluster, Pass, RuleChange, RuleEventKind, RuleOwner, Rules, Usage, ranges_of,
};
use crate::apply::{Entry, Machine};
use crate::command::{Command, Envelope, Principal, Span};
use crate::draft::Draft;
use crate::history::{self, NEWEST};
use crate::outcome::Fault;
use crate::scan::{self, Wanted};
use crate::store::Store;
use crate::view::View;

/// Marks the ids that a restore gives. They are above all that apply gives, so no snapshot counts as later than one.
const RESTORED_ID: u64 = 1 << 62;

/// What one cluster knows of its moves.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MoveRecords {
    pub cluster: OtherCluster,
    pub revision: Revision,
    /// The paths that have a close or an import.
    pub paths: BTreeMap<Bytes, MoveRecord>,
}

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct MoveRecord {
    pub close: Option<Close>,
    pub arrival: Option<Arrival>,
}

/// What a snapshot has at one path.
struct SavedPath<'s> {
    origin: u64,
    revision: Revision,
    /// The cluster had made each close up to this id.
    last_close_id: u64,
    record: &'s MoveRecord,
    has_keys: bool,
    new_id: u64,
}

/// Closes the paths that the evidence shows in a later step of a move. Call it before a rewind.
pub fn keep_closed<S: Store>(store: &S, origin: u64, evidence: &[MoveRecords], now_ms: i64) -> Result<(), Fault> {
    let (revision, rules) = (View::new(store.snapshot())?.revision(), Rules::open(store)?);
    let (saved, none) = (rules.move_records(), MoveRecord::default());
    let paths: BTreeSet<&Bytes> = saved.keys().chain(evidence.iter().flat_map(|it| it.paths.keys())).collect();
    for path in paths {
        let saved = SavedPath {
            origin,
            revision,
            last_close_id: revision.0.cast_unsigned().wrapping_add(rules.revision),
            record: saved.get(path).unwrap_or(&none),
            has_keys: has_keys(store, &history::key_of(path.clone())?)?,
            new_id: new_id(now_ms),
        };
        let restored = saved.restored(path, evidence);
        if restored != *saved.record {
            write(store, path, restored)?;
        }
    }
    Ok(())
}

/// Closes the paths whose import has ended after `rewound_to`, because they lack keys now.
pub fn close_rewound<S: Store>(store: &S, rewound_to: Revision, now_ms: i64) -> Result<(), Fault> {
    let mut paths = BTreeSet::new();
    View::new(store.snapshot())?.rule_events(&Span::below(b"/"), rewound_to.next()..Revision(i64::MAX), |event| {
        if matches!(&event.kind, RuleEventKind::Opened(step) if step == IMPORT_ENDED) {
            paths.insert(event.subject.path);
        }
        Ok(true)
    })?;
    let mut records = Rules::open(store)?.move_records();
    for path in paths {
        let mut record = records.remove(&path).unwrap_or_default();
        if record.destination().is_none() {
            record.close("a restore has undone its import".to_owned(), new_id(now_ms));
            record.arrival = record.arrival.map(|arrival| incomplete(&arrival.source, new_id(now_ms)));
            write(store, &path, record)?;
        }
    }
    Ok(())
}

impl MoveRecords {
    /// The records of a store as it would be after these entries. The store is not changed.
    pub fn of<S: Store>(store: &S, entries: &[Entry], cluster: OtherCluster) -> Result<Self, Fault> {
        let decided = Machine::open(store)?.decide(entries)?;
        Ok(Self { cluster, revision: decided.head.revision, paths: decided.rules().move_records() })
    }

    /// A sentence for people about each closed path.
    pub fn closed_paths(&self) -> Vec<String> {
        let describe = |(path, record): (&Bytes, &MoveRecord)| {
            let close = record.close.as_ref()?;
            let why = if close.note.is_empty() { String::new() } else { format!(" ({})", escaped(&close.note)) };
            let state = match (&close.destination, &record.arrival) {
                (Some(destination), _) if close.is_confirmed => format!(", and has moved to {destination}"),
                (Some(destination), _) => format!(", and is promised to {destination}"),
                (None, Some(Arrival { source, is_complete: false, .. })) => {
                    format!(", and lacks its import from {source}")
                }
                (None, _) => String::new(),
            };
            Some(format!("{} stays closed{why}{state}", escaped(&String::from_utf8_lossy(path))))
        };
        self.paths.iter().filter_map(describe).collect()
    }
}

impl MoveRecord {
    pub fn destination(&self) -> Option<&OtherCluster> {
        self.close.as_ref()?.destination.as_ref()
    }

    /// A close that exists stays.
    fn close(&mut self, note: String, id: u64) -> &mut Close {
        self.close.get_or_insert(Close { id, note, destination: None, is_confirmed: false })
    }
}

impl Rules {
    fn move_records(&self) -> BTreeMap<Bytes, MoveRecord> {
        let rules = self.by_owner[RuleOwner::Operator as usize].iter();
        let of_moves = rules.filter(|(_, rule)| rule.close.is_some() || rule.arrival.is_some());
        of_moves
            .map(|(path, rule)| (path.clone(), MoveRecord { close: rule.close.clone(), arrival: rule.arrival.clone() }))
            .collect()
    }
}

impl SavedPath<'_> {
    /// The record with which the restored cluster begins.
    fn restored(&self, path: &Bytes, evidence: &[MoveRecords]) -> MoveRecord {
        let mut record = self.record.clone();
        if let Some(close) = record.close.as_mut().filter(|close| close.destination.is_none()) {
            close.id = self.new_id;
        }
        if let Some(arrival) = record.arrival.as_mut().filter(|arrival| !arrival.is_complete) {
            arrival.close_id = self.new_id;
        }
        for witness in evidence {
            let Some(seen) = witness.paths.get(path) else { continue };
            let note = format!("a restore has found its move in {}", witness.cluster.name);
            if witness.cluster.id != self.origin {
                self.follow_other_end(&mut record, seen, &witness.cluster, note);
            } else if witness.revision >= self.revision {
                self.follow_later_data(&mut record, seen, note);
            }
        }
        record
    }

    fn follow_later_data(&self, record: &mut MoveRecord, seen: &MoveRecord, note: String) {
        if let Some(later) = &seen.close {
            record.close(if later.note.is_empty() { note.clone() } else { later.note.clone() }, self.new_id);
            if let Some(destination) = &later.destination {
                // Under another close, the keys of the snapshot are not those that were promised.
                let is_same = self.record.close.as_ref().is_some_and(|saved| saved.id == later.id);
                let id = if is_same || later.is_confirmed { later.id } else { self.new_id };
                promise(record, destination, id, later.is_confirmed);
            }
        }
        if let Some(later) = &seen.arrival
            && record.destination().is_none()
            && record.arrival.as_ref().is_none_or(|saved| saved.close_id != later.close_id)
        {
            record.close(note, self.new_id);
            record.arrival = Some(incomplete(&later.source, self.new_id));
        }
    }

    fn follow_other_end(&self, record: &mut MoveRecord, seen: &MoveRecord, other: &OtherCluster, note: String) {
        if seen.destination().is_some_and(|destination| destination.id == self.origin) {
            // With keys, the snapshot may be from after the import, and `rule delete` may have erased its record.
            if record.arrival.is_none() && record.destination().is_none() && !self.has_keys {
                record.close(note, self.new_id);
                record.arrival = Some(incomplete(other, self.new_id));
            }
        } else if let Some(arrival) = seen.arrival.as_ref().filter(|arrival| arrival.source.id == self.origin) {
            let has_same_close = self.record.close.as_ref().is_some_and(|saved| saved.id == arrival.close_id);
            let was_called_off = !has_same_close && arrival.close_id <= self.last_close_id;
            let is_served = seen.close.is_none() || seen.destination().is_some();
            if is_served || !was_called_off {
                record.close(note, self.new_id);
                promise(
                    record,
                    other,
                    if arrival.is_complete { arrival.close_id } else { self.new_id },
                    arrival.is_complete,
                );
            }
        }
    }
}

/// Gives a close its destination, or confirms the one that it has.
fn promise(record: &mut MoveRecord, destination: &OtherCluster, id: u64, is_confirmed: bool) {
    let Some(close) = &mut record.close else { return };
    if close.destination.as_ref().is_none_or(|it| it.id == destination.id && is_confirmed && !close.is_confirmed) {
        close.destination.get_or_insert_with(|| destination.clone());
        (close.id, close.is_confirmed) = (id, is_confirmed);
    }
}

fn incomplete(source: &OtherCluster, close_id: u64) -> Arrival {
    Arrival { source: source.clone(), close_id, is_complete: false }
}

fn new_id(now_ms: i64) -> u64 {
    RESTORED_ID | now_ms.max(0).cast_unsigned()
}

fn write<S: Store>(store: &S, path: &Bytes, MoveRecord { close, arrival }: MoveRecord) -> Result<(), Fault> {
    let (head, name) = (View::new(store.snapshot())?.head, RuleOwner::Operator.at(path.clone()));
    let mut draft = Draft::new(store, head, Arc::default(), Arc::new(Rules::open(store)?));
    if draft.rules.get(&name).is_none() {
        let mut usage = Usage { kept_after: head.revision, ..Usage::default() };
        for bounds in ranges_of(path) {
            scan::scan(store, &bounds, NEWEST, Wanted::VALUES, |kv| {
                usage.keys += 1;
                usage.bytes += ((kv.key.as_bytes().len() + kv.value.len()) as u64).cast_signed();
                Ok(true)
            })?;
        }
        draft.set_usage(&name, &usage);
    }
    let rule = super::Rule { close, arrival, ..draft.rules.get(&name).cloned().unwrap_or_default() };
    let change = RuleChange::Move(Box::new(MoveStep::Close { note: String::new() }));
    let command = Command::Rules { path: history::key_of(path.clone())?, owner: name.owner, change };
    let event = RuleEventKind::Closed("closed after a restore".to_owned());
    draft.store_move(name, rule, event, Pass::of(&Envelope::new(None, Principal::Cluster, command)))?;
    Ok(store.write(draft.store.into_batch())?)
}
