package quorate;

import java.util.Arrays;
import java.util.List;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicLong;

/**
 * Ends a client in one order: deregister, drain, stop jobs and waits, signal the holders, wait for them, release,
 * disconnect.
 *
 * <p>A lock is never released while another thread still works under it. It then ends by its TTL.
 */
final class Shutdown {
    /** The end of a thread sends no signal, so the holders are checked this often. */
    private static final long CHECK_MS = 20;

    private final Core core;
    private final Thread hook = new Thread(this::run, "quorate-exit");
    private final Set<Thread> closers = ConcurrentHashMap.newKeySet();
    private final AtomicLong drainedAtMs = new AtomicLong(Loop.NEVER_MS);

    Shutdown(Core core) {
        this.core = core;
    }

    /** The client works until this time, also if another thread has closed the registration. */
    void drainUntil(long untilMs) {
        drainedAtMs.accumulateAndGet(untilMs, Math::max);
    }

    /** An interrupt ends the wait, and stays set. */
    static void sleepUntil(long untilMs) {
        try {
            TimeUnit.MILLISECONDS.sleep(untilMs - Loop.nowMs());
        } catch (InterruptedException interrupted) {
            Thread.currentThread().interrupt();
        }
    }

    void runAtExit() {
        try {
            Runtime.getRuntime().addShutdownHook(hook);
        } catch (IllegalStateException exiting) {
            // Another hook has made this client, and closes it.
        }
    }

    /** A second caller waits for the clean-up too, because the JVM may exit as soon as that caller returns. */
    void run() {
        closers.add(Thread.currentThread());
        synchronized (this) {
            if (core.isClosed()) {
                return;
            }
            endResources();
        }
        core.loop.close();
        try {
            Runtime.getRuntime().removeShutdownHook(hook);
        } catch (IllegalStateException exiting) {
            // The hook finds nothing to do.
        }
    }

    private void endResources() {
        long cleanUpMs = core.timeoutMs();
        long spentMs = drain(cleanUpMs / 2);
        long beganMs = Loop.nowMs() - spentMs;
        core.refuseResources();
        core.all(Core.Resource.class).stream()
                .filter(each -> !each.servesHolders())
                .forEach(Core.Resource::shutDown);
        core.awaitTracked(Math.max(0, cleanUpMs / 2 - spentMs));
        long leftMs = Math.max(cleanUpMs / 2, cleanUpMs - (Loop.nowMs() - beganMs));

        List<Hold> locks =
                core.all(Hold.class).stream().filter(hold -> hold.key != null).toList();
        locks.forEach(hold -> hold.signal("the client was closed"));
        awaitHolders(locks);
        locks.stream().filter(hold -> isBusy(hold) || hasWork(hold)).forEach(Hold::abandon);

        core.refuseCalls();
        core.all(Core.Resource.class).forEach(Core.Resource::shutDown);
        core.awaitTracked(leftMs);
        core.disconnect();
    }

    /** The program still serves meanwhile, so it may still take locks. Returns the time that deregistering has taken. */
    private long drain(long limitMs) {
        long beganMs = Loop.nowMs();
        List<Registrar> registrars = core.all(Registrar.class);
        registrars.forEach(Registrar::shutDown);
        if (!registrars.isEmpty()) {
            core.awaitTracked(limitMs);
        }
        long spentMs = Loop.nowMs() - beganMs;
        sleepUntil(drainedAtMs.get());
        return spentMs;
    }

    private void awaitHolders(List<Hold> locks) {
        long untilMs = Loop.nowMs() + core.settings.lifetime().shutdownWaitMs();
        while (Loop.nowMs() < untilMs && locks.stream().anyMatch(this::isBusy)) {
            // Unlike a sleep, this ignores an interrupt and keeps its status.
            var pause = new CompletableFuture<Void>();
            var unused = core.loop.after(CHECK_MS, () -> pause.complete(null));
            pause.join();
        }
    }

    private boolean isBusy(Hold hold) {
        return hold.threads().anyMatch(thread -> thread.isAlive() && !closers.contains(thread) && !isExiting(thread));
    }

    /** A work that closes the client is not awaited. But it goes on afterwards, so its lock must stay. */
    private static boolean hasWork(Hold hold) {
        return hold.workers().anyMatch(thread -> !isExiting(thread));
    }

    /** {@code System.exit} waits for the hooks, and never returns to the work. */
    private static boolean isExiting(Thread thread) {
        return Arrays.stream(thread.getStackTrace())
                .anyMatch(frame -> frame.getClassName().equals("java.lang.Runtime")
                        && frame.getMethodName().equals("exit"));
    }
}
