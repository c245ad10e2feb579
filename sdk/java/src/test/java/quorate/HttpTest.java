package quorate;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;

import com.sun.net.httpserver.HttpServer;
import com.sun.net.httpserver.HttpsConfigurator;
import com.sun.net.httpserver.HttpsServer;
import java.io.ByteArrayInputStream;
import java.io.IOException;
import java.net.ConnectException;
import java.net.InetAddress;
import java.net.InetSocketAddress;
import java.net.URI;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.net.http.HttpResponse;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.CopyOnWriteArrayList;
import javax.net.ssl.SSLContext;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;

class HttpTest extends WithMember {
    private static final InetSocketAddress FREE_PORT = new InetSocketAddress(InetAddress.getLoopbackAddress(), 0);

    private final List<HttpServer> servers = new ArrayList<>();

    @AfterEach
    void stopServers() {
        servers.forEach(server -> server.stop(0));
    }

    private int serve(HttpServer server, int status) {
        servers.add(server);
        server.createContext("/", exchange -> {
            try (exchange) {
                exchange.getRequestBody().readAllBytes();
                exchange.sendResponseHeaders(status, -1);
            }
        });
        server.start();
        return server.getAddress().getPort();
    }

    /** The first port is in the preferred zone. */
    private Service service(String name, int... ports) {
        for (int at = 0; at < ports.length; at++) {
            register(Instance.of(name, "i" + at, "localhost", ports[at]).withZone("z" + at));
        }
        return q.service(ServiceQuery.of(name).preferZone("z0"));
    }

    private static HttpRequest.Builder to(String uri) {
        return HttpRequest.newBuilder(URI.create(uri));
    }

    /** The statuses that the caller's handler sees. */
    private static List<Integer> send(HttpClient client, HttpRequest.Builder request)
            throws IOException, InterruptedException {
        List<Integer> seen = new CopyOnWriteArrayList<>();
        client.send(request.build(), head -> {
            seen.add(head.statusCode());
            return HttpResponse.BodySubscribers.discarding();
        });
        return seen;
    }

    @Test
    void streamsAndOtherHostsAreNotRepeated() throws IOException, InterruptedException {
        int bad = serve(HttpServer.create(FREE_PORT, 0), 503);
        Service service = service("plain", bad, serve(HttpServer.create(FREE_PORT, 0), 200));
        HttpClient client =
                ServiceHttp.client(HttpClient.newBuilder().connectTimeout(LONG).build(), service);
        assertEquals(List.of(200), send(client, to("http://plain/")));
        var stream = HttpRequest.BodyPublishers.ofInputStream(() -> new ByteArrayInputStream(new byte[1]));
        assertEquals(List.of(503), send(client, to("http://plain/").PUT(stream)));
        assertEquals(List.of(503), send(client, to("http://localhost:" + bad + "/")));
    }

    @Test
    void tlsChecksTheNameOfTheService(@TempDir Path folder) throws Exception {
        String command =
                "openssl req -x509 -newkey ed25519 -nodes -subj /CN=secure -addext subjectAltName=DNS:secure -keyout"
                        + " key -out crt";
        assertEquals(
                0,
                new ProcessBuilder(command.split(" "))
                        .directory(folder.toFile())
                        .start()
                        .waitFor());
        var tls = SSLContext.getInstance("TLS");
        tls.init(Pem.identity(folder.resolve("crt"), folder.resolve("key")), Pem.trust(folder.resolve("crt")), null);
        var server = HttpsServer.create(FREE_PORT, 0);
        server.setHttpsConfigurator(new HttpsConfigurator(tls));
        int port = serve(server, 200);
        HttpClient base =
                HttpClient.newBuilder().connectTimeout(LONG).sslContext(tls).build();
        HttpClient client = ServiceHttp.client(base, service("secure", port), service("other", port));
        assertThrows(IOException.class, () -> send(client, to("https://other/")));
        assertEquals(List.of(200), send(client, to("https://secure/")));
    }

    @Test
    void aBreakerLogsOnceWhenItOpensAndOnceWhenItCloses() throws IOException, InterruptedException {
        Service service = service("logged", 1, 2);
        assertEquals("i1", service.call(false, failingNear(new ConnectException("http://user:s3cret@host"))));
        Instance near = service.instances().get(0);
        service.reportFailure(near);
        service.reportSuccess(near);
        service.reportSuccess(near);
        assertEquals(1, warnings("stopped calling the instance logged/i0 at localhost:1: no connection"));
        assertEquals(1, warnings("calling the instance logged/i0 again"));
        assertEquals(2, warnings("calling the instance"));
        assertEquals(0, warnings("s3cret"));
    }

    private static Service.Attempt<String> failingNear(IOException error) {
        return instance -> {
            if (instance.id().equals("i0")) {
                throw error;
            }
            return instance.id();
        };
    }

    @Test
    void anyTransportGetsTheSameRetries() throws IOException, InterruptedException {
        Service service = service("neutral", 1, 2);
        assertThrows(IOException.class, () -> service.call(false, failingNear(new IOException("reset"))));
        assertEquals("i1", service.call(true, failingNear(new IOException("reset"))));
        assertEquals("i1", service.call(false, failingNear(new ConnectException())));
    }
}
