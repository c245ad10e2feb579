package quorate;

import java.util.Optional;

/** Why a cache or a service does not follow the cluster. It logs a refusal once. The client itself logs an outage. */
final class Staleness {
    private final Core core;
    private final String label;
    private volatile Failure failure;

    /** Only the loop uses it. */
    private boolean warned;

    Staleness(Core core, String label) {
        this.core = core;
        this.label = label;
    }

    void begin(Failure why) {
        if (!why.isTemporary() && !warned) {
            warned = true;
            Log.warn("%s is stale, and keeps its last state: %s", label, why.message());
        }
        failure = why;
    }

    void end() {
        failure = null;
        warned = false;
    }

    /** A member without a quorum may accept a stream, so an outage counts too. */
    Optional<Failure> cause() {
        Failure own = failure;
        return Optional.ofNullable(own == null ? core.reach.outage() : own);
    }
}
