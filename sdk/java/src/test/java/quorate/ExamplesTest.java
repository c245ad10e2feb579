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

    @Test
    void liveConfig() throws IOException, InterruptedException {
        Process process = start("LiveConfig");
        assertEquals("the pool has size 10", process.inputReader().readLine());
        q.put("/config/pool", "30");
        assertEquals("the pool has size 30", process.inputReader().readLine());
        q.put("/config/pool", "stop");
        assertEquals("", finish(process));
    }

    @Test
    void greeter() throws IOException, InterruptedException {
        assertEquals("hello", finish(start("Greeter")));
        assertEquals(List.of(), q.range("/services/greeter/"));
    }
}
