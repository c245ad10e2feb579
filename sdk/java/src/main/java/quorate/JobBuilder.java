package quorate;

import java.time.Duration;
import java.util.Objects;
import java.util.Optional;

/**
 * The options of a job that runs once in the cluster for each slot. A fenced record has the last slot, and a slot that is
 * not later is skipped. Each option returns a changed copy.
 */
public final class JobBuilder {
    /** The wall clock can jump, so a schedule reads it this often. */
    private static final long CLOCK_MS = 1000;

    /** A record that is further ahead than a period and this time comes from a wrong clock or another unit. */
    private static final long FUTURE_MS = 60_000;

    /** The work of one slot. Its thread is interrupted at a loss, and when the client closes. */
    @FunctionalInterface
    public interface Work {
        /** Does the work. The library closes the guard afterwards. */
        void run(Guard guard, long slot) throws Exception;
    }

    private final Quorate client;
    private final String name;
    private final String recordKey;
    private final LockBuilder lock;
    private final long waitMs;
    private final boolean recordsAfter;

    JobBuilder(Quorate client, String name, LockBuilder lock, long waitMs, boolean recordsAfter) {
        this.client = client;
        this.name = name;
        this.lock = lock;
        this.waitMs = waitMs;
        this.recordsAfter = recordsAfter;
        recordKey = name + ".slot";
    }

    /** Sets how long the lock outlives a dead holder. The default is 10 s, and the minimum 500 ms. */
    public JobBuilder ttl(Duration ttl) {
        return new JobBuilder(client, name, lock.ttl(ttl), waitMs, recordsAfter);
    }

    /** Limits the wait for the lock. Zero only tries. */
    public JobBuilder waitFor(Duration limit) {
        return new JobBuilder(client, name, lock.waitFor(limit), Arguments.millis(limit, "the wait"), recordsAfter);
    }

    /**
     * Writes the record after successful work, so a slot may run again. By default a slot runs at most once. A recorded
     * slot then means success, even if the lock is lost afterwards.
     */
    public JobBuilder recordAfter() {
        return new JobBuilder(client, name, lock, waitMs, true);
    }

    /**
     * Runs the work on this thread, unless this slot or a later one is recorded. It throws like {@link LockBuilder#call}.
     *
     * @return whether the work has run. Without {@link #recordAfter}, the earlier run of a skipped slot may have failed.
     *     The log then has a warning.
     */
    public boolean once(long slot, Work work) {
        if (!covers(recorded(), slot)) {
            try (Guard guard = lock.acquire()) {
                if (!covers(recorded(), slot)) {
                    runSlot(guard, slot, work);
                    return true;
                }
                releaseRecorded(guard);
            }
        }
        new LastRun(client, name, slot, recordsAfter).logSkip();
        return false;
    }

    /**
     * Runs the work in the background, once in the cluster for each period, starting with the present one. The slot is the
     * start of the period in Unix milliseconds. Missed slots and errors of the work are logged, and not made up.
     */
    public Job<Void> every(Duration period, Work work) {
        long periodMs = Arguments.positiveMillis(period, "the period");
        Objects.requireNonNull(work);
        return Job.start(client.core, "the job " + name, job -> {
            new Schedule(job, periodMs, work).run();
            return null;
        });
    }

    private void runSlot(Guard guard, long slot, Work work) {
        guard.check();
        var lastRun = new LastRun(client, name, slot, recordsAfter);
        lastRun.begin(guard);
        try {
            workAndRecord(guard, slot, work);
        } catch (RuntimeException | Error error) {
            lastRun.end(guard, error);
            throw error;
        }
        lastRun.end(guard, null);
        releaseRecorded(guard);
    }

    /** A record that follows the work proves its success, whatever has happened to the lock since. */
    private void releaseRecorded(Guard guard) {
        if (recordsAfter) {
            guard.closeQuietly();
        }
    }

    private void workAndRecord(Guard guard, long slot, Work work) {
        guard.check();
        if (!recordsAfter) {
            guard.put(recordKey, Long.toString(slot));
        }
        guard.interruptibly(() -> {
            work.run(guard, slot);
            return null;
        });
        if (recordsAfter) {
            recordSuccess(guard, slot);
        }
    }

    private void recordSuccess(Guard guard, long slot) {
        try {
            // Work that was told to stop may have returned early, so its slot stays open.
            guard.check();
            guard.put(recordKey, Long.toString(slot));
        } catch (QuorateException error) {
            boolean mayBeRecorded =
                    error instanceof LockLostException || error.happened() != QuorateException.Happened.NO;
            if (!mayBeRecorded || !isKnownAsRecorded(slot)) {
                throw error;
            }
        }
    }

    private boolean isKnownAsRecorded(long slot) {
        try {
            return covers(recorded(), slot);
        } catch (QuorateException unread) {
            return false;
        }
    }

    private static boolean covers(Optional<Long> recorded, long slot) {
        return recorded.isPresent() && recorded.get() >= slot;
    }

    private Optional<Long> recorded() {
        try {
            return client.get(recordKey).map(kv -> Long.parseLong(kv.text().strip()));
        } catch (NumberFormatException malformed) {
            String text = "the record " + recordKey + " is no number; write the last slot there, or delete the key";
            throw Failure.local(QuorateException.Kind.FIX_REQUEST, Reason.PRECONDITION, text)
                    .exception();
        }
    }

    /** The loop of {@link #every}. Only the job's thread uses it. */
    private final class Schedule {
        private final Job<Void> job;
        private final long periodMs;
        private final Work work;

        /** The last slot that needs no further try. */
        private long settled = Long.MIN_VALUE;

        private boolean warned;

        /** The record before the last gap that was logged. */
        private long gapAfter = Long.MIN_VALUE;

        Schedule(Job<Void> job, long periodMs, Work work) {
            this.job = job;
            this.periodMs = periodMs;
            this.work = work;
        }

        void run() {
            while (!job.isStopped()) {
                long slot = Math.floorDiv(System.currentTimeMillis(), periodMs) * periodMs;
                if (slot == settled) {
                    job.pause(Math.min(leftMs(slot), CLOCK_MS));
                    continue;
                }
                try {
                    attempt(slot);
                    settled = slot;
                } catch (RuntimeException | Error error) {
                    failed(slot, error);
                }
            }
        }

        private void failed(long slot, Throwable error) {
            boolean hasBegun = slot == settled;
            if (!hasBegun && error instanceof LockBusyException) {
                settled = slot;
            } else if (!hasBegun && error instanceof QuorateException known) {
                job.backOff(known);
            } else if (!(job.isStopped() && LastRun.isStop(error))) {
                settled = slot;
                // The stack trace of an outage or a loss tells nothing.
                boolean isUsual = error instanceof QuorateException known && known.failure.isOutage();
                Throwable shown = Secrecy.concealed(Failure.unwrap(error));
                String text = "the job " + name + " has failed in the slot " + slot + ": " + shown;
                Log.warnOf(isUsual || LastRun.isStop(error) ? null : error, text);
            }
        }

        private long leftMs(long slot) {
            return Math.max(0, slot + periodMs - System.currentTimeMillis());
        }

        private void attempt(long slot) {
            Optional<Long> recorded = recorded();
            if (!warned && covers(recorded, System.currentTimeMillis() + periodMs + FUTURE_MS)) {
                warned = true;
                Log.warn(
                        "the record %s is far in the future, and the job waits until then; check the clocks",
                        recordKey);
            }
            if (covers(recorded, slot) || leftMs(slot) == 0) {
                return;
            }
            try (Guard guard = lock.waitFor(Duration.ofMillis(Math.min(waitMs, leftMs(slot))))
                    .acquire()) {
                job.under(guard, () -> leftMs(slot) > 0 && runIfDue(guard, slot));
            }
        }

        private boolean runIfDue(Guard guard, long slot) {
            Optional<Long> recorded = recorded();
            if (covers(recorded, slot)) {
                return false;
            }
            long last = recorded.orElse(slot);
            if (last < slot - periodMs && last != gapAfter) {
                gapAfter = last;
                long missed = Long.divideUnsigned(slot - last - 1, periodMs);
                Log.warn("the job %s has missed %s %s", name, missed, missed == 1 ? "slot" : "slots");
            }
            runSlot(guard, slot, this::begin);
            return true;
        }

        private void begin(Guard guard, long slot) throws Exception {
            settled = slot;
            work.run(guard, slot);
        }
    }
}
