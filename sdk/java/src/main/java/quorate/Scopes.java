package quorate;

import java.util.Map;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.atomic.AtomicBoolean;
import quorate.internal.google.protobuf.ByteString;

/** Knows which thread has taken which lock, and so finds a thread that would wait for itself. */
final class Scopes {
    private record Scope(ByteString name, Thread thread) {
        static Scope of(Guard guard) {
            return new Scope(guard.hold.key.terms().name(), guard.thread);
        }
    }

    private final Map<Scope, Guard> outermost = new ConcurrentHashMap<>();
    private final AtomicBoolean warned = new AtomicBoolean();

    void add(Guard guard) {
        outermost.merge(Scope.of(guard), guard, (outer, inner) -> outer.isHeld() ? outer : inner);
    }

    void remove(Guard guard) {
        outermost.remove(Scope.of(guard), guard);
    }

    void checkWait(Claim.Terms wanted, String label) {
        Guard outer = outermost.get(new Scope(wanted.name(), Thread.currentThread()));
        if (outer == null || !outer.isHeld()) {
            return;
        }
        Claim.Terms held = outer.hold.key.terms();
        if (wanted.joins(held) || !(wanted.isAlone() || held.isAlone())) {
            return;
        }
        if (outer.isWorking()) {
            throw Failure.local(
                            QuorateException.Kind.FIX_REQUEST,
                            Reason.LOCK_CONFLICT,
                            "this thread already holds " + label
                                    + ", and would wait for itself; pass the guard on, or use reentrant()")
                    .exception();
        }
        // The thread may have given its bare guard to another thread, and then waits rightly.
        if (!warned.getAndSet(true)) {
            Log.warn("a thread waits for %s, which it has taken itself; a nested lock needs reentrant()", label);
        }
    }
}
