package quorate;

import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.function.Function;
import java.util.function.LongFunction;
import java.util.function.Supplier;
import quorate.QuorateException.Happened;
import quorate.internal.google.protobuf.ByteString;
import quorate.internal.grpc.MethodDescriptor;
import quorate.internal.v1.AcquireResponse;
import quorate.internal.v1.LockGrpc;

/**
 * Waits for a lock or a leadership, at any member. It runs on the loop.
 *
 * <p>All attempts have one id, so the claim keeps its position in the queue. A caller that stops waiting leaves no claim
 * behind, even if the grant arrives at that moment.
 */
final class Claim<Q, A> implements Core.Resource {
    /** The value of {@code waitMs} for a wait without a limit. */
    static final long UNLIMITED = -1;

    static final long TTL_DEFAULT_MS = 10_000;
    private static final long PAUSE_MAX_MS = 250;

    /** A member's answer to a limited wait may arrive this much later than the limit. */
    private static final long ANSWER_SLACK_MS = 1000;

    /** Most grants come sooner than this, and need no sentinel. */
    private static final long SENTINEL_AFTER_MS = 200;

    /** A cancel would end the position, so the call at a silent member stays until another member has taken over. */
    private static final long HANDOVER_MS = 2000;

    /**
     * What a caller asks for.
     *
     * @param isAlone whether the hold excludes all others
     * @param sharing the owner and then the mode of a reentrant claim, and null for other claims
     */
    record Terms(ByteString name, long id, boolean isAlone, List<?> sharing) {
        boolean hasOwnerOf(Terms other) {
            return sharing != null && other.sharing != null && sharing.get(0).equals(other.sharing.get(0));
        }

        boolean joins(Terms other) {
            return sharing != null && sharing.equals(other.sharing) && name.equals(other.name);
        }
    }

    /**
     * The calls of a lock or of an election.
     *
     * @param request makes the request from the remaining wait, which may be 0 or {@link #UNLIMITED}
     * @param withdraw removes the claim, whether it waits or holds
     */
    record Protocol<Q, A>(
            String label,
            Terms terms,
            MethodDescriptor<Q, A> method,
            LongFunction<Q> request,
            Function<A, AcquireResponse> grant,
            Supplier<Call<?, ?>> withdraw) {}

    private final Core core;
    private final Protocol<Q, A> protocol;
    private final long ttlMs;
    private final long waitMs;
    private final Moment asked = Moment.now();
    private final CompletableFuture<Hold> result = new CompletableFuture<>();
    private final Trace caller = Trace.current();

    /** The parent of the member's span: the span of the wait for a lock, and the caller's in an election. */
    private volatile Trace waiting = caller;

    private final Loop.Timer step;
    private final Loop.Timer limit;
    private Attempt current;
    private Hold hold;
    private boolean over;
    private boolean mayExist;
    private int failures;
    private Failure last;

    Claim(Core core, Protocol<Q, A> protocol, long ttlMs, long waitMs) {
        this.core = core;
        this.protocol = protocol;
        this.ttlMs = ttlMs;
        this.waitMs = waitMs;
        step = core.loop.timer();
        limit = core.loop.timer();
    }

    <G extends Guard> G await(Function<Hold, G> wrap, boolean isInterruptible) {
        if (waitMs != 0) {
            core.scopes.checkWait(protocol.terms(), protocol.label());
        }
        CompletableFuture<Hold> outcome = startTraced();
        G guard = wrap.apply(isInterruptible ? Core.await(outcome, this::abandon) : Core.join(outcome));
        guard.thread = Thread.currentThread();
        core.scopes.add(guard);
        return checked(guard);
    }

    <G extends Guard> CompletableFuture<G> async(Function<Hold, G> wrap) {
        return core.publish(startTraced(), granted -> checked(wrap.apply(granted)), this::abandon, Hold::leave);
    }

    /** The span of the wait has ended when the returned future completes. */
    private CompletableFuture<Hold> startTraced() {
        Trace span = lockSpan("quorate.lock.wait");
        if (!span.equals(Trace.NONE)) {
            waiting = span;
        }
        start();
        return result.whenComplete((granted, error) -> span.end(error != null));
    }

    private Trace lockSpan(String name) {
        boolean isLock = protocol.method().equals(LockGrpc.getAcquireMethod());
        return isLock ? caller.child(name, protocol.terms().name().toStringUtf8()) : Trace.NONE;
    }

    /** The guard is attached first, so that it misses no signal. */
    private static <G extends Guard> G checked(G guard) {
        guard.hold.attach(guard);
        Failure loss = guard.hold.lossOrSignal();
        if (loss != null) {
            guard.core.scopes.remove(guard);
            guard.hold.detach(guard);
            guard.hold.leave();
            throw loss.exception();
        }
        return guard;
    }

    /** Ends the wait if the hold belongs to the same owner. */
    private void join(Hold other) {
        if (!over && hold == null && other.key != null && protocol.terms().joins(other.key.terms()) && other.join()) {
            if (!result.complete(other)) {
                other.leave();
            }
            end(Failure.INTERRUPTED);
        }
    }

    private void start() {
        if (!core.adopt(this)) {
            result.completeExceptionally(Failure.CLOSED.thrown());
            return;
        }
        core.loop.run(() -> {
            if (protocol.terms().sharing() != null) {
                core.all(Hold.class).forEach(this::join);
            }
            if (waitMs != UNLIMITED && !over) {
                long limitMs = Math.max(waitMs == 0 ? 0 : waitMs + ANSWER_SLACK_MS, core.timeoutMs());
                limit.set(limitMs, () -> end(Failure.timedOut(limitMs, last)));
            }
            attempt();
        });
    }

    @Override
    public void shutDown() {
        abandon(Failure.CLOSED);
    }

    /** Any thread may call this. If the grant came first, the caller gets its hold. */
    private void abandon(Failure why) {
        if (result.completeExceptionally(why.thrown())) {
            core.loop.run(() -> end(why));
        }
    }

    private void attempt() {
        if (!over) {
            var attempt = new Attempt(core.endpoints.pick());
            current = attempt;
            step.set(Math.min(core.attemptMs(), HANDOVER_MS), attempt::late);
            core.then(attempt.connection.prepare(false), attempt::send);
        }
    }

    private void failed(Failure failure) {
        Attempt attempt = leave();
        core.endpoints.failed(attempt.connection, failure);
        if (Loop.nowMs() - attempt.sinceMs > HANDOVER_MS) {
            failures = 0;
        }
        retry(failure);
    }

    private void retry(Failure failure) {
        last = failure;
        if (!core.endpoints.mayPass(failure)) {
            end(failure);
            return;
        }
        // A member keeps the position only for 2 s, so the first retry does not pause.
        boolean atOnce = failures++ == 0 && failure.retryAfterMs() == 0;
        step.set(atOnce ? 0 : Loop.pauseMs(failure, failures, PAUSE_MAX_MS), this::attempt);
    }

    private Attempt leave() {
        Attempt attempt = current;
        current = null;
        step.cancel();
        if (attempt != null) {
            core.sentinels.remove(attempt.connection, attempt);
        }
        return attempt;
    }

    private void granted(AcquireResponse grant) {
        core.endpoints.succeeded(leave().connection);
        limit.cancel();
        var key = new Hold.Key(
                grant.getKey(), grant.getToken(), grant.getHeader(), protocol.terms(), grant.getDelayLeaseId());
        core.reach.sawQuorum();
        hold = new Hold(core, protocol.label(), grant.getLeaseId(), ttlMs, key);
        hold.span = lockSpan("quorate.lock.hold");
        hold.span.setToken(grant.getToken());
        hold.begin(asked);
        Core.when(hold.ready, (ready, error) -> {
            core.forget(this);
            if (error != null || !result.complete(ready)) {
                core.loop.run(() -> end(error == null ? Failure.INTERRUPTED : Failure.of(error)));
            } else if (protocol.terms().sharing() != null) {
                for (Claim<?, ?> other : core.all(Claim.class)) {
                    other.join(ready);
                }
            }
        });
    }

    private void end(Failure failure) {
        if (over) {
            return;
        }
        over = true;
        limit.cancel();
        Attempt attempt = leave();
        if (attempt != null && attempt.exchange != null) {
            mayExist = true;
            attempt.exchange.abandon();
        }
        if (hold != null) {
            hold.leave();
        } else if (mayExist) {
            core.cleanUp(protocol.withdraw(), ttlMs);
        }
        core.forget(this);
        core.reach.gaveUp(failure);
        result.completeExceptionally(failure.with(Happened.NO).thrown());
    }

    /** One call at one member. Its events are ignored once it is not the current one. */
    private final class Attempt implements Sentinels.Waiter {
        final Connection connection;
        final long sinceMs = Loop.nowMs();
        Exchange<A> exchange;

        Attempt(Connection connection) {
            this.connection = connection;
        }

        void send(String token, Throwable error) {
            if (!equals(current)) {
                return;
            }
            if (error != null) {
                failed(Failure.of(error));
                return;
            }
            long leftMs = waitMs <= 0 ? waitMs : Math.max(1, waitMs - (Loop.nowMs() - asked.monotonicMs()));
            // A gRPC deadline would end the position, so a waiting call has none.
            exchange = connection.unary(
                    protocol.method(), protocol.request().apply(leftMs), Connection.headers(token, waiting), 0);
            core.sentinels.add(connection, this);
            if (waitMs == 0) {
                step.set(core.attemptMs(), this::late);
            } else {
                step.set(SENTINEL_AFTER_MS, () -> core.sentinels.watch(connection));
            }
            core.then(exchange, (answer, failure) -> answered(answer, failure, token));
        }

        void answered(A answer, Throwable error, String token) {
            if (!equals(current)) {
                return;
            }
            if (error == null) {
                granted(protocol.grant().apply(answer));
            } else {
                Failure failure = core.settings.login().explain(Failure.of(error), token);
                // A member that ends a wait keeps the position for the next attempt.
                mayExist |= failure.happened() != Happened.NO || failure.isTemporary();
                failed(failure);
            }
        }

        @Override
        public void late() {
            leave();
            core.endpoints.late(connection);
            if (exchange != null) {
                mayExist = true;
                var unused = core.loop.after(HANDOVER_MS, exchange::abandon);
            }
            failures = 0;
            retry(Failure.unanswered(connection.address + ": no answer in time"));
        }
    }
}
