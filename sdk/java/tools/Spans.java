import io.opentelemetry.api.trace.Span;
import io.opentelemetry.api.trace.SpanContext;
import io.opentelemetry.api.trace.StatusCode;
import io.opentelemetry.api.trace.TraceFlags;
import io.opentelemetry.api.trace.TraceState;
import io.opentelemetry.context.Context;
import io.opentelemetry.sdk.OpenTelemetrySdk;
import io.opentelemetry.sdk.testing.exporter.InMemorySpanExporter;
import io.opentelemetry.sdk.trace.SdkTracerProvider;
import io.opentelemetry.sdk.trace.data.SpanData;
import io.opentelemetry.sdk.trace.export.SimpleSpanProcessor;
import java.util.HashMap;
import java.util.Map;
import java.util.concurrent.Callable;

/** The adapter's OpenTelemetry SDK, which keeps its spans in memory. */
final class Spans {
    private static InMemorySpanExporter exporter;

    private Spans() {}

    static synchronized void install() {
        if (exporter == null) {
            exporter = InMemorySpanExporter.create();
            var provider = SdkTracerProvider.builder().addSpanProcessor(SimpleSpanProcessor.create(exporter));
            OpenTelemetrySdk.builder().setTracerProvider(provider.build()).buildAndRegisterGlobal();
        }
    }

    static Object under(String traceparent, Callable<Object> call) throws Exception {
        String[] parts = traceparent.split("-", -1);
        var remote = SpanContext.createFromRemoteParent(
                parts[1], parts[2], TraceFlags.fromHex(parts[3], 0), TraceState.getDefault());
        return Context.root().with(Span.wrap(remote)).wrap(call).call();
    }

    static synchronized Json ended() {
        var own = exporter.getFinishedSpanItems().stream()
                .filter(span -> span.getInstrumentationScopeInfo().getName().equals("quorate"));
        return Json.of("spans", own.map(Spans::describe).toList());
    }

    private static Map<String, Object> describe(SpanData span) {
        Map<String, Object> attributes = new HashMap<>();
        span.getAttributes().forEach((key, value) -> attributes.put(key.getKey(), value));
        return Json.of("name", span.getName())
                .with("trace_id", span.getTraceId())
                .with("span_id", span.getSpanId())
                .with("parent_id", span.getParentSpanContext().isValid() ? span.getParentSpanId() : null)
                .with("attributes", attributes)
                .with("failed", span.getStatus().getStatusCode() == StatusCode.ERROR)
                .fields;
    }
}
