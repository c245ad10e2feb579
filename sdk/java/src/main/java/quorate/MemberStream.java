package quorate;

import quorate.QuorateException.Happened;
import quorate.internal.google.protobuf.MessageLite;
import quorate.internal.grpc.ClientCall;
import quorate.internal.grpc.Metadata;
import quorate.internal.grpc.MethodDescriptor;
import quorate.internal.grpc.Status;

/** A stream that moves to another member when its member fails or is silent. Only the loop uses it. */
abstract class MemberStream<Q, A extends MessageLite> {
    /** The longest pause between attempts, unless leases depend on the stream. */
    static final long PAUSE_MAX_DEFAULT_MS = 500;

    private static final Metadata.Key<String> IDLE =
            Metadata.Key.of("quorate-idle-ms", Metadata.ASCII_STRING_MARSHALLER);

    /** The silence of a member is checked this often. */
    private static final long TICK_MS = 250;

    /** A member sends a message each second. It is silent after this time without one, by the clock of the transport. */
    private static final long SILENT_MS = 2250;

    /** The number of messages that may wait for the loop. */
    private static final int READ_AHEAD = 16;

    /** A stream that has lived this long resets the back-off. */
    private static final long STABLE_MS = 1000;

    final Core core;
    private final MethodDescriptor<Q, A> method;
    private final long pauseMaxMs;
    private final Loop.Timer timer;
    private boolean running;
    private int failures;
    private Failure lastFailure;

    /** Null while the stream is stopped or pauses. */
    private Attempt current;

    MemberStream(Core core, MethodDescriptor<Q, A> method, long pauseMaxMs) {
        this.core = core;
        this.method = method;
        this.pauseMaxMs = pauseMaxMs;
        timer = core.loop.timer();
    }

    /** A call is open, and takes requests. */
    abstract void opened(Connection connection);

    abstract void received(A message);

    /** The call is over. Another one follows, unless this method calls {@link #stop}. */
    abstract void broke(Failure failure);

    /** The next call begins to connect. */
    void connecting() {}

    Connection choose() {
        return core.endpoints.pick();
    }

    /** Whether to give up an attempt before its member counts as silent. */
    boolean shouldLeave(Connection connection) {
        return false;
    }

    /** Lets the whole client leave a member that has failed. */
    void blame(Connection connection, Failure failure) {
        core.endpoints.failed(connection, failure);
    }

    long pauseMs(Failure failure) {
        return core.endpoints.mayPass(failure) ? Loop.pauseMs(failure, failures++, pauseMaxMs) : pauseMaxMs;
    }

    /** {@link #isWritable} may have become true. */
    void writable() {}

    /** The member has ended the call with OK. */
    void completed() {
        fail(Failure.unanswered(address() + ": the member has ended the stream"));
    }

    /** The member has sent nothing, not even an idle message. */
    void silent() {
        fail(Failure.unanswered(address() + ": the member is silent"));
    }

    final void start() {
        if (!running) {
            running = true;
            connect();
        }
    }

    final void stop() {
        running = false;
        disconnect();
    }

    final boolean isOpen() {
        return current != null && current.call != null;
    }

    final boolean isRetired() {
        return current != null && current.connection.isRetired();
    }

    /** Whether a request would leave without waiting in a queue. */
    final boolean isWritable() {
        return isOpen() && current.call.isReady();
    }

    /** Why the last call broke. Null once a member has answered again. */
    final Failure lastFailure() {
        return lastFailure;
    }

    /** Whether no retry helps. A stream that has worked outlasts a wrong certificate, which an operator will replace. */
    final boolean endsStream(Failure failure, boolean hasWorked) {
        return !core.endpoints.mayPass(failure) && !(hasWorked && failure.nature() == Failure.Nature.UNUSABLE);
    }

    final void send(Q request) {
        current.call.sendMessage(request);
        if (method.getType().clientSendsOneMessage()) {
            current.call.halfClose();
        }
    }

    /** Gives up the call, because the member has not answered a request in time. */
    final void late() {
        if (current != null) {
            core.endpoints.late(current.connection);
            reconnect(Failure.unanswered(address() + ": no answer in time"));
        }
    }

    /** An open call keeps the rights of its token, so a replaced token needs a new call. */
    final void useNewestToken() {
        Login login = core.settings.login();
        if (isOpen() && login.user == null && !current.token.equals(login.token())) {
            reconnect(Failure.unanswered("the token was replaced"));
        }
    }

    final void fail(Failure failure) {
        blame(current.connection, failure);
        reconnect(failure.with(Happened.NO));
    }

    /** Null while the stream is stopped or pauses. */
    final String address() {
        return current == null ? null : current.connection.address;
    }

    private void reconnect(Failure failure) {
        if (Loop.nowMs() - current.sinceMs >= STABLE_MS) {
            failures = 0;
        }
        disconnect();
        lastFailure = failure;
        broke(failure);
        if (running) {
            timer.set(pauseMs(failure), this::connect);
        }
    }

    private void connect() {
        var attempt = new Attempt(choose());
        current = attempt;
        timer.set(TICK_MS, attempt::tick);
        connecting();
        core.then(attempt.connection.prepare(false), attempt::open);
    }

    private void disconnect() {
        timer.cancel();
        if (isOpen()) {
            current.call.cancel("the stream is not needed any longer", null);
        }
        current = null;
    }

    /** One call at one member. Its events are ignored once it is not the current one. */
    private final class Attempt extends ClientCall.Listener<A> {
        final Connection connection;
        final Connection.Traffic traffic;
        final long sinceMs = Loop.nowMs();
        ClientCall<Q, A> call;
        String token;
        long heardAtMs = core.transport.nowMs();

        Attempt(Connection connection) {
            this.connection = connection;
            traffic = connection.new Traffic();
        }

        void open(String preparedToken, Throwable error) {
            if (!equals(current)) {
                return;
            }
            if (error != null) {
                fail(Failure.of(error));
                return;
            }
            token = preparedToken;
            heardAtMs = core.transport.nowMs();
            Metadata headers = Connection.headers(token);
            headers.put(IDLE, "1000");
            call = connection.newCall(method, traffic);
            call.start(this, headers);
            call.request(READ_AHEAD);
            opened(connection);
        }

        void tick() {
            long newestMs = Math.max(traffic.heardAtMs, connection.transferAtMs);
            if (core.transport.nowMs() - Math.max(newestMs, heardAtMs) > SILENT_MS) {
                silent();
            } else if (shouldLeave(connection)) {
                reconnect(Failure.unanswered(address() + ": the client has left the member"));
            } else {
                timer.set(TICK_MS, this::tick);
            }
        }

        @Override
        public void onMessage(A message) {
            core.loop.run(() -> {
                if (!equals(current)) {
                    return;
                }
                heardAtMs = core.transport.nowMs();
                call.request(1);
                if (!message.equals(message.getDefaultInstanceForType())) {
                    lastFailure = null;
                    core.endpoints.succeeded(connection);
                    received(message);
                }
            });
        }

        @Override
        public void onReady() {
            core.loop.run(MemberStream.this::writable);
        }

        @Override
        public void onClose(Status status, Metadata trailers) {
            core.loop.run(() -> {
                if (!equals(current)) {
                    return;
                }
                if (status.isOk()) {
                    completed();
                } else {
                    fail(core.settings.login().explain(Failure.of(status, trailers, connection.address, true), token));
                }
            });
        }
    }
}
