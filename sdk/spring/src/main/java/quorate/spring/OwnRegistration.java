package quorate.spring;

import java.net.InetAddress;
import java.net.NetworkInterface;
import java.net.SocketException;
import java.net.URI;
import java.time.Duration;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.Optional;
import java.util.concurrent.ConcurrentHashMap;
import java.util.function.Supplier;
import org.springframework.boot.context.properties.bind.Bindable;
import org.springframework.boot.context.properties.bind.Binder;
import org.springframework.boot.context.properties.bind.DefaultValue;
import org.springframework.cloud.client.serviceregistry.Registration;
import org.springframework.cloud.commons.util.InetUtils;
import org.springframework.context.ApplicationContext;
import org.springframework.core.env.Environment;
import org.springframework.util.function.SingletonSupplier;
import quorate.HealthCheck;
import quorate.Instance;

/** Describes this application as an instance. Its port is final once the web server has started. */
final class OwnRegistration implements Registration {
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
            @DefaultValue("1s") Duration drain,
            @DefaultValue("true") boolean readiness,
            @DefaultValue List<String> checks) {}

    final Settings settings;
    private final ApplicationContext context;
    private final Environment environment;
    private final Map<String, String> metadata;
    private final Supplier<String> firstAddress = SingletonSupplier.of(this::findAddress);

    /** The address that Spring has selected. Null if a property names the address. */
    private volatile InetAddress selected;

    /** Set at the registration, so that a later change of the name or the port cannot orphan the instance. */
    private volatile String fixedName;

    private volatile Integer fixedPort;

    OwnRegistration(ApplicationContext context) {
        this.context = context;
        environment = context.getEnvironment();
        settings = Binder.get(environment).bindOrCreate("quorate.registration", Settings.class);
        metadata = new ConcurrentHashMap<>(settings.metadata());
    }

    @Override
    public String getServiceId() {
        return Services.normal(
                Objects.requireNonNullElse(fixedName != null ? fixedName : configuredName(), "application"));
    }

    @Override
    public String getInstanceId() {
        return settings.id() != null ? settings.id() : QuorateServiceRegistry.defaultId(this);
    }

    @Override
    public String getHost() {
        String first = firstAddress.get();
        return QuorateServiceInstance.host(selected == null ? first : selected.getHostAddress());
    }

    @Override
    public int getPort() {
        Integer port = fixedPort != null ? fixedPort : configuredPort();
        return port != null ? port : environment.getProperty("server.port", Integer.class, 8080);
    }

    @Override
    public boolean isSecure() {
        String stated = metadata.get(QuorateServiceInstance.SECURE);
        if (stated != null) {
            return Boolean.parseBoolean(stated);
        }
        // On Boot 4, only an application with a web server has the class Ssl.
        return Binder.get(environment)
                        .bind("server.ssl", Bindable.mapOf(String.class, Object.class))
                        .isBound()
                && environment.getProperty("server.ssl.enabled", Boolean.class, true);
    }

    @Override
    public URI getUri() {
        return URI.create((isSecure() ? "https://" : "http://") + getHost() + ":" + getPort());
    }

    /** The application may change this map until it is registered. */
    @Override
    public Map<String, String> getMetadata() {
        return metadata;
    }

    /** An application without a name or without a port is no service. */
    boolean isService() {
        Integer port = configuredPort();
        return configuredName() != null && port != null && port >= 0;
    }

    /** Adds the settings for which Spring's interface has no method. */
    Instance complete(Instance instance) {
        return instance.withTags(settings.tags().toArray(String[]::new))
                .withWeight(settings.weight())
                .withZone(environment.getProperty("quorate.zone", instance.zone()));
    }

    /** A check is a URL, or a path of this application. */
    HealthCheck[] checks() {
        return settings.checks().stream()
                .map(check -> HealthCheck.http(check.startsWith("/") ? getUri() + check : check))
                .toArray(HealthCheck[]::new);
    }

    boolean hasSelectedAddress() {
        return selected != null;
    }

    /** Another address, if the host has lost the selected one. */
    Optional<InetAddress> nextAddress() {
        try {
            if (selected == null || NetworkInterface.getByInetAddress(selected) != null) {
                return Optional.empty();
            }
        } catch (SocketException unknown) {
            return Optional.empty();
        }
        return Optional.ofNullable(select()).filter(next -> !next.isLoopbackAddress() && !next.equals(selected));
    }

    /** This also changes the default id, because another host may get the old address. */
    void moveTo(InetAddress next) {
        selected = next;
    }

    private InetAddress select() {
        return context.getBean(InetUtils.class).findFirstNonLoopbackAddress();
    }

    /** Reads the values that are known only once the web server runs. */
    void prepare() {
        fixedName = configuredName();
        fixedPort = configuredPort();
        describeManagement();
    }

    /** Tells Spring Boot Admin and Eureka's clients where Actuator is, unless it is at the usual place. */
    private void describeManagement() {
        String port = environment.getProperty("local.management.port");
        if (port == null) {
            return;
        }
        String root = path("server.servlet.context-path", "")
                + path("spring.mvc.servlet.path", "")
                + path("spring.webflux.base-path", "");
        if (!port.equals(environment.getProperty("local.server.port"))) {
            metadata.putIfAbsent("management.port", port);
            root = path("management.server.base-path", "");
        }
        String path = root + path("management.endpoints.web.base-path", "/actuator");
        if (!path.equals("/actuator")) {
            metadata.putIfAbsent("management.context-path", path.isEmpty() ? "/" : path);
        }
    }

    private String path(String property, String usual) {
        String path = environment.getProperty(property, usual).replaceAll("^/|/$", "");
        return path.isEmpty() ? "" : "/" + path;
    }

    private String configuredName() {
        return settings.service() != null ? settings.service() : environment.getProperty("spring.application.name");
    }

    private Integer configuredPort() {
        return settings.port() != null ? settings.port() : environment.getProperty("local.server.port", Integer.class);
    }

    private String findAddress() {
        // An unspecified address would give all instances the same id.
        if (settings.address() != null && !settings.address().matches("[0.:\\[\\]]*")) {
            return settings.address();
        }
        InetAddress found = Binder.get(environment)
                .bind("server.address", InetAddress.class)
                .orElse(null);
        if (found == null || found.isAnyLocalAddress()) {
            found = select();
            selected = found;
        }
        if (found == null) {
            throw new IllegalStateException("this host has no address to register; set quorate.registration.address");
        }
        return found.getHostAddress();
    }
}
