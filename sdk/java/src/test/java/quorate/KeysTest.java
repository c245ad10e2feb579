package quorate;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertInstanceOf;
import static org.junit.jupiter.api.Assertions.assertNull;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionException;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.LinkedBlockingQueue;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.function.Executable;
import quorate.QuorateException.Happened;

class KeysTest extends WithMember {
    @Test
    void aStallOfTheClientIsNotTheSilenceOfAMember() throws InterruptedException {
        var core = new Core(member.builder().timeout(Duration.ofSeconds(1)).settings());
        var stalled = new CountDownLatch(1);
        var resume = new CompletableFuture<Void>();
        core.transport.thread.execute(() -> {
            stalled.countDown();
            resume.join();
        });
        try {
            stalled.await();
            var read = Reads.get(core, "/k").start().result;
            var cache = CompletableFuture.supplyAsync(() -> new Config<>(core, "/k", "stalled", Fields::asMap));
            // The stall is the fault, and lasts longer than the timeout.
            Thread.sleep(1500);
            assertFalse(read.isDone());
            assertFalse(cache.isDone());
        } finally {
            resume.complete(null);
            core.shutdown.run();
        }
    }

    @Test
    void theTypeOfAFieldDecidesHowItIsRead() {
        q.put("/typed", "\uFEFF{}");
        q.put("/typed/db/on", " True\n");
        q.put("/typed/share", "0.5 ");
        Fields fields = q.config("/typed", all -> all).get();
        assertEquals(Map.of("", "{}", "db/on", " True\n", "share", "0.5 "), fields.asMap());
        assertEquals("{}", fields.text(""));
        assertTrue(fields.flag("db/on", false));
        assertEquals(0.5, fields.decimal("share"));
        assertEquals(7, fields.integer("missing", 7));
        assertThrows(IllegalArgumentException.class, () -> fields.flag("share", false));
        var error =
                assertThrows(QuorateException.class, () -> q.config("/typed", all -> Long.valueOf(all.text("db/on"))));
        assertFalse(error.getMessage().contains("True"), error.getMessage());
    }

    @Test
    void futuresCompleteOnCallbackThreadsThatMayBlock() {
        String text = q.putAsync(Put.of("/async", "1"))
                .thenApply(written -> q.get("/async").orElseThrow().text())
                .join();
        assertEquals("1", text);
        var failed = assertThrows(
                CompletionException.class, q.putAsync(Put.of("/async", "2").ifAbsent())::join);
        assertEquals(
                Optional.of(Reason.PRECONDITION),
                assertInstanceOf(QuorateException.class, failed.getCause()).reason());
        assertEquals(1, q.deleteAsync(Delete.key("/async")).join().deleted());
        assertTrue(q.txnAsync(Txn.when(Compare.absent("/async"))).join().succeeded());
        assertEquals(Optional.empty(), q.getAsync("/async").join());
    }

    @Test
    void optionsReachTheMember() {
        String first = q.put(Put.of("/queue", "a").sequential()).key();
        assertEquals(List.of(new Child(first.substring("/queue/".length()), true, false)), q.list("/queue"));
        try (Lease lease = q.lease(LONG)) {
            long old = q.put(Put.of("/owned", "a").lease(lease)).revision();
            q.put(Put.of("/owned", "b").keepLease());
            assertEquals(lease.id(), q.get("/owned").orElseThrow().leaseId());
            assertThrows(
                    QuorateException.class, () -> q.delete(Delete.key("/owned").ifModRevision(old)));
        }
        assertFalse(q.txn(Txn.when(Compare.present("/owned"))).succeeded());
    }

    @Test
    void aWatchThatWasFullContinuesWithoutAGap() {
        try (Watch<Changes> watch = q.watch("/full").open();
                Watch<Changes> read = q.watch("/full").open()) {
            List<Long> revisions = new ArrayList<>();
            for (int count = 0; count < 8; count++) {
                revisions.add(q.put("/full", new byte[400_000]).revision());
                assertEquals(revisions.get(count), read.poll(LONG).revision());
            }
            assertTrue(watch.isFull());
            for (long revision : revisions) {
                assertEquals(revision, watch.poll(LONG).revision());
            }
            assertNull(watch.poll(Duration.ZERO));
        }
    }

    @Test
    void closingEndsTheReaderOfAWatch() {
        Watch<Changes> watch = q.watch("/closed").open();
        BlockingQueue<Changes> seen = new LinkedBlockingQueue<>();
        CompletableFuture<Void> done = watch.forEachAsync(changes -> {
            seen.add(changes);
            watch.close();
        });
        q.put("/closed", "1");
        done.join();
        assertEquals("1", seen.remove().changes().get(0).kv().text());
        assertFalse(watch.iterator().hasNext());
    }

    @Test
    void treesDoNotChange() {
        q.put("/tree/a", "old");
        Cache cache = q.cache("/tree");
        Tree before = cache.snapshot();
        Tree after = cache.awaitRevision(q.put("/tree/a", "new").revision());
        assertEquals(List.of("old", "new"), List.of(before.text("/tree/a"), after.text("/tree/a")));
        assertThrows(UnsupportedOperationException.class, after.all()::clear);
        cache.close();
        cache.ended().join();
        assertThrows(QuorateException.class, cache::snapshot);
    }

    @Test
    void aConfigurationCacheReachesTheRevisionOfALockWithoutItsKey() {
        try (Cache configuration = q.configurationCache("/app");
                Cache plain = q.cache("/app");
                Guard guard = q.lock("/app/migrate").ttl(LONG).acquire()) {
            assertEquals(0, configuration.awaitRevision(guard.token()).all().size());
            assertEquals(1, plain.awaitRevision(guard.token()).all().size());
        }
    }

    @Test
    void aListenerThatBlocksOrThrowsStopsNoOther() throws InterruptedException {
        var unblock = new CompletableFuture<Void>();
        BlockingQueue<String> seen = new LinkedBlockingQueue<>();
        try (Cache cache = q.cache("/listened")) {
            cache.onChange(tree -> unblock.join());
            cache.onChange(tree -> {
                seen.add(tree.text("/listened/a", "none") + " on "
                        + Thread.currentThread().getName());
                if (tree.all().isEmpty()) {
                    throw new IllegalStateException("a test of a failing listener");
                }
            });
            assertEquals("none on quorate-callback", seen.take());
            q.put("/listened/a", "1");
            assertEquals("1 on quorate-callback", seen.take());
        } finally {
            unblock.complete(null);
        }
    }

    @Test
    void aClosedClientRefusesEachCall() {
        LockBuilder lock = q.lock("closed");
        q.close();
        for (Executable call : List.<Executable>of(
                () -> q.put("/k", ""),
                () -> q.lease(LONG),
                () -> q.cache("/k"),
                () -> q.watch("/k").open(),
                () -> q.service("s"),
                () -> q.register(Instance.of("s", "i", "127.0.0.1", 1)),
                lock::acquire)) {
            QuorateException error = assertThrows(QuorateException.class, call);
            assertEquals("the client is closed", error.getMessage());
            assertEquals(Happened.NO, error.happened());
        }
        assertThrows(CompletionException.class, q.getAsync("/k")::join);
    }
}
