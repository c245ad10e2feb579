package quorate;

import java.nio.charset.StandardCharsets;
import java.util.List;
import quorate.internal.google.gson.JsonObject;
import quorate.internal.google.gson.JsonParser;

/**
 * The key {@code NAME.last-run}, which tells people who ran a job last, when, and with what result.
 *
 * <p>Only {@code NAME.slot} decides whether a slot runs. No error and no content of this key fails or skips a job.
 */
final class LastRun {
    private static final int ERROR_CHARACTERS_MAX = 200;

    private final Quorate client;
    private final String name;
    private final String key;
    private final long slot;
    private final boolean recordsAfter;
    private final JsonObject record = new JsonObject();

    LastRun(Quorate client, String name, long slot, boolean recordsAfter) {
        this.client = client;
        this.name = name;
        this.slot = slot;
        this.recordsAfter = recordsAfter;
        key = name + ".last-run";
    }

    /** Whether the error only says that a work has obeyed the signal of its guard. */
    static boolean isStop(Throwable error) {
        return Failure.anyIn(
                ofTheWork(error),
                each -> each instanceof InterruptedException
                        || each instanceof LockLostException
                        || (each instanceof QuorateException known && known.failure.isInterrupt()));
    }

    /** After a signal, {@link Guard#interruptibly} throws a loss, which has the error of the work as suppressed. */
    private static Throwable ofTheWork(Throwable error) {
        boolean wraps = error instanceof LockLostException && error.getSuppressed().length > 0;
        return Failure.unwrap(wraps ? error.getSuppressed()[0] : error);
    }

    void begin(Guard guard) {
        record.addProperty("slot", Long.toString(slot));
        record.addProperty("owner", Owner.NAME);
        record.addProperty("key", guard.key());
        record.addProperty("began_ms", System.currentTimeMillis());
        write(guard, "running");
    }

    /** The error is null if the run has none. */
    void end(Guard guard, Throwable error) {
        if (guard.fenceLoss() != null) {
            return;
        }
        String result = guard.isHeld() || (recordsAfter && error == null) ? "ok" : "stopped";
        if (error != null && (guard.isHeld() || !isStop(error))) {
            result = "failed";
            record.addProperty("error", firstLine(Secrecy.concealed(ofTheWork(error))));
        }
        record.addProperty("ended_ms", System.currentTimeMillis());
        // An interrupt that the work has left behind would end the put.
        boolean interrupted = Thread.interrupted();
        Failure failure = write(guard, result);
        if (interrupted) {
            Thread.currentThread().interrupt();
        }
        if ((failure == null || failure.isTemporary()) && guard.fenceLoss() != null) {
            // The lease has run out while the put waited. The whole work was protected, so the job does not fail.
            guard.closeQuietly();
        }
    }

    /** Logs that {@link JobBuilder#once} skips the slot. The JDK would print the level INFO to stderr. */
    void logSkip() {
        if (!recordsAfter && hasFailed()) {
            Log.warn(
                    "the job %s skips the slot %s, whose run did not succeed; recordAfter() lets such a slot run again",
                    name, slot);
        } else {
            Log.debug("the job %s skips the slot %s, because this slot or a later one is recorded", name, slot);
        }
    }

    private boolean hasFailed() {
        try {
            return client.get(key)
                    .map(kv -> JsonParser.parseString(kv.text()).getAsJsonObject())
                    .filter(run -> run.getAsJsonPrimitive("slot").getAsString().equals(Long.toString(slot)))
                    .map(run -> run.getAsJsonPrimitive("result").getAsString())
                    .filter(List.of("failed", "stopped")::contains)
                    .isPresent();
        } catch (QuorateException error) {
            warnOfRefusal(error.failure);
        } catch (RuntimeException malformed) {
            Log.debug("%s has no record of a run", key);
        }
        return false;
    }

    /** Returns null after a success. */
    private Failure write(Guard guard, String result) {
        record.addProperty("result", result);
        try {
            // A put of text would refuse a message with half a surrogate pair.
            guard.put(key, record.toString().getBytes(StandardCharsets.UTF_8));
            return null;
        } catch (QuorateException error) {
            warnOfRefusal(error.failure);
            return error.failure;
        }
    }

    private void warnOfRefusal(Failure failure) {
        boolean isRefusal = failure.reason() != null && failure.reason() != Reason.LOCK_LOST && !failure.isOutage();
        if (isRefusal && client.core.mayWarnOfLastRun(name)) {
            Log.warn("a job cannot use %s, and goes on without that record: %s", key, failure.message());
        }
    }

    private static String firstLine(Throwable error) {
        int[] points = error.toString()
                .lines()
                .findFirst()
                .orElse("")
                .codePoints()
                .limit(ERROR_CHARACTERS_MAX)
                .toArray();
        return new String(points, 0, points.length);
    }
}
