package quorate.spring;

import static org.junit.jupiter.api.Assertions.assertEquals;

import java.io.IOException;
import java.io.UncheckedIOException;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.List;
import org.junit.jupiter.api.io.TempDir;

/** Runs the program {@code quorate} against the member. */
abstract class WithRollouts extends WithMember {
    static final int WENT_BACK = 11;

    @TempDir
    Path folder;

    Process rollOutYaml(String path, String yaml, String wait) throws IOException {
        Files.writeString(folder.resolve("next.yaml"), yaml);
        return command("rollout", "next.yaml", "--to", path, "--yes", "--steps=100%", "--answer=2m", "--wait", wait);
    }

    String readers(String path) {
        try {
            return outputOf(command("readers", path), 0);
        } catch (IOException error) {
            throw new UncheckedIOException(error);
        }
    }

    Process command(String... arguments) throws IOException {
        var builder = new ProcessBuilder(System.getenv().getOrDefault("QUORATE_BIN", "quorate"));
        builder.command().addAll(List.of(arguments));
        builder.environment().clear();
        builder.environment().put("QUORATE_ENDPOINTS", member.endpoint());
        builder.environment().put("QUORATE_TIMEOUT", "1m");
        return builder.directory(folder.toFile()).redirectErrorStream(true).start();
    }

    static String outputOf(Process command, int exitCode) throws IOException {
        String output = new String(command.getInputStream().readAllBytes(), StandardCharsets.UTF_8);
        assertEquals(exitCode, command.onExit().join().exitValue(), output);
        return output;
    }
}
