package quorate;

import java.util.ArrayList;
import java.util.Comparator;
import java.util.List;
import java.util.concurrent.ThreadLocalRandom;
import quorate.Failure.Nature;

/**
 * Chooses the member for each attempt. A client starts at a random endpoint, and stays with it until it fails. A failed
 * connection is replaced once, and the new one begins at the next address of its endpoint.
 */
final class Endpoints {
    /** A failed endpoint rests for up to this time, which doubles with each further failure. */
    private static final long REST_MIN_MS = 200;

    private static final long REST_MAX_MS = 5000;

    /** A timeout replaces only a connection of this age. Otherwise short timeouts could prevent every handshake. */
    private static final long REPLACE_AGE_MS = 2000;

    /** The search for the leader avoids an endpoint that has failed this recently. Its status may pass where calls do not. */
    private static final long DISTRUST_MS = 600_000;

    private static final class Endpoint {
        final Addresses addresses;
        Connection connection;
        int failures;
        long readyAtMs = Loop.nowMs();
        boolean unusable;

        Endpoint(String address) {
            addresses = new Addresses(address);
        }
    }

    private final Core core;
    private final List<Endpoint> all;

    /** Also the retired connections that still have calls. */
    private final List<Connection> open = new ArrayList<>();

    private int current;
    private Connection afterClose;

    Endpoints(Core core, List<String> addresses) {
        this.core = core;
        all = addresses.stream().map(Endpoint::new).toList();
        current = ThreadLocalRandom.current().nextInt(all.size());
    }

    /** If all endpoints rest, this takes the one that is ready first. */
    synchronized Connection pick() {
        if (afterClose != null) {
            return afterClose;
        }
        long now = Loop.nowMs();
        for (int step = 0; step < all.size() && all.get(current).readyAtMs > now; step++) {
            current = (current + 1) % all.size();
        }
        if (all.get(current).readyAtMs > now) {
            current = all.indexOf(all.stream()
                    .min(Comparator.comparingLong(each -> each.readyAtMs))
                    .orElseThrow());
        }
        return connectionOf(all.get(current));
    }

    /** The connection to this endpoint, without a move of the client. For null, this is {@link #pick}. */
    synchronized Connection at(String address) {
        return all.stream()
                .filter(each -> afterClose == null && each.addresses.endpoint.equals(address))
                .findAny()
                .map(this::connectionOf)
                .orElseGet(this::pick);
    }

    /** Null if the client has left {@code home}, or must not move to this endpoint. */
    synchronized Connection candidate(Connection home, String address) {
        if (afterClose != null || !home.equals(all.get(current).connection) || home.address.equals(address)) {
            return null;
        }
        return all.stream()
                .filter(each -> each.addresses.endpoint.equals(address))
                .filter(each -> each.failures == 0 || each.readyAtMs + DISTRUST_MS < Loop.nowMs())
                .findAny()
                .map(this::connectionOf)
                .orElse(null);
    }

    /** Keeps one of the two connections, unless a failure has moved the client meanwhile. */
    void settle(Connection home, Connection candidate, boolean isLeader) {
        Connection left = isLeader ? home : candidate;
        synchronized (this) {
            Endpoint found = endpointOf(candidate);
            if (found == null || !home.equals(all.get(current).connection)) {
                return;
            }
            endpointOf(left).connection = null;
            current = isLeader ? all.indexOf(found) : current;
        }
        left.retire();
    }

    private Connection connectionOf(Endpoint endpoint) {
        if (endpoint.connection == null) {
            open.removeIf(Connection::isTerminated);
            endpoint.connection = new Connection(core, endpoint.addresses);
            open.add(endpoint.connection);
        }
        return endpoint.connection;
    }

    synchronized void succeeded(Connection connection) {
        Endpoint endpoint = endpointOf(connection);
        if (endpoint != null) {
            endpoint.failures = 0;
            endpoint.unusable = false;
        }
    }

    /** The endpoint has not answered in time. */
    void late(Connection connection) {
        core.reach.failed(Failure.unanswered(connection.address + ": no answer in time"));
        rest(connection, false, Loop.nowMs() - connection.createdMs >= REPLACE_AGE_MS);
    }

    /** Leaves the endpoint if the failure is its own. It gets a new connection, which may lead to another member. */
    void failed(Connection connection, Failure failure) {
        if (failure.nature() == Nature.MEMBER || failure.nature() == Nature.UNUSABLE) {
            core.reach.failed(failure);
            Log.debug("leaving %s: %s", connection.address, failure.message());
            rest(connection, failure.nature() == Nature.UNUSABLE, true);
        }
    }

    /** The time since bytes of a large message last arrived from any member. */
    synchronized long sinceTransferMs() {
        return core.transport.nowMs()
                - open.stream().mapToLong(each -> each.transferAtMs).max().orElse(Loop.NEVER_MS);
    }

    /** Whether another attempt may succeed without the help of people. */
    synchronized boolean mayPass(Failure failure) {
        return failure.isTemporary()
                || (failure.nature() == Nature.UNUSABLE && !all.stream().allMatch(e -> e.unusable));
    }

    private void rest(Connection connection, boolean unusable, boolean replace) {
        synchronized (this) {
            Endpoint endpoint = endpointOf(connection);
            if (endpoint == null) {
                return;
            }
            long limit = Math.min(REST_MIN_MS << Math.min(endpoint.failures++, 16), REST_MAX_MS);
            endpoint.readyAtMs = Loop.nowMs() + ThreadLocalRandom.current().nextLong(limit / 2, limit);
            endpoint.unusable = unusable;
            // The client moves on even if the rest is over before its next request.
            if (all.get(current).equals(endpoint)) {
                current = (current + 1) % all.size();
            }
            if (!replace) {
                return;
            }
            endpoint.addresses.leave(connection.dialer.address());
            endpoint.connection = null;
        }
        connection.retire();
    }

    /** Null for a connection that was replaced. Its fate says nothing about the present one. */
    private Endpoint endpointOf(Connection connection) {
        for (Endpoint endpoint : all) {
            if (connection.equals(endpoint.connection)) {
                return endpoint;
            }
        }
        return null;
    }

    /** Later attempts get a closed connection, at which they fail. */
    void close() {
        List<Connection> connections;
        synchronized (this) {
            afterClose = open.isEmpty() ? pick() : open.get(0);
            connections = List.copyOf(open);
        }
        connections.forEach(Connection::close);
    }
}
