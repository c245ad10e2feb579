package quorate;

import java.util.EnumSet;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Future;
import java.util.function.Consumer;
import java.util.function.Function;
import java.util.function.ToLongFunction;
import quorate.Failure.Nature;
import quorate.QuorateException.Happened;
import quorate.QuorateException.Kind;
import quorate.internal.google.protobuf.MessageLite;
import quorate.internal.grpc.MethodDescriptor;
import quorate.internal.v1.ClusterGrpc;
import quorate.internal.v1.MemberListRequest;
import quorate.internal.v1.StatusResponse;

/**
 * One unary call with its retries. It ends by its deadline, unless the answer of a read is still arriving.
 *
 * <p>The attempts follow each other, each on the thread that ended the previous step. So a call that succeeds at once
 * never passes the loop. Only {@link #abort} runs concurrently.
 */
final class Call<Q, A> {
    /** A cluster elects a new leader within half a second, so the pause stays short. */
    private static final long PAUSE_MAX_MS = 250;

    /** A later attempt would be cut off by the deadline, and leave the outcome unknown. */
    private static final long LAST_ATTEMPT_MS = 50;

    /** On a thin link, the repetition of a larger write would only compete with its first attempt. */
    private static final int LARGE_BYTES = 256 << 10;

    /** A member gives these refusals only after it has looked up the write id, so they also settle earlier attempts. */
    private static final Set<Reason> DECISIVE = EnumSet.of(
            Reason.PRECONDITION,
            Reason.LOCK_LOST,
            Reason.KEY_NOT_FOUND,
            Reason.LEASE_NOT_FOUND,
            Reason.COMPACTED,
            Reason.FUTURE_REVISION);

    final CompletableFuture<A> result = new CompletableFuture<>();
    private final Core core;
    private final MethodDescriptor<Q, A> method;
    private final Function<quorate.internal.v1.WriteId, Q> request;
    private final boolean writes;

    /** Null for a call without a write id. */
    private final ToLongFunction<A> logIndex;

    private Consumer<Failure> onFailure = failure -> {};
    private Trace trace = Trace.NONE;
    private long timeoutMs;
    private long deadlineMs;
    private int failures;
    private Failure last;
    private WriteId id;
    private boolean repeated;
    private boolean ended;
    private boolean inFlight;

    /** An earlier attempt may have been applied. */
    private boolean inDoubt;

    private volatile Exchange<A> exchange;

    private Call(
            Core core,
            MethodDescriptor<Q, A> method,
            Function<quorate.internal.v1.WriteId, Q> request,
            boolean writes,
            ToLongFunction<A> logIndex) {
        this.core = core;
        this.method = method;
        this.request = request;
        this.writes = writes;
        this.logIndex = logIndex;
        timeoutMs = core.timeoutMs();
    }

    static <Q, A> Call<Q, A> read(Core core, MethodDescriptor<Q, A> method, Q request) {
        return new Call<>(core, method, id -> request, false, null);
    }

    /** A write that needs no id, because applying it twice has the same effect as once. */
    static <Q, A> Call<Q, A> idempotent(Core core, MethodDescriptor<Q, A> method, Q request) {
        return new Call<>(core, method, id -> request, true, null);
    }

    static <Q, A> Call<Q, A> write(
            Core core,
            MethodDescriptor<Q, A> method,
            Function<quorate.internal.v1.WriteId, Q> request,
            ToLongFunction<A> logIndex) {
        return new Call<>(core, method, request, true, logIndex);
    }

    /** Uses the id of an earlier call, unless it is null. */
    Call<Q, A> repeating(WriteId earlier) {
        if (earlier != null && earlier.client != core.writeIds.client) {
            throw Failure.invalid("the write id belongs to another client; use the client that it came from");
        }
        id = earlier;
        repeated = earlier != null;
        inDoubt = repeated;
        return this;
    }

    /** Replaces the timeout of the client. */
    Call<Q, A> within(long limitMs) {
        timeoutMs = limitMs;
        return this;
    }

    /** Makes the member's span a child of this one. A user's call takes the current span by itself. */
    Call<Q, A> in(Trace parent) {
        trace = parent;
        return this;
    }

    /** Whether an attempt without an answer may have been applied. */
    synchronized boolean wasInDoubt() {
        return inDoubt;
    }

    /** The observer sees the failure before the caller does. */
    Call<Q, A> onFailure(Consumer<Failure> observer) {
        onFailure = observer;
        return this;
    }

    /** Runs the call for a user who waits. */
    A await() {
        return Core.await(startForUser().result, this::abort);
    }

    <T> CompletableFuture<T> async(Function<A, T> convert) {
        return core.publish(startForUser().result, convert, this::abort, answer -> {});
    }

    private Call<Q, A> startForUser() {
        trace = Trace.current();
        if (core.isClosing()) {
            abort(Failure.CLOSED);
        }
        return result.isDone() ? this : start();
    }

    Call<Q, A> start() {
        core.calls.add(this);
        if (core.isClosed()) {
            abort(Failure.CLOSED);
            return this;
        }
        // The first channel of a process loads gRPC's classes, which must not use up the time.
        Connection first = core.endpoints.pick();
        deadlineMs = core.transport.nowMs() + timeoutMs;
        attempt(first);
        return this;
    }

    /** Stops the retries. A request that was already sent may still be applied. */
    void abort(Failure why) {
        end(why);
        Exchange<A> running = exchange;
        if (running != null) {
            running.abandon();
        }
    }

    private void attempt(Connection connection) {
        long untilMs = Math.min(deadlineMs, core.transport.nowMs() + core.attemptMs(timeoutMs));
        CompletableFuture<String> prepared =
                connection.prepare(logIndex != null && id == null && core.writeIds.isStale());
        if (prepared.isDone() && !prepared.isCompletedExceptionally()) {
            send(connection, prepared.join(), untilMs);
            return;
        }
        // Other calls share the preparation, so only a copy may time out.
        CompletableFuture<String> own = prepared.copy();
        Future<?> timer = core.transport.after(untilMs - core.transport.nowMs(), () -> own.complete(null));
        Core.when(own, (token, error) -> {
            timer.cancel(false);
            if (error != null) {
                failed(connection, Failure.of(error));
            } else if (token == null) {
                core.endpoints.late(connection);
                retry(Failure.unanswered(connection.address + ": no answer in time"));
            } else {
                send(connection, token, untilMs);
            }
        });
    }

    private void send(Connection connection, String token, long untilMs) {
        synchronized (this) {
            if (ended) {
                return;
            }
            inFlight = true;
            if (logIndex != null && id == null) {
                id = core.writeIds.next();
            }
        }
        Q message = request.apply(id == null ? null : core.writeIds.wire(id));
        if (!writes || untilMs == deadlineMs || ((MessageLite) message).getSerializedSize() <= LARGE_BYTES) {
            transmit(connection, message, token, untilMs);
            return;
        }
        // A linearizable read shows that this member has a quorum. The write then gets all the time.
        var check = connection.unary(
                ClusterGrpc.getMemberListMethod(),
                MemberListRequest.getDefaultInstance(),
                Connection.headers(token, trace),
                Math.max(1, untilMs - core.transport.nowMs()));
        Core.when(check, (answer, error) -> {
            if (error != null && Failure.of(error).isTemporary()) {
                failed(connection, Failure.of(error).with(Happened.NO));
            } else if (!result.isDone()) {
                transmit(connection, message, token, deadlineMs);
            }
        });
    }

    private void transmit(Connection connection, Q message, String token, long untilMs) {
        long leftMs = Math.max(1, untilMs - core.transport.nowMs());
        Exchange<A> sent = connection.send(method, message, writes, token, trace, leftMs);
        exchange = sent;
        Core.when(sent, (answer, error) -> {
            if (error == null) {
                succeeded(connection, answer);
            } else if (!result.isDone()) {
                failed(connection, core.settings.login().explain(Failure.of(error), token));
            }
        });
    }

    private void succeeded(Connection connection, A answer) {
        synchronized (this) {
            if (ended) {
                return;
            }
            ended = true;
        }
        core.endpoints.succeeded(connection);
        if (!(answer instanceof StatusResponse)) {
            core.reach.sawQuorum();
            core.leaderSearch.countCall();
        }
        if (id != null) {
            core.writeIds.sawAnswer(id, logIndex.applyAsLong(answer));
            if (!repeated) {
                core.writeIds.acknowledge(id);
            }
        }
        core.calls.remove(this);
        result.complete(answer);
    }

    private void failed(Connection connection, Failure failure) {
        synchronized (this) {
            inFlight = false;
            inDoubt |= failure.happened() != Happened.NO;
        }
        core.endpoints.failed(connection, failure);
        if (core.endpoints.mayPass(failure)) {
            retry(failure);
        } else {
            end(failure);
        }
    }

    private void retry(Failure failure) {
        // A refusal or a wrong setting says more than a member that does not answer.
        if (last == null || !isSilence(failure) || isSilence(last)) {
            last = failure;
        }
        long leftMs = deadlineMs - core.transport.nowMs();
        long pauseMs = Loop.pauseMs(failure, failures++, PAUSE_MAX_MS);
        if (pauseMs + Math.min(LAST_ATTEMPT_MS, timeoutMs / 10) >= leftMs) {
            end(Failure.timedOut(timeoutMs - leftMs, last));
        } else if (!result.isDone()) {
            var unused = core.loop.after(pauseMs, () -> attempt(core.endpoints.pick()));
        }
    }

    private static boolean isSilence(Failure failure) {
        return failure.nature() == Nature.MEMBER && failure.reason() == null;
    }

    private void end(Failure failure) {
        Happened happened;
        WriteId used;
        synchronized (this) {
            if (ended) {
                return;
            }
            ended = true;
            used = id;
            if (!writes) {
                happened = Happened.NO;
            } else if (failure.happened() == Happened.YES || (used != null && DECISIVE.contains(failure.reason()))) {
                happened = failure.happened();
            } else {
                happened = inDoubt || inFlight ? Happened.UNKNOWN : Happened.NO;
            }
        }
        Failure outcome = failure.with(happened);
        if (used != null && happened == Happened.NO && outcome.kind() != Kind.RETRY && !repeated) {
            core.writeIds.acknowledge(used);
            used = null;
        }
        if (happened == Happened.UNKNOWN) {
            outcome = outcome.saying(outcome.message() + "; the write may have been applied");
        }
        core.calls.remove(this);
        core.reach.gaveUp(failure);
        onFailure.accept(outcome);
        result.completeExceptionally(new Failure.Thrown(outcome, used));
    }
}
