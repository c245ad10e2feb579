package quorate.spring;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static quorate.spring.ConfigTest.health;
import static quorate.spring.ConfigTest.pool;
import static quorate.spring.ConfigTest.state;

import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.Path;
import java.nio.file.StandardOpenOption;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.function.Function;
import java.util.function.IntSupplier;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;
import org.springframework.boot.actuate.endpoint.Show;
import org.springframework.boot.actuate.env.EnvironmentEndpoint;
import org.springframework.cloud.context.refresh.ContextRefresher;
import org.springframework.cloud.context.scope.refresh.RefreshScopeRefreshedEvent;
import org.springframework.cloud.endpoint.RefreshEndpoint;
import org.springframework.cloud.endpoint.event.RefreshEvent;
import org.springframework.context.ConfigurableApplicationContext;
import quorate.Delete;
import quorate.TestMember;
import quorate.spring.ConfigTest.App;
import quorate.spring.ConfigTest.Pool;

/** The paths, events and endpoints that users of Spring Cloud Consul Config expect. */
class SharedConfigTest extends WithMember {
    private static final String PASSWORD = "only-for-this-test";

    @Test
    void eachPathHasItsPrecedenceAndItsOrigin() throws Exception {
        List<String> names =
                List.of("shop,eu", "shop,prod", "shop", "application,eu", "application,prod", "application");
        names.forEach(name -> q.put("/config/" + name + "/pool/name", name));
        q.put("/config/shop,dev/pool/size", "9");
        q.put(
                "/config/shop",
                "logging.level.shop: ${level}\n---\nspring.config.activate.on-profile: dev\npool.size: 8");
        q.put("/config/application/level", "warn");
        try (var app = run(
                App.class,
                "spring.application.name=shop",
                "spring.profiles.active=prod,eu",
                "spring.config.import=quorate:")) {
            var refreshes = new AtomicInteger();
            app.addApplicationListener(
                    event -> refreshes.addAndGet(event instanceof RefreshScopeRefreshedEvent ? 1 : 0));
            var endpoint = new EnvironmentEndpoint(app.getEnvironment(), List.of(), Show.ALWAYS);
            for (String name : names) {
                assertEquals(new Pool(name, 1, null), pool(app));
                String key = "/config/" + name + "/pool/name";
                var shown = endpoint.environmentEntry("pool.name").getPropertySources().stream()
                        .filter(source -> source.getProperty() != null)
                        .findFirst()
                        .orElseThrow();
                assertEquals("Quorate key " + key, shown.getProperty().getOrigin());
                q.delete(key);
                await(names.indexOf(name) + 1, refreshes::get);
            }
        }
    }

    @Test
    void onlyTheOwnProfilePathWinsOverTheFileOfAProfile(@TempDir Path files) throws Exception {
        // Rank N sets the properties 0 to N, so it must win for property N.
        List<String> ranks = List.of(
                "shop,prod",
                "application-prod.properties",
                "shop",
                "application,prod",
                "application",
                "application.properties");
        var lines = new StringBuilder();
        for (String name : ranks) {
            lines.append("rank").append(ranks.indexOf(name)).append(": NAME\n");
            String text = lines.toString().replace("NAME", name);
            if (name.endsWith(".properties")) {
                Files.writeString(files.resolve(name), text);
            } else {
                q.put("/ranks/" + name, text);
            }
        }
        Files.writeString(
                files.resolve("application.properties"), "spring.config.import=quorate:", StandardOpenOption.APPEND);
        try (var app = run(
                App.class,
                "spring.application.name=shop",
                "spring.profiles.active=prod",
                "quorate.config.directory=/ranks",
                "spring.config.location=" + files.toUri())) {
            Runnable check = () -> ranks.forEach(
                    name -> assertEquals(name, app.getEnvironment().getProperty("rank" + ranks.indexOf(name))));
            check.run();
            app.getBean(ContextRefresher.class).refresh();
            check.run();
        }
    }

    @Test
    void aRefreshHasTheNewestValuesAndChecksInvalidOnesAgain() throws Exception {
        try (var app = run(
                App.class,
                "quorate.config.directory=/team/",
                "quorate.config.shared-name=all",
                "quorate.config.profile-separator=-",
                "spring.config.import=quorate:")) {
            // This holds back the changes of the watch.
            synchronized (app.getBean(LiveProperties.class)) {
                q.put("/team/all-default/limit", "5");
                CompletableFuture.runAsync(new RefreshEndpoint(app.getBean(ContextRefresher.class))::refresh)
                        .join();
                assertEquals(5, app.getBean(IntSupplier.class).getAsInt());
            }
            await(true, () -> app.getBean(App.class).changes.contains(Set.of("limit")));

            q.put("/team/application/pool/size", "${size}");
            await("invalid", () -> state(app, "/team/application"));
            q.put("/team/all/size", "4");
            await("4", () -> app.getEnvironment().getProperty("size"));
            app.publishEvent(new RefreshEvent(this, "", "test"));
            assertEquals(4, pool(app).size());
            q.put("/team/application/pool/size", "6");
            await(6, () -> pool(app).size());
        }
    }

    @Test
    void twoPathsThatChangeAtOnceMustBeValidTogether() throws Exception {
        q.put("/both/a/password", "kept");
        q.put("/both/b/password", "kept");
        try (var app = run(ConfigTest.NeedsPassword.class, "spring.config.import=quorate:/both/a,quorate:/both/b")) {
            var properties = app.getBean(LiveProperties.class);
            // Neither change is installed before the check of the other.
            synchronized (properties) {
                q.delete(Delete.subtree("/both"));
                await(true, () -> properties.states().containsValue("invalid"));
            }
            await(1, app.getBean(App.class).changes::size);
            assertEquals("kept", app.getEnvironment().getProperty("password"));
        }
    }

    @Test
    void aRoleNeedsOnlyTheOwnPathAlsoDuringAnOutage(@TempDir Path copies) throws Exception {
        try (var guarded = TestMember.start();
                var link = new Link(guarded)) {
            for (String command : List.of(
                    "put /config/shop/pool/size 2",
                    "put /config/application/pool/name shared",
                    "user add root",
                    "user add shop",
                    "role add shop",
                    "role grant shop read /config/shop/",
                    "user grant shop shop",
                    "auth enable")) {
                administer(guarded, command);
            }
            Function<String, ConfigurableApplicationContext> start = further -> run(
                    App.class,
                    "quorate.endpoints=" + link.endpoint(),
                    "quorate.user=shop",
                    "quorate.password=" + PASSWORD,
                    "quorate.cache-dir=" + copies,
                    "spring.application.name=shop",
                    "spring.config.import=quorate:",
                    "logging.level.root=off",
                    further);
            assertThrows(
                    IllegalStateException.class,
                    () -> start.apply("spring.config.import=quorate:/config/application,quorate:"));
            try (var app = start.apply("quorate.timeout=1m")) {
                assertEquals(new Pool("none", 2, null), pool(app));
                assertEquals("denied", state(app, "/config/application"));
                await(true, () -> health(app).startsWith("UP"));
                administer(guarded, "--user root role grant shop read /config/application/");
                await("shared", () -> {
                    app.getBean(ContextRefresher.class).refresh();
                    return pool(app).name();
                });
            }
            link.cut();
            try (var app = start.apply("quorate.timeout=100ms")) {
                assertEquals(new Pool("shared", 2, null), pool(app));
                assertEquals("missing", state(app, "/config/shop,default"));
            }
        }
    }

    private static void administer(TestMember cluster, String arguments) throws Exception {
        List<String> command = new ArrayList<>(List.of(System.getenv().getOrDefault("QUORATE_BIN", "quorate")));
        command.addAll(List.of(arguments.split(" ", -1)));
        var builder = new ProcessBuilder(command).redirectErrorStream(true);
        builder.environment().keySet().removeIf(name -> name.startsWith("QUORATE_"));
        builder.environment().putAll(Map.of("QUORATE_ENDPOINTS", cluster.endpoint(), "QUORATE_TIMEOUT", "1m"));
        if (arguments.startsWith("--user")) {
            builder.environment().put("QUORATE_PASSWORD", PASSWORD);
        }
        Process process = builder.start();
        try (var input = process.outputWriter(StandardCharsets.UTF_8)) {
            input.write(arguments.startsWith("user add") ? PASSWORD : "");
        }
        String output = new String(process.getInputStream().readAllBytes(), StandardCharsets.UTF_8);
        assertEquals(0, process.waitFor(), output);
    }
}
