package quorate.spring;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.io.IOException;
import java.io.UncheckedIOException;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.List;
import java.util.function.Supplier;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;
import org.springframework.beans.factory.InitializingBean;
import org.springframework.beans.factory.annotation.Value;
import org.springframework.boot.context.properties.ConfigurationProperties;
import org.springframework.boot.context.properties.EnableConfigurationProperties;
import org.springframework.cloud.context.config.annotation.RefreshScope;
import org.springframework.cloud.context.environment.EnvironmentChangeEvent;
import org.springframework.context.ApplicationContext;
import org.springframework.context.ConfigurableApplicationContext;
import org.springframework.context.annotation.Bean;
import org.springframework.context.annotation.Configuration;
import org.springframework.context.annotation.Import;
import org.springframework.context.event.EventListener;
import org.springframework.util.Assert;

/** Runs {@code quorate rollout} with values that pass the starter's checks. The value names the part that fails with it. */
class RolloutTest extends WithMember {
    private static final int WENT_BACK = 11;
    private static final String SECRET = "s3cret";

    @ConfigurationProperties("trial")
    static class Trial implements InitializingBean {
        volatile String fails;

        public void setFails(String fails) {
            this.fails = fails;
        }

        @Override
        public void afterPropertiesSet() {
            Assert.state(!"rebinding".equals(fails), SECRET);
        }
    }

    @Configuration(proxyBeanMethods = false)
    @Import(ConfigTest.App.class)
    @EnableConfigurationProperties(Trial.class)
    static class App {
        @Bean
        @RefreshScope
        Supplier<String> scoped(@Value("${trial.fails}") String fails) {
            Assert.state(!fails.equals("scope"), SECRET);
            return () -> fails;
        }

        @EventListener
        void changed(EnvironmentChangeEvent event) {
            var context = (ApplicationContext) event.getSource();
            Assert.state(!"listener".equals(context.getEnvironment().getProperty("trial.fails")), SECRET);
        }
    }

    @TempDir
    Path folder;

    @Test
    void aBeanOrAListenerThatFailsRefusesTheCandidate() throws Exception {
        try (var app = start("/failing")) {
            for (String part : List.of("rebinding", "scope", "listener")) {
                String output = outputOf(rollOut("/failing", part, "0s"), WENT_BACK);
                assertTrue(output.contains("a bean or a listener has thrown java.lang.IllegalStateException"), output);
                assertFalse(output.contains(SECRET), output);
                await("nothing", () -> app.getBean(Trial.class).fails);
                await("nothing", app.getBean("scoped", Supplier.class)::get);
            }
            outputOf(rollOut("/failing", "none", "0s"), 0);
            assertEquals("none", app.getBean(Trial.class).fails);
        }
    }

    @Test
    void theApplicationRefusesACandidateLater() throws Exception {
        try (var app = start("/later")) {
            app.getBean(LiveProperties.class).refuse("there is no candidate");
            Process rollout = rollOut("/later", "request", "2m");
            await("request", () -> app.getBean(Trial.class).fails);
            app.getBean(LiveProperties.class).refuse("no pool");
            String output = outputOf(rollout, WENT_BACK);
            assertTrue(output.contains("has refused the candidate: no pool"), output);
            await("nothing", () -> app.getBean(Trial.class).fails);
        }
    }

    @Test
    void theProgramIsTheApplicationUnlessAPropertyNamesIt() throws Exception {
        for (String program : List.of("", "billing")) {
            String path = "/named" + program.length();
            var app = start(path, program);
            try (app) {
                String readers = readers(path);
                assertTrue(readers.contains(program.isEmpty() ? "orders" : program), readers);
            }
        }
    }

    private ConfigurableApplicationContext start(String path) throws InterruptedException {
        return start(path, "");
    }

    private ConfigurableApplicationContext start(String path, String program) throws InterruptedException {
        q.put(path + "/trial/fails", "nothing");
        var app = run(
                App.class,
                "spring.config.import=quorate:" + path,
                "spring.application.name=orders",
                "quorate.reader=canary",
                "quorate.program=" + program,
                "logging.level.quorate=off");
        await(true, () -> readers(path).contains("canary"));
        return app;
    }

    private Process rollOut(String path, String fails, String wait) throws IOException {
        Files.writeString(folder.resolve("next.yaml"), "trial: {fails: " + fails + "}");
        return command("rollout", "next.yaml", "--to", path, "--yes", "--steps=100%", "--answer=2m", "--wait", wait);
    }

    private String readers(String path) {
        try {
            return outputOf(command("readers", path), 0);
        } catch (IOException error) {
            throw new UncheckedIOException(error);
        }
    }

    private Process command(String... arguments) throws IOException {
        var builder = new ProcessBuilder(System.getenv().getOrDefault("QUORATE_BIN", "quorate"));
        builder.command().addAll(List.of(arguments));
        builder.environment().clear();
        builder.environment().put("QUORATE_ENDPOINTS", member.endpoint());
        builder.environment().put("QUORATE_TIMEOUT", "1m");
        return builder.directory(folder.toFile()).redirectErrorStream(true).start();
    }

    private static String outputOf(Process command, int exitCode) throws IOException {
        String output = new String(command.getInputStream().readAllBytes(), StandardCharsets.UTF_8);
        assertEquals(exitCode, command.onExit().join().exitValue(), output);
        return output;
    }
}
