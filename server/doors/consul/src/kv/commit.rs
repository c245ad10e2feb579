//! Submits the writes of `kv/…` and `txn`. A write that depends on a read is planned again if another writer was faster.
//!
//! Invariants:
//! - A request that fails or changes nothing is answered from its read, which has checked all its rights.
//! - Only a transaction that is known to have failed is repeated. So a request takes effect at most once.
//! - Writers that keep losing races take turns. Without that, `n` writers of one key would need about `n²` log entries.
//! - A new writer waits only for the turns before it, and then runs beside the other new ones. So a queue ends with its races.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_base::error::{ConsensusError, Happened, RequestError};
use quorate_base::flaw::ProcessFlaw;
use quorate_base::runtime::chance;
use quorate_member::{Call, Freshness, Needs, StoreView, Weight, unexpected};
use quorate_proto::{Key, Revision};
use quorate_state::command::{Command, Span, Txn};
use quorate_state::outcome::{Done, Rejection, TxnDone, TxnResult};
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::{Instant, sleep, timeout_at};
use xxhash_rust::xxh3::xxh3_64;

use super::effect::{plain_put, removal};
use super::entry::KeyEntry;
use super::names::KvRoot;
use super::operation::KeyOperation;
use super::plan::{KeyPlan, OpRefusal, PlannedResult};
use crate::request::deadline;
use crate::{Answered, ConsulError, ConsulRequest};

/// Keys share this many queues. A key rarely waits for another one, because only a turn makes others wait.
const QUEUES: usize = 1_024;
/// A new writer takes one permit of its queue, and a turn takes all. A member never has this many requests.
const PERMITS: u32 = 1 << 24;
/// A writer makes this many attempts before its first turn. Most losers of a `cas` or a lock only read in the second one.
const SHARED_ATTEMPTS: usize = 2;
/// A turn has this many attempts. A writer that always loses to other members or APIs must not block its queue.
const TURN_ATTEMPTS: usize = 8;
/// A writer waits for its turn and repeats its write for this long. That is enough for thousands of writers of one key.
const RACE_PATIENCE: Duration = Duration::from_secs(20);
/// A turn begins with a random pause of up to this time. The gaps let the writers of slower members succeed.
const PAUSE_MAX: Duration = Duration::from_millis(3);
/// A request with more operations is planned on a blocking thread.
const LIGHT_OPERATIONS_MAX: usize = 8;
/// With [`ProcessFlaw::RepeatsUnknown`], the answers at one of this many revisions are lost. A test writes hundreds.
const LOST_ANSWER_EVERY: i64 = 8;

/// The queues in which this member's writers of a contended key wait.
pub(crate) struct WriterTurns(Box<[Semaphore; QUEUES]>);

/// The outcome of the operations of a request.
pub(crate) struct KeyDecision {
    pub results: Vec<KeyEntry>,
    /// With the positions of the operations. If there is one, nothing was written.
    pub refusals: Vec<(usize, OpRefusal)>,
    pub revision: Revision,
}

impl Default for WriterTurns {
    fn default() -> Self {
        Self(Box::new(std::array::from_fn(|_| Semaphore::new(PERMITS as usize))))
    }
}

impl WriterTurns {
    fn queue(&self, key: &Key) -> &Semaphore {
        &self.0[usize::try_from(xxh3_64(key.as_bytes()) % QUEUES as u64).unwrap_or(0)]
    }
}

/// Puts a value without flags in one step. False: the key needs a plan, and nothing was written.
pub(super) async fn put_plain(request: &ConsulRequest, key: &Key, value: Bytes) -> Answered<bool> {
    // The planner refuses a large value with the words of Consul.
    if value.len() > request.call.member().limits().value_bytes_max {
        return Ok(false);
    }
    // A stream of puts would make the writers in the queue lose for ever.
    let Ok(_permit) = request.door().turns.queue(key).try_acquire() else { return Ok(false) };
    let (done, _) = submit(&request.call, plain_put(key, value)).await?;
    match done.results.first() {
        Some(TxnResult::Txn(nested)) => Ok(nested.succeeded),
        _ => Err(unexpected(&Done::Txn(done)).into()),
    }
}

pub(super) async fn delete_plain(request: &ConsulRequest, span: Span) -> Answered<()> {
    submit(&request.call, Txn { then: removal(span), ..Txn::default() }).await?;
    Ok(())
}

/// Runs all operations in one revision, or none. `fresh` must be linearizable if one of them writes.
pub(crate) async fn commit(
    request: &ConsulRequest,
    fresh: Freshness,
    operations: Vec<KeyOperation>,
) -> Answered<KeyDecision> {
    let limits = request.call.member().limits();
    operations.iter().try_for_each(|operation| operation.check_size(limits))?;
    let queue = operations.iter().find_map(KeyOperation::written_key).map(|key| request.door().turns.queue(key));
    let (operations, root) = (Arc::<[_]>::from(operations), KvRoot::of(request.door()));
    let call = request.call.clone();
    let call = if operations.iter().any(KeyOperation::adds_data) { call } else { call.vital() };
    if queue.is_some() && reads_tree(&operations) {
        // A writer waits for room only here, before it can have the turn of its key.
        let (root, planned) = (root.clone(), Arc::clone(&operations));
        let measure = move |view: &StoreView<'_>| Ok(KeyPlan::of(view, &root, &planned)?.size.bytes());
        Box::pin(call.read_answer(fresh, needs(&operations), Weight::Heavy, measure, |bytes| *bytes)).await?;
    }
    let end = Instant::now() + RACE_PATIENCE;
    let mut is_turn = false;
    while Instant::now() < end {
        let Ok(_permits) = timeout_at(end, enter(queue, is_turn)).await else { break };
        for _ in 0..if is_turn { TURN_ATTEMPTS } else { SHARED_ATTEMPTS } {
            if let Some(decision) = attempt(&call.clone().until(deadline()), fresh, &root, &operations).await? {
                return Ok(decision);
            }
        }
        is_turn = true;
    }
    Err(ConsulError::failed(format!(
        "Other writers kept changing these keys for {} s, and nothing was written; try again",
        RACE_PATIENCE.as_secs()
    )))
}

/// Waits in the order of arrival. A request that only reads has no queue.
async fn enter(queue: Option<&Semaphore>, is_turn: bool) -> Option<SemaphorePermit<'_>> {
    let permits = queue?.acquire_many(if is_turn { PERMITS } else { 1 }).await.ok();
    if is_turn {
        sleep(PAUSE_MAX.mul_f64(chance::fraction())).await;
    }
    permits
}

/// `None`: the store has changed between the read and the write.
async fn attempt(
    call: &Call,
    fresh: Freshness,
    root: &KvRoot,
    operations: &Arc<[KeyOperation]>,
) -> Answered<Option<KeyDecision>> {
    let is_heavy = reads_tree(operations) || operations.len() > LIGHT_OPERATIONS_MAX;
    let (weight, needs) = (if is_heavy { Weight::Heavy } else { Weight::Light }, needs(operations));
    let is_write = operations.iter().any(|operation| operation.written_key().is_some());
    let (root, operations) = (root.clone(), Arc::clone(operations));
    let planner = move |view: &StoreView<'_>| KeyPlan::of(view, &root, &operations);
    // A writer must not wait for room: it may have the turn of its key, or release a lock.
    let plan = if is_write {
        call.read(fresh, needs, weight, planner).await?
    } else {
        Box::pin(call.read_answer(fresh, needs, weight, planner, |plan| plan.size.bytes())).await?
    };
    plan.size.check()?;
    let effect = if plan.refusals.is_empty() { plan.effect()? } else { None };
    let revision = match effect {
        None => plan.revision,
        Some(txn) => match submit(call, txn).await {
            Ok((done, revision)) if done.succeeded => revision,
            // After the end of a session, the next plan refuses its operation.
            Ok(_) | Err(RequestError::Rejected(Rejection::LeaseNotFound { .. })) => return Ok(None),
            Err(RequestError::Consensus(error))
                if ProcessFlaw::RepeatsUnknown.is_planted() && error.happened() == Happened::Unknown =>
            {
                return Ok(None);
            }
            Err(error) => return Err(error.into()),
        },
    };
    let results = plan.results.into_iter().map(|result| with_revision(result, revision)).collect();
    Ok(Some(KeyDecision { results, refusals: plan.refusals, revision }))
}

fn reads_tree(operations: &[KeyOperation]) -> bool {
    operations.iter().any(|operation| match operation {
        KeyOperation::GetTree(_) => true,
        KeyOperation::DeleteTree(prefix) => prefix.among_instances().is_some(),
        KeyOperation::OnKey(..) | KeyOperation::Malformed(_) => false,
    })
}

fn needs(operations: &[KeyOperation]) -> Needs {
    Needs::All(operations.iter().flat_map(KeyOperation::rights).map(Needs::Right).collect())
}

fn with_revision(PlannedResult { mut entry, exists }: PlannedResult, written: Revision) -> KeyEntry {
    for revision in [&mut entry.created, &mut entry.modified] {
        if exists && *revision == Revision::ZERO {
            *revision = written;
        }
    }
    entry
}

async fn submit(call: &Call, txn: Txn) -> Result<(TxnDone, Revision), RequestError> {
    let written = call.write_decided(Command::Txn(txn)).await?;
    if ProcessFlaw::RepeatsUnknown.is_planted() && written.header.revision % LOST_ANSWER_EVERY == 0 {
        return Err(ConsensusError::Deadline { waiting_for: "a lost answer", happened: Happened::Unknown }.into());
    }
    match written.done {
        Done::Txn(done) => Ok((done, Revision(written.header.revision))),
        done => Err(unexpected(&done)),
    }
}
