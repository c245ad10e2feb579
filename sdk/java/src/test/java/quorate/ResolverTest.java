package quorate;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertNull;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import io.grpc.ConnectivityState;
import io.grpc.Grpc;
import io.grpc.InsecureChannelCredentials;
import io.grpc.ManagedChannel;
import io.grpc.NameResolverRegistry;
import io.grpc.Server;
import io.grpc.Status;
import io.grpc.StatusRuntimeException;
import io.grpc.netty.shaded.io.grpc.netty.NettyServerBuilder;
import io.grpc.stub.StreamObserver;
import java.io.IOException;
import java.net.InetSocketAddress;
import java.util.ArrayList;
import java.util.HashSet;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.TimeUnit;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import quorate.v1.AdminGrpc;
import quorate.v1.StatusRequest;
import quorate.v1.StatusResponse;

class ResolverTest extends WithMember {
    private final List<Server> servers = new ArrayList<>();
    private final List<ManagedChannel> channels = new ArrayList<>();

    @BeforeEach
    void registerResolver() {
        NameResolverRegistry.getDefaultRegistry().register(q.nameResolver());
    }

    @AfterEach
    void stopGrpc() {
        channels.forEach(ManagedChannel::shutdownNow);
        servers.forEach(Server::shutdownNow);
    }

    /** Starts an instance of "orders" that answers with its id. */
    private Registration serve(String id, String address, String tag) throws IOException {
        var service = new AdminGrpc.AdminImplBase() {
            @Override
            public void status(StatusRequest request, StreamObserver<StatusResponse> answer) {
                answer.onNext(StatusResponse.newBuilder().setVersion(id).build());
                answer.onCompleted();
            }
        };
        Server server = NettyServerBuilder.forAddress(new InetSocketAddress(address, 0))
                .addService(service)
                .build()
                .start();
        servers.add(server);
        return register(Instance.of("orders", id, address, server.getPort()).withTags(tag));
    }

    private ManagedChannel channel(String target) {
        channels.add(Grpc.newChannelBuilder(target, InsecureChannelCredentials.create())
                .build());
        return channels.get(channels.size() - 1);
    }

    private static String call(ManagedChannel channel) {
        return AdminGrpc.newBlockingStub(channel)
                .withWaitForReady()
                .status(StatusRequest.getDefaultInstance())
                .getVersion();
    }

    /** Calls until six calls in a row reach exactly these instances. */
    private static void untilCallsReach(ManagedChannel channel, Set<String> ids) {
        Set<String> reached = new HashSet<>();
        while (!reached.equals(ids)) {
            reached.clear();
            for (int count = 0; count < 6; count++) {
                reached.add(call(channel));
            }
        }
    }

    @Test
    void aChannelFollowsTheInstances() throws IOException, InterruptedException {
        Registration a = serve("a", "127.0.0.1", "v1");
        Registration b = serve("b", "localhost", "v2");
        ManagedChannel all = channel("quorate:///orders");
        untilCallsReach(all, Set.of("a", "b"));
        ManagedChannel tagged = channel("quorate:///orders?tag=v2");
        for (int count = 0; count < 6; count++) {
            assertEquals("b", call(tagged));
        }

        a.report(Health.CRITICAL, "the disk is full");
        untilCallsReach(all, Set.of("b"));

        // The last server still runs, but must get no more calls.
        b.close();
        for (var state = all.getState(true); state != ConnectivityState.TRANSIENT_FAILURE; state = all.getState(true)) {
            var changed = new CountDownLatch(1);
            all.notifyWhenStateChanged(state, changed::countDown);
            changed.await();
        }
        var stub = AdminGrpc.newBlockingStub(all);
        var error = assertThrows(StatusRuntimeException.class, () -> stub.status(StatusRequest.getDefaultInstance()));
        assertEquals(Status.Code.UNAVAILABLE, error.getStatus().getCode());

        a.report(Health.PASSING);
        assertEquals("a", call(all));
    }

    @Test
    void anIdleChannelKeepsItsInstancesWithoutTheCluster() throws IOException {
        q.close();
        ManagedChannel channel;
        try (var own = TestMember.start()) {
            // The timeout of the client exceeds that of the calls below, so they cannot wait for its end.
            q = own.builder().timeout(LONG).connect();
            registerResolver();
            Registration a = serve("a", "127.0.0.1", "v1");
            channel = channel("quorate:///orders");
            assertEquals("a", call(channel));

            // While the cluster answers, a new resolver finds the present instances.
            channel.enterIdle();
            a.close();
            serve("b", "127.0.0.1", "v1");
            untilCallsReach(channel, Set.of("b"));
            channel.enterIdle();
        }
        var stub = AdminGrpc.newBlockingStub(channel).withDeadlineAfter(1, TimeUnit.MINUTES);
        assertEquals("b", stub.status(StatusRequest.getDefaultInstance()).getVersion());

        // Now each attempt to load the service fails at once.
        q.close();
        channel.enterIdle();
        assertEquals("b", stub.status(StatusRequest.getDefaultInstance()).getVersion());
    }

    @Test
    void aWrongTargetNamesItsCause() {
        Map.of("quorate://orders", "three slashes", "quorate:///orders?tags=v2", "only tag=")
                .forEach((target, cause) -> {
                    var error = assertThrows(IllegalArgumentException.class, () -> channel(target));
                    assertTrue(error.getMessage().contains(cause), error.getMessage());
                });
    }

    @Test
    void theProviderIsNeverTheDefaultAndEndsWithItsClient() {
        assertEquals("dns", NameResolverRegistry.getDefaultRegistry().getDefaultScheme());
        q.close();
        assertNull(NameResolverRegistry.getDefaultRegistry().getProviderForScheme("quorate"));
    }
}
