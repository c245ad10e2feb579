//! Writers that note their acknowledged writes, and the check that each of them exists exactly once.
//!
//! Invariants:
//! - Each write creates a sequential child, so a write that is applied twice creates one child too many.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::StreamExt as _;
use quorate::{Client, Happened};
use tokio::sync::watch;
use tokio::task::JoinHandle;

use crate::cluster::Cluster;
use crate::wait::until;

pub struct Load {
    stop: watch::Sender<bool>,
    writers: Vec<JoinHandle<Report>>,
}

/// The result of a load.
#[derive(Debug, Default)]
pub struct Report {
    /// Keys and values of acknowledged writes.
    pub acknowledged: BTreeMap<Bytes, Bytes>,
    /// The number of writes with an unknown outcome.
    pub unknown: usize,
    /// The errors of writes that did not happen.
    pub refused: Vec<String>,
    /// The longest time between two acknowledged writes of one writer.
    pub longest_gap: Duration,
    /// For each writer, when its writes were acknowledged.
    times: Vec<Vec<Instant>>,
}

impl Load {
    /// Starts `writers` tasks. Each puts one value after the other below `/load`.
    pub fn start(client: &Client, writers: usize) -> Self {
        assert!(crate::turn::allows_load(), "a test with load begins with `turn::half()` or `turn::alone()`");
        let (stop, stopping) = watch::channel(false);
        let writers = (0..writers).map(|i| tokio::spawn(write(client.clone(), i, stopping.clone()))).collect();
        Self { stop, writers }
    }

    /// Stops the writers and combines their results.
    pub async fn finish(self) -> Report {
        self.stop.send_replace(true);
        let mut sum = Report::default();
        for writer in self.writers {
            let report = writer.await.expect("a writer does not panic");
            let before = sum.acknowledged.len() + report.acknowledged.len();
            sum.acknowledged.extend(report.acknowledged);
            assert_eq!(sum.acknowledged.len(), before, "two writes were acknowledged with one key");
            sum.unknown += report.unknown;
            sum.refused.extend(report.refused);
            sum.longest_gap = sum.longest_gap.max(report.longest_gap);
            sum.times.extend(report.times);
        }
        sum
    }

    /// Stops the writers. Each acknowledged write must exist exactly once, and the members must have equal digests.
    pub async fn verify(self, cluster: &Cluster, client: &Client) -> Report {
        let report = self.finish().await;
        let Report { acknowledged, unknown, longest_gap, .. } = &report;
        println!("{} acknowledged, {unknown} unknown, longest gap of a writer {longest_gap:?}", acknowledged.len());
        report.assert_exactly_once(client).await;
        cluster.assert_same_digests().await;
        report
    }
}

/// Waits until the load has had `writes` more writes acknowledged. The record of the directory counts them.
pub async fn progress(client: &Client, writes: u64) {
    let children = || async {
        let stat = client.stat("/load").await.map_err(|error| error.to_string())?;
        Ok::<_, String>(stat.directory.map_or(0, |directory| directory.children))
    };
    let before = until("the load's directory", children).await;
    until("the load to continue", || async {
        let now = children().await?;
        if now >= before + writes { Ok(()) } else { Err(format!("{now} children, {before} before")) }
    })
    .await;
}

/// Deletes all keys with this prefix, and their history.
pub async fn clear(client: &Client, prefix: &str) {
    // A delete changes at most 10 000 keys.
    const PAGE: u32 = 1_000;
    loop {
        let page =
            client.prefix(prefix.to_owned()).keys_only().page_size(PAGE).page().await.expect("read what is left");
        let Some(last) = page.kvs.last() else {
            client.compact(page.header.revision).await.expect("compact");
            return;
        };
        let mut after = last.key.to_vec();
        after.push(0);
        client.delete_range(prefix.to_owned(), after).await.expect("delete what is left");
    }
}

async fn write(client: Client, writer: usize, stopping: watch::Receiver<bool>) -> Report {
    let mut report = Report::default();
    let mut last = Instant::now();
    let mut times = Vec::new();
    let mut n = 0_u64;
    while !*stopping.borrow() {
        n += 1;
        let value = Bytes::from(format!("{writer}.{n}"));
        match client.put("/load", value.clone()).sequential().await {
            Ok(put) => {
                report.longest_gap = report.longest_gap.max(last.elapsed());
                last = Instant::now();
                times.push(last);
                let twice = report.acknowledged.insert(put.key, value);
                assert!(twice.is_none(), "two writes got one key");
            }
            Err(error) if error.happened() == Happened::No => report.refused.push(error.to_string()),
            Err(_) => report.unknown += 1,
        }
    }
    report.times.push(times);
    report
}

impl Report {
    /// The longest time between two acknowledged writes of one writer that overlaps this period.
    pub fn longest_gap_within(&self, from: Instant, to: Instant) -> Duration {
        let gaps = self.times.iter().flat_map(|times| times.windows(2));
        let gaps = gaps.filter(|gap| gap[1] > from && gap[0] < to);
        gaps.map(|gap| gap[1] - gap[0]).max().unwrap_or_default()
    }

    /// Asserts that all acknowledged writes exist. At most the unknown ones may exist besides.
    pub async fn assert_exactly_once(&self, client: &Client) {
        let mut children = client.list("/load").with_values().stream();
        let mut found = BTreeMap::new();
        while let Some(child) = children.next().await {
            let kv = child.expect("list /load").kv.expect("a child of /load is a key");
            found.insert(kv.key, kv.value);
        }
        for (key, value) in &self.acknowledged {
            assert_eq!(found.get(key), Some(value), "an acknowledged write is lost: {}", key.escape_ascii());
        }
        let extra = found.len() - self.acknowledged.len();
        assert!(extra <= self.unknown, "{extra} more writes than acknowledged, but only {} are unknown", self.unknown);
        let mut values: Vec<_> = found.values().collect();
        values.sort();
        values.dedup();
        assert_eq!(values.len(), found.len(), "a write was applied twice");
    }
}
