package quorate;

import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertNotEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;

@Timeout(120)
class TestMemberTest {
    @Test
    void aMemberTakesFlagsAndLeavesNothingBehind() throws IOException {
        Path folder;
        ProcessHandle process;
        try (var member = TestMember.start("--value-bytes-max", "1024");
                Quorate q = member.connect()) {
            assertThrows(QuorateException.class, () -> q.put("/k", new byte[2000]));
            folder = member.folder;
            process = member.process.toHandle();
            try (var files = Files.list(folder)) {
                assertNotEquals(0, files.count());
            }
        }
        assertFalse(process.isAlive());
        assertFalse(Files.exists(folder));
    }

    @Test
    void aFailedStartShowsTheLog() {
        var error = assertThrows(IllegalStateException.class, () -> TestMember.start("--no-such-flag"));
        assertTrue(error.getMessage().contains("--no-such-flag"), error.getMessage());
    }

    @Test
    void tlsAtAPlainMemberNamesTheCause() {
        try (var member = TestMember.start()) {
            // A client would repeat this handshake until its timeout.
            var core = new Core(member.builder().tls().settings());
            try {
                var error = assertThrows(
                        QuorateException.class,
                        () -> Core.join(core.endpoints.pick().prepare(false)));
                assertTrue(error.getMessage().contains("does not use TLS"), error.getMessage());
            } finally {
                core.shutdown.run();
            }
        }
    }
}
