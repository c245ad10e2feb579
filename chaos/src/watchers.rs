//! Watches through the crate `quorate`, which resumes a broken stream at another member and guarantees that no event is
//! missing or repeated.
//!
//! Invariants:
//! - A watch ends only after it has received every change of the run.

use std::time::Duration;

use futures::StreamExt as _;
use quorate::{Error, Revision, WatchStream};
use quorate_checkers::history::{Event, Span, Watch, WatchMessage};
use tokio::sync::watch;

use crate::convert::event;
use crate::native::NativeClient;
use crate::world::{World, below};

/// How often a silent watch reports its progress.
const PROGRESS: Duration = Duration::from_millis(300);

/// The messages that a watch has received.
pub(crate) struct Received {
    pub watch: Watch,
    /// The first revision that the watch has not received completely.
    pub next: i64,
    /// The last revision of the run, once it is known.
    last: watch::Receiver<Option<i64>>,
}

impl Received {
    pub fn new(watch: Watch, last: watch::Receiver<Option<i64>>) -> Self {
        Self { next: watch.start, watch, last }
    }

    pub fn is_complete(&self) -> bool {
        self.last.borrow().is_some_and(|last| self.next > last)
    }

    /// Adds events. `revision` is that of the message, and `through` the last one that is complete.
    pub fn events(&mut self, revision: i64, events: Vec<Event>, through: i64) {
        self.watch.messages.push(WatchMessage::Events { revision, events, fragment: false });
        self.next = self.next.max(through + 1);
    }

    pub fn progress(&mut self, revision: i64) {
        self.watch.messages.push(WatchMessage::Progress(revision));
        self.next = self.next.max(revision + 1);
    }
}

pub(crate) struct Watcher {
    client: NativeClient,
    received: Received,
    /// Reads slowly now and then, so that it falls behind.
    is_slow: bool,
}

impl Watcher {
    /// Watches all changes from `start`: of the shared keys, or of the whole run.
    pub fn new(client: NativeClient, start: i64, last: watch::Receiver<Option<i64>>) -> Self {
        let span = if client.rng.happens(500) {
            Span::Subtree(client.world.plan.prefix.as_str().into())
        } else {
            let (start, end) = below(&client.world.path(World::KEYS));
            Span::Range(start.into(), Some(end.into()))
        };
        let watch = Watch {
            previous: client.rng.happens(500),
            no_deletes: client.rng.happens(200),
            ..Watch::new(format!("of client {}", client.id), span, start)
        };
        let is_slow = client.rng.happens(300);
        Self { client, received: Received::new(watch, last), is_slow }
    }

    /// Watches until every change has arrived.
    pub async fn run(mut self) {
        while !self.received.is_complete() {
            if let Err(error) = self.follow().await {
                self.client.world.recorder.inspect(&error);
                if let Error::Compacted { compact_revision, .. } = error {
                    self.received.watch.messages.push(WatchMessage::Compacted(compact_revision.get()));
                    break;
                }
                self.received.watch.messages.push(WatchMessage::Resumed);
                self.client.world.pause(Duration::from_millis(50)).await;
            }
        }
        self.client.world.recorder.watch(self.received.watch);
    }

    async fn start(&self) -> Result<WatchStream, Error> {
        let (api, watch) = (&self.client.api, &self.received.watch);
        let create = match &watch.span {
            Span::Range(start, Some(end)) => api.watch(start.as_slice().to_vec()).range_to(end.as_slice().to_vec()),
            _ => api.watch(self.client.world.plan.prefix.clone()).subtree(),
        };
        let create = create.from(Revision(self.received.next)).progress(PROGRESS);
        let create = if watch.previous { create.previous() } else { create };
        let create = if watch.no_deletes { create.no_deletes() } else { create };
        create.start().await
    }

    async fn follow(&mut self) -> Result<(), Error> {
        let mut stream = self.start().await?;
        while !self.received.is_complete() {
            let Ok(item) = tokio::time::timeout(PROGRESS, stream.next()).await else { continue };
            let Some(changes) = item.transpose()? else { return Ok(()) };
            let revision = changes.revision.get();
            if changes.is_progress() {
                self.received.progress(revision);
            } else {
                self.received.events(revision, changes.events.iter().map(event).collect(), revision);
            }
            if self.is_slow && self.client.rng.happens(3) {
                self.client.world.pause(self.client.rng.between_ms(200, 2_000)).await;
            }
        }
        Ok(())
    }
}
