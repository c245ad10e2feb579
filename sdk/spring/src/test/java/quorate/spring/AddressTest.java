package quorate.spring;

import static org.junit.jupiter.api.Assertions.assertEquals;

import java.net.InetAddress;
import java.net.InetSocketAddress;
import java.util.List;
import java.util.concurrent.atomic.AtomicInteger;
import org.junit.jupiter.api.Test;
import org.springframework.cloud.commons.util.InetUtils;
import org.springframework.cloud.commons.util.InetUtilsProperties;
import org.springframework.context.annotation.Bean;
import org.springframework.context.annotation.Configuration;
import org.springframework.context.annotation.Import;
import quorate.KeyValue;

/** Spring selects addresses for documentation, which no host has. Nothing is sent to them. */
class AddressTest extends WithMember {
    private static volatile String selected = "203.0.113.7";
    private static final AtomicInteger SELECTIONS = new AtomicInteger();

    @Configuration(proxyBeanMethods = false)
    @Import(ConfigTest.App.class)
    static class App {
        @Bean
        InetUtils inetUtils() {
            return new InetUtils(new InetUtilsProperties()) {
                @Override
                public InetAddress findFirstNonLoopbackAddress() {
                    SELECTIONS.incrementAndGet();
                    return new InetSocketAddress(selected, 0).getAddress();
                }
            };
        }
    }

    @Test
    void theInstanceLeavesALostAddressAndKeepsItsStatus() throws Exception {
        try (var app = run(
                App.class,
                "spring.application.name=moved",
                "spring.cloud.service-registry.auto-registration.enabled=false",
                "quorate.registration.ttl=3s",
                "quorate.registration.port=80")) {
            var registry = app.getBean(QuorateServiceRegistry.class);
            var own = app.getBean(OwnRegistration.class);
            registry.setStatus(own, "OUT_OF_SERVICE");
            assertEquals("203.0.113.7", own.getHost());
            selected = "127.0.0.1";
            registry.register(own);
            // Changes of the registration's state explain at most two more selections. The timer makes the others.
            await(true, () -> SELECTIONS.get() > 3);
            assertEquals("203.0.113.7", own.getHost());
            selected = "203.0.113.8";
            await(
                    List.of("/services/moved/203.0.113.8-80"),
                    () -> q.range("/services/moved/").stream()
                            .map(KeyValue::key)
                            .toList());
            assertEquals("203.0.113.8", own.getHost());
            assertEquals("OUT_OF_SERVICE", registry.<String>getStatus(own));
        }
        await(
                false,
                () -> Thread.getAllStackTraces().keySet().stream()
                        .anyMatch(thread -> thread.getName().equals("quorate-address")));
    }
}
