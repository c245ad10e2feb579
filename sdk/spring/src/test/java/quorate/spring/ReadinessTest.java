package quorate.spring;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.net.InetAddress;
import java.net.ServerSocket;
import java.sql.Connection;
import java.sql.SQLException;
import java.util.List;
import org.junit.jupiter.api.Test;
import org.springframework.boot.autoconfigure.EnableAutoConfiguration;
import org.springframework.context.ConfigurableApplicationContext;
import org.springframework.context.annotation.Bean;
import org.springframework.context.annotation.Configuration;
import org.springframework.jdbc.datasource.DriverManagerDataSource;

/** The application has Actuator's check of its database in the group {@code readiness}. */
class ReadinessTest extends WithMember {
    private static volatile boolean hasDatabase;

    @Configuration(proxyBeanMethods = false)
    @EnableAutoConfiguration
    static class App {
        @Bean
        DriverManagerDataSource dataSource() {
            return new DriverManagerDataSource("jdbc:h2:mem:ready") {
                @Override
                public Connection getConnection() throws SQLException {
                    if (!hasDatabase) {
                        throw new SQLException("the database is down");
                    }
                    return super.getConnection();
                }
            };
        }
    }

    private static ConfigurableApplicationContext start(String name, String property) {
        hasDatabase = false;
        return run(
                App.class,
                "spring.application.name=" + name,
                "spring.main.lazy-initialization=true",
                "spring.main.web-application-type=servlet",
                "server.address=127.0.0.1",
                "server.port=0",
                "management.endpoint.health.group.readiness.include=db",
                "quorate.registration.drain=0s",
                "logging.level.root=error",
                property);
    }

    @Test
    void theInstanceFollowsItsDatabaseWhateverItsStatusSays() throws Exception {
        try (var app = start("ready", "quorate.registration.ttl=1h")) {
            var registry = app.getBean(QuorateServiceRegistry.class);
            var own = app.getBean(OwnRegistration.class);
            await("UP", () -> registry.getStatus(own));
            try (var service = q.service("ready")) {
                assertEquals(List.of(), service.instances());
                hasDatabase = true;
                await(1, () -> service.instances().size());
                hasDatabase = false;
                await(List.of(), service::instances);
            }
            registry.setStatus(own, "UP");
            try (var service = q.service("ready")) {
                assertEquals(List.of(), service.instances());
            }
        }
    }

    @Test
    void aPropertyTurnsThatOff() throws Exception {
        try (var app = start("careless", "quorate.registration.readiness=false");
                var service = q.service("careless")) {
            await(1, () -> service.instances().size());
            assertEquals("DOWN", app.getBean(Readiness.class).status().get());
        }
    }

    @Test
    void aPathBecomesACheckOfTheMembers() throws Exception {
        // The test owns the port that the member checks.
        try (var port = new ServerSocket(0, 1, InetAddress.getLoopbackAddress());
                var app = run(
                        ConfigTest.App.class,
                        "spring.application.name=checked",
                        "quorate.registration.address=127.0.0.1",
                        "quorate.registration.port=" + port.getLocalPort(),
                        "quorate.registration.drain=0s",
                        "quorate.registration.checks=/health")) {
            String key =
                    "/services/checked/" + app.getBean(OwnRegistration.class).getInstanceId();
            await(true, () -> q.get(key).isPresent());
            assertTrue(q.get(key).orElseThrow().text().contains("http://127.0.0.1:" + port.getLocalPort() + "/health"));
        }
    }
}
