package quorate;

import java.util.concurrent.ThreadLocalRandom;

/** The circuit breaker of one instance. It admits no calls during a rest, and one trial after it. The caller locks. */
final class Breaker {
    private static final int FAILURES_IN_A_ROW = 5;

    /** The instance also rests if half of at least this many calls fail within a window. */
    private static final int WINDOW_CALLS = 20;

    private static final long WINDOW_MS = 10_000;
    private static final long REST_MIN_MS = 500;

    /** Also the time after which a trial without a result expires. */
    private static final long REST_MAX_MS = 30_000;

    /** What the result of a call says about the instance. */
    enum Role {
        ORDINARY,
        TRIAL,
        /** All instances were resting. A success ends the rest, and a failure changes nothing. */
        ANYWAY
    }

    /** The rests since the instance last worked. 0 means that it gets all calls. */
    private int rests;

    private long untilMs;
    private boolean onTrial;
    private int inARow;
    private long windowAtMs = Loop.NEVER_MS;
    private int calls;
    private int failures;

    boolean isOpen() {
        return rests > 0;
    }

    boolean admits(long nowMs) {
        return rests == 0 || nowMs >= untilMs;
    }

    Role begin(long nowMs) {
        if (rests == 0) {
            return Role.ORDINARY;
        }
        if (nowMs < untilMs) {
            return Role.ANYWAY;
        }
        onTrial = true;
        untilMs = nowMs + REST_MAX_MS;
        return Role.TRIAL;
    }

    void succeeded(long nowMs, Role role) {
        inARow = 0;
        if (role != Role.ORDINARY && rests > 0) {
            rests = 0;
            onTrial = false;
            windowAtMs = Loop.NEVER_MS;
        }
        count(nowMs);
    }

    void failed(long nowMs, Role role, boolean atOnce) {
        count(nowMs);
        failures++;
        inARow++;
        boolean isBad = atOnce || inARow >= FAILURES_IN_A_ROW || (calls >= WINDOW_CALLS && 2 * failures >= calls);
        boolean failsTrial = role == Role.TRIAL && (onTrial || nowMs >= untilMs);
        if (rests == 0 ? isBad : failsTrial) {
            long restMs = Math.min(REST_MIN_MS << Math.min(rests++, 16), REST_MAX_MS);
            untilMs = nowMs + ThreadLocalRandom.current().nextLong(restMs * 3 / 4, restMs * 5 / 4);
            onTrial = false;
        }
    }

    /** The caller has given up, so the next call becomes the trial. */
    void dropped(long nowMs, Role role) {
        if (role == Role.TRIAL && onTrial) {
            onTrial = false;
            untilMs = nowMs;
        }
    }

    private void count(long nowMs) {
        if (nowMs - windowAtMs >= WINDOW_MS) {
            windowAtMs = nowMs;
            calls = 0;
            failures = 0;
        }
        calls++;
    }
}
