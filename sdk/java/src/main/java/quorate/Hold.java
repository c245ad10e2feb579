package quorate;

import java.util.List;
import java.util.Objects;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.function.BiConsumer;
import java.util.stream.Stream;
import quorate.QuorateException.Kind;
import quorate.internal.google.protobuf.ByteString;
import quorate.internal.v1.Event;
import quorate.internal.v1.Header;
import quorate.internal.v1.LeaseGrpc;
import quorate.internal.v1.LockGrpc;
import quorate.internal.v1.ReleaseRequest;
import quorate.internal.v1.RevokeRequest;
import quorate.internal.v1.RevokeResponse;
import quorate.internal.v1.WatchCreate;

/**
 * A lease that this client renews, with the key of its lock or leadership if it has one.
 *
 * <p>A hold counts as lost before its lease can have ended, and as soon as its key is seen to be deleted. A loss is
 * final.
 */
final class Hold implements Core.Resource, Watches.Sink {
    /**
     * A hold that ends sooner is not watched, because the watch would cost as much as the lock. The watch starts at the
     * revision of the grant, so it also reports an earlier deletion.
     */
    static final long UNWATCHED_MS = 20;

    /** After the watch of the key was refused, it is tried again after this time. */
    private static final long WATCH_PAUSE_MS = 2000;

    /** The key of a lock or leadership, which existed at the revision of the header. */
    record Key(ByteString name, long token, Header header, Claim.Terms terms, long delayLeaseId) {}

    final long leaseId;
    final long ttlMs;

    /** Null for a plain lease. */
    final Key key;

    /** Completes when the lease is known to last for a while. */
    final CompletableFuture<Hold> ready = new CompletableFuture<>();

    /** The future for the user of a plain lease. It completes on a callback thread. */
    final CompletableFuture<QuorateException> lost = new CompletableFuture<>();

    /** From the grant of a lock to its release or loss. It is set before {@link #begin}. */
    volatile Trace span = Trace.NONE;

    private final Core core;
    private final String label;
    private final CompletableFuture<Void> released = new CompletableFuture<>();
    private final List<Guard> guards = new CopyOnWriteArrayList<>();
    private Moment since = Moment.now();
    private long validMs;
    private String loss;
    private Failure renewalFailure;
    private boolean releasing;

    /** Why the holders must stop, although the lease is still renewed. Null before. */
    private String stopReason;

    /** The client was closed before any loss, so the release may end the lock delay. */
    private volatile boolean endsInOrder;

    /** The callers that share a reentrant hold. The last one releases it. */
    private int users = 1;

    // Only the loop uses these.
    private final Loop.Timer forgetting;
    private final Runnable firstWatch = this::watchSinceGrant;
    private Watches.Entry watch;
    private boolean stopped;
    private boolean warned;

    Hold(Core core, String label, long leaseId, long ttlMs, Key key) {
        this.core = core;
        this.label = label;
        this.leaseId = leaseId;
        this.ttlMs = ttlMs;
        this.key = key;
        validMs = core.timeoutMs();
        forgetting = core.loop.timer();
    }

    /** Starts the renewals, on the loop. The lease is younger than {@code asked}, the time of the first request. */
    void begin(Moment asked) {
        if (!core.adopt(this)) {
            shutDown();
            return;
        }
        // After a long wait, only a renewal shows how long the lease will last.
        boolean fresh = asked.ageMs() < ttlMs / 4;
        if (fresh) {
            confirm(asked, ttlMs);
        }
        core.keeper.add(this, fresh ? ttlMs / 3 - asked.ageMs() : 0);
        if (key != null) {
            core.unwatchedHolds.add(firstWatch);
        }
    }

    /** How long a lease counts as held after a confirmed send. The margin covers the drift between clocks. */
    static long sureForMs(long ttlMs) {
        return ttlMs - Math.max(Math.min(ttlMs / 10, 1000), ttlMs / 100);
    }

    /** The cluster has confirmed a request that was sent at {@code sent}. */
    void confirm(Moment sent, long confirmedMs) {
        if (isLost()) {
            return;
        }
        synchronized (this) {
            since = sent;
            validMs = sureForMs(confirmedMs);
            renewalFailure = null;
        }
        ready.complete(this);
    }

    synchronized void renewalFailed(Failure failure) {
        renewalFailure = failure;
    }

    synchronized long leftMs() {
        return validMs - since.ageMs();
    }

    /** Reads the clock, so the answer is right even if no timer has run since a pause. */
    boolean isLost() {
        String why;
        synchronized (this) {
            if (loss != null || leftMs() > 0) {
                return loss != null;
            }
            why = "no renewal was confirmed in time"
                    + (renewalFailure == null ? "" : " (" + renewalFailure.message() + ")");
        }
        lose(why);
        return true;
    }

    void lose(String why) {
        boolean tell;
        synchronized (this) {
            if (loss != null) {
                return;
            }
            loss = why;
            // The release itself deletes the key and the lease, so only its answer shows a loss.
            tell = !releasing;
        }
        if (tell) {
            span.end(true);
        }
        core.loop.run(this::stop);
        ready.completeExceptionally(failure(why).thrown());
        if (tell) {
            tell(why);
        }
    }

    private void tell(String why) {
        guards.forEach(guard -> guard.signal(failure(why)));
        core.loop.callback(() -> {
            Log.warn("%s is lost: %s", label, why);
            lost.complete(failure(why).exception());
        });
    }

    long delayLeaseId() {
        return key == null ? 0 : key.delayLeaseId();
    }

    /** Tells the holders to stop. The renewals go on, so fenced writes still work. */
    void signal(String why) {
        synchronized (this) {
            if (releasing) {
                return;
            }
            stopReason = why;
        }
        guards.forEach(guard -> guard.signal(failure(why)));
    }

    /** Like {@link #loss}, but a signal counts too. */
    Failure lossOrSignal() {
        Failure why = loss();
        synchronized (this) {
            return why == null && stopReason != null ? failure(stopReason) : why;
        }
    }

    /** Ends the renewals without a release. */
    void abandon() {
        core.forget(this);
        lose("the client was closed while its work still ran, so it ends by its TTL");
    }

    void attach(Guard guard) {
        guards.add(guard);
    }

    void detach(Guard guard) {
        guards.remove(guard);
    }

    /** The threads that are inside a work under this hold. */
    Stream<Thread> workers() {
        return guards.stream().filter(Guard::isWorking).map(guard -> guard.thread);
    }

    /** The threads that are known to work under this hold. */
    synchronized Stream<Thread> threads() {
        return releasing
                ? Stream.empty()
                : guards.stream().map(guard -> guard.thread).filter(Objects::nonNull);
    }

    /** Adds a user. Returns false if the hold has not begun, or has ended. */
    boolean join() {
        boolean lasts = ready.isDone() && loss() == null;
        synchronized (this) {
            if (!lasts || users == 0) {
                return false;
            }
            users++;
            return true;
        }
    }

    /** Removes a user. Returns true if that has begun the release. */
    boolean leave() {
        synchronized (this) {
            if (--users > 0) {
                return false;
            }
        }
        release();
        return true;
    }

    /** Null while the hold lasts. */
    Failure loss() {
        isLost();
        synchronized (this) {
            return loss == null && !releasing ? null : failure(loss == null ? "it was released" : loss);
        }
    }

    void check() {
        Failure why = loss();
        if (why != null) {
            throw why.exception();
        }
    }

    Failure failure(String why) {
        Reason reason = key == null ? Reason.LEASE_NOT_FOUND : Reason.LOCK_LOST;
        return Failure.local(Kind.REACQUIRE, reason, label + " is lost: " + why);
    }

    /** Returns the loss that preceded the release, or null. */
    Failure awaitRelease() {
        return released.handle((done, error) -> error == null ? null : Failure.of(error))
                .join();
    }

    @Override
    public boolean servesHolders() {
        return true;
    }

    @Override
    public void shutDown() {
        endsInOrder = !isLost();
        lose("the client was closed");
        release();
    }

    /** Revokes the lease, which deletes the key. The renewals go on until the answer, in case a member fails. */
    void release() {
        isLost();
        String earlier;
        var answered = new CompletableFuture<Void>();
        synchronized (this) {
            if (releasing) {
                return;
            }
            releasing = true;
            earlier = loss;
            core.track(answered);
        }
        core.forget(this);
        if (earlier != null) {
            core.loop.run(forgetting::cancel);
            released.completeExceptionally(failure(earlier).thrown());
        }
        BiConsumer<Boolean, Failure> finish = (gone, failure) -> {
            if (earlier == null) {
                finishRelease(gone, failure);
            }
            answered.complete(null);
        };
        if (delayLeaseId() != 0 && (earlier == null || endsInOrder)) {
            releaseWithDelay(finish);
        } else if (earlier != null) {
            core.cleanUp(() -> revoke(leaseId), ttlMs);
            answered.complete(null);
        } else {
            Core.when(revoke(leaseId).in(span).start().result, (answer, error) -> {
                Failure failure = error == null ? null : Failure.of(error);
                finish.accept(
                        failure == null
                                ? key != null && answer.getDeleted() == 0
                                : failure.reason() == Reason.LEASE_NOT_FOUND,
                        failure);
            });
        }
    }

    /** A revoke would start the delay. The lease of the delay is revoked only if no loss can have come first. */
    private void releaseWithDelay(BiConsumer<Boolean, Failure> finish) {
        var request = ReleaseRequest.newBuilder()
                .setName(key.terms().name())
                .setAcquireId(key.terms().id())
                .setToken(key.token())
                .build();
        var call = Call.idempotent(core, LockGrpc.getReleaseMethod(), request).in(span);
        Core.when(call.start().result, (answer, error) -> {
            if (error != null) {
                finish.accept(false, Failure.of(error));
                return;
            }
            core.cleanUp(() -> revoke(leaseId), ttlMs);
            if (answer.getReleased()) {
                core.cleanUp(() -> revoke(delayLeaseId()), ttlMs);
            }
            finish.accept(!answer.getReleased() && !call.wasInDoubt(), null);
        });
    }

    private void finishRelease(boolean gone, Failure failure) {
        span.end(gone);
        core.loop.run(this::stop);
        String why = gone ? "it had ended before its release" : "it was released";
        synchronized (this) {
            loss = why;
        }
        if (gone) {
            tell(why);
            released.completeExceptionally(failure(why).thrown());
            return;
        }
        // The protected work is done. An exception could make the caller repeat it.
        if (failure != null) {
            if (core.reach.outage() == null) {
                Log.warn("%s is not released yet, and ends within %s ms: %s", label, ttlMs, failure.message());
            }
            core.cleanUp(() -> revoke(leaseId), ttlMs);
        }
        if (key == null) {
            core.loop.callback(() -> lost.cancel(false));
        }
        released.complete(null);
    }

    private Call<?, RevokeResponse> revoke(long lease) {
        return Call.write(
                core,
                LeaseGrpc.getRevokeMethod(),
                id -> RevokeRequest.newBuilder().setId(id).setLeaseId(lease).build(),
                RevokeResponse::getLogIndex);
    }

    private void stop() {
        stopped = true;
        core.keeper.remove(this);
        core.unwatchedHolds.remove(firstWatch);
        if (watch != null) {
            watch.cancel();
        }
        synchronized (this) {
            // A program may never close a lost hold. After the TTL, the client's own close has nothing left to revoke.
            if (!releasing) {
                forgetting.set(ttlMs, () -> core.forget(this));
            }
        }
    }

    private void watchSinceGrant() {
        watchKey(key.header().getRevision() + 1);
    }

    private void watchKey(long startRevision) {
        if (!stopped) {
            var create = WatchCreate.newBuilder().setKey(key.name()).setSnapshot(true);
            if (startRevision > 0) {
                create.setStartRevision(startRevision).setClusterId(key.header().getClusterId());
            }
            watch = core.watches.add(create.build(), this);
        }
    }

    @Override
    public void state(long revision, List<Event> keys) {
        if (keys.stream().noneMatch(event -> event.getKv().getCreateRevision() == key.token())) {
            lose("its key was deleted");
        }
    }

    @Override
    public void changes(long revision, List<Event> events) {
        for (Event event : events) {
            if (event.getKind() == Event.Kind.DELETE) {
                lose(
                        event.getLeaseEnded()
                                ? "its lease has ended"
                                : "its key was deleted, for example by a forced release");
            }
        }
    }

    @Override
    public void ended(Failure failure) {
        if (!warned) {
            warned = true;
            Log.warn("only fenced writes will notice a forced release of %s: %s", label, failure.message());
        }
        var unused = core.loop.after(WATCH_PAUSE_MS, () -> watchKey(0));
    }
}
