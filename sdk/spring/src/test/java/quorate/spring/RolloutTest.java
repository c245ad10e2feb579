package quorate.spring;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.io.IOException;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;
import java.util.function.Supplier;
import org.apache.commons.logging.Log;
import org.apache.commons.logging.LogFactory;
import org.junit.jupiter.api.Test;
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
class RolloutTest extends WithRollouts {
    private static final String SECRET = "s3cret";

    @ConfigurationProperties("trial")
    static class Trial implements InitializingBean {
        volatile String fails;
        volatile int size = 3;
        final Map<String, String> extra = new ConcurrentHashMap<>();

        public void setSize(int size) {
            this.size = size;
        }

        public Map<String, String> getExtra() {
            return extra;
        }

        public void setFails(String fails) {
            this.fails = fails;
        }

        @Override
        public void afterPropertiesSet() {
            Assert.state(!"rebinding".equals(fails), SECRET);
        }
    }

    @ConfigurationProperties("fixed")
    record Fixed(String name) {}

    @Configuration(proxyBeanMethods = false)
    @Import(ConfigTest.App.class)
    @EnableConfigurationProperties({Trial.class, Fixed.class})
    static class App {
        @Bean
        String once(@Value("${once:a}") String once, @Value("${own:a}") String own, Fixed fixed) {
            return once + own + fixed;
        }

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
    void aSlowListenerAlsoTriesARepeatedCandidate() throws Exception {
        try (var app = start("/again")) {
            var properties = app.getBean(LiveProperties.class);
            var gate = new CompletableFuture<Void>();
            app.addApplicationListener(event -> {
                if (event instanceof EnvironmentChangeEvent) {
                    properties.refuse("never");
                    gate.join();
                }
            });
            try {
                outputOf(rollOut("/again", "twice", "0s"), WENT_BACK);
                Process second = rollOut("/again", "twice", "0s");
                await(true, properties::hasCandidate);
                gate.complete(null);
                outputOf(second, WENT_BACK);
            } finally {
                gate.complete(null);
            }
        }
    }

    @Test
    void aCandidateThatNeedsARestartIsRefused() throws Exception {
        q.put("/restart/spring/mail/host", "${mail-host:a}");
        try (var app = start("/restart")) {
            var cases = Map.of("mail-host", "spring.mail.host", "once", "@Value ${once:a}", "fixed.name", "fixed.name");
            for (var each : cases.entrySet()) {
                String output = outputOf(rollOutYaml("/restart", each.getKey() + ": b", "0s"), WENT_BACK);
                assertTrue(output.contains("only a restart applies " + each.getValue() + ","), output);
            }
            assertEquals(List.of(), app.getBean(ConfigTest.App.class).changes);
            outputOf(rollOutYaml("/restart", "own: b", "0s"), 0);
        }
    }

    @Test
    void goingBackUndoesThePropertiesThatOnlyTheCandidateHad() throws Exception {
        try (var app = start("/undone")) {
            Trial trial = app.getBean(Trial.class);
            Log log = LogFactory.getLog("undone");
            Supplier<?> effects = () -> List.of(trial.size, Map.copyOf(trial.extra), log.isDebugEnabled());
            String yaml = "{trial: {size: 9, extra: {a: b}}, logging: {level: {undone: debug}}}";
            Process rollout = rollOutYaml("/undone", yaml, "2m");
            await(List.of(9, Map.of("a", "b"), true), effects);
            app.getBean(LiveProperties.class).refuse("no");
            outputOf(rollout, WENT_BACK);
            await(List.of(3, Map.of(), false), effects);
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
                "quorate.config.live=own",
                "quorate.program=" + program,
                "logging.level.root=off");
        await(true, () -> readers(path).contains("canary"));
        return app;
    }

    private Process rollOut(String path, String fails, String wait) throws IOException {
        return rollOutYaml(path, "trial: {fails: " + fails + "}", wait);
    }
}
