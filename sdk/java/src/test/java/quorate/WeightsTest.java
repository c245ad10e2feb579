package quorate;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import com.sun.net.httpserver.HttpServer;
import io.grpc.Attributes;
import io.grpc.Grpc;
import io.grpc.InsecureChannelCredentials;
import io.grpc.ManagedChannel;
import io.grpc.ManagedChannelBuilder;
import io.grpc.NameResolverRegistry;
import io.grpc.Server;
import io.grpc.ServerTransportFilter;
import io.grpc.Status;
import io.grpc.StatusRuntimeException;
import io.grpc.netty.shaded.io.grpc.netty.NettyServerBuilder;
import io.grpc.stub.StreamObserver;
import java.io.IOException;
import java.net.InetAddress;
import java.net.InetSocketAddress;
import java.net.ServerSocket;
import java.net.URI;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.net.http.HttpResponse.BodyHandlers;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.TreeMap;
import java.util.concurrent.Callable;
import java.util.concurrent.Semaphore;
import java.util.concurrent.TimeUnit;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import quorate.v1.AdminGrpc;
import quorate.v1.StatusRequest;
import quorate.v1.StatusResponse;

class WeightsTest extends WithMember {
    private static final InetSocketAddress FREE_PORT = new InetSocketAddress(InetAddress.getLoopbackAddress(), 0);

    private final List<Runnable> stops = new ArrayList<>();
    private final Semaphore connections = new Semaphore(0);

    @BeforeEach
    void registerResolver() {
        NameResolverRegistry.getDefaultRegistry().register(q.nameResolver());
    }

    @AfterEach
    void stopAll() {
        stops.forEach(Runnable::run);
    }

    /** Starts a gRPC server that answers with its id. */
    private Server serve(String id) throws IOException {
        return serve(id, NettyServerBuilder.forAddress(FREE_PORT));
    }

    private Server serve(String id, NettyServerBuilder builder) throws IOException {
        Server server = builder.addService(new AdminGrpc.AdminImplBase() {
                    @Override
                    public void status(StatusRequest request, StreamObserver<StatusResponse> answer) {
                        answer.onNext(StatusResponse.newBuilder().setVersion(id).build());
                        answer.onCompleted();
                    }
                })
                .addTransportFilter(new ServerTransportFilter() {
                    @Override
                    public Attributes transportReady(Attributes transport) {
                        connections.release();
                        return transport;
                    }
                })
                .directExecutor()
                .build()
                .start();
        stops.add(server::shutdownNow);
        return server;
    }

    /** Creates or changes the instance SERVICE/ID. */
    private void putWeight(String instance, int port, int weight) {
        q.put("/services/" + instance, "{\"address\":\"127.0.0.1\",\"port\":" + port + ",\"weight\":" + weight + "}");
    }

    private static ManagedChannelBuilder<?> to(String service) {
        return Grpc.newChannelBuilder("quorate:///" + service, InsecureChannelCredentials.create());
    }

    private ManagedChannel open(ManagedChannelBuilder<?> builder) {
        ManagedChannel channel = builder.build();
        stops.add(channel::shutdownNow);
        return channel;
    }

    private static String call(ManagedChannel channel) {
        return AdminGrpc.newBlockingStub(channel)
                .status(StatusRequest.getDefaultInstance())
                .getVersion();
    }

    private static Map<String, Integer> count(int calls, Callable<String> call) throws Exception {
        Map<String, Integer> counts = new TreeMap<>();
        for (int done = 0; done < calls; done++) {
            counts.merge(call.call(), 1, Integer::sum);
        }
        return counts;
    }

    /** Waits until 100 calls have these percentages. The next 1 000 calls must then have exactly the same. */
    private static void assertShares(ManagedChannel channel, Map<String, Integer> percent) throws Exception {
        Callable<String> call = () -> {
            try {
                return call(channel);
            } catch (StatusRuntimeException error) {
                if (error.getStatus().getCode() != Status.Code.UNAVAILABLE) {
                    throw error;
                }
                return "unavailable";
            }
        };
        // A change in the middle of one round can give these percentages by chance, so two rounds must have them.
        int rounds = 0;
        while (rounds < 2) {
            rounds = count(100, call).equals(percent) ? rounds + 1 : 0;
        }
        Map<String, Integer> expected = new TreeMap<>(percent);
        expected.replaceAll((id, share) -> 10 * share);
        assertEquals(expected, count(1000, call));
    }

    @Test
    void aChannelObeysTheWeights() throws Exception {
        Server stable = serve("stable");
        Server canary = serve("canary");
        int stablePort = stable.getPort();
        putWeight("weighted/stable", stablePort, 990);
        putWeight("weighted/canary", canary.getPort(), 10);
        ManagedChannel channel = open(to("weighted"));
        assertShares(channel, Map.of("stable", 99, "canary", 1));

        putWeight("weighted/canary", canary.getPort(), 330);
        assertShares(channel, Map.of("stable", 75, "canary", 25));

        // Two instances at one address add their weights.
        putWeight("weighted/twin", canary.getPort(), 660);
        assertShares(channel, Map.of("stable", 50, "canary", 50));
        assertEquals(2, connections.availablePermits());

        // The instances stay registered, but have no ready connection.
        stable.shutdownNow().awaitTermination();
        assertShares(channel, Map.of("canary", 100));
        await(1L, () -> warnings("stopped calling the instance of weighted at 127.0.0.1:" + stablePort + ":"));
        canary.shutdownNow().awaitTermination();
        var error = assertThrows(StatusRuntimeException.class, () -> call(channel));
        assertEquals(Status.Code.UNAVAILABLE, error.getStatus().getCode());
    }

    @Test
    void aHeavyServerThatNeverAnswersOnlyDelaysTheFirstCall() throws Exception {
        try (var silent = new ServerSocket(0, 1, InetAddress.getLoopbackAddress())) {
            putWeight("silent/stable", silent.getLocalPort(), 99);
            putWeight("silent/canary", serve("canary").getPort(), 1);
            long beganMs = Loop.nowMs();
            assertEquals("canary", call(open(to("silent"))));
            assertTrue(Loop.nowMs() - beganMs >= 1000);
        }
    }

    @Test
    void aChannelReplacesALostConnection() throws Exception {
        var builder = NettyServerBuilder.forAddress(FREE_PORT).maxConnectionAge(1, TimeUnit.SECONDS);
        putWeight("aging/a", serve("a", builder).getPort(), 1);
        ManagedChannel channel = open(to("aging"));
        assertEquals("a", call(channel));
        connections.acquire(2);
        assertEquals("a", call(channel));
    }

    @Test
    void aChannelKeepsThePolicyOfTheProgram() throws Exception {
        putWeight("own-policy/stable", serve("stable").getPort(), 99);
        putWeight("own-policy/canary", serve("canary").getPort(), 1);
        var builder = to("own-policy").disableServiceConfigLookUp();
        assertShares(open(builder.defaultLoadBalancingPolicy("round_robin")), Map.of("stable", 50, "canary", 50));
        assertShares(open(builder.defaultLoadBalancingPolicy("quorate_weighted")), Map.of("stable", 99, "canary", 1));
    }

    /** The draws have no seed. A correct draw misses these bounds in fewer than one of 100 million runs. */
    @Test
    void picksAndHttpObeyTheWeights() throws Exception {
        for (var instance : Map.of("stable", 99, "canary", 1).entrySet()) {
            HttpServer server = HttpServer.create(FREE_PORT, 0);
            server.createContext("/", exchange -> {
                try (exchange) {
                    exchange.getResponseHeaders().add("Id", instance.getKey());
                    exchange.sendResponseHeaders(204, -1);
                }
            });
            server.start();
            stops.add(() -> server.stop(0));
            putWeight("drawn/" + instance.getKey(), server.getAddress().getPort(), instance.getValue());
        }
        Service service = q.service("drawn");
        int picks = count(100_000, () -> service.pick().id()).getOrDefault("canary", 0);
        assertTrue(picks >= 800 && picks <= 1200, "the canary got " + picks + " of 100 000 picks");

        HttpClient http =
                ServiceHttp.client(HttpClient.newBuilder().connectTimeout(LONG).build(), service);
        HttpRequest request =
                HttpRequest.newBuilder(URI.create("http://drawn/")).build();
        Callable<String> send = () -> http.send(request, BodyHandlers.discarding())
                .headers()
                .firstValue("Id")
                .orElseThrow();
        int requests = count(3000, send).getOrDefault("canary", 0);
        assertTrue(requests >= 5 && requests <= 70, "the canary got " + requests + " of 3 000 requests");
    }
}
