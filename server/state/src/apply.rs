//! The machine applies committed log entries. Each call writes to the store once, and returns outcomes and changes.
//!
//! Invariants:
//! - What an entry does depends only on the store and the entry. The store does not show how calls grouped the entries.
//! - Data, digest and applied position of an entry are in the same write.
//! - Entries come without gaps. After a fault, the machine refuses everything until it is opened again.

use std::cell::RefCell;
use std::sync::Arc;

use bytes::Bytes;
use quorate_proto::Revision;

use crate::accounts::{Accounts, AuthStatus};
use crate::codec::{Writer, keys, records};
use crate::command::{Author, Batch, Envelope};
use crate::dedup::{Window, encode_answer};
use crate::digest::{self, Digest, DigestMark};
use crate::draft::Draft;
use crate::fingerprint::Origin;
use crate::flaw::Flaw;
use crate::nodes::{NodeEvent, PlacedReads};
use crate::outcome::{Change, ChangeKind, Changes, Fault, LeaseChange, Outcome, Rejection, RevisionChanges};
use crate::rules::Rules;
use crate::store::{CachedStore, Read, Store, StoreCache, WriteBatch};
use crate::versions::{self, STATE_VERSION};
use crate::view;

/// The cache of a machine that serves no clients.
const CACHE_BYTES: usize = 8 << 20;

/// The position of an entry in the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct LogPosition {
    /// Term of the leader that wrote the entry.
    pub term: u64,
    pub index: u64,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Payload {
    /// No commands: the first entry of a leader.
    Blank,
    /// The members, encoded by consensus.
    Membership(Bytes),
    Batch(Batch),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Entry {
    pub position: LogPosition,
    pub payload: Payload,
}

/// The result of an entry.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Applied {
    /// One for each command, in order.
    pub outcomes: Vec<Outcome>,
    pub changes: Changes,
    /// For the lease clocks of the leader.
    pub leases: Vec<LeaseChange>,
    /// The new compaction mark, if the entry moved it.
    pub compacted: Option<Revision>,
    /// The new state version, if the entry raised it.
    pub state_version: Option<u32>,
    /// The new state of access control, if the entry changed users, roles or tokens. Rights may have ended.
    pub auth: Option<AuthStatus>,
    /// The changes of nodes, in order. Empty unless [`Machine::report_node_events`] has asked for them.
    pub node_events: Vec<NodeEvent>,
}

/// Entries that are decided, but not yet written to the store.
#[must_use]
#[derive(Debug)]
pub struct Decided {
    batch: WriteBatch,
    pub(crate) head: records::Head,
    accounts: Arc<Accounts>,
    rules: Arc<Rules>,
    applied: Vec<Applied>,
}

impl Decided {
    /// The rules after these entries.
    pub fn rules(&self) -> &Rules {
        &self.rules
    }
}

/// The state machine over a store. Others may write only how far history is purged, and the results of scrubs.
#[derive(Debug)]
pub struct Machine<S> {
    store: S,
    pub(crate) cache: RefCell<StoreCache>,
    pub(crate) head: records::Head,
    accounts: Arc<Accounts>,
    rules: Arc<Rules>,
    membership: Option<(LogPosition, Bytes)>,
    window: Window,
    /// Entries were decided but not written.
    latched: bool,
    reports_node_events: bool,
    placed_reads: Option<Arc<PlacedReads>>,
}

impl<S: Store> Machine<S> {
    /// Opens a store, which may be empty. Rebuilds the window of request ids.
    pub fn open(store: S) -> Result<Self, Fault> {
        Self::with_cache(store, CACHE_BYTES)
    }

    /// The same, with this much memory for single records.
    pub fn with_cache(store: S, cache_bytes: usize) -> Result<Self, Fault> {
        let head = check_format(&store)?;
        let membership = view::membership(&store)?;
        let window = Window::rebuild(&store, &head)?;
        if head.state_version > STATE_VERSION {
            return Err(Fault::NewerFormat { found: head.state_version, known: STATE_VERSION });
        }
        let cache = RefCell::new(StoreCache::open(&store, cache_bytes)?);
        let accounts = Arc::new(Accounts::open(&store)?);
        let rules = Arc::new(Rules::open(&store)?);
        Ok(Self {
            store,
            cache,
            head,
            accounts,
            rules,
            membership,
            window,
            latched: false,
            reports_node_events: false,
            placed_reads: None,
        })
    }

    /// Says whether later entries fill [`Applied::node_events`]. Members may differ in this, because it changes no stored byte.
    pub fn report_node_events(&mut self, wanted: bool) {
        self.reports_node_events = wanted;
    }

    /// Later entries answer these reads. That changes no stored byte either.
    pub fn answer_reads(&mut self, reads: Option<Arc<PlacedReads>>) {
        self.placed_reads = reads;
    }

    pub fn store(&self) -> &S {
        &self.store
    }

    /// The state version in force.
    pub fn state_version(&self) -> u32 {
        self.head.state_version
    }

    /// The state of access control.
    pub fn auth(&self) -> AuthStatus {
        self.head.auth
    }

    pub fn rules(&self) -> &Rules {
        &self.rules
    }

    /// The number of changes of rules and rollouts.
    pub fn rules_revision(&self) -> u64 {
        self.rules.revision
    }

    /// Users, roles and tokens, while access control is enabled.
    pub(crate) fn accounts_in_force(&self) -> Option<Arc<Accounts>> {
        self.head.auth.enabled.then(|| Arc::clone(&self.accounts))
    }

    /// The position of the last applied entry, and the last membership with its position.
    pub fn applied(&self) -> (Option<LogPosition>, Option<(LogPosition, Bytes)>) {
        (self.head.applied, self.membership.clone())
    }

    pub fn revision(&self) -> Revision {
        self.head.revision
    }

    /// The time of the store, in ms since 1970.
    pub fn stamp_ms(&self) -> i64 {
        self.head.stamp_ms
    }

    /// The digest after the last applied entry.
    pub fn digest(&self) -> DigestMark {
        DigestMark { index: self.head.applied.map_or(0, |position| position.index), digest: self.head.digest }
    }

    /// Applies entries in order, with one write to the store. Each entry has its own change record, digest step and
    /// outcomes.
    pub fn apply(&mut self, entries: &[Entry]) -> Result<Vec<Applied>, Fault> {
        let decided = self.decide(entries)?;
        self.write(decided)
    }

    /// The first half of [`Self::apply`]. It does not change the store. Its result must be passed to [`Self::write`].
    pub fn decide(&mut self, entries: &[Entry]) -> Result<Decided, Fault> {
        // Until the write, the window of request ids is ahead of the store.
        if std::mem::replace(&mut self.latched, true) {
            return Err(Fault::Latched);
        }
        let store = CachedStore { store: &self.store, cache: &self.cache };
        let mut draft = Draft::new(&store, self.head, Arc::clone(&self.accounts), Arc::clone(&self.rules));
        draft.node_events = self.reports_node_events.then(Vec::new);
        let mut applied = Vec::with_capacity(entries.len());
        for entry in entries {
            applied.push(apply_entry(&mut draft, &mut self.window, self.placed_reads.as_deref(), entry)?);
            if let Payload::Membership(members) = &entry.payload {
                self.membership = Some((entry.position, members.clone()));
            }
        }
        let (head, accounts, rules) = (draft.head, Arc::clone(&draft.accounts), Arc::clone(&draft.rules));
        if !entries.is_empty() {
            if self.head.applied.is_none() {
                draft.store.put(keys::FORMAT.to_vec(), records::number(u64::from(records::STORE_FORMAT)));
            }
            let stored = if Flaw::AppliesAgain.is_planted() {
                records::Head { applied: self.head.applied, ..head }
            } else {
                head
            };
            draft.store.put(keys::HEAD.to_vec(), stored.encode());
        }
        Ok(Decided { batch: draft.store.into_batch(), head, accounts, rules, applied })
    }

    pub fn write(&mut self, decided: Decided) -> Result<Vec<Applied>, Fault> {
        let Decided { batch, head, accounts, rules, applied } = decided;
        self.cache.get_mut().note(&batch);
        self.store.write(batch)?;
        self.head = head;
        self.accounts = accounts;
        self.rules = rules;
        self.latched = false;
        Ok(applied)
    }

    #[cfg(any(test, feature = "testing"))]
    pub(crate) fn set_window(&mut self, indexes: u64, bytes: usize) {
        self.window.set_bounds(indexes, u64::MAX, bytes);
    }

    /// All remembered requests, for comparison.
    #[cfg(any(test, feature = "testing"))]
    pub fn dump_requests(&self) -> Vec<(quorate_proto::ClientId, u64, u64, Bytes)> {
        self.window.dump()
    }
}

/// Refuses a store in an unknown format. Returns its head, or the default for an empty store.
pub(crate) fn check_format<R: Read>(read: &R) -> Result<records::Head, Fault> {
    let head = read.get(keys::HEAD)?;
    let format = read.get(keys::FORMAT)?.map(|bytes| records::read_number(&bytes)).transpose()?;
    match (format, head) {
        (None, None) => Ok(records::Head::default()),
        (Some(found), Some(head)) if found == u64::from(records::STORE_FORMAT) => Ok(records::Head::decode(&head)?),
        (Some(found), _) if found > u64::from(records::STORE_FORMAT) => {
            let found = u32::try_from(found).unwrap_or(u32::MAX);
            Err(Fault::NewerFormat { found, known: records::STORE_FORMAT })
        }
        (format, head) => {
            let (format, head) = (format.is_some(), head.is_some());
            Err(Fault::Corrupt(format!(
                "the store lacks its format or its head (has format: {format}, has head: {head})"
            )))
        }
    }
}

fn apply_entry<S: Read>(
    draft: &mut Draft<'_, S>,
    window: &mut Window,
    reads: Option<&PlacedReads>,
    entry: &Entry,
) -> Result<Applied, Fault> {
    let index = entry.position.index;
    if let Some(last) = draft.head.applied
        && (last.index.checked_add(1) != Some(index) || entry.position.term < last.term)
    {
        return Err(Fault::Corrupt(format!("entry {:?} does not follow {last:?}", entry.position)));
    }
    draft.head.applied = Some(entry.position);
    let mut applied = Applied { changes: Changes { log_index: index, ..Changes::default() }, ..Applied::default() };
    match &entry.payload {
        Payload::Blank => {}
        Payload::Membership(members) => {
            draft.store.put(keys::MEMBERSHIP.to_vec(), records::membership(entry.position, members));
        }
        Payload::Batch(batch) => BatchRun::new(draft, window, reads, index).run(batch, &mut applied)?,
    }
    window.forget(index, &mut draft.head);
    digest::mark(&mut draft.store, index, draft.head.digest);
    Ok(applied)
}

/// Decides the commands of one batch.
struct BatchRun<'d, 's, S> {
    draft: &'d mut Draft<'s, S>,
    window: &'d mut Window,
    reads: Option<&'d PlacedReads>,
    index: u64,
    first_revision: Revision,
    digest: Digest,
    record: records::ChangeRecord,
    /// Those of the record, from its first revision with an author on.
    authors: Option<Writer>,
}

impl<'d, 's, S: Read> BatchRun<'d, 's, S> {
    fn new(draft: &'d mut Draft<'s, S>, window: &'d mut Window, reads: Option<&'d PlacedReads>, index: u64) -> Self {
        let (first_revision, digest) = (draft.head.revision.next(), Digest::new(draft.head.digest, index));
        let record = records::ChangeRecord::default();
        Self { draft, window, reads, index, first_revision, digest, record, authors: None }
    }

    fn run(mut self, batch: &Batch, applied: &mut Applied) -> Result<(), Fault> {
        self.draft.begin_batch(batch.stamp_ms);
        let auth_before = self.draft.head.auth;
        applied.outcomes.reserve_exact(batch.commands.len());
        applied.changes.revisions.reserve_exact(batch.commands.len());
        self.record.revisions.reserve_exact(batch.commands.len());
        self.record.requests.reserve_exact(batch.commands.len());
        for envelope in &batch.commands {
            let outcome = self.command(envelope, applied)?;
            applied.outcomes.push(outcome);
        }
        applied.compacted = self.draft.moved_mark;
        applied.state_version = self.draft.raised_version;
        if let Some(mark) = applied.compacted {
            self.digest.compacted(mark);
        }
        if let Some(version) = applied.state_version {
            self.digest.state_version(version);
        }
        if self.draft.head.auth != auth_before {
            applied.auth = Some(self.draft.head.auth);
            self.digest.auth(self.draft.head.auth);
        }
        if let Some(authors) = &mut self.authors {
            self.record.authors = authors.finish();
            self.digest.authors(&self.record.authors);
        }
        if !self.record.revisions.is_empty() || !self.record.requests.is_empty() {
            self.draft.store.put(keys::record(self.first_revision, self.index), self.record.encode());
        }
        self.draft.head.digest = self.digest.finish();
        Ok(())
    }

    fn command(&mut self, envelope: &Envelope, applied: &mut Applied) -> Result<Outcome, Fault> {
        let origin = envelope.request.and_then(|_| Origin::of(envelope, &self.draft.head));
        // The first attempt was authorised. Its answer stays the same, even if the right has ended since.
        if let Some(request) = &envelope.request
            && let Some(outcome) = self.window.check(&self.draft.head, request, origin, &envelope.command)?
        {
            return Ok(outcome);
        }
        if let (Some(reads), Some(request)) = (self.reads, &envelope.request) {
            reads.answer_before(request, self.draft)?;
        }
        let result = self.draft.decide(envelope)?;
        if !self.draft.changes.is_empty() {
            // Collected anew without spare capacity, because watchers keep the list for long.
            let changes = self.draft.changes.drain(..).collect();
            self.record_author(envelope);
            self.publish(changes, applied);
        }
        let lease_changes = std::mem::take(&mut self.draft.lease_changes);
        for change in &lease_changes {
            self.digest.lease(change);
        }
        applied.leases.extend(lease_changes);
        for (key, value) in self.draft.account_writes.drain(..) {
            self.digest.account(&key, &value);
        }
        self.publish_nodes(applied)?;
        let outcome = Outcome { revision: self.draft.head.revision, replayed: false, result };
        let asks_for_login = matches!(&outcome.result, Err(Rejection::Access(error)) if error.asks_for_login());
        let is_repeated = asks_for_login || matches!(outcome.result, Err(Rejection::Unchecked));
        if let Some(request) = envelope.request.as_ref().filter(|_| !is_repeated) {
            let answer = encode_answer(origin, &envelope.command, &outcome);
            let entry = self.window.remember(self.index, self.first_revision, request, answer);
            self.digest.request(&entry);
            self.record.requests.push(entry);
        }
        Ok(outcome)
    }

    /// Takes the records and events of nodes that the last command has left in the draft.
    fn publish_nodes(&mut self, applied: &mut Applied) -> Result<(), Fault> {
        for (key, value) in self.draft.node_writes.drain(..) {
            self.digest.node_record(&key, &value);
        }
        self.draft.take_node_events(&mut applied.node_events)
    }

    /// Notes who makes the next revision.
    fn record_author(&mut self, envelope: &Envelope) {
        if self.draft.head.state_version < versions::AUTHORS {
            return;
        }
        let (stamp_ms, earlier) = (self.draft.head.stamp_ms, self.record.revisions.len());
        let authors = self.authors.get_or_insert_with(|| Writer::of_authors(stamp_ms, earlier));
        match &envelope.author {
            Some(author) => authors.author(author),
            None => authors.author(&Author::of(envelope.principal.clone())),
        };
    }

    /// Gives the changes of one transaction a revision.
    fn publish(&mut self, changes: Vec<Change>, applied: &mut Applied) {
        let revision = self.draft.head.revision.next();
        if !(Flaw::ReusesRevision.is_planted() && revision.get() % 64 == 0) {
            self.draft.head.revision = revision;
        }
        let entry_of = |change: &Change| records::ChangeEntry {
            kind: match change.kind {
                ChangeKind::Put { .. } => records::ChangeTag::Put,
                ChangeKind::Delete { lease_ended: false } => records::ChangeTag::Delete,
                ChangeKind::Delete { lease_ended: true } => records::ChangeTag::LeaseEnded,
            },
            key: change.key.clone(),
            previous: change.previous,
        };
        self.record.revisions.push(changes.iter().map(entry_of).collect());
        for change in &changes {
            self.digest.change(revision, change);
        }
        applied.changes.revisions.push(RevisionChanges { revision, changes });
    }
}
