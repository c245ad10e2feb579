package quorate.spring;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;

import com.sun.net.httpserver.HttpServer;
import java.io.IOException;
import java.lang.management.ManagementFactory;
import java.net.InetAddress;
import java.net.InetSocketAddress;
import java.nio.charset.StandardCharsets;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.function.Supplier;
import org.junit.jupiter.api.Test;
import org.springframework.boot.autoconfigure.EnableAutoConfiguration;
import org.springframework.boot.autoconfigure.ImportAutoConfiguration;
import org.springframework.cache.Cache;
import org.springframework.cloud.client.DefaultServiceInstance;
import org.springframework.cloud.client.ServiceInstance;
import org.springframework.cloud.client.discovery.DiscoveryClient;
import org.springframework.cloud.client.discovery.ReactiveDiscoveryClient;
import org.springframework.cloud.client.loadbalancer.LoadBalanced;
import org.springframework.cloud.loadbalancer.cache.LoadBalancerCacheManager;
import org.springframework.cloud.loadbalancer.config.LoadBalancerZoneConfig;
import org.springframework.context.ApplicationContext;
import org.springframework.context.ConfigurableApplicationContext;
import org.springframework.context.annotation.Bean;
import org.springframework.context.annotation.Configuration;
import org.springframework.web.client.RestClient;
import org.springframework.web.reactive.function.client.WebClient;

/** Spring Cloud Gateway and LoadBalancer with their default settings. These tests have a class path of their own. */
class GatewayTest extends WithMember {
    @Configuration(proxyBeanMethods = false)
    @EnableAutoConfiguration
    static class Caller {
        @Bean
        @LoadBalanced
        RestClient.Builder blocking() {
            return RestClient.builder();
        }

        @Bean
        @LoadBalanced
        WebClient.Builder reactive() {
            return WebClient.builder();
        }
    }

    @Configuration(proxyBeanMethods = false)
    @ImportAutoConfiguration(QuorateAutoConfiguration.class)
    static class Registered {}

    /** An application that answers each request with its id. */
    private static final class Backend implements AutoCloseable {
        final HttpServer server = HttpServer.create(new InetSocketAddress(InetAddress.getLoopbackAddress(), 0), 0);
        final ConfigurableApplicationContext app;
        final String id;

        Backend(String service, String id) throws IOException {
            this.id = id;
            server.createContext("/", exchange -> {
                exchange.sendResponseHeaders(200, id.length());
                exchange.getResponseBody().write(id.getBytes(StandardCharsets.UTF_8));
                exchange.close();
            });
            server.start();
            app = run(
                    Registered.class,
                    "spring.application.name=" + service,
                    "server.address=127.0.0.1",
                    "quorate.registration.id=" + id,
                    "quorate.registration.port=" + server.getAddress().getPort(),
                    "quorate.registration.ttl=1h",
                    "quorate.registration.drain=0s");
        }

        @Override
        public void close() {
            app.close();
            server.stop(0);
        }
    }

    private static final String GATEWAY = "spring.cloud.gateway.server.webflux.";

    private final RestClient http = RestClient.create();

    @Test
    void gatewayFollowsServicesThroughARollingRestartAndAnOutage() throws Exception {
        try (var link = new Link(member);
                var app = run(
                        Caller.class,
                        "quorate.endpoints=" + link.endpoint(),
                        "quorate.timeout=1h",
                        "spring.main.web-application-type=reactive",
                        "spring.application.name=gateway",
                        "server.address=127.0.0.1",
                        "server.port=0",
                        "management.server.address=127.0.0.1",
                        "management.server.port=0",
                        "management.endpoints.web.base-path=/manage",
                        "management.endpoint.health.show-details=always",
                        "quorate.registration.drain=0s",
                        GATEWAY + "discovery.locator.enabled=true",
                        GATEWAY + "routes[0].id=fixed",
                        GATEWAY + "routes[0].uri=lb://orders",
                        GATEWAY + "routes[0].predicates[0]=Path=/fixed")) {
            String gateway = "http://127.0.0.1:" + app.getEnvironment().getProperty("local.server.port");
            WebClient reactive = app.getBean(WebClient.Builder.class).build();
            RestClient blocking = app.getBean(RestClient.Builder.class).build();
            restartUnderLoad(
                    app,
                    "orders",
                    List.of(
                            () -> get(http, gateway + "/fixed"),
                            () -> get(blocking, "http://orders/"),
                            () -> reactive.get()
                                    .uri("http://orders/")
                                    .retrieve()
                                    .bodyToMono(String.class)
                                    .block()));

            var discovery = app.getBean("quorateReactiveDiscoveryClient", ReactiveDiscoveryClient.class);
            await(true, () -> discovery.getInstances("gateway").hasElements().block());
            Map<String, String> metadata =
                    discovery.getInstances("gateway").blockFirst().getMetadata();
            String health = "http://127.0.0.1:" + metadata.get("management.port")
                    + metadata.get("management.context-path") + "/health";
            await(true, () -> get(http, health).matches(".*\"Quorate\":[^}]*\"gateway\".*"));

            assertEquals("404", get(http, gateway + "/billing/"));
            try (var billing = new Backend("billing", "billing-1")) {
                await(billing.id, () -> get(http, gateway + "/billing/"));

                link.cut();
                var threads = ManagementFactory.getThreadMXBean();
                long self = Thread.currentThread().getId();
                long waits = threads.getThreadInfo(self).getWaitedCount();
                var lookup = discovery.getInstances("unknown").collectList().toFuture();
                // A blocking lookup would both wait and return its answer. A starved thread may do one of the two.
                assertFalse(lookup.isDone() && threads.getThreadInfo(self).getWaitedCount() > waits);
                await(List.of(), () -> lookup.getNow(null));
                await(true, () -> get(http, health).contains("\"cluster\":\"interrupted\""));
                assertEquals(billing.id, get(http, gateway + "/billing/"));

                try (var late = new Backend("late", "late-1")) {
                    link.mend();
                    await(late.id, () -> get(http, gateway + "/late/"));
                }
            } finally {
                link.mend();
            }
            await("404", () -> get(http, gateway + "/billing/"));
        }
    }

    @Test
    void theBalancerWorksWithTheBlockingClientAndStillCachesOtherRegistries() throws Exception {
        try (var app = run(
                Caller.class,
                GATEWAY + "enabled=false",
                "spring.main.lazy-initialization=true",
                "spring.cloud.discovery.reactive.enabled=false",
                "quorate.zone=east")) {
            RestClient blocking = app.getBean(RestClient.Builder.class).build();
            restartUnderLoad(app, "stock", List.of(() -> get(blocking, "http://stock/")));
            assertEquals("east", app.getBean(LoadBalancerZoneConfig.class).getZone());

            var caches = app.getBean(LoadBalancerCacheManager.class);
            Cache cache = caches.getCache(caches.getCacheNames().iterator().next());
            var foreign = List.of(new DefaultServiceInstance("1", "legacy", "127.0.0.1", 1, false));
            cache.put("legacy", foreign);
            assertEquals(foreign, cache.get("legacy", List.class));
        }
    }

    /**
     * Replaces both instances of a service while a thread repeats the calls. A starved machine may exceed any time for the drain,
     * so a port closes as soon as the caller's discovery client has the change. {@code WebTest} covers the drain itself.
     */
    private static void restartUnderLoad(ApplicationContext caller, String service, List<Supplier<String>> calls)
            throws Exception {
        DiscoveryClient discovery = caller.getBean(DiscoveryClient.class);
        Supplier<List<String>> listed = () -> discovery.getInstances(service).stream()
                .map(ServiceInstance::getInstanceId)
                .toList();
        try (var a = new Backend(service, "a");
                var b = new Backend(service, "b")) {
            await(List.of("a", "b"), listed);
            try (var load = new Load(calls)) {
                load.awaitRounds();
                a.app.close();
                await(List.of("b"), listed);
                load.awaitRounds();
                a.server.stop(0);
                load.awaitRounds();
                try (var c = new Backend(service, "c")) {
                    await(List.of("b", c.id), listed);
                    b.app.close();
                    await(List.of("c"), listed);
                    load.awaitRounds();
                    b.server.stop(0);
                    load.awaitRounds();
                    load.stop();
                }
                assertEquals(Set.of("a", "b", "c"), load.answers);
            }
        }
    }

    /** Repeats calls, and collects their answers and errors. */
    private static final class Load implements AutoCloseable {
        final Set<String> answers = ConcurrentHashMap.newKeySet();
        private final AtomicInteger rounds = new AtomicInteger();
        private final CompletableFuture<Void> ended;
        private volatile boolean stopped;

        Load(List<Supplier<String>> calls) {
            ended = CompletableFuture.runAsync(() -> {
                while (!stopped) {
                    calls.forEach(this::call);
                    rounds.incrementAndGet();
                }
            });
        }

        private void call(Supplier<String> call) {
            try {
                answers.add(call.get());
            } catch (RuntimeException error) {
                answers.add(error.toString());
            }
        }

        /** Waits for the calls in flight, and for a turn of each instance. */
        void awaitRounds() throws InterruptedException {
            int wanted = rounds.get() + 3;
            await(true, () -> rounds.get() >= wanted);
        }

        void stop() {
            stopped = true;
            ended.join();
        }

        @Override
        public void close() {
            stop();
        }
    }

    /** Returns the body, or the status of an error. */
    private static String get(RestClient client, String uri) {
        return client.get()
                .uri(uri)
                .exchange((request, answer) -> answer.getStatusCode().isError()
                        ? Integer.toString(answer.getStatusCode().value())
                        : answer.bodyTo(String.class));
    }
}
