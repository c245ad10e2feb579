import io.grpc.CallOptions;
import io.grpc.Channel;
import io.grpc.ClientCall;
import io.grpc.Metadata;
import io.grpc.Server;
import io.grpc.ServerCall;
import io.grpc.ServerServiceDefinition;
import io.grpc.ServiceDescriptor;
import io.grpc.Status;
import io.grpc.netty.shaded.io.grpc.netty.NettyServerBuilder;
import java.io.IOException;
import java.net.InetAddress;
import java.net.InetSocketAddress;
import java.util.HashMap;
import java.util.HashSet;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.TimeUnit;
import quorate.v1.AdminGrpc;
import quorate.v1.KeepAliveRequest;
import quorate.v1.LeaseGrpc;
import quorate.v1.LockGrpc;
import quorate.v1.WatchGrpc;

/** Passes the benchmark's calls on to a member, and records which stream renews which leases. */
final class Relay {
    private final Channel member;
    private final Map<ServerCall<?, ?>, Set<Long>> renewed = new HashMap<>();

    Relay(Channel member) {
        this.member = member;
    }

    Server start() throws IOException {
        var server = NettyServerBuilder.forAddress(new InetSocketAddress(InetAddress.getLoopbackAddress(), 0));
        for (ServiceDescriptor service : List.of(
                AdminGrpc.getServiceDescriptor(),
                LeaseGrpc.getServiceDescriptor(),
                LockGrpc.getServiceDescriptor(),
                WatchGrpc.getServiceDescriptor())) {
            var definition = ServerServiceDefinition.builder(service);
            service.getMethods().forEach(method -> definition.addMethod(method, this::forward));
            server.addService(definition.build());
        }
        return server.build().start();
    }

    /** Waits until this many leases were renewed, and returns their number for each stream. */
    synchronized List<Integer> awaitRenewals(int leases) throws InterruptedException {
        long until = System.nanoTime() + TimeUnit.MINUTES.toNanos(1);
        while (renewed.values().stream().mapToInt(Set::size).sum() < leases) {
            if (until - System.nanoTime() < 0) {
                throw new IllegalStateException("some leases were not renewed within a minute");
            }
            wait(1000);
        }
        return renewed.values().stream().map(Set::size).toList();
    }

    private synchronized void record(ServerCall<?, ?> stream, long leaseId) {
        renewed.computeIfAbsent(stream, call -> new HashSet<>()).add(leaseId);
        notifyAll();
    }

    private <Q, A> ServerCall.Listener<Q> forward(ServerCall<Q, A> inbound, Metadata headers) {
        ClientCall<Q, A> outbound = member.newCall(inbound.getMethodDescriptor(), CallOptions.DEFAULT);
        inbound.sendHeaders(new Metadata());
        outbound.start(
                new ClientCall.Listener<>() {
                    @Override
                    public void onMessage(A answer) {
                        inbound.sendMessage(answer);
                    }

                    @Override
                    public void onClose(Status status, Metadata trailers) {
                        inbound.close(status, trailers);
                    }
                },
                headers);
        outbound.request(Integer.MAX_VALUE);
        inbound.request(Integer.MAX_VALUE);
        return new ServerCall.Listener<>() {
            @Override
            public void onMessage(Q request) {
                if (request instanceof KeepAliveRequest keepAlive) {
                    record(inbound, keepAlive.getLeaseId());
                }
                outbound.sendMessage(request);
            }

            @Override
            public void onHalfClose() {
                outbound.halfClose();
            }
        };
    }
}
