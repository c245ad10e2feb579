package quorate;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertSame;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import com.google.gson.JsonParser;
import java.io.IOException;
import java.time.Duration;
import java.util.List;
import java.util.concurrent.CompletionException;
import java.util.concurrent.CountDownLatch;
import org.junit.jupiter.api.Test;

/** The conformance suite has the cases with real outages. */
class JobTest extends WithMember {
    private static QuorateException outage() {
        return Failure.unanswered("no answer, on purpose").exception();
    }

    private String lastRun(String name, String field) {
        return JsonParser.parseString(q.get(name + ".last-run").orElseThrow().text())
                .getAsJsonObject()
                .get(field)
                .getAsString();
    }

    @Test
    void aLeaderOutlastsErrorsThatMayPass() {
        var grouped = new IOException();
        grouped.addSuppressed(new IOException(grouped));
        grouped.addSuppressed(Failure.local(QuorateException.Kind.FIX_REQUEST, Reason.UNAUTHENTICATED, "")
                .exception());
        var lost = Failure.local(QuorateException.Kind.REACQUIRE, Reason.LOCK_LOST, "")
                .exception();
        var errors = List.of(new IOException(outage()), grouped, lost).iterator();
        Job<String> leader = q.election("/passing").ttl(LONG).lead("me", leadership -> {
            if (errors.hasNext()) {
                throw errors.next();
            }
            return "done";
        });
        assertEquals("done", leader.result().join());
        assertEquals(1, warnings("/passing campaigns again"));
        assertEquals(1, warnings("/passing has ended for good"));
    }

    @Test
    void anOwnErrorEndsALeaderAloud() {
        var busy = Failure.local(QuorateException.Kind.RETRY, Reason.LOCK_BUSY, "busy")
                .exception();
        Job<Void> leader = q.election("/own").lead("me", leadership -> {
            throw busy;
        });
        assertSame(
                busy,
                assertThrows(CompletionException.class, leader.result()::join).getCause());
        assertEquals(1, warnings("/own has ended for good"));
    }

    @Test
    void aScheduleThatCanNeverRunEndsAloud() {
        Job<Void> job = q.job("/" + "n".repeat(17_000)).every(LONG, (guard, slot) -> {});
        assertThrows(CompletionException.class, job.result()::join);
        assertEquals(1, warnings("has ended for good"));
    }

    @Test
    void aFailedSlotLeavesATrace() {
        JobBuilder job = q.job("/traced").ttl(LONG);
        assertThrows(
                CompletionException.class,
                () -> job.once(1, (guard, slot) -> {
                    assertEquals("running", lastRun("/traced", "result"));
                    throw new InterruptedException("\ud800" + "x".repeat(300) + "\nmore");
                }));
        assertTrue(Thread.interrupted());
        assertEquals("failed", lastRun("/traced", "result"));
        assertEquals(200, lastRun("/traced", "error").length());
        assertFalse(job.once(1, (guard, slot) -> {}));
        assertFalse(job.once(0, (guard, slot) -> {}));
        for (String garbage : List.of("", "{", "[]", "{}", "{\"slot\": \"1\", \"result\": null}")) {
            q.put("/traced.last-run", garbage);
            assertFalse(job.once(1, (guard, slot) -> {}));
        }
        assertEquals(1, warnings("did not succeed"));
        assertTrue(job.once(2, (guard, slot) -> {}));
        assertEquals("ok", lastRun("/traced", "result"));
    }

    @Test
    void aRecordedSlotMeansSuccessAlsoAfterALoss() {
        JobBuilder job = q.job("/after").ttl(LONG).recordAfter();
        JobBuilder.Work losesItsLock = (guard, slot) -> {
            guard.put("/after.slot", "1");
            guard.hold.lose("planned by the test");
        };
        assertTrue(job.once(1, losesItsLock));
        assertThrows(LockLostException.class, () -> job.once(2, losesItsLock));

        q.put("/after.last-run", "{\"slot\": \"1\", \"result\": \"stopped\"}");
        assertFalse(job.once(1, losesItsLock));
        assertEquals(0, warnings("did not succeed"));
    }

    @Test
    void aScheduleWarnsOfMissedSlotsButNotOfItsClose() throws InterruptedException {
        // The present slot of this period is 0.
        Duration period = Arguments.FOREVER;
        q.put("/missed.slot", Long.toString(-4 * period.toMillis()));
        var began = new CountDownLatch(1);
        Job<Void> job = q.job("/missed").ttl(LONG).every(period, (guard, slot) -> {
            began.countDown();
            new CountDownLatch(1).await();
        });
        began.await();
        job.close();
        job.result().join();
        assertEquals("stopped", lastRun("/missed", "result"));
        assertEquals(1, warnings("/missed has missed 3 slots"));
        assertEquals(1, warnings("/missed"));
    }

    @Test
    void aScheduleWarnsOfAWorkThatFailsInAnOutage() throws InterruptedException {
        var runs = new CountDownLatch(2);
        q.job("/failing").ttl(LONG).every(Duration.ofMillis(500), (guard, slot) -> {
            runs.countDown();
            if (runs.getCount() > 0) {
                throw outage();
            }
        });
        runs.await();
        assertEquals(1, warnings("/failing has failed"));
    }
}
