package quorate.spring;

import java.time.Duration;
import java.util.HashMap;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import java.util.Objects;
import java.util.Optional;
import java.util.concurrent.ConcurrentHashMap;
import org.springframework.cloud.client.serviceregistry.Registration;
import org.springframework.cloud.client.serviceregistry.ServiceRegistry;
import quorate.Health;
import quorate.Instance;
import quorate.Quorate;
import quorate.Registration.State;
import quorate.RegistrationBuilder;

/** Registers instances in the background, and keeps them registered through outages. */
final class QuorateServiceRegistry implements ServiceRegistry<Registration> {
    private static final String UP = "UP";
    private static final String DOWN = "DOWN";
    private static final List<String> STATUSES = List.of(UP, DOWN, "OUT_OF_SERVICE");

    private record Entry(Instance instance, quorate.Registration handle) {}

    private final Quorate client;
    private final Duration ttl;
    private final Optional<Readiness> readiness;
    private final Threads threads;
    private final Map<String, Entry> entries = new ConcurrentHashMap<>();

    /**
     * The statuses other than UP. That of the application outlasts a deregistration, so a change of readiness does not
     * overrule an operator. Other instances may never return.
     */
    private final Map<String, String> withdrawn = new ConcurrentHashMap<>();

    /** Checks the address that Spring has selected. Null until the application registers with such an address. */
    private Thread addressChecker;

    QuorateServiceRegistry(Quorate client, Duration ttl, Optional<Readiness> readiness, Threads threads) {
        this.threads = threads;
        this.readiness = readiness;
        this.client = client;
        this.ttl = ttl;
    }

    @Override
    public void register(Registration registration) {
        open(registration);
    }

    synchronized quorate.Registration open(Registration registration) {
        String key = key(registration);
        Instance instance = convert(registration);
        Entry entry = entries.get(key);
        if (entry == null || !entry.instance().equals(instance)) {
            remove(key);
            // AutoRegistration drains once, at the shutdown.
            RegistrationBuilder builder = client.registration(
                            withdrawn.containsKey(key) ? instance.withHealth(Health.CRITICAL) : instance)
                    .ttl(ttl)
                    .drain(Duration.ZERO);
            if (registration instanceof OwnRegistration own) {
                builder = builder.checks(own.checks());
                builder = readiness.isPresent() ? builder.healthyIf(readiness.get()::isReady) : builder;
            }
            entry = new Entry(instance, builder.registerInBackground());
            entries.put(key, entry);
            if (registration instanceof OwnRegistration own && own.hasSelectedAddress()) {
                entry.handle().onState(state -> followAddress(own));
                if (addressChecker == null) {
                    addressChecker = threads.start(() -> checkAddressRegularly(own));
                }
            }
        }
        return entry.handle();
    }

    /** A stream over loopback outlasts a change of the host's address. So this checks as often as heartbeats are sent. */
    private void checkAddressRegularly(OwnRegistration own) {
        try {
            while (true) {
                Thread.sleep(ttl.toMillis() / 3);
                followAddress(own);
            }
        } catch (InterruptedException closed) {
            Thread.currentThread().interrupt();
        }
    }

    /** The instance moves only while its stream works, because the old instance must leave first. */
    private synchronized void followAddress(OwnRegistration own) {
        String key = key(own);
        if (state(own).equals(Optional.of(State.REGISTERED))) {
            own.nextAddress().ifPresent(next -> {
                remove(key);
                own.moveTo(next);
                Optional.ofNullable(withdrawn.remove(key)).ifPresent(status -> withdrawn.put(key(own), status));
                open(own);
            });
        }
    }

    @Override
    public synchronized void deregister(Registration registration) {
        remove(key(registration));
        if (!(registration instanceof OwnRegistration)) {
            withdrawn.remove(key(registration));
        }
    }

    private void remove(String key) {
        Entry entry = entries.remove(key);
        if (entry != null) {
            entry.handle().close();
        }
    }

    @Override
    public synchronized void close() {
        if (addressChecker != null) {
            addressChecker.interrupt();
            addressChecker = null;
        }
        entries.values().forEach(entry -> entry.handle().close());
        entries.clear();
    }

    /** Throws during an outage. The library still delivers the status afterwards. */
    @Override
    public synchronized void setStatus(Registration registration, String anyCase) {
        String status = anyCase.toUpperCase(Locale.ROOT);
        if (!STATUSES.contains(status)) {
            throw new IllegalArgumentException("the status must be one of " + STATUSES + ", but is " + anyCase);
        }
        String key = key(registration);
        if (status.equals(UP)) {
            withdrawn.remove(key);
        } else {
            withdrawn.put(key, status);
        }
        Entry entry = entries.get(key);
        if (entry != null) {
            entry.handle().report(health(key), withdrawn.getOrDefault(key, ""));
        }
    }

    @Override
    @SuppressWarnings({"unchecked", "TypeParameterUnusedInFormals"}) // Spring's interface has this signature.
    public <T> T getStatus(Registration registration) {
        String status = state(registration)
                .map(state -> state == State.REGISTERED ? UP : "UNKNOWN")
                .orElse(DOWN);
        return (T) withdrawn.getOrDefault(key(registration), status);
    }

    Optional<State> state(Registration registration) {
        return Optional.ofNullable(entries.get(key(registration)))
                .map(entry -> entry.handle().state());
    }

    static String defaultId(Registration registration) {
        return address(registration).replace(':', '-') + "-" + registration.getPort();
    }

    private Health health(String key) {
        return withdrawn.containsKey(key) ? Health.CRITICAL : Health.PASSING;
    }

    private static String key(Registration registration) {
        return Services.normal(registration.getServiceId()) + "/" + id(registration);
    }

    private static String id(Registration registration) {
        return Objects.requireNonNullElseGet(registration.getInstanceId(), () -> defaultId(registration));
    }

    private static String address(Registration registration) {
        return registration.getHost().replaceAll("[\\[\\]]", "");
    }

    private static Instance convert(Registration registration) {
        Map<String, String> metadata = new HashMap<>(Objects.requireNonNullElse(registration.getMetadata(), Map.of()));
        if (registration.isSecure()) {
            metadata.putIfAbsent(QuorateServiceInstance.SECURE, "true");
        }
        String service = Services.normal(registration.getServiceId());
        Instance instance = Instance.of(service, id(registration), address(registration), registration.getPort())
                .withMetadata(metadata)
                .withZone(metadata.getOrDefault(QuorateServiceInstance.ZONE, ""));
        if (registration instanceof OwnRegistration own) {
            return own.complete(instance);
        }
        String weight = metadata.get(QuorateServiceInstance.WEIGHT);
        return weight == null ? instance : instance.withWeight(Integer.parseInt(weight));
    }
}
