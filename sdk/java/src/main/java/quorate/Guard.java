package quorate;

import java.util.concurrent.Callable;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionException;
import java.util.concurrent.atomic.AtomicBoolean;

/**
 * A held lock. Any thread may use and close it.
 *
 * <p>The guard reports a loss before its lease can have expired, and a loss is final. A process may still pause between
 * a check and its next step. So write through the guard, or pass {@link #token} to the protected resource.
 */
public sealed class Guard extends Writes implements AutoCloseable permits Leadership {
    /**
     * Work under a lock or a leadership. Its thread is interrupted at a loss, and when the client closes.
     *
     * @param <G> the type of the guard
     * @param <T> the type of the result
     */
    @FunctionalInterface
    public interface Work<G extends Guard, T> {
        /** Does the work. The library closes the guard afterwards. */
        T run(G guard) throws Exception;
    }

    /** The thread that has waited for the lock, or null after an asynchronous wait. */
    volatile Thread thread;

    private final CompletableFuture<QuorateException> lost = new CompletableFuture<>();
    private final AtomicBoolean closed = new AtomicBoolean();
    private final CompletableFuture<Void> closeDone = new CompletableFuture<>();

    /** Guards the next four fields. Users may lock the guard itself. */
    private final Object signals = new Object();

    private boolean signalled;
    private boolean endedInTime;
    private boolean working;

    /** A user has asked for {@link #lost}. Otherwise a close in time needs no callback thread. */
    private boolean observed;

    Guard(Core core, Hold hold) {
        super(core, hold);
    }

    /** Any thread may call this. Only the first call has an effect. A null says that the guard was closed in time. */
    final void signal(Failure why) {
        boolean tell;
        synchronized (signals) {
            if (signalled) {
                return;
            }
            signalled = true;
            endedInTime = why == null;
            tell = observed || !endedInTime;
            if (working && why != null) {
                thread.interrupt();
            }
        }
        // A program may drop a lost guard without closing it.
        core.scopes.remove(this);
        if (tell) {
            core.loop.callback(why == null ? () -> lost.cancel(false) : () -> lost.complete(why.exception()));
        }
    }

    /** Unlike {@link #isHeld}, this does not count a close in time. */
    final boolean wasLost() {
        boolean isOver = !isHeld();
        synchronized (signals) {
            return isOver && !endedInTime;
        }
    }

    final boolean isWorking() {
        synchronized (signals) {
            return working;
        }
    }

    /** Runs work on the guard's thread. The interrupt of a signal never outlasts the work. */
    final <T> T interruptibly(Callable<T> work) {
        synchronized (signals) {
            working = true;
        }
        Trace.Exit exit = hold.span.enter();
        try {
            check();
            return work.call();
        } catch (Exception error) {
            Failure why = closed.get() ? null : hold.lossOrSignal();
            if (why != null && !(error instanceof LockLostException)) {
                // A write of the work may have an unknown outcome.
                QuorateException loss =
                        (error instanceof QuorateException own ? why.with(own.happened()) : why).exception();
                loss.addSuppressed(error);
                throw loss;
            }
            if (error instanceof InterruptedException) {
                Thread.currentThread().interrupt();
            }
            throw error instanceof RuntimeException unchecked ? unchecked : new CompletionException(error);
        } finally {
            exit.run();
            synchronized (signals) {
                working = false;
                if (signalled && !endedInTime) {
                    Thread.interrupted();
                }
            }
        }
    }

    @Override
    final Failure fenceLoss() {
        Failure why = hold.loss();
        return why == null && closed.get() ? hold.failure("it was released") : why;
    }

    /** Closes the guard after work whose success a loss can no longer undo. */
    final void closeQuietly() {
        try {
            close();
        } catch (LockLostException afterTheWork) {
            Log.debug("%s, after its work", afterTheWork.getMessage());
        }
    }

    /** Returns the fencing token. It is larger than that of each earlier holder, so a resource can refuse smaller ones. */
    public final long token() {
        return hold.key.token();
    }

    /** Returns the key that exists as long as the hold. */
    public final String key() {
        return hold.key.name().toStringUtf8();
    }

    /** Returns false after a loss or a close. This reads the clock, and makes no call. */
    public final boolean isHeld() {
        return !closed.get() && hold.lossOrSignal() == null;
    }

    /**
     * Like {@link #isHeld}, for work that must stop.
     *
     * @throws LockLostException after a loss or a close
     */
    public final void check() {
        Failure why = closed.get() ? fenceLoss() : hold.lossOrSignal();
        if (why != null) {
            throw why.exception();
        }
    }

    /**
     * Completes with the cause of a loss. Closing the client counts as a loss. If the guard is closed in time, the future
     * fails instead, so {@code lost().thenRun(job::cancel)} runs only after a loss.
     *
     * <p>The guard keeps each returned future until it completes or is cancelled. A loop should call {@link #isHeld}.
     */
    public final CompletableFuture<QuorateException> lost() {
        synchronized (signals) {
            if (endedInTime && !observed) {
                lost.cancel(false);
            }
            observed = true;
        }
        return Core.copy(lost);
    }

    /**
     * Releases the hold, also on an interrupted thread. If no member answers, the hold ends within its TTL. Later calls
     * have no effect. A reentrant hold lasts until its last guard is closed.
     *
     * @throws LockLostException if the hold was lost. Fenced writes that have returned stay applied.
     */
    @Override
    public final void close() {
        if (closed.getAndSet(true)) {
            closeDone.join();
            return;
        }
        core.scopes.remove(this);
        Failure earlier = hold.loss();
        Failure loss = hold.leave() ? hold.awaitRelease() : earlier;
        hold.detach(this);
        signal(loss);
        closeDone.complete(null);
        if (loss != null) {
            throw loss.exception();
        }
    }
}
