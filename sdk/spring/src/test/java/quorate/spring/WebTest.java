package quorate.spring;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.util.Arrays;
import java.util.List;
import java.util.Map;
import org.junit.jupiter.api.Test;
import org.springframework.boot.autoconfigure.EnableAutoConfiguration;
import org.springframework.boot.availability.AvailabilityChangeEvent;
import org.springframework.boot.availability.ReadinessState;
import org.springframework.cloud.client.ServiceInstance;
import org.springframework.cloud.client.discovery.DiscoveryClient;
import org.springframework.context.annotation.Configuration;
import org.springframework.http.HttpStatus;
import org.springframework.scheduling.annotation.EnableScheduling;
import org.springframework.web.client.RestClient;
import quorate.Quorate;
import quorate.QuorateException;

/** A whole web application, with all of Spring Boot's auto-configuration. */
class WebTest extends WithMember {
    @Configuration(proxyBeanMethods = false)
    @EnableAutoConfiguration
    @EnableScheduling
    static class App {}

    @Test
    void theRegistrationFollowsReadinessAndEndsBeforeThePortCloses() throws Exception {
        try (var shop = q.service("shop");
                var app = run(
                        App.class,
                        "spring.main.web-application-type=servlet",
                        "spring.application.name=Shop",
                        "server.address=127.0.0.1",
                        "server.port=0",
                        "spring.config.import=quorate:",
                        "management.endpoint.health.show-details=always",
                        "quorate.zone=east",
                        "quorate.registration.metadata.version=2",
                        "quorate.registration.ttl=1h",
                        "quorate.registration.drain=5m",
                        "quorate.http.services=shop")) {
            var discovery = app.getBean(DiscoveryClient.class);
            await(1, () -> discovery.getInstances("SHOP").size());
            ServiceInstance me = discovery.getInstances("shop").get(0);
            assertEquals("127.0.0.1-" + app.getEnvironment().getProperty("local.server.port"), me.getInstanceId());
            assertEquals(Map.of("zone", "east", "weight", "100", "version", "2"), me.getMetadata());
            assertEquals(List.of("shop"), discovery.getServices());

            RestClient http = app.getBean(RestClient.Builder.class).build();
            String health =
                    http.get().uri("http://shop/actuator/health").retrieve().body(String.class);
            assertTrue(health.contains("\"cluster\":\"connected\""), health);

            await(1, () -> shop.instances().size());
            AvailabilityChangeEvent.publish(app, ReadinessState.REFUSING_TRAFFIC);
            await(List.of(), shop::instances);
            AvailabilityChangeEvent.publish(app, ReadinessState.ACCEPTING_TRAFFIC);
            await(1, () -> shop.instances().size());

            Quorate client = app.getBean(Quorate.class);
            var closing = new Thread(app::close);
            closing.start();
            await(List.of(), shop::instances);
            await(true, () -> isDraining(closing));
            assertEquals(
                    HttpStatus.OK,
                    http.get()
                            .uri(me.getUri() + "/actuator")
                            .retrieve()
                            .toBodilessEntity()
                            .getStatusCode());
            closing.interrupt();
            closing.join();
            assertThrows(QuorateException.class, () -> client.get("/closed"));
        }
    }

    private static boolean isDraining(Thread thread) {
        return Arrays.toString(thread.getStackTrace()).contains("AutoRegistration.stop");
    }
}
