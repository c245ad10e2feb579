package quorate;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;

import io.opentelemetry.api.GlobalOpenTelemetry;
import io.opentelemetry.api.trace.Span;
import io.opentelemetry.context.Context;
import io.opentelemetry.sdk.OpenTelemetrySdk;
import io.opentelemetry.sdk.testing.exporter.InMemorySpanExporter;
import io.opentelemetry.sdk.trace.SdkTracerProvider;
import io.opentelemetry.sdk.trace.data.SpanData;
import io.opentelemetry.sdk.trace.export.SimpleSpanProcessor;
import java.util.List;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.Test;

/** The conformance suite checks the headers, and {@code test-install} runs a program under the Java agent. */
class TraceTest extends WithMember {
    @AfterEach
    void removeProvider() {
        GlobalOpenTelemetry.resetForTest();
    }

    @Test
    void theHoldIsCurrentInItsWorkAndAProviderMayComeLate() throws Exception {
        q.lock("/early").acquire().close();
        var spans = InMemorySpanExporter.create();
        var provider = SdkTracerProvider.builder().addSpanProcessor(SimpleSpanProcessor.create(spans));
        var sdk = OpenTelemetrySdk.builder().setTracerProvider(provider.build()).buildAndRegisterGlobal();
        Span request = sdk.getTracer("test").spanBuilder("request").startSpan();

        Span inside = Context.root()
                .with(request)
                .wrap(() -> q.lock("/traced").call(guard -> Span.current()))
                .call();
        List<SpanData> ended = spans.getFinishedSpanItems();
        assertEquals(
                List.of("quorate.lock.wait", "quorate.lock.hold"),
                ended.stream().map(SpanData::getName).toList());
        ended.forEach(span -> assertEquals(request.getSpanContext(), span.getParentSpanContext()));
        assertEquals(ended.get(1).getSpanContext(), inside.getSpanContext());
        assertFalse(Span.current().getSpanContext().isValid());
    }
}
