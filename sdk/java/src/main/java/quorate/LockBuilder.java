package quorate;

import java.time.Duration;
import java.util.List;
import java.util.Objects;
import java.util.Optional;
import java.util.concurrent.CompletableFuture;
import java.util.function.Supplier;
import quorate.internal.v1.AcquireRequest;
import quorate.internal.v1.AcquireResponse;
import quorate.internal.v1.LockGrpc;
import quorate.internal.v1.LockMode;
import quorate.internal.v1.ReleaseRequest;

/**
 * The options of a lock. By default it is exclusive, and the wait has no limit. Waiters get the lock in the order of
 * their arrival, and keep their position if a member fails. Each option returns a changed copy.
 */
public final class LockBuilder {
    private final Core core;
    private final AcquireRequest template;
    private final long waitMs;

    /** Gives the owner of a reentrant lock. Null for another lock. */
    private final Supplier<Object> holder;

    LockBuilder(Core core, String name) {
        this(
                core,
                AcquireRequest.newBuilder()
                        .setName(Arguments.utf8(name))
                        .setOwner(Owner.NAME)
                        .setTtlMs(Claim.TTL_DEFAULT_MS),
                Claim.UNLIMITED,
                null);
    }

    private LockBuilder(Core core, AcquireRequest.Builder template, long waitMs, Supplier<Object> holder) {
        this.holder = holder;
        this.core = core;
        this.template = template.build();
        this.waitMs = waitMs;
    }

    /** Allows other shared holders at the same time. */
    public LockBuilder shared() {
        return new LockBuilder(
                core, template.toBuilder().setMode(LockMode.SHARED).clearPermits(), waitMs, holder);
    }

    /** Allows this many holders at the same time. All contenders must name the same number. */
    public LockBuilder permits(int permits) {
        Arguments.positive(permits, "the number of permits");
        return new LockBuilder(
                core, template.toBuilder().setMode(LockMode.PERMIT).setPermits(permits), waitMs, holder);
    }

    /** Sets how long the lock outlives a dead holder. The default is 10 s, and the minimum 500 ms. */
    public LockBuilder ttl(Duration ttl) {
        return new LockBuilder(
                core, template.toBuilder().setTtlMs(Arguments.positiveMillis(ttl, "the TTL")), waitMs, holder);
    }

    /** Names the holder for operators. The default is {@code HOST:PID}. */
    public LockBuilder owner(String owner) {
        return new LockBuilder(core, template.toBuilder().setOwnerBytes(Arguments.utf8(owner)), waitMs, holder);
    }

    /** Keeps the lock taken for this time after its lease has ended. A release in time has no delay. */
    public LockBuilder lockDelay(Duration delay) {
        return new LockBuilder(
                core, template.toBuilder().setLockDelayMs(Arguments.millis(delay, "the lock delay")), waitMs, holder);
    }

    /** Like {@link #reentrant(Object)}. The owner is the thread that acquires. */
    public LockBuilder reentrant() {
        return new LockBuilder(core, template.toBuilder(), waitMs, Thread::currentThread);
    }

    /**
     * Joins a reentrant hold of this client with an equal owner and the same mode. The guards share the token, the options
     * of the first, and a loss. The last close releases the lock.
     */
    public LockBuilder reentrant(Object owner) {
        Objects.requireNonNull(owner);
        return new LockBuilder(core, template.toBuilder(), waitMs, () -> owner);
    }

    /** Limits the wait. Zero only tries. */
    public LockBuilder waitFor(Duration limit) {
        return new LockBuilder(core, template.toBuilder(), Arguments.millis(limit, "the wait"), holder);
    }

    /**
     * Waits for the lock. An interrupt leaves the queue, and throws with the thread's interrupt status set. A reentrant
     * owner cannot wait for the lock while it holds the other mode: that fails at once.
     *
     * @throws LockBusyException if the limit of {@link #waitFor} is over
     */
    public Guard acquire() {
        return acquire(waitMs, true);
    }

    Guard acquire(long limitMs, boolean isInterruptible) {
        return claim(limitMs).await(hold -> new Guard(core, hold), isInterruptible);
    }

    /** Returns the lock as a {@link java.util.concurrent.locks.Lock}. It ignores {@link #waitFor}, and belongs to a thread. */
    public FencedLock asLock() {
        return new FencedLock(core, this, template.getName().toStringUtf8());
    }

    /**
     * Takes the lock, runs the work on this thread, and releases the lock. A loss interrupts the work. Inside the work, a
     * wait for the same lock fails at once, unless both are shared, or reentrant in one mode.
     *
     * @throws LockLostException if the lock was lost
     * @throws java.util.concurrent.CompletionException with a checked exception of the work
     */
    public <T> T call(Guard.Work<Guard, T> work) {
        try (Guard guard = acquire()) {
            return guard.interruptibly(() -> work.run(guard));
        }
    }

    /** Like {@link #acquire}, without blocking. A cancel or a timeout of this future leaves the queue. */
    public CompletableFuture<Guard> acquireAsync() {
        return claim(waitMs).async(hold -> new Guard(core, hold));
    }

    /** Takes the lock only if it is free now. */
    public Optional<Guard> tryAcquire() {
        try {
            return Optional.of(waitFor(Duration.ZERO).acquire());
        } catch (LockBusyException busy) {
            return Optional.empty();
        }
    }

    private Claim<AcquireRequest, AcquireResponse> claim(long limitMs) {
        var request = template.toBuilder().setAcquireId(Core.randomId()).build();
        var release = ReleaseRequest.newBuilder()
                .setName(request.getName())
                .setAcquireId(request.getAcquireId())
                .build();
        boolean isAlone = request.getMode() == LockMode.EXCLUSIVE || request.getPermits() == 1;
        List<?> sharing = holder == null ? null : List.of(holder.get(), request.getMode(), request.getPermits());
        var protocol = new Claim.Protocol<>(
                "lock " + request.getName().toStringUtf8(),
                new Claim.Terms(request.getName(), request.getAcquireId(), isAlone, sharing),
                LockGrpc.getAcquireMethod(),
                leftMs -> request.toBuilder()
                        .setTryOnly(leftMs == 0)
                        .setWaitMs(Math.max(0, leftMs))
                        .build(),
                grant -> grant,
                () -> Call.idempotent(core, LockGrpc.getReleaseMethod(), release));
        return new Claim<>(core, protocol, request.getTtlMs(), limitMs);
    }
}
