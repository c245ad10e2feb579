package quorate;

/** The health of an instance. */
public enum Health {
    /** The instance works. */
    PASSING,
    /** The instance works and gets calls, but needs attention. */
    WARNING,
    /** The instance gets no calls. */
    CRITICAL;

    quorate.internal.v1.Health wire() {
        return quorate.internal.v1.Health.valueOf(name());
    }

    static Health of(quorate.internal.v1.Health wire) {
        return switch (wire) {
            case HEALTH_UNSPECIFIED, PASSING -> PASSING;
            case WARNING -> WARNING;
            default -> CRITICAL;
        };
    }
}
