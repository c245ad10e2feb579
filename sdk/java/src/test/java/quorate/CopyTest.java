package quorate;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.io.IOException;
import java.nio.file.Path;
import java.time.Duration;
import java.util.concurrent.CountDownLatch;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;
import quorate.internal.v1.WatchResponse;

/** The conformance suite has the cases in which a real cluster is replaced. */
class CopyTest extends WithMember {
    @TempDir
    Path folder;

    @Test
    void aConfigurationStartsOnlyFromACopyOfItsCluster() {
        try (Quorate client = member.builder().cacheDir(folder).connect()) {
            Config.Parser<String> parser = fields -> fields.text("password");
            q.put("/db/password", "first");
            client.config("/db", parser).close();
            q.delete("/db/password");
            try (Config<String> config = client.config("/db", parser)) {
                assertEquals("first", config.get());
            }
            var copy = new Copy(client.core, "config", Arguments.utf8("/db"));
            var stored = copy.read(WatchResponse.parser()).toBuilder();
            stored.getHeaderBuilder().setClusterId(1);
            copy.store(stored::build);
            copy.flush();
            var error = assertThrows(QuorateException.class, () -> client.config("/db", parser));
            assertTrue(error.getMessage().contains("another cluster"), error.getMessage());
            assertEquals(1, warnings("another cluster"));
        }
    }

    @Test
    void anOutageOpensNoCopyOfAnotherCluster() {
        Settings hurried;
        try (var gone = TestMember.start();
                Quorate client = gone.builder().cacheDir(folder).connect()) {
            client.cache("/db").close();
            client.service("orders").close();
            hurried = gone.builder()
                    .cacheDir(folder)
                    .timeout(Duration.ofMillis(100))
                    .settings();
        }
        try (Quorate client = Quorate.connect(hurried)) {
            assertTrue(client.cache("/db").isStale() && client.service("orders").isStale());
            client.core.clusterId = q.core.clusterId;
            assertThrows(QuorateException.class, () -> client.cache("/db"));
            assertThrows(QuorateException.class, () -> client.service("orders"));
            assertEquals(2, warnings("another cluster"));
        }
    }

    @SuppressWarnings("unchecked") // Throws as Kotlin does.
    private static <E extends Exception> void throwUndeclared(Exception error) throws E {
        throw (E) error;
    }

    @Test
    void aListenerOutlastsACheckedException() throws InterruptedException {
        var calls = new CountDownLatch(2);
        q.config("/heard", fields -> fields.integer("", 0)).onChange(change -> {
            calls.countDown();
            if (change.value() == 0) {
                throwUndeclared(new IOException("the listener fails on purpose"));
            }
        });
        q.put("/heard", "1");
        calls.await();
    }
}
