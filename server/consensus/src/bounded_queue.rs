//! The queue between callers and the one task that works for them, bounded by count and by bytes. Parties take turns.
//!
//! Each item gets a turn: its cost, added to the turn of its party's previous item. For a party without items, the cost
//! is added to the turn that was served last. The lowest turn leaves first ("self-clocked fair queueing"). So a put of
//! 100 bytes passes all puts of 1 MB that other parties have queued.
//!
//! Invariants:
//! - The items of one party keep their order.
//! - A party that has used up its share is refused at once. No caller waits for room, and a slow task costs only a
//!   bounded amount of memory.
//! - An item counts from when it is queued until the task takes it.
//! - The task is woken when the sender's runtime has polled its ready tasks. So their items share one wake of another
//!   thread, and then one write to a socket or one log entry. No timer is involved.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use parking_lot::Mutex;
use quorate_base::error::{ConsensusError, Happened};
use quorate_base::runtime::tasks::Tasks;
use tokio::task::coop::cooperative;
use tokio::time::{Instant, timeout_at};

use crate::shares::{Party, Shares};

/// The bytes of one party. All clients together have twice as many.
const BYTES_MAX: usize = 64 << 20;
/// Only their number bounds items up to this size, such as the release of a lock.
const SMALL_BYTES: usize = 4 << 10;
/// The cost of a client's command beside its bytes. A batch is full with 1 MiB, or with 512 commands.
const COMMAND_COST_BYTES: usize = 2 << 10;
/// When a refused caller should try again.
const RETRY_AFTER: Duration = Duration::from_millis(50);

/// The callers' end. Cheap to clone.
pub(crate) struct QueueSender<T> {
    /// Names the queue in the error of a refused caller.
    name: &'static str,
    turns: Arc<Mutex<Turns<T>>>,
}

/// The task's end.
pub(crate) struct QueueReceiver<T> {
    turns: Arc<Mutex<Turns<T>>>,
}

struct Turns<T> {
    /// Each item with its bytes, by its turn.
    waiting: BTreeMap<(u64, Party), (usize, T)>,
    /// The turn of the newest item of each party that has items.
    newest: BTreeMap<Party, u64>,
    served: u64,
    items: Shares,
    bytes: Shares,
    senders: usize,
    /// The task, while it waits for an item.
    task: Option<Waker>,
    has_ended: bool,
}

/// One party may queue `items_max` items.
pub(crate) fn bounded_queue<T>(name: &'static str, items_max: usize) -> (QueueSender<T>, QueueReceiver<T>) {
    let (items, bytes) = (Shares::new(items_max), Shares::new(BYTES_MAX));
    let turns = Turns {
        waiting: BTreeMap::new(),
        newest: BTreeMap::new(),
        served: 0,
        items,
        bytes,
        senders: 1,
        task: None,
        has_ended: false,
    };
    let turns = Arc::new(Mutex::new(turns));
    (QueueSender { name, turns: Arc::clone(&turns) }, QueueReceiver { turns })
}

impl<T> Turns<T> {
    fn has_room(&self, party: Party, bytes: usize) -> bool {
        self.items.has_room(party) && (bytes <= SMALL_BYTES || self.bytes.has_room(party))
    }

    fn push(&mut self, party: Party, item: T, bytes: usize, commands: usize) {
        // The renewals of all clients share the cluster's party, so its items are cheaper.
        let cost = bytes + if party == Party::CLUSTER { 1 } else { commands * COMMAND_COST_BYTES };
        let turn = self.newest.entry(party).or_insert(self.served);
        *turn += cost as u64;
        self.waiting.insert((*turn, party), (bytes, item));
        self.items.take(party, 1);
        self.bytes.take(party, bytes);
    }

    fn pop(&mut self) -> Option<T> {
        let ((turn, party), (bytes, item)) = self.waiting.pop_first()?;
        (self.served, self.task) = (turn, None);
        self.items.give_back(party, 1);
        self.bytes.give_back(party, bytes);
        if self.items.held(party) == 0 {
            self.newest.remove(&party);
        }
        Some(item)
    }
}

impl<T> Clone for QueueSender<T> {
    fn clone(&self) -> Self {
        self.turns.lock().senders += 1;
        Self { name: self.name, turns: Arc::clone(&self.turns) }
    }
}

impl<T> Drop for QueueSender<T> {
    fn drop(&mut self) {
        let mut turns = self.turns.lock();
        turns.senders -= 1;
        if turns.senders == 0
            && let Some(task) = turns.task.take()
        {
            drop(turns);
            task.wake();
        }
    }
}

impl<T> QueueSender<T> {
    /// Queues an item of the cluster itself.
    pub(crate) fn try_send(&self, item: T, bytes: usize) -> Result<(), ConsensusError> {
        self.try_send_as(Party::CLUSTER, item, bytes)
    }

    /// Fails with `Overloaded` when the party has used up its share, and with `ShuttingDown` when the task has ended.
    pub(crate) fn try_send_as(&self, party: Party, item: T, bytes: usize) -> Result<(), ConsensusError> {
        self.try_send_run(party, item, bytes, 1)
    }

    /// The same for an item with several commands. It takes the turns that they would take alone.
    pub(crate) fn try_send_run(
        &self,
        party: Party,
        item: T,
        bytes: usize,
        commands: usize,
    ) -> Result<(), ConsensusError> {
        let mut turns = self.turns.lock();
        if turns.has_ended {
            return Err(ConsensusError::ShuttingDown { happened: Happened::No });
        }
        if !turns.has_room(party, bytes) {
            return Err(self.overloaded());
        }
        turns.push(party, item, bytes, commands);
        // Each sender wakes it, because the runtime of an earlier one may be busy.
        let task = turns.task.clone();
        drop(turns);
        // A pending `yield_now` has handed its waker to the runtime, which wakes it after the ready tasks.
        if let Some(task) = task
            && pin!(tokio::task::yield_now()).poll(&mut Context::from_waker(&task)).is_ready()
        {
            task.wake();
        }
        Ok(())
    }

    /// The items that wait.
    pub(crate) fn len(&self) -> usize {
        self.turns.lock().waiting.len()
    }

    /// The error of a caller that a full queue refuses.
    pub(crate) fn overloaded(&self) -> ConsensusError {
        ConsensusError::Overloaded { queue: self.name, retry_after: RETRY_AFTER }
    }
}

impl<T: Send + 'static> QueueReceiver<T> {
    /// The next item. `None` when all senders are gone.
    pub(crate) async fn recv(&mut self) -> Option<T> {
        let next = poll_fn(|context| {
            let mut turns = self.turns.lock();
            if turns.waiting.is_empty() && turns.senders > 0 {
                turns.task = Some(context.waker().clone());
                return Poll::Pending;
            }
            Poll::Ready(turns.pop())
        });
        cooperative(next).await
    }

    /// The next item. `None` also when the member stops, and no item is left.
    pub(crate) async fn recv_unless_stopped(&mut self, tasks: &Tasks) -> Option<T> {
        tokio::select! {
            biased;
            item = self.recv() => item,
            () = tasks.stopped() => None,
        }
    }

    /// An item that is already queued.
    pub(crate) fn try_recv(&mut self) -> Option<T> {
        self.turns.lock().pop()
    }

    /// The next item, if it is already queued and wanted.
    pub(crate) fn try_recv_if(&mut self, is_wanted: impl FnOnce(&T) -> bool) -> Option<T> {
        let mut turns = self.turns.lock();
        if is_wanted(&turns.waiting.first_key_value()?.1.1) { turns.pop() } else { None }
    }

    /// An item that is already queued, or that comes until this time.
    pub(crate) async fn recv_until(&mut self, until: Option<Instant>) -> Option<T> {
        match (self.try_recv(), until) {
            (None, Some(until)) => timeout_at(until, self.recv()).await.ok()?,
            (queued, _) => queued,
        }
    }
}

impl<T> Drop for QueueReceiver<T> {
    fn drop(&mut self) {
        self.turns.lock().has_ended = true;
        // The callers learn of the end when their items are dropped.
        let waiting = std::mem::take(&mut self.turns.lock().waiting);
        drop(waiting);
    }
}

#[cfg(test)]
mod tests {

    use super::*;

    fn is_full(sent: &Result<(), ConsensusError>) -> bool {
        matches!(sent, Err(ConsensusError::Overloaded { queue: "the queue", .. }))
    }

    #[tokio::test]
    async fn a_task_that_takes_nothing_fills_the_queue_by_bytes() {
        let (sender, mut receiver) = bounded_queue("the queue", 1000);
        let accepted = (0..1000).take_while(|n| sender.try_send(*n, 1 << 20).is_ok()).count();
        assert_eq!(accepted, 64);
        assert!(is_full(&sender.try_send(0, SMALL_BYTES + 1)));
        assert_eq!(receiver.recv().await, Some(0));
        assert_eq!(receiver.try_recv(), Some(1));
        assert!(sender.try_send(0, 1 << 20).is_ok(), "what the task took counts no more");
        assert_eq!(receiver.try_recv_if(|_| false), None);
        assert_eq!(receiver.try_recv_if(|_| true), Some(2));
        assert!(sender.try_send(0, 1 << 20).is_ok());
        assert!(sender.try_send(0, 1 << 20).is_ok());
        assert!(is_full(&sender.try_send(0, 1 << 20)));
    }

    #[test]
    fn a_flood_neither_refuses_nor_delays_a_small_write_or_a_renewal() {
        for (floods, bytes) in [(1, 1 << 20), (3, 1 << 20), (200, 1 << 20), (1, 100), (20, 100)] {
            let (sender, mut receiver) = bounded_queue("the queue", 1000);
            let flood = |party: &u64| sender.try_send_as(Party(*party), "flood", bytes).is_ok();
            while (1..=floods).filter(flood).count() > 0 {}
            assert!(sender.len() <= 2000 && sender.len() * bytes <= 2 * BYTES_MAX);
            sender.try_send_as(Party(999), "release", 50).unwrap();
            sender.try_send("renewal", 0).unwrap();
            assert_eq!([receiver.try_recv(), receiver.try_recv()], [Some("renewal"), Some("release")]);
        }
    }

    #[test]
    fn a_run_takes_the_turns_of_all_its_commands() {
        let (sender, mut receiver) = bounded_queue("the queue", 1000);
        sender.try_send_run(Party(2), "run", 5000, 50).unwrap();
        (0..100).for_each(|_| sender.try_send_as(Party(1), "put", 100).unwrap());
        assert_eq!(std::iter::from_fn(|| receiver.try_recv()).position(|item| item == "run"), Some(50));
    }

    #[test]
    fn parties_get_equal_bytes_and_keep_their_order() {
        let (sender, mut receiver) = bounded_queue("the queue", 1000);
        (0..64).for_each(|n| sender.try_send_as(Party(1), n, 1 << 20).unwrap());
        (100..104).for_each(|n| sender.try_send_as(Party(2), n, 500_000).unwrap());
        let served: Vec<_> = std::iter::from_fn(|| receiver.try_recv()).collect();
        assert_eq!(served[..7], [100, 101, 0, 102, 103, 1, 2]);
        assert!(sender.turns.lock().newest.is_empty());
    }

    #[tokio::test]
    async fn a_task_that_has_ended_takes_nothing() {
        let (sender, receiver) = bounded_queue("the queue", 2);
        assert!(sender.try_send(1, 1).is_ok());
        assert!(sender.try_send(2, 1).is_ok());
        assert!(is_full(&sender.try_send(3, 1)), "by count");
        drop(receiver);
        assert!(matches!(sender.try_send(4, 1), Err(ConsensusError::ShuttingDown { happened: Happened::No })));
    }
}
