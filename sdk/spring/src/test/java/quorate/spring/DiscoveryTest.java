package quorate.spring;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;

import java.net.URI;
import java.time.Duration;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.Optional;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicBoolean;
import org.junit.jupiter.api.Test;
import org.springframework.boot.autoconfigure.ImportAutoConfiguration;
import org.springframework.boot.availability.AvailabilityChangeEvent;
import org.springframework.boot.availability.ReadinessState;
import org.springframework.cloud.client.DefaultServiceInstance;
import org.springframework.cloud.client.ServiceInstance;
import org.springframework.cloud.client.discovery.DiscoveryClient;
import org.springframework.cloud.client.discovery.composite.CompositeDiscoveryClientAutoConfiguration;
import org.springframework.cloud.client.discovery.event.HeartbeatEvent;
import org.springframework.cloud.client.discovery.simple.SimpleDiscoveryClientAutoConfiguration;
import org.springframework.cloud.client.serviceregistry.AutoServiceRegistration;
import org.springframework.cloud.client.serviceregistry.AutoServiceRegistrationAutoConfiguration;
import org.springframework.cloud.client.serviceregistry.Registration;
import org.springframework.cloud.client.serviceregistry.ServiceRegistry;
import org.springframework.cloud.client.serviceregistry.ServiceRegistryAutoConfiguration;
import org.springframework.cloud.commons.util.UtilAutoConfiguration;
import org.springframework.context.ApplicationContext;
import org.springframework.context.annotation.Configuration;
import org.springframework.context.annotation.Import;
import org.springframework.context.event.EventListener;
import quorate.Instance;
import quorate.Quorate;
import quorate.TestMember;

/** The discovery client, its events and the registry, without a web server. */
class DiscoveryTest extends WithMember {
    @Configuration(proxyBeanMethods = false)
    @ImportAutoConfiguration({
        QuorateAutoConfiguration.class,
        UtilAutoConfiguration.class,
        SimpleDiscoveryClientAutoConfiguration.class,
        CompositeDiscoveryClientAutoConfiguration.class,
        ServiceRegistryAutoConfiguration.class,
        AutoServiceRegistrationAutoConfiguration.class
    })
    static class App {}

    /** Reads the names at each heartbeat, as Gateway does. Its first call fails. */
    @Import(App.class)
    static class Listener {
        private final AtomicBoolean failed = new AtomicBoolean();
        private final DiscoveryClient discovery;
        volatile List<String> names = List.of();
        volatile Object version;

        Listener(DiscoveryClient discovery) {
            this.discovery = discovery;
        }

        @EventListener
        void beat(HeartbeatEvent event) {
            names = discovery.getServices();
            version = event.getValue();
            if (!failed.getAndSet(true)) {
                throw new IllegalStateException("planned by the test");
            }
        }
    }

    static class Foreign extends DefaultServiceInstance implements Registration, AutoServiceRegistration {
        Foreign() {
            super(null, "Foreign", "[::1]", 81, true, Map.of("weight", "7", "zone", "west"));
        }
    }

    @Import({App.class, Foreign.class})
    static class WithSecondRegistry {}

    private static String fixed(String service) {
        return "spring.cloud.discovery.client.simple.instances." + service + "[0].uri=http://127.0.0.1:99";
    }

    private static List<Integer> ports(ApplicationContext app, String service) {
        return app.getBean(DiscoveryClient.class).getInstances(service).stream()
                .map(ServiceInstance::getPort)
                .toList();
    }

    private static void register(Quorate client, String service) {
        client.registration(Instance.of(service, "1", "127.0.0.1", 80))
                .ttl(Duration.ofHours(1))
                .drain(Duration.ZERO)
                .register();
    }

    @Test
    void anOutageOrARefusedNameDoesNotBlockOtherClients() throws Exception {
        register(q, "known");
        register(q, "moved");
        try (var link = new Link(member);
                var app = run(
                        App.class,
                        "quorate.endpoints=" + link.endpoint(),
                        "quorate.timeout=1h",
                        fixed("known"),
                        fixed("moved"))) {
            assertEquals(List.of(80), ports(app, "known"));
            assertEquals(List.of(), ports(app, "no/name"));
            var discovery = app.getBean(DiscoveryClient.class);
            List<String> names = discovery.getServices();

            link.cut();
            assertEquals(
                    names, CompletableFuture.supplyAsync(discovery::getServices).get(2, TimeUnit.MINUTES));
            assertEquals(
                    List.of(99),
                    CompletableFuture.supplyAsync(() -> ports(app, "moved")).get(2, TimeUnit.MINUTES));
            assertEquals(List.of(80), ports(app, "known"));

            link.mend();
            await(List.of(80), () -> ports(app, "moved"));
        }
    }

    @Test
    void theOrderAndTheSwitchesApply() {
        register(q, "both");
        try (var app = run(
                App.class,
                fixed("both"),
                "quorate.discovery.order=1",
                "quorate.discovery.heartbeats=false",
                "spring.cloud.service-registry.enabled=false")) {
            assertEquals(List.of(99), ports(app, "both"));
            assertEquals(Map.of(), app.getBeansOfType(Heartbeats.class));
            assertEquals(Map.of(), app.getBeansOfType(ServiceRegistry.class));
        }
        for (String name : List.of("quorate.discovery", "spring.cloud.discovery", "spring.cloud.discovery.blocking")) {
            try (var app = run(
                    App.class,
                    name + ".enabled=false",
                    "spring.cloud.service-registry.auto-registration.enabled=false")) {
                assertFalse(app.containsBean("quorateDiscoveryClient"), name);
                assertEquals(Map.of(), app.getBeansOfType(AutoServiceRegistration.class));
                assertEquals(1, app.getBeansOfType(ServiceRegistry.class).size());
            }
        }
    }

    @Test
    void aNewServiceCausesAHeartbeat() throws Exception {
        findsNewService(q);
    }

    @Test
    void aNewServiceCausesAHeartbeatWithoutTheRightOnAllServices() throws Exception {
        try (var guarded = TestMember.start()) {
            command(guarded, "user add root");
            command(guarded, "role add team");
            command(guarded, "role grant team read-write /services/fresh/");
            String token = command(guarded, "token create --role team");
            command(guarded, "auth enable");
            try (var team = guarded.builder().token(token).connect()) {
                findsNewService(team, "quorate.endpoints=" + guarded.endpoint(), "quorate.token=" + token);
            }
        }
    }

    private static void findsNewService(Quorate registrar, String... properties) throws InterruptedException {
        try (var app = run(Listener.class, properties)) {
            Listener listener = app.getBean(Listener.class);
            await(
                    true,
                    () -> Objects.equals(
                            listener.version, app.getBean(Services.class).version()));
            register(registrar, "fresh");
            await(true, () -> listener.names.contains("fresh"));
        }
    }

    @Test
    void theRegistryTakesAnyRegistrationAndYieldsToOtherBeans() throws Exception {
        try (var app = run(WithSecondRegistry.class)) {
            var registry = app.getBean(QuorateServiceRegistry.class);
            Registration foreign = app.getBean(Registration.class);
            assertEquals("DOWN", registry.getStatus(foreign));
            registry.register(foreign);
            await(List.of(81), () -> ports(app, "foreign"));
            ServiceInstance found =
                    app.getBean(DiscoveryClient.class).getInstances("foreign").get(0);
            assertEquals(URI.create("https://[::1]:81"), found.getUri());
            assertEquals(Map.of("weight", "7", "zone", "west", "secure", "true"), found.getMetadata());
            assertThrows(IllegalArgumentException.class, () -> registry.setStatus(foreign, "asleep"));
            registry.deregister(foreign);
            await(List.of(), () -> ports(app, "foreign"));
        }
    }

    @Test
    void aStatusOutlastsAChangeOfReadiness() throws Exception {
        try (var app = run(
                App.class,
                "spring.application.name=resting",
                "server.address=127.0.0.1",
                "server.ssl.bundle=any",
                "quorate.registration.port=82",
                "quorate.registration.drain=0s")) {
            var registry = app.getBean(QuorateServiceRegistry.class);
            Registration own = app.getBean(Registration.class);
            assertEquals(URI.create("https://127.0.0.1:82"), own.getUri());
            registry.setStatus(own, "out_of_service");
            AvailabilityChangeEvent.publish(app, ReadinessState.REFUSING_TRAFFIC);
            AvailabilityChangeEvent.publish(app, ReadinessState.ACCEPTING_TRAFFIC);
            await(Optional.of(quorate.Registration.State.REGISTERED), () -> registry.state(own));
            assertEquals(List.of(), ports(app, "resting"));
            registry.setStatus(own, "UP");
            await(List.of(82), () -> ports(app, "resting"));
        }
    }
}
