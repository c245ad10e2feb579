package quorate;

import java.util.function.Supplier;

/**
 * The loop of {@link Election#lead}. Only the job's thread uses it.
 *
 * <p>No outage and no loss ends the loop. A call gives up before the lease is lost, so an outage often reaches the work
 * first. Each term has resigned, or has stopped its renewals, before the next campaign begins.
 */
final class Candidate<T> {
    /** Failures with shorter gaps are one series, which gets one warning. */
    private static final long SERIES_GAP_MS = 60_000;

    private final Core core;
    private final Job<T> job;
    private final long ttlMs;
    private final Guard.Work<? super Leadership, T> work;
    private long failedAtMs = Loop.NEVER_MS;
    private T result;

    Candidate(Core core, Job<T> job, long ttlMs, Guard.Work<? super Leadership, T> work) {
        this.core = core;
        this.job = job;
        this.ttlMs = ttlMs;
        this.work = work;
    }

    T run(Supplier<Leadership> campaign) {
        while (!job.isStopped()) {
            Leadership leadership;
            try {
                leadership = campaign.get();
            } catch (QuorateException error) {
                job.backOff(error);
                continue;
            }
            if (serve(leadership)) {
                Log.warn("%s has ended for good, because its work has returned", job.label);
                return result;
            }
        }
        return null;
    }

    /** Runs one term. Returns true if the work has returned while it led, and throws an error that is the work's own. */
    private boolean serve(Leadership leadership) {
        boolean endsItself = false;
        boolean wasFailing = false;
        try (leadership) {
            try {
                result = job.under(leadership, () -> leadership.interruptibly(() -> work.run(leadership)));
            } finally {
                endsItself = !job.isStopped() && !leadership.wasLost();
                wasFailing = isFailing();
            }
            // The work has finished under the leadership. A loss that only the resignation finds must not repeat it.
            leadership.closeQuietly();
            return endsItself;
        } catch (RuntimeException | Error error) {
            // The resignation may have outlasted an outage, or may be the first call that shows one.
            if (!endsItself || leadership.wasLost()) {
                Log.debug("the work of a former leader has ended: %s", error);
            } else if (wasFailing || isFailing() || Failure.anyIn(error, Candidate::mayPass)) {
                pauseAfter(error);
            } else {
                throw error;
            }
            return false;
        }
    }

    /** Programs wrap errors without their cause, and have their own timeouts. So the error alone does not decide. */
    private boolean isFailing() {
        return core.reach.hasFailedSince(Loop.nowMs() - ttlMs);
    }

    private static boolean mayPass(Throwable error) {
        if (!(error instanceof QuorateException known)) {
            return false;
        }
        return switch (known.kind()) {
            case RETRY, RETRY_SAME_ID, REACQUIRE -> !(known instanceof LockBusyException);
            case FIX_REQUEST, GIVE_UP -> known.reason().orElse(null) == Reason.UNAUTHENTICATED;
        };
    }

    private void pauseAfter(Throwable error) {
        if (Loop.nowMs() - failedAtMs > SERIES_GAP_MS) {
            Log.warn("%s campaigns again, because its work has failed: %s", job.label, Failure.unwrap(error));
        }
        failedAtMs = Loop.nowMs();
        job.pause(Job.RETRY_MS);
    }
}
