//! The model: a simple and slow description of what a log must do. It copies all keys for each revision, and derives
//! directories from the keys.

use std::collections::{BTreeMap, BTreeSet};

use quorate_proto::{ClientId, Key, LeaseId, Path, Revision};

use super::model_accounts::Accounts;
use super::model_nodes::Extra;
use super::model_work::Work;
use crate::apply::{Applied, Entry, Payload};
use crate::command::{Command, Envelope, Fingerprint, Principal, RequestId};
use crate::nodes::{EventAccess, NodeEvent};
use crate::outcome::{Change, Changes, Done, KeyValue, Outcome, Rejection, RevisionChanges, TxnDone, TxnResult};
use crate::view::LeaseRecord;

#[derive(Debug, Clone, Default)]
pub struct State {
    pub keys: BTreeMap<Key, KeyValue>,
    pub leases: BTreeMap<LeaseId, LeaseRecord>,
    /// The next sequence number of each directory with sequential puts.
    pub sequences: BTreeMap<Vec<u8>, u64>,
    /// The revision at which a child of a directory was last created or deleted.
    pub children_revisions: BTreeMap<Vec<u8>, Revision>,
    /// The number of children that each node has ever had.
    pub created: BTreeMap<Vec<u8>, u64>,
    pub extras: BTreeMap<Key, Extra>,
    pub revision: Revision,
    pub stamp_ms: i64,
    pub compacted: Revision,
    pub version: u32,
    pub accounts: Accounts,
}

/// Whether a child is a key, and whether it is a directory.
pub type Bits = (bool, bool);

/// The children of each directory.
pub fn directories<'k>(keys: impl Iterator<Item = &'k Key>) -> BTreeMap<Vec<u8>, BTreeMap<Vec<u8>, Bits>> {
    let mut found: BTreeMap<Vec<u8>, BTreeMap<Vec<u8>, Bits>> = BTreeMap::new();
    for key in keys {
        let Some(mut path) = Path::of(key) else { continue };
        found.entry(path.parent().to_vec()).or_default().entry(path.name().to_vec()).or_default().0 = true;
        while path.parent() != b"/" {
            path = Path::new(path.parent().to_vec()).expect("a parent is a path");
            found.entry(path.parent().to_vec()).or_default().entry(path.name().to_vec()).or_default().1 = true;
        }
    }
    found
}

#[derive(Debug, Clone)]
pub struct Model {
    pub state: State,
    /// The keys at each revision.
    pub past: BTreeMap<Revision, BTreeMap<Key, KeyValue>>,
    pub changes: BTreeMap<Revision, Vec<Change>>,
    requests: Vec<Remembered>,
    forgotten_index: u64,
    window_indexes: u64,
}

#[derive(Debug, Clone)]
struct Remembered {
    index: u64,
    client: ClientId,
    sequence: u64,
    lowest: u64,
    command: Command,
    /// The state version remembers the sender and the command.
    has_origin: bool,
    sender: Option<String>,
    outcome: Outcome,
}

impl Model {
    /// An empty store with a window of this many log entries for request ids.
    pub fn new(window_indexes: u64) -> Self {
        let state = State { revision: Revision::FIRST, version: 1, ..State::default() };
        let past = BTreeMap::from([(Revision::FIRST, BTreeMap::new())]);
        Self { state, past, changes: BTreeMap::new(), requests: Vec::new(), forgotten_index: 0, window_indexes }
    }

    /// The expected result of an entry. Rejections have no reasons.
    pub fn apply(&mut self, entry: &Entry) -> Applied {
        let index = entry.position.index;
        let mut applied = Applied { changes: Changes { log_index: index, ..Changes::default() }, ..Applied::default() };
        if let Payload::Batch(batch) = &entry.payload {
            self.state.stamp_ms = self.state.stamp_ms.max(batch.stamp_ms);
            let (mark, version, auth) = (self.state.compacted, self.state.version, self.state.accounts.auth);
            for envelope in &batch.commands {
                let outcome = self.command(index, envelope, &mut applied);
                applied.outcomes.push(outcome);
            }
            applied.compacted = Some(self.state.compacted).filter(|now| *now != mark);
            applied.state_version = Some(self.state.version).filter(|now| *now != version);
            applied.auth = Some(self.state.accounts.auth).filter(|now| *now != auth);
        }
        while let Some(oldest) = self.requests.first() {
            if oldest.index + self.window_indexes > index {
                break;
            }
            self.forgotten_index = oldest.index;
            let forgotten = oldest.index;
            self.requests.retain(|request| request.index > forgotten);
        }
        applied
    }

    fn command(&mut self, index: u64, envelope: &Envelope, applied: &mut Applied) -> Outcome {
        if let Some(answer) = envelope.request.and_then(|request| self.recall(&request, envelope)) {
            return answer;
        }
        let (has_origin, sender) = (self.state.version >= 4, self.sender(&envelope.principal));
        let mut work = Work::new(&self.state, &self.past);
        let result = work.decide(&envelope.principal, &envelope.command);
        let Work { state, changes, lease_changes, events, .. } = work;
        if result.is_ok() {
            applied.leases.extend(lease_changes);
            self.state = state;
            if !changes.is_empty() {
                self.state.revision = self.state.revision.next();
                let revision = self.state.revision;
                self.past.insert(revision, self.state.keys.clone());
                self.changes.insert(revision, changes.clone());
                applied.changes.revisions.push(RevisionChanges { revision, changes });
            }
            let revision = self.state.revision;
            let event = |(path, kind)| NodeEvent { revision, path, kind, access: EventAccess::default() };
            applied.node_events.extend(events.into_iter().map(event));
        }
        let outcome = Outcome { revision: self.state.revision, replayed: false, result };
        let asks_for_login = matches!(&outcome.result, Err(Rejection::Access(error)) if error.asks_for_login());
        if let Some(request) = envelope.request.filter(|_| !asks_for_login) {
            let of_client = self.requests.iter().filter(|known| known.client == request.client);
            let before = of_client.map(|known| known.lowest).max().unwrap_or(0);
            self.requests.push(Remembered {
                index,
                client: request.client,
                sequence: request.sequence,
                lowest: before.max(request.lowest_unacknowledged.min(request.sequence)),
                command: envelope.command.clone(),
                has_origin,
                sender,
                outcome: outcome.clone(),
            });
        }
        outcome
    }

    /// `None`: access control is disabled.
    fn sender(&self, who: &Principal) -> Option<String> {
        self.state.accounts.auth.enabled.then(|| who.to_string())
    }

    fn recall(&self, request: &RequestId, envelope: &Envelope) -> Option<Outcome> {
        let command = &envelope.command;
        let refused =
            |rejection| Some(Outcome { revision: self.state.revision, replayed: false, result: Err(rejection) });
        let of_client: Vec<_> = self.requests.iter().filter(|known| known.client == request.client).collect();
        let lowest = of_client.iter().map(|known| known.lowest).max().unwrap_or(0);
        let known = of_client.iter().find(|known| known.sequence == request.sequence && known.sequence >= lowest);
        if let Some(known) = known {
            let senders = known.sender.clone().zip(self.sender(&envelope.principal));
            let is_of_other = known.has_origin && senders.is_some_and(|(first, now)| first != now);
            let (first, now) = (Fingerprint::of(&known.command), Fingerprint::of(command));
            let is_same = if known.has_origin { first == now } else { first.kind == now.kind };
            if is_same && !is_of_other {
                return Some(replayed(&known.outcome, command, &known.command));
            }
            if request.seen_index >= self.forgotten_index {
                return refused(if is_of_other { Rejection::RequestOfOther } else { Rejection::RequestIdReused });
            }
            return refused(Rejection::RequestExpired);
        }
        if request.sequence < lowest || request.seen_index < self.forgotten_index {
            return refused(Rejection::RequestExpired);
        }
        None
    }

    pub fn readable(&self) -> Vec<Revision> {
        self.past.keys().copied().filter(|revision| *revision >= self.state.compacted).collect()
    }

    /// All directories that ever existed, and the root.
    pub fn all_directories(&self) -> BTreeSet<Vec<u8>> {
        let mut all: BTreeSet<Vec<u8>> =
            self.past.values().flat_map(|keys| directories(keys.keys()).into_keys()).collect();
        all.insert(b"/".to_vec());
        all
    }
}

/// The remembered answer, which has no values. An ordinary put answers with the key of the request.
fn replayed(outcome: &Outcome, command: &Command, original: &Command) -> Outcome {
    let mut outcome = Outcome { replayed: true, ..outcome.clone() };
    match &mut outcome.result {
        Ok(Done::Put(put)) => {
            put.previous = None;
            if let (Command::Put(asked), Command::Put(first)) = (command, original)
                && put.key == first.key
            {
                put.key = asked.key.clone();
            }
        }
        Ok(Done::Delete(delete)) => delete.previous.clear(),
        Ok(Done::Txn(txn)) => forget_values(txn),
        _ => {}
    }
    outcome
}

fn forget_values(txn: &mut TxnDone) {
    for result in &mut txn.results {
        match result {
            TxnResult::Range(range) => range.kvs.clear(),
            TxnResult::Put(put) => put.previous = None,
            TxnResult::Delete(delete) => delete.previous.clear(),
            TxnResult::Txn(txn) => forget_values(txn),
        }
    }
}
