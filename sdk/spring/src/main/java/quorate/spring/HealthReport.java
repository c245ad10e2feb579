package quorate.spring;

import java.util.LinkedHashMap;
import java.util.Locale;
import java.util.Map;
import java.util.Optional;
import quorate.Quorate;

/**
 * Shows the client's view of the cluster, without a call. An outage is UNKNOWN, which leaves the overall health UP. With DOWN, a
 * platform would restart all applications at once, though they still work.
 */
record HealthReport(String status, Map<String, Object> details) {
    static HealthReport of(Quorate client, LiveProperties properties, Optional<AutoRegistration> registration) {
        Quorate.State cluster = client.state();
        Map<String, Object> details = new LinkedHashMap<>();
        details.put("cluster", word(cluster));
        details.put("imports", properties.states());
        registration.flatMap(AutoRegistration::state).ifPresent(state -> details.put("registration", word(state)));
        return new HealthReport(
                cluster == Quorate.State.CONNECTED && properties.isFollowing() ? "UP" : "UNKNOWN", details);
    }

    private static String word(Enum<?> state) {
        return state.name().toLowerCase(Locale.ROOT);
    }
}
