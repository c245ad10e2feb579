package quorate;

import io.opentelemetry.api.GlobalOpenTelemetry;
import io.opentelemetry.api.OpenTelemetry;
import io.opentelemetry.api.trace.Span;
import io.opentelemetry.api.trace.SpanContext;
import io.opentelemetry.api.trace.StatusCode;
import io.opentelemetry.context.Context;
import io.opentelemetry.context.Scope;

/** The only class that uses the optional API of OpenTelemetry. A span has no value and no message of an exception. */
final class OtelTrace extends Trace {
    /** False once the API has turned out to be older than {@code getOrNoop}. */
    private static volatile boolean canPeek = true;

    private final Context context;

    private OtelTrace(Context context) {
        this.context = context;
    }

    static Trace ofThread() {
        return new OtelTrace(Context.current());
    }

    static Runnable atRoot(Runnable task) {
        return Context.root().wrap(task);
    }

    @Override
    Trace child(String spanName, String lock) {
        Span child = provider()
                .getTracer("quorate")
                .spanBuilder(spanName)
                .setParent(context)
                .setAttribute("quorate.lock.name", lock)
                .startSpan();
        return new OtelTrace(context.with(child));
    }

    /** Before the program has set its provider, {@code get} would fix an empty one for good. A span shows that it is past that. */
    private OpenTelemetry provider() {
        if (canPeek) {
            try {
                return GlobalOpenTelemetry.getOrNoop();
            } catch (NoSuchMethodError olderApi) {
                canPeek = false;
            }
        }
        return span().getSpanContext().isValid() ? GlobalOpenTelemetry.get() : OpenTelemetry.noop();
    }

    @Override
    void setToken(long token) {
        span().setAttribute("quorate.lock.token", Long.toString(token));
    }

    @Override
    String traceparent() {
        SpanContext ids = span().getSpanContext();
        return ids.isValid()
                ? "00-" + ids.getTraceId() + "-" + ids.getSpanId() + "-"
                        + ids.getTraceFlags().asHex()
                : null;
    }

    @Override
    @SuppressWarnings("MustBeClosedChecker") // The caller runs the exit.
    Exit enter() {
        Scope scope = span().makeCurrent();
        return scope::close;
    }

    @Override
    synchronized void end(boolean failed) {
        if (failed && span().isRecording()) {
            span().setStatus(StatusCode.ERROR);
        }
        span().end();
    }

    private Span span() {
        return Span.fromContext(context);
    }
}
