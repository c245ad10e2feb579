//! A contender that was written for a call that has not ended. It ends with [`PendingContender::keep`] or
//! [`PendingContender::withdraw`].
//!
//! `Drop` is the safety net for a call whose future was dropped: it withdraws the contender in the background. If the
//! connection still stands, the client cancelled the call, and the contender goes at once. If the connection broke, the
//! client may ask again at another member, and has two seconds for that.
//!
//! Invariants:
//! - A contender is withdrawn only if this call wrote its key last. The member does this with its own rights, because
//!   the client may have lost the right to wait.
//! - A contender that holds is withdrawn only by the call that created it. Attempts can arrive in any order, so another
//!   one may have reported the hold already. `overlap.rs` covers the attempts that report it later.
//! - The outcome of a write is awaited even when its call has ended.

use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use quorate_base::error::RequestError;
use quorate_base::runtime::tasks::Task;
use quorate_proto::{Key, Revision};
use quorate_state::command::{Command, Compare, Target, Txn};
use quorate_state::flaw::Flaw;
use quorate_state::outcome::{Done, KeyValue, TxnDone, TxnResult};
use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, timeout_at};

use super::handle::LockHandle;
use super::release::{deletion, without};
use crate::call::write::unexpected;

/// How long a client whose connection broke has to ask again.
const BROKEN_PATIENCE: Duration = Duration::from_secs(2);
/// How long a write of this file is repeated until its outcome is known.
const OUTCOME_PATIENCE: Duration = Duration::from_mins(5);

pub struct PendingContender {
    pub key: Key,
    /// The revision of the write.
    pub revision: Revision,
    /// Whether the compares of the transaction held. A transaction may have written the contender in its other branch.
    pub succeeded: bool,
    undo: Undo,
    handle: LockHandle,
    /// The caller was sent to another member and finds its contender there: it is not withdrawn.
    moves_on: Arc<AtomicBool>,
    runtime: Handle,
}

/// How a write is undone, if nobody has written the key since.
#[derive(Debug, Clone)]
pub enum Undo {
    Nothing,
    /// Deletes the contender and its companion.
    Delete {
        companion: Option<Key>,
    },
    /// Takes one acquire out of a hold that other acquires have joined, too.
    Release {
        acquire: u64,
    },
}

impl PendingContender {
    /// Writes the contender with this key by `txn`. The write goes on when nobody waits for the answer any more.
    pub fn write(
        handle: &LockHandle,
        moves_on: Arc<AtomicBool>,
        key: &Key,
        txn: Txn,
        undo: Undo,
        may_wait: bool,
    ) -> oneshot::Receiver<Result<Self, RequestError>> {
        let (answer, answered) = oneshot::channel();
        let (handle, key, runtime) = (handle.clone(), key.clone(), Handle::current());
        let tasks = handle.call.member.tasks.clone();
        let write = async move {
            let written =
                handle.call.clone().unhurried(may_wait).write_until_known(Command::Txn(txn), OUTCOME_PATIENCE).await;
            let contender = written.and_then(|written| match &written.done {
                Done::Txn(done) => {
                    let (revision, succeeded) = (Revision(written.header.revision), done.succeeded);
                    let undo = if any_succeeded(done) { undo } else { Undo::Nothing };
                    Ok(Self { key, revision, succeeded, undo, handle, moves_on, runtime })
                }
                done => Err(unexpected(done)),
            });
            // If the call has ended, the contender is dropped here, which withdraws it.
            drop(answer.send(contender));
            Ok::<(), Infallible>(())
        };
        tasks.spawn(Task::PutContender, &Handle::current(), write);
        answered
    }

    /// Leaves the contender in the queue: it holds, or another call waits with it.
    pub fn keep(mut self) {
        self.undo = Undo::Nothing;
    }

    /// Undoes the write, and waits for that until `until`. False: it may not be undone yet.
    pub async fn withdraw(mut self, until: Instant) -> bool {
        if self.handle.call.member.is_closing() {
            return false;
        }
        matches!(timeout_at(until, self.start_undo(Duration::ZERO)).await, Ok(Ok(())))
    }

    /// Undoes the write in the background, `after` this time. The receiver hears when that is done.
    fn start_undo(&mut self, after: Duration) -> oneshot::Receiver<()> {
        let (done, is_done) = oneshot::channel();
        let undo = std::mem::replace(&mut self.undo, Undo::Nothing);
        let handle = LockHandle { call: self.handle.call.clone().of_cluster(), ..self.handle.clone() };
        let (key, revision) = (self.key.clone(), self.revision);
        let undone = async move {
            sleep(after).await;
            if matches!(undo, Undo::Delete { .. }) && holds_for_another_attempt(&handle, &key, revision).await? {
                return Ok(());
            }
            undo.run(&handle, &key, revision).await?;
            // Nobody waits for it after a drop.
            let _ = done.send(());
            Ok::<(), RequestError>(())
        };
        self.handle.call.member.tasks.spawn(Task::DeleteContender, &self.runtime, undone);
        is_done
    }
}

impl Drop for PendingContender {
    fn drop(&mut self) {
        let stays = matches!(self.undo, Undo::Nothing) || self.moves_on.load(Ordering::Acquire);
        if !stays && !self.handle.call.member.is_closing() {
            self.start_undo(if self.handle.call.has_lost_connection() { BROKEN_PATIENCE } else { Duration::ZERO });
        }
    }
}

impl Undo {
    /// Undoes what was written to `key` at `revision`.
    async fn run(self, handle: &LockHandle, key: &Key, revision: Revision) -> Result<(), RequestError> {
        match self {
            Self::Nothing => Ok(()),
            // If another acquire joins the hold in the meantime, this one stays in it until the session ends.
            Self::Release { acquire } => {
                unless_rewritten(handle, key, revision, |kv| without(handle, kv, acquire)).await
            }
            Self::Delete { companion } => {
                unless_rewritten(handle, key, revision, |kv| deletion(handle, kv)).await?;
                let Some(companion) = companion else { return Ok(()) };
                // The caller's session may have ended first. That deletes only the contender, and the companion would
                // hold the lock for a caller that never held it.
                let is_gone = Compare::equal(key.clone(), Target::Exists(false));
                unless_rewritten(handle, &companion, revision, |kv| {
                    let mut txn = deletion(handle, kv);
                    txn.compares.push(is_gone);
                    txn
                })
                .await
            }
        }
    }
}

/// Whether the contender holds, and is older than the write at `revision`.
async fn holds_for_another_attempt(handle: &LockHandle, key: &Key, revision: Revision) -> Result<bool, RequestError> {
    handle.call.member.consensus.wait_revision(revision, Instant::now() + OUTCOME_PATIENCE).await?;
    let is_older = handle.get(key).await?.0.is_some_and(|kv| kv.meta.create_revision < revision);
    Ok(is_older && handle.read_queue().await?.queue.holds(key) && !Flaw::WithdrawsHolder.is_planted())
}

/// Writes `txn` if `key` is a contender that was last written at `revision`.
async fn unless_rewritten(
    handle: &LockHandle,
    key: &Key,
    revision: Revision,
    txn: impl FnOnce(&KeyValue) -> Txn,
) -> Result<(), RequestError> {
    handle.call.member.consensus.wait_revision(revision, Instant::now() + OUTCOME_PATIENCE).await?;
    let (Some(kv), _) = handle.get(key).await? else { return Ok(()) };
    let is_rewritten = kv.meta.mod_revision != revision && !Flaw::LateCleanUp.is_planted();
    if is_rewritten || !handle.name.has_contender(key, &kv.meta) {
        return Ok(());
    }
    let mut txn = txn(&kv);
    if Flaw::LateCleanUp.is_planted() {
        txn.compares.clear();
    }
    handle.call.write_until_known(Command::Txn(txn), OUTCOME_PATIENCE).await?;
    Ok(())
}

/// Whether the compares of the transaction held, or those of a transaction in its other branch.
fn any_succeeded(done: &TxnDone) -> bool {
    done.succeeded || matches!(done.results.first(), Some(TxnResult::Txn(nested)) if any_succeeded(nested))
}
