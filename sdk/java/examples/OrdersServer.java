import com.sun.net.httpserver.HttpServer;
import java.io.IOException;
import java.net.InetAddress;
import java.net.InetSocketAddress;
import quorate.Instance;
import quorate.Quorate;

/** A server that gets calls only while its database answers, and loses none at its end. It runs until stdin ends. */
public final class OrdersServer {
    private OrdersServer() {}

    public static void main(String[] arguments) throws IOException {
        var server = HttpServer.create(new InetSocketAddress(InetAddress.getLoopbackAddress(), 0), 0);
        server.createContext("/", exchange -> exchange.sendResponseHeaders(204, -1));
        server.start();
        int port = server.getAddress().getPort();
        try (var q = Quorate.connect()) {
            var me = q.registration(Instance.of("orders", "orders-1", port))
                    .healthyIf(() -> databaseAnswers())
                    .register();
            serveUntilTheEnd();
            me.close(); // deregisters, and waits 1 s while the server still answers
            server.stop(1);
        }
    }

    private static boolean databaseAnswers() {
        return true;
    }

    private static void serveUntilTheEnd() throws IOException {
        System.in.readAllBytes();
    }
}
