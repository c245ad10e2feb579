package quorate;

import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.Future;
import java.util.concurrent.ScheduledThreadPoolExecutor;
import java.util.concurrent.SynchronousQueue;
import java.util.concurrent.ThreadLocalRandom;
import java.util.concurrent.ThreadPoolExecutor;
import java.util.concurrent.TimeUnit;

/**
 * The threads of a client. One thread, the loop, runs all streams and timers, and never blocks. The code of users runs
 * on callback threads, so that it cannot delay the renewal of a lease.
 */
final class Loop {
    /** Earlier than each value of {@link #nowMs}, and safe in differences. */
    static final long NEVER_MS = Long.MIN_VALUE / 2;

    /** Closing waits this long for callbacks that still run. */
    private static final long CALLBACKS_END_MS = 1000;

    private final Set<Thread> threads = ConcurrentHashMap.newKeySet();
    private final ScheduledThreadPoolExecutor loop = new ScheduledThreadPoolExecutor(
            1, task -> thread(task, "quorate-loop"), new ThreadPoolExecutor.DiscardPolicy());
    private final ThreadPoolExecutor callbacks = new ThreadPoolExecutor(
            0,
            Integer.MAX_VALUE,
            10,
            TimeUnit.SECONDS,
            new SynchronousQueue<>(),
            task -> thread(task, "quorate-callback"),
            // A future must complete even after the client was closed.
            (task, pool) -> thread(task, "quorate-callback").start());

    /** A timer that is set again and again. Only the loop uses it. */
    final class Timer {
        private Future<?> pending;

        void set(long delayMs, Runnable task) {
            cancel();
            pending = after(delayMs, task);
        }

        void cancel() {
            if (pending != null) {
                pending.cancel(false);
                pending = null;
            }
        }
    }

    Loop() {
        loop.setRemoveOnCancelPolicy(true);
        loop.setExecuteExistingDelayedTasksAfterShutdownPolicy(false);
    }

    static long nowMs() {
        return Math.floorDiv(System.nanoTime(), 1_000_000);
    }

    /** The pause before a retry: the time that the member asks for, or a random time below 10 ms × 2ⁿ. */
    static long pauseMs(Failure failure, int failures, long maxMs) {
        var random = ThreadLocalRandom.current();
        if (failure.retryAfterMs() > 0) {
            return failure.retryAfterMs() + random.nextLong(failure.retryAfterMs() / 4 + 1);
        }
        return random.nextLong(Math.min(10L << Math.min(failures, 16), maxMs));
    }

    Timer timer() {
        return new Timer();
    }

    /** Runs tasks on the loop in the order of the calls. A closed client drops them. */
    void run(Runnable task) {
        loop.execute(() -> logged(task));
    }

    Future<?> after(long delayMs, Runnable task) {
        return loop.schedule(() -> logged(task), delayMs, TimeUnit.MILLISECONDS);
    }

    void callback(Runnable task) {
        callbacks.execute(Trace.detached(() -> logged(task)));
    }

    /** Ends the threads. A callback may call this too. */
    void close() {
        loop.shutdown();
        callbacks.shutdown();
        long until = nowMs() + CALLBACKS_END_MS;
        try {
            for (Thread thread : threads) {
                if (!thread.equals(Thread.currentThread())) {
                    TimeUnit.MILLISECONDS.timedJoin(thread, until - nowMs());
                }
            }
        } catch (InterruptedException interrupted) {
            Thread.currentThread().interrupt();
        }
    }

    private static void logged(Runnable task) {
        try {
            task.run();
        } catch (RuntimeException | Error bug) {
            Log.error("a task of the Quorate client has failed", bug);
        }
    }

    private Thread thread(Runnable task, String name) {
        threads.removeIf(thread -> thread.getState() == Thread.State.TERMINATED);
        var thread = new Thread(task, name);
        thread.setDaemon(true);
        threads.add(thread);
        return thread;
    }
}
