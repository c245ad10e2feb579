package quorate;

import java.time.Duration;
import java.util.List;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.function.Supplier;
import java.util.logging.Level;
import java.util.logging.Logger;
import java.util.logging.SimpleFormatter;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Timeout;

/** Gives each class of tests a member, and each test a client. The timeout only ends a test that hangs. */
@Timeout(value = 120, threadMode = Timeout.ThreadMode.SEPARATE_THREAD)
abstract class WithMember {
    /** No lease expires during a test, however slow the machine is. */
    static final Duration LONG = Duration.ofMinutes(10);

    static TestMember member;
    Quorate q;

    private final Logger logger = Logger.getLogger("quorate");
    private final List<String> warnings = new CopyOnWriteArrayList<>();

    /** The library's warnings of this test, with their stack traces. */
    final List<String> warningTraces = new CopyOnWriteArrayList<>();

    /** The library's errors of this test, with their stack traces. */
    final List<String> errors = new CopyOnWriteArrayList<>();

    /** Counts the library's warnings of this test that contain the text. */
    long warnings(String text) {
        return warnings.stream().filter(line -> line.contains(text)).count();
    }

    Registration register(Instance instance) {
        return q.registration(instance).ttl(LONG).drain(Duration.ZERO).register();
    }

    /** Waits for a state that has no signal. The timeout of the test ends a wait in vain. */
    static void await(Object expected, Supplier<?> actual) throws InterruptedException {
        while (!expected.equals(actual.get())) {
            Thread.sleep(5);
        }
    }

    @BeforeAll
    static void startMember() {
        member = TestMember.start();
    }

    @AfterAll
    static void stopMember() {
        member.close();
    }

    @BeforeEach
    void connect() {
        Secrecy.hasOpened = false;
        logger.setFilter(line -> {
            if (line.getLevel().equals(Level.WARNING)) {
                warnings.add(line.getMessage());
                warningTraces.add(new SimpleFormatter().format(line));
            } else if (line.getLevel().equals(Level.SEVERE)) {
                errors.add(new SimpleFormatter().format(line));
            }
            return true;
        });
        q = member.builder().shutdownWait(Duration.ZERO).connect();
    }

    @AfterEach
    void disconnect() {
        q.close();
    }
}
