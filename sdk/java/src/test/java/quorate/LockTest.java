package quorate;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertInstanceOf;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.io.IOException;
import java.time.Duration;
import java.util.List;
import java.util.Optional;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionException;
import java.util.concurrent.CountDownLatch;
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
    void aCloseInTimeFailsEarlierAndLaterFuturesOfTheLoss() {
        Guard observed = q.lock("in-time").ttl(LONG).acquire();
        var earlier = observed.lost();
        observed.close();
        Guard unobserved = q.lock("in-time").ttl(LONG).acquire();
        unobserved.close();
        for (var lost : List.of(earlier, observed.lost(), unobserved.lost(), unobserved.lost())) {
            assertThrows(CompletionException.class, lost::join);
        }
    }

    @Test
    void aNestedLockFailsUnlessItIsReentrant() {
        LockBuilder lock = q.lock("nested").ttl(LONG);
        var error = assertThrows(QuorateException.class, () -> lock.call(outer -> lock.acquire()));
        assertEquals(Optional.of(Reason.LOCK_CONFLICT), error.reason());
        LockBuilder reentrant = lock.reentrant();
        try (Guard outer = reentrant.acquire()) {
            assertEquals(outer.token(), reentrant.call(Guard::token));
            assertEquals(
                    Optional.empty(),
                    CompletableFuture.supplyAsync(reentrant::tryAcquire, task -> new Thread(task).start())
                            .join());
            outer.check();
        }
    }

    @Test
    void aNestedLockOfTheOtherModeFails() {
        LockBuilder lock = q.lock("modes").ttl(LONG);
        for (var pair : List.of(List.of(lock, lock.shared()), List.of(lock.shared(), lock))) {
            var error = pair.get(0).call(guard -> assertThrows(QuorateException.class, pair.get(1)::acquire));
            assertEquals(Optional.of(Reason.LOCK_CONFLICT), error.reason());
            try (Guard outer = pair.get(0).reentrant().acquire()) {
                assertThrows(QuorateException.class, pair.get(1).reentrant()::acquire);
                outer.check();
            }
        }
        Guard first = lock.shared().acquire();
        lock.shared().reentrant().acquire();
        first.close();
        assertThrows(QuorateException.class, lock.reentrant()::acquire, "the second guard still holds");
    }

    @Test
    void aLockNamesItsProcess() {
        String contender = q.lock("named")
                .ttl(LONG)
                .call(guard -> q.get(guard.key()).orElseThrow().text());
        assertTrue(contender.contains(Owner.NAME), contender);
        assertTrue(Owner.NAME.matches(".+:" + ProcessHandle.current().pid()), Owner.NAME);
        assertTrue(Arguments.utf8(Owner.of("ö".repeat(300), Long.MAX_VALUE)).size() <= 256);
    }

    @Test
    void aThreadMayWaitForAGuardThatItHasPassedOn() {
        LockBuilder lock = q.lock("/passed").ttl(LONG);
        for (LockBuilder second : List.of(lock, lock.shared())) {
            Guard first = lock.acquire();
            try (Watch<Changes> queue = q.watch("/passed").subtree().open()) {
                var unused = queue.forEachAsync(waiter -> first.close());
                assertTrue(second.call(Guard::token) > first.token());
            }
        }
    }

    @Test
    void waitersOfOneOwnerShareTheGrant() {
        LockBuilder lock = q.lock("owned").ttl(LONG);
        Guard rival = lock.acquire();
        var first = lock.reentrant("owner").acquireAsync();
        var second = lock.reentrant("owner").acquireAsync();
        rival.close();
        assertEquals(first.join().token(), second.join().token());
        first.join().close();
        second.join().close();
        lock.acquire().close();
    }

    @Test
    void theInterruptOfALossEndsWithTheWork() {
        assertThrows(
                LockLostException.class,
                () -> q.lock("signalled").ttl(LONG).call(guard -> {
                    q.deleteAsync(Delete.key(guard.key())).join();
                    guard.lost().join();
                    assertTrue(Thread.currentThread().isInterrupted());
                    return null;
                }));
        assertFalse(Thread.interrupted());
    }

    @Test
    void closingWaitsForAnotherThreadButNotForItself() throws InterruptedException {
        Quorate client = member.builder().shutdownWait(LONG).connect();
        var closer = new Thread(() -> {
            client.lock("/closed/own").ttl(LONG).lockDelay(LONG).acquire();
            client.close();
        });
        try (Guard guard = client.lock("/closed/other").ttl(LONG).acquire()) {
            closer.start();
            guard.lost().join();
            assertThrows(LockLostException.class, guard::check);
            guard.put("/last-words", "");
        }
        closer.join();
        assertEquals(List.of(), q.range("/closed/"));
    }

    @Test
    void workThatClosesTheClientKeepsItsLock() {
        Quorate client = member.builder().shutdownWait(LONG).connect();
        JobBuilder job = client.job("/closer").ttl(LONG);
        assertThrows(LockLostException.class, () -> job.once(1, (guard, slot) -> client.close()));
        assertEquals(1, q.range("/closer/").size());
    }

    @Test
    void workThatWasToldToStopWritesNoRecord() {
        JobBuilder job = q.job("/stopped").ttl(LONG).recordAfter();
        assertThrows(LockLostException.class, () -> job.once(1, (guard, slot) -> guard.hold.signal("stop")));
        assertTrue(job.once(1, (guard, slot) -> {}));
    }

    @Test
    void aScheduleOutlivesAFailedWorkAndItsCloseInterrupts() throws InterruptedException {
        var runs = new CountDownLatch(2);
        Job<Void> job = q.job("/scheduled").ttl(LONG).every(Duration.ofMillis(500), (guard, slot) -> {
            runs.countDown();
            if (runs.getCount() > 0) {
                throw new IOException("the first run fails on purpose");
            }
            new CountDownLatch(1).await();
        });
        runs.await();
        job.close();
        job.result().join();
        q.lock("/scheduled").acquire().close();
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
    void aHoldNoticesADeletionBeforeItsWatchBegan() {
        Guard guard = q.lock("early").ttl(LONG).acquire();
        q.delete(guard.key());
        guard.lost().join();
        var late = new Hold(q.core, "lock early", guard.hold.leaseId, LONG.toMillis(), guard.hold.key);
        q.core.loop.run(() -> late.begin(Moment.now()));
        assertTrue(late.lost.join().getMessage().contains("its key was deleted"));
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
