package quorate.spring;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.time.Duration;
import java.util.List;
import org.junit.jupiter.api.Test;
import org.springframework.integration.support.locks.LockRegistry;

@SuppressWarnings("LockNotBeforeTry") // The test asserts what the unlock does.
class LockRegistryTest extends WithMember {
    @Test
    void theRegistryExcludesOtherClientsAndItsKeysDoNotNest() throws Exception {
        try (var app = run(ConfigTest.App.class)) {
            LockRegistry registry = app.getBean(LockRegistry.class);
            var other = new QuorateLockRegistry(q, "/locks/");
            registry.obtain("a/b").lock();
            assertFalse(other.obtain("a/b").tryLock());
            long token = other.executeLocked(
                    "a", Duration.ofMinutes(1), () -> other.obtain("a").token());
            assertTrue(
                    token > app.getBean(QuorateLockRegistry.class).obtain("a/b").token());
            registry.obtain("a/b").unlock();
            assertEquals(List.of(), q.range("/locks/"));
        }
    }
}
