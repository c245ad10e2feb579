//! Watches through the crate `etcd-client`, which does not resume a broken stream: the watcher opens another one.
//!
//! Invariants:
//! - A new stream starts after the last revision that the watch has received completely.
//! - A watch ends only after it has received every change of the run.

use std::time::Duration;

use etcd_client::{ResponseHeader, WatchOptions};
use quorate_checkers::history::{Span, Watch, WatchMessage};
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use crate::convert::etcd_event;
use crate::etcd::{EtcdClient, EtcdFailure};
use crate::watchers::Received;
use crate::world::{World, below};

/// A stream that is silent for this long is replaced, because progress comes more often.
const SILENCE_MAX: Duration = Duration::from_secs(3);
const PROGRESS: Duration = Duration::from_millis(500);

pub(crate) struct EtcdWatcher {
    client: EtcdClient,
    received: Received,
}

/// Why a stream ended.
enum End {
    /// The watch has received everything, or its next revision is compacted.
    Complete,
    Broken,
}

impl EtcdWatcher {
    /// Watches all changes of the shared keys from `start`.
    pub fn new(client: EtcdClient, start: i64, last: watch::Receiver<Option<i64>>) -> Self {
        let (first, end) = below(&client.world.path(World::KEYS));
        // Tests find these watches by "etcd" in the name.
        let name = format!("of client {}, etcd's API", client.id);
        let watch = Watch::new(name, Span::Range(first.into(), Some(end.into())), start);
        let watch = Watch { previous: client.rng.happens(500), ..watch };
        Self { client, received: Received::new(watch, last) }
    }

    /// Watches until every change has arrived.
    pub async fn run(mut self) {
        loop {
            match self.follow().await {
                Ok(End::Complete) => break,
                Ok(End::Broken) => {}
                Err(failure) => drop(failure.outcome(&self.client.world.recorder)),
            }
            self.received.watch.messages.push(WatchMessage::Resumed);
            self.client.world.pause(self.client.rng.between_ms(10, 300)).await;
            if self.client.world.is_over() {
                // Pauses end at once when the run is over, but the watch may still need more than one stream.
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        }
        self.client.world.recorder.watch(self.received.watch);
    }

    async fn follow(&mut self) -> Result<End, EtcdFailure> {
        let received = &mut self.received;
        let (first, end) = below(&self.client.world.path(World::KEYS));
        let Some(mut client) = self.client.connect().await else { return Ok(End::Broken) };
        let options = WatchOptions::new().with_range(end).with_start_revision(received.next);
        let options = if received.watch.previous { options.with_prev_key() } else { options };
        let Ok(opened) = timeout(SILENCE_MAX, client.watch(first, Some(options))).await else {
            return Ok(End::Broken);
        };
        let (mut requests, mut stream) = opened?.split();
        let mut requested = Instant::now();
        let mut heard = requested;
        while heard.elapsed() < SILENCE_MAX {
            if requested.elapsed() >= PROGRESS {
                requested = Instant::now();
                requests.request_progress().await?;
            }
            let Ok(message) = timeout(PROGRESS, stream.message()).await else { continue };
            let Some(message) = message? else { return Ok(End::Broken) };
            heard = Instant::now();
            let revision = message.header().map_or(0, ResponseHeader::revision);
            if message.created() {
                received.watch.messages.push(WatchMessage::Created(revision));
            }
            if message.canceled() {
                if message.compact_revision() <= received.next {
                    return Ok(End::Broken);
                }
                received.watch.messages.push(WatchMessage::Compacted(message.compact_revision()));
                return Ok(End::Complete);
            }
            if !message.events().is_empty() {
                let events: Option<Vec<_>> = message.events().iter().map(etcd_event).collect();
                let events = events.ok_or(EtcdFailure::Invalid("has an event without a key"))?;
                let through = events.last().map_or(0, |event| event.change.revision());
                received.events(revision, events, through);
            } else if !message.created() {
                received.progress(revision);
            }
            if received.is_complete() {
                return Ok(End::Complete);
            }
        }
        Ok(End::Broken)
    }
}
