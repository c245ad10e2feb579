package quorate;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertInstanceOf;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.time.Duration;
import java.util.List;
import java.util.Optional;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionException;
import org.junit.jupiter.api.Test;
import quorate.QuorateException.Happened;

class LockTest extends WithMember {
    private static boolean nextIsDelete(Watch<Changes> watch) {
        return watch.poll(LONG).changes().get(0).isDelete();
    }

    @Test
    void aGuardBelongsToNoThread() {
        LockBuilder lock = q.lock("threads").ttl(LONG);
        Guard guard = lock.acquireAsync().join();
        assertEquals(Optional.empty(), lock.tryAcquire());
        CompletableFuture.runAsync(guard::close).join();
        guard.close();
        assertFalse(guard.isHeld());
        assertThrows(CompletionException.class, guard.lost()::join);
        assertThrows(LockLostException.class, () -> guard.put("/threads", ""));
        assertTrue(lock.tryAcquire().orElseThrow().token() > guard.token());
    }

    @Test
    void anInterruptLeavesTheQueue() throws InterruptedException {
        try (Guard holder = q.lock("/interrupted").ttl(LONG).acquire();
                Watch<Changes> queue = q.watch("/interrupted").subtree().open()) {
            var keptStatus = new CompletableFuture<Boolean>();
            var waiter = new Thread(() -> {
                try {
                    q.lock("/interrupted").ttl(LONG).acquire();
                } catch (QuorateException interrupted) {
                    keptStatus.complete(Thread.interrupted());
                }
            });
            waiter.start();
            assertFalse(nextIsDelete(queue));
            waiter.interrupt();
            waiter.join();
            assertTrue(keptStatus.getNow(false));
            while (!nextIsDelete(queue)) {
                holder.check();
            }
            assertEquals(
                    List.of(holder.key()),
                    q.range("/interrupted/").stream().map(KeyValue::key).toList());
        }
    }

    @Test
    void anInterruptedThreadStillReleases() {
        Guard guard = q.lock("released").ttl(LONG).acquire();
        Thread.currentThread().interrupt();
        guard.close();
        assertTrue(Thread.interrupted());
        assertEquals(Optional.empty(), q.get(guard.key()));
    }

    @Test
    void aLossFailsTheWriteAndOnlyTheFirstClose() {
        Guard guard = q.lock("lost").ttl(LONG).acquire();
        q.delete(guard.key());
        assertInstanceOf(LockLostException.class, guard.lost().join());
        var failed = assertThrows(CompletionException.class, guard.putAsync(Put.of("/lost", ""))::join);
        assertEquals(
                Happened.NO,
                assertInstanceOf(LockLostException.class, failed.getCause()).happened());
        assertThrows(LockLostException.class, guard::close);
        guard.close();
    }

    @Test
    void aRepeatAfterALossTellsThatTheWriteWasApplied() {
        Guard guard = q.lock("repeated").ttl(LONG).acquire();
        Put put = Put.of("/repeated", "1").repeat(q.core.writeIds.next());
        long revision = guard.put(put).revision();
        q.delete(guard.key());
        guard.lost().join();
        assertEquals(revision, guard.put(put).revision());
        assertEquals(1, q.get("/repeated").orElseThrow().version());
    }

    @Test
    void aCampaignWithoutAWaitWinsOnlyAFreeElection() {
        Election election = q.election("hurried").ttl(LONG).waitFor(Duration.ZERO);
        try (Leadership leadership = election.campaign("first")) {
            assertThrows(LockBusyException.class, () -> election.campaign("second"));
            assertEquals(leadership.token(), election.leader().orElseThrow().term());
        }
    }

    @Test
    void aCallbackMayCloseTheClient() {
        Leadership leadership = q.election("closing").ttl(LONG).campaign("me");
        assertEquals("me", q.election("closing").leader().orElseThrow().text());
        CompletableFuture<Void> closed = leadership.lost().thenRun(q::close);
        try (Quorate other = member.connect()) {
            other.delete(leadership.key());
        }
        closed.join();
        assertThrows(QuorateException.class, () -> q.get("/k"));
    }
}
