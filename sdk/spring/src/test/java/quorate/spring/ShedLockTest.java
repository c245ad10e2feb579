package quorate.spring;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Optional;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.function.Supplier;
import net.javacrumbs.shedlock.core.ClockProvider;
import net.javacrumbs.shedlock.core.LockAssert;
import net.javacrumbs.shedlock.core.LockConfiguration;
import net.javacrumbs.shedlock.core.SimpleLock;
import net.javacrumbs.shedlock.spring.annotation.EnableSchedulerLock;
import net.javacrumbs.shedlock.spring.annotation.SchedulerLock;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.extension.ExtendWith;
import org.springframework.boot.autoconfigure.ImportAutoConfiguration;
import org.springframework.boot.test.system.CapturedOutput;
import org.springframework.boot.test.system.OutputCaptureExtension;
import org.springframework.context.annotation.Configuration;
import org.springframework.context.annotation.Import;

class ShedLockTest extends WithMember {
    private static final Duration LONG = Duration.ofHours(1);
    private static final Duration SHORT = Duration.ofMillis(300);

    static class Report {
        @SchedulerLock(name = "report", lockAtLeastFor = "1h")
        public void write(AtomicInteger runs) {
            LockAssert.assertLocked();
            runs.incrementAndGet();
        }
    }

    @Configuration(proxyBeanMethods = false)
    @ImportAutoConfiguration(QuorateAutoConfiguration.class)
    @EnableSchedulerLock(defaultLockAtMostFor = "2h")
    @Import(Report.class)
    static class App {}

    private static LockConfiguration times(String name, Duration atMost, Duration atLeast) {
        return new LockConfiguration(ClockProvider.now(), name, atMost, atLeast);
    }

    private static Optional<SimpleLock> lock(String name, Duration atMost, Duration atLeast) {
        return new QuorateLockProvider(q, "/shedlock").lock(times(name, atMost, atLeast));
    }

    private static boolean takes(String name) {
        return lock(name, LONG, Duration.ZERO).isPresent();
    }

    @Test
    void lockAtLeastForOutlivesTheApplication() {
        var runs = new AtomicInteger();
        for (int start = 0; start < 2; start++) {
            try (var app = run(App.class)) {
                app.getBean(Report.class).write(runs);
            }
        }
        assertEquals(1, runs.get());
    }

    @Test
    void anUnlockFreesTheLockAlsoAfterAnInterrupt() {
        SimpleLock held = lock("plain", LONG, Duration.ZERO).orElseThrow();
        assertFalse(takes("plain"));
        Thread.currentThread().interrupt();
        held.unlock();
        assertTrue(Thread.interrupted());
        assertTrue(takes("plain"));
    }

    @Test
    void aFreezeLetsTheLockPassOnUnderAnOldNameAndANewOne() throws Exception {
        var provider = new QuorateLockProvider(q, "/frozen");
        SimpleLock held = provider.lock(times("old", LONG, Duration.ZERO)).orElseThrow();
        command(member, "rule freeze /frozen --yes");
        held.unlock();
        for (String name : List.of("old", "new")) {
            provider.lock(times(name, LONG, SHORT))
                    .orElseThrow()
                    .extend(LONG, SHORT)
                    .orElseThrow()
                    .unlock();
            await(true, () -> provider.lock(times(name, LONG, Duration.ZERO)).isPresent());
        }
    }

    @Test
    void bothTimesEndAndALateHolderLeavesItsSuccessorAlone() throws Exception {
        lock("least", LONG, SHORT).orElseThrow().unlock();
        SimpleLock late = lock("most", SHORT, Duration.ZERO).orElseThrow();
        SimpleLock changed = lock("extended", LONG, Duration.ZERO)
                .orElseThrow()
                .extend(SHORT, Duration.ZERO)
                .orElseThrow();
        for (String name : List.of("least", "most", "extended")) {
            await(true, () -> takes(name));
        }
        late.unlock();
        assertFalse(takes("most"));
        assertEquals(Optional.empty(), changed.extend(LONG, Duration.ZERO));
    }

    @Test
    @ExtendWith(OutputCaptureExtension.class)
    void anOutageSkipsTheTaskAndLeavesNoLockBehind(CapturedOutput log) throws Exception {
        try (var link = new Link(member);
                var client = member.builder()
                        .endpoints(link.endpoint())
                        .timeout(Duration.ofMillis(500))
                        .startOffline(true)
                        .connect()) {
            var provider = new QuorateLockProvider(client, "/shedlock");
            List<SimpleLock> held = new ArrayList<>();
            Supplier<Boolean> take = () -> provider.lock(times("outage", LONG, Duration.ZERO))
                    .map(held::add)
                    .orElse(false);
            await(true, take);
            link.cut();
            held.get(0).unlock();
            assertFalse(take.get());
            assertTrue(log.getAll().contains("the task outage is skipped"));
            link.mend();
            await(true, take);
        }
    }
}
