package quorate;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertNotNull;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.io.IOException;
import java.net.URI;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.net.http.HttpResponse.BodyHandlers;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.TimeUnit;
import java.util.stream.Collectors;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.Test;

class ExamplesTest extends WithMember {
    private final List<Process> processes = new ArrayList<>();

    @AfterEach
    void stopProcesses() {
        processes.forEach(Process::destroyForcibly);
    }

    private Process start(String example) throws IOException {
        String java = Path.of(System.getProperty("java.home"), "bin", "java").toString();
        var builder = new ProcessBuilder(java, "-cp", System.getProperty("java.class.path"), example);
        builder.environment().keySet().removeIf(name -> name.startsWith("QUORATE_"));
        builder.environment().putAll(Map.of("QUORATE_ENDPOINTS", member.endpoint(), "QUORATE_TIMEOUT", "1m"));
        builder.environment().put("QUORATE_BIN", System.getenv().getOrDefault("QUORATE_BIN", ""));
        processes.add(builder.start());
        return processes.get(processes.size() - 1);
    }

    private static String finish(Process process) throws IOException, InterruptedException {
        String errors = new String(process.getErrorStream().readAllBytes(), StandardCharsets.UTF_8);
        assertEquals(0, process.waitFor(), errors);
        return process.inputReader().lines().collect(Collectors.joining("\n"));
    }

    @Test
    void lockedCounter() throws IOException, InterruptedException {
        Process first = start("LockedCounter");
        Process second = start("LockedCounter");
        assertEquals(Set.of("the counter is 1", "the counter is 2"), Set.of(finish(first), finish(second)));
        assertEquals("2", q.get("/counter").orElseThrow().text());
    }

    /** Connects by a name that only its file of hosts has. */
    static final class Underscore {
        public static void main(String[] arguments) throws IOException {
            Path hosts = Files.writeString(Files.createTempFile("hosts", ""), "127.0.0.1 quorate_1\n");
            hosts.toFile().deleteOnExit();
            System.setProperty("jdk.net.hosts.file", hosts.toString());
            String endpoint = System.getenv("QUORATE_ENDPOINTS").replaceFirst(".*:", "quorate_1:");
            try (Quorate q = Quorate.builder().endpoints(endpoint).connect()) {
                q.put("/underscore", "reached");
            }
        }
    }

    @Test
    void theNameOfAMemberMayHaveAnUnderscore() throws IOException, InterruptedException {
        finish(start(Underscore.class.getName()));
        assertEquals("reached", q.get("/underscore").orElseThrow().text());
    }

    @Test
    void theServerRegistersAndEndsInOrder() throws IOException, InterruptedException {
        Process server = start("OrdersServer");
        Service orders = q.service("orders");
        await(1, () -> orders.instances().size());
        var request = HttpRequest.newBuilder(
                        URI.create("http://" + orders.pick().authority()))
                .build();
        assertEquals(
                204,
                HttpClient.newHttpClient()
                        .send(request, BodyHandlers.discarding())
                        .statusCode());
        server.getOutputStream().close();
        finish(server);
        assertEquals(List.of(), q.range("/services/orders/"));
    }

    @Test
    void theIndexerLeadsAgainAfterALoss() throws IOException {
        try (Watch<Changes> updates = q.watch("/index/updated").open()) {
            start("Indexer");
            updates.poll(LONG);
        }
        long lostAt = q.delete(q.range("indexer/").get(0).key()).revision();
        try (Watch<Changes> updates = q.watch("/index/updated").from(lostAt + 1).open()) {
            assertNotNull(updates.poll(LONG));
        }
    }

    @Test
    void theReadmeShowsTheTestedCode() throws IOException {
        String readme = Files.readString(Path.of("README.md"));
        for (var section : Map.of(
                        "### Register a server",
                        "OrdersServer",
                        "### A leader",
                        "Indexer",
                        "### A daily job",
                        "DailyReport")
                .entrySet()) {
            String block = readme.substring(readme.indexOf(section.getKey())).split("```(java)?", 3)[1];
            String source = Files.readString(Path.of("examples", section.getValue() + ".java"));
            assertTrue(source.replaceAll("\\s", "").contains(block.replaceAll("\\s", "")), section.getKey());
        }
    }

    /** Starts a member, and waits to be killed. */
    static final class Parent {
        public static void main(String[] arguments) throws InterruptedException {
            var own = TestMember.start().own;
            System.out.println(own.process.pid() + " " + own.endpoint());
            own.process.waitFor();
        }
    }

    @Test
    void aTestMemberEndsWithItsKilledParent() throws IOException {
        Process parent = start(Parent.class.getName());
        String[] told = parent.inputReader().readLine().split(" ", 2);
        ProcessHandle orphan = ProcessHandle.of(Long.parseLong(told[0])).orElseThrow();
        // A container may never reap the orphan, so only a client can see its end.
        try (Quorate client = member.builder().endpoints(told[1]).connect()) {
            var ended = new CompletableFuture<Void>();
            client.cache("/any");
            client.onState(state -> {
                if (state == Quorate.State.INTERRUPTED) {
                    ended.complete(null);
                }
            });
            parent.destroyForcibly();
            ended.orTimeout(1, TimeUnit.MINUTES).join();
        } finally {
            orphan.destroyForcibly();
        }
    }

    /** Exits without closing anything. */
    static final class Careless {
        public static void main(String[] arguments) {
            Quorate q = Quorate.builder().shutdownWait(LONG).connect();
            q.register(Instance.of("careless", "a", "127.0.0.1", 8080), LONG);
            q.lock("/careless").ttl(LONG).acquire();
            System.exit(0);
        }
    }

    @Test
    void anExitDeregistersAndReleases() throws IOException, InterruptedException {
        assertEquals("", finish(start(Careless.class.getName())));
        assertEquals(List.of(), q.range("/services/careless/"));
        assertEquals(List.of(), q.range("/careless/"));
    }
}
