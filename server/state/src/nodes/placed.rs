//! Reads that have their place between two commands of a run. No view shows that state, so apply notes the node.
//!
//! Only the member that serves the session knows these reads. They are not in the log, and change no stored byte.
//!
//! Invariants:
//! - A read gets the state directly before the first later command of its run that apply decides. Without such a
//!   command, it gets no answer.
//! - Apply reads no value, so a read costs little time and memory. The value comes from a later view.
//! - No rights are checked here.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use quorate_proto::{ClientId, Key, Revision};

use super::Node;
use super::view::read_node;
use crate::command::RequestId;
use crate::draft::Draft;
use crate::outcome::Fault;
use crate::store::Read;
use crate::view::{ReadError, View};

/// The reads of one member's runs, by the request id of each run's first command.
#[derive(Debug, Default)]
pub struct PlacedReads(Mutex<BTreeMap<(ClientId, u64), Arc<RunReads>>>);

#[derive(Debug)]
pub struct PlacedRead {
    /// The offset in the run of the command that follows the read.
    pub before: usize,
    pub path: Key,
}

/// A node at the place of a read. [`View::placed_node`] adds its data.
#[derive(Debug)]
pub struct PlacedNode {
    pub log_index: u64,
    pub revision: Revision,
    without_data: Option<Node>,
}

/// Apply answers the reads of a run until this is dropped.
#[derive(Debug)]
pub struct Placement {
    all: Arc<PlacedReads>,
    first: (ClientId, u64),
    run: Arc<RunReads>,
}

#[derive(Debug)]
struct RunReads {
    commands: usize,
    reads: Vec<PlacedRead>,
    /// One for each of the first reads.
    answers: Mutex<Vec<PlacedNode>>,
}

impl PlacedReads {
    /// Call it before the run is sent. Its commands have consecutive ids from `first` on, and `reads` are in order.
    pub fn place(self: Arc<Self>, first: RequestId, commands: usize, reads: Vec<PlacedRead>) -> Placement {
        let answers = Mutex::new(Vec::with_capacity(reads.len()));
        let (first, run) = ((first.client, first.sequence), Arc::new(RunReads { commands, reads, answers }));
        locked(&self.0).insert(first, Arc::clone(&run));
        Placement { all: self, first, run }
    }

    /// Answers the reads before a command that apply is about to decide. A replayed command must not get here.
    pub(crate) fn answer_before<S: Read>(&self, request: &RequestId, draft: &Draft<'_, S>) -> Result<(), Fault> {
        let Some((run, offset)) = self.run_of(request) else { return Ok(()) };
        let due = &run.reads[..run.reads.partition_point(|read| read.before <= offset)];
        let mut answers = locked(&run.answers);
        // A run that was refused for outdated credentials is decided again, and then its writes take effect.
        answers.truncate(due.len());
        let (log_index, revision) = (draft.head.applied.map_or(0, |position| position.index), draft.head.revision);
        for read in due.iter().skip(answers.len()) {
            answers.push(PlacedNode { log_index, revision, without_data: read_node(&draft.store, &read.path, false)? });
        }
        Ok(())
    }

    /// The run of a command, and the command's offset in it.
    fn run_of(&self, request: &RequestId) -> Option<(Arc<RunReads>, usize)> {
        let runs = locked(&self.0);
        let ((_, first), run) = runs.range((request.client, 0)..=(request.client, request.sequence)).next_back()?;
        let offset = usize::try_from(request.sequence - first).ok()?;
        (offset < run.commands).then(|| (Arc::clone(run), offset))
    }
}

impl Placement {
    /// The answers to the first reads. Call it once this member has applied the run.
    pub fn into_answers(self) -> Vec<PlacedNode> {
        std::mem::take(&mut *locked(&self.run.answers))
    }
}

impl Drop for Placement {
    fn drop(&mut self) {
        locked(&self.all.0).remove(&self.first);
    }
}

impl<R: Read> View<R> {
    /// The node with the data that it had at its place. If the key has changed since, the data comes from history.
    pub fn placed_node(&self, path: &Key, placed: &PlacedNode) -> Result<Option<Node>, ReadError> {
        let Some(mut node) = placed.without_data.clone() else { return Ok(None) };
        if node.data.is_some() && node.stat.mod_revision != Revision::ZERO {
            let data = match self.node(path)? {
                Some(now) if now.stat.mod_revision == node.stat.mod_revision => now.data,
                _ => self.get(path, Some(placed.revision))?.map(|kv| kv.value),
            };
            node.stat.data_bytes = node.data.insert(data.unwrap_or_default()).len() as u64;
        }
        Ok(Some(node))
    }
}

fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
