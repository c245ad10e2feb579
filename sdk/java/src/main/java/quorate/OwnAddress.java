package quorate;

import java.io.IOException;
import java.net.BindException;
import java.net.DatagramSocket;
import java.net.InetAddress;
import java.net.InetSocketAddress;
import java.util.concurrent.CompletableFuture;
import quorate.internal.v1.AdminGrpc;
import quorate.internal.v1.StatusRequest;

/** Finds the address under which other hosts reach this program: the local end of the route to a member. */
final class OwnAddress {
    /** A route does not depend on the port, and nothing is sent. */
    private static final int ANY_PORT = 9;

    private OwnAddress() {}

    /** True for no address, and for the spellings of {@code 0.0.0.0} and {@code ::}. */
    static boolean isMissing(String address) {
        return address.matches("[0.:\\[\\]]*");
    }

    /** The argument is an address that {@link #find} has given, so this needs no lookup. */
    static boolean isLoopback(String address) {
        return new InetSocketAddress(address, 0).getAddress().isLoopbackAddress();
    }

    /** True if the host no longer has an address that {@link #find} has given. This neither sends nor blocks. */
    static boolean isLost(String address) {
        try {
            new DatagramSocket(new InetSocketAddress(address, 0)).close();
            return false;
        } catch (IOException error) {
            // Java's form of "address not available". Other errors, such as too many open files, prove nothing.
            return error instanceof BindException;
        }
    }

    /** The future fails if another attempt may do better. */
    static CompletableFuture<String> find(Core core, InetAddress member) {
        var found = new CompletableFuture<String>();
        core.loop.callback(() -> {
            try {
                InetAddress local = routeTo(member);
                if (local.isLoopbackAddress()) {
                    local = besideMember(core, local);
                }
                // Other hosts have other names for the scope of an IPv6 address.
                found.complete(local.getHostAddress().replaceFirst("%.*", ""));
            } catch (IOException | RuntimeException error) {
                String text = "cannot find the address of this program: " + error.getMessage();
                found.completeExceptionally(Failure.unanswered(text).thrown());
            }
        });
        return found;
    }

    /** A program that reaches its member on loopback must not publish that, if the member serves other hosts too. */
    private static InetAddress besideMember(Core core, InetAddress loopback) {
        try {
            var status = Core.join(Call.read(core, AdminGrpc.getStatusMethod(), StatusRequest.getDefaultInstance())
                    .start()
                    .result);
            String host = status.getMember().getClientAddress().replaceAll("^\\w+://|:\\d+$", "");
            InetAddress local = isMissing(host) ? loopback : routeTo(InetAddress.getByName(host));
            return local.isLoopbackAddress() ? loopback : local;
        } catch (QuorateException error) {
            if (error.failure.isOutage()) {
                throw error;
            }
            return loopback;
        } catch (IOException noRoute) {
            return loopback;
        }
    }

    private static InetAddress routeTo(InetAddress remote) throws IOException {
        try (var socket = new DatagramSocket()) {
            socket.connect(new InetSocketAddress(remote, ANY_PORT));
            InetAddress local = socket.getLocalAddress();
            if (local.isAnyLocalAddress()) {
                throw new IOException("the system names no route to " + remote);
            }
            return local;
        }
    }
}
