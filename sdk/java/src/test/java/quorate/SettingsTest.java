package quorate;

import static org.junit.jupiter.api.Assertions.assertDoesNotThrow;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertNull;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.List;
import java.util.Map;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.api.function.Executable;
import org.junit.jupiter.api.io.TempDir;
import quorate.QuorateException.Happened;
import quorate.QuorateException.Kind;

class SettingsTest {
    private static void refused(String cause, Executable call) {
        QuorateException error = assertThrows(QuorateException.class, call);
        assertEquals(Kind.FIX_REQUEST, error.kind());
        assertEquals(Happened.NO, error.happened());
        assertTrue(error.getMessage().contains(cause), error.getMessage());
    }

    private static void refused(String cause, Map<String, String> variables) {
        refused(cause, () -> Quorate.builder(variables).settings());
    }

    @Test
    void readsTheVariablesOfTheCommandLine() {
        var variables = Map.of(
                "QUORATE_ENDPOINTS",
                "http://a.invalid/, [::1]:7 b.invalid:9",
                "QUORATE_TIMEOUT",
                "1m2.5s",
                "QUORATE_CA",
                "");
        Settings settings = Quorate.builder(variables).settings();
        assertEquals(List.of("a.invalid:2379", "[::1]:7", "b.invalid:9"), settings.addresses());
        assertEquals(62_500, settings.timeoutMs());
        assertNull(settings.tls());
    }

    private static long timeoutMs(String text) {
        return Quorate.builder(Map.of("QUORATE_TIMEOUT", text)).settings().timeoutMs();
    }

    @Test
    void readsTheTimeoutAsTheCommandLineDoes() {
        assertEquals(250, timeoutMs("250ms"));
        assertEquals(1000, timeoutMs("1.s"));
        assertEquals(500, timeoutMs(".5s"));
        assertEquals(90_000_000, timeoutMs("1d1h"));
        assertEquals(1, timeoutMs("0s"));
        assertEquals(864_000_000_000L, timeoutMs("1000000d"));
        for (String text : List.of("5", "1h30", "s", "5 s", " 5s", "1h 5m", "5us", "5S", "+5s", "-5s", "1.2.3s")) {
            refused("a unit", () -> timeoutMs(text));
        }
        refused("too long", () -> timeoutMs("99999999999999999999999d"));
    }

    @Test
    void credentialsOfTheBuilderReplaceThoseOfTheEnvironment() {
        assertEquals(
                "abc",
                Quorate.builder(Map.of("QUORATE_USER", "alice:secret"))
                        .token("abc\n")
                        .settings()
                        .login()
                        .token());
    }

    @Test
    void wrongSettingsNameTheirCause(@TempDir Path folder) throws IOException {
        refused("scheme", Map.of("QUORATE_ENDPOINTS", "grpc://a.invalid"));
        refused("a.invalid/path", Map.of("QUORATE_ENDPOINTS", "a.invalid/path"));
        refused("empty", Map.of("QUORATE_ENDPOINTS", ","));
        refused("QUORATE_PASSWORD", Map.of("QUORATE_USER", "alice"));
        refused("a user and a token", Map.of("QUORATE_USER", "alice:secret", "QUORATE_TOKEN", "abc"));
        Path utf16 = Files.write(folder.resolve("utf16"), new byte[] {-1, -2, 'a', 0});
        refused("save it as UTF-8", Map.of("QUORATE_TOKEN_FILE", utf16.toString()));
        refused("QUORATE_CERT", Map.of("QUORATE_KEY", "client.key"));
        refused(
                "missing",
                Map.of("QUORATE_TOKEN_FILE", folder.resolve("missing").toString()));
        refused(
                "BEGIN CERTIFICATE",
                Map.of(
                        "QUORATE_CA",
                        Files.writeString(folder.resolve("ca"), "text").toString()));
    }

    @Test
    void anErrorShowsNoPasswordOfAnEndpoint() {
        for (String endpoint : List.of("https://alice:secret@a.invalid", "grpc://alice:secret@a.invalid")) {
            var error = assertThrows(
                    QuorateException.class, Quorate.builder(Map.of()).endpoints(endpoint)::settings);
            assertFalse(error.getMessage().contains("secret"), error.getMessage());
        }
    }

    @Test
    @Timeout(value = 60, threadMode = Timeout.ThreadMode.SEPARATE_THREAD)
    void aPipeIsReadOnlyOnce(@TempDir Path folder) throws IOException, InterruptedException {
        Path pipe = folder.resolve("token");
        assertEquals(0, new ProcessBuilder("mkfifo", pipe.toString()).start().waitFor());
        new ProcessBuilder("sh", "-c", "echo abc > \"$0\"", pipe.toString()).start();
        Login login = Quorate.builder(Map.of()).tokenFile(pipe).settings().login();
        Failure refusal = Failure.local(Kind.FIX_REQUEST, Reason.UNAUTHENTICATED, "refused");
        assertEquals(refusal, login.explain(refusal, "abc"));
    }

    @Test
    void aCertificateMayHaveAByteOrderMark(@TempDir Path folder) throws IOException, InterruptedException {
        String program = System.getenv().getOrDefault("QUORATE_BIN", "quorate");
        assertEquals(
                0,
                new ProcessBuilder(program, "cert", "ca", "--dir", folder.toString())
                        .start()
                        .waitFor());
        Path ca = folder.resolve("ca.crt");
        Files.writeString(ca, "\uFEFF" + Files.readString(ca).replace("\n", "\r\n"));
        // The channel parses the certificate, and connects only at its first call.
        assertDoesNotThrow(() ->
                new Tls(ca, null, null, null).channel("127.0.0.1:1").build().shutdownNow());
    }

    @Test
    void wrongArgumentsNameTheirCause() {
        refused("surrogate", () -> Put.of("/\ud800", ""));
        refused("TTL", () -> Put.of("/k", "").ttl(Duration.ZERO));
        refused("negative", () -> Put.of("/k", "").ttl(Duration.ofSeconds(-1)));
        refused("port", () -> Instance.of("s", "i", "::1", -1));
        refused("weight", () -> Instance.of("s", "i", "::1", 80).withWeight(0));
        refused("on the transaction", () -> Txn.when().then(Put.of("/k", "").repeat(new WriteId(1, 1, 1))));
    }

    @Test
    void extremeDurationsKeepTheirMeaning() {
        assertEquals(1, Arguments.millis(Duration.ofNanos(1), "the wait"));
        assertEquals(Arguments.FOREVER.toMillis(), Arguments.millis(Duration.ofSeconds(Long.MAX_VALUE), "the wait"));
    }

    @Test
    void aSuspensionAgesALease() {
        assertTrue(new Moment(Loop.nowMs(), System.currentTimeMillis() - 60_000).ageMs() >= 59_000);
    }
}
