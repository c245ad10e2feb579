package quorate.spring;

import java.util.List;
import java.util.function.Supplier;

/**
 * Actuator's health group {@code readiness}.
 *
 * @param status gives the code of the group's status, or null if the application has no such group
 */
record Readiness(Supplier<String> status) {
    static final String GROUP = "readiness";

    /** By default, Actuator answers a probe with 503 for these. */
    private static final List<String> NOT_READY = List.of("DOWN", "OUT_OF_SERVICE");

    boolean isReady() {
        String code = status.get();
        return code == null || !NOT_READY.contains(code);
    }
}
