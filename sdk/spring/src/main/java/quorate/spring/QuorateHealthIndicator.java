package quorate.spring;

import java.util.Locale;
import java.util.Optional;
import org.springframework.boot.actuate.health.Health;
import org.springframework.boot.actuate.health.HealthIndicator;
import quorate.Quorate;

/**
 * Shows the client's view of the cluster, without a call. An outage is UNKNOWN, which leaves the overall health UP. With DOWN, a
 * platform would restart all applications at once, though they still work.
 */
record QuorateHealthIndicator(Quorate client, LiveProperties properties, Optional<AutoRegistration> registration)
        implements HealthIndicator {
    @Override
    public Health health() {
        Quorate.State cluster = client.state();
        Health.Builder health = cluster == Quorate.State.CONNECTED ? Health.up() : Health.unknown();
        health.withDetail("cluster", word(cluster)).withDetail("imports", properties.states());
        registration
                .flatMap(AutoRegistration::state)
                .ifPresent(state -> health.withDetail("registration", word(state)));
        return health.build();
    }

    private static String word(Enum<?> state) {
        return state.name().toLowerCase(Locale.ROOT);
    }
}
