package quorate;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertInstanceOf;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.time.Duration;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.FutureTask;
import java.util.concurrent.TimeUnit;
import org.junit.jupiter.api.Test;

@SuppressWarnings("LockNotBeforeTry") // The tests assert what each unlock does.
class FencedLockTest extends WithMember {
    private FencedLock lock(String name) {
        return q.lock(name).ttl(LONG).asLock();
    }

    @Test
    void aThreadHoldsTheLockUntilItsLastUnlock() throws Exception {
        FencedLock lock = lock("/nested");
        lock.lock();
        long token = lock.token();
        assertTrue(lock("/nested").tryLock());
        assertEquals(token, lock.token());
        lock.unlock();
        var other = new FutureTask<>(() -> lock.tryLock() || lock.tryLock(10, TimeUnit.MILLISECONDS));
        new Thread(other).start();
        assertFalse(other.get());
        CompletableFuture.runAsync(() -> assertThrows(IllegalMonitorStateException.class, lock::unlock))
                .join();
        lock("/nested").unlock();
        assertEquals(List.of(), q.range("/nested/"));
        assertEquals(Map.of(), q.core.scopes.locked);
    }

    @Test
    void aLossFailsTheNestedLockAndTheUnlock() {
        FencedLock lock = lock("/lost");
        lock.lock();
        q.delete(lock.guard().key());
        lock.guard().lost().join();
        assertThrows(LockLostException.class, lock::lock);
        assertThrows(LockLostException.class, lock::unlock);
        assertThrows(IllegalMonitorStateException.class, lock::token);
    }

    @Test
    void anInterruptEndsOnlyAnInterruptibleWait() throws Exception {
        FencedLock lock = lock("/waits");
        lock.lock();
        var yielding = new FutureTask<>(() -> {
            lock.lockInterruptibly();
            return true;
        });
        var stubborn = new FutureTask<>(() -> {
            lock.lock();
            lock.unlock();
            return Thread.interrupted();
        });
        List<Thread> waiters = List.of(new Thread(yielding), new Thread(stubborn));
        waiters.forEach(Thread::start);
        await(3, () -> q.range("/waits/").size());
        waiters.forEach(Thread::interrupt);
        assertInstanceOf(
                InterruptedException.class,
                assertThrows(ExecutionException.class, yielding::get).getCause());
        lock.unlock();
        assertTrue(stubborn.get());
    }

    @Test
    void aRefusedLockNamesItsHolder() {
        try (Guard held = q.lock("/busy").owner("backup-7").ttl(LONG).acquire();
                Quorate other = member.connect()) {
            for (Duration wait : List.of(Duration.ZERO, Duration.ofMillis(50))) {
                var busy = assertThrows(
                        LockBusyException.class, other.lock("/busy").waitFor(wait)::acquire);
                assertTrue(busy.getMessage().contains("backup-7"), busy.getMessage());
            }
            held.check();
        }
    }
}
