//! The jobs of a session: they read history and previous values, or wait for room.
//!
//! Invariants:
//! - A job takes the room for its events itself, because its result stays in memory while the stream is not read.

use std::sync::Arc;

use quorate_base::error::{ConsensusError, RequestError};
use quorate_base::runtime::tasks::Work;
use quorate_proto::Revision;

use super::{Phase, Watch, WatchSession};
use crate::watch::catch_up::{History, keep_configuration, read};
use crate::watch::notice::{MatchedRevision, WatchOver};
use crate::watch::room::{Delivery, Need, RoomClaim, StreamRoom};

/// The watches of a session that read history at the same time.
const READS_MAX: usize = 4;

pub(super) struct FinishedRead {
    pub tag: u64,
    pub watcher_id: u64,
    pub result: ReadResult,
}

pub(super) enum ReadResult {
    /// The store has reached `min_revision`.
    Reached(Result<(), ConsensusError>),
    /// A chunk of history, and the revision after it.
    History(Result<(Delivery, Revision), RequestError>),
    /// Live changes for which the store had to be read.
    Completed(Result<Delivery, RequestError>),
    /// There is room for the events from this revision on.
    Room(RoomClaim, Revision),
}

/// Does for the changes of one watch all that needs the store, and takes their room.
struct Completion {
    history: Arc<dyn History>,
    room: StreamRoom,
    granted: Option<RoomClaim>,
    previous_values: bool,
    configuration_only: bool,
}

impl Completion {
    fn of(watch: &mut Watch, history: &Arc<dyn History>, room: &StreamRoom) -> Self {
        Self {
            history: Arc::clone(history),
            room: room.clone(),
            granted: watch.granted.take(),
            previous_values: watch.spec.previous_values,
            configuration_only: watch.spec.configuration_only,
        }
    }

    fn run(self, mut items: Vec<MatchedRevision>) -> Result<Delivery, RequestError> {
        if self.configuration_only {
            keep_configuration(&*self.history, &mut items)?;
        }
        if self.previous_values {
            return Ok(self.room.admit_with_previous(&*self.history, items, self.granted)?);
        }
        Ok(self.room.admit(items, self.granted))
    }
}

impl WatchSession {
    pub(super) fn fetch(&mut self, tag: u64, items: Vec<MatchedRevision>) {
        let Some(watch) = self.watches.get_mut(&tag) else { return };
        let (watcher_id, completion) = (watch.watcher.id(), Completion::of(watch, &self.history, &self.room));
        self.work(move || FinishedRead { tag, watcher_id, result: ReadResult::Completed(completion.run(items)) });
    }

    /// Starts to read history for the next watches, up to the bound.
    pub(super) fn read_queued(&mut self) {
        while self.reading < READS_MAX {
            let Some(tag) = self.queued.pop_front() else { return };
            let Some(watch) = self.watches.get_mut(&tag) else { continue };
            let Phase::Queued(from) = watch.phase else { continue };
            watch.phase = Phase::Reading;
            self.reading += 1;
            let (watcher, completion) = (Arc::clone(&watch.watcher), Completion::of(watch, &self.history, &self.room));
            self.work(move || {
                let read = read(&*completion.history, &watcher, from);
                let read = read.and_then(|(items, next)| Ok((completion.run(items)?, next)));
                FinishedRead { tag, watcher_id: watcher.id(), result: ReadResult::History(read) }
            });
        }
    }

    /// Sends a watch back to the revision `from`. It goes on there when it has its room.
    pub(super) fn wait_for_room(&mut self, tag: u64, from: Revision, need: Need) {
        let Some(watch) = self.watches.get_mut(&tag) else { return };
        watch.phase = Phase::Waiting;
        self.hub.leave(&watch.watcher, from);
        let (watcher_id, granted) = (watch.watcher.id(), self.room.clone().wait_for(need));
        self.jobs
            .spawn(async move { Ok(FinishedRead { tag, watcher_id, result: ReadResult::Room(granted.await, from) }) });
    }

    /// Runs a read that blocks.
    fn work(&mut self, job: impl FnOnce() -> FinishedRead + Send + 'static) {
        let tasks = self.tasks.clone();
        self.jobs.spawn(async move { tasks.blocking(Work::Read, job).await });
    }

    pub(super) fn finished(&mut self, done: FinishedRead) {
        if matches!(done.result, ReadResult::History(_)) {
            self.reading -= 1;
        }
        let tag = done.tag;
        // The watch may have ended, and another one may have its tag.
        let current = self.watches.get_mut(&tag).filter(|watch| watch.watcher.id() == done.watcher_id);
        let Some(watch) = current else { return };
        match done.result {
            ReadResult::Reached(Ok(())) => self.start(tag),
            ReadResult::Reached(Err(error)) => self.end(tag, WatchOver::Unavailable(error.to_string())),
            ReadResult::Completed(Ok(delivery)) => {
                watch.phase = Phase::Live;
                self.deliver(tag, delivery);
                self.mailbox.put(tag);
            }
            ReadResult::History(Ok((Delivery::Later(from, need), _))) => self.wait_for_room(tag, from, need),
            ReadResult::History(Ok((delivery, next))) => {
                watch.covered = Revision(next.get() - 1);
                self.go_on(tag, next);
                self.deliver(tag, delivery);
            }
            ReadResult::Room(claim, from) => {
                watch.granted = Some(claim);
                self.go_on(tag, from);
            }
            ReadResult::History(Err(error)) | ReadResult::Completed(Err(error)) => {
                self.end(tag, WatchOver::from(error));
            }
        }
    }

    /// Makes a watch live if the window has the revision `from`. Otherwise it reads history.
    fn go_on(&mut self, tag: u64, from: Revision) {
        let Some(watch) = self.watches.get_mut(&tag) else { return };
        if self.hub.join(&watch.watcher, Some(from)).is_some() {
            watch.phase = Phase::Live;
            self.mailbox.put(tag);
        } else {
            watch.phase = Phase::Queued(from);
            self.queued.push_back(tag);
        }
    }
}
