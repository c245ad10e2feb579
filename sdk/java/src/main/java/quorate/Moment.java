package quorate;

/** A point in time whose age includes a suspension of the machine, during which the monotonic clock stands still. */
record Moment(long monotonicMs, long wallMs) {
    static Moment now() {
        return new Moment(Loop.nowMs(), System.currentTimeMillis());
    }

    long ageMs() {
        return Math.max(Loop.nowMs() - monotonicMs, System.currentTimeMillis() - wallMs);
    }
}
