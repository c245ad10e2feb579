//! Joins the caller's trace, with the feature `opentelemetry`. Without it, all of this does nothing.
//!
//! Invariants:
//! - A span has the name and the token of a lock, but no value and no message of an error.
//! - Only a call in a sampled trace gets a header, because a call with a header cannot share a batch.

#[cfg(not(feature = "opentelemetry"))]
pub(crate) use off::{Span, with_parent};
#[cfg(feature = "opentelemetry")]
pub(crate) use on::{Span, with_parent};

#[cfg(feature = "opentelemetry")]
mod on {
    use std::sync::Arc;

    use http::{HeaderMap, HeaderValue};
    use opentelemetry::context::FutureExt as _;
    use opentelemetry::trace::{Status, TraceContextExt as _, Tracer as _};
    use opentelemetry::{Context, KeyValue, global};
    use quorate_proto::Token;

    /// A child of the current span. It ends when it is dropped.
    pub(crate) struct Span(Context);

    impl Span {
        pub(crate) fn begin(name: &'static str, lock: &[u8], token: Option<Token>) -> Self {
            let context = Context::current_with_span(global::tracer("quorate").start(name));
            let span = context.span();
            if span.is_recording() {
                span.set_attribute(KeyValue::new("quorate.lock.name", String::from_utf8_lossy(lock).into_owned()));
                span.set_attributes(token.map(|token| KeyValue::new("quorate.lock.token", token.to_string())));
            }
            Self(context)
        }

        /// This is the current span while the future runs.
        pub(crate) fn around<F: Future>(&self, future: F) -> impl Future<Output = F::Output> + use<F> {
            future.with_context(self.0.clone())
        }

        pub(crate) fn fail(&self) {
            self.0.span().set_status(Status::error(""));
        }
    }

    impl Drop for Span {
        /// Tasks of the work may still have a clone of the context.
        fn drop(&mut self) {
            self.0.span().end();
        }
    }

    /// Adds the header `traceparent` of the current span.
    pub(crate) fn with_parent(metadata: Option<Arc<HeaderMap>>) -> Option<Arc<HeaderMap>> {
        let header = Context::map_current(|context| {
            let span = context.span();
            let parent = Some(span.span_context()).filter(|parent| parent.is_valid() && parent.is_sampled())?;
            HeaderValue::try_from(format!("00-{}-{}-01", parent.trace_id(), parent.span_id())).ok()
        });
        let Some(header) = header else { return metadata };
        let mut metadata = metadata.map(Arc::unwrap_or_clone).unwrap_or_default();
        metadata.insert("traceparent", header);
        Some(Arc::new(metadata))
    }
}

#[cfg(not(feature = "opentelemetry"))]
#[expect(clippy::unused_self, reason = "the signatures are those of the feature")]
mod off {
    pub(crate) struct Span;

    impl Span {
        pub(crate) fn begin(_: &'static str, _: &[u8], _: Option<quorate_proto::Token>) -> Self {
            Self
        }

        pub(crate) fn around<F>(&self, future: F) -> F {
            future
        }

        pub(crate) fn fail(&self) {}
    }

    pub(crate) fn with_parent<T>(metadata: T) -> T {
        metadata
    }
}
