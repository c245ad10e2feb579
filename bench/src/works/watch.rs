//! The watch works: a thousand watches of one key, of a service with one instance, or of a directory with several keys.
//!
//! An operation is one event for one watcher. The latency is that of a whole fan-out: from the puts until the last watcher
//! has all events. Only then the next puts follow. So a system can put several events into one message only if a directory
//! is watched, whose keys change at the same time.
//!
//! Invariants:
//! - Every watcher gets every value, in order for each key, or the run fails.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::future::{Either, select, try_join_all};
use futures::stream::{self, StreamExt as _, TryStreamExt as _};
use tokio::sync::Notify;
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::cluster::Cluster;
use crate::failure::{Result, call, wrong};
use crate::keys::{Values, own_key, random};
use crate::load::{Usage, Window, with_timeout};
use crate::plan::{PATIENCE, WATCHED_KEYS, WATCHERS};
use crate::stage::Pool;
use crate::wire::Watcher;
use crate::works::discovery;

/// Watches that are created at the same time.
const OPENING: usize = 32;

const SERVICE: &str = "bench-watched";

/// The weight of the instance before the first measured change.
const INITIAL_WEIGHT: u64 = u16::MAX as u64;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Watched {
    Key,
    Service,
    Directory,
}

impl Watched {
    /// The number of keys that change in each fan-out.
    fn keys(self) -> usize {
        match self {
            Self::Key | Self::Service => 1,
            Self::Directory => WATCHED_KEYS,
        }
    }
}

/// Makes the puts.
struct Source {
    watched: Watched,
    values: Values,
    count: u64,
}

impl Source {
    fn key(&self, number: usize) -> Bytes {
        match self.watched {
            Watched::Key => own_key("watch", 0),
            Watched::Service => discovery::key(SERVICE, "one"),
            Watched::Directory => own_key("watch-many", number),
        }
    }

    fn value(&mut self) -> Bytes {
        self.count += 1;
        match self.watched {
            Watched::Key | Watched::Directory => self.values.fresh(),
            Watched::Service => discovery::document(self.count),
        }
    }

    /// The next value of every key. Value `n` belongs to key `(n - 1) % keys`.
    fn next(&mut self) -> Vec<(Bytes, Bytes)> {
        (0..self.watched.keys()).map(|number| (self.key(number), self.value())).collect()
    }
}

struct Delivered {
    events: AtomicU64,
    /// Wakes the writer when all watchers have all events of a fan-out.
    fan_out: Notify,
}

pub async fn run(
    pool: &Pool,
    cluster: &Cluster,
    round: usize,
    warm_up: Duration,
    measured: Duration,
    watched: Watched,
) -> Result<Window> {
    let mut source = Source { watched, values: Values::new(&mut random(round, 0)), count: 0 };
    if watched == Watched::Service {
        // Every round begins with the same weight.
        with_timeout(pool.connections[0].put(source.key(0), discovery::document(INITIAL_WEIGHT), 0)).await?;
    }
    let (key, end) = (source.key(0), source.key(WATCHED_KEYS));
    let opened = stream::iter(0..WATCHERS).map(|i| {
        let connection = &pool.connections[i % pool.connections.len()];
        let (key, end) = (key.clone(), end.clone());
        async move {
            match watched {
                Watched::Key => connection.watch(key, Bytes::new()).await,
                Watched::Service => connection.watch_service(SERVICE).await,
                Watched::Directory => connection.watch(key, end).await,
            }
        }
    });
    let watchers: Vec<Watcher> = with_timeout(opened.buffer_unordered(OPENING).try_collect()).await?;
    let delivered = Arc::new(Delivered { events: AtomicU64::new(0), fan_out: Notify::new() });
    let mut watching = JoinSet::new();
    for watcher in watchers {
        watching.spawn(watch(watcher, watched.keys() as u64, Arc::clone(&delivered)));
    }
    let writer = write(pool, cluster, &mut source, &delivered, warm_up, measured);
    let first_end = async { watching.join_next().await };
    match select(Box::pin(writer), Box::pin(first_end)).await {
        Either::Left((window, _)) => window,
        Either::Right((Some(ended), _)) => wrong(format!("a watcher ended: {:?}", ended.map_err(call("watching"))?)),
        Either::Right((None, _)) => wrong("there are no watchers"),
    }
}

/// Counts the events of one watcher until it fails.
async fn watch(mut watcher: Watcher, keys: u64, delivered: Arc<Delivered>) -> Result<()> {
    let mut seen = 0;
    let mut awaited: Vec<u64> = (1..=keys).collect();
    loop {
        let Some(numbers) = watcher.next().await else { return wrong("a watch ended") };
        for number in numbers? {
            // The member was a little behind when it created the watch.
            if seen == 0 && number == INITIAL_WEIGHT {
                continue;
            }
            let Some(awaited) = awaited.iter_mut().find(|awaited| **awaited == number) else {
                return wrong(format!("a watcher saw value {number} while it waited for one of {awaited:?}"));
            };
            *awaited += keys;
            seen += 1;
            let events = delivered.events.fetch_add(1, Ordering::AcqRel) + 1;
            if events.is_multiple_of(keys * WATCHERS as u64) {
                delivered.fan_out.notify_one();
            }
        }
    }
}

async fn write(
    pool: &Pool,
    cluster: &Cluster,
    source: &mut Source,
    delivered: &Delivered,
    warm_up: Duration,
    measured: Duration,
) -> Result<Window> {
    let mut turn = 0;
    let mut fan_out = async || {
        let puts = source.next().into_iter().zip(turn..).map(|((key, value), turn)| {
            let connection = &pool.connections[turn % pool.connections.len()];
            async move { connection.put(key, value, 0).await }
        });
        turn += 1;
        let begun = Instant::now();
        with_timeout(try_join_all(puts)).await?;
        let all = timeout(PATIENCE, delivered.fan_out.notified()).await;
        if all.is_err() {
            return wrong("an event has not reached all watchers");
        }
        Ok(begun.elapsed())
    };
    let begun = Instant::now();
    while begun.elapsed() < warm_up {
        fan_out().await?;
    }
    let (before, mut latencies) = (Usage::of(cluster)?, Vec::new());
    while before.at.elapsed() < measured {
        latencies.push(fan_out().await?);
    }
    let operations = (latencies.len() * source.watched.keys() * WATCHERS) as u64;
    Ok(Window { operations, latencies, ..Usage::of(cluster)?.since(&before) })
}
