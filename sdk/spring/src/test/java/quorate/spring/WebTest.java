package quorate.spring;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.util.Arrays;
import java.util.List;
import java.util.Map;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;
import org.springframework.boot.autoconfigure.EnableAutoConfiguration;
import org.springframework.boot.availability.AvailabilityChangeEvent;
import org.springframework.boot.availability.ReadinessState;
import org.springframework.cloud.client.ServiceInstance;
import org.springframework.cloud.client.discovery.DiscoveryClient;
import org.springframework.cloud.client.discovery.event.InstancePreRegisteredEvent;
import org.springframework.cloud.client.discovery.event.InstanceRegisteredEvent;
import org.springframework.cloud.client.serviceregistry.Registration;
import org.springframework.context.annotation.Configuration;
import org.springframework.context.event.EventListener;
import org.springframework.http.HttpStatus;
import org.springframework.http.MediaType;
import org.springframework.scheduling.annotation.EnableScheduling;
import org.springframework.web.client.RestClient;
import quorate.Quorate;
import quorate.QuorateException;

/** A whole web application, with all of Spring Boot's auto-configuration. */
class WebTest extends WithMember {
    @Configuration(proxyBeanMethods = false)
    @EnableAutoConfiguration
    @EnableScheduling
    static class App {
        volatile Object announced;

        @EventListener
        void before(InstancePreRegisteredEvent event) {
            event.getRegistration().getMetadata().put("build", "7");
        }

        @EventListener
        void after(InstanceRegisteredEvent<?> event) {
            announced = event.getConfig();
        }
    }

    @ParameterizedTest
    @ValueSource(booleans = {false, true})
    void theRegistrationFollowsReadinessAndEndsBeforeThePortCloses(boolean lazy) throws Exception {
        try (var shop = q.service("shop");
                var app = run(
                        App.class,
                        "spring.main.web-application-type=servlet",
                        "spring.application.name=Shop",
                        "server.address=127.0.0.1",
                        "server.port=0",
                        "spring.main.lazy-initialization=" + lazy,
                        "spring.config.import=quorate:",
                        "management.endpoint.health.show-details=always",
                        "management.endpoints.web.exposure.include=health,features,serviceregistry",
                        "spring.cloud.service-registry.auto-registration.fail-fast=true",
                        "quorate.zone=east",
                        "quorate.registration.metadata.version=2",
                        "quorate.registration.ttl=1h",
                        "quorate.registration.drain=5m",
                        "quorate.http.services=shop")) {
            assertTrue(app.getBeanFactory().containsSingleton("quorateRequestFactory"));
            var discovery = app.getBean(DiscoveryClient.class);
            await(1, () -> discovery.getInstances("SHOP").size());
            ServiceInstance me = discovery.getInstances("shop").get(0);
            assertEquals("127.0.0.1-" + app.getEnvironment().getProperty("local.server.port"), me.getInstanceId());
            assertEquals(Map.of("zone", "east", "weight", "100", "version", "2", "build", "7"), me.getMetadata());
            assertEquals(List.of("shop"), discovery.getServices());
            await(app.getBean(Registration.class), () -> app.getBean(App.class).announced);
            assertEquals(me.getUri(), app.getBean(Registration.class).getUri());

            RestClient http = app.getBean(RestClient.Builder.class).build();
            String health =
                    http.get().uri("http://shop/actuator/health").retrieve().body(String.class);
            assertTrue(health.contains("\"cluster\":\"connected\""), health);

            await(true, () -> get(http, "http://shop/actuator/health").contains("\"services\":[\"shop\"]"));
            assertTrue(get(http, "http://shop/actuator/features").contains("Quorate Discovery"));

            String endpoint = me.getUri() + "/actuator/serviceregistry";
            for (String status : List.of("OUT_OF_SERVICE", "UP")) {
                http.post()
                        .uri(endpoint)
                        .contentType(MediaType.APPLICATION_JSON)
                        .body(Map.of("status", status))
                        .retrieve()
                        .toBodilessEntity();
                await(
                        status.equals("UP") ? 1 : 0,
                        () -> discovery.getInstances("shop").size());
                await(status, () -> get(http, endpoint));
            }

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

    private static String get(RestClient http, String uri) {
        return http.get().uri(uri).retrieve().body(String.class);
    }

    private static boolean isDraining(Thread thread) {
        return Arrays.toString(thread.getStackTrace()).contains("AutoRegistration.stop");
    }
}
