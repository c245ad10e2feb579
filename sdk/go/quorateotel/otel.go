// Package quorateotel lets the calls of a client join the caller's trace of OpenTelemetry.
//
// It is a separate module, so that other programs do not depend on OpenTelemetry. It records no values and no error texts.
package quorateotel

import (
	"context"
	"strconv"
	"strings"

	"go.opentelemetry.io/otel"
	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/codes"
	"go.opentelemetry.io/otel/propagation"
	"go.opentelemetry.io/otel/trace"

	"quorate.invalid/quorate"
)

// WithTracing sends the traceparent of the current span with each call. It records the spans quorate.lock.wait and
// quorate.lock.hold with the tracer "quorate" of provider. A nil provider means the global one.
func WithTracing(provider trace.TracerProvider) quorate.ClientOption {
	if provider == nil {
		provider = otel.GetTracerProvider()
	}
	return quorate.WithTracer(tracer{provider.Tracer("quorate", trace.WithInstrumentationVersion(quorate.Version))})
}

type tracer struct{ spans trace.Tracer }

// Traceparent does not use the global propagator, which may add baggage.
func (tracer) Traceparent(ctx context.Context) string {
	headers := propagation.MapCarrier{}
	propagation.TraceContext{}.Inject(ctx, headers)
	return headers.Get("traceparent")
}

func (t tracer) StartWait(ctx context.Context, lock string) quorate.Span {
	return t.start(ctx, "quorate.lock.wait", lock)
}

func (t tracer) StartHold(ctx context.Context, lock string, token int64) quorate.Span {
	return t.start(ctx, "quorate.lock.hold", lock, attribute.String("quorate.lock.token", strconv.FormatInt(token, 10)))
}

func (tracer) Detach(ctx context.Context) context.Context {
	return trace.ContextWithSpanContext(ctx, trace.SpanContext{})
}

func (t tracer) start(ctx context.Context, name, lock string, more ...attribute.KeyValue) quorate.Span {
	// A name of a lock may have any bytes, but an exporter refuses a whole batch with invalid UTF-8.
	more = append(more, attribute.String("quorate.lock.name", strings.ToValidUTF8(lock, "\uFFFD")))
	_, started := t.spans.Start(ctx, name, trace.WithAttributes(more...))
	return span{started}
}

type span struct{ inner trace.Span }

func (s span) Context(parent context.Context) context.Context {
	return trace.ContextWithSpan(parent, s.inner)
}

func (s span) End(failed bool) {
	if failed {
		s.inner.SetStatus(codes.Error, "")
	}
	s.inner.End()
}
