// The spans of a traced client.

package main

import (
	"context"

	"go.opentelemetry.io/otel/codes"
	"go.opentelemetry.io/otel/propagation"
	"go.opentelemetry.io/otel/sdk/trace"

	"quorate.invalid/quorate"
	"quorate.invalid/quorate/quorateotel"
)

func (a *adapter) tracing() quorate.ClientOption {
	return quorateotel.WithTracing(trace.NewTracerProvider(trace.WithSyncer(&a.exported)))
}

// withParent makes a remote span the current one.
func withParent(ctx context.Context, traceparent string) context.Context {
	return propagation.TraceContext{}.Extract(ctx, propagation.MapCarrier{"traceparent": traceparent})
}

func (a *adapter) spans() []object {
	spans := []object{}
	for _, span := range a.exported.GetSpans() {
		fields := object{
			"name": span.Name, "trace_id": span.SpanContext.TraceID().String(), "span_id": span.SpanContext.SpanID().String(),
			"parent_id": nil, "failed": span.Status.Code == codes.Error,
		}
		if span.Parent.IsValid() {
			fields["parent_id"] = span.Parent.SpanID().String()
		}
		attributes := object{}
		for _, each := range span.Attributes {
			attributes[string(each.Key)] = each.Value.AsInterface()
		}
		if fields["attributes"] = attributes; span.InstrumentationScope.Name == "quorate" {
			spans = append(spans, fields)
		}
	}
	return spans
}
