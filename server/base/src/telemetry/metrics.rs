//! The counters and histograms of one member. Values that describe a state, such as the number of keys, are read when
//! `/metrics` is asked: see `api/http/metrics.rs`.
//!
//! Invariants:
//! - Labels have few values: methods, status codes and member ids. No client can create a new series.

use std::collections::VecDeque;
use std::time::Duration;

use parking_lot::Mutex;
use prometheus::core::{Collector, Metric as _};
use prometheus::proto::MetricFamily;
pub use prometheus::{Histogram, HistogramTimer};
use prometheus::{HistogramOpts, HistogramVec, IntCounter, IntCounterVec, IntGauge, Opts, Registry};
use quorate_proto::v1;
use tokio::time::Instant;

use super::WriteStages;

/// Upper bounds in seconds. The short ones are for reads and fast disks, and the long ones reach the request deadline.
const BUCKETS: [f64; 16] =
    [0.0001, 0.00025, 0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0];

/// The labels of a method, as all gRPC servers name them.
const METHOD: [&str; 3] = ["grpc_type", "grpc_service", "grpc_method"];
const METHOD_AND_CODE: [&str; 4] = ["grpc_type", "grpc_service", "grpc_method", "grpc_code"];

/// A change of the leader counts as recent for this time.
const RECENT: Duration = Duration::from_mins(10);

pub struct Metrics {
    registry: Registry,
    pub requests_started: IntCounterVec,
    pub requests_handled: IntCounterVec,
    pub request_seconds: HistogramVec,
    pub read_seconds: Histogram,
    pub write_seconds: Histogram,
    pub slow_requests: IntCounter,
    pub blocking_queries: IntCounter,
    pub answers_delayed: IntCounter,
    pub connections: IntGauge,
    pub client_sent_bytes: IntCounter,
    pub client_received_bytes: IntCounter,
    pub writes_failed: IntCounter,
    pub leader_changes: LeaderChanges,
    pub traces_dropped: IntCounter,
    pub backups_failed: IntCounter,
    pub newest_backup_seconds: IntGauge,
    pub backup_interval_seconds: IntGauge,
    pub newest_upload_seconds: IntGauge,
    pub upload_interval_seconds: IntGauge,
    writes_pending: IntGauge,
    log_sync_seconds: Histogram,
    commit_seconds: Histogram,
    apply_seconds: Histogram,
    peer_round_trip_seconds: HistogramVec,
    peer_sent_bytes: IntCounterVec,
    peer_received_bytes: IntCounterVec,
    peer_failures: IntCounterVec,
    newest: Mutex<NewestEntries>,
}

/// Counts new leaders, and remembers when the recent ones came.
pub struct LeaderChanges {
    total: IntCounter,
    times: Mutex<VecDeque<Instant>>,
}

/// One sync for each entry in flight, and as many for the callers that are not answered yet.
const SYNCS_KEPT: usize = 64;

/// When the newest syncs and the newest apply began and ended.
#[derive(Default)]
struct NewestEntries {
    /// Newest first.
    syncs: VecDeque<(Instant, Instant)>,
    applied: Option<(Instant, Instant)>,
}

/// The traffic to one other member.
pub struct PeerMetrics {
    pub round_trip_seconds: Histogram,
    pub sent_bytes: IntCounter,
    pub failures: IntCounter,
}

/// Counts a write as pending until it is dropped.
pub struct PendingGuard<'m>(&'m IntGauge);

impl Default for Metrics {
    fn default() -> Self {
        let registry = Registry::new();
        let timing = |name: &str, help: &str| HistogramOpts::new(name, help).buckets(BUCKETS.to_vec());
        let counter = |name, help| register(&registry, IntCounter::new(name, help));
        let gauge = |name, help| register(&registry, IntGauge::new(name, help));
        let histogram = |name, help| register(&registry, Histogram::with_opts(timing(name, help)));
        let counters = |name, help, by: &[&str]| register(&registry, IntCounterVec::new(Opts::new(name, help), by));
        let histograms = |name, help, by: &[&str]| register(&registry, HistogramVec::new(timing(name, help), by));
        Self {
            requests_started: counters("grpc_server_started_total", "Requests that have arrived.", &METHOD),
            requests_handled: counters("grpc_server_handled_total", "Requests that have ended.", &METHOD_AND_CODE),
            request_seconds: histograms("grpc_server_handling_seconds", "Time of requests with one answer.", &METHOD),
            read_seconds: histogram("quorate_read_duration_seconds", "Time of reads of keys, through all APIs."),
            write_seconds: histogram("quorate_write_duration_seconds", "Time of writes, through all APIs."),
            slow_requests: counter("quorate_slow_requests_total", "Requests that took slow-request-ms or longer."),
            blocking_queries: counter("quorate_blocking_queries_total", "Consul's queries that began to wait."),
            answers_delayed: counter("quorate_answers_delayed_total", "Large answers that waited for memory."),
            connections: gauge("quorate_client_connections", "Open connections of clients."),
            client_sent_bytes: counter("quorate_client_sent_bytes_total", "Bytes sent to clients."),
            client_received_bytes: counter("quorate_client_received_bytes_total", "Bytes received from clients."),
            writes_failed: counter("quorate_writes_failed_total", "Writes without an outcome from the leader."),
            leader_changes: LeaderChanges {
                total: counter("quorate_leader_changes_total", "New leaders that this member has seen."),
                times: Mutex::default(),
            },
            traces_dropped: counter("quorate_traces_dropped_total", "Traces that did not reach the collector."),
            backups_failed: counter("quorate_backups_failed_total", "Scheduled backups that have failed."),
            newest_backup_seconds: gauge("quorate_backup_timestamp_seconds", "Time of the newest backup, or 0."),
            backup_interval_seconds: gauge("quorate_backup_interval_seconds", "Time between backups, or 0 for none."),
            newest_upload_seconds: gauge(
                "quorate_upload_timestamp_seconds",
                "Time of the newest backup in the bucket.",
            ),
            upload_interval_seconds: gauge("quorate_upload_interval_seconds", "Time between uploads, or 0 for none."),
            writes_pending: gauge("quorate_writes_pending", "Writes of this member's clients that wait."),
            log_sync_seconds: histogram("quorate_log_sync_duration_seconds", "Time to write and fsync the log."),
            commit_seconds: histogram("quorate_commit_duration_seconds", "Time until a quorum has a log entry."),
            apply_seconds: histogram("quorate_apply_duration_seconds", "Time to write entries to the store."),
            peer_round_trip_seconds: histograms("quorate_peer_round_trip_seconds", "Time of a heartbeat.", &["To"]),
            peer_sent_bytes: counters("quorate_peer_sent_bytes_total", "Bytes of appends sent.", &["To"]),
            peer_received_bytes: counters("quorate_peer_received_bytes_total", "Bytes of appends received.", &["From"]),
            peer_failures: counters("quorate_peer_failures_total", "Failed connections to a member.", &["To"]),
            newest: Mutex::default(),
            registry,
        }
    }
}

/// The present counts of a histogram of seconds.
pub fn latencies(histogram: &Histogram) -> v1::Latencies {
    let (mut latencies, metric) = (v1::Latencies::default(), histogram.metric());
    let (histogram, mut below) = (metric.get_histogram(), 0);
    for bucket in histogram.get_bucket() {
        let bound = Duration::from_secs_f64(bucket.upper_bound());
        latencies.bounds_us.push(u64::try_from(bound.as_micros()).unwrap_or(u64::MAX));
        latencies.counts.push(bucket.cumulative_count() - std::mem::replace(&mut below, bucket.cumulative_count()));
    }
    latencies.counts.push(histogram.get_sample_count().saturating_sub(below));
    latencies
}

#[expect(clippy::expect_used, reason = "the names are constants, and every test of a member registers them")]
fn register<M: Collector + Clone + 'static>(registry: &Registry, metric: prometheus::Result<M>) -> M {
    let metric = metric.expect("a valid name");
    registry.register(Box::new(metric.clone())).expect("a unique name");
    metric
}

impl Metrics {
    pub fn gather(&self) -> Vec<MetricFamily> {
        self.registry.gather()
    }

    pub fn pending_write(&self) -> PendingGuard<'_> {
        self.writes_pending.inc();
        PendingGuard(&self.writes_pending)
    }

    /// The log writer has just finished a sync that it began at `began`.
    pub fn log_synced(&self, began: Instant) {
        let now = Instant::now();
        self.log_sync_seconds.observe((now - began).as_secs_f64());
        let syncs = &mut self.newest.lock().syncs;
        syncs.push_front((began, now));
        syncs.truncate(SYNCS_KEPT);
    }

    /// The apply thread has just written entries, which it began at `began`.
    pub fn applied(&self, began: Instant) {
        let now = Instant::now();
        self.apply_seconds.observe((now - began).as_secs_f64());
        self.newest.lock().applied = Some((began, now));
    }

    /// The stages of the entry that was proposed at `proposed`, and has just been applied. The newest apply and the first
    /// sync after `proposed` belong to it.
    pub fn stages_since(&self, proposed: Instant) -> WriteStages {
        let newest = self.newest.lock();
        let Some((committed, applied)) = newest.applied.filter(|(began, _)| *began >= proposed) else {
            return WriteStages::default();
        };
        self.commit_seconds.observe((committed - proposed).as_secs_f64());
        // The followers alone can commit an entry before the leader's own sync has ended.
        let sync = newest.syncs.iter().take_while(|(began, _)| *began >= proposed).last();
        let synced = sync.map_or(committed, |(_, ended)| committed.min(*ended));
        WriteStages::new([synced - proposed, committed - synced, applied - committed])
    }

    pub fn peer(&self, member: u64) -> PeerMetrics {
        let label = [label(member)];
        PeerMetrics {
            round_trip_seconds: self.peer_round_trip_seconds.with_label_values(&label),
            sent_bytes: self.peer_sent_bytes.with_label_values(&label),
            failures: self.peer_failures.with_label_values(&label),
        }
    }

    pub fn received_from(&self, member: u64) -> IntCounter {
        self.peer_received_bytes.with_label_values(&[label(member)])
    }
}

impl LeaderChanges {
    pub fn inc_by(&self, changes: u64) {
        self.total.inc_by(changes);
        let mut times = self.times.lock();
        times.retain(|at| at.elapsed() < RECENT);
        times.extend((0..changes).map(|_| Instant::now()));
    }

    /// The changes of the last ten minutes.
    pub fn recent(&self) -> u64 {
        self.times.lock().iter().filter(|at| at.elapsed() < RECENT).count() as u64
    }
}

fn label(member: u64) -> String {
    format!("{member:016x}")
}

impl Drop for PendingGuard<'_> {
    fn drop(&mut self) {
        self.0.dec();
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_change_of_the_leader_is_recent_for_ten_minutes() {
        let changes = Metrics::default().leader_changes;
        changes.inc_by(2);
        advance(Duration::from_mins(9)).await;
        changes.inc_by(1);
        assert_eq!(changes.recent(), 3);
        advance(Duration::from_mins(2)).await;
        assert_eq!((changes.recent(), changes.total.get()), (1, 3));
    }

    #[tokio::test(start_paused = true)]
    async fn the_stages_of_a_write_add_up_to_its_time() {
        let (metrics, ms) = (Metrics::default(), Duration::from_millis);
        let proposed = Instant::now();
        advance(ms(3)).await;
        metrics.log_synced(proposed);
        advance(ms(5)).await;
        let committed = Instant::now();
        advance(ms(2)).await;
        metrics.applied(committed);
        assert_eq!(metrics.stages_since(proposed), WriteStages::new([ms(3), ms(5), ms(2)]));

        advance(ms(1)).await;
        let proposed = Instant::now();
        assert_eq!(metrics.stages_since(proposed), WriteStages::default(), "a refused entry has no stages");
        advance(ms(4)).await;
        metrics.applied(Instant::now());
        let before_the_own_sync = WriteStages::new([ms(4), ms(0), ms(0)]);
        assert_eq!(metrics.stages_since(proposed), before_the_own_sync);
    }
}
