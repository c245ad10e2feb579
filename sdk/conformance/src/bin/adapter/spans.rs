//! A provider for OpenTelemetry's API that keeps the ended spans in memory.

use std::borrow::Cow;
use std::time::SystemTime;

use opentelemetry::trace::{
    Span, SpanBuilder, SpanContext, SpanId, Status, TraceContextExt as _, TraceFlags, TraceId, TraceState, Tracer,
    TracerProvider,
};
use opentelemetry::{Context, InstrumentationScope, KeyValue};
use parking_lot::Mutex;
use serde_json::{Value, json};

static ENDED: Mutex<Vec<Value>> = Mutex::new(Vec::new());

pub fn install() {
    opentelemetry::global::set_tracer_provider(Recorder);
}

pub fn ended() -> Value {
    json!({"spans": *ENDED.lock()})
}

/// The context of a remote span, or an empty one.
pub fn context(traceparent: Option<&str>) -> Context {
    let remote = traceparent.and_then(|header| {
        let (trace, span) = (TraceId::from_hex(header.get(3..35)?).ok()?, SpanId::from_hex(header.get(36..52)?).ok()?);
        Some(SpanContext::new(trace, span, TraceFlags::SAMPLED, true, TraceState::NONE))
    });
    remote.map_or_else(Context::new, |remote| Context::new().with_remote_span_context(remote))
}

struct Recorder;

impl TracerProvider for Recorder {
    type Tracer = Self;

    fn tracer_with_scope(&self, _: InstrumentationScope) -> Self {
        Self
    }
}

impl Tracer for Recorder {
    type Span = RecordedSpan;

    fn build_with_context(&self, builder: SpanBuilder, parent: &Context) -> RecordedSpan {
        let (parent, id) = (parent.span().span_context().clone(), SpanId::from(rand::random_range(1..=u64::MAX)));
        let fields = json!({
            "name": builder.name,
            "trace_id": parent.trace_id().to_string(),
            "span_id": id.to_string(),
            "parent_id": parent.span_id().to_string(),
            "failed": false,
        });
        RecordedSpan {
            context: SpanContext::new(parent.trace_id(), id, parent.trace_flags(), false, TraceState::NONE),
            fields,
        }
    }
}

struct RecordedSpan {
    context: SpanContext,
    fields: Value,
}

impl Span for RecordedSpan {
    fn span_context(&self) -> &SpanContext {
        &self.context
    }

    fn is_recording(&self) -> bool {
        true
    }

    fn set_attribute(&mut self, attribute: KeyValue) {
        self.fields["attributes"][attribute.key.as_str()] = attribute.value.to_string().into();
    }

    fn set_status(&mut self, status: Status) {
        self.fields["failed"] = matches!(status, Status::Error { .. }).into();
    }

    fn end_with_timestamp(&mut self, _: SystemTime) {
        ENDED.lock().push(self.fields.take());
    }

    fn add_event_with_timestamp<T: Into<Cow<'static, str>>>(&mut self, _: T, _: SystemTime, _: Vec<KeyValue>) {}

    fn update_name<T: Into<Cow<'static, str>>>(&mut self, _: T) {}

    fn add_link(&mut self, _: SpanContext, _: Vec<KeyValue>) {}
}
