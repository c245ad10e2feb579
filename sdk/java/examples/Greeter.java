import com.sun.net.httpserver.HttpServer;
import java.io.IOException;
import java.io.InputStream;
import java.net.InetAddress;
import java.net.InetSocketAddress;
import java.net.URI;
import java.nio.charset.StandardCharsets;
import java.util.UUID;
import java.util.concurrent.CountDownLatch;
import quorate.Instance;
import quorate.Quorate;
import quorate.Registration;
import quorate.Service;

/** Registers an HTTP server as an instance of "greeter", and then finds and calls an instance. */
public final class Greeter {
    private Greeter() {}

    public static void main(String[] arguments) throws IOException, InterruptedException {
        HttpServer server = serve();
        var me = Instance.of(
                "greeter",
                UUID.randomUUID().toString(),
                "127.0.0.1",
                server.getAddress().getPort());
        try (Quorate q = Quorate.connect();
                Registration registration = q.register(me);
                Service greeters = q.service("greeter")) {
            registration.onState(state -> System.err.println(me + " is " + state));

            var found = new CountDownLatch(1);
            greeters.onChange(instances -> {
                if (!instances.isEmpty()) {
                    found.countDown();
                }
            });
            found.await();
            // Any instance may have stopped a moment ago, so this call can fail like any other.
            try (InputStream answer =
                    URI.create("http://" + greeters.pick().authority()).toURL().openStream()) {
                System.out.println(new String(answer.readAllBytes(), StandardCharsets.UTF_8));
            }
        } finally {
            // The registration has ended first, so callers no longer choose this server.
            server.stop(0);
        }
    }

    private static HttpServer serve() throws IOException {
        HttpServer server = HttpServer.create(new InetSocketAddress(InetAddress.getLoopbackAddress(), 0), 0);
        server.createContext("/", exchange -> {
            try (exchange) {
                exchange.sendResponseHeaders(200, 0);
                exchange.getResponseBody().write("hello".getBytes(StandardCharsets.UTF_8));
            }
        });
        server.start();
        return server;
    }
}
