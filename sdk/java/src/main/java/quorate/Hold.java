package quorate;

import com.google.protobuf.ByteString;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import quorate.QuorateException.Kind;
import quorate.v1.Event;
import quorate.v1.Header;
import quorate.v1.LeaseGrpc;
import quorate.v1.RevokeRequest;
import quorate.v1.RevokeResponse;
import quorate.v1.WatchCreate;

/**
 * A lease that this client renews, with the key of its lock or leadership if it has one.
 *
 * <p>A hold counts as lost before its lease can have ended, and as soon as its key is seen to be deleted. A loss is
 * final.
 */
final class Hold implements Core.Resource, Watches.Sink {
    /** After the watch of the key was refused, it is tried again after this time. */
    private static final long WATCH_PAUSE_MS = 2000;

    /** The key of a lock or leadership, which existed at the revision of the header. */
    record Key(ByteString name, long token, Header header) {}

    final long leaseId;
    final long ttlMs;

    /** Null for a plain lease. */
    final Key key;

    /** Completes when the lease is known to last for a while. */
    final CompletableFuture<Hold> ready = new CompletableFuture<>();

    /** The future of the user. It completes on a callback thread. */
    final CompletableFuture<QuorateException> lost = new CompletableFuture<>();

    private final Core core;
    private final String label;
    private final CompletableFuture<Void> released = new CompletableFuture<>();
    private Moment since = Moment.now();
    private long validMs;
    private String loss;
    private Failure renewalFailure;
    private boolean releasing;
    private boolean closeCalled;

    // Only the loop uses these.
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
            watchKey(key.header().getRevision() + 1);
        }
    }

    /** The cluster has confirmed a request that was sent at {@code sent}. */
    void confirm(Moment sent, long confirmedMs) {
        if (isLost()) {
            return;
        }
        synchronized (this) {
            since = sent;
            validMs = confirmedMs - Math.min(confirmedMs / 10, 1000);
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
        core.loop.run(this::stop);
        ready.completeExceptionally(failure(why).thrown());
        if (tell) {
            tell(why);
        }
    }

    private void tell(String why) {
        core.loop.callback(() -> {
            Loop.LOG.warn("{} is lost: {}", label, why);
            lost.complete(failure(why).exception());
        });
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

    private Failure failure(String why) {
        Reason reason = key == null ? Reason.LEASE_NOT_FOUND : Reason.LOCK_LOST;
        return Failure.local(Kind.REACQUIRE, reason, label + " is lost: " + why);
    }

    /** Releases the hold and waits. The first call throws if a lock or leadership was lost. */
    void close() {
        boolean first;
        synchronized (this) {
            first = !closeCalled;
            closeCalled = true;
        }
        release();
        try {
            Core.join(released);
        } catch (QuorateException error) {
            if (first && key != null) {
                throw error;
            }
        }
    }

    @Override
    public void shutDown() {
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
            core.cleanUp(this::revoke, ttlMs);
            released.completeExceptionally(failure(earlier).thrown());
            answered.complete(null);
            return;
        }
        Core.when(revoke().start().result, (answer, error) -> {
            revoked(answer, error == null ? null : Failure.of(error));
            answered.complete(null);
        });
    }

    private void revoked(RevokeResponse answer, Failure failure) {
        core.loop.run(this::stop);
        boolean gone =
                failure == null ? key != null && answer.getDeleted() == 0 : failure.reason() == Reason.LEASE_NOT_FOUND;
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
            Loop.LOG.warn("{} is not released yet, and ends within {} ms: {}", label, ttlMs, failure.message());
            core.cleanUp(this::revoke, ttlMs);
        }
        core.loop.callback(() -> lost.cancel(false));
        released.complete(null);
    }

    private Call<?, RevokeResponse> revoke() {
        return Call.write(
                core,
                LeaseGrpc.getRevokeMethod(),
                id -> RevokeRequest.newBuilder().setId(id).setLeaseId(leaseId).build(),
                RevokeResponse::getLogIndex);
    }

    private void stop() {
        stopped = true;
        core.keeper.remove(this);
        if (watch != null) {
            watch.cancel();
        }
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
            Loop.LOG.warn("only fenced writes will notice a forced release of {}: {}", label, failure.message());
        }
        var unused = core.loop.after(WATCH_PAUSE_MS, () -> watchKey(0));
    }
}
