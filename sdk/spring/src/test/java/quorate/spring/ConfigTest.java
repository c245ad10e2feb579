package quorate.spring;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import com.ulisesbocchio.jasyptspringboot.annotation.EnableEncryptableProperties;
import jakarta.validation.constraints.Min;
import java.io.PrintWriter;
import java.io.StringWriter;
import java.net.URL;
import java.nio.file.Path;
import java.time.Duration;
import java.util.List;
import java.util.Set;
import java.util.UUID;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.function.Function;
import java.util.function.IntSupplier;
import org.jasypt.encryption.pbe.StandardPBEStringEncryptor;
import org.jasypt.iv.RandomIvGenerator;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.extension.ExtendWith;
import org.junit.jupiter.api.io.TempDir;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.CsvSource;
import org.springframework.beans.factory.annotation.Value;
import org.springframework.boot.autoconfigure.ImportAutoConfiguration;
import org.springframework.boot.autoconfigure.context.PropertyPlaceholderAutoConfiguration;
import org.springframework.boot.context.properties.ConfigurationProperties;
import org.springframework.boot.context.properties.EnableConfigurationProperties;
import org.springframework.boot.context.properties.bind.DefaultValue;
import org.springframework.boot.context.properties.source.ConfigurationPropertyCaching;
import org.springframework.boot.test.system.CapturedOutput;
import org.springframework.boot.test.system.OutputCaptureExtension;
import org.springframework.cloud.autoconfigure.ConfigurationPropertiesRebinderAutoConfiguration;
import org.springframework.cloud.autoconfigure.RefreshAutoConfiguration;
import org.springframework.cloud.context.environment.EnvironmentChangeEvent;
import org.springframework.cloud.context.refresh.ContextRefresher;
import org.springframework.context.ApplicationContext;
import org.springframework.context.ConfigurableApplicationContext;
import org.springframework.context.annotation.Bean;
import org.springframework.context.annotation.Configuration;
import org.springframework.context.annotation.Import;
import org.springframework.context.event.EventListener;
import org.springframework.core.io.Resource;
import org.springframework.test.util.ReflectionTestUtils;
import org.springframework.validation.annotation.Validated;
import quorate.Delete;
import quorate.Put;
import quorate.TestMember;
import quorate.Txn;

class ConfigTest extends WithMember {
    @ConfigurationProperties("pool")
    @Validated
    record Pool(
            @DefaultValue("none") String name,
            @DefaultValue("1") @Min(1) int size,
            List<String> hosts) {}

    @ConfigurationProperties("pool")
    static class MutablePool {
        volatile int size;

        public void setSize(int size) {
            this.size = size;
        }
    }

    @Configuration(proxyBeanMethods = false)
    @ImportAutoConfiguration({
        QuorateAutoConfiguration.class,
        PropertyPlaceholderAutoConfiguration.class,
        RefreshAutoConfiguration.class,
        ConfigurationPropertiesRebinderAutoConfiguration.class
    })
    @EnableConfigurationProperties({Pool.class, MutablePool.class})
    static class App {
        final List<Set<String>> changes = new CopyOnWriteArrayList<>();

        @Bean
        @org.springframework.cloud.context.config.annotation.RefreshScope
        IntSupplier limit(@Value("${limit:0}") int limit) {
            return () -> limit;
        }

        @EventListener
        void changed(EnvironmentChangeEvent event) {
            changes.add(event.getKeys());
        }
    }

    @TempDir
    Path copies;

    static Pool pool(ApplicationContext app) {
        return app.getBean(LiveProperties.class).get(Pool.class);
    }

    /** The type of the health differs between Spring Boot 3 and 4. */
    static String health(ApplicationContext app) {
        Object health = ReflectionTestUtils.invokeMethod(app.getBean("quorateHealthIndicator"), "health");
        return health.toString();
    }

    static String state(ApplicationContext app, String path) {
        return app.getBean(LiveProperties.class).states().get(path);
    }

    @Test
    void aChangeReachesEachKindOfBean() throws Exception {
        q.put("/config/shop", "pool: {name: document, size: 2}");
        q.put("/config/shop/pool/name", "\uFEFF012345");
        q.put("/config/shop/pool/hosts/0", "a");
        try (var app = run(App.class, "spring.application.name=shop", "spring.config.import=quorate:")) {
            assertEquals(new Pool("012345", 2, List.of("a")), app.getBean(Pool.class));
            assertEquals(2, pool(app).size());
            assertEquals(0, app.getBean(IntSupplier.class).getAsInt());

            q.txn(Txn.when().then(Put.of("/config/shop/pool/size", " 3\n"), Put.of("/config/shop/limit", "7")));
            await(7, app.getBean(IntSupplier.class)::getAsInt);
            assertEquals(3, pool(app).size());
            assertEquals(3, app.getBean(MutablePool.class).size);
            assertEquals(List.of(Set.of("limit", "pool.size")), app.getBean(App.class).changes);

            q.delete(Delete.subtree("/config/shop"));
            await(new Pool("none", 1, null), () -> pool(app));
        }
    }

    @Test
    void locksAndJobsAreNoProperties() throws Exception {
        q.put("/own/pool/size", "2");
        q.job("/own/nightly").once(1, (guard, slot) -> {});
        var ttl = Duration.ofMinutes(5);
        try (var before = q.lock("/own/pool/hosts").ttl(ttl).acquire();
                var app = run(App.class, "spring.config.import=quorate:/own", "quorate.cache-dir=" + copies);
                var after = q.lock("/own/migrate").ttl(ttl).acquire()) {
            assertEquals(new Pool("none", 2, null), app.getBean(Pool.class));
            assertFalse(app.getEnvironment().containsProperty("nightly.slot"));
            after.put("/own/pool/size", "3");
            await(List.of(Set.of("pool.size")), () -> app.getBean(App.class).changes);
            before.check();
        }
    }

    @Test
    void anImportedListHasItsItems() {
        q.put("/lists/pool/name", "[0-9]");
        q.put("/lists/pool/size", "4");
        q.put("/lists/pool/hosts", "[\"a,b\",1.10]");
        q.put("/lists/routes", "[{\"to\":\"x\"}]");
        q.put("/lists/none", "[]");
        q.put("/lists/note", "[1] first");
        try (var app = run(App.class, "spring.config.import=quorate:/lists")) {
            assertEquals(new Pool("[0-9]", 4, List.of("a,b", "1.10")), pool(app));
            assertEquals("x", app.getEnvironment().getProperty("routes[0].to"));
            assertEquals("", app.getEnvironment().getProperty("none"));
            assertEquals("[1] first", app.getEnvironment().getProperty("note"));
        }
    }

    @Test
    void jsonKeepsItsSpellingAndDirectoriesHideNothing() throws Exception {
        q.put("/json", "{\n\t\"pool\": {\"name\":1.10, \"size\":\"4\"},\n\t\"url\": \"a\\/b\\\\/\"\n}");
        List.of("/", "/pool", "/pool/size/", "/pool/hosts").forEach(key -> q.put("/json" + key, ""));
        q.put("/json/pool/hosts/0", "a");
        try (var app = run(App.class, "spring.config.import=quorate:/json")) {
            assertEquals(new Pool("1.10", 4, List.of("a")), pool(app));
            assertEquals("a/b\\/", app.getEnvironment().getProperty("url"));
            q.put("/json", "{\"pool\": {\"size\": 2.7}}");
            await("invalid", () -> state(app, "/json"));
        }
    }

    @ParameterizedTest
    @CsvSource({"/pool/size,many", "/pool/size,0", "/limit,many", "/logging/level/shop,loud", "'',a: [", "'',text"})
    void anInvalidChangeKeepsTheLastValidValueAlsoAcrossARestart(String key, String value) throws Exception {
        String path = "/" + UUID.randomUUID();
        String[] properties = {"spring.config.import=quorate:" + path + ",quorate:/other", "quorate.cache-dir=" + copies
        };
        try (var app = run(App.class, properties)) {
            q.put(path + "/pool/name", "valid");
            await("valid", () -> pool(app).name());
            q.txn(Txn.when().then(Put.of(path + "/pool/name", "later"), Put.of(path + key, value)));
            await("invalid", () -> state(app, path));
            assertEquals("valid", app.getEnvironment().getProperty("pool.name"));
        }
        try (var app = run(App.class, properties)) {
            assertEquals("valid", app.getBean(Pool.class).name());
            await("invalid", () -> state(app, path));
            q.delete(path + key);
            await("later", () -> pool(app).name());
        }
    }

    @ParameterizedTest
    @CsvSource({"/limit,${limit:0} is missing or no valid int", "/pool/size,the property pool.size is no valid int"})
    @ExtendWith(OutputCaptureExtension.class)
    void lazyBeansAreCheckedAndTheWarningHasTheCause(String key, String cause, CapturedOutput log) throws Exception {
        String path = "/" + UUID.randomUUID();
        String[] properties = {
            "spring.config.import=quorate:" + path,
            "quorate.cache-dir=" + copies,
            "spring.main.lazy-initialization=true"
        };
        q.put(path, "{limit: 2, pool.size: 2}");
        try (var app = run(App.class, properties)) {
            q.put(path + key, "s3cret");
            await("invalid", () -> state(app, path));
            await(true, () -> log.getAll().contains(path + " is refused: " + cause));
            assertFalse(log.getAll().contains("s3cret"));
        }
        try (var app = run(App.class, properties)) {
            assertEquals(2, app.getBean(IntSupplier.class).getAsInt());
            assertEquals(2, app.getBean(MutablePool.class).size);
            q.txn(Txn.when().then(Put.of(path + "/limit", "3"), Put.of(path + "/pool/size", "3")));
            await(3, app.getBean(IntSupplier.class)::getAsInt);
            assertEquals(3, app.getBean(MutablePool.class).size);
        }
    }

    @Test
    void aLazyBeanMayLackAPropertyButNotLoseIt() throws Exception {
        try (var app = run(
                NeedsPassword.class, "spring.config.import=quorate:/lazy", "spring.main.lazy-initialization=true")) {
            q.put("/lazy/password", "kept");
            await("kept", () -> app.getEnvironment().getProperty("password"));
            q.delete("/lazy/password");
            await("invalid", () -> state(app, "/lazy"));
            assertEquals("kept", app.getBean(NeedsPassword.class).password);
        }
    }

    @Test
    void aManualRefreshLetsNoInvalidValueIn() throws Exception {
        q.put("/manual.properties", "size=4");
        try (var app = run(App.class, "spring.config.import=quorate:/manual.properties?prefix=pool")) {
            q.put("/manual.properties", "size=many");
            await("invalid", () -> state(app, "/manual.properties"));
            app.getBean(ContextRefresher.class).refresh();
            assertEquals(4, pool(app).size());
        }
    }

    @Test
    void anInvalidStartWithoutACopyNamesThePropertyButNotItsValue() {
        q.put("/wrong/pool/size", "s3cret");
        var error = assertThrows(
                RuntimeException.class,
                () -> run(App.class, "spring.config.import=optional:quorate:/wrong", "logging.level.root=off"));
        var trace = new StringWriter();
        error.printStackTrace(new PrintWriter(trace));
        assertTrue(trace.toString().contains("pool.size"), trace::toString);
        assertFalse(trace.toString().contains("s3cret"), trace::toString);
    }

    @Test
    void anApplicationStartsDuringAnOutageFromItsCopyAndStaysHealthy() throws Exception {
        q.put("/copied/pool/size", "5");
        q.put("/late/pool/name", "late");
        try (var link = new Link(member)) {
            String endpoints = "quorate.endpoints=" + link.endpoint();
            String folder = "quorate.cache-dir=" + copies;
            run(App.class, endpoints, folder, "spring.config.import=quorate:/copied")
                    .close();
            link.cut();
            q.put("/copied/pool/size", "6");
            try (var app = run(
                    App.class,
                    endpoints,
                    folder,
                    "quorate.timeout=500ms",
                    "spring.config.import=quorate:/copied,optional:quorate:/late")) {
                assertEquals(new Pool("none", 5, null), pool(app));
                assertEquals("UNKNOWN {cluster=interrupted, imports={/late=missing, /copied=stale}}", health(app));

                link.mend();
                await(new Pool("late", 6, null), () -> pool(app));
                await(true, () -> health(app).startsWith("UP"));
            }
        }
    }

    @Test
    void withoutACopyOnlyAnOptionalImportStartsDuringAnOutage() throws Exception {
        try (var link = new Link(member)) {
            link.cut();
            Function<String, ConfigurableApplicationContext> start = location -> run(
                    App.class,
                    "quorate.endpoints=" + link.endpoint(),
                    "quorate.timeout=100ms",
                    "spring.config.import=" + location);
            start.apply("optional:quorate:/a").close();
            var error = assertThrows(IllegalStateException.class, () -> start.apply("quorate:/a"));
            assertTrue(error.getMessage().startsWith("cannot import quorate:/a: "), error::getMessage);
        }
    }

    @ConfigurationProperties("files")
    record Locations(URL url, Resource resource) {}

    @Import(App.class)
    @EnableConfigurationProperties(Locations.class)
    static class Injected {
        @Value("${files.url}")
        URL url;

        @Value("${files.resource}")
        Resource resource;

        @Value("${ratio:1}")
        double ratio;

        @Value("${bound:Infinity}")
        double bound;
    }

    @Test
    void theCheckAcceptsTheClassPathAndRefusesWrongNumbers() throws Exception {
        // Another test's Tomcat may have taught URL "classpath:". A bare name always needs the same property editor.
        q.put("/injected/files/url", "META-INF/spring.factories");
        q.put("/injected/files/resource", "classpath:META-INF/spring.factories");
        try (var app = run(Injected.class, "spring.config.import=quorate:/injected")) {
            assertTrue(app.getBean(Injected.class).resource.exists());
            q.put("/injected/files/url", "classpath:quorate/Quorate.class");
            await(
                    true,
                    () -> app.getBean(LiveProperties.class)
                            .get(Locations.class)
                            .url()
                            .getPath()
                            .endsWith("Quorate.class"));
            for (String change : List.of("ratio=NaN", "ratio=", "limit=", "pool/size=", "files/url=absent")) {
                String[] parts = change.split("=", 2);
                await("current", () -> state(app, "/injected"));
                q.put("/injected/" + parts[0], parts[1]);
                await("invalid", () -> state(app, "/injected"));
                q.delete("/injected/" + parts[0]);
            }
        }
    }

    @Import(App.class)
    static class NeedsPassword {
        @Value("${password}")
        String password;
    }

    @Test
    void theValuesOfAnotherClusterAreNeverUsedInSilence() throws Exception {
        q.put("/config/moved/password", "first");
        try (var link = new Link(member);
                var other = TestMember.start();
                var otherClient = other.connect()) {
            String[] properties = {
                "quorate.endpoints=" + link.endpoint(),
                "quorate.cache-dir=" + copies,
                "spring.application.name=moved",
                "spring.config.import=quorate:",
                "logging.level.root=off"
            };
            try (var app = run(NeedsPassword.class, properties)) {
                link.cut();
                link.leadTo(other);
                link.mend();
                await("other-cluster", () -> state(app, "/config/moved"));
                await(true, () -> health(app).startsWith("UNKNOWN {cluster=connected"));
                app.getBean(ContextRefresher.class).refresh();
                assertEquals("first", app.getEnvironment().getProperty("password"));

                var error = assertThrows(RuntimeException.class, () -> run(NeedsPassword.class, properties));
                assertTrue(error.getMessage().contains("invalid configuration at /config/moved "), error::getMessage);

                otherClient.put("/config/moved/password", "second");
                await("second", () -> app.getEnvironment().getProperty("password"));
                await(true, () -> health(app).startsWith("UP"));
            }
        }
    }

    @Import(App.class)
    @EnableEncryptableProperties
    static class Encrypted {}

    @Test
    void jasyptDecryptsEachChangeAlsoForTheCheck() throws Exception {
        var cipher = new StandardPBEStringEncryptor();
        cipher.setPassword("test");
        cipher.setAlgorithm("PBEWITHHMACSHA512ANDAES_256");
        cipher.setIvGenerator(new RandomIvGenerator());
        Function<String, String> encrypted = text -> "ENC(" + cipher.encrypt(text) + ")";
        q.put("/wrapped/pool/size", encrypted.apply("2"));
        q.put("/wrapped/pool/name", "${pool.size}");
        try (var app =
                run(Encrypted.class, "spring.config.import=quorate:/wrapped", "jasypt.encryptor.password=test")) {
            assertEquals(new Pool("2", 2, null), app.getBean(Pool.class));
            app.getBean(ContextRefresher.class).refresh();
            q.txn(Txn.when()
                    .then(
                            Put.of("/wrapped/pool/size", encrypted.apply("3")),
                            Put.of("/wrapped/limit", encrypted.apply("7"))));
            await(7, app.getBean(IntSupplier.class)::getAsInt);
            await(3, () -> app.getBean(MutablePool.class).size);
            await(new Pool("3", 3, null), () -> pool(app));

            q.put("/wrapped/limit", "ENC(damaged)");
            await("invalid", () -> state(app, "/wrapped"));
            assertEquals("7", app.getEnvironment().getProperty("limit"));
        }
    }

    @Test
    void aNewKeyArrivesAlthoughSpringCachesTheNames() throws Exception {
        try (var app = run(App.class, "spring.config.import=quorate:/cached")) {
            // Two overlapping bindings leave the caches in this state.
            Object binding = app.getBean("org.springframework.boot.context.internalConfigurationPropertiesBinder");
            Object binder = ReflectionTestUtils.getField(binding, "binder");
            ((ConfigurationPropertyCaching) ReflectionTestUtils.getField(binder, "configurationPropertyCaching"))
                    .enable();
            ConfigurationPropertyCaching.get(app.getEnvironment()).enable();
            q.put("/cached/POOL/SIZE", "3");
            await(3, () -> app.getBean(MutablePool.class).size);
            assertEquals("3", app.getEnvironment().getProperty("pool.size"));
        }
    }

    @Test
    void aDisabledStarterImportsNothing() {
        q.put("/disabled/pool/size", "9");
        try (var app = run(App.class, "quorate.enabled=false", "spring.config.import=quorate:/disabled")) {
            assertEquals(1, app.getBean(Pool.class).size());
            assertFalse(app.containsBean("quorate"));
        }
    }

    @Test
    void aMalformedImportIsRefused() {
        for (String location : List.of("localhost:2379", "//localhost/config", "/config?profile=a")) {
            assertThrows(IllegalArgumentException.class, () -> new ConfigImport(location, true, false));
        }
    }
}
