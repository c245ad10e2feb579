package quorate;

import java.util.concurrent.CompletableFuture;

/**
 * A held lock. It belongs to no thread, and is not reentrant.
 *
 * <p>The guard reports a loss before its lease can have expired, and a loss is final. A process may still pause between
 * a check and its next step. So write through the guard, or pass {@link #token} to the protected resource.
 */
public sealed class Guard extends Writes implements AutoCloseable permits Leadership {
    Guard(Core core, Hold hold) {
        super(core, hold);
    }

    /** Returns the fencing token. It is larger than that of each earlier holder, so a resource can refuse smaller ones. */
    public final long token() {
        return hold.key.token();
    }

    /** Returns the key that exists as long as the hold. */
    public final String key() {
        return hold.key.name().toStringUtf8();
    }

    /** Returns false after a loss or a close. This reads the clock, and makes no call. */
    public final boolean isHeld() {
        return hold.loss() == null;
    }

    /**
     * Like {@link #isHeld}, for work that must stop.
     *
     * @throws LockLostException after a loss or a close
     */
    public final void check() {
        hold.check();
    }

    /**
     * Completes with the cause of a loss. Closing the client counts as a loss. If the guard is closed in time, the future
     * fails instead, so {@code lost().thenRun(job::cancel)} runs only after a loss.
     */
    public final CompletableFuture<QuorateException> lost() {
        return hold.lost.copy();
    }

    /**
     * Releases the hold, also on an interrupted thread. If no member answers, the hold ends within its TTL. Later calls
     * have no effect.
     *
     * @throws LockLostException if the hold was lost. Fenced writes that have returned stay applied.
     */
    @Override
    public final void close() {
        hold.close();
    }
}
