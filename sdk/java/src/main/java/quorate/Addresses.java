package quorate;

import java.io.IOException;
import java.net.InetAddress;
import java.net.InetSocketAddress;
import java.net.SocketAddress;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.Collections;
import java.util.Comparator;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Executor;
import java.util.concurrent.Future;
import java.util.concurrent.ThreadLocalRandom;
import java.util.concurrent.atomic.AtomicReference;
import quorate.internal.grpc.ProxyDetector;

/**
 * The addresses of one endpoint, in the order in which its next connection tries them.
 *
 * <p>The order is fixed, and each connection begins after the address of the previous one. So the client reaches each
 * member behind a name in turn, however DNS shuffles its answers. At most one lookup runs at a time.
 */
final class Addresses {
    /** A slower lookup does not delay a connection that can use the last addresses. Leases expire meanwhile. */
    private static final long LOOKUP_MS = 500;

    /** {@code host:port}, as configured. */
    final String endpoint;

    final String host;
    private final int port;
    private final AtomicReference<CompletableFuture<List<SocketAddress>>> lookup = new AtomicReference<>();

    /** The result of the last lookup that has succeeded, or null. */
    private volatile List<InetAddress> known;

    /** Null before the end of the first connection. */
    private volatile InetAddress previous;

    Addresses(String endpoint) {
        this.endpoint = endpoint;
        int colon = endpoint.lastIndexOf(':');
        host = endpoint.substring(0, colon).replaceAll("[\\[\\]]", "");
        port = Integer.parseInt(endpoint.substring(colon + 1));
    }

    /** Lets the next connection begin after this address. Null has no effect. */
    void leave(InetAddress address) {
        if (address != null) {
            previous = address;
        }
    }

    /** Looks the name up on the executor. The future fails only if no lookup has ever succeeded. */
    CompletableFuture<List<SocketAddress>> next(Loop loop, Executor executor, ProxyDetector proxies) {
        var result = new CompletableFuture<List<SocketAddress>>();
        Future<?> timer = loop.after(LOOKUP_MS, () -> useKnown(result));
        Core.when(Core.shared(lookup, () -> start(executor, proxies)), (found, error) -> {
            timer.cancel(false);
            if (error != null) {
                useKnown(result);
            }
            Core.settle(result, found, error);
        });
        return result;
    }

    private void useKnown(CompletableFuture<List<SocketAddress>> result) {
        if (known != null) {
            result.complete(inTurn());
        }
    }

    private CompletableFuture<List<SocketAddress>> start(Executor executor, ProxyDetector proxies) {
        var found = new CompletableFuture<List<SocketAddress>>();
        executor.execute(() -> {
            try {
                found.complete(lookUp(proxies));
            } catch (IOException | RuntimeException error) {
                found.completeExceptionally(error);
            }
        });
        return found;
    }

    private List<SocketAddress> lookUp(ProxyDetector proxies) throws IOException {
        // An HTTP proxy resolves the name itself. The JDK selects proxies by URI, which cannot have an underscore.
        SocketAddress proxied =
                host.contains("_") ? null : proxies.proxyFor(InetSocketAddress.createUnresolved(host, port));
        if (proxied != null) {
            return List.of(proxied);
        }
        known = List.of(InetAddress.getAllByName(host));
        return inTurn();
    }

    private List<SocketAddress> inTurn() {
        return order(known, previous).stream()
                .<SocketAddress>map(address -> new InetSocketAddress(address, port))
                .toList();
    }

    /**
     * Sorts the family of the first address before the other family, and begins after {@code previous}. Without one, it
     * begins at a random address of the first family.
     */
    static List<InetAddress> order(List<InetAddress> found, InetAddress previous) {
        Class<?> family = found.get(0).getClass();
        Comparator<InetAddress> order = Comparator.comparing((InetAddress each) -> !family.isInstance(each))
                .thenComparing(InetAddress::getAddress, Arrays::compareUnsigned);
        var all = new ArrayList<>(found.stream().distinct().sorted(order).toList());
        long skipped = previous == null
                ? ThreadLocalRandom.current()
                        .nextLong(all.stream().filter(family::isInstance).count())
                : all.stream()
                        .filter(each -> order.compare(each, previous) <= 0)
                        .count();
        Collections.rotate(all, -(int) skipped);
        return all;
    }
}
