package quorate;

import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Future;
import java.util.function.LongSupplier;

/** The answer to one request at one member. */
abstract class Exchange<A> extends CompletableFuture<A> {
    private volatile Future<?> timer;

    /** Stops waiting for the member, and fails the exchange. Any thread may call this. */
    abstract void giveUp(String why);

    final void abandon() {
        giveUp("the caller has given up");
    }

    /**
     * Gives up after the timeout, which starts again at {@code restartedAtMs}. A deadline of gRPC would wake the
     * transport's thread once more for each call, and cannot start again.
     */
    final Exchange<A> within(Transport transport, long timeoutMs, LongSupplier restartedAtMs) {
        endIfLate(transport, restartedAtMs, timeoutMs, timeoutMs);
        Core.when(this, (answer, error) -> timer.cancel(false));
        return this;
    }

    private void endIfLate(Transport transport, LongSupplier restartedAtMs, long timeoutMs, long afterMs) {
        timer = transport.after(afterMs, () -> {
            long leftMs = restartedAtMs.getAsLong() + timeoutMs - transport.nowMs();
            if (leftMs > 0) {
                endIfLate(transport, restartedAtMs, timeoutMs, leftMs);
            } else {
                giveUp("no answer in time");
            }
        });
    }
}
