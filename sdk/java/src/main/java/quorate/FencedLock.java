package quorate;

import java.time.Duration;
import java.util.ArrayDeque;
import java.util.Deque;
import java.util.Map;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.locks.Condition;
import java.util.concurrent.locks.Lock;

/**
 * A lock of the cluster as a {@link Lock}. It belongs to a thread, and is reentrant. All objects of one client with the
 * same name are one lock.
 *
 * <p>Unlike a local lock, it can be lost. That does not interrupt the thread, so write through {@link #guard}, or pass
 * {@link #token} to the protected resource. Each method may throw a {@link QuorateException}.
 */
public final class FencedLock implements Lock {
    record Holder(String name, Thread thread) {}

    /** Only the thread of a holder uses its guards. The newest comes first. */
    private final Map<Holder, Deque<Guard>> held;

    private final LockBuilder options;
    private final String name;

    FencedLock(Core core, LockBuilder options, String name) {
        held = core.scopes.locked;
        this.options = options.reentrant();
        this.name = name;
    }

    @Override
    public void lock() {
        take(Claim.UNLIMITED, false);
    }

    @Override
    public void lockInterruptibly() throws InterruptedException {
        takeInterruptibly(Claim.UNLIMITED);
    }

    @Override
    public boolean tryLock() {
        return take(0, false);
    }

    @Override
    public boolean tryLock(long time, TimeUnit unit) throws InterruptedException {
        return takeInterruptibly(Arguments.millis(Duration.ofNanos(Math.max(0, unit.toNanos(time))), "the wait"));
    }

    /**
     * Ends one hold of this thread. The last one releases the lock.
     *
     * @throws LockLostException if the lock was lost
     * @throws IllegalMonitorStateException if this thread has not taken the lock
     */
    @Override
    public void unlock() {
        Deque<Guard> guards = guards();
        Guard guard = guards.pop();
        if (guards.isEmpty()) {
            held.remove(holder());
        }
        guard.close();
    }

    /** Returns the guard of this thread, for fenced writes and for the loss. Leave its closing to {@link #unlock}. */
    public Guard guard() {
        return guards().element();
    }

    /** Returns the fencing token of this thread's hold. */
    public long token() {
        return guard().token();
    }

    /** Throws an {@link UnsupportedOperationException}. */
    @Override
    public Condition newCondition() {
        throw new UnsupportedOperationException("a lock of the cluster has no conditions");
    }

    private boolean takeInterruptibly(long waitMs) throws InterruptedException {
        if (Thread.interrupted()) {
            throw new InterruptedException();
        }
        try {
            return take(waitMs, true);
        } catch (QuorateException error) {
            if (error.failure.isInterrupt() && Thread.interrupted()) {
                throw new InterruptedException(error.getMessage());
            }
            throw error;
        }
    }

    private boolean take(long waitMs, boolean isInterruptible) {
        if (held.containsKey(holder())) {
            // After a loss, a new hold would let the outer section go on as if nothing had happened.
            guard().check();
        }
        try {
            Guard guard = options.acquire(waitMs, isInterruptible);
            held.computeIfAbsent(holder(), first -> new ArrayDeque<>()).push(guard);
            return true;
        } catch (LockBusyException busy) {
            if (waitMs == Claim.UNLIMITED) {
                throw busy;
            }
            return false;
        }
    }

    private Deque<Guard> guards() {
        Deque<Guard> guards = held.get(holder());
        if (guards == null) {
            throw new IllegalMonitorStateException("this thread has not taken the lock " + name);
        }
        return guards;
    }

    private Holder holder() {
        return new Holder(name, Thread.currentThread());
    }
}
