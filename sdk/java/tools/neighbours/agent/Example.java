import com.sun.net.httpserver.HttpServer;
import io.opentelemetry.api.GlobalOpenTelemetry;
import io.opentelemetry.api.trace.Span;
import io.opentelemetry.context.Context;
import java.io.File;
import java.io.IOException;
import java.net.InetAddress;
import java.net.InetSocketAddress;
import java.net.URI;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.net.http.HttpResponse.BodyHandlers;
import java.nio.charset.StandardCharsets;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.HexFormat;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.TimeUnit;
import java.util.regex.Matcher;
import java.util.regex.Pattern;
import quorate.Instance;
import quorate.Quorate;
import quorate.ServiceHttp;

/** Runs the three jobs under OpenTelemetry's Java agent. Its own OTLP receiver must get one trace, with the member's spans. */
public class Example {
    private static final LinkedBlockingQueue<String> EXPORTS = new LinkedBlockingQueue<>();
    private static final StringBuilder RECEIVED = new StringBuilder();

    /** The program under the agent. It prints the id of its trace, and that of its span. */
    public static class Traced {
        public static void main(String[] arguments) throws Exception {
            HttpServer server = serve();
            Span request =
                    GlobalOpenTelemetry.getTracer("test").spanBuilder("request").startSpan();
            try (var q = Quorate.connect()) {
                Context.root()
                        .with(request)
                        .wrap(() -> runJobs(q, server.getAddress().getPort()))
                        .call();
            } finally {
                server.stop(0);
            }
            request.end();
            System.out.println(request.getSpanContext().getTraceId() + " "
                    + request.getSpanContext().getSpanId());
        }

        private static Object runJobs(Quorate q, int port) throws Exception {
            q.put("/config/size", "3");
            var background = new CompletableFuture<Boolean>();
            q.config("/config", fields -> fields.integer("size"))
                    .onChange(change ->
                            background.complete(Span.current().getSpanContext().isValid()));
            if (background.join()) {
                throw new AssertionError("a listener has inherited the trace");
            }
            q.register(Instance.of("orders", "a", port));
            var call = HttpRequest.newBuilder(URI.create("http://orders/")).build();
            ServiceHttp.client(HttpClient.newHttpClient(), q.service("orders")).send(call, BodyHandlers.discarding());
            return q.lock("backup").call(guard -> guard.put("/backup/last", "today"));
        }
    }

    public static void main(String[] arguments) throws Exception {
        HttpServer receiver = serve();
        String url = "http://127.0.0.1:" + receiver.getAddress().getPort();
        String flags = "serve --listen 127.0.0.1:0 --peer-listen 127.0.0.1:0 --disk-reserve-bytes 1048576";
        var serve = new ProcessBuilder(System.getenv("QUORATE_BIN"));
        serve.command().addAll(List.of((flags + " --data-dir traced --trace-url " + url).split(" ")));
        serve.environment().clear();
        serve.environment().put("NO_COLOR", "1");
        Process member = serve.start();
        try {
            String serving = member.errorReader()
                    .lines()
                    .filter(line -> line.matches(".*serving .*clients=.*"))
                    .findFirst()
                    .orElseThrow();
            String[] ids = runTraced(url, serving.replaceFirst(".*clients=(\\S+).*", "$1"))
                    .split(" ");
            childOf(ids[0], ids[1], "GET");
            for (String name : List.of("quorate.lock.wait", "quorate.lock.hold")) {
                await("\"parentSpanId\":\"" + childOf(ids[0], ids[1], name) + "\"");
            }
            System.out.println("agent");
        } finally {
            member.destroyForcibly().waitFor();
            receiver.stop(0);
        }
    }

    private static String runTraced(String url, String endpoint) throws IOException, InterruptedException {
        var jars = new ArrayList<>(List.of(System.getProperty("java.class.path").split(File.pathSeparator)));
        String agent =
                jars.stream().filter(jar -> jar.contains("javaagent")).findAny().orElseThrow();
        jars.remove(agent);
        var builder = new ProcessBuilder(
                Path.of(System.getProperty("java.home"), "bin", "java").toString(),
                "-XX:TieredStopAtLevel=1",
                "-javaagent:" + agent,
                "-Dotel.exporter.otlp.endpoint=" + url,
                "-Dotel.metrics.exporter=none",
                "-Dotel.logs.exporter=none",
                // Some detectors of resources would ask a cloud's metadata service.
                "-Dotel.java.enabled.resource.providers=io.opentelemetry.sdk.autoconfigure.EnvironmentResourceProvider",
                "-cp",
                String.join(File.pathSeparator, jars),
                Traced.class.getName());
        builder.environment().put("QUORATE_ENDPOINTS", endpoint);
        Process program = builder.redirectError(ProcessBuilder.Redirect.INHERIT).start();
        String ids = program.inputReader().readLine();
        if (program.waitFor() != 0) {
            throw new AssertionError("the program has failed under the agent");
        }
        return ids;
    }

    /** Returns the id of a span of the agent. Its protobuf begins with the trace, the id, the parent and the name. */
    private static String childOf(String trace, String parent, String name) throws InterruptedException {
        String text = HexFormat.of().formatHex(name.getBytes(StandardCharsets.UTF_8));
        return await("0a10" + trace + "1208(.{16})2208" + parent + "2a.." + text)
                .group(1);
    }

    private static Matcher await(String pattern) throws InterruptedException {
        while (true) {
            Matcher found = Pattern.compile(pattern).matcher(RECEIVED);
            if (found.find()) {
                return found;
            }
            String export = EXPORTS.poll(1, TimeUnit.MINUTES);
            if (export == null) {
                throw new AssertionError("no span matches " + pattern + " in " + RECEIVED);
            }
            RECEIVED.append(export).append('\n');
        }
    }

    /** Accepts each request. It keeps the member's JSON as text, and the agent's protobuf in hexadecimal. */
    private static HttpServer serve() throws IOException {
        var server = HttpServer.create(new InetSocketAddress(InetAddress.getLoopbackAddress(), 0), 0);
        server.createContext("/", exchange -> {
            try (exchange) {
                byte[] body = exchange.getRequestBody().readAllBytes();
                boolean isJson =
                        "application/json".equals(exchange.getRequestHeaders().getFirst("Content-Type"));
                EXPORTS.add(
                        isJson
                                ? new String(body, StandardCharsets.UTF_8)
                                : HexFormat.of().formatHex(body));
                exchange.sendResponseHeaders(200, -1);
            }
        });
        server.start();
        return server;
    }
}
