package quorate;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertSame;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.io.File;
import java.io.IOException;
import java.io.PrintWriter;
import java.io.StringWriter;
import java.lang.reflect.InvocationTargetException;
import java.net.URI;
import java.net.URL;
import java.net.URLClassLoader;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.Path;
import java.nio.file.StandardCopyOption;
import java.nio.file.StandardOpenOption;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.Base64;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CompletionException;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.TimeoutException;
import java.util.concurrent.atomic.AtomicInteger;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;

/** The program {@code quorate} seals the values. */
class SealedTest extends WithMember {
    @TempDir
    Path folder;

    private Path identity;
    private String recipient;

    @BeforeEach
    void makeIdentity() throws IOException {
        String file = seal("", "keygen");
        recipient = recipientOf(file);
        // The key that matches is not the first.
        String keys = seal("", "keygen") + "\n" + file;
        identity = Files.writeString(folder.resolve("identity"), keys.replace("\n", "\r\n"));
    }

    private static String recipientOf(String identityFile) {
        return identityFile.replaceFirst("(?s).*public key: (\\S+).*", "$1");
    }

    private static String seal(String input, String... arguments) throws IOException {
        var builder = new ProcessBuilder(System.getenv("QUORATE_BIN"), "seal");
        builder.command().addAll(List.of(arguments));
        Process process = builder.redirectError(ProcessBuilder.Redirect.DISCARD).start();
        try (var stdin = process.getOutputStream()) {
            stdin.write(input.getBytes(StandardCharsets.UTF_8));
        }
        String output = new String(process.getInputStream().readAllBytes(), StandardCharsets.UTF_8);
        assertEquals(0, process.onExit().join().exitValue());
        return output.strip();
    }

    private static void assertRefused(String cause, String text, Path identityFile) {
        var error = assertThrows(InvalidConfigException.class, () -> new SealedText(text).open("/k", identityFile));
        assertTrue(error.getMessage().startsWith("/k ") && error.getMessage().contains(cause), error.getMessage());
        assertFalse(error.getMessage().contains("AGE-SECRET"), error.getMessage());
        var curable = List.of("cannot be read", "damaged key", "post-quantum", "other recipients");
        assertEquals(curable.contains(cause), Seals.awaitsIdentity(error), cause);
    }

    private static String withHeader(String stanzas) {
        String message = "age-encryption.org/v1\n" + stanzas + "--- mac\n" + "x".repeat(40);
        return "sealed:" + Base64.getEncoder().encodeToString(message.getBytes(StandardCharsets.UTF_8));
    }

    @Test
    void onlyBoundFieldsOpenAndTheyReadLikeStoredText() throws IOException, InterruptedException {
        String other = recipientOf(seal("", "keygen"));
        String foreign = seal("x", other);
        String large = "é".repeat(70_000);
        q.put("/s", "{\"password\": \"" + seal("s3cret", other, recipient) + "\", \"size\": \"" + foreign + "\"}");
        q.put("/s/size", "\uFEFF" + seal("1_000", recipient) + "\r\n");
        q.put("/s/db", seal("{\"wait\": \"2s\", \"hosts\": [\"a\"]}", recipient));
        q.put("/s/large", seal(large, recipient));
        q.put("/s/foreign", foreign);
        Config.Parser<List<Object>> parser = fields -> List.of(
                fields.text("password"),
                fields.integer("size", 0),
                fields.duration("db/wait"),
                fields.list("db/hosts").get(0).text(""),
                fields.text("large").equals(large),
                fields.has("foreign"),
                fields.sealedText("foreign"));
        Path copies = folder.resolve("copies");
        try (var client =
                member.builder().identityFile(identity).cacheDir(copies).connect()) {
            var config = client.config("/s", parser);
            var expected = List.of("s3cret", 1000, Duration.ofSeconds(2), "a", true, true, new SealedText(foreign));
            assertEquals(expected, config.get());

            // The change of another key needs no identity.
            var changes = new LinkedBlockingQueue<Config.Change<?>>();
            Files.delete(identity);
            q.put("/s/size", "7");
            await(7, () -> config.get().get(1));
            config.onChange(changes::add);
            assertFalse(changes.take().toString().contains("s3cret"));
        }
        try (var files = Files.walk(copies)) {
            String stored = "";
            for (Path file : files.filter(Files::isRegularFile).toList()) {
                stored += Files.readString(file, StandardCharsets.ISO_8859_1);
            }
            assertTrue(stored.contains(foreign) && !stored.contains("s3cret"));
        }
    }

    @Test
    void eachFaultHasItsCause() throws IOException {
        String sealed = seal("s3cret", recipient);
        assertEquals("s3cret", new SealedText(sealed).open("/k", identity));
        assertEquals("plain", new SealedText("plain").open("/k", null));
        assertRefused("QUORATE_IDENTITY_FILE", sealed, null);
        assertRefused("holds a key", sealed, Path.of("AGE-SECRET-KEY-1ABC"));
        assertRefused("cannot be read", sealed, folder.resolve("missing"));
        assertRefused("damaged key", sealed, Files.writeString(folder.resolve("bad"), "AGE-SECRET-KEY-1ABC"));
        assertRefused("post-quantum", sealed, Files.writeString(folder.resolve("pq"), "AGE-SECRET-KEY-PQ-1ABC"));
        assertRefused("other recipients", sealed, Files.writeString(folder.resolve("other"), seal("", "keygen")));
        assertRefused("seal the whole value", "postgres://user:" + sealed + "@db", identity);
        assertRefused("passphrase", withHeader("-> scrypt a 30\nx\n"), identity);
        assertRefused("too many recipients", withHeader("-> X25519 a\nx\n".repeat(64)), identity);

        byte[] message = Base64.getDecoder().decode(sealed.substring("sealed:".length()));
        for (int cut : List.of(1, 6, 22)) {
            byte[] shorter = Arrays.copyOf(message, message.length - cut);
            assertRefused("damaged", "sealed:" + Base64.getEncoder().encodeToString(shorter), identity);
        }
    }

    @Test
    void noErrorQuotesThePlainText() throws IOException {
        q.put("/leak/url", seal("s3cret is no URI", recipient));
        try (var client = member.builder().identityFile(identity).connect()) {
            var error = assertThrows(
                    QuorateException.class, () -> client.config("/leak", fields -> URI.create(fields.text("url"))));
            var trace = new StringWriter();
            error.printStackTrace(new PrintWriter(trace));
            assertTrue(trace.toString().contains("java.net.URI.create"), trace.toString());
            assertFalse(trace.toString().contains("s3cret"), trace.toString());
            assertEquals(
                    Map.of("url", "s3cret is no URI"),
                    client.config("/leak", Fields::asMap).get());
        }
    }

    @Test
    void theLogHasNoMessageOfAListener() throws IOException, InterruptedException {
        q.put("/heard/word", seal("s3cret", recipient));
        try (var client = member.builder().identityFile(identity).connect()) {
            var config = client.config("/heard", fields -> fields.text("word"));
            config.onChange(change -> URI.create(change.value() + " "));
            config.onInvalid(invalid -> URI.create(config.get() + " "));
            q.delete("/heard/word");
            await(2, errors::size);
            for (String error : errors) {
                assertTrue(error.contains("java.net.URI.create") && !error.contains("s3cret"), error);
            }
            var error = assertThrows(QuorateException.class, () -> {
                q.put("/heard/word", seal("s3cret", recipient));
                client.config("/heard", fields -> {
                    throw new AssertionError(fields.text("word"));
                });
            });
            assertTrue(error.getMessage().endsWith("thrown java.lang.AssertionError"), error.getMessage());
        }
    }

    @Test
    void afterAnyOpeningOnlyTheProgramGetsTheMessagesOfItsErrors() throws IOException, InterruptedException {
        String plain = new SealedText(seal("s3cret", recipient)).open("/k", identity);
        var cause = new IOException(plain);
        var error = new IllegalStateException(plain, cause);
        cause.initCause(error);
        error.addSuppressed(new TimeoutException(plain));
        JobBuilder.Work fails = (guard, slot) -> {
            throw error;
        };

        assertSame(
                error,
                assertThrows(
                        IllegalStateException.class,
                        () -> q.job("/once").ttl(LONG).once(1, fails)));
        String run = q.get("/once.last-run").orElseThrow().text();
        assertTrue(run.contains("\"java.lang.IllegalStateException") && !run.contains(plain), run);

        q.job("/every").ttl(LONG).every(Arguments.FOREVER, fails);
        var terms = new AtomicInteger();
        Job<Void> leader = q.election("/lead").lead("me", leadership -> {
            throw terms.getAndIncrement() == 0 ? new IllegalStateException(plain, new LockLostException(plain)) : error;
        });
        assertSame(
                error,
                assertThrows(CompletionException.class, leader.result()::join).getCause());
        var reading = q.watch("/watched").open().forEachAsync(changes -> {
            throw error;
        });
        q.put("/watched", "1");
        assertSame(error, assertThrows(CompletionException.class, reading::join).getCause());
        q.registration(Instance.of("ill", "a", "127.0.0.1", 1))
                .drain(Duration.ZERO)
                .healthTimeout(LONG)
                .health(() -> {
                    throw error;
                })
                .register();
        q.onState(state -> {
            throw error;
        });

        await(false, errors::isEmpty);
        for (String part : List.of("/every has failed", "campaigns again", "for good", "a watch", "health function")) {
            await(
                    true,
                    () -> warningTraces.stream()
                            .anyMatch(line -> line.contains(part) && line.contains("IllegalStateException")));
        }
        String log = warningTraces + "\n" + errors;
        assertFalse(log.contains(plain), log);
        for (String part : List.of("Caused by: java.io.IOException", "TimeoutException", "at quorate.SealedTest.")) {
            assertTrue(log.contains(part), log);
        }
    }

    @Test
    void noErrorShowsANameFromAnOpenedDocument() throws IOException {
        q.put("/names/m", seal("{\"m\": {\"s3cret\": \"x\"}, \"n\": {\"s3cret\": {}}}", recipient));
        q.put("/names/m/stored", "x");
        Map<String, Config.Parser<?>> parsers = Map.of(
                "/names/m/* is not an integer of 32 bits",
                        fields -> fields.map("m/m").get("s3cret").integer(""),
                "/names/m/* is missing",
                        fields -> fields.map("m/n").get("s3cret").text("port"),
                "/names/m/* is not a single value", fields -> fields.text("m/n/s3cret"),
                "/names/m/* is not a JSON array", fields -> fields.list("m/m/s3cret"),
                "/names/m/absent is missing", fields -> fields.text("m/absent"),
                "/names/m/stored is not true or false", fields -> fields.flag("m/stored"));
        try (var client = member.builder().identityFile(identity).connect()) {
            parsers.forEach((expected, parser) -> {
                var error = assertThrows(QuorateException.class, () -> client.config("/names", parser));
                assertTrue(error.getMessage().endsWith(": " + expected), error.getMessage());
            });
        }
    }

    @Test
    void aValueOpensWhenItsKeyArrives() throws IOException, InterruptedException {
        String late = seal("", "keygen");
        q.put("/late/word", seal("first", recipient));
        var parses = new AtomicInteger();
        try (var client = member.builder().identityFile(identity).connect()) {
            var config = client.config("/late", fields -> {
                parses.incrementAndGet();
                return fields.text("word");
            });
            var refusals = new LinkedBlockingQueue<Config.Invalid>();
            var changes = new LinkedBlockingQueue<Config.Change<String>>();
            config.onInvalid(refusals::add);
            config.onChange(changes::add);
            assertEquals("first", changes.take().value());
            long revision =
                    q.put("/late/word", seal("second", recipientOf(late))).revision();
            assertEquals(List.of("/late/word"), refusals.take().keys());
            // The fourth parse begins only after the first retry has failed.
            await(true, () -> parses.get() >= 4);

            Path next = Files.copy(identity, folder.resolve("next"));
            Files.writeString(next, "\n" + late, StandardOpenOption.APPEND);
            Files.move(next, identity, StandardCopyOption.ATOMIC_MOVE);
            assertEquals(new Config.Change<>("second", revision, List.of("/late/word")), changes.take());
            assertTrue(config.invalid().isEmpty() && refusals.isEmpty());
            assertEquals(1, warnings("sealed for other recipients"));
        }
    }

    @Test
    void withoutTheAgeLibraryTheErrorNamesIt() throws Exception {
        List<URL> jars = new ArrayList<>();
        for (String jar : System.getProperty("java.class.path").split(File.pathSeparator, -1)) {
            if (!jar.contains("jagged")) {
                jars.add(Path.of(jar).toUri().toURL());
            }
        }
        try (var loader = new URLClassLoader(jars.toArray(URL[]::new), ClassLoader.getPlatformClassLoader())) {
            Class<?> type = loader.loadClass(SealedText.class.getName());
            Object sealed = type.getConstructor(String.class).newInstance(seal("x", recipient));
            var open = type.getMethod("open", String.class, Path.class);
            var error = assertThrows(InvocationTargetException.class, () -> open.invoke(sealed, "/k", identity));
            assertTrue(error.getCause().getMessage().contains("jagged-x25519"), error.getCause()::toString);
        }
    }
}
