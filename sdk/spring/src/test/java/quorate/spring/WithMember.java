package quorate.spring;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.nio.charset.StandardCharsets;
import java.time.Duration;
import java.util.List;
import java.util.function.Supplier;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.BeforeAll;
import org.springframework.boot.builder.SpringApplicationBuilder;
import org.springframework.context.ConfigurableApplicationContext;
import org.springframework.core.env.StandardEnvironment;
import quorate.Quorate;
import quorate.TestMember;

/** Starts real applications against one real member. */
abstract class WithMember {
    /** Only a hang exceeds this. */
    private static final Duration PATIENCE = Duration.ofMinutes(2);

    static TestMember member;
    static Quorate q;

    @BeforeAll
    static void startMember() {
        member = TestMember.start();
        q = member.connect();
    }

    @AfterAll
    static void stopMember() {
        q.close();
        member.close();
    }

    /** Ignores the variables of the developer. A later property wins over an earlier one. */
    static ConfigurableApplicationContext run(Class<?> application, String... properties) {
        var environment = new StandardEnvironment();
        environment.getPropertySources().remove(StandardEnvironment.SYSTEM_ENVIRONMENT_PROPERTY_SOURCE_NAME);
        return new SpringApplicationBuilder(application)
                .environment(environment)
                .properties(
                        "quorate.endpoints=" + member.endpoint(),
                        "quorate.timeout=1m",
                        "spring.main.web-application-type=none",
                        "spring.main.banner-mode=off",
                        "spring.autoconfigure.exclude=org.springframework.boot.autoconfigure.integration.IntegrationAutoConfiguration",
                        "logging.level.root=warn")
                .properties(properties)
                .run();
    }

    static String command(TestMember target, String words) throws Exception {
        var builder =
                new ProcessBuilder(System.getenv("QUORATE_BIN"), "--endpoints", target.endpoint(), "--timeout", "1m");
        builder.command().addAll(List.of(words.split(" ")));
        builder.environment().clear();
        Process process = builder.start();
        try (var input = process.outputWriter()) {
            if (words.startsWith("user add")) {
                input.write("a password for the test");
            }
        }
        String output = new String(process.getInputStream().readAllBytes(), StandardCharsets.UTF_8);
        String errors = new String(process.getErrorStream().readAllBytes(), StandardCharsets.UTF_8);
        assertEquals(0, process.waitFor(), errors);
        return output.strip();
    }

    static void await(Object expected, Supplier<?> actual) throws InterruptedException {
        long start = System.nanoTime();
        for (int tries = 1; !expected.equals(actual.get()); tries++) {
            assertTrue(System.nanoTime() - start < PATIENCE.toNanos(), () -> actual.get() + " is not " + expected);
            Thread.sleep(Math.min(tries, 20));
        }
    }
}
