//! Sends a sample of the requests to an OpenTelemetry collector, in the JSON encoding of OTLP over HTTP.
//!
//! The member that a client has called sends the whole trace. The leader reports its stages in its answer, so no trace
//! context travels between members.
//!
//! Invariants:
//! - The queue is bounded. Traces that do not fit, or that the collector does not take, are dropped and counted.
//! - A request with a `traceparent` header (W3C Trace Context) follows the sampling decision of its caller.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use http::header::CONTENT_TYPE;
use http::{Request, Uri};
use parking_lot::{Mutex, RwLock};
use prometheus::IntCounter;
use serde_json::{Value as Json, json};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};
use tonic::Code;

use super::Step;
use crate::config::Traces;
use crate::net::outbound::{self, SendLimits};
use crate::net::web::without_credentials;
use crate::runtime::chance;
use crate::runtime::wall_clock::since_1970;

/// Traces that wait for the next message to the collector. They take about 1 MiB.
const QUEUE_MAX: usize = 2_048;
/// Traces are collected for this time, so that one message carries many.
const BATCH_TIME: Duration = Duration::from_millis(500);
const EXPORT_TIMEOUT: Duration = Duration::from_secs(10);
/// The answer of a collector has at most a count and a message.
const LIMITS: SendLimits =
    SendLimits { connect_within: EXPORT_TIMEOUT, silence_max: EXPORT_TIMEOUT, answer_bytes_max: 1 << 20 };
/// Numbers of OTLP's enums.
const KIND_INTERNAL: u8 = 1;
const KIND_SERVER: u8 = 2;
const STATUS_ERROR: u8 = 2;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TraceId {
    trace: u128,
    /// The span of the caller.
    parent: Option<u64>,
}

/// A request that has ended.
pub struct Trace {
    pub id: TraceId,
    pub service: String,
    pub method: String,
    pub code: Code,
    pub began: Instant,
    pub took: Duration,
    pub steps: Vec<Step>,
}

pub struct Tracer {
    settings: RwLock<Option<Traces>>,
    queue: Mutex<Vec<Trace>>,
    filled: Notify,
    dropped: IntCounter,
}

impl Tracer {
    pub fn new(dropped: IntCounter) -> Self {
        Self { settings: RwLock::new(None), queue: Mutex::default(), filled: Notify::new(), dropped }
    }

    /// `None` turns tracing off.
    pub fn configure(&self, settings: Option<Traces>) {
        *self.settings.write() = settings;
    }

    /// The id of the trace, if this request belongs to the sample.
    pub fn sample(&self, traceparent: Option<&[u8]>) -> Option<TraceId> {
        let percent = self.settings.read().as_ref()?.percent;
        if let Some((id, is_sampled)) = traceparent.and_then(parse_traceparent) {
            return is_sampled.then_some(id);
        }
        let random = || u128::from(chance::draw()) << 64 | u128::from(chance::draw() | 1);
        (chance::fraction() * 100.0 < percent).then(|| TraceId { trace: random(), parent: None })
    }

    pub fn send(&self, trace: Trace) {
        let mut queue = self.queue.lock();
        if queue.len() < QUEUE_MAX {
            queue.push(trace);
            self.filled.notify_one();
        } else {
            self.dropped.inc();
        }
    }

    /// Sends the traces to the collector until the future is dropped.
    pub async fn export(self: Arc<Self>, member: String) -> Result<(), Infallible> {
        loop {
            self.filled.notified().await;
            sleep(BATCH_TIME).await;
            let traces = std::mem::take(&mut *self.queue.lock());
            let url = self.settings.read().as_ref().map(|settings| settings.url.clone());
            let Some(url) = url.filter(|_| !traces.is_empty()) else { continue };
            if let Err(error) = post(&url, &message(&member, &traces)).await {
                self.dropped.inc_by(traces.len() as u64);
                let url = without_credentials(&url.to_string());
                tracing::warn!(%url, error, "the collector does not take traces; check trace-url");
            }
        }
    }
}

async fn post(url: &Uri, message: &Json) -> Result<(), String> {
    let request = Request::post(url).header(CONTENT_TYPE, "application/json").body(message.to_string().into());
    let answer =
        timeout(EXPORT_TIMEOUT, outbound::send(request.map_err(|error| error.to_string())?, None, LIMITS)).await;
    let status = answer.map_err(|_| "no answer in time")?.map_err(|error| error.to_string())?.status();
    if status.is_success() { Ok(()) } else { Err(status.to_string()) }
}

/// Reads `00-<trace>-<span>-<flags>`. Returns the ids, and whether the caller samples this trace.
fn parse_traceparent(header: &[u8]) -> Option<(TraceId, bool)> {
    let mut parts = std::str::from_utf8(header).ok()?.split('-');
    let mut hex = |digits| {
        let is_hex = |part: &&str| part.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'));
        u128::from_str_radix(parts.next().filter(|part| part.len() == digits).filter(is_hex)?, 16).ok()
    };
    let (version, trace, span, flags) = (hex(2)?, hex(32)?, hex(16)?, hex(2)?);
    // Only later versions may have more parts.
    if version == 0xff || version == 0 && parts.next().is_some() {
        return None;
    }
    (trace != 0 && span != 0).then(|| (TraceId { trace, parent: u64::try_from(span).ok() }, flags & 1 == 1))
}

/// An `ExportTraceServiceRequest`.
fn message(member: &str, traces: &[Trace]) -> Json {
    let (now, since_epoch) = (Instant::now(), since_1970());
    let unix_ns = |at: Instant| since_epoch.saturating_sub(now - at).as_nanos().to_string();
    let text = |key: &str, value: &str| json!({"key": key, "value": {"stringValue": value}});
    let mut spans = Vec::new();
    for trace in traces {
        let span = |name: &str, kind: u8, id: u64, parent: Option<u64>, began: Instant, took: Duration| {
            json!({
                "name": name, "kind": kind, "traceId": format!("{:032x}", trace.id.trace), "spanId": format!("{id:016x}"),
                "parentSpanId": parent.map_or_else(String::new, |parent| format!("{parent:016x}")),
                "startTimeUnixNano": unix_ns(began), "endTimeUnixNano": unix_ns(began + took),
            })
        };
        let (name, id) = (format!("{}/{}", trace.service, trace.method), chance::draw() | 1);
        let mut edge = span(&name, KIND_SERVER, id, trace.id.parent, trace.began, trace.took);
        let code = json!({"key": "rpc.grpc.status_code", "value": {"intValue": (trace.code as i32).to_string()}});
        let (service, method) = (text("rpc.service", &trace.service), text("rpc.method", &trace.method));
        edge["attributes"] = json!([text("rpc.system", "grpc"), service, method, code]);
        if trace.code != Code::Ok {
            edge["status"] = json!({"code": STATUS_ERROR});
        }
        spans.push(edge);
        let child = |step: &Step| span(step.name, KIND_INTERNAL, chance::draw() | 1, Some(id), step.began, step.took);
        spans.extend(trace.steps.iter().map(child));
    }
    let version = text("service.version", env!("CARGO_PKG_VERSION"));
    let resource =
        json!({"attributes": [text("service.name", "quorate"), text("service.instance.id", member), version]});
    json!({"resourceSpans": [{"resource": resource, "scopeSpans": [{"scope": {"name": "quorate"}, "spans": spans}]}]})
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tracer(percent: f64) -> Tracer {
        let tracer = Tracer::new(IntCounter::new("dropped", "-").unwrap());
        tracer.configure(Some(Traces { url: Uri::from_static("http://127.0.0.1:1/v1/traces"), percent }));
        tracer
    }

    #[test]
    fn a_caller_decides_whether_its_request_is_sampled() {
        let header = |flags| format!("00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-{flags}").into_bytes();
        let id = TraceId { trace: 0x0af7_6519_16cd_43dd_8448_eb21_1c80_319c, parent: Some(0xb7ad_6b71_6920_3331) };
        assert_eq!(tracer(0.0).sample(Some(&header("01"))), Some(id));
        assert_eq!(tracer(100.0).sample(Some(&header("00"))), None);
        assert_eq!(
            tracer(100.0).sample(Some(b"00-1-2-01")).map(|id| id.parent),
            Some(None),
            "a wrong header is ignored"
        );
        let off = tracer(100.0);
        off.configure(None);
        assert_eq!(off.sample(Some(&header("01"))), None);
    }

    #[test]
    fn only_a_valid_traceparent_counts() {
        let valid = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";
        let later = format!("01{}-more", &valid[2..]);
        assert!(parse_traceparent(valid.as_bytes()).is_some() && parse_traceparent(later.as_bytes()).is_some());
        for (right, wrong) in [("00-", "ff-"), ("af", "AF"), ("-0a", "-+a"), ("-01", "-01-more"), ("-01", "-01-")] {
            assert_eq!(parse_traceparent(valid.replace(right, wrong).as_bytes()), None, "{wrong}");
        }
    }

    #[test]
    fn the_sample_has_the_configured_share() {
        chance::seed_thread(7);
        let tracer = tracer(1.0);
        let sampled = (0..100_000).filter(|_| tracer.sample(None).is_some()).count();
        assert!((900..1_100).contains(&sampled), "{sampled}");
    }

    #[tokio::test]
    async fn a_collector_that_takes_nothing_costs_bounded_memory() {
        let tracer = tracer(100.0);
        for _ in 0..QUEUE_MAX + 5 {
            let (id, began, took) = (tracer.sample(None).unwrap(), Instant::now(), Duration::ZERO);
            let (service, method) = (String::new(), String::new());
            tracer.send(Trace { id, service, method, code: Code::Ok, began, took, steps: Vec::new() });
        }
        assert_eq!((tracer.queue.lock().len(), tracer.dropped.get()), (QUEUE_MAX, 5));
    }
}
