package quorate;

import java.util.HashMap;
import java.util.HashSet;
import java.util.List;
import java.util.Map;
import java.util.Set;
import quorate.internal.v1.KeepAliveRequest;
import quorate.internal.v1.KeepAliveResponse;
import quorate.internal.v1.LeaseGrpc;

/**
 * Notices that the member of a waiting call is silent. Only the loop uses it.
 *
 * <p>A unary call gets no idle messages. So the waiting calls of a connection share a sentinel: a stream without
 * requests.
 */
final class Sentinels {
    /** A call that waits. */
    interface Waiter {
        /** Its member is silent. */
        void late();
    }

    private final Core core;
    private final Map<Connection, Sentinel> all = new HashMap<>();

    Sentinels(Core core) {
        this.core = core;
    }

    void add(Connection connection, Waiter waiter) {
        all.computeIfAbsent(connection, key -> new Sentinel(core, key)).waiters.add(waiter);
    }

    /** Opens the stream of a connection that has a waiter. */
    void watch(Connection connection) {
        all.get(connection).start();
    }

    void remove(Connection connection, Waiter waiter) {
        Sentinel sentinel = all.get(connection);
        if (sentinel != null && sentinel.waiters.remove(waiter) && sentinel.waiters.isEmpty()) {
            all.remove(connection);
            sentinel.stop();
            connection.unpin();
        }
    }

    private static final class Sentinel extends MemberStream<KeepAliveRequest, KeepAliveResponse> {
        final Set<Waiter> waiters = new HashSet<>();
        private final Connection connection;

        Sentinel(Core core, Connection connection) {
            super(core, LeaseGrpc.getKeepAliveMethod(), PAUSE_MAX_DEFAULT_MS);
            this.connection = connection;
            connection.pin();
        }

        @Override
        Connection choose() {
            return connection;
        }

        @Override
        void silent() {
            // The last waiter that leaves stops this stream.
            List.copyOf(waiters).forEach(Waiter::late);
        }

        @Override
        void opened(Connection opened) {}

        @Override
        void received(KeepAliveResponse message) {}

        @Override
        void broke(Failure failure) {
            // A member that refuses a new stream without a reason is going away, and cannot be observed any longer.
            if (failure.nature() == Failure.Nature.MEMBER && failure.reason() == null) {
                silent();
            }
        }
    }
}
