//! Measures each request of a client: counts it by method and result, logs it if it was slow, and traces a sample.
//!
//! Invariants:
//! - A request is counted once when it arrives, and once when it ends. One that ends without a result was cancelled.
//! - Only requests with one answer are timed. A stream lasts as long as its client wants.

use std::fmt::Write as _;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;
use prometheus::{Histogram, IntCounter};
use tokio::time::Instant;
use tonic::Code;

use super::metrics::Metrics;
use super::traces::{Trace, TraceId, Tracer};
use super::{Step, WriteStages};
use crate::config::Config;

/// A request that waits for a lock can take many steps. Later ones are not recorded.
const STEPS_MAX: usize = 32;
/// The names of gRPC's status codes, by number, as metrics of other servers spell them.
const CODES: [&str; 17] = [
    "OK",
    "Canceled",
    "Unknown",
    "InvalidArgument",
    "DeadlineExceeded",
    "NotFound",
    "AlreadyExists",
    "PermissionDenied",
    "ResourceExhausted",
    "FailedPrecondition",
    "Aborted",
    "OutOfRange",
    "Unimplemented",
    "Internal",
    "Unavailable",
    "DataLoss",
    "Unauthenticated",
];

/// The requests of one member.
pub struct Requests {
    shared: Arc<Reporting>,
}

/// How many requests and answers a call has.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MethodKind {
    Unary,
    ServerStream,
    BidiStream,
}

/// Where measurements go.
struct Reporting {
    metrics: Arc<Metrics>,
    tracer: Arc<Tracer>,
    /// 0: no request counts as slow.
    slow_ms: AtomicU64,
}

/// The metrics of one method. They appear with its first request.
pub struct MethodSeries {
    /// The kind, the service and the name.
    labels: [String; 3],
    is_unary: bool,
    waits: bool,
    reporting: Arc<Reporting>,
    started: OnceLock<IntCounter>,
    handled: [OnceLock<IntCounter>; CODES.len()],
    seconds: OnceLock<Histogram>,
}

/// A request in progress. It is reported when it is dropped.
pub struct Measurement {
    method: Arc<MethodSeries>,
    from: Option<SocketAddr>,
    began: Instant,
    /// Only for the sample.
    trace: Option<TraceId>,
    steps: Mutex<Vec<Step>>,
    end: OnceLock<(Code, Instant)>,
    /// The user and the first key of a slow request.
    names: (Option<String>, Option<String>),
}

impl Default for Requests {
    fn default() -> Self {
        Self::new(Arc::default())
    }
}

impl Requests {
    pub fn new(metrics: Arc<Metrics>) -> Self {
        let tracer = Arc::new(Tracer::new(metrics.traces_dropped.clone()));
        Self { shared: Arc::new(Reporting { metrics, tracer, slow_ms: AtomicU64::new(0) }) }
    }

    /// The series of the method at a path such as `/quorate.v1.Kv/Put`. `waits`: a long time is normal for it.
    pub fn series(&self, path: &str, kind: MethodKind, waits: bool) -> Arc<MethodSeries> {
        let (service, name) = path.trim_start_matches('/').split_once('/').unwrap_or((path, ""));
        let label = match kind {
            MethodKind::Unary => "unary",
            MethodKind::ServerStream => "server_stream",
            MethodKind::BidiStream => "bidi_stream",
        };
        Arc::new(MethodSeries {
            labels: [label, service, name].map(str::to_owned),
            is_unary: kind == MethodKind::Unary,
            waits,
            reporting: Arc::clone(&self.shared),
            started: OnceLock::new(),
            handled: Default::default(),
            seconds: OnceLock::new(),
        })
    }

    /// Takes the settings for slow requests and traces, at the start or after a reload.
    pub fn configure(&self, config: &Config) {
        let slow_ms = config.slow_request.map_or(0, |slow| u64::try_from(slow.as_millis()).unwrap_or(u64::MAX));
        self.shared.slow_ms.store(slow_ms, Ordering::Relaxed);
        self.shared.tracer.configure(config.traces.clone());
    }

    pub fn tracer(&self) -> Arc<Tracer> {
        Arc::clone(&self.shared.tracer)
    }
}

impl MethodSeries {
    fn is_slow(&self, took: Duration) -> bool {
        let slow = Duration::from_millis(self.reporting.slow_ms.load(Ordering::Relaxed));
        !slow.is_zero() && took >= slow && self.is_unary && !self.waits
    }

    /// Begins to measure a request. `traceparent` is the header of that name.
    pub fn begin(self: &Arc<Self>, traceparent: Option<&[u8]>, from: Option<SocketAddr>) -> Measurement {
        self.started.get_or_init(|| self.reporting.metrics.requests_started.with_label_values(&self.labels)).inc();
        let trace = if self.is_unary { self.reporting.tracer.sample(traceparent) } else { None };
        let (method, began) = (Arc::clone(self), Instant::now());
        Measurement { method, from, began, trace, steps: Mutex::default(), end: OnceLock::new(), names: (None, None) }
    }
}

impl Measurement {
    /// Whether the request has one answer.
    pub fn is_unary(&self) -> bool {
        self.method.is_unary
    }

    /// The request has ended with this code. Only the first call counts.
    pub fn end(&self, code: Code) {
        self.end.get_or_init(|| (code, Instant::now()));
    }

    /// Ends the request. If it was slow, `names` gives the user and the key for its line in the log.
    pub fn name_if_slow(&mut self, names: impl FnOnce() -> (Option<String>, Option<String>)) {
        let (_, ended) = *self.end.get_or_init(|| (Code::Cancelled, Instant::now()));
        if self.method.is_slow(ended - self.began) {
            self.names = names();
        }
    }

    /// The request has waited for something from `began` until now.
    pub fn step(&self, name: &'static str, began: Instant) {
        self.record(&[Step { name, began, took: began.elapsed() }]);
    }

    /// The request has waited for a write from `began` until now. The time outside the leader's stages was spent on
    /// the way to the leader and in its queue.
    pub fn write(&self, mut began: Instant, stages: WriteStages) {
        let mut left = began.elapsed();
        let [log, quorum, apply] =
            [stages.log_us, stages.quorum_us, stages.apply_us].map(|us| Duration::from_micros(us.into()));
        let steps =
            [("queue", left.saturating_sub(log + quorum + apply)), ("log", log), ("quorum", quorum), ("apply", apply)];
        self.record(&steps.map(|(name, took)| {
            // The stages come from another machine, whose clock may run faster.
            let step = Step { name, began, took: took.min(left) };
            (began, left) = (began + step.took, left.saturating_sub(step.took));
            step
        }));
    }

    fn record(&self, new: &[Step]) {
        let mut steps = self.steps.lock();
        if self.method.is_unary && steps.len() < STEPS_MAX {
            steps.extend_from_slice(new);
        }
    }
}

impl Drop for Measurement {
    fn drop(&mut self) {
        let (code, ended) = *self.end.get_or_init(|| (Code::Cancelled, Instant::now()));
        let (method, result) = (&*self.method, CODES[code as usize]);
        let Reporting { metrics, tracer, .. } = &*method.reporting;
        let [kind, service, name] = method.labels.each_ref().map(String::as_str);
        let handled = || metrics.requests_handled.with_label_values(&[kind, service, name, result]);
        method.handled[code as usize].get_or_init(handled).inc();
        if !method.is_unary {
            return;
        }
        let (took, steps) = (ended - self.began, self.steps.get_mut());
        let seconds = method.seconds.get_or_init(|| metrics.request_seconds.with_label_values(&method.labels));
        seconds.observe(took.as_secs_f64());
        if method.is_slow(took) {
            metrics.slow_requests.inc();
            let (from, spent) = (self.from.map(tracing::field::display), spent(took, steps));
            let (method, took_ms) = (format!("{service}/{name}"), u64::try_from(took.as_millis()).unwrap_or(u64::MAX));
            let (user, key) = (self.names.0.as_deref(), self.names.1.as_deref());
            tracing::warn!(method, took_ms, result, from, spent, user, key, "slow request");
        }
        if let Some(id) = self.trace {
            let (service, method, steps) = (service.to_owned(), name.to_owned(), std::mem::take(steps));
            tracer.send(Trace { id, service, method, code, began: self.began, took, steps });
        }
    }
}

/// Says where the time of a request went, such as `queue 2 ms, log 480 ms, quorum 0 ms, apply 1 ms, other 0 ms`.
fn spent(took: Duration, steps: &[Step]) -> String {
    let (mut text, mut other) = (String::new(), took);
    for step in steps {
        other = other.saturating_sub(step.took);
        // Writing to a string cannot fail.
        let _ = write!(text, "{} {} ms, ", step.name, step.took.as_millis());
    }
    format!("{text}other {} ms", other.as_millis())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_steps_of_a_write_say_where_its_time_went() {
        let ms = Duration::from_millis;
        let steps = async |stages| {
            let put = Requests::default().series("/quorate.v1.Kv/Put", MethodKind::Unary, false).begin(None, None);
            let began = Instant::now();
            tokio::time::advance(ms(500)).await;
            put.write(began, stages);
            spent(ms(503), &put.steps.lock())
        };
        let stages = WriteStages::new([ms(480), ms(7), ms(1)]);
        assert_eq!(steps(stages).await, "queue 12 ms, log 480 ms, quorum 7 ms, apply 1 ms, other 3 ms");
        let absurd = WriteStages::new([Duration::MAX; 3]);
        assert_eq!(steps(absurd).await, "queue 0 ms, log 500 ms, quorum 0 ms, apply 0 ms, other 3 ms");
    }

    #[tokio::test]
    async fn a_request_without_a_result_counts_as_cancelled() {
        let metrics = Arc::new(Metrics::default());
        let requests = Requests::new(Arc::clone(&metrics));
        let put = requests.series("/etcdserverpb.KV/Put", MethodKind::Unary, false);
        drop(put.begin(None, None));
        put.begin(None, None).end(Code::Unauthenticated);
        let handled = |code| metrics.requests_handled.with_label_values(&["unary", "etcdserverpb.KV", "Put", code]);
        assert_eq!(["Canceled", "Unauthenticated", "OK"].map(|code| handled(code).get()), [1, 1, 0]);
    }
}
