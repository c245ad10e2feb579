package quorate;

import java.util.function.LongConsumer;
import quorate.Quorate.State;
import quorate.internal.v1.ClusterGrpc;
import quorate.internal.v1.MemberListRequest;

/**
 * Decides whether the cluster is reachable, and logs each change once.
 *
 * <p>A failure only raises a doubt, which any answer of a quorum ends. During a doubt this class asks for such an answer
 * itself, so the state does not depend on the back-off of other calls.
 */
final class Reach {
    /** A doubt of this age is an outage. An election is shorter. */
    private static final long OUTAGE_MS = 3000;

    private static final long PROBE_PAUSE_MS = 500;

    /** The client's own timeout may be too short for an answer, or too long for a silent member. */
    private static final long PROBE_MS = 4000;

    final Listeners<State> listeners;
    private final Core core;
    private volatile State state = State.CONNECTED;

    /** The last failure, or null without a doubt. */
    private volatile Failure doubt;

    /** When a call last gave up because of an outage. */
    private volatile long gaveUpAtMs = Loop.NEVER_MS;

    /** Counts the doubts that have ended, so that their timers have no effect. */
    private long round;

    Reach(Core core) {
        this.core = core;
        listeners = new Listeners<>(core.loop, this::state, false);
    }

    State state() {
        return state;
    }

    /** Null while the client is connected. */
    Failure outage() {
        return state == State.INTERRUPTED ? doubt : null;
    }

    /** Whether attempts fail now, or an outage has ended a call since this time of {@link Loop#nowMs}. */
    boolean hasFailedSince(long sinceMs) {
        return doubt != null || gaveUpAtMs >= sinceMs;
    }

    /** A call ends with this failure. A caller's own timeout during a doubt counts like that of the client. */
    void gaveUp(Failure failure) {
        if (failure.isOutage() || (doubt != null && failure.isInterrupt())) {
            gaveUpAtMs = Loop.nowMs();
        }
    }

    synchronized void failed(Failure failure) {
        if (doubt == null) {
            later(PROBE_PAUSE_MS, this::beginProbes);
        }
        doubt = failure;
    }

    /** The client starts without the cluster. */
    synchronized void interrupt(Failure failure) {
        failed(failure);
        confirm(round);
    }

    void sawQuorum() {
        if (doubt != null) {
            endDoubt();
        }
    }

    private synchronized void endDoubt() {
        doubt = null;
        round++;
        enter(State.CONNECTED, "the Quorate cluster is reachable again");
    }

    private synchronized void later(long delayMs, LongConsumer step) {
        long ofRound = round;
        var unused = core.transport.after(delayMs, () -> step.accept(ofRound));
    }

    private synchronized boolean lasts(long ofRound) {
        return ofRound == round && !core.isClosed();
    }

    private void beginProbes(long ofRound) {
        probe(ofRound);
        var unused = core.transport.after(OUTAGE_MS - PROBE_PAUSE_MS, () -> confirm(ofRound));
    }

    private void probe(long ofRound) {
        if (lasts(ofRound)) {
            Call.read(core, ClusterGrpc.getMemberListMethod(), MemberListRequest.getDefaultInstance())
                    .within(PROBE_MS)
                    .onFailure(failure -> probeFailed(ofRound, failure))
                    .start();
        }
    }

    private synchronized void probeFailed(long ofRound, Failure failure) {
        if (!lasts(ofRound)) {
            return;
        }
        // A refusal is no outage. It shows no quorum either, so it does not end one.
        if (failure.nature() == Failure.Nature.FINAL && state == State.CONNECTED) {
            endDoubt();
        } else {
            later(PROBE_PAUSE_MS, this::probe);
        }
    }

    private synchronized void confirm(long ofRound) {
        if (lasts(ofRound)) {
            enter(State.INTERRUPTED, "the Quorate cluster is unreachable: " + doubt.message());
        }
    }

    private void enter(State next, String line) {
        if (state != next) {
            Log.warn("%s", line);
            state = next;
            listeners.changed();
        }
    }
}
