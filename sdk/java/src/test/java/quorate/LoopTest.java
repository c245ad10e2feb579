package quorate;

import static org.junit.jupiter.api.Assertions.assertEquals;

import java.util.List;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.locks.AbstractQueuedSynchronizer;
import java.util.concurrent.locks.Condition;
import java.util.concurrent.locks.LockSupport;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;

@Timeout(120)
class LoopTest {
    private final Loop loop = new Loop();
    private final BlockingQueue<String> ran = new LinkedBlockingQueue<>();

    @AfterEach
    void close() {
        loop.close();
    }

    @Test
    void onlyAnIdleLoopLendsItsPlace() throws InterruptedException {
        loop.runHereIfIdle(() -> {
            loop.runHereIfIdle(
                    () -> ran.add("nested, on " + Thread.currentThread().getName()));
            ran.add(Thread.currentThread().getName());
        });
        loop.runHereIfIdle(() -> ran.add("last"));
        assertEquals(Thread.currentThread().getName(), ran.take());
        assertEquals("nested, on quorate-loop", ran.take());
        assertEquals("last", ran.take());
    }

    @Test
    void aCancelStopsATimerThatWaitsForTheRunningTask() throws InterruptedException {
        var own = new CompletableFuture<Thread>();
        loop.run(() -> own.complete(Thread.currentThread()));
        Thread thread = own.join();
        while (!isParkedOn(thread, Condition.class)) {
            Thread.onSpinWait();
        }
        loop.runHereIfIdle(() -> {
            Loop.Timer timer = loop.timer();
            timer.set(0, () -> ran.add("cancelled"));
            while (!isParkedOn(thread, AbstractQueuedSynchronizer.class)) {
                Thread.onSpinWait();
            }
            timer.cancel();
        });
        loop.run(() -> ran.add("next"));
        assertEquals("next", ran.take());
    }

    private static boolean isParkedOn(Thread thread, Class<?> blocker) {
        return blocker.isInstance(LockSupport.getBlocker(thread));
    }

    @Test
    void aClosedLoopDropsEachTask() {
        loop.close();
        loop.runHereIfIdle(() -> ran.add("dropped"));
        assertEquals(List.of(), List.copyOf(ran));
    }

    @Test
    void aDelayedTaskRunsUnlessItIsRemoved() throws InterruptedException {
        var tasks = new DelayedTasks(loop, 1);
        for (String name : List.of("first", "after the timer has ended")) {
            loop.run(() -> {
                Runnable removed = () -> ran.add("removed");
                tasks.add(removed);
                tasks.add(() -> ran.add(name));
                tasks.remove(removed);
            });
            assertEquals(name, ran.take());
        }
    }
}
