package quorate.spring;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import com.zaxxer.hikari.HikariDataSource;
import java.io.IOException;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.StandardCopyOption;
import java.sql.DriverManager;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.function.Supplier;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.extension.ExtendWith;
import org.springframework.beans.factory.annotation.Value;
import org.springframework.boot.autoconfigure.EnableAutoConfiguration;
import org.springframework.boot.context.properties.ConfigurationProperties;
import org.springframework.boot.context.properties.EnableConfigurationProperties;
import org.springframework.boot.test.system.CapturedOutput;
import org.springframework.boot.test.system.OutputCaptureExtension;
import org.springframework.cloud.client.discovery.event.HeartbeatEvent;
import org.springframework.cloud.client.discovery.event.InstanceRegisteredEvent;
import org.springframework.cloud.context.config.annotation.RefreshScope;
import org.springframework.cloud.context.environment.EnvironmentChangeEvent;
import org.springframework.context.ConfigurableApplicationContext;
import org.springframework.context.annotation.Bean;
import org.springframework.context.annotation.Configuration;
import org.springframework.context.annotation.Import;
import org.springframework.context.annotation.Lazy;
import org.springframework.context.annotation.Primary;
import org.springframework.context.event.EventListener;
import org.springframework.core.NestedExceptionUtils;
import org.springframework.core.env.Environment;
import org.springframework.web.client.RestClient;
import quorate.SealedText;

/** Each plain text begins with {@link #SECRET}, except for numbers. */
@ExtendWith(OutputCaptureExtension.class)
class SealedTest extends WithRollouts {
    private static final String SECRET = "s3cret";

    @ConfigurationProperties("vault")
    record Vault(
            String word, int size, List<String> items, Map<String, Object> any, SealedText kept, SealedText bare) {}

    @Configuration(proxyBeanMethods = false)
    @Import(ConfigTest.App.class)
    @EnableConfigurationProperties(Vault.class)
    static class App {
        @Bean
        @RefreshScope
        Supplier<String> url(@Value("db://${token:none}") String url) {
            return () -> url;
        }
    }

    @Configuration(proxyBeanMethods = false)
    @EnableAutoConfiguration
    @EnableConfigurationProperties(Vault.class)
    static class Shop {}

    @Configuration(proxyBeanMethods = false)
    @Import(ConfigTest.App.class)
    static class LazyPool {
        @Bean
        @Lazy
        HikariDataSource dataSource(Environment environment) {
            var pool = new HikariDataSource();
            pool.setJdbcUrl("jdbc:h2:mem:lazy");
            pool.setUsername("shop");
            pool.setPassword(environment.getProperty(PoolCredentials.PASSWORD));
            return pool;
        }
    }

    @ConfigurationProperties("late")
    record Late(String word, Map<String, Integer> sizes) {}

    @Configuration(proxyBeanMethods = false)
    @EnableAutoConfiguration
    @EnableConfigurationProperties(Late.class)
    static class LateApp {}

    @Configuration(proxyBeanMethods = false)
    @Import(ConfigTest.App.class)
    static class Loud {
        @Value("${word}")
        String word;

        @Bean
        @Primary
        Readiness readiness() {
            return new Readiness(() -> {
                throw new ArithmeticException(word);
            });
        }

        @EventListener(HeartbeatEvent.class)
        void onHeartbeat() {
            throw new ArrayStoreException(word);
        }

        @EventListener(InstanceRegisteredEvent.class)
        void onRegistered() {
            throw new SecurityException(word);
        }
    }

    private String identity;

    @BeforeEach
    void makeIdentities() throws IOException {
        for (String name : List.of("own", "other")) {
            String file = outputOf(command("seal", "keygen"), 0);
            Files.writeString(folder.resolve(name + ".key"), file.replaceFirst("(?s).*(AGE-SECRET\\S+).*", "$1"));
            Files.writeString(folder.resolve(name), file.replaceFirst("(?s).*?(age1\\S+).*", "$1"));
        }
        identity = "quorate.identity-file=" + folder.resolve("own.key");
    }

    private String seal(String plain, String recipient) throws IOException {
        Process process = command("seal", "@" + recipient);
        try (var input = process.getOutputStream()) {
            input.write(plain.getBytes(StandardCharsets.UTF_8));
        }
        return outputOf(process, 0).strip();
    }

    @Test
    void onlyValuesThatBeansReadAreOpened(CapturedOutput log) throws Exception {
        String foreign = seal(SECRET, "other");
        String word = SECRET + "\\$ {x}#";
        String own = seal(word, "own");
        q.put("/low/vault/size", foreign);
        q.put("/sealed", "vault: {word: '" + own + "', items: ['" + own + "'], any: {a: '" + own + "'}, bare: b}");
        q.put("/sealed/vault/size", seal("7", "own"));
        q.put("/sealed/vault/kept", foreign);
        q.put("/sealed/unread", foreign);
        q.put("/sealed/token", seal(SECRET, "own"));
        q.put("/whole", seal("pool: {name: " + SECRET + ", size: 4}", "own"));
        String imports = "spring.config.import=quorate:/low,quorate:/sealed,quorate:/whole";
        try (var app = run(App.class, imports, identity)) {
            var expected =
                    new Vault(word, 7, List.of(word), Map.of("a", word), new SealedText(foreign), new SealedText("b"));
            assertEquals(expected, app.getBean(Vault.class));
            assertEquals(expected, app.getBean(LiveProperties.class).get(Vault.class));
            assertEquals("db://" + SECRET, app.getBean("url", Supplier.class).get());
            assertEquals(new ConfigTest.Pool(SECRET, 4, null), ConfigTest.pool(app));

            var faults = Map.of(
                    "/sealed/token", List.of(foreign, "/sealed/token is sealed for other recipients"),
                    "/sealed/vault/any/b", List.of(foreign, "/sealed/vault/any/b is sealed for other recipients"),
                    "/sealed/vault/word", List.of("a" + own, "seal the whole value"),
                    "/sealed/vault/size", List.of(own, "vault.size is no valid int"));
            for (var fault : faults.entrySet()) {
                q.put(fault.getKey(), fault.getValue().get(0));
                await(true, () -> log.getAll().contains(fault.getValue().get(1)));
                await("invalid", () -> ConfigTest.state(app, "/sealed"));
                q.put(fault.getKey(), "1");
                await("current", () -> ConfigTest.state(app, "/sealed"));
            }
        }
        assertFalse(log.getAll().contains(SECRET));
    }

    @Test
    void aValueThatSpringWouldExpandIsInvalidForEachReader(CapturedOutput log) throws Exception {
        String harmless = SECRET + "\\$}{#\\";
        String sealed = seal(harmless, "own");
        q.put("/expand/vault/items/0", "${linked}");
        List<String> keys = List.of("/expand/vault/word", "/expand/linked", "/expand/token");
        keys.forEach(key -> q.put(key, sealed));
        try (var app = run(App.class, "spring.config.import=quorate:/expand", identity)) {
            for (String key : keys) {
                for (String part : List.of("${quorate.timeout}", "#{1}")) {
                    q.put(key, seal(SECRET + part, "own"));
                    await("invalid", () -> ConfigTest.state(app, "/expand"));
                    await(true, () -> log.getAll().contains(key + " has a sealed value in which Spring would expand"));
                    Vault vault = app.getBean(LiveProperties.class).get(Vault.class);
                    assertEquals(harmless, vault.word());
                    assertEquals(List.of(harmless), vault.items());
                    assertEquals(
                            "db://" + harmless,
                            app.getBean("url", Supplier.class).get());
                    q.put(key, sealed);
                    await("current", () -> ConfigTest.state(app, "/expand"));
                }
            }
        }
        assertFalse(log.getAll().contains(SECRET));
    }

    @Test
    void aValueOpensWhenItsKeyArrives() throws Exception {
        try (var app = run(App.class, "spring.config.import=quorate:/arrives", identity)) {
            q.put("/arrives/pool/name", seal(SECRET, "other"));
            await("invalid", () -> ConfigTest.state(app, "/arrives"));
            Files.move(folder.resolve("other.key"), folder.resolve("own.key"), StandardCopyOption.ATOMIC_MOVE);
            await(SECRET, () -> ConfigTest.pool(app).name());
            assertEquals("current", ConfigTest.state(app, "/arrives"));
        }
    }

    @Test
    void theLogHasNeitherTheNamesOfASealedDocumentNorARemovedValue(CapturedOutput log) throws Exception {
        try (var app = run(
                LateApp.class, "spring.config.import=quorate:/names", identity, "logging.level.quorate.spring=info")) {
            q.put("/names", seal("late: {sizes: {" + SECRET + ": many}}", "own"));
            await(true, () -> log.getAll().contains("the property /names/* is no valid java.lang.Integer"));
            q.put("/names", seal("late: {word: " + SECRET + ", sizes: {" + SECRET + ": 1}}", "own"));
            await(true, () -> log.getAll().contains("has changed the properties [/names/*]"));

            app.addApplicationListener(event -> {
                if (event instanceof EnvironmentChangeEvent
                        && !app.getEnvironment().containsProperty("late.word")) {
                    throw new IllegalArgumentException(SECRET);
                }
            });
            q.delete("/names");
            await(true, () -> log.getAll().contains("java.lang.IllegalArgumentException (its message is left out"));
        }
        assertFalse(log.getAll().contains(SECRET));
    }

    @Test
    void theLogHasNoMessageOfReadinessOrOfDiscoveryListeners(CapturedOutput log) throws Exception {
        q.put("/loud/word", seal(SECRET, "own"));
        try (var app = run(
                Loud.class,
                "spring.config.import=quorate:/loud",
                identity,
                "spring.application.name=loud",
                "quorate.registration.address=127.0.0.1",
                "quorate.registration.port=1",
                "quorate.registration.drain=0s")) {
            assertEquals(SECRET, app.getBean(Loud.class).word);
            for (String type : List.of("ArithmeticException", "ArrayStoreException", "SecurityException")) {
                await(true, () -> log.getAll().contains(type));
            }
            assertFalse(q.get("/services/loud/127.0.0.1-1").orElseThrow().text().contains(SECRET));
        }
        assertFalse(log.getAll().contains(SECRET));
    }

    @Test
    void actuatorHidesAReplacedValueThatALazyBeanHas() throws Exception {
        q.put("/replaced/late/sizes/visible", "1");
        try (var app = runWithActuator(LateApp.class, "/replaced", "spring.main.lazy-initialization=true")) {
            var properties = app.getBean(LiveProperties.class);
            q.put("/replaced/late/word", seal(SECRET + "-1", "own"));
            await(SECRET + "-1", () -> properties.get(Late.class).word());
            Late late = app.getBean(Late.class);
            q.put("/replaced/late/word", seal(SECRET + "-2", "own"));
            await(SECRET + "-2", () -> properties.get(Late.class).word());
            assertEquals(SECRET + "-1", late.word());
            String shown = actuator(app, "configprops/late");
            assertTrue(shown.contains("\"visible\":1") && !shown.contains(SECRET), shown);
        }
    }

    @Test
    void aStartWithoutAnIdentityNamesTheVariable() throws IOException {
        q.put("/locked/vault/word", seal(SECRET, "own"));
        var error = assertThrows(
                RuntimeException.class,
                () -> run(App.class, "spring.config.import=quorate:/locked", "logging.level.root=off"));
        String message = NestedExceptionUtils.getMostSpecificCause(error).getMessage();
        assertTrue(
                message.contains("/locked/vault/word is sealed") && message.contains("QUORATE_IDENTITY_FILE"), message);
    }

    @Test
    void aRolloutRotatesThePasswordOfARunningPool(CapturedOutput log) throws Exception {
        var gate = new CompletableFuture<Void>();
        try (var admin = DriverManager.getConnection("jdbc:h2:mem:rotated", "shop", SECRET + "-1");
                var statement = admin.createStatement();
                var app = startShop("rotated")) {
            var pool = app.getBean(HikariDataSource.class);
            pool.getConnection().close();
            assertActuatorShowsNoSecret(app);

            String output = outputOf(rollOutYaml("/rotated", "spring: {datasource: {url: wrong}}", "0s"), WENT_BACK);
            assertTrue(output.contains("only a restart applies spring.datasource.url"), output);

            // The event of the refused candidate lasts until an equal one has come, so no event shows the return.
            app.addApplicationListener(event -> {
                if (event instanceof EnvironmentChangeEvent) {
                    gate.join();
                }
            });
            try {
                String next = "spring: {datasource: {password: '" + seal(SECRET + "-2", "own") + "'}}";
                output = outputOf(rollOutYaml("/rotated", next, "0s"), WENT_BACK);
                assertTrue(output.contains("no connection for the new credentials (SQL state 28000)"), output);
                assertEquals(SECRET + "-1", pool.getPassword());

                statement.execute("SET PASSWORD '" + SECRET + "-2'");
                Process second = rollOutYaml("/rotated", next, "0s");
                await(true, app.getBean(LiveProperties.class)::hasCandidate);
                gate.complete(null);
                outputOf(second, 0);
            } finally {
                gate.complete(null);
            }
            assertEquals(SECRET + "-2", pool.getPassword());
            pool.getHikariPoolMXBean().softEvictConnections();
            pool.getConnection().close();
        }
        assertFalse(log.getAll().contains(SECRET));
    }

    @Test
    void aStoredPasswordReachesThePoolOnceTheDatabaseAcceptsIt(CapturedOutput log) throws Exception {
        try (var admin = DriverManager.getConnection("jdbc:h2:mem:stored", "shop", SECRET + "-2");
                var statement = admin.createStatement();
                var app = startShop("stored")) {
            var pool = app.getBean(HikariDataSource.class);
            q.put("/stored/spring/datasource/password", seal(SECRET + "-2", "own"));
            await(SECRET + "-2", pool::getPassword);

            q.put("/stored/spring/datasource/password", seal(SECRET + "-3", "own"));
            await(true, () -> log.getAll().contains("the pool keeps its credentials"));
            assertEquals(SECRET + "-2", pool.getPassword());
            // The record still has the first password, and the pool the second.
            assertActuatorShowsNoSecret(app);

            statement.execute("SET PASSWORD '" + SECRET + "-3'");
            await(SECRET + "-3", pool::getPassword);
        }
        assertFalse(log.getAll().contains(SECRET));
    }

    @Test
    void aLazyPoolDoesNotKeepThePasswordOfARefusedCandidate() throws Exception {
        var admin = DriverManager.getConnection("jdbc:h2:mem:lazy", "shop", SECRET + "-1");
        q.put("/lazy/spring/datasource/password", seal(SECRET + "-1", "own"));
        try (admin;
                var app =
                        run(LazyPool.class, "spring.config.import=quorate:/lazy", identity, "quorate.reader=canary")) {
            await(true, () -> readers("/lazy").contains("canary"));
            assertFalse(app.getBeanFactory().containsSingleton("dataSource"));
            String wrong = "spring: {datasource: {password: '" + seal(SECRET + "-2", "own") + "'}}";
            outputOf(rollOutYaml("/lazy", wrong, "0s"), WENT_BACK);
            assertEquals(SECRET + "-1", app.getBean(HikariDataSource.class).getPassword());
        }
    }

    /** The application imports the path of this name, and uses the database of this name. */
    private ConfigurableApplicationContext startShop(String name) throws Exception {
        String path = "/" + name;
        q.put(path + "/spring/datasource/url", "jdbc:h2:mem:" + name);
        q.put(path + "/spring/datasource/password", seal(SECRET + "-1", "own"));
        q.put(path + "/unread", seal(SECRET, "other"));
        q.put(path + "/vault/word", "visible-word");
        q.put(path + "/vault/items/0", "with-${spring.datasource.password}");
        var app = runWithActuator(Shop.class, path, "spring.datasource.username=shop");
        await(true, () -> readers(path).contains("canary"));
        return app;
    }

    private ConfigurableApplicationContext runWithActuator(Class<?> application, String path, String property) {
        return run(
                application,
                "spring.config.import=quorate:" + path,
                identity,
                "quorate.reader=canary",
                property,
                "spring.main.web-application-type=servlet",
                "server.address=127.0.0.1",
                "server.port=0",
                "management.endpoints.web.exposure.include=env,configprops",
                "management.endpoint.env.show-values=always",
                "management.endpoint.configprops.show-values=always");
    }

    private static String actuator(ConfigurableApplicationContext app, String endpoint) {
        String port = app.getEnvironment().getProperty("local.server.port");
        return RestClient.create()
                .get()
                .uri("http://127.0.0.1:" + port + "/actuator/" + endpoint)
                .retrieve()
                .body(String.class);
    }

    private static void assertActuatorShowsNoSecret(ConfigurableApplicationContext app) {
        for (String endpoint : List.of("env", "configprops/vault", "configprops/spring.datasource")) {
            String shown = actuator(app, endpoint);
            assertTrue(shown.contains("visible-word") || shown.contains("jdbc:h2:mem:"), endpoint);
            assertFalse(shown.contains(SECRET), endpoint);
        }
    }
}
