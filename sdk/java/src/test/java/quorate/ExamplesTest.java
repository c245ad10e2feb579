package quorate;

import static org.junit.jupiter.api.Assertions.assertEquals;

import java.io.IOException;
import java.nio.charset.StandardCharsets;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.Set;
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
