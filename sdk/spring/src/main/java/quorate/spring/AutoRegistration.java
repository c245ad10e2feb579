package quorate.spring;

import java.net.InetAddress;
import java.time.Duration;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import org.springframework.boot.availability.AvailabilityChangeEvent;
import org.springframework.boot.availability.ReadinessState;
import org.springframework.boot.context.properties.bind.Binder;
import org.springframework.boot.context.properties.bind.DefaultValue;
import org.springframework.boot.web.server.Ssl;
import org.springframework.cloud.commons.util.InetUtils;
import org.springframework.context.ApplicationContext;
import org.springframework.context.SmartLifecycle;
import org.springframework.context.event.EventListener;
import org.springframework.core.env.Environment;
import quorate.Instance;
import quorate.Quorate;
import quorate.Registration;

/**
 * Keeps the application registered while it accepts traffic. Its phase is the last, so it stops before the web server does.
 */
final class AutoRegistration implements SmartLifecycle {
    /** The metadata that says that an instance serves https. */
    static final String SECURE = "secure";

    /** The properties below {@code quorate.registration}. The first four are null unless they are set. */
    record Settings(
            String service,
            String id,
            String address,
            Integer port,
            @DefaultValue List<String> tags,
            @DefaultValue Map<String, String> metadata,
            @DefaultValue("100") int weight,
            @DefaultValue("15s") Duration ttl,
            @DefaultValue("1s") Duration drain) {}

    private final Quorate client;
    private final ApplicationContext context;
    private final Settings settings;
    private volatile Registration registration;
    private volatile boolean running;
    private boolean ready;
    private boolean needsDrain;

    AutoRegistration(Quorate client, ApplicationContext context) {
        this.client = client;
        this.context = context;
        settings = Binder.get(context.getEnvironment()).bindOrCreate("quorate.registration", Settings.class);
    }

    @EventListener
    synchronized void onReadiness(AvailabilityChangeEvent<ReadinessState> event) {
        ready = event.getState() == ReadinessState.ACCEPTING_TRAFFIC;
        update();
    }

    @Override
    public synchronized void start() {
        running = true;
        update();
    }

    @Override
    public synchronized void stop() {
        running = false;
        update();
        if (needsDrain) {
            needsDrain = false;
            try {
                // Callers learn of the removal a moment later, and their requests must still find the port open.
                Thread.sleep(settings.drain().toMillis());
            } catch (InterruptedException interrupted) {
                Thread.currentThread().interrupt();
            }
        }
    }

    @Override
    public boolean isRunning() {
        return running;
    }

    Optional<Registration.State> state() {
        return Optional.ofNullable(registration).map(Registration::state);
    }

    private void update() {
        boolean wanted = running && ready;
        if (wanted && registration == null) {
            instance().ifPresent(instance -> {
                registration = client.registerInBackground(instance, settings.ttl());
                needsDrain = true;
            });
        } else if (!wanted && registration != null) {
            registration.close();
            registration = null;
        }
    }

    /** An application without a name or without a port is no service. */
    private Optional<Instance> instance() {
        Environment environment = context.getEnvironment();
        String service =
                settings.service() != null ? settings.service() : environment.getProperty("spring.application.name");
        Integer port =
                settings.port() != null ? settings.port() : environment.getProperty("local.server.port", Integer.class);
        if (service == null || port == null || port < 0) {
            return Optional.empty();
        }
        Binder binder = Binder.get(environment);
        String address = settings.address() != null ? settings.address() : ownAddress(binder);
        String id = settings.id() != null ? settings.id() : address.replace(':', '-') + "-" + port;
        Map<String, String> metadata = new HashMap<>(settings.metadata());
        if (Ssl.isEnabled(binder.bind("server.ssl", Ssl.class).orElse(null))) {
            metadata.putIfAbsent(SECURE, "true");
        }
        return Optional.of(Instance.of(Services.normal(service), id, address, port)
                .withTags(settings.tags().toArray(String[]::new))
                .withMetadata(metadata)
                .withWeight(settings.weight())
                .withZone(environment.getProperty("quorate.zone", "")));
    }

    private String ownAddress(Binder binder) {
        InetAddress address = binder.bind("server.address", InetAddress.class).orElse(null);
        if (address == null || address.isAnyLocalAddress()) {
            address = context.getBean(InetUtils.class).findFirstNonLoopbackAddress();
        }
        if (address == null) {
            throw new IllegalStateException("this host has no address to register; set quorate.registration.address");
        }
        return address.getHostAddress();
    }
}
