package quorate;

/** A position in the caller's trace. This class does nothing. {@link OtelTrace} replaces it if the program has OpenTelemetry. */
class Trace {
    static final Trace NONE = new Trace();
    private static final boolean HAS_API = hasApi();

    /** Ends what {@link #enter} has begun. */
    interface Exit {
        void run();
    }

    /** Only a caller's thread may ask, because an agent also hands a trace to the client's own threads. */
    static Trace current() {
        return HAS_API ? OtelTrace.ofThread() : NONE;
    }

    /** Keeps background work out of the trace of the caller that has started it. */
    static Runnable detached(Runnable task) {
        return HAS_API ? OtelTrace.atRoot(task) : task;
    }

    /** Begins a child span for a lock. */
    Trace child(String spanName, String lock) {
        return this;
    }

    void setToken(long token) {}

    /** The W3C header, or null outside a trace. */
    String traceparent() {
        return null;
    }

    /** Makes the span the current one of this thread. */
    Exit enter() {
        return () -> {};
    }

    /** Ends the span of {@link #child}. Only the first call counts. */
    void end(boolean failed) {}

    private static boolean hasApi() {
        try {
            Class.forName("io.opentelemetry.api.GlobalOpenTelemetry", false, Trace.class.getClassLoader());
            return true;
        } catch (ClassNotFoundException absent) {
            return false;
        }
    }
}
