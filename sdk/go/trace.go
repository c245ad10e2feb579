// The hooks for tracing. Without a tracer, each is an empty call.
//
// Only a call that the program makes sends a traceparent. Background work has contexts that come from the client's own.

package quorate

import (
	"context"
	"errors"
)

// A Tracer lets calls join the trace of their caller. The module quorate.invalid/quorate/quorateotel has one for OpenTelemetry.
type Tracer interface {
	// Traceparent returns the W3C header for the current span of ctx, or "" if it has none.
	Traceparent(ctx context.Context) string
	// StartWait starts the span of the wait for a lock, as a child of the current span of ctx.
	StartWait(ctx context.Context, lock string) Span
	// StartHold does the same for the time from the grant to the release or loss.
	StartHold(ctx context.Context, lock string, token int64) Span
	// Detach returns a context like ctx that has no current span. [Client.Lead] and [Client.Every] outlast their caller's trace.
	Detach(ctx context.Context) context.Context
}

// A Span is a span of a [Tracer].
type Span interface {
	// Context returns a context like parent, in which the span is the current one.
	Context(parent context.Context) context.Context
	// End is called once.
	End(failed bool)
}

// WithTracer turns on tracing.
func WithTracer(tracer Tracer) ClientOption { return func(s *settings) { s.tracer = tracer } }

// noTrace is the tracer and the span of a client without tracing.
type noTrace struct{}

func (noTrace) Traceparent(context.Context) string             { return "" }
func (noTrace) StartWait(context.Context, string) Span         { return noTrace{} }
func (noTrace) StartHold(context.Context, string, int64) Span  { return noTrace{} }
func (noTrace) Detach(ctx context.Context) context.Context     { return ctx }
func (noTrace) Context(parent context.Context) context.Context { return parent }
func (noTrace) End(bool)                                       {}

// beginSpan takes the span of a hold, which may have ended already.
func (h *holding) beginSpan(span Span) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.span = span; h.closed || h.forgotten {
		span.End(h.forgotten)
	}
}

// endSpan runs with the lock. The span of a lost hold has ended at the loss.
func (h *holding) endSpan(released error) {
	if !h.forgotten {
		h.span.End(errors.Is(released, ErrLockLost))
	}
}
