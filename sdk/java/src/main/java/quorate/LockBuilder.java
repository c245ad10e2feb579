package quorate;

import java.time.Duration;
import java.util.Optional;
import java.util.concurrent.CompletableFuture;
import quorate.v1.AcquireRequest;
import quorate.v1.AcquireResponse;
import quorate.v1.LockGrpc;
import quorate.v1.LockMode;
import quorate.v1.ReleaseRequest;

/**
 * The options of a lock. By default it is exclusive, and the wait has no limit. Waiters get the lock in the order of
 * their arrival, and keep their position if a member fails. Each option returns a changed copy.
 */
public final class LockBuilder {
    private final Core core;
    private final AcquireRequest template;
    private final long waitMs;

    LockBuilder(Core core, String name) {
        this(
                core,
                AcquireRequest.newBuilder().setName(Arguments.utf8(name)).setTtlMs(Claim.TTL_DEFAULT_MS),
                Claim.UNLIMITED);
    }

    private LockBuilder(Core core, AcquireRequest.Builder template, long waitMs) {
        this.core = core;
        this.template = template.build();
        this.waitMs = waitMs;
    }

    /** Allows other shared holders at the same time. */
    public LockBuilder shared() {
        return new LockBuilder(
                core, template.toBuilder().setMode(LockMode.SHARED).clearPermits(), waitMs);
    }

    /** Allows this many holders at the same time. All contenders must name the same number. */
    public LockBuilder permits(int permits) {
        Arguments.positive(permits, "the number of permits");
        return new LockBuilder(
                core, template.toBuilder().setMode(LockMode.PERMIT).setPermits(permits), waitMs);
    }

    /** Sets how long the lock outlives a dead holder. The default is 10 s, and the minimum 500 ms. */
    public LockBuilder ttl(Duration ttl) {
        return new LockBuilder(core, template.toBuilder().setTtlMs(Arguments.positiveMillis(ttl, "the TTL")), waitMs);
    }

    /** Names the holder for operators. */
    public LockBuilder owner(String owner) {
        return new LockBuilder(core, template.toBuilder().setOwnerBytes(Arguments.utf8(owner)), waitMs);
    }

    /** Limits the wait. Zero only tries. */
    public LockBuilder waitFor(Duration limit) {
        return new LockBuilder(core, template.toBuilder(), Arguments.millis(limit, "the wait"));
    }

    /**
     * Waits for the lock. An interrupt leaves the queue, and throws with the thread's interrupt status set.
     *
     * @throws LockBusyException if the limit of {@link #waitFor} is over
     */
    public Guard acquire() {
        return new Guard(core, claim().await());
    }

    /** Like {@link #acquire}, without blocking. A cancel or a timeout of this future leaves the queue. */
    public CompletableFuture<Guard> acquireAsync() {
        return claim().async(hold -> new Guard(core, hold));
    }

    /** Takes the lock only if it is free now. */
    public Optional<Guard> tryAcquire() {
        try {
            return Optional.of(waitFor(Duration.ZERO).acquire());
        } catch (LockBusyException busy) {
            return Optional.empty();
        }
    }

    private Claim<AcquireRequest, AcquireResponse> claim() {
        var request = template.toBuilder().setAcquireId(Core.randomId()).build();
        var release = ReleaseRequest.newBuilder()
                .setName(request.getName())
                .setAcquireId(request.getAcquireId())
                .build();
        var protocol = new Claim.Protocol<>(
                "lock " + request.getName().toStringUtf8(),
                LockGrpc.getAcquireMethod(),
                leftMs -> request.toBuilder()
                        .setTryOnly(leftMs == 0)
                        .setWaitMs(Math.max(0, leftMs))
                        .build(),
                grant -> grant,
                () -> Call.idempotent(core, LockGrpc.getReleaseMethod(), release));
        return new Claim<>(core, protocol, request.getTtlMs(), waitMs);
    }
}
