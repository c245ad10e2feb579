package quorate.spring;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import com.sun.net.httpserver.HttpServer;
import com.sun.net.httpserver.HttpsConfigurator;
import com.sun.net.httpserver.HttpsServer;
import java.net.InetAddress;
import java.net.InetSocketAddress;
import java.net.Socket;
import java.net.SocketTimeoutException;
import java.net.URI;
import java.nio.charset.StandardCharsets;
import java.nio.file.Path;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicInteger;
import javax.net.ssl.SSLException;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;
import org.springframework.boot.SpringBootVersion;
import org.springframework.boot.autoconfigure.ImportAutoConfiguration;
import org.springframework.boot.autoconfigure.ssl.SslAutoConfiguration;
import org.springframework.boot.ssl.SslBundle;
import org.springframework.boot.ssl.jks.JksSslStoreBundle;
import org.springframework.boot.ssl.jks.JksSslStoreDetails;
import org.springframework.context.ApplicationContext;
import org.springframework.context.annotation.Configuration;
import org.springframework.context.annotation.Import;
import org.springframework.context.annotation.ImportSelector;
import org.springframework.core.type.AnnotationMetadata;
import org.springframework.http.HttpMethod;
import org.springframework.web.client.HttpServerErrorException;
import org.springframework.web.client.ResourceAccessException;
import org.springframework.web.client.RestClient;
import quorate.Instance;
import quorate.QuorateException;

class HttpTest extends WithMember {
    @Configuration(proxyBeanMethods = false)
    @ImportAutoConfiguration({QuorateAutoConfiguration.class, SslAutoConfiguration.class})
    @Import(RestClientOfBoot.class)
    static class App {}

    static class RestClientOfBoot implements ImportSelector {
        @Override
        public String[] selectImports(AnnotationMetadata metadata) {
            return BOOT_3
                    ? new String[] {
                        "org.springframework.boot.autoconfigure.http.client.HttpClientAutoConfiguration",
                        "org.springframework.boot.autoconfigure.web.client.RestClientAutoConfiguration"
                    }
                    : new String[] {
                        "org.springframework.boot.http.client.autoconfigure.HttpClientAutoConfiguration",
                        "org.springframework.boot.restclient.autoconfigure.RestClientAutoConfiguration"
                    };
        }
    }

    private static final boolean BOOT_3 = SpringBootVersion.getVersion().startsWith("3.");
    private static final String SETTINGS = BOOT_3 ? "spring.http.client." : "spring.http.clients.";
    private static final InetSocketAddress ANY_PORT = new InetSocketAddress(InetAddress.getLoopbackAddress(), 0);

    /** The draw all but always begins with an instance of this weight, beside one of the weight 1. */
    private static final int HEAVY = 65_535;

    private final List<HttpServer> servers = new ArrayList<>();

    @AfterEach
    void stopServers() {
        servers.forEach(server -> server.stop(0));
    }

    private static void register(String service, int port, int weight) {
        q.registration(Instance.of(service, "at-" + port, "127.0.0.1", port).withWeight(weight))
                .drain(Duration.ZERO)
                .register();
    }

    /** Answers with the Host header, the URI and the body, and counts the requests. */
    private AtomicInteger serve(HttpServer server, String service, int status, int weight) {
        var requests = new AtomicInteger();
        server.createContext("/", exchange -> {
            requests.incrementAndGet();
            String body = new String(exchange.getRequestBody().readAllBytes(), StandardCharsets.UTF_8);
            String echo = exchange.getRequestHeaders().getFirst("Host") + exchange.getRequestURI() + body;
            exchange.sendResponseHeaders(status, 0);
            exchange.getResponseBody().write(echo.getBytes(StandardCharsets.UTF_8));
            exchange.close();
        });
        server.start();
        servers.add(server);
        register(service, server.getAddress().getPort(), weight);
        return requests;
    }

    private static String call(ApplicationContext app, HttpMethod method, String uri) {
        return app.getBean(RestClient.Builder.class)
                .build()
                .method(method)
                .uri(URI.create(uri))
                .body(" body")
                .retrieve()
                .body(String.class);
    }

    @Test
    void anyRequestLeavesAnInstanceThatRefusesConnections() throws Exception {
        try (var refusing = new Socket()) {
            refusing.bind(ANY_PORT);
            register("my_orders", refusing.getLocalPort(), HEAVY);
            serve(HttpServer.create(ANY_PORT, 0), "my_orders", 200, 1);
            try (var app = run(App.class, "quorate.http.services=my_orders,empty")) {
                assertEquals("my_orders/a%2Fb?c=%20 body", call(app, HttpMethod.POST, "http://my_orders/a%2Fb?c=%20"));
                String direct = "127.0.0.1:" + servers.get(0).getAddress().getPort();
                assertEquals(direct + "/ body", call(app, HttpMethod.POST, "http://" + direct + "/"));
                var error =
                        assertThrows(ResourceAccessException.class, () -> call(app, HttpMethod.GET, "http://empty/"));
                assertTrue(error.contains(QuorateException.class));
            }
        }
    }

    @Test
    void onlyAnIdempotentRequestIsRepeated() throws Exception {
        serve(HttpServer.create(ANY_PORT, 0), "mixed", 503, HEAVY);
        serve(HttpServer.create(ANY_PORT, 0), "mixed", 200, 1);
        var first = serve(HttpServer.create(ANY_PORT, 0), "failing", 503, 1);
        var second = serve(HttpServer.create(ANY_PORT, 0), "failing", 503, 1);
        try (var app = run(App.class, "quorate.http.services=mixed,failing")) {
            assertEquals("mixed/ body", call(app, HttpMethod.PUT, "http://mixed/"));
            assertThrows(HttpServerErrorException.class, () -> call(app, HttpMethod.POST, "http://failing/"));
            assertEquals(1, first.get() + second.get());
        }
    }

    @Test
    void theReadTimeoutOfSpringBootApplies() throws Exception {
        var server = HttpServer.create(ANY_PORT, 0);
        // The answer comes before the client's default timeout of 3 minutes, so only the setting can fail the request.
        server.setExecutor(CompletableFuture.delayedExecutor(2, TimeUnit.MINUTES));
        serve(server, "slow", 200, 1);
        try (var app = run(App.class, "quorate.http.services=slow", SETTINGS + "read-timeout=50ms")) {
            var error = assertThrows(ResourceAccessException.class, () -> call(app, HttpMethod.POST, "http://slow/"));
            assertTrue(error.contains(SocketTimeoutException.class));
        }
    }

    @Test
    void tlsChecksTheNameOfTheService(@TempDir Path folder) throws Exception {
        String store = folder.resolve("vault.p12").toString();
        var keytool = new ProcessBuilder(System.getProperty("java.home") + "/bin/keytool", "-keystore", store);
        keytool.command()
                .addAll(List.of(
                        "-genkeypair -keyalg EC -storepass secret -dname CN=vault -ext san=dns:vault".split(" ")));
        assertEquals(0, keytool.start().waitFor());
        var keys = new JksSslStoreBundle(JksSslStoreDetails.forLocation(store).withPassword("secret"), null);
        var server = HttpsServer.create(ANY_PORT, 0);
        server.setHttpsConfigurator(new HttpsConfigurator(SslBundle.of(keys).createSslContext()));
        serve(server, "vault", 200, 1);
        register("other", server.getAddress().getPort(), 1);
        try (var app = run(
                App.class,
                "quorate.http.services=vault,other",
                SETTINGS + "ssl.bundle=own",
                "spring.ssl.bundle.jks.own.truststore.location=" + store,
                "spring.ssl.bundle.jks.own.truststore.password=secret")) {
            assertEquals("vault/ body", call(app, HttpMethod.POST, "https://vault/"));
            var error = assertThrows(ResourceAccessException.class, () -> call(app, HttpMethod.POST, "https://other/"));
            assertTrue(error.contains(SSLException.class));
        }
    }
}
