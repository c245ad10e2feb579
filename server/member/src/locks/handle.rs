//! Access to one lock or election: its name, and reads of its queue from this member's store.
//!
//! Invariants:
//! - A [`QueueView`] comes from one view of the store, in which the client may read all keys below the name.
//! - Its memory is bounded by the number of contenders, whatever their values are.

use std::collections::HashMap;
use std::sync::Arc;

use bytes::Bytes;
use quorate_base::error::RequestError;
use quorate_proto::{Key, Revision};
use quorate_state::accounts::{Access, Right};
use quorate_state::command::Span;
use quorate_state::outcome::{KeyValue, Meta};
use quorate_state::view::ReadError;

use super::contender::{LockDocument, LockMode, Name, QueueKind};
use super::error::LockError;
use super::queue::ContenderQueue;
use super::queues::FollowedQueues;
use crate::{Call, Freshness, Needs, StoreView, Weight, scan};

/// The characters of an owner in a refusal. `Acquire` accepts no longer one.
const OWNER_SHOWN_MAX: usize = 256;

impl Call {
    pub fn lock(&self, name: &[u8]) -> LockHandle {
        self.named(QueueKind::Lock, name)
    }

    pub fn election(&self, name: &[u8]) -> LockHandle {
        self.named(QueueKind::Election, name)
    }

    fn named(&self, kind: QueueKind, name: &[u8]) -> LockHandle {
        LockHandle { call: self.clone(), queues: Arc::clone(&self.member.lock_queues), kind, name: Name::new(name) }
    }
}

/// One lock or election, which may or may not exist. Cloning is cheap.
#[derive(Clone)]
pub struct LockHandle {
    pub(super) queues: Arc<FollowedQueues>,
    /// It makes all reads and writes.
    pub(super) call: Call,
    pub kind: QueueKind,
    pub name: Name,
}

/// The queue and its keys at one revision.
#[derive(Default)]
pub struct QueueView {
    pub queue: ContenderQueue,
    /// All keys below the name. Values that do not matter to the queue are left out, such as those of candidates.
    pub kvs: HashMap<Key, KeyValue>,
    pub revision: Revision,
}

impl LockHandle {
    /// The same lock, for work of this member that outlasts the call.
    pub(super) fn for_member(&self) -> Self {
        Self { call: self.call.member.own_call(), ..self.clone() }
    }

    /// What the client needs as long as it waits with this contender.
    pub(super) fn needs(&self, contender: &Key) -> Needs {
        let writing = Right::Keys { span: Span::Key(contender.clone()), access: Access::Write };
        Needs::All(vec![Needs::Keys(self.name.span()), Needs::Right(writing)])
    }

    /// Reads the queue from this member's store. Take a read barrier first if the result must be fresh.
    pub async fn read_queue(&self) -> Result<QueueView, RequestError> {
        self.queues.cost.lock().reads += 1;
        let handle = self.clone();
        self.call
            .read(Freshness::LOCAL, Needs::Keys(self.name.span()), Weight::Heavy, move |view| handle.queue_at(view))
            .await
    }

    /// The leader of the election with its value, and the revision of this read.
    pub async fn leader(&self) -> Result<(Option<KeyValue>, Revision), RequestError> {
        self.queues.cost.lock().reads += 1;
        let handle = self.clone();
        let read = self.call.read(Freshness::LOCAL, Needs::Keys(self.name.span()), Weight::Heavy, move |view| {
            let queue = handle.queue_at(view)?.queue;
            let leader = queue.first().map(|first| view.get(&first.key, None)).transpose()?.flatten();
            Ok((leader, view.revision()))
        });
        read.await
    }

    fn queue_at(&self, view: &StoreView<'_>) -> Result<QueueView, ReadError> {
        let (mut queue, mut kvs) = (ContenderQueue::default(), HashMap::new());
        scan(view, self.name.bounds(), None, |mut kv| {
            if self.document(&kv).is_none() {
                kv.value = Bytes::new();
            }
            self.enter(&mut queue, &kv.key, &kv.meta, &kv.value);
            kvs.insert(kv.key.clone(), kv);
            true
        })?;
        queue.update_holders();
        Ok(QueueView { queue, kvs, revision: view.revision() })
    }

    /// Reads one key, and the revision of this read.
    pub(super) async fn get(&self, key: &Key) -> Result<(Option<KeyValue>, Revision), RequestError> {
        self.queues.cost.lock().reads += 1;
        let (key, span) = (key.clone(), Span::Key(key.clone()));
        let read = self.call.read(Freshness::LOCAL, Needs::Keys(span), Weight::Light, move |view| {
            Ok((view.get(&key, None)?, view.revision()))
        });
        read.await
    }

    /// The document in the value of a contender. `None`: the value means an exclusive contender.
    pub fn document(&self, kv: &KeyValue) -> Option<LockDocument> {
        LockDocument::of(self.kind, &kv.value)
    }

    /// Enters a key below the name into the queue.
    pub(super) fn enter(&self, queue: &mut ContenderQueue, key: &Key, meta: &Meta, value: &[u8]) {
        match self.name.contender(self.kind, key, meta, value) {
            Some(contender) => queue.put(contender),
            None => queue.put_foreign(key.clone(), meta.create_revision),
        }
    }

    /// The refusal of a contender that cannot hold, because a key that is not a contender is ahead of it.
    pub(super) fn foreign_conflict(&self, queue: &ContenderQueue, key: &Key) -> Option<LockError> {
        let (name, foreign) = (&self.name, queue.foreign_key_ahead(key)?);
        Some(LockError::Conflict(format!(
            "the key {foreign} is not a contender of {name}: it is data, or belongs to another lock. Locks and \
             elections do not nest, and need all keys below their name; choose another name, such as {name}.lock or \
             {name}/lock"
        )))
    }

    /// The refusal of a caller that does not wait. It names the owner of the first hold.
    pub(super) fn busy(&self, view: &QueueView) -> LockError {
        let mut holds = view.queue.entries().take_while(|entry| entry.holds);
        let first = holds.next().and_then(|entry| view.kvs.get(&entry.first()?.key));
        let owner = first.and_then(|kv| self.document(kv)).map(|document| document.owner).unwrap_or_default();
        // A client may have written the document itself, and the message travels in a header.
        let owner: String = owner.chars().take(OWNER_SHOWN_MAX).collect();
        let holders = match holds.count() {
            _ if owner.is_empty() => "others".to_owned(),
            0 => format!("{owner:?}"),
            others => format!("{owner:?} and {others} more"),
        };
        LockError::Busy { name: self.name.to_string(), holders }
    }

    /// Why a new contender does not fit into the queue.
    pub(super) fn conflict(&self, queue: &ContenderQueue, key: &Key, mode: LockMode) -> Option<LockError> {
        let name = &self.name;
        if let Some(error) = self.foreign_conflict(queue, key) {
            return Some(error);
        }
        queue.other_permits(key, mode).map(|permits| {
            LockError::Conflict(format!(
                "other callers in the queue of {name} ask for one of {permits} permits; all must give the same number"
            ))
        })
    }
}
