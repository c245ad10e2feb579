package quorate;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.util.List;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.atomic.AtomicInteger;
import org.junit.jupiter.api.Test;
import quorate.internal.v1.Event;
import quorate.internal.v1.Header;
import quorate.internal.v1.ReadRequest;
import quorate.internal.v1.ReadResponse;

/** The conformance suite has the cases with real rollouts. */
class ReaderTest extends WithMember {
    private final LinkedBlockingQueue<Integer> values = new LinkedBlockingQueue<>();
    private Config<Integer> config;
    private Reader reader;

    @Test
    void aNameHasOneTo128Bytes() {
        assertTrue(Owner.READER.endsWith("-" + ProcessHandle.current().pid()), Owner.READER);
        q.config("/named", "é".repeat(64), Fields::asMap).close();
        for (String name : List.of("", "é".repeat(65))) {
            assertThrows(QuorateException.class, () -> q.config("/named", name, Fields::asMap));
        }
    }

    @Test
    void aLateResponseBringsAnExpiredCandidateBack() throws InterruptedException {
        playTheMember();
        respond(offer(7, "2"));
        assertEquals(2, values.take());
        assertTrue(config.isCandidate());
        respond(offer(7, "2").clearChanges().setValidMs(1));
        assertEquals(1, values.take());
        assertFalse(config.isCandidate());
        respond(offer(7, "2").clearChanges());
        assertEquals(2, values.take());

        respond(offer(8, "s3cret"));
        assertEquals(1, values.take());
        assertEquals(1, warnings("refused candidate"));
        assertEquals(0, warnings("s3cret"));
        assertTrue(config.invalid().isEmpty());
    }

    @Test
    void aReaderNamesItsProgramAndItsExecutable() throws InterruptedException {
        playTheMember();
        assertEquals("", state().getProgram());
        assertTrue(state().getHasDefaultName());
        assertEquals(Owner.EXECUTABLE, state().getExecutable());
        try (var named = member.builder().program("€".repeat(50)).connect()) {
            named.config("/late", "orders-1", Fields::asMap);
            ReadRequest first = named.core.all(Reader.class).get(0).request();
            assertEquals("€".repeat(42), first.getProgram());
            assertFalse(first.getHasDefaultName());
        }
        assertEquals(
                "a", Quorate.builder(Map.of("QUORATE_PROGRAM", "a")).settings().program());
    }

    @Test
    void theExecutableHasNeitherFolderNorArguments() {
        assertEquals("shop.Main", Owner.executable("shop.Main s3cret /a.jar", "shop"));
        assertEquals("shop.jar", Owner.executable("/my apps/shop.jar s3cret", "/my apps/shop.jar"));
        assertEquals("shop.Main", Owner.executable("shop/shop.Main", ""));
        assertEquals("A.java", Owner.executable("jdk.compiler/com.sun.tools.javac.launcher.Main src/A.java b", ""));
        assertEquals("", Owner.executable("", "shop.jar"));
    }

    @Test
    void aCandidateHasAPulseButNoVerdictUntilTheListenersHaveReturned() throws InterruptedException {
        playTheMember();
        var gate = new CompletableFuture<Void>();
        config.onChange(change -> {
            gate.join();
            // This failure belongs to the value before the candidate.
            if (change.value() == 1) {
                throw new IllegalStateException();
            }
        });
        assertEquals(1, state().getPulse());
        respond(offer(7, "2"));
        assertEquals(2, values.take());
        respond(offer(7, "2"));
        assertEquals(3, state().getPulse());
        assertEquals(0, state().getCandidateId());
        gate.complete(null);
        assertEquals("", faultOf(7));
    }

    @Test
    void anExceptionOfAListenerRefusesTheCandidate() throws InterruptedException {
        playTheMember();
        var seen = new CompletableFuture<Void>();
        config.onChange(change -> {
            if (change.value() == 2) {
                seen.join();
                throw new IllegalStateException("s3cret");
            }
        });
        respond(offer(7, "2"));
        assertEquals(2, values.take());
        seen.complete(null);
        assertEquals("a listener has thrown java.lang.IllegalStateException", faultOf(7));
        assertEquals(1, values.take());
        assertFalse(config.isCandidate());
    }

    @Test
    void aCandidateThatTheProgramRefusesStaysRefused() throws InterruptedException {
        playTheMember();
        config.refuse("there is no candidate");
        respond(offer(7, "2"));
        assertEquals("", faultOf(7));
        config.refuse("no pool");
        config.refuse("a second reason");
        assertEquals(1, config.get());
        assertEquals(List.of(2, 1), List.of(values.take(), values.take()));
        assertEquals("no pool", faultOf(7));
        respond(offer(7, "2").setValidMs(1));
        assertEquals("", faultOf(0));
        respond(offer(7, "2"));
        assertEquals("no pool", faultOf(7));
        assertEquals(1, warnings("refused candidate"));

        respond(offer(8, "3"));
        assertEquals("", faultOf(8));
        assertEquals(3, values.take());
        config.refuse("");
        assertEquals("the program has given no reason", faultOf(8));
    }

    @Test
    void aSlowListenerSkipsToTheNewestValueAndGetsAllItsKeys() throws InterruptedException {
        playTheMember();
        var gate = new CompletableFuture<Void>();
        var changes = new LinkedBlockingQueue<Config.Change<Integer>>();
        config.onChange(change -> {
            changes.add(change);
            gate.join();
        });
        assertEquals(1, changes.take().value());
        q.put("/late/other", "x");
        for (int size = 2; size <= 5; size++) {
            q.put("/late/size", "" + size);
            await(size, config::get);
        }
        respond(offer(7, "6"));
        await(6, config::get);
        assertEquals(0, state().getCandidateId());
        gate.complete(null);
        assertEquals("", faultOf(7));
        Config.Change<Integer> newest = changes.take();
        assertEquals(6, newest.value());
        assertEquals(List.of("/late/other", "/late/size"), newest.keys());
        assertEquals(0, changes.size());
        q.delete("/late/other");
    }

    @Test
    void aHangingListenerOfStatesKeepsOnlyTheNewest() throws InterruptedException {
        var state = new AtomicInteger();
        var gate = new CompletableFuture<Void>();
        var listeners = new Listeners<>(q.core.loop, state::get, false);
        listeners.add(value -> {
            values.add(value);
            gate.join();
        });
        assertEquals(0, values.take());
        while (state.get() < 1000) {
            state.incrementAndGet();
            listeners.changed();
        }
        gate.complete(null);
        assertEquals(1001 - Listeners.PENDING_MAX, values.take());
    }

    /** Opens a configuration with the size 1, and stops its stream. */
    private void playTheMember() throws InterruptedException {
        q.put("/late/size", "1");
        config = q.config("/late", fields -> fields.integer("size"));
        config.onChange(change -> values.add(change.value()));
        assertEquals(1, values.take());
        reader = q.core.all(Reader.class).get(0);
        q.core.loop.run(reader::stop);
    }

    private ReadRequest state() {
        return CompletableFuture.supplyAsync(reader::request, q.core.loop::run).join();
    }

    /** Waits for the verdict on a candidate. */
    private String faultOf(long id) throws InterruptedException {
        ReadRequest state = state();
        while (state.getCandidateId() != id) {
            Thread.sleep(5);
            state = state();
        }
        return state.getCandidateFault();
    }

    private static ReadResponse.Builder offer(long id, String size) {
        var change = Event.newBuilder();
        change.getKvBuilder().setKey(Arguments.utf8("/late/size")).setValue(Arguments.utf8(size));
        return ReadResponse.newBuilder()
                .setHeader(Header.getDefaultInstance())
                .setCandidateId(id)
                .setValidMs(LONG.toMillis())
                .addChanges(change);
    }

    private void respond(ReadResponse.Builder response) {
        q.core.loop.run(() -> reader.received(response.build()));
    }
}
